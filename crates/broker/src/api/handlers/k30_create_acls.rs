//! The handler of CreateAcls, which adds ACLs to the cluster metadata.

use std::sync::Arc;

use weir_metadata::controller::ApiError;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k30_create_acls::{
    AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;
use crate::cluster::random_uuid;

/// The memory for one ACL of a request, excluding its strings: as a record, encoded, and as a result with a
/// message.
const ACL_BYTES: usize = 768;

/// Kafka's error for a request that alters ACLs which nothing would enforce.
pub(super) fn no_authorizer() -> ApiError {
    ApiError::new(ErrorCode::SECURITY_DISABLED, "No Authorizer is configured.")
}

/// Handles CreateAcls, and responds once the ACLs are durable and in force.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(CreateAclsRequest::decode)?;
    let count = asked.creations.len();
    let bytes =
        |acl: &AclCreation| ACL_BYTES + 4 * (acl.resource_name.len() + acl.principal.len() + acl.host.len());
    request.lease_more(asked.creations.iter().map(bytes).sum()).await?;
    let created = if request.broker.security.authorizer.is_enabled() {
        let asked = request.share(asked);
        let created = request
            .command(&role.controller, move |controller| controller.create_acls(&asked, &mut random_uuid))
            .await;
        created.map_err(|error| ApiError::new(controller_code(&error), error.to_string()))
    } else {
        Err(no_authorizer())
    };
    let response = created.unwrap_or_else(|ApiError { code, message }| {
        let result =
            AclCreationResult { error_code: code, error_message: Some(message), ..Default::default() };
        CreateAclsResponse { results: vec![result; count], ..Default::default() }
    });
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
