//! IncrementalAlterConfigs: sets or deletes single configs, or appends to and subtracts from list configs
//! (KIP-339).

use weir_protocol::messages::IncrementalAlterConfigsRequest;

use crate::api::config_changes;
use crate::api::outcome::Responded;
use crate::api::request::Request;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(IncrementalAlterConfigsRequest::decode)?;
    config_changes::handle(request, asked).await
}
