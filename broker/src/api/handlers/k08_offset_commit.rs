//! OffsetCommit: offsets of a group, by topic name or (from version 10) topic id.
//!
//! Method: partitions that are denied or do not exist get their results here, the others go to the group's shard as one command. In the
//! response a topic's refused partitions come before the others, and refused topics before the others, as in Kafka.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use weir_coordinator::{
    Command, GroupError, OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, Reply as GroupReply, Shard,
};
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::image::MetadataImage;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k08_offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::Broker;
use crate::coordinators::errors::group_result;
use crate::coordinators::groups::Slot;
use crate::security::authorizer::Access;

/// From this version on, topics are identified by id.
const FIRST_BY_ID: i16 = 10;
/// From this version on a member of the consumer protocol may commit.
const FIRST_WITH_MEMBER_EPOCH: i16 = 9;
/// Up to this version a request has a retention time.
const LAST_WITH_RETENTION: i16 = 4;
/// The memory for one committed offset, excluding its names: its command, record, state change and result.
const OFFSET_BYTES: usize = 512;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let mut asked = request.decode(OffsetCommitRequest::decode)?;
    request.lease_more(work_bytes(&request, &asked)).await?;
    let version = request.version;
    let SplitCommit { refused, mut accepted, command } = sort(
        &request.broker.metadata.image.load(),
        &request.access(),
        &asked.group_id,
        std::mem::take(&mut asked.topics),
        version,
    );
    if !command.is_empty() {
        let outcome = match request.broker.coordinators.groups.home(&asked.group_id) {
            Err(code) => Err(code),
            Ok(slot) if is_too_old(&request, &slot, &asked) => Err(ErrorCode::UNSUPPORTED_VERSION),
            Ok(slot) => {
                let retention_time_ms =
                    if version <= LAST_WITH_RETENTION { asked.retention_time_ms } else { -1 };
                let command = Command::OffsetCommit(OffsetCommit {
                    api_version: version,
                    group_id: asked.group_id.clone(),
                    generation_id: asked.generation_id_or_member_epoch,
                    member_id: asked.member_id.clone(),
                    group_instance_id: asked.group_instance_id,
                    retention_time_ms,
                    topics: command,
                });
                request.coordinate(&slot, command).await
            }
        };
        match outcome {
            Ok(GroupReply::OffsetCommit(outcomes)) => {
                let mut stale = None;
                for (topic, outcome) in accepted.iter_mut().zip(outcomes) {
                    for (partition, (_, error)) in topic.partitions.iter_mut().zip(outcome.partitions) {
                        partition.error_code = match error {
                            Some(GroupError::IllegalGeneration { .. }) => *stale.get_or_insert_with(|| {
                                stale_code(&request.broker, &asked.group_id, &asked.member_id, version)
                            }),
                            error => group_result(error.as_ref()),
                        };
                    }
                }
            }
            other => {
                let code = other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
                let all = accepted.iter_mut().flat_map(|topic| &mut topic.partitions);
                all.for_each(|partition| partition.error_code = code);
            }
        }
        keep_connected_if_stalled(&request.broker, &asked.group_id, &mut accepted);
    }
    let response =
        OffsetCommitResponse { topics: merge(refused, accepted), ..OffsetCommitResponse::default() };
    Ok(Some(request.respond(|w| response.encode(w, version)).await?))
}

/// Whether the member has an epoch, which the request's version could not report as stale.
fn is_too_old(request: &Request, slot: &Slot, asked: &OffsetCommitRequest) -> bool {
    let groups = &request.broker.coordinators.groups;
    request.version < FIRST_WITH_MEMBER_EPOCH
        && !asked.member_id.is_empty()
        && groups.look(slot, |shard| shard.commits_with_epoch(&asked.group_id, &asked.member_id))
}

