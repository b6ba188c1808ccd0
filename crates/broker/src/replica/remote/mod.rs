//! Tiered storage (KIP-405): copies closed segments to a remote store, deletes them there, and reads them back.
//!
//! Invariants: a step counts once its record in `__remote_log_metadata` is committed. Objects are written only after
//! COPY_STARTED and deleted only after DELETE_STARTED, so a crash leaves no object without a record. Each round derives its
//! work from the table and the log, so after a crash or a failure it continues where it was. Only a leader does this work,
//! and in a cluster only once its table was caught up under its leader epoch.
//!
//! A fetch never waits for a store: a separate task downloads the range, checks its CRCs, stores the result and wakes
//! the fetch. A copy counts only if the store still has an earlier segment (`store_check`).
//!
//! A copy that failed or was interrupted by a crash is repeated under the same keys, or deleted if it is no longer needed.
//! The objects of a deleted topic are removed in the background, also after a restart. If a standalone server loses a
//! partition's directory, its log continues after its last remote segment.

mod catch_up;
mod copy;
mod expire;
mod fetch;
mod load;
mod lookup;
mod metadata_client;
mod metadata_log;
mod read_failures;
mod restore;
mod status;
mod store_check;
mod tasks;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use weir_budget::Budget;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::tiering::{METADATA_TOPIC, TopicTiering, metadata_partitions};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::records::{BatchBuilder, Codec};
use weir_protocol::wire::Uuid;
use weir_queue::{Queue, Wait};
use weir_storage::{Log, StorageError, Tiering};
use weir_tier::cache::Cache;
use weir_tier::layout;
use weir_tier::metadata::record::{self, Change};
use weir_tier::metadata::{Annotation, PartitionId, RemoteSegment};
use weir_tier::segment::Segments;
use weir_tier::store::Store;

pub(crate) use self::fetch::{RemoteFetch, RemoteReads};
pub(crate) use self::load::{Loaded, Tables, load, survey};
pub(crate) use self::lookup::{LookupError, find_timestamp};
use self::metadata_client::MetadataClient;
use self::metadata_log::MetadataLog;
pub(crate) use self::restore::LeaderStart;
pub(crate) use self::status::{RemoteCounters, RemoteStatus};
use super::quota::Quota;
use super::remote_log::{RemoteLog, TaskError};
use super::{Partition, Topics};
use crate::net::peer::Peers;
use crate::plan::Memory;
use crate::runtime::now_ms;
use crate::telemetry::Telemetry;

fn unavailable(reason: impl ToString) -> TaskError {
    TaskError::Metadata(reason.to_string())
}

/// Builds the record batch that writes `changes` to the remote log metadata topic.
pub(super) fn batch_of(
    id: &PartitionId,
    changes: &[Change],
    node_id: i32,
    custom_metadata: impl Fn(Uuid) -> Option<Box<[u8]>>,
) -> Result<Vec<u8>, TaskError> {
    let mut batch = BatchBuilder::new(Codec::None);
    for change in changes {
        let custom = match change {
            Change::Added(..) => None,
            Change::Moved(segment, _) => custom_metadata(*segment),
        };
        let value = record::encode_annotated(id, change, Annotation::new(node_id, now_ms(), custom))
            .map_err(unavailable)?;
        batch.append(now_ms(), None, Some(&value), &[]).map_err(unavailable)?;
    }
    batch.build().map_err(unavailable)
}

/// Where the `__remote_log_metadata` topic is stored, and so how this server reaches it.
enum MetadataTopic {
    /// A standalone server stores all of `__remote_log_metadata` locally, and is its only writer.
    Local(MetadataLog),
    /// In a cluster, any broker may lead a partition of `__remote_log_metadata`, and any broker may write to it.
    Replicated(MetadataClient),
}

impl MetadataTopic {
    fn exists(&self) -> bool {
        match self {
            Self::Local(log) => log.is_ready(),
            Self::Replicated(client) => client.topic.load().is_some(),
        }
    }

    /// Commits `changes` to the remote log metadata topic, and applies them to the partition's table of remote segments.
    async fn write(&self, remote: &Arc<RemoteLog>, changes: &[Change]) -> Result<(), TaskError> {
        match self {
            _ if changes.is_empty() => Ok(()),
            Self::Local(log) => log.write(remote, changes).await,
            Self::Replicated(client) => client.write(remote, changes).await,
        }
    }

