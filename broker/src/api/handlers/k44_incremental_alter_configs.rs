//! IncrementalAlterConfigs: sets or deletes single configs, or appends to and subtracts from list configs
//! (KIP-339).

use std::sync::Arc;

use weir_metadata::acl::Operation;
use weir_metadata::image::resource_type;
use weir_protocol::messages::k44_incremental_alter_configs::{
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsRequestAlterConfigsResource,
    IncrementalAlterConfigsResponse, IncrementalAlterConfigsResponseAlterConfigsResourceResponse,
};

use super::k32_describe_configs::protected_by;
use super::k33_alter_configs::{CONFIG_BYTES, RESOURCE_BYTES};
use crate::api::broker_configs;
use crate::api::error::ConnectionError;
use crate::api::loggers;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;
use crate::security::authorizer::denial_message;

pub(crate) fn work_bytes(resource: &IncrementalAlterConfigsRequestAlterConfigsResource) -> usize {
    let configs = resource.configs.iter().map(|config| {
        let texts = config.name.len() + config.value.as_ref().map_or(0, String::len);
        CONFIG_BYTES + resource.resource_name.len() + 4 * texts
    });
    RESOURCE_BYTES + 4 * resource.resource_name.len() + configs.sum::<usize>()
}

/// Handles IncrementalAlterConfigs, and responds once the new configs are in force.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let mut asked = request.decode(IncrementalAlterConfigsRequest::decode)?;
    request.lease_more(asked.resources.iter().map(work_bytes).sum()).await?;
    let mut loggers = loggers::alter(&mut request, &mut asked);
    let (access, mut denied) = (request.access(), Vec::new());
    asked.resources.retain_mut(|resource| {
        let protected = protected_by(resource.resource_type, &resource.resource_name);
        let Err(error_code) = access.check(Operation::AlterConfigs, protected) else { return true };
        denied.push(IncrementalAlterConfigsResponseAlterConfigsResourceResponse {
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
        move |controller| controller.incremental_alter_configs(&for_controller),
        |response: IncrementalAlterConfigsResponse| {
            let results = response.responses.into_iter();
            results.map(|it| (it.resource_type, it.resource_name, it.error_code, it.error_message)).collect()
        },
    )
    .await?;
    let mut response = altered.unwrap_or_else(|error| {
        let refused = |resource: &IncrementalAlterConfigsRequestAlterConfigsResource| {
            IncrementalAlterConfigsResponseAlterConfigsResourceResponse {
                error_code: controller_code(&error),
                error_message: Some(error.to_string()),
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.clone(),
                ..IncrementalAlterConfigsResponseAlterConfigsResourceResponse::default()
            }
        };
        IncrementalAlterConfigsResponse {
            responses: asked.resources.iter().map(refused).collect(),
            ..IncrementalAlterConfigsResponse::default()
        }
    });
    response.responses.append(&mut loggers);
    response.responses.append(&mut denied);
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
