//! JoinGroup: a member asks to be in the next generation and waits until it has formed.
//!
//! Method: the leader's response names every member with its metadata; it is encoded from the shared byte strings of the
//! group. If no memory is free for the response, the strings are released during the wait and read again afterwards.

use std::net::IpAddr;
use std::sync::Arc;

use weir_coordinator::{Command, JoinGroup, JoinGroupReply, JoinedMember, Reply as GroupReply};
use weir_metadata::acl::{Operation, Resource, host_address};
use weir_protocol::messages::k11_join_group::{JoinGroupRequest, JoinGroupResponse};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{
    EncodeError, Sink, put_array_len, put_bool, put_bytes, put_empty_tags, put_i32, put_nullable_string,
    put_string,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::respond::RespondAttempt;
use crate::api::response::Response;
use crate::coordinators::errors::group_result;
use crate::coordinators::groups::kept;

/// The memory for one protocol of a request, excluding its own bytes: decoded, in the command, and in the member's
/// state.
const PROTOCOL_BYTES: usize = 320;

/// Handles a JoinGroup request. The response may wait for the group's rebalance.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(JoinGroupRequest::decode)?;
    if let Err(code) = request.access().check(Operation::Read, Resource::Group(&asked.group_id)) {
        return refuse(&request, String::new(), code).await;
    }
    request.lease_more(work_bytes(&asked)).await?;
    let broker = Arc::clone(&request.broker);
    let version = request.version;
    let slot = match broker.coordinators.groups.home_of_named(&asked.group_id) {
        Ok(slot) => slot,
        Err(code) => return refuse(&request, asked.member_id, code).await,
    };
    let group_id = kept(&asked.group_id);
    let command = command(&request, asked);
    let ran = request.coordinate(&slot, command).await;
    let mut response = match ran {
        Ok(GroupReply::JoinGroup(response)) => response,
        Ok(_) => return refuse(&request, String::new(), ErrorCode::UNKNOWN_SERVER_ERROR).await,
        Err(code) => return refuse(&request, String::new(), code).await,
    };
    let needed = match request.try_respond(|w| encode(w, version, &response))? {
        RespondAttempt::Response(response) => return Ok(Some(response)),
        RespondAttempt::Needs(bytes) => bytes,
    };
    let generation = response.generation_id;
    response.members = Vec::new();
    let lease = request.lease_response(needed + needed / 8).await?;
    let members = group_id.and_then(|id| {
        broker.coordinators.groups.look(&slot, |shard| shard.members_of_generation(&id, generation))
    });
    if let Some(members) = members {
        response.members = members;
        if let Some(response) = request.respond_under(lease, |w| encode(w, version, &response))? {
            return Ok(Some(response));
        }
    }
    // The response's generation ended while the response waited for memory, so the leader must rejoin.
    refuse(&request, response.member_id.to_string(), ErrorCode::REBALANCE_IN_PROGRESS).await
}

fn work_bytes(asked: &JoinGroupRequest) -> usize {
    let each = asked.protocols.iter().map(|it| PROTOCOL_BYTES + 2 * it.name.len() + it.metadata.len());
    each.sum()
}

fn command(request: &Request, asked: JoinGroupRequest) -> Command {
    Command::JoinGroup(JoinGroup {
        api_version: request.version,
        group_id: asked.group_id,
        member_id: asked.member_id,
        group_instance_id: asked.group_instance_id,
        client_id: request.client_id.clone(),
        client_host: client_host(request.connection.peer.ip()),
        session_timeout_ms: asked.session_timeout_ms,
        rebalance_timeout_ms: asked.rebalance_timeout_ms,
        protocol_type: asked.protocol_type,
        protocols: asked.protocols.into_iter().map(|it| (it.name, it.metadata)).collect(),
        reason: asked.reason,
        fresh_id: uuid::Uuid::new_v4().as_u128(),
    })
}

/// An address as Java prints one without a name: `/127.0.0.1`, `/0:0:0:0:0:0:0:1`.
pub(super) fn client_host(address: IpAddr) -> String {
    format!("/{}", host_address(address))
}

async fn refuse(
    request: &Request,
    member_id: String,
    error_code: ErrorCode,
) -> Result<Option<Response>, ConnectionError> {
    let version = request.version;
    let response = JoinGroupResponse {
        error_code,
        generation_id: -1,
        // Before JoinGroup v7, the protocol name in the response may not be null.
        protocol_name: (version < 7).then(String::new),
        member_id,
        ..JoinGroupResponse::default()
    };
    Ok(Some(request.respond(|w| response.encode(w, version)).await?))
}

fn encode(w: &mut dyn Sink, version: i16, response: &JoinGroupReply) -> Result<(), EncodeError> {
    let flexible = ApiKey::JoinGroup.is_flexible(version);
    if version >= 2 {
        put_i32(w, 0);
    }
    w.put_error(group_result(response.error.as_ref()).0);
    put_i32(w, response.generation_id);
    let protocol_name = response.protocol_name.as_deref();
    if version >= 7 {
        put_nullable_string(w, flexible, response.protocol_type.as_deref())?;
        put_nullable_string(w, flexible, protocol_name)?;
    } else {
        put_string(w, flexible, protocol_name.unwrap_or_default())?;
    }
    put_string(w, flexible, &response.leader)?;
    if version >= 9 {
        put_bool(w, response.skip_assignment);
    }
    put_string(w, flexible, &response.member_id)?;
    put_array_len(w, flexible, Some(response.members.len()))?;
    response.members.iter().try_for_each(|member| encode_member(w, version, member))?;
    if flexible {
        put_empty_tags(w);
    }
    Ok(())
}

fn encode_member(w: &mut dyn Sink, version: i16, member: &JoinedMember) -> Result<(), EncodeError> {
    let flexible = ApiKey::JoinGroup.is_flexible(version);
    put_string(w, flexible, &member.member_id)?;
    if version >= 5 {
        put_nullable_string(w, flexible, member.group_instance_id.as_deref())?;
    }
    put_bytes(w, flexible, &member.metadata)?;
    if flexible {
        put_empty_tags(w);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_printed_as_java_prints_them() {
        let host = |text: &str| client_host(text.parse().unwrap());
        assert_eq!(host("127.0.0.1"), "/127.0.0.1");
        assert_eq!(host("::1"), "/0:0:0:0:0:0:0:1");
        assert_eq!(host("2001:db8::ff00:42"), "/2001:db8:0:0:0:0:ff00:42");
        // An IPv4 client on a dual-stack socket is shown with its plain IPv4 address.
        assert_eq!(host("::ffff:10.1.2.3"), "/10.1.2.3");
    }
}
