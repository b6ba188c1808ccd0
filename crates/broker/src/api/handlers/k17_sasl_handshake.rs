//! Responds to a SaslHandshake that starts no login, because the listener has no SASL or the session needs no renewal.
//! `api/login.rs` serves the handshake of a login.

use weir_protocol::messages::{ErrorCode, SaslHandshakeResponse};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;

pub(crate) async fn handle(request: Request) -> Result<Option<Response>, ConnectionError> {
    let response =
        SaslHandshakeResponse { error_code: ErrorCode::ILLEGAL_SASL_STATE, mechanisms: Vec::new() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
