//! Handles delegation tokens: the cluster's secret key, the principal that a token stands for, and the removal of expired
//! tokens.

use std::time::Duration;

use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Origin, keys, older_reading};
use weir_net::Principal;
use weir_net::sasl::Secret;
use weir_net::sasl::delegation::TokenKey;

use crate::cluster::quorum::ControllerHandle;
use crate::runtime::now_ms;

/// The key for delegation tokens, or `None` if they are disabled.
pub(crate) fn key(config: &BrokerConfig) -> Option<TokenKey> {
    let (name, secret) = [keys::DELEGATION_TOKEN_SECRET_KEY, keys::DELEGATION_TOKEN_MASTER_KEY]
        .into_iter()
        .find_map(|key| Some((key.name, config.get(key)?)))
        .filter(|(_, secret)| !secret.is_empty())?;
    let older = older_readings(config, name, &secret);
    Some(TokenKey::new(&secret.into()).with_older(&older))
}

/// The keys other than `secret` under which a standalone server of 0.2.0 may have issued tokens. That version did not trim
/// the property `name`, and read its file as Windows-1252, or as UTF-8 after a byte order mark.
fn older_readings(config: &BrokerConfig, name: &str, secret: &str) -> Vec<Secret> {
    let Some(setting) = config.written().get(name).filter(|_| !config.is_cluster_member()) else {
        return Vec::new();
    };
    let mut readings = vec![setting.value.clone()];
    if matches!(setting.origin, Origin::File(_)) && !config.written().is_provided(name) {
        readings.push(older_reading::in_1252(&setting.value));
        readings.extend(older_reading::in_utf_8(&setting.value));
    }
    readings.dedup();
    readings.into_iter().filter(|it| it != secret).map(Secret::from).collect()
}

/// The owner and the expiration timestamp of a token that is valid now.
pub(super) fn owner(image: &MetadataImage, token_id: &str) -> Option<(Principal, i64)> {
    let token = image.security().tokens().get(token_id)?;
    let expires_ms = token.expiration_timestamp.min(token.max_timestamp);
    Principal::token_owner(&token.owner).filter(|_| expires_ms > now_ms()).map(|owner| (owner, expires_ms))
}

/// Periodically removes expired delegation tokens on a standalone server; in a cluster the controllers do this. After a
/// failure it tries again at the next interval.
pub(crate) async fn remove_expired(controller: ControllerHandle, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        while let Ok(Ok(true)) = controller.run(|it| it.remove_expired_tokens(now_ms())).await {}
    }
}

#[cfg(test)]
mod tests {
    use weir_metadata::properties::PropertySet;

    use super::*;

    #[test]
    fn tokens_of_0_2_0_are_accepted_and_new_ones_use_kafkas_key() {
        let hmac = |secret: &str| TokenKey::new(&secret.into()).hmac("id");
        for (written, kafkas, older) in [
            ("key\\n", "key", "key\n"),
            ("\u{dc}", "\u{c3}\u{9c}", "\u{c3}\u{153}"),
            ("\u{dc}\\n", "\u{c3}\u{9c}", "\u{dc}\n"),
        ] {
            let file =
                PropertySet::parse(format!("delegation.token.secret.key={written}").as_bytes()).unwrap();
            let key = key(&BrokerConfig::from_properties(&file).unwrap().config).unwrap();
            assert_eq!(key.hmac("id"), hmac(kafkas));
            assert_eq!(
                [kafkas, older, "other"].map(|it| key.is_hmac_of("id", &hmac(it))),
                [true, true, false]
            );
        }
    }
}
