//! AlterConfigs: the configs named replace all overrides of their resource.

use std::sync::Arc;

use weir_metadata::acl::Operation;
use weir_metadata::image::resource_type;
use weir_protocol::messages::k33_alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
};

use super::k32_describe_configs::protected_by;
use crate::api::broker_configs;
use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;
use crate::security::authorizer::denial_message;

/// The memory for one resource of a request, during validation and as a result.
pub(crate) const RESOURCE_BYTES: usize = 1024;
/// The fixed memory for one config in an AlterConfigs request. Its name and value are charged separately, because each stage
/// of handling the request holds a copy of them.
pub(crate) const CONFIG_BYTES: usize = 768;

pub(crate) fn work_bytes(resource: &AlterConfigsResource) -> usize {
    let configs = resource.configs.iter().map(|config| {
        let texts = config.name.len() + config.value.as_ref().map_or(0, String::len);
        CONFIG_BYTES + resource.resource_name.len() + 4 * texts
    });
    RESOURCE_BYTES + 4 * resource.resource_name.len() + configs.sum::<usize>()
}

/// Handles AlterConfigs, and responds once the new configs are in force.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let mut asked = request.decode(AlterConfigsRequest::decode)?;
    request.lease_more(asked.resources.iter().map(work_bytes).sum()).await?;
    let (access, mut denied) = (request.access(), Vec::new());
    asked.resources.retain_mut(|resource| {
        let protected = protected_by(resource.resource_type, &resource.resource_name);
        let Err(error_code) = access.check(Operation::AlterConfigs, protected) else { return true };
        denied.push(AlterConfigsResourceResponse {
            error_code,
            error_message: denial_message(error_code),
            resource_type: resource.resource_type,
            resource_name: std::mem::take(&mut resource.resource_name),
            ..Default::default()
        });
        false
    });
    let asked = request.share(asked);
    let for_controller = asked.clone();
    let altered = broker_configs::command(
        &mut request,
        &role.controller,
        asked.resources.iter().any(|it| it.resource_type == resource_type::BROKER),
        move |controller| controller.alter_configs(&for_controller),
        |response: AlterConfigsResponse| {
            let results = response.responses.into_iter();
            results.map(|it| (it.resource_type, it.resource_name, it.error_code, it.error_message)).collect()
        },
    )
    .await?;
    let mut response = altered.unwrap_or_else(|error| {
        let refused = |resource: &AlterConfigsResource| AlterConfigsResourceResponse {
            error_code: controller_code(&error),
            error_message: Some(error.to_string()),
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            ..AlterConfigsResourceResponse::default()
        };
        AlterConfigsResponse {
            responses: asked.resources.iter().map(refused).collect(),
            ..AlterConfigsResponse::default()
        }
    });
    response.responses.append(&mut denied);
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
