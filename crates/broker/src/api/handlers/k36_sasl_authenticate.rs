//! Handles a SaslAuthenticate request that arrives outside of a SASL login. Those within a login are handled by
//! `api/login.rs`.

use weir_protocol::messages::{ErrorCode, SaslAuthenticateResponse};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;

pub(crate) async fn handle(request: Request) -> Result<Option<Response>, ConnectionError> {
    let response = SaslAuthenticateResponse {
        error_code: ErrorCode::ILLEGAL_SASL_STATE,
        error_message: Some("SaslAuthenticate request received after successful authentication".to_owned()),
        ..Default::default()
    };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
