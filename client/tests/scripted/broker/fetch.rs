//! The scripted broker's handlers for Fetch with its sessions (KIP-227), ListOffsets and OffsetForLeaderEpoch.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use weir_protocol::messages::*;
use weir_protocol::wire::Uuid;

use super::{Handle, Request, State};

pub(super) struct Session {
    next_epoch: i32,
    partitions: Vec<Wanted>,
}

#[derive(Clone)]
struct Wanted {
    /// The topic's name and id. Fetch requests from version 13 on have only the id, and earlier ones only the name.
    topic: (String, Uuid),
    fetch: FetchPartition,
    /// The high watermark and log start offset that the client last received.
    reported: Option<(i64, i64)>,
}

pub(super) async fn fetch(cluster: &Handle, from: &Request) -> FetchResponse {
    let request: FetchRequest = from.decode();
    let deadline = Instant::now() + Duration::from_millis(request.max_wait_ms as u64);
    let mut changed = cluster.0.changed.subscribe();
    let opened = open_session(&mut cluster.0.state.lock(), from.node, &request);
    let (session_id, wanted) = match opened {
        Ok(opened) => opened,
        Err(error_code) => return FetchResponse { error_code, ..Default::default() },
    };
    loop {
        {
            let mut state = cluster.0.state.lock();
            let results = read_all(&mut state, from, &request, &wanted);
            let bytes: usize = results.iter().map(size).sum();
            if bytes >= request.min_bytes as usize
                || wanted.is_empty()
                || results.iter().any(is_urgent)
                || Instant::now() >= deadline
            {
                state.fetched_bytes += bytes;
                let (responses, partitions) = respond(wanted, results, request.session_epoch > 0);
                if let Some(session) = state.sessions.get_mut(&(from.node, session_id)) {
                    session.partitions = partitions;
                }
                return FetchResponse { session_id, responses, ..Default::default() };
            }
        }
        let _ = timeout_at(deadline, changed.changed()).await;
    }
}

fn size(result: &FetchResponsePartitionData) -> usize {
    result.records.as_ref().map_or(0, Vec::len)
}

fn is_urgent(result: &FetchResponsePartitionData) -> bool {
    !result.error_code.is_ok() || result.preferred_read_replica >= 0 || result.diverging_epoch.end_offset >= 0
}

/// Returns the id of the request's fetch session, or 0 without one, and the partitions to read in order.
fn open_session(
    state: &mut State,
    node: i32,
    request: &FetchRequest,
) -> Result<(i32, Vec<Wanted>), ErrorCode> {
    let (mut id, mut wanted) = (request.session_id, Vec::new());
    if request.session_epoch > 0 {
        let session = state.sessions.get_mut(&(node, id)).ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        if session.next_epoch != request.session_epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        session.next_epoch += 1;
        wanted = session.partitions.clone();
    } else {
        state.sessions.remove(&(node, id));
        id = 0;
        if request.session_epoch == 0 && !state.refuses_sessions {
            id = state.next_id();
            state.sessions.insert((node, id), Session { next_epoch: 1, partitions: Vec::new() });
        }
    }
    for topic in &request.topics {
        let name = (topic.topic.clone(), topic.topic_id);
        for fetch in &topic.partitions {
            match wanted.iter_mut().find(|old| old.fetch.partition == fetch.partition && old.topic == name) {
                Some(old) => old.fetch = fetch.clone(),
                None => wanted.push(Wanted { topic: name.clone(), fetch: fetch.clone(), reported: None }),
            }
        }
    }
    for forgotten in &request.forgotten_topics_data {
        wanted.retain(|old| {
            old.topic != (forgotten.topic.clone(), forgotten.topic_id)
                || !forgotten.partitions.contains(&old.fetch.partition)
        });
    }
    Ok((id, wanted))
}

fn read_all(
    state: &mut State,
    from: &Request,
    request: &FetchRequest,
    wanted: &[Wanted],
) -> Vec<FetchResponsePartitionData> {
    let mut total = 0;
    let read = |wanted: &Wanted| {
        let result = read_one(state, from, request, wanted, total).unwrap_or_else(|error_code| {
            FetchResponsePartitionData { error_code, high_watermark: -1, ..Default::default() }
        });
        total += size(&result);
        FetchResponsePartitionData { partition_index: wanted.fetch.partition, ..result }
    };
    wanted.iter().map(read).collect()
}

