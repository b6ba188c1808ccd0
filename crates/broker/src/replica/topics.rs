//! Topics and their partitions as the data path sees them: by name, by id, each with its log and the requests that wait
//! for it.
//!
//! Invariant: the table changes only when the metadata image does; a handler that found a partition may keep using it,
//! and a deleted one responds with its log's error.

use std::hash::{BuildHasher, Hash};
use std::sync::Arc;

use arc_swap::ArcSwap;
use foldhash::HashMap;
use foldhash::fast::RandomState;
use parking_lot::RwLock;
use weir_metadata::properties::TopicConfig;
use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;
use weir_storage::LogConfig;

pub(crate) use weir_metadata::controller::is_internal_topic as is_internal;

use super::Partition;
use crate::telemetry::metrics::Traffic;

/// The settings derived from a topic's configuration that its requests and logs use.
#[derive(Debug)]
pub(crate) struct TopicSettings {
    /// The topic's configuration, with the broker's defaults filled in.
    pub(crate) config: TopicConfig,
    /// The log settings that all logs of the topic share.
    pub(crate) log_config: Arc<LogConfig>,
    /// Whether the broker's defaults in `config` may be outdated, so that the log cleaner must leave the topic alone.
    pub(crate) is_provisional: bool,
}

impl TopicSettings {
    /// Creates a topic's settings from its configuration, and derives the configuration of its logs.
    pub(crate) fn new(config: TopicConfig) -> Self {
        let log_config = Arc::new(log_config(&config));
        TopicSettings { config, log_config, is_provisional: false }
    }

    /// Creates settings under which no record expires, for the time in which a change of the broker's configs waits for a
    /// config provider. Because the settings themselves say so, this also holds for a retention round that is running.
    pub(crate) fn provisional(config: TopicConfig) -> Self {
        let log_config = Arc::new(LogConfig { retention_bytes: -1, retention_ms: -1, ..log_config(&config) });
        TopicSettings { config, log_config, is_provisional: true }
    }
}

#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) name: Arc<str>,
    pub(crate) id: Uuid,
    /// Whether this is an internal topic, which only the broker writes to.
    pub(crate) internal: bool,
    /// The topic's settings, which are replaced as a whole when a config changes.
    pub(crate) settings: ArcSwap<TopicSettings>,
    /// The topic's traffic counters.
    pub(crate) traffic: Arc<Traffic>,
    partitions: RwLock<Partitions>,
}

/// The partitions of a topic. Those that are only on other brokers take no space here.
#[derive(Debug, Default)]
struct Partitions {
    /// The number of partitions of this topic in the whole cluster.
    count: usize,
    /// This broker's replicas of the topic, sorted by partition index. A replica whose log is not open is `None`.
    local: Vec<(i32, Option<Arc<Partition>>)>,
}

impl Partitions {
    fn position(&self, index: i32) -> Result<usize, usize> {
        // If all partitions of the topic are on this broker, a partition's index is also its position in the list.
        match self.local.get(index as usize) {
            Some((found, _)) if *found == index => Ok(index as usize),
            _ => self.local.binary_search_by_key(&index, |(index, _)| *index),
        }
    }
}

impl Topic {
    /// Creates a topic that has no partitions yet.
    pub(crate) fn new(name: Arc<str>, id: Uuid, internal: bool, config: TopicConfig) -> Self {
        let settings = ArcSwap::from_pointee(TopicSettings::new(config));
        Topic { name, id, internal, settings, traffic: Arc::default(), partitions: RwLock::default() }
    }

    /// The partition with this index, if its log is open on this broker.
    pub(crate) fn partition(&self, index: i32) -> Option<Arc<Partition>> {
        self.served(index).ok()
    }

    /// The partition with this index, for a client.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION; NOT_LEADER_OR_FOLLOWER for one without a replica here; KAFKA_STORAGE_ERROR for one
    /// whose log is not open.
    pub(crate) fn served(&self, index: i32) -> Result<Arc<Partition>, ErrorCode> {
        let partitions = self.partitions.read();
        match partitions.position(index) {
            Ok(position) => partitions.local[position].1.clone().ok_or(ErrorCode::KAFKA_STORAGE_ERROR),
            Err(_) if (index as usize) < partitions.count => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Err(_) => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        }
    }

    /// The indexes of the local partitions whose log is not open.
    pub(crate) fn without_log(&self) -> Vec<i32> {
        self.partitions.read().local.iter().filter(|(_, it)| it.is_none()).map(|(index, _)| *index).collect()
    }

    /// The number of partitions of this topic in the whole cluster.
    pub(crate) fn partition_count(&self) -> usize {
        self.partitions.read().count
    }

    /// Number of partitions whose log could not be opened.
    fn offline_count(&self) -> usize {
        self.partitions.read().local.iter().filter(|(_, partition)| partition.is_none()).count()
    }

