//! Heartbeat: a member reports that it is alive, and learns whether its group is rebalancing.

use std::sync::Arc;

use weir_coordinator::{Command, Heartbeat, Reply as GroupReply};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k12_heartbeat::{HeartbeatRequest, HeartbeatResponse};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::coordinators::errors::group_code;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(HeartbeatRequest::decode)?;
    let broker = Arc::clone(&request.broker);
    let permitted = request.access().check(Operation::Read, Resource::Group(&asked.group_id));
    let error_code = match permitted.and_then(|()| broker.coordinators.groups.home_of_named(&asked.group_id))
    {
        Err(code) => code,
        Ok(slot) => {
            let command = Command::Heartbeat(Heartbeat {
                group_id: asked.group_id,
                generation_id: asked.generation_id,
                member_id: asked.member_id,
                group_instance_id: asked.group_instance_id,
            });
            match request.coordinate(&slot, command).await {
                Ok(GroupReply::Heartbeat(result)) => {
                    result.err().as_ref().map_or(ErrorCode::NONE, group_code)
                }
                Ok(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
                Err(code) => code,
            }
        }
    };
    let response = HeartbeatResponse { error_code, ..HeartbeatResponse::default() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
