//! ListOffsets: returns a partition's start or end offset, or looks up an offset by timestamp, even inside a compressed
//! batch.
//!
//! Start and end offsets are read from memory. A lookup by timestamp reads files (`replica::lookup`). If it has to wait, the
//! request moves to the memory budget for waiting requests, so that control traffic never waits behind data.

use std::pin::pin;
use std::time::{Duration, Instant};

use weir_metadata::acl::{Operation, Resource};
use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k02_list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use weir_protocol::records::TimestampedOffset;

use crate::api::error::ConnectionError;
use crate::api::pending_syncs::PendingSyncs;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::replica::Partition;
use crate::replica::errors::storage_code;
use crate::replica::jobs::JobError;
use crate::replica::remote::{LookupError, find_timestamp};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// From this version of ListOffsets on, a client knows that an offset may be temporarily unavailable.
const FIRST_WITH_NOT_AVAILABLE: i16 = 5;
/// The value that means "no offset" or "no timestamp" in a ListOffsets response.
const NONE: i64 = -1;
const NO_EPOCH: i32 = -1;
/// The `replica_id` of a client. A replica, or a tool that acts as one, sees offsets up to the log end.
const CONSUMER: i32 = -1;
/// `replica_id` of a tool that compares replicas; followers respond to it too.
const DEBUGGER: i32 = -2;
const READ_COMMITTED: i8 = 1;

/// The offset, timestamp and leader epoch that ListOffsets has found for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Found {
    offset: i64,
    timestamp: i64,
    leader_epoch: i32,
}

impl Found {
    const NOTHING: Found = Found { offset: NONE, timestamp: NONE, leader_epoch: NO_EPOCH };

