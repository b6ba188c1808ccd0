//! SyncGroup: the leader sends the assignments, and every member waits for its own.
//!
//! Method: as with JoinGroup, if no memory is free for the response, the assignment is released during the wait and
//! read again afterwards.

use std::sync::Arc;

use weir_coordinator::{Command, Reply as GroupReply, SyncGroup, SyncGroupReply};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::k14_sync_group::{SyncGroupRequest, SyncGroupResponse};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{EncodeError, Sink, put_bytes, put_empty_tags, put_i32, put_nullable_string};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::respond::RespondAttempt;
use crate::api::response::Response;
use crate::coordinators::errors::group_result;
use crate::coordinators::groups::kept;

/// From this version on a member names the group's protocol.
const FIRST_WITH_PROTOCOL: i16 = 5;
/// The memory for one member's assignment in a SyncGroup request, excluding the assignment's own bytes.
const ASSIGNMENT_BYTES: usize = 256;

/// Handles a member's SyncGroup request. The response may have to wait for the group's assignment.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(SyncGroupRequest::decode)?;
    request.lease_more(work_bytes(&asked)).await?;
    let broker = Arc::clone(&request.broker);
    let version = request.version;
    let permitted = request.access().check(Operation::Read, Resource::Group(&asked.group_id));
    if version >= FIRST_WITH_PROTOCOL && (asked.protocol_type.is_none() || asked.protocol_name.is_none()) {
        return refuse(&request, ErrorCode::INCONSISTENT_GROUP_PROTOCOL).await;
    }
    let slot = match permitted.and_then(|()| broker.coordinators.groups.home_of_named(&asked.group_id)) {
        Ok(slot) => slot,
        Err(code) => return refuse(&request, code).await,
    };
    let names = kept(&asked.group_id).zip(kept(&asked.member_id));
    let generation = asked.generation_id;
    let command = Command::SyncGroup(SyncGroup {
        group_id: asked.group_id,
        generation_id: generation,
        member_id: asked.member_id,
        group_instance_id: asked.group_instance_id,
        protocol_type: asked.protocol_type,
        protocol_name: asked.protocol_name,
        assignments: asked.assignments.into_iter().map(|it| (it.member_id, it.assignment)).collect(),
    });
    let mut response = match request.coordinate(&slot, command).await {
        Ok(GroupReply::SyncGroup(response)) => response,
        Ok(_) => return refuse(&request, ErrorCode::UNKNOWN_SERVER_ERROR).await,
        Err(code) => return refuse(&request, code).await,
    };
    let needed = match request.try_respond(|w| encode(w, version, &response))? {
        RespondAttempt::Response(response) => return Ok(Some(response)),
        RespondAttempt::Needs(bytes) => bytes,
    };
    response.assignment = Arc::from([]);
    let lease = request.lease_response(needed).await?;
    let assignment = names.and_then(|(group_id, member_id)| {
        broker.coordinators.groups.look(&slot, |shard| shard.assignment_of(&group_id, generation, &member_id))
    });
    if let Some(assignment) = assignment {
        response.assignment = assignment;
        if let Some(response) = request.respond_under(lease, |w| encode(w, version, &response))? {
            return Ok(Some(response));
        }
    }
    refuse(&request, ErrorCode::REBALANCE_IN_PROGRESS).await
}

fn work_bytes(asked: &SyncGroupRequest) -> usize {
    // Count extra memory for the assignments, because they are also copied into the group's state, its record and that
    // record's batch.
    asked.assignments.iter().map(|it| ASSIGNMENT_BYTES + it.member_id.len() + 4 * it.assignment.len()).sum()
}

async fn refuse(request: &Request, error_code: ErrorCode) -> Result<Option<Response>, ConnectionError> {
    let response = SyncGroupResponse { error_code, ..SyncGroupResponse::default() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

fn encode(w: &mut dyn Sink, version: i16, response: &SyncGroupReply) -> Result<(), EncodeError> {
    let flexible = ApiKey::SyncGroup.is_flexible(version);
    if version >= 1 {
        put_i32(w, 0);
    }
    w.put_error(group_result(response.error.as_ref()).0);
    if version >= FIRST_WITH_PROTOCOL {
        put_nullable_string(w, flexible, response.protocol_type.as_deref())?;
        put_nullable_string(w, flexible, response.protocol_name.as_deref())?;
    }
    put_bytes(w, flexible, &response.assignment)?;
    if flexible {
        put_empty_tags(w);
    }
    Ok(())
}
