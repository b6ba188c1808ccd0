//! OffsetCommit: offsets of a group, by topic name or (from version 10) topic id.
//!
//! Partitions that are denied or do not exist get their results at once. The others go to the group's shard
//! as one command.

mod topics;

use std::cell::LazyCell;

use weir_coordinator::{
    Command, GroupError, OffsetCommit, OffsetCommitTopic, OffsetTopicReply, Reply as GroupReply, Shard,
};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k08_offset_commit::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponseTopic,
};
use weir_protocol::wire::Uuid;

use self::topics::SplitCommit;
use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::Broker;
use crate::coordinators::errors::group_result;
use crate::coordinators::groups::Slot;

/// From this version on a member of the consumer protocol may commit.
const FIRST_WITH_MEMBER_EPOCH: i16 = 9;
/// Up to this version a request has a retention time.
const LAST_WITH_RETENTION: i16 = 4;
/// The memory for one committed offset, excluding its names: its command, record, state change and result.
const OFFSET_BYTES: usize = 512;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let mut asked = request.decode(OffsetCommitRequest::decode)?;
    request.lease_more(work_bytes(&request, &asked)).await?;
    let SplitCommit { refused, mut accepted, offsets, topic_ids } = topics::split(&request, &mut asked);
    if !offsets.is_empty() {
        match commit(&mut request, &mut asked, offsets, &topic_ids).await {
            Ok(results) => set_results(&request, &asked, &mut accepted, results),
            Err(error) => error_codes(&mut accepted).for_each(|code| *code = error),
        }
        keep_connected_if_stalled(&request.broker, &asked.group_id, &mut accepted);
    }
    let response = OffsetCommitResponse { topics: topics::merge(refused, accepted), ..Default::default() };
    request.respond(|w| response.encode(w, request.version)).await.map(Some)
}

/// Has the group's shard store the offsets, and returns their results in the same order.
async fn commit(
    request: &mut Request,
    asked: &mut OffsetCommitRequest,
    offsets: Vec<OffsetCommitTopic>,
    topic_ids: &[Uuid],
) -> Result<Vec<OffsetTopicReply>, ErrorCode> {
    let slot = request.broker.coordinators.groups.home(&asked.group_id)?;
    if is_too_old(request, &slot, asked) {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    let command = Command::OffsetCommit(OffsetCommit {
        api_version: request.version,
        group_id: asked.group_id.clone(),
        generation_id: asked.generation_id_or_member_epoch,
        member_id: asked.member_id.clone(),
        group_instance_id: asked.group_instance_id.take(),
        retention_time_ms: if request.version <= LAST_WITH_RETENTION { asked.retention_time_ms } else { -1 },
        topics: offsets,
    });
    match request.coordinate_resolved(&slot, command, topic_ids).await? {
        GroupReply::OffsetCommit(results) => Ok(results),
        _ => Err(ErrorCode::UNKNOWN_SERVER_ERROR),
    }
}

fn set_results(
    request: &Request,
    asked: &OffsetCommitRequest,
    accepted: &mut [OffsetCommitResponseTopic],
    results: Vec<OffsetTopicReply>,
) {
    // Finding this code locks the shard, so it is done at most once.
    let stale =
        LazyCell::new(|| stale_code(&request.broker, &asked.group_id, &asked.member_id, request.version));
    for (topic, result) in accepted.iter_mut().zip(results) {
        for (partition, (_, error)) in topic.partitions.iter_mut().zip(result.partitions) {
            partition.error_code = match error {
                Some(GroupError::IllegalGeneration { .. }) => *stale,
                error => group_result(error.as_ref()),
            };
        }
    }
}

fn error_codes(topics: &mut [OffsetCommitResponseTopic]) -> impl Iterator<Item = &mut ErrorCode> {
    topics.iter_mut().flat_map(|topic| &mut topic.partitions).map(|partition| &mut partition.error_code)
}

/// Whether the member has an epoch, which the request's version could not report as stale.
fn is_too_old(request: &Request, slot: &Slot, asked: &OffsetCommitRequest) -> bool {
    let groups = &request.broker.coordinators.groups;
    request.version < FIRST_WITH_MEMBER_EPOCH
        && !asked.member_id.is_empty()
        && groups.look(slot, |shard| shard.commits_with_epoch(&asked.group_id, &asked.member_id))
}

/// After COORDINATOR_NOT_AVAILABLE a client drops its coordinator, and commits that keep failing can make it
/// miss every heartbeat. After COORDINATOR_LOAD_IN_PROGRESS it retries on the same connection.
fn keep_connected_if_stalled(broker: &Broker, group_id: &str, topics: &mut [OffsetCommitResponseTopic]) {
    let groups = &broker.coordinators.groups;
    let mut codes =
        error_codes(topics).filter(|code| **code == ErrorCode::COORDINATOR_NOT_AVAILABLE).peekable();
    if codes.peek().is_some() && groups.home(group_id).is_ok_and(|slot| groups.is_stalled(&slot)) {
        codes.for_each(|code| *code = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }
}

/// The error code for a commit with a wrong generation or member epoch, which depends on the member's group
/// protocol.
pub(super) fn stale_code(broker: &Broker, group_id: &str, member_id: &str, version: i16) -> ErrorCode {
    let has_epoch = |shard: &Shard| {
        shard
            .find_consumer_group(group_id)
            .is_some_and(|group| group.member(member_id).is_none_or(|it| !it.is_classic))
            || shard.find_typed_group(group_id).is_some()
    };
    let groups = &broker.coordinators.groups;
    if version >= FIRST_WITH_MEMBER_EPOCH
        && groups.home(group_id).is_ok_and(|slot| groups.look(&slot, has_epoch))
    {
        ErrorCode::STALE_MEMBER_EPOCH
    } else {
        ErrorCode::ILLEGAL_GENERATION
    }
}

fn work_bytes(request: &Request, asked: &OffsetCommitRequest) -> usize {
    let (mut count, mut names_bytes) = (asked.topics.len(), 0);
    for topic in &asked.topics {
        count += topic.partitions.len();
        names_bytes += topic.partitions.len() * (asked.group_id.len() + topic.name.len());
        let notes = topic.partitions.iter().filter_map(|it| it.committed_metadata.as_ref());
        names_bytes += notes.map(String::len).sum::<usize>();
    }
    count * OFFSET_BYTES + request.broker.coordinators.groups.records_bytes(names_bytes)
}