    /// Applies the remote segment metadata that other brokers have committed for this partition.
    async fn refresh(&self, remote: &Arc<RemoteLog>) -> Result<(), TaskError> {
        match self {
            Self::Local(_) => Ok(()),
            Self::Replicated(client) => client.catch_up_one(remote).await,
        }
    }
}

/// A partition that this broker leads, with the leader epoch under which its tiered storage tasks run.
struct LedPartition {
    partition: Arc<Partition>,
    epoch: i32,
}

impl LedPartition {
    fn is_deposed(&self) -> bool {
        self.partition.check_leader(self.epoch).is_err()
    }
}

/// Runs blocking file I/O on Tokio's blocking threads, so that it does not stall async tasks.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The blocking task was cancelled because the runtime is shutting down, so never return.
        Err(_) => std::future::pending().await,
    }
}

/// The parts of tiered storage that startup prepares before it opens any partition's log.
pub(crate) struct Opened {
    pub(crate) store: Store,
    pub(crate) cache: Cache,
    pub(crate) loaded: Loaded,
    /// How many extra segment uploads may run at once on borrowed memory, in addition to the uploads that have reserved
    /// memory. The file descriptor limit determines it.
    pub(crate) max_borrowed_copies: usize,
    /// The threads that validate downloaded batches.
    pub(crate) check_threads: usize,
    /// The file that marks this server as restored from a backup. The original may still need the remote objects.
    pub(crate) restored: Option<PathBuf>,
}

/// Manages tiered storage for all partitions: their remote logs and the tasks that work on them.
pub(crate) struct RemoteLogManager {
    pub(crate) reads: Arc<RemoteReads>,
    pub(crate) store: Store,
    topics: Arc<Topics>,
    node_id: i32,
    metadata: MetadataTopic,
    /// Whether the last check found that the remote store is the one that the segment metadata describes.
    is_store_verified: AtomicBool,
    /// The remote logs by topic id and partition. The log of a deleted topic stays until its objects are deleted.
    logs: Mutex<HashMap<(Uuid, i32), Arc<RemoteLog>>>,
    tables: Tables,
    /// The memory budget for segment copies beyond those that the remote store's reserved memory covers.
    upload_memory: Budget,
    max_borrowed_copies: usize,
    /// Permits that let only a few segment copies at a time use a blocking thread or the metadata topic, however many are
    /// uploading.
    copy_turns: Queue,
    copy_quota: Quota,
    task_interval: std::time::Duration,
    plugin_timeout: std::time::Duration,
    idle: tasks::IdleMeter,
    /// [`Opened::restored`].
    restored: Option<PathBuf>,
}

impl RemoteLogManager {
    /// Creates the remote log manager. It must be called within the Tokio runtime. `peers` is `None` for a standalone
    /// server.
    pub(crate) fn new(
        config: &BrokerConfig,
        Opened { store, cache, loaded, max_borrowed_copies, check_threads, restored }: Opened,
        memory: &Memory,
        topics: Arc<Topics>,
        telemetry: Arc<Telemetry>,
        peers: Option<Peers>,
    ) -> Option<Arc<Self>> {
        let budgets = memory.remote.as_ref()?;
        let reads = Arc::new(RemoteReads::new(
            Segments::with_threads(cache, check_threads),
            &budgets.reads,
            telemetry,
        ));
        let (node_id, is_replicated) = (config.node_id(), peers.is_some());
        let logs = loaded.partitions.into_iter().map(|(key, it)| {
            (
                key,
                Arc::new(RemoteLog::new(
                    it.id,
                    it.table,
                    Some(it.home),
                    is_replicated,
                    Arc::clone(&reads.wrong_store),
                )),
            )
        });
        let metadata = match peers {
            None => MetadataTopic::Local(MetadataLog::new(Arc::clone(&topics), node_id, loaded.ends)),
            Some(peers) => {
                let (work, segments) = (memory.replication.clone(), budgets.segments.clone());
                MetadataTopic::Replicated(MetadataClient::new(
                    peers,
                    node_id,
                    work,
                    segments,
                    metadata_partitions(config),
                ))
            }
        };
        let interval_ms = config.get(keys::REMOTE_LOG_MANAGER_TASK_INTERVAL_MS).max(1) as u64;
        let plugin_timeout_ms = config.get(keys::REMOTE_LOG_STORAGE_PLUGIN_TIMEOUT_MS).max(0) as u64;
        let manager = Self {
            logs: Mutex::new(logs.collect()),
            reads,
            tables: Tables::new(&budgets.segments, &store),
            store,
            node_id,
            metadata,
            is_store_verified: AtomicBool::new(false),
            topics,
            upload_memory: budgets.uploads.clone(),
            max_borrowed_copies,
            copy_turns: Queue::new(Wait::SegmentCopies, tasks::CONCURRENCY),
            copy_quota: Quota::default(),
            task_interval: std::time::Duration::from_millis(interval_ms),
            plugin_timeout: std::time::Duration::from_millis(plugin_timeout_ms),
            idle: tasks::IdleMeter::default(),
            restored,
        };
        manager.set_quotas(config);
        let manager = Arc::new(manager);
        let own = Arc::downgrade(&manager);
        manager.store.set_catalog(move |named| {
            let remote = own.upgrade()?.logs.lock().get(&named.partition).cloned()?;
            let table = &remote.state.lock().table;
            Some(table.describe(&remote.id, table.get(named.start_offset, named.id)?))
        });
        Some(manager)
    }

