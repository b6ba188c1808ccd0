//! ConsumerGroupHeartbeat (KIP-848): a member joins, reports the partitions it owns, learns its assignment, or leaves.
//!
//! This handler matches a subscribed regular expression against the topics that the member may describe, outside the shard's
//! lock. It encodes the assignment from the group's own copy. If the response has to wait for memory, the handler releases
//! that copy and reads it again afterwards.

use std::sync::Arc;

use weir_coordinator::{
    Assignment, ConsumerError, ConsumerHeartbeat, ConsumerHeartbeatReply, Reply as GroupReply, ResolvedRegex,
    TopicPattern,
};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k68_consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use weir_protocol::wire::{
    EncodeError, Sink, put_array_len, put_empty_tags, put_i8, put_i32, put_nullable_string, put_uuid,
};

use crate::api::error::ConnectionError;
use crate::api::handlers::k11_join_group::client_host;
use crate::api::request::Request;
use crate::api::respond::RespondAttempt;
use crate::api::response::Response;
use crate::coordinators::errors::consumer_code;
use crate::runtime::task::block_in_place;

/// The memory for one subscribed topic name, excluding its characters, in all the lists that hold it during a heartbeat.
const NAME_BYTES: usize = 96;
/// The memory for one partition that a member reports as owned, in a growing list and in a set.
const PARTITION_BYTES: usize = 64;

/// The error code and message with which a heartbeat is refused.
type Refusal = (ErrorCode, Option<String>);

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(ConsumerGroupHeartbeatRequest::decode)?;
    let response = match respond(&mut request, asked).await? {
        Ok(response) => response,
        Err((error_code, error_message)) => {
            let response = ConsumerGroupHeartbeatResponse { error_code, error_message, ..Default::default() };
            request.respond(|w| response.encode(w, request.version)).await?
        }
    };
    Ok(Some(response))
}

fn refusal(error: ConsumerError) -> Refusal {
    (consumer_code(&error), Some(error.to_string()))
}

