//! StreamsGroupTopologyDescriptionUpdate. Only a Java plug-in stores descriptions, so the request is refused, as by a Kafka
//! broker without one.

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::{
    ErrorCode, StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse,
};

use crate::api::outcome::{Refusal, Responded};
use crate::api::request::Request;

const NO_PLUGIN: &str = "Storing a topology description needs a Java plug-in, which this broker cannot load.";

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(StreamsGroupTopologyDescriptionUpdateRequest::decode)?;
    let Refusal { code: error_code, message: error_message } = refusal(&request, &asked.group_id);
    let response =
        StreamsGroupTopologyDescriptionUpdateResponse { error_code, error_message, ..Default::default() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

fn refusal(request: &Request, group_id: &str) -> Refusal {
    let (access, disabled) =
        (request.access(), request.broker.coordinators.groups.configs().streams_disabled());
    if disabled.is_none()
        && let Err(code) = access.check(Operation::Read, Resource::Group(group_id))
    {
        return code.into();
    }
    Refusal { code: ErrorCode::UNSUPPORTED_VERSION, message: Some(disabled.unwrap_or(NO_PLUGIN).to_owned()) }
}
