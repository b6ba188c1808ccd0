//! All logs of all log directories: the locks and the table of logs. Each submodule has one operation on them.
//!
//! Startup has two steps, because the metadata log lies in one of the directories and says which partitions exist:
//! [`LogManager::lock`] takes every lock before a byte is read or written, [`LogManager::load`] opens the logs. The
//! periodic calls take the time as an argument and run on the caller's threads; none of them depends on how long the
//! process has been up.

mod census;
mod checkpoint;
mod claim;
mod close;
mod create;
mod delete;
mod load;
mod maintenance;
mod moving;
mod placement;
mod planned_moves;
mod preferred_dirs;
mod summary;
mod threads;
mod turns;

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Instant;

use weir_budget::Budget;

pub use self::claim::{Claim, LogTopics, StartSummary};
pub use self::moving::MovingLog;
pub use self::planned_moves::{MoveError, PlannedMove};
use crate::counters::StorageCounters;
use crate::dir::log_dir::LogDir;
use crate::error::StorageError;
use crate::fs::disk::Disk;
use crate::fs::file_handles::FileHandles;
use crate::log::{Log, LogOptions, LogShared};
use crate::producer::quota::ProducerIdQuota;
use crate::segment::quota::SegmentQuota;
use crate::sync::rank::{LAST_CHECKPOINTS, LOGS, MANAGER_TABLE, NEXT_TICK, PLACEMENT};
use crate::sync::{Mutex, RwLock};
use crate::topic_partition::TopicPartition;

/// The limits that the log manager enforces.
#[derive(Debug, Clone)]
pub struct LogManagerConfig {
    /// The most unused files that stay open.
    pub max_open_files: usize,
    /// The most segments in all logs together, excluding the active ones.
    pub max_segments: usize,
    /// The maximum number of deleted partitions whose files may wait for `file.delete.delay.ms` before removal. If there are
    /// more, the oldest are removed at once.
    pub max_pending_deletes: usize,
    /// The most producer ids in all logs together.
    pub max_producer_ids: usize,
    /// `producer.id.expiration.ms`.
    pub producer_id_expiration_ms: i64,
    /// How long a log that is read-only after a disk failure waits before it tries again, ms.
    pub probe_interval_ms: i64,
    /// The number of threads that open logs at startup and close them at shutdown. Each uses a 64 KiB buffer.
    pub recovery_threads: usize,
    /// The log directory that holds only the metadata log, or `None` if all directories hold partitions.
    pub metadata_dir: Option<PathBuf>,
}

impl Default for LogManagerConfig {
    /// The default limits: 4096 open files, any number of segments, a million producer ids kept for a day, a retry of
    /// read-only logs each second, and a thread per core.
    fn default() -> Self {
        Self {
            max_open_files: 4096,
            max_segments: usize::MAX,
            max_pending_deletes: usize::MAX,
            max_producer_ids: 1_000_000,
            producer_id_expiration_ms: 86_400_000,
            probe_interval_ms: 1000,
            recovery_threads: std::thread::available_parallelism().map_or(1, usize::from),
            metadata_dir: None,
        }
    }
}

#[derive(Debug)]
struct PendingDelete {
    path: PathBuf,
    due: Instant,
    /// The log directory and the name of a deleted partition whose directory could not be renamed to `-delete` yet; `None`
    /// once it is renamed.
    named: Option<(Arc<LogDir>, TopicPartition)>,
}

/// Hashes of the checkpoint files last written to a log directory, so that unchanged files are not rewritten.
#[derive(Debug, Default)]
struct LastCheckpoints {
    recovery_points: u64,
    high_watermarks: u64,
    cleaner_offsets: u64,
    /// The partitions deleted since the last checkpoints were written, which those files may still name.
    deleted: HashSet<TopicPartition>,
}

/// A log that startup did not open: where it is, and how to open it.
#[derive(Debug, Clone)]
struct Unopened {
    dir: Arc<LogDir>,
    options: LogOptions,
    is_tiered: bool,
    /// The checkpointed high watermark, or 0 on a standalone server.
    high_watermark: i64,
    /// Whether startup postponed opening this log, instead of trying to open it.
    is_deferred: bool,
}