    fn at(partition: &Partition, offset: i64) -> Found {
        Found {
            offset,
            timestamp: NONE,
            leader_epoch: partition.epoch_for_offset(offset).unwrap_or(NO_EPOCH),
        }
    }
}

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(ListOffsetsRequest::decode)?;
    request.authorized();
    let partitions: usize = asked.topics.iter().map(|topic| topic.partitions.len()).sum();
    let entry = size_of::<ListOffsetsPartitionResponse>()
        + 2 * size_of::<(&str, i32)>()
        + PendingSyncs::PARTITION_BYTES;
    let topic = size_of::<ListOffsetsTopicResponse>();
    let names: usize = asked.topics.iter().map(|it| topic + it.name.len()).sum();
    let lists = if request.version == 0 { segment_lists_bytes(&request, &asked) } else { 0 };
    request.lease_more(partitions.saturating_mul(entry) + names + lists).await?;
    let repeated = repeated(&asked);
    let mut waits = pending_syncs(&request, &asked).wait(&mut request).await;
    let configured_ms = request.broker.config.load().get(keys::REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS);
    let timeout_ms =
        if asked.timeout_ms > 0 { asked.timeout_ms.into() } else { configured_ms.min(i32::MAX.into()) };
    let remote_deadline = Instant::now() + Duration::from_millis(timeout_ms as u64);
    let mut topics = Vec::with_capacity(asked.topics.len());
    for topic in &asked.topics {
        let permitted = request.access().check(Operation::Describe, Resource::Topic(&topic.name));
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            tokio::task::coop::consume_budget().await;
            let name = (topic.name.as_str(), partition.partition_index);
            if request.version == 0 && permitted.is_ok() {
                partitions.push(
                    list_segments(&mut request, &mut waits, &asked, &topic.name, partition, remote_deadline)
                        .await,
                );
                continue;
            }
            let found = if let Err(code) = permitted {
                Err(code)
            } else if repeated.binary_search(&name).is_ok() {
                Err(ErrorCode::INVALID_REQUEST)
            } else {
                find_offset(&mut request, &mut waits, &asked, &topic.name, partition, remote_deadline).await
            };
            let (error_code, found) = match found {
                Ok(found) => (ErrorCode::NONE, found),
                Err(code) => (code, Found::NOTHING),
            };
            partitions.push(ListOffsetsPartitionResponse {
                partition_index: partition.partition_index,
                error_code,
                timestamp: found.timestamp,
                offset: found.offset,
                leader_epoch: if request.version >= 4 { found.leader_epoch } else { NO_EPOCH },
                ..ListOffsetsPartitionResponse::default()
            });
        }
        topics.push(ListOffsetsTopicResponse {
            name: topic.name.clone(),
            partitions,
            ..ListOffsetsTopicResponse::default()
        });
    }
    let response = ListOffsetsResponse { topics, ..ListOffsetsResponse::default() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

/// The syncs that would change a result, because the high watermark limits it.
fn pending_syncs(request: &Request, asked: &ListOffsetsRequest) -> PendingSyncs {
    let (access, topics) = (request.access(), &request.broker.replicas.topics);
    let permitted = asked.topics.iter().filter(|topic| {
        asked.replica_id == CONSUMER && access.allows(Operation::Describe, Resource::Topic(&topic.name))
    });
    PendingSyncs::of(permitted.flat_map(|topic| {
        let wanted = topic.partitions.iter().filter(|it| matches!(it.timestamp, 0..|LATEST| MAX_TIMESTAMP));
        wanted.filter_map(|it| topics.led_partition(&topic.name, it.partition_index, NO_EPOCH).ok())
    }))
}

/// The memory for the segment offsets in a ListOffsets v0 response, and for the temporary list of one partition's segments.
fn segment_lists_bytes(request: &Request, asked: &ListOffsetsRequest) -> usize {
    let (mut returned, mut longest) = (0, 0);
    for topic in &asked.topics {
        for wanted in &topic.partitions {
            let partition =
                request.broker.replicas.topics.led_partition(&topic.name, wanted.partition_index, NO_EPOCH);
            let offsets = partition.map_or(0, |partition| partition.segment_count() + 1);
            returned += offsets.min(wanted.max_num_offsets.max(0) as usize).max(4);
            longest = longest.max(offsets);
        }
    }
    (returned + 4 * longest) * size_of::<i64>()
}

/// Answers ListOffsets version 0 with the segments' base offsets and the end of the log, newest first. If a timestamp is
/// given, only segments that lie wholly before it are listed.
async fn list_segments(
    request: &mut Request,
    waits: &mut bool,
    asked: &ListOffsetsRequest,
    topic: &str,
    wanted: &ListOffsetsPartition,
    remote_deadline: Instant,
) -> ListOffsetsPartitionResponse {
    let response = |error_code, old_style_offsets| ListOffsetsPartitionResponse {
        partition_index: wanted.partition_index,
        error_code,
        old_style_offsets,
        ..ListOffsetsPartitionResponse::default()
    };
    let partition =
        match request.broker.replicas.topics.led_partition(topic, wanted.partition_index, NO_EPOCH) {
            Ok(partition) => partition,
            Err(code) => return response(code, Vec::new()),
        };
    if wanted.timestamp == EARLIEST && !partition.is_remote_current() {
        return response(retriable_code(request.version), Vec::new());
    }
    if asked.replica_id == CONSUMER && wanted.timestamp != EARLIEST && !partition.has_current_high_watermark()
    {
        return response(retriable_code(request.version), Vec::new());
    }
    let start = partition.log_start_offset().get();
    let end = if asked.replica_id == CONSUMER {
        partition.high_watermark().get()
    } else {
        partition.log_end_offset().get()
    };
    let (newest, skipped) = match wanted.timestamp {
        LATEST => (end, 0),
        EARLIEST => (start, 0),
        timestamp => match look_up(request, waits, &partition, timestamp.max(0), remote_deadline).await {
            Ok(Some((found, _))) if found.offset < end => (found.offset, 1),
            Ok(_) => (end, 0),
            Err(code) => return response(code, Vec::new()),
        },
    };
    let count = usize::try_from(wanted.max_num_offsets).unwrap_or(0);
    let mut offsets: Vec<i64> =
        partition.segment_base_offsets().map(|base| base.max(start)).chain([end]).collect();
    offsets.retain(|offset| *offset <= newest);
    offsets.dedup();
    response(ErrorCode::NONE, offsets.iter().rev().skip(skipped).take(count).copied().collect())
}

/// The partitions that the request names more than once, sorted.
fn repeated(asked: &ListOffsetsRequest) -> Vec<(&str, i32)> {
    let all = asked.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| (topic.name.as_str(), partition.partition_index))
    });
    let mut names = Vec::with_capacity(asked.topics.iter().map(|topic| topic.partitions.len()).sum());
    names.extend(all);
    names.sort_unstable();
    names.chunk_by(|a, b| a == b).filter(|same| same.len() > 1).map(|same| same[0]).collect()
}

/// The first version of ListOffsets that supports a given special timestamp.
fn first_version(timestamp: i64) -> Option<i16> {
    match timestamp {
        0.. | LATEST | EARLIEST => Some(1),
        MAX_TIMESTAMP => Some(7),
        EARLIEST_LOCAL => Some(8),
        LATEST_TIERED => Some(9),
        EARLIEST_PENDING_UPLOAD => Some(11),
        _ => None,
    }
}

