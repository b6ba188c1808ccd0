//! UnregisterBroker: removes a decommissioned broker from the metadata.

use std::sync::Arc;

use weir_protocol::messages::k64_unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;

/// Handles UnregisterBroker, and responds once the broker is removed from the metadata.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(UnregisterBrokerRequest::decode)?;
    let done =
        request.command(&role.controller, move |controller| controller.unregister_broker(&asked)).await;
    let response = done.unwrap_or_else(|error| UnregisterBrokerResponse {
        error_code: controller_code(&error),
        error_message: Some(error.to_string()),
        ..UnregisterBrokerResponse::default()
    });
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