/// Manages the partition logs in all log directories.
#[derive(Debug)]
pub struct LogManager {
    shared: Arc<LogShared>,
    dirs: Vec<Arc<LogDir>>,
    last_checkpoints: Vec<Mutex<LastCheckpoints, LAST_CHECKPOINTS>>,
    pub(crate) logs: RwLock<BTreeMap<TopicPartition, Arc<Log>>, LOGS>,
    turns: turns::Turns,
    /// Held from the choice of a new log's directory until the log counts there.
    placement: Mutex<(), PLACEMENT>,
    /// The directories that wait for removal, oldest first.
    deletes: Mutex<VecDeque<PendingDelete>>,
    max_pending_deletes: usize,
    unopened: Mutex<BTreeMap<TopicPartition, Box<Unopened>>, MANAGER_TABLE>,
    /// The planned moves between log directories. Each changes only in its partition's turn.
    moves: Mutex<BTreeMap<TopicPartition, Arc<PlannedMove>>, MANAGER_TABLE>,
    preferred_dirs: Mutex<BTreeMap<TopicPartition, preferred_dirs::Preference>>,
    recovery_threads: usize,
    /// The threads that open logs at startup: in one directory, and in all of them.
    load_threads: (usize, usize),
    metadata_dir: Option<PathBuf>,
    is_replicated: AtomicBool,
    /// The log with which the next [`Self::tick`] begins, or `None` for the first one.
    next_tick: Mutex<Option<TopicPartition>, NEXT_TICK>,
}

impl LogManager {
    /// Takes the locks of all directories. Nothing in them is read before all are held, and nothing but a lock's file is
    /// written. See [`LogDir::lock_all`] for which directories are created or marked offline.
    ///
    /// # Errors
    /// [`StorageError::DirLocked`] if a directory is in use; [`StorageError::NoLogDir`] if there is none;
    /// [`StorageError::Io`] as [`LogDir::lock_all`].
    pub fn lock(disk: &Disk, paths: &[PathBuf], config: &LogManagerConfig) -> Result<Self, StorageError> {
        Self::lock_with_quotas(
            disk,
            paths,
            config,
            ProducerIdQuota::new(config.max_producer_ids),
            SegmentQuota::new(config.max_segments),
        )
    }

    /// Like [`Self::lock`], with producer state and segments charged to budgets. Call [`Self::check_segments_fit`] next.
    ///
    /// # Errors
    /// As [`Self::lock`].
    pub fn lock_with_budgets(
        disk: &Disk,
        paths: &[PathBuf],
        config: &LogManagerConfig,
        producers: &Budget,
        segments: &Budget,
    ) -> Result<Self, StorageError> {
        let producer_ids = ProducerIdQuota::with_budget(config.max_producer_ids, producers);
        Self::lock_with_quotas(
            disk,
            paths,
            config,
            producer_ids,
            SegmentQuota::with_budget(config.max_segments, segments),
        )
    }

    fn lock_with_quotas(
        disk: &Disk,
        paths: &[PathBuf],
        config: &LogManagerConfig,
        producer_ids: Arc<ProducerIdQuota>,
        segments: Arc<SegmentQuota>,
    ) -> Result<Self, StorageError> {
        if paths.is_empty() {
            return Err(StorageError::NoLogDir { reason: "log.dirs is empty".to_owned() });
        }
        let dirs = LogDir::lock_all(disk, paths)?.into_iter().map(Arc::new).collect::<Vec<_>>();
        for dir in &dirs {
            dir.reserve.link(dirs.iter().map(|other| &*other.reserve));
        }
        let handles = FileHandles::new(disk.clone(), config.max_open_files);
        let mut shared = LogShared::new(handles, producer_ids);
        shared.producer_id_expiration_ms = AtomicI64::new(config.producer_id_expiration_ms);
        shared.probe_interval_ms = config.probe_interval_ms;
        shared.segments = segments;
        Ok(Self {
            shared: Arc::new(shared),
            last_checkpoints: dirs.iter().map(|_| Mutex::default()).collect(),
            dirs,
            logs: RwLock::default(),
            turns: turns::Turns::default(),
            placement: Mutex::default(),
            deletes: Mutex::default(),
            max_pending_deletes: config.max_pending_deletes.max(1),
            unopened: Mutex::default(),
            moves: Mutex::default(),
            preferred_dirs: Mutex::default(),
            recovery_threads: config.recovery_threads.max(1),
            load_threads: (config.recovery_threads.max(1), config.recovery_threads.max(1)),
            metadata_dir: config.metadata_dir.clone(),
            is_replicated: AtomicBool::new(false),
            next_tick: Mutex::default(),
        })
    }