async fn find_offset(
    request: &mut Request,
    waits: &mut bool,
    asked: &ListOffsetsRequest,
    topic: &str,
    wanted: &ListOffsetsPartition,
    remote_deadline: Instant,
) -> Result<Found, ErrorCode> {
    if first_version(wanted.timestamp).is_none_or(|first| request.version < first) {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    let topic = request.broker.replicas.topics.by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let partition = topic.served(wanted.partition_index)?;
    let role = partition.role(wanted.current_leader_epoch)?;
    if !(role.is_leader || (asked.replica_id == DEBUGGER && partition.is_replicated())) {
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    // A new leader must not return offsets below those that its predecessor returned (KIP-207). That is checked before the
    // high watermark is read.
    let is_behind = asked.replica_id == CONSUMER && !partition.has_current_high_watermark();
    let last_fetchable = match (asked.replica_id, asked.isolation_level) {
        (CONSUMER, READ_COMMITTED) => partition.last_stable_offset().get(),
        (CONSUMER, _) => partition.high_watermark().get(),
        _ => partition.log_end_offset().get(),
    };
    match wanted.timestamp {
        LATEST if is_behind => Err(retriable_code(request.version)),
        LATEST => Ok(Found { offset: last_fetchable, timestamp: NONE, leader_epoch: role.epoch }),
        EARLIEST
            if partition.remote_holding(partition.log_start_offset().get()).is_some()
                && !partition.is_remote_current() =>
        {
            Err(retriable_code(request.version))
        }
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD if !partition.is_remote_current() => {
            Err(retriable_code(request.version))
        }
        EARLIEST => {
            let start = partition.log_start_offset().get();
            let epoch = partition.leader_epochs().earliest().filter(|entry| entry.start_offset <= start);
            let leader_epoch = epoch.map_or(NO_EPOCH, |entry| entry.epoch);
            Ok(Found { offset: start, timestamp: NONE, leader_epoch })
        }
        EARLIEST_LOCAL => Ok(Found::at(&partition, partition.local_start_offset())),
        LATEST_TIERED => Ok(partition
            .latest_tiered_offset()
            .map_or(Found::NOTHING, |offset| Found::at(&partition, offset))),
        EARLIEST_PENDING_UPLOAD => {
            Ok(partition.copied_end().map_or(Found::NOTHING, |end| Found::at(&partition, end)))
        }
        timestamp => {
            let found = look_up(request, waits, &partition, timestamp, remote_deadline).await?;
            Ok(match found {
                Some((found, leader_epoch)) if found.offset < last_fetchable => {
                    Found { offset: found.offset, timestamp: found.timestamp, leader_epoch }
                }
                _ if is_behind => return Err(retriable_code(request.version)),
                _ => Found::NOTHING,
            })
        }
    }
}

/// Looks up the offset for a timestamp in a partition. `waits` tracks whether the request's memory has already moved to the
/// budget of waiting requests.
async fn look_up(
    request: &mut Request,
    waits: &mut bool,
    partition: &Partition,
    timestamp: i64,
    remote_deadline: Instant,
) -> Result<Option<(TimestampedOffset, i32)>, ErrorCode> {
    let broker = request.broker.clone();
    let timestamp = (timestamp != MAX_TIMESTAMP).then_some(timestamp);
    let reads = broker.replicas.remote.as_ref().map(|it| &*it.reads);
    let mut lookup = pin!(find_timestamp(
        &broker.replicas.lookups,
        reads,
        partition,
        timestamp,
        request.connection.id,
        remote_deadline
    ));
    let found = tokio::select! {
        biased;
        found = &mut lookup => found,
        () = std::future::ready(()) => {
            *waits = *waits || request.may_wait();
            if !*waits {
                return Err(retriable_code(request.version));
            }
            let began = Instant::now();
            let found = lookup.await;
            request.connection.waited(began);
            found
        }
    };
    found.map_err(|error| {
        let error = match error {
            LookupError::Job(error) => error,
            LookupError::Store(code) => return code.unwrap_or(retriable_code(request.version)),
        };
        if let JobError::Storage(error) = &error {
            broker.telemetry.storage_failed("read", partition.name(), error);
            return storage_code(error);
        }
        let what = format_args!("timestamp lookup in {} failed: {error}", partition.name());
        broker.telemetry.limit_reached(keys::MEMORY_BUDGET_BYTES.name, &what);
        match error {
            JobError::MemoryInUse => retriable_code(request.version),
            _ => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
        }
    })
}

/// The error code that makes a client of this version retry.
fn retriable_code(version: i16) -> ErrorCode {
    if version >= FIRST_WITH_NOT_AVAILABLE {
        ErrorCode::OFFSET_NOT_AVAILABLE
    } else {
        ErrorCode::LEADER_NOT_AVAILABLE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_timestamps_are_known_from_their_version_on() {
        let known = |timestamp, version| first_version(timestamp).is_some_and(|first| version >= first);
        for (timestamp, first) in
            [(0, 1), (i64::MAX, 1), (-1, 1), (-2, 1), (-3, 7), (-4, 8), (-5, 9), (-6, 11)]
        {
            assert!(known(timestamp, first), "{timestamp}");
            assert!(!known(timestamp, first - 1), "{timestamp}");
        }
        assert!(!known(-7, 11) && !known(i64::MIN, 11));
    }
}
