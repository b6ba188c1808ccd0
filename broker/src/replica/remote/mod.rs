//! Tiered storage (KIP-405): copies closed segments to a remote store, deletes them there, and reads them back.
//!
//! Invariants: a step counts once its record in `__remote_log_metadata` is synced. Objects are written only after
//! COPY_STARTED and deleted only after DELETE_STARTED, so a crash leaves no object without a record. Each round derives its
//! work from the table and the log, so after a crash or a failure it continues where it was. Only a leader does any.

mod copy;
mod expire;
mod fetch;
mod load;
mod log;
mod lookup;
mod metadata_log;
mod quota;
mod status;
mod tasks;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use weir_budget::{Budget, BudgetError, Holder};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::tiering::{METADATA_TOPIC, TopicTiering};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::wire::Uuid;
use weir_storage::{Log, LogConfig, StorageError, Tiering};
use weir_tier::cache::Cache;
use weir_tier::metadata::{PartitionId, SegmentTable};
use weir_tier::segment::Segments;
use weir_tier::store::{Store, StoreError};

pub(crate) use self::fetch::{RemoteFetch, RemoteReads, RemoteRecords};
pub(crate) use self::load::{Loaded, load};
pub(crate) use self::log::RemoteLog;
pub(crate) use self::lookup::{LookupError, find_timestamp};
use self::metadata_log::MetadataLog;
use self::quota::Quota;
pub(crate) use self::status::{RemoteCounters, RemoteStatus};
use super::{Partition, Topics};
use crate::plan::Memory;
use crate::runtime::now_ms;
use crate::telemetry::Telemetry;

/// Why a step of copying or deleting failed. The next round tries it again.
#[derive(Debug, thiserror::Error)]
enum TaskError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("no memory for another remote segment; raise memory.budget.bytes or segment.bytes: {0}")]
    Memory(#[from] BudgetError),
    #[error("cannot write to {METADATA_TOPIC}: {0}")]
    Metadata(String),
}

/// Runs file work off the runtime's threads.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => std::future::pending().await,
    }
}

/// The settings of a topic's logs. No retention or compaction applies to the metadata of remote segments.
pub(super) fn protected_config(topic: &str, config: Arc<LogConfig>) -> Arc<LogConfig> {
    if topic != METADATA_TOPIC {
        return config;
    }
    Arc::new(LogConfig { delete: false, compact: false, ..LogConfig::clone(&config) })
}

/// The remote logs of all partitions, and the work on them.
pub(crate) struct RemoteLogManager {
    pub(crate) reads: Arc<RemoteReads>,
    store: Store,
    topics: Arc<Topics>,
    metadata: MetadataLog,
    /// By topic id and partition. That of a deleted topic stays until its objects are gone.
    logs: Mutex<HashMap<(Uuid, i32), Arc<RemoteLog>>>,
    segment_memory: Budget,
    copy_quota: Quota,
    task_interval: std::time::Duration,
    idle: tasks::IdleMeter,
}

impl RemoteLogManager {
    /// Call it within the runtime.
    pub(crate) fn new(
        config: &BrokerConfig,
        (store, cache, loaded): (Store, Cache, Loaded),
        memory: &Memory,
        topics: Arc<Topics>,
        telemetry: Arc<Telemetry>,
    ) -> Option<Arc<Self>> {
        let budgets = memory.remote.as_ref()?;
        let reads = Arc::new(RemoteReads::new(Segments::new(cache), &budgets.reads, telemetry));
        let logs = loaded.partitions.into_iter().map(|(key, it)| {
            (key, Arc::new(RemoteLog::new(it.id, it.table, Some(it.home), Arc::clone(&reads))))
        });
        let interval_ms = config.get(keys::REMOTE_LOG_MANAGER_TASK_INTERVAL_MS).max(1) as u64;
        let manager = Self {
            logs: Mutex::new(logs.collect()),
            reads,
            store,
            metadata: MetadataLog::new(Arc::clone(&topics), config.node_id(), loaded.ends),
            topics,
            segment_memory: budgets.segments.clone(),
            copy_quota: Quota::default(),
            task_interval: std::time::Duration::from_millis(interval_ms),
            idle: tasks::IdleMeter::default(),
        };
        manager.set_quotas(config);
        Some(Arc::new(manager))
    }

    pub(crate) fn set_quotas(&self, config: &BrokerConfig) {
        self.copy_quota.set_rate(config.get(keys::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND));
        self.reads.quota.set_rate(config.get(keys::REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND));
    }

    /// Joins a log that was just opened with its remote segments. Call it before the log gets a leader epoch or a request.
    pub(crate) fn open(&self, log: &Log, tiering: Option<TopicTiering>) -> Result<(), StorageError> {
        if log.topic_partition().topic() == METADATA_TOPIC {
            // After kill -9 it may have records that were replayed and never synced.
            log.flush(now_ms())?;
        }
        self.configure(log, tiering)
            .filter(|_| tiering.is_some())
            .map_or(Ok(()), |remote| remote.reconcile(log))
    }

    /// Applies a topic's configuration to one of its logs. Returns its remote log, if it has or had one.
    pub(super) fn configure(&self, log: &Log, tiering: Option<TopicTiering>) -> Option<Arc<RemoteLog>> {
        let (name, topic_id) = (log.topic_partition(), log.topic_id()?);
        let key = (topic_id, name.partition());
        let Some(tiering) = tiering else {
            let remote = self.logs.lock().get(&key).cloned()?;
            log.set_tiering(Tiering::Off);
            remote.abandon_if_disabled(log);
            return Some(remote);
        };
        let remote = Arc::clone(self.logs.lock().entry(key).or_insert_with(|| {
            let id = PartitionId::new(Arc::clone(name.topic_shared()), topic_id, name.partition());
            let table = SegmentTable::new(self.segment_memory.empty_lease(Holder::new("remote segments", 0)));
            Arc::new(RemoteLog::new(id, table, None, Arc::clone(&self.reads)))
        }));
        let TopicTiering { copies, local_retention_ms, local_retention_bytes, .. } = tiering;
        log.set_tiering(if copies {
            Tiering::Copying { local_retention_ms, local_retention_bytes }
        } else {
            Tiering::ReadOnly
        });
        Some(remote)
    }

    /// Whether a topic is tiered and the topic for its metadata does not exist yet.
    pub(crate) fn needs_metadata_topic(&self) -> bool {
        !self.metadata.is_ready() && !self.logs.lock().is_empty()
    }

    /// Call it once the partitions of `image` were opened.
    pub(crate) fn follow(&self, image: &MetadataImage) {
        let count = image.topics().by_name(METADATA_TOPIC).map_or(0, |topic| topic.partitions().len());
        self.metadata.partition_count.store(count as i32, Ordering::Release);
    }

    fn all(&self) -> Vec<Arc<RemoteLog>> {
        self.logs.lock().values().cloned().collect()
    }

    /// The partition of a remote log, if this broker leads it.
    fn led(&self, remote: &RemoteLog) -> Option<Arc<Partition>> {
        let partition = self.topics.by_id(remote.id.topic_id)?.partition(remote.id.partition)?;
        partition.check_leader(-1).is_ok().then_some(partition)
    }
}
