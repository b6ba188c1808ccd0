//! Delegation tokens: the cluster's key, who a token stands for, and the removal of expired ones.

use std::time::Duration;

use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_net::Principal;
use weir_net::sasl::delegation::TokenKey;

use crate::cluster::quorum::ControllerHandle;
use crate::runtime::now_ms;

/// The key for delegation tokens, or `None` if they are disabled.
pub(crate) fn key(config: &BrokerConfig) -> Option<TokenKey> {
    let secret = config
        .get(keys::DELEGATION_TOKEN_SECRET_KEY)
        .or_else(|| config.get(keys::DELEGATION_TOKEN_MASTER_KEY));
    secret.filter(|it| !it.is_empty()).map(|secret| TokenKey::new(&secret.into()))
}

/// The owner and the expiration timestamp of a token that is valid now.
pub(super) fn owner(image: &MetadataImage, token_id: &str) -> Option<(Principal, i64)> {
    let token = image.security().tokens().get(token_id)?;
    let expires_ms = token.expiration_timestamp.min(token.max_timestamp);
    Principal::token_owner(&token.owner).filter(|_| expires_ms > now_ms()).map(|owner| (owner, expires_ms))
}

/// Runs on a standalone server; in a cluster the controllers do this. A failed sweep is left to the next one.
pub(crate) async fn remove_expired(controller: ControllerHandle, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        while let Ok(Ok(true)) = controller.run(|it| it.remove_expired_tokens(now_ms())).await {}
    }
}