    /// All partitions whose log is open on this broker.
    pub(crate) fn partitions(&self) -> Vec<Arc<Partition>> {
        self.partitions.read().local.iter().filter_map(|(_, partition)| partition.clone()).collect()
    }

    /// Adds or replaces a local partition; `None` for one whose log could not be opened.
    pub(crate) fn put(&self, index: usize, partition: Option<Arc<Partition>>) {
        let mut partitions = self.partitions.write();
        partitions.count = partitions.count.max(index + 1);
        match partitions.position(index as i32) {
            Ok(position) => partitions.local[position].1 = partition,
            Err(position) => partitions.local.insert(position, (index as i32, partition)),
        }
    }

    /// Records that a partition has replicas only on other brokers. Returns whether this broker had a replica of it until
    /// now.
    pub(crate) fn put_elsewhere(&self, index: i32) -> bool {
        let mut partitions = self.partitions.write();
        partitions.count = partitions.count.max(index as usize + 1);
        partitions.position(index).map(|position| partitions.local.remove(position)).is_ok()
    }
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct Tables {
    by_name: HashMap<Arc<str>, Arc<Topic>>,
    by_id: HashMap<Uuid, Arc<Topic>>,
}

/// The broker's table of all topics, by name and by id.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    /// A topic's name and its id each choose a shard, so that requests for different topics seldom take the same lock.
    shards: Box<[RwLock<Tables>; 32]>,
    hasher: RandomState,
}

impl Topics {
    fn shard(&self, key: impl Hash) -> &RwLock<Tables> {
        &self.shards[self.hasher.hash_one(key) as usize % self.shards.len()]
    }

    fn sum(&self, of: impl Fn(&Arc<Topic>) -> usize) -> usize {
        self.shards.iter().map(|shard| shard.read().by_id.values().map(&of).sum::<usize>()).sum()
    }

    /// The topic with this name.
    pub(crate) fn by_name(&self, name: &str) -> Option<Arc<Topic>> {
        self.shard(name).read().by_name.get(name).cloned()
    }

    /// The topic with this id.
    pub(crate) fn by_id(&self, id: Uuid) -> Option<Arc<Topic>> {
        self.shard(id).read().by_id.get(&id).cloned()
    }

    /// The partition, if this broker leads it under the epoch that the client knows (-1: any).
    ///
    /// # Errors
    /// Those of [`Topic::served`] and [`Partition::check_leader`].
    pub(crate) fn led_partition(
        &self,
        topic: &str,
        index: i32,
        current_leader_epoch: i32,
    ) -> Result<Arc<Partition>, ErrorCode> {
        let partition = self.by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?.served(index)?;
        partition.check_leader(current_leader_epoch)?;
        Ok(partition)
    }

    /// Adds a topic; one of the same name is replaced.
    pub(crate) fn put(&self, topic: Arc<Topic>) {
        let (id, name) = (topic.id, Arc::clone(&topic.name));
        self.shard(id).write().by_id.insert(id, Arc::clone(&topic));
        let replaced = self.shard(&name).write().by_name.insert(name, topic);
        if let Some(old) = replaced.filter(|old| old.id != id) {
            self.shard(old.id).write().by_id.remove(&old.id);
        }
    }

    /// Removes a topic and returns it.
    pub(crate) fn remove(&self, id: Uuid) -> Option<Arc<Topic>> {
        let topic = self.shard(id).write().by_id.remove(&id)?;
        self.shard(&topic.name).write().by_name.remove(&topic.name);
        Some(topic)
    }

    /// Every topic, in no order.
    pub(crate) fn all(&self) -> Vec<Arc<Topic>> {
        let mut all = Vec::with_capacity(self.sum(|_| 1));
        self.shards.iter().for_each(|shard| all.extend(shard.read().by_id.values().cloned()));
        all
    }

    /// Number of partitions of all topics whose log could not be opened.
    pub(crate) fn offline_count(&self) -> usize {
        self.sum(|topic| topic.offline_count())
    }

    /// Number of this broker's replicas, those whose log could not be opened included.
    pub(crate) fn partition_count(&self) -> usize {
        self.sum(|topic| topic.partitions.read().local.len())
    }
}

/// Derives the settings of a partition's log from its topic's configuration.
pub(crate) fn log_config(config: &TopicConfig) -> LogConfig {
    LogConfig {
        segment_bytes: config.segment_bytes.max(0) as u32,
        // Only sealed segments are compacted.
        segment_ms: config.segment_ms.min(if config.compact {
            config.max_compaction_lag_ms
        } else {
            i64::MAX
        }),
        segment_jitter_ms: config.segment_jitter_ms,
        segment_index_bytes: config.segment_index_bytes.max(0) as u32,
        index_interval_bytes: config.index_interval_bytes.max(0) as u32,
        retention_bytes: config.retention_bytes,
        retention_ms: config.retention_ms,
        delete: config.delete,
        compact: config.compact,
        flush_messages: config.flush_messages,
        flush_ms: config.flush_ms,
        file_delete_delay_ms: config.file_delete_delay_ms,
    }
}
