//! Which replicas are to move to another log directory.
//!
//! An empty `-future` directory in the target records a move, so that weir or Kafka resumes it after a restart. Kafka replaces
//! a log with its future log if the metadata names the latter's log directory. That record must therefore not exist while the
//! metadata names its target.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use weir_budget::{BudgetError, Lease};

use super::delete::unique;
use super::{Claim, LogManager, LogTopics};
use crate::dir::log_dir::LogDir;
use crate::dir::partition_metadata;
use crate::error::{IoContext, StorageError};
use crate::log::Log;
use crate::segment::LOG_SUFFIX;
use crate::topic_partition::TopicPartition;

/// A planned move of a replica to another log directory. The move is either waiting or copying the replica.
#[derive(Debug)]
pub struct PlannedMove {
    pub(super) log: Arc<Log>,
    pub(super) target: Arc<LogDir>,
    pub(super) copied_bytes: AtomicU64,
    /// The unique part of the name of the move's `-future` directory.
    unique: [u8; 16],
    is_over: AtomicBool,
    _lease: Option<Lease>,
}

impl PlannedMove {
    /// The memory for one planned replica move, including its entry in a B-tree whose nodes may be half empty.
    const MEMORY_BYTES: u64 = size_of::<Self>() as u64 + 96;

    /// The moving replica's log in its current directory.
    pub fn log(&self) -> &Arc<Log> {
        &self.log
    }

    /// The log directory to which the replica moves.
    pub fn target(&self) -> &Arc<LogDir> {
        &self.target
    }

    /// Approximately how many bytes of the log have been copied.
    pub fn copied_bytes(&self) -> u64 {
        self.copied_bytes.load(Ordering::Relaxed).min(self.log.size_bytes())
    }

    /// Whether the move was completed or cancelled.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    pub(super) fn end(&self) {
        self.is_over.store(true, Ordering::Release);
    }

    fn record(&self) -> Result<PathBuf, MoveError> {
        let name = self.log.topic_partition().future_dir_name(&self.unique);
        name.map(|name| self.target.path().join(name)).ok_or(MoveError::NameTooLong)
    }
}

/// A partition's log, and its move if it has one.
type ListedReplica = (Arc<Log>, Option<Arc<PlannedMove>>);

