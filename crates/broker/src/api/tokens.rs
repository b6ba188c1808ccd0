//! What the delegation token APIs have in common: who may call them, forwarding, and finding a token by its HMAC.

use std::sync::Arc;

use weir_metadata::controller::{Controller, ControllerResult};
use weir_metadata::properties::SecurityProtocol;
use weir_net::sasl::delegation::TokenKey;
use weir_protocol::messages::{ErrorCode, RenewDelegationTokenResponse};

use super::outcome::{Handling, Refusal, Responded};
use super::request::Request;
use crate::broker::{Broker, MemberRole, StandaloneRole};
use crate::cluster::errors::controller_code;
use crate::runtime::task::block_in_place;

/// Checks that the client may use the delegation token APIs. It must be authenticated, and not with a token, because a token
/// could otherwise renew itself.
pub(super) fn check_allowed(request: &Request) -> Result<(), ErrorCode> {
    let principal = request.connection.principal();
    let is_allowed = match request.broker.listener_protocol(request.connection.listener) {
        SecurityProtocol::Plaintext => false,
        SecurityProtocol::Ssl => !principal.is_anonymous(),
        _ => !principal.is_token_authenticated(),
    };
    is_allowed.then_some(()).ok_or(ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)
}

pub(super) fn key(broker: &Broker) -> Result<&TokenKey, ErrorCode> {
    broker.security.token_key.as_ref().ok_or(ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED)
}

/// Splits a principal such as `User:alice` into its type and its name.
pub(super) fn split(principal: &str) -> (String, String) {
    let (principal_type, name) = principal.split_once(':').unwrap_or(("", principal));
    (principal_type.to_owned(), name.to_owned())
}

/// The controller does not know the client's listener, so the broker checks that the client may use tokens before it
/// forwards RenewDelegationToken or ExpireDelegationToken.
pub(super) fn forward(request: Request, role: Arc<MemberRole>) -> Handling {
    request.authorized();
    match check_allowed(&request) {
        Ok(()) => {
            Box::pin(super::forward::handle(request, role, |request, why| Box::pin(refuse(request, why))))
        }
        Err(code) => Box::pin(refuse(request, code.into())),
    }
}

async fn refuse(request: Request, why: Refusal) -> Responded {
    respond_with_expiry(&request, Err(why.code)).await
}

/// Renews or expires a delegation token. The callback `decide` gets the token's id and the client's principal.
pub(super) async fn change_expiry(
    mut request: Request,
    role: &StandaloneRole,
    hmac: &[u8],
    decide: impl FnOnce(Controller<'_>, &str, &str) -> ControllerResult<Result<i64, ErrorCode>> + Send + 'static,
) -> Responded {
    let changed = async {
        check_allowed(&request)?;
        let (key, principal) = (key(&request.broker)?, request.connection.principal().to_string());
        let find =
            || request.broker.image().security().tokens().keys().find(|id| key.is_hmac_of(id, hmac)).cloned();
        let id = block_in_place(find).ok_or(ErrorCode::DELEGATION_TOKEN_NOT_FOUND)?;
        request
            .command(&role.controller, move |it| decide(it, &id, &principal))
            .await
            .map_err(|error| controller_code(&error))?
    };
    let result = changed.await;
    respond_with_expiry(&request, result).await
}

/// Responds with a token's expiry time to RenewDelegationToken or ExpireDelegationToken, whose responses have the same
/// format.
async fn respond_with_expiry(request: &Request, result: Result<i64, ErrorCode>) -> Responded {
    let (error_code, expiry_timestamp_ms) = (result.err().unwrap_or(ErrorCode::NONE), result.unwrap_or(-1));
    let response = RenewDelegationTokenResponse { error_code, expiry_timestamp_ms, ..Default::default() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