    /// Enables replication; a cluster member calls it before [`Self::load`]. A log then opens with the high watermark of its
    /// checkpoint, or at its start without one, and only [`Log::advance_high_watermark`] moves it. A directory that vanishes
    /// stays offline.
    pub fn enable_replication(&self) {
        self.dirs.iter().for_each(|dir| dir.stays_offline.store(true, Ordering::Relaxed));
        self.is_replicated.store(true, Ordering::Relaxed);
    }

    /// Sets how many threads open logs at startup, in one directory and in all of them. Both are
    /// [`LogManagerConfig::recovery_threads`] by default. The total also applies to shutdown.
    pub fn set_load_threads(&mut self, per_dir: usize, total: usize) {
        self.load_threads = (per_dir.min(total).max(1), total.max(1));
    }

    fn is_replicated(&self) -> bool {
        self.is_replicated.load(Ordering::Relaxed)
    }

    /// The directories, in the order of `log.dirs`.
    pub fn dirs(&self) -> &[Arc<LogDir>] {
        &self.dirs
    }

    /// The directories that hold partitions.
    pub fn partition_dirs(&self) -> impl Iterator<Item = &Arc<LogDir>> {
        self.dirs.iter().filter(|dir| self.metadata_dir.as_deref() != Some(dir.path()))
    }

    /// Sets `producer.id.expiration.ms` for all logs.
    pub fn set_producer_id_expiration_ms(&self, expiration_ms: i64) {
        self.shared.producer_id_expiration_ms.store(expiration_ms, Ordering::Relaxed);
    }

    /// Returns the state that all logs share. It is needed to open a log that the log manager does not own, namely the
    /// metadata log.
    pub fn shared(&self) -> &Arc<LogShared> {
        &self.shared
    }

    /// The event counters of all logs.
    pub fn counters(&self) -> &StorageCounters {
        &self.shared.counters
    }

    /// Looks up the open log of a partition.
    pub fn get(&self, name: &TopicPartition) -> Option<Arc<Log>> {
        self.logs.read().get(name).cloned()
    }

    /// All logs, in no order.
    pub fn logs(&self) -> Vec<Arc<Log>> {
        self.logs.read().values().cloned().collect()
    }

    /// Returns up to `most` logs, ordered by topic and partition. The list starts at `first` if that is given.
    pub(crate) fn logs_from(&self, first: Option<&TopicPartition>, most: usize) -> Vec<Arc<Log>> {
        let names = (first.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded);
        self.logs
            .read()
            .range::<TopicPartition, _>(names)
            .take(most)
            .map(|(_, log)| Arc::clone(log))
            .collect()
    }

    /// Whether `condition` holds for any log. `condition` must not block.
    pub fn any_log(&self, condition: impl Fn(&Log) -> bool) -> bool {
        self.logs.read().values().any(|log| condition(log))
    }

    /// How many logs there are.
    pub fn log_count(&self) -> usize {
        self.logs.read().len()
    }

    /// The estimated memory in bytes of all logs, the table of logs and the open file handles, for the broker's memory
    /// accounting.
    pub fn memory_bytes(&self) -> usize {
        let logs = self.logs();
        // Count the B-tree's entries generously, because its nodes may be half empty.
        let table = 2 * logs.len() * std::mem::size_of::<(TopicPartition, Arc<Log>)>();
        let all: usize = logs.iter().map(|log| log.memory_bytes()).sum();
        table + all + self.shared.handles.memory_bytes()
    }
}
