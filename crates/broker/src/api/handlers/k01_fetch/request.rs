//! Converts a decoded Fetch request of any version into its limits and its changes to a fetch session.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_protocol::messages::k01_fetch::FetchRequest;

use crate::api::request::Request;
use crate::replica::fetch_sessions::{Cached, SessionRequest, TopicKey, Wanted};
use crate::replica::read::FetchParams;

/// The maximum bytes of records in one response, whatever the client and the broker allow. With its headers,
/// the response must fit the frame's size field.
const MOST_RECORD_BYTES: i32 = i32::MAX - (512 << 20);

/// From this version on a consumer may read from followers (KIP-392).
const FIRST_WITH_RACK: i16 = 11;
/// The `replica_id` that a tool for comparing replicas sends in its Fetch requests.
const DEBUGGER: i32 = -2;
/// From this version on, topics are identified by id.
pub(super) const FIRST_BY_ID: i16 = 13;

pub(super) fn is_from_replica(fetch: &FetchRequest) -> bool {
    fetch.replica_id >= 0 || fetch.replica_state.replica_id >= 0
}

impl FetchParams {
    /// Derives the limits of a fetch from its request. `quota_bytes` is the largest response that the
    /// client's quota allows.
    pub(super) fn new(request: &Request, fetch: &FetchRequest, quota_bytes: u64) -> Self {
        let max_bytes =
            fetch.max_bytes.min(request.broker.network.fetch_max_bytes).clamp(0, MOST_RECORD_BYTES) as u64;
        let max_bytes = max_bytes.min(quota_bytes);
        FetchParams {
            connection: request.connection.id,
            version: request.version,
            read_committed: fetch.isolation_level == 1,
            // Cap the fetch's `min_bytes` at the response's maximum size, because a larger minimum could
            // never be reached.
            min_bytes: (fetch.min_bytes.max(0) as u64).min(max_bytes),
            max_bytes,
            deadline: Instant::now() + Duration::from_millis(fetch.max_wait_ms.max(0) as u64),
            reads_followers: request.version >= FIRST_WITH_RACK || fetch.replica_id == DEBUGGER,
        }
    }
}

/// The memory for a Fetch request's partitions, both as decoded and as stored in a fetch session, plus
/// `extra_bytes` for each. The result is at least the memory for sorting them.
pub(super) fn session_request_bytes(fetch: &FetchRequest, extra_bytes: usize) -> usize {
    let partitions: usize = fetch.topics.iter().map(|topic| topic.partitions.len()).sum();
    let forgotten: usize = fetch.forgotten_topics_data.iter().map(|topic| topic.partitions.len()).sum();
    let wanted_bytes = partitions.saturating_mul(2 * size_of::<Cached>() + extra_bytes);
    wanted_bytes.saturating_add(forgotten.saturating_mul(size_of::<(TopicKey, i32)>()))
}

pub(super) fn session_request(request: &Request, fetch: FetchRequest) -> SessionRequest {
    let (broker, version) = (&request.broker, request.version);
    let uses_topic_ids = version >= FIRST_BY_ID;
    let mut own_names = 0;
    let mut key = |name: String, id| {
        if uses_topic_ids {
            TopicKey::Id(id)
        } else if let Some(topic) = broker.replicas.topics.by_name(&name) {
            TopicKey::Name(Arc::clone(&topic.name))
        } else {
            own_names += 1;
            TopicKey::Name(Arc::from(name))
        }
    };
    let mut wanted = Vec::with_capacity(fetch.topics.iter().map(|topic| topic.partitions.len()).sum());
    for topic in fetch.topics {
        let key = key(topic.topic, topic.topic_id);
        wanted.extend(topic.partitions.iter().map(|partition| {
            Cached::new(Wanted {
                topic: key.clone(),
                partition: partition.partition,
                current_leader_epoch: partition.current_leader_epoch,
                fetch_offset: partition.fetch_offset,
                last_fetched_epoch: if version >= 12 { partition.last_fetched_epoch } else { -1 },
                max_bytes: partition.partition_max_bytes,
                log_start_offset: partition.log_start_offset,
            })
        }));
    }
    let count = fetch.forgotten_topics_data.iter().map(|topic| topic.partitions.len()).sum();
    let mut forgotten = Vec::with_capacity(count);
    for topic in fetch.forgotten_topics_data {
        let key = key(topic.topic, topic.topic_id);
        forgotten.extend(topic.partitions.iter().map(|partition| (key.clone(), *partition)));
    }
    let (session_id, epoch) = if version >= 7 { (fetch.session_id, fetch.session_epoch) } else { (0, -1) };
    let owner = broker.security.authorizer.owner(&request.connection);
    SessionRequest { session_id, epoch, uses_topic_ids, wanted, forgotten, own_names, owner }
}