/// Why a replica could not be moved.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    /// The topic's name does not fit in the name of the `-future` directory. As in Kafka, it must not be shortened.
    #[error("the topic's name is too long")]
    NameTooLong,
    /// The move was ended by another request, or by the deletion of the replica.
    #[error("the move was cancelled")]
    Cancelled,
    /// The target directory has too little free space. Filling it would fail its other replicas too.
    #[error("the target has only {0} bytes free")]
    NoSpace(u64),
    /// The memory budget has too little free memory for the move.
    #[error("not enough memory; raise memory.budget.bytes: {0}")]
    Memory(#[from] BudgetError),
    /// The move's source or target log directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A `-future` directory that startup has found.
pub(super) struct Future {
    dir: Arc<LogDir>,
    name: TopicPartition,
    path: PathBuf,
}

impl LogManager {
    /// Records that `log` is to move to `target`, which the metadata must not name as its directory. It replaces an earlier
    /// move; naming the log's current directory only cancels the earlier move. `lease` grows to cover the entry.
    ///
    /// # Errors
    /// See [`MoveError`].
    pub fn plan_move(&self, log: &Arc<Log>, target: &Arc<LogDir>, mut lease: Lease) -> Result<(), MoveError> {
        if !Arc::ptr_eq(log.log_dir(), target) {
            lease.try_cover(PlannedMove::MEMORY_BYTES)?;
        }
        self.record_move(log, target, Some(lease))
    }

    fn record_move(
        &self,
        log: &Arc<Log>,
        target: &Arc<LogDir>,
        _lease: Option<Lease>,
    ) -> Result<(), MoveError> {
        let name = log.topic_partition();
        let _turn = self.turns.take(name);
        if log.is_out_of_service() {
            return Err(MoveError::Cancelled);
        } else if self.planned_move(name).is_some_and(|earlier| Arc::ptr_eq(&earlier.target, target)) {
            return Ok(());
        }
        self.end_move_of(name);
        if Arc::ptr_eq(log.log_dir(), target) {
            return Ok(());
        }
        let planned = PlannedMove {
            log: Arc::clone(log),
            target: Arc::clone(target),
            copied_bytes: AtomicU64::new(0),
            unique: unique(),
            is_over: AtomicBool::new(false),
            _lease,
        };
        // Give the `-future` directory its name only after its topic id is written, because Kafka refuses to start with a
        // future log that has none.
        let (record, disk) = (planned.record()?, target.disk());
        let draft = target.path().join(name.delete_dir_name(&planned.unique));
        disk.create_dir(&draft).context("create", &draft)?;
        if let Some(topic_id) = log.topic_id() {
            partition_metadata::ensure(disk, &draft, topic_id, true)?;
            partition_metadata::sync(disk, &draft)?;
        }
        disk.rename(&draft, &record).context("rename", &draft)?;
        self.moves.lock().insert(name.clone(), Arc::new(planned));
        // Not simulated: a move that was acknowledged must resume after a power failure.
        Ok(disk.sync_dir(target.path()).context("sync", target.path())?)
    }

    /// The planned move of a partition, if there is one.
    pub(crate) fn planned_move(&self, name: &TopicPartition) -> Option<Arc<PlannedMove>> {
        self.moves.lock().get(name).filter(|it| !it.is_over()).cloned()
    }

    /// The log of a partition and its move, for a listing. While a move switches to its copy, this is the closed original.
    pub fn replica(&self, name: &TopicPartition) -> Option<ListedReplica> {
        let (logs, moves) = (self.logs.read(), self.moves.lock());
        let planned = moves.get(name);
        Some(with_move(logs.get(name).or(planned.filter(|it| it.is_over()).map(|it| &it.log))?, planned))
    }

    /// The number of open logs and of those that are closed while a move switches to their copies.
    pub fn replica_count(&self) -> usize {
        let (logs, moves) = (self.logs.read(), self.moves.lock());
        logs.len() + moves.iter().filter(|(name, it)| it.is_over() && !logs.contains_key(*name)).count()
    }

    /// [`LogManager::replica`] for all partitions, or `None` if there are more than `most`.
    pub fn replicas_at_most(&self, most: usize) -> Option<Vec<ListedReplica>> {
        let (logs, moves) = (self.logs.read(), self.moves.lock());
        let closed = || {
            moves.iter().filter(|(name, it)| it.is_over() && !logs.contains_key(*name)).map(|(_, it)| &it.log)
        };
        let count = logs.len() + closed().count();
        (count <= most).then(|| {
            let mut all = Vec::with_capacity(count);
            all.extend(
                logs.values().chain(closed()).map(|log| with_move(log, moves.get(log.topic_partition()))),
            );
            all
        })
    }

    /// The first move, in order of partition name, for which `is_ready` holds. `is_ready` must not block.
    pub fn next_move(&self, is_ready: impl Fn(&PlannedMove) -> bool) -> Option<Arc<PlannedMove>> {
        self.moves.lock().values().find(|planned| !planned.is_over() && is_ready(planned)).cloned()
    }

    /// Cancels a move, unless it has already ended.
    pub fn cancel_move(&self, planned: &PlannedMove) {
        let _turn = self.turns.take(planned.log.topic_partition());
        if !planned.is_over() {
            self.end_move_of(planned.log.topic_partition());
        }
    }

    /// Ends the partition's move between log directories, if it has one. The caller holds the partition's turn.
    pub(super) fn end_move_of(&self, name: &TopicPartition) {
        let Some(planned) = self.planned_move(name) else { return };
        if let Err(error) = self.remove_record(&planned) {
            tracing::warn!(partition = %name, "cannot remove the record of a move, will retry: {error}");
            if let Ok(record) = planned.record() {
                self.queue_delete(record, Instant::now());
            }
        }
        self.forget_move(&planned);
    }

    pub(super) fn forget_move(&self, planned: &PlannedMove) {
        planned.end();
        let (mut moves, name) = (self.moves.lock(), planned.log.topic_partition());
        if moves.get(name).is_some_and(|it| std::ptr::eq(&**it, planned)) {
            moves.remove(name);
        }
    }

    pub(super) fn remove_record(&self, planned: &PlannedMove) -> Result<(), MoveError> {
        planned.target.check_not_timed_out()?;
        Ok(self.discard(&planned.target, &planned.record()?, planned.log.topic_partition())?)
    }

    /// Durably deletes a directory that is not the partition's log.
    pub(super) fn discard(
        &self,
        dir: &LogDir,
        path: &Path,
        name: &TopicPartition,
    ) -> Result<(), StorageError> {
        let delete_path = dir.path().join(name.delete_dir_name(&unique()));
        dir.disk().rename(path, &delete_path).context("rename", path)?;
        self.queue_delete(delete_path, Instant::now());
        // Not simulated: a move that was cancelled or finished must not resume after a power failure.
        dir.disk().sync_dir(dir.path()).context("sync", dir.path())
    }

    /// Finds the `-future` directories, before the logs are opened. If Kafka had already replaced a log by its future log,
    /// the future log's directory gets the partition's name.
    pub(super) fn find_futures(&self, topics: &dyn LogTopics) -> Result<Vec<Future>, StorageError> {
        let (online, mut futures) = (|| self.partition_dirs().filter(|dir| dir.is_online()), Vec::new());
        for dir in online() {
            let visit = |entry: String, _| {
                let found = |name| Future { dir: Arc::clone(dir), name, path: dir.path().join(&entry) };
                futures.extend(TopicPartition::of_future(&entry).map(found));
            };
            dir.disk().visit_entries(dir.path(), visit).context("list", dir.path())?;
        }
        let has_replaced = |it: &mut Future| {
            it.is_home(topics)
                && it.has_segments()
                && !online().any(|dir| dir.path().join(it.name.dir_name()).is_dir())
        };
        for Future { dir, name, path } in futures.extract_if(.., has_replaced) {
            tracing::info!(partition = %name, "completing a move between log directories that Kafka had begun");
            dir.disk().rename(&path, &dir.path().join(name.dir_name())).context("rename", &path)?;
        }
        Ok(futures)
    }

    /// Resumes the moves, after the logs are opened. Each move starts from its beginning.
    pub(super) fn resume_moves(&self, futures: Vec<Future>, topics: &dyn LogTopics) {
        for future in futures {
            if let Err(error) = self.resume_move(&future, topics) {
                tracing::warn!(path = %future.path.display(), "cannot resume a move between log directories: {error}");
            }
        }
    }

    fn resume_move(&self, future: &Future, topics: &dyn LogTopics) -> Result<(), MoveError> {
        let (Future { dir, name, path }, log) = (future, self.get(&future.name));
        // Keep Kafka's future log as a stray if the partition has no other log, because its records may be the only ones
        // left.
        if log.is_none() && future.has_segments() && matches!(topics.claim(name), Claim::Open { .. }) {
            return Ok(self.rename_stray(path, name).map(drop)?);
        }
        let topic_id = partition_metadata::read(dir.disk(), path)?;
        self.discard(dir, path, name)?;
        let resumed = log.filter(|log| log.topic_id() == topic_id && !future.is_home(topics));
        // A replica move that is resumed at startup leases no memory. Its entry fitted in the budget before the restart, and
        // is small compared with the memory charged for its log.
        resumed.map_or(Ok(()), |log| self.record_move(&log, dir, None))
    }
}

fn with_move(log: &Arc<Log>, planned: Option<&Arc<PlannedMove>>) -> ListedReplica {
    (Arc::clone(log), planned.filter(|it| Arc::ptr_eq(&it.log, log)).cloned())
}

impl Future {
    fn is_home(&self, topics: &dyn LogTopics) -> bool {
        self.dir.id().is_some() && topics.home(&self.name) == self.dir.id()
    }

    fn has_segments(&self) -> bool {
        self.dir
            .disk()
            .list(&self.path)
            .is_ok_and(|all| all.iter().any(|(name, _)| name.ends_with(LOG_SUFFIX)))
    }
}