    pub(crate) fn set_quotas(&self, config: &BrokerConfig) {
        self.copy_quota.set_rate(config.get(keys::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND));
        self.reads.quota.set_rate(config.get(keys::REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND));
    }

    /// Connects a newly opened log to its remote segments. Call it before the log gets a leader epoch or a request.
    pub(crate) fn open(&self, log: &Log, tiering: Option<TopicTiering>) -> Result<(), StorageError> {
        if self.is_replicated() {
            // In a cluster the log is not reconciled with its remote segments yet: their table is still empty, and a
            // follower takes its offsets from the leader.
            self.configure(log, tiering);
            return Ok(());
        }
        if log.topic_partition().topic() == METADATA_TOPIC {
            // Flush the remote log metadata topic, because after kill -9 it may have records that were replayed but never
            // synced.
            log.flush(now_ms())?;
        }
        self.configure(log, tiering)
            .filter(|_| tiering.is_some())
            .map_or(Ok(()), |remote| remote.reconcile(log))
    }

    /// Applies its topic's configuration of tiered storage to a partition.
    pub(crate) fn set_tiering(&self, partition: &Partition, tiering: Option<TopicTiering>) {
        if let Some(remote) = self.configure(partition.log(), tiering) {
            partition.set_remote_log(remote);
        }
    }

    /// Applies a topic's tiered storage configuration to one of its logs. Returns the partition's remote log, if it has or
    /// had one.
    fn configure(&self, log: &Log, tiering: Option<TopicTiering>) -> Option<Arc<RemoteLog>> {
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
            let table = self.tables.empty();
            Arc::new(RemoteLog::new(
                id,
                table,
                None,
                self.is_replicated(),
                Arc::clone(&self.reads.wrong_store),
            ))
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
        !self.metadata.exists() && !self.logs.lock().is_empty()
    }

    /// Applies new metadata. Call it once the partitions of `image` have been opened.
    pub(crate) fn follow(&self, image: &MetadataImage) {
        match &self.metadata {
            MetadataTopic::Local(log) => {
                let count =
                    image.topics().by_name(METADATA_TOPIC).map_or(0, |topic| topic.partitions().len());
                log.partition_count.store(count as i32, Ordering::Release);
            }
            MetadataTopic::Replicated(client) => self.follow_cluster(client, image),
        }
    }

    fn has_plugin(&self) -> bool {
        self.store.child().is_some()
    }

    fn is_replicated(&self) -> bool {
        matches!(self.metadata, MetadataTopic::Replicated(_))
    }

    /// Drops a segment's objects from the cache, because they are corrupt or deleted.
    fn forget_cached(&self, remote: &RemoteLog, segment: &RemoteSegment) {
        self.reads.segments.cache().invalidate(&layout::segment_prefix(&remote.id, segment));
    }

    fn all(&self) -> Vec<Arc<RemoteLog>> {
        self.logs.lock().values().cloned().collect()
    }

    fn partition_of(&self, remote: &RemoteLog) -> Option<Arc<Partition>> {
        self.topics.by_id(remote.id.topic_id)?.partition(remote.id.partition)
    }

    /// The partition of a remote log, if this broker leads it and its table of remote segments is up to date.
    fn led(&self, remote: &RemoteLog) -> Option<LedPartition> {
        let partition = self.partition_of(remote)?;
        let lead = LedPartition { epoch: partition.leader_epoch(), partition };
        (!lead.is_deposed() && remote.is_current(lead.epoch)).then_some(lead)
    }
}
