//! AlterConfigs: the configs named replace all overrides of their resource.

use weir_metadata::controller::to_incremental;
use weir_protocol::messages::{
    AlterConfigsRequest, AlterConfigsRequestAlterableConfig, AlterConfigsResource,
    IncrementalAlterConfigsRequest,
};

use crate::api::config_changes;
use crate::api::denied::Responded;
use crate::api::request::Request;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = to_incremental(request.decode(AlterConfigsRequest::decode)?);
    config_changes::handle(request, asked).await
}

/// The inverse of [`to_incremental`].
pub(crate) fn from_incremental(asked: IncrementalAlterConfigsRequest) -> AlterConfigsRequest {
    let resources = asked.resources.into_iter().map(|resource| AlterConfigsResource {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        configs: (resource.configs.into_iter())
            .map(|it| AlterConfigsRequestAlterableConfig {
                name: it.name,
                value: it.value,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    });
    AlterConfigsRequest {
        resources: resources.collect(),
        validate_only: asked.validate_only,
        ..Default::default()
    }
}
