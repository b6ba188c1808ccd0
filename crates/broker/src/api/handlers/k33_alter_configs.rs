//! AlterConfigs: the configs named replace all overrides of their resource.

use weir_metadata::controller::to_incremental;
use weir_protocol::messages::AlterConfigsRequest;

use crate::api::config_changes;
use crate::api::outcome::Responded;
use crate::api::request::Request;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = to_incremental(request.decode(AlterConfigsRequest::decode)?);
    config_changes::handle(request, asked).await
}