fn read_one(
    state: &State,
    from: &Request,
    request: &FetchRequest,
    Wanted { topic, fetch, .. }: &Wanted,
    bytes_before: usize,
) -> Result<FetchResponsePartitionData, ErrorCode> {
    let has_id = |partitions: &&Vec<super::Partition>| Uuid::from_halves(1, partitions[0].id) == topic.1;
    let partitions = match from.version {
        ..13 => state.topics.get(&topic.0),
        _ => Some(state.topics.values().find(has_id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?),
    };
    let partition = partitions.and_then(|partitions| partitions.get(fetch.partition as usize));
    let partition = partition.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    partition.check(from.node, fetch.current_leader_epoch, from.version >= 11)?;
    let mut result = FetchResponsePartitionData {
        high_watermark: partition.end_offset,
        last_stable_offset: partition.visible_end(true),
        log_start_offset: partition.start_offset,
        aborted_transactions: None,
        ..Default::default()
    };
    let is_near = |node: &&i32| state.brokers[**node as usize].rack.as_ref() == Some(&request.rack_id);
    if let Some(follower) = partition
        .followers
        .iter()
        .find(is_near)
        .filter(|_| from.node == partition.leader && fetch.fetch_offset <= partition.end_offset)
        && *follower != from.node
    {
        result.preferred_read_replica = *follower;
        return Ok(result);
    }
    if fetch.last_fetched_epoch >= 0 {
        let (epoch, end_offset) = partition.end_of_epoch(fetch.last_fetched_epoch);
        if end_offset >= 0 && end_offset < fetch.fetch_offset && fetch.fetch_offset >= partition.start_offset
        {
            result.diverging_epoch = FetchResponseEpochEndOffset { epoch, end_offset, ..Default::default() };
            return Ok(result);
        }
    }
    if !(partition.start_offset..=partition.end_offset).contains(&fetch.fetch_offset) {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    let read_committed = request.isolation_level == 1;
    let max_bytes =
        (request.max_bytes as usize).saturating_sub(bytes_before).min(fetch.partition_max_bytes as usize);
    let max_bytes = if state.is_remote && bytes_before > 0 { 0 } else { max_bytes };
    let end = partition.visible_end(read_committed);
    let (records, next_offset) = partition.read(fetch.fetch_offset, end, max_bytes, bytes_before == 0);
    if read_committed && !records.is_empty() {
        result.aborted_transactions = Some(partition.aborted_between(fetch.fetch_offset, next_offset));
    }
    result.records = Some(records);
    Ok(result)
}

/// Builds the Fetch response's topics, and the session's next order of partitions. An incremental response omits unchanged
/// partitions, and those that returned data move to the end of the order.
fn respond(
    wanted: Vec<Wanted>,
    results: Vec<FetchResponsePartitionData>,
    is_incremental: bool,
) -> (Vec<FetchableTopicResponse>, Vec<Wanted>) {
    let mut topics: Vec<FetchableTopicResponse> = Vec::new();
    let (mut order, mut served) = (Vec::new(), Vec::new());
    for (mut wanted, result) in wanted.into_iter().zip(results) {
        let offsets = Some((result.high_watermark, result.log_start_offset));
        let has_data = size(&result) > 0;
        if std::mem::replace(&mut wanted.reported, offsets) != offsets || has_data || is_urgent(&result) {
            if topics
                .last()
                .is_none_or(|last| (&last.topic, last.topic_id) != (&wanted.topic.0, wanted.topic.1))
            {
                let (topic, topic_id) = wanted.topic.clone();
                topics.push(FetchableTopicResponse { topic, topic_id, ..Default::default() });
            }
            topics.last_mut().unwrap().partitions.push(result);
        }
        if has_data && is_incremental { served.push(wanted) } else { order.push(wanted) }
    }
    order.append(&mut served);
    (topics, order)
}

pub(super) fn list_offsets(
    state: &mut State,
    from: &Request,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let mut list = |topic: &str, query: &ListOffsetsPartition| {
        let mut result =
            ListOffsetsPartitionResponse { partition_index: query.partition_index, ..Default::default() };
        let partition =
            match state.led_by(from.node, topic, query.partition_index, query.current_leader_epoch) {
                Ok(partition) => partition,
                Err(error_code) => return ListOffsetsPartitionResponse { error_code, ..result },
            };
        (result.offset, result.timestamp) = match query.timestamp {
            -2 => (partition.start_offset, -1),
            -1 => (partition.visible_end(request.isolation_level == 1), -1),
            timestamp => {
                let records = partition.records();
                let latest = records.iter().map(|record| record.timestamp_ms).max().unwrap_or(0);
                let timestamp = if timestamp == -3 { latest } else { timestamp };
                let mut retained = records.iter().filter(|record| record.offset >= partition.start_offset);
                let found = retained.find(|record| record.timestamp_ms >= timestamp);
                found.map_or((-1, -1), |record| (record.offset, record.timestamp_ms))
            }
        };
        if from.version >= 4 {
            result.leader_epoch = partition.epoch_at(result.offset);
        }
        result
    };
    let topics = request.topics.iter().map(|topic| ListOffsetsTopicResponse {
        name: topic.name.clone(),
        partitions: topic.partitions.iter().map(|query| list(&topic.name, query)).collect(),
        ..Default::default()
    });
    ListOffsetsResponse { topics: topics.collect(), ..Default::default() }
}

pub(super) fn offset_for_leader_epoch(
    state: &mut State,
    from: &Request,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut find = |topic: &str, query: &OffsetForLeaderPartition| {
        let (error_code, (leader_epoch, end_offset)) =
            match state.led_by(from.node, topic, query.partition, query.current_leader_epoch) {
                Ok(partition) => (ErrorCode::NONE, partition.end_of_epoch(query.leader_epoch)),
                Err(error_code) => (error_code, (-1, -1)),
            };
        OffsetForLeaderEpochResponseEpochEndOffset {
            error_code,
            partition: query.partition,
            leader_epoch,
            end_offset,
            ..Default::default()
        }
    };
    let topics = request.topics.iter().map(|topic| OffsetForLeaderTopicResult {
        topic: topic.topic.clone(),
        partitions: topic.partitions.iter().map(|query| find(&topic.topic, query)).collect(),
        ..Default::default()
    });
    OffsetForLeaderEpochResponse { topics: topics.collect(), ..Default::default() }
}