async fn respond(
    request: &mut Request,
    asked: ConsumerGroupHeartbeatRequest,
) -> Result<Result<Response, Refusal>, ConnectionError> {
    let broker = Arc::clone(&request.broker);
    let groups = &broker.coordinators.groups;
    let access = request.access();
    if let Some(reason) = groups.consumers().disabled() {
        return Ok(Err((ErrorCode::UNSUPPORTED_VERSION, Some(reason.to_owned()))));
    }
    let mut names = asked.subscribed_topic_names.iter().flatten();
    let permitted = access
        .check(Operation::Read, Resource::Group(&asked.group_id))
        .and_then(|()| names.try_for_each(|name| access.check(Operation::Describe, Resource::Topic(name))));
    if let Err(code) = permitted {
        return Ok(Err((code, None)));
    }
    let mut heartbeat = ConsumerHeartbeat {
        api_version: request.version,
        client_id: request.client_id.clone(),
        client_host: client_host(request.connection.peer.ip()),
        ..ConsumerHeartbeat::default()
    };
    if asked.member_id.is_empty() {
        heartbeat.fresh_id = uuid::Uuid::new_v4().as_u128();
    }
    heartbeat.request = asked;
    if let Err(error) = heartbeat.validate(groups.consumers().assignors()) {
        return Ok(Err(refusal(error)));
    }
    let slot = match groups.home(&heartbeat.request.group_id) {
        Ok(slot) => slot,
        Err(code) => return Ok(Err((code, None))),
    };
    let image = broker.image();
    let regex = groups.look(&slot, |shard| {
        shard.regex_to_resolve(groups.now_ms(), &heartbeat.request, image.last_offset())
    });
    // Lease all of the heartbeat's memory at once, assuming that every topic matches its regular expression. A request must
    // not wait for more memory from a budget of which it already holds some.
    let regex_bytes = regex.as_ref().map_or(0, |regex| {
        TopicPattern::memory_bytes(regex)
            + image.topics().iter().map(|it| NAME_BYTES + it.name().len()).sum::<usize>()
    });
    request.lease_more(work_bytes(&heartbeat) + regex_bytes).await?;
    if let Some(regex) = regex {
        let matching = block_in_place(|| {
            let pattern = TopicPattern::compile(&regex)?;
            let names = image.topics().iter().map(|topic| topic.name());
            let is_subscribed = |name: &&str| {
                pattern.matches(name) && access.allows(Operation::Describe, Resource::Topic(name))
            };
            Ok(names.filter(is_subscribed).map(str::to_owned).collect())
        });
        match matching {
            Ok(names) => {
                heartbeat.resolved_regex =
                    Some((regex.to_string(), ResolvedRegex::new(names, image.last_offset())))
            }
            Err(error) => return Ok(Err(refusal(error))),
        }
    }
    drop(image);
    // A heartbeat that cannot wait for its records must not change its group. Its member is alive, and keeps its partitions.
    if !request.may_wait_for_peers() {
        groups
            .submit_with(&slot, |shard, now_ms, token| {
                shard.keep_consumer_alive(now_ms, token, &heartbeat.request)
            })
            .ok();
        return Ok(Err((ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, None)));
    }

    let group_id = heartbeat.request.group_id.clone();
    let mut outcome = None;
    let submitted = groups.submit_with(&slot, |shard, now_ms, token| {
        let (result, effects) = shard.consumer_heartbeat(now_ms, token, heartbeat);
        outcome = Some(result);
        effects
    });
    let written = match submitted {
        Ok(written) => Ok(written),
        Err(waiting) => waiting.response().await,
    };
    let mut response = match (written, outcome) {
        (Ok(GroupReply::Heartbeat(written)), Some(outcome)) => {
            match written.map_err(ConsumerError::from).and(outcome) {
                Ok(response) => response,
                Err(error) => return Ok(Err(refusal(error))),
            }
        }
        (written, _) => return Ok(Err((written.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR), None))),
    };
    let needed = match request.try_respond(|w| encode(w, &response))? {
        RespondAttempt::Response(response) => return Ok(Ok(response)),
        RespondAttempt::Needs(bytes) => bytes,
    };
    response.assignment = None;
    let lease = request.lease_response(needed).await?;
    response.assignment = groups.look(&slot, |shard| {
        let member = shard.find_consumer_group(&group_id)?.member(&response.member_id)?;
        (member.member_epoch == response.member_epoch).then(|| member.assignment.clone())
    });
    let encoded = if response.assignment.is_some() {
        request.respond_under(lease, |w| encode(w, &response))?
    } else {
        None
    };
    // If the member changed during the wait for memory, respond with a retriable error. The member then sends a full
    // heartbeat and gets its assignment.
    Ok(encoded.ok_or((ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, None)))
}

fn work_bytes(heartbeat: &ConsumerHeartbeat) -> usize {
    let asked = &heartbeat.request;
    let names = asked.subscribed_topic_names.iter().flatten().map(|name| NAME_BYTES + name.len());
    let partitions =
        asked.topic_partitions.iter().flatten().map(|topic| PARTITION_BYTES * topic.partitions.len());
    let optional = [&asked.instance_id, &asked.rack_id, &asked.subscribed_topic_regex].into_iter().flatten();
    let strings =
        optional.chain([&asked.group_id, &asked.member_id, &heartbeat.client_id]).map(|text| 3 * text.len());
    names.chain(partitions).chain(strings).sum()
}

/// Encodes a ConsumerGroupHeartbeat response, or a ShareGroupHeartbeat response, which has the same layout.
pub(super) fn encode(w: &mut dyn Sink, response: &ConsumerHeartbeatReply) -> Result<(), EncodeError> {
    put_i32(w, 0);
    w.put_error(ErrorCode::NONE.0);
    put_nullable_string(w, true, None)?;
    put_nullable_string(w, true, Some(&response.member_id))?;
    put_i32(w, response.member_epoch);
    put_i32(w, response.heartbeat_interval_ms);
    put_i8(w, if response.assignment.is_some() { 1 } else { -1 });
    if let Some(assignment) = &response.assignment {
        encode_assignment(w, assignment)?;
    }
    put_empty_tags(w);
    Ok(())
}

fn encode_assignment(w: &mut dyn Sink, assignment: &Assignment) -> Result<(), EncodeError> {
    put_array_len(w, true, Some(assignment.by_topic().count()))?;
    for (topic_id, partitions) in assignment.by_topic() {
        put_uuid(w, topic_id);
        put_array_len(w, true, Some(partitions.len()))?;
        partitions.iter().for_each(|(_, index)| put_i32(w, *index));
        put_empty_tags(w);
    }
    put_empty_tags(w);
    Ok(())
}