/// After COORDINATOR_NOT_AVAILABLE a client drops its coordinator, and commits that keep failing can make it miss every
/// heartbeat. After COORDINATOR_LOAD_IN_PROGRESS it retries on the same connection.
fn keep_connected_if_stalled(broker: &Broker, group_id: &str, topics: &mut [OffsetCommitResponseTopic]) {
    let codes = topics.iter_mut().flat_map(|topic| &mut topic.partitions).map(|it| &mut it.error_code);
    let mut codes = codes.filter(|code| **code == ErrorCode::COORDINATOR_NOT_AVAILABLE).peekable();
    if codes.peek().is_some()
        && broker
            .coordinators
            .groups
            .home(group_id)
            .is_ok_and(|slot| broker.coordinators.groups.is_stalled(&slot))
    {
        codes.for_each(|code| *code = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }
}

/// The error code for a commit with a wrong generation or member epoch, which depends on the member's group protocol.
pub(super) fn stale_code(broker: &Broker, group_id: &str, member_id: &str, version: i16) -> ErrorCode {
    let has_epoch = |shard: &Shard| {
        shard
            .find_consumer_group(group_id)
            .is_some_and(|group| group.member(member_id).is_none_or(|it| !it.is_classic))
            || shard.find_typed_group(group_id).is_some()
    };
    if version >= FIRST_WITH_MEMBER_EPOCH
        && broker
            .coordinators
            .groups
            .home(group_id)
            .is_ok_and(|slot| broker.coordinators.groups.look(&slot, has_epoch))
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

/// A commit's topics, split into refused and accepted partitions.
struct SplitCommit {
    /// The results for the partitions that are refused without asking the group coordinator.
    refused: Vec<OffsetCommitResponseTopic>,
    /// The response entry for each topic whose offsets go to the coordinator, still awaiting the coordinator's result.
    accepted: Vec<OffsetCommitResponseTopic>,
    /// The offsets of the OffsetCommit request that are passed on to the group coordinator.
    command: Vec<OffsetCommitTopic>,
}

fn sort(
    image: &MetadataImage,
    access: &Access,
    group_id: &str,
    topics: Vec<OffsetCommitRequestTopic>,
    version: i16,
) -> SplitCommit {
    let (accepted, command) = (Vec::with_capacity(topics.len()), Vec::with_capacity(topics.len()));
    let mut sorted = SplitCommit { refused: Vec::new(), accepted, command };
    let of_group = access.check(Operation::Read, Resource::Group(group_id));
    for topic in topics {
        let by_id = version >= FIRST_BY_ID;
        let (known, unknown) = match by_id {
            true => (image.topics().by_id(topic.topic_id), ErrorCode::UNKNOWN_TOPIC_ID),
            false => (image.topics().by_name(&topic.name), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        };
        let name = if by_id { known.map(|known| known.name()) } else { Some(topic.name.as_str()) };
        let permitted = of_group
            .and_then(|()| name.map_or(Ok(()), |name| access.check(Operation::Read, Resource::Topic(name))));
        let (known, unknown) = permitted.map_or_else(|code| (None, code), |()| (known, unknown));
        let outcome = |partitions| OffsetCommitResponseTopic {
            name: if by_id { String::new() } else { topic.name.clone() },
            topic_id: topic.topic_id,
            partitions,
            ..OffsetCommitResponseTopic::default()
        };
        let count = if known.is_some() { topic.partitions.len() } else { 0 };
        let (mut bad, mut good, mut commit) =
            (Vec::new(), Vec::with_capacity(count), Vec::with_capacity(count));
        for partition in topic.partitions {
            let index = partition.partition_index;
            let error_code = match known {
                None => unknown,
                Some(known) if known.partition(index).is_none() => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                Some(_) => ErrorCode::NONE,
            };
            let result = OffsetCommitResponsePartition {
                partition_index: index,
                error_code,
                ..OffsetCommitResponsePartition::default()
            };
            if !error_code.is_ok() {
                bad.push(result);
                continue;
            }
            good.push(result);
            commit.push(OffsetCommitPartition {
                partition: index,
                offset: partition.committed_offset,
                leader_epoch: partition.committed_leader_epoch,
                metadata: partition.committed_metadata,
            });
        }
        if !bad.is_empty() {
            sorted.refused.push(outcome(bad));
        }
        if let Some(known) = known.filter(|_| !commit.is_empty()) {
            sorted.accepted.push(outcome(good));
            let topic = known.name().to_string();
            sorted.command.push(OffsetCommitTopic { topic, partitions: commit });
        }
    }
    sorted
}

/// Merges the results, refused partitions first. If there are any, each topic gets one entry, however often the request named it.
fn merge(
    refused: Vec<OffsetCommitResponseTopic>,
    accepted: Vec<OffsetCommitResponseTopic>,
) -> Vec<OffsetCommitResponseTopic> {
    if refused.is_empty() {
        return accepted;
    }
    let mut merged: Vec<OffsetCommitResponseTopic> = Vec::with_capacity(refused.len() + accepted.len());
    let mut places: HashMap<_, usize> = HashMap::new();
    for topic in refused.into_iter().chain(accepted) {
        match places.entry((topic.topic_id, topic.name.clone())) {
            Entry::Occupied(place) => {
                if let Some(known) = merged.get_mut(*place.get()) {
                    known.partitions.extend(topic.partitions);
                }
            }
            Entry::Vacant(place) => {
                place.insert(merged.len());
                merged.push(topic);
            }
        }
    }
    merged
}
