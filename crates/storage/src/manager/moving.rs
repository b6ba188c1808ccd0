//! Moves one replica to another log directory: copies it while it is in use, then closes it and switches.
//!
//! The copy grows inside a `-delete` directory, which a startup of weir or Kafka removes. It gets the partition's name only
//! when it is exact and synced, and the original loses that name afterwards. A crash thus leaves the original, the copy, or
//! two equal logs, of which startup deletes the copy. Until the metadata names the target, a file in the source does, so that
//! the log is not recreated empty while the target is missing.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weir_budget::Lease;
use weir_protocol::wire::Uuid;

use super::delete::unique;
use super::planned_moves::{MoveError, PlannedMove};
use super::{LogManager, PendingDelete, Unopened};
use crate::dir::log_dir::LogDir;
use crate::error::{IoContext, StorageError};
use crate::log::mirror::Mirror;
use crate::log::tiered::Tiering;
use crate::log::{Log, LogOptions};
use crate::segment::LOG_SUFFIX;
use crate::topic_partition::TopicPartition;

/// The most bytes of records left for a move's final copy pass, during which the replica is closed.
const SWITCH_BYTES: u64 = 16 << 20;
/// The space that a move leaves free in its target directory.
const RESERVE_BYTES: u64 = 16 << 20;
/// The memory that a replica move needs per segment. The names of the segment's five files are held in a directory listing
/// and in the map of copied files.
const MEMORY_BYTES_PER_SEGMENT: u64 = 2048;

/// The copy of a replica that is moving to another log directory. Unless it replaces the original, it is deleted after this
/// value is dropped.
#[derive(Debug)]
pub struct MovingLog<'a> {
    manager: &'a LogManager,
    planned: Arc<PlannedMove>,
    mirror: Mirror,
    staging: PathBuf,
    lease: Lease,
}

impl LogManager {
    /// Begins an empty copy. `lease` grows with the log's segments.
    ///
    /// # Errors
    /// [`MoveError::Storage`].
    pub fn begin_move(&self, planned: Arc<PlannedMove>, lease: Lease) -> Result<MovingLog<'_>, MoveError> {
        let (name, target) = (planned.log.topic_partition(), Arc::clone(&planned.target));
        let staging = target.path().join(name.delete_dir_name(&unique()));
        // Put the copy in a subdirectory of the `-delete` directory, because Kafka recovers the segments directly inside
        // such a directory before it deletes it.
        let mirror = Mirror::new(Arc::clone(&planned.log), staging.join("copy"));
        let moving = MovingLog { manager: self, planned, mirror, staging, lease };
        moving.check_directories()?;
        for dir in [&moving.staging, moving.mirror.dir()] {
            target.disk().create_dir(dir).context("create", dir)?;
        }
        Ok(moving)
    }

    /// Refuses to create a log in a directory if the replica was moved from there to a directory that is now unusable.
    pub(super) fn check_not_moved_away(
        &self,
        dir: &LogDir,
        name: &TopicPartition,
        topic_id: Option<Uuid>,
    ) -> Result<(), StorageError> {
        // If all log directories are online on a cluster member, a missing directory to which the replica was moved is lost
        // for good. The log may then be created again, and is copied from its leader.
        if self.is_replicated() && self.partition_dirs().all(|dir| dir.is_online()) {
            return Ok(());
        }
        match move_target(dir, name, topic_id)?.filter(|id| self.dir_with_id(*id).is_none()) {
            Some(directory) => Err(StorageError::HomeOffline { topic_partition: name.clone(), directory }),
            None => Ok(()),
        }
    }
}

/// Whether the log in `dir` is the copy of a move from `home` that a crash has interrupted, and has no further records.
pub(super) fn is_copy_of_move(
    home: &LogDir,
    dir: &LogDir,
    name: &TopicPartition,
    topic_id: Option<Uuid>,
) -> bool {
    let (original, copy) = (home.path().join(name.dir_name()), dir.path().join(name.dir_name()));
    let length = |log: &Path, file: &str| dir.disk().length(&log.join(file)).ok();
    let mut is_equal = move_target(home, name, topic_id).is_ok_and(|it| it.is_some() && it == dir.id());
    let listed = dir.disk().visit_entries(&copy, |file, _| {
        is_equal &= !file.ends_with(LOG_SUFFIX)
            || length(&copy, &file).is_some_and(|it| Some(it) == length(&original, &file));
    });
    listed.is_ok() && is_equal
}

/// The id of the directory to which the replica has moved from `source`, until that move is confirmed.
fn move_target(
    source: &LogDir,
    name: &TopicPartition,
    topic_id: Option<Uuid>,
) -> Result<Option<Uuid>, StorageError> {
    let path = move_marker_path(source, name, topic_id);
    Ok(source
        .disk()
        .read_small(&path, 16)
        .context("read", &path)?
        .and_then(|id| id.try_into().ok())
        .map(Uuid))
}

impl PlannedMove {
    /// Removes the source directory's record of the move. Call it after the switch, once the metadata names the new
    /// directory.
    pub fn confirm(&self) {
        let source = self.log.log_dir();
        // Ignore a failure to remove the move's marker file. It matters only if the metadata names this directory again and
        // the log is missing.
        let _ = source.disk().remove_file(&move_marker_path(
            source,
            self.log.topic_partition(),
            self.log.topic_id(),
        ));
    }
}

impl MovingLog<'_> {
    fn check_directories(&self) -> Result<(), StorageError> {
        [self.planned.log.log_dir(), &self.planned.target].into_iter().try_for_each(|dir| {
            dir.offline_reason()
                .map_or_else(|| dir.check_not_timed_out(), |reason| Err(StorageError::NoLogDir { reason }))
        })
    }

    /// Copies the replica until little enough is missing for the final copy pass. `pace` is called with the bytes of each
    /// step and may sleep; returning false ends the copy.
    ///
    /// # Errors
    /// See [`MoveError`]. The log is untouched.
    pub fn catch_up(
        &mut self,
        now_ms: impl Fn() -> i64,
        mut pace: impl FnMut(u64) -> bool,
    ) -> Result<(), MoveError> {
        let planned = Arc::clone(&self.planned);
        let (log, mut missing) = (&planned.log, self.mirror.missing_bytes());
        let mut has_warned = false;
        loop {
            self.check_directories()?;
            self.lease.try_cover((log.segment_count() as u64 + 4) * MEMORY_BYTES_PER_SEGMENT)?;
            let (_, free_bytes) = planned.target.space_bytes()?;
            if free_bytes < missing + RESERVE_BYTES {
                return Err(MoveError::NoSpace(free_bytes));
            }
            planned.copied_bytes.store(log.size_bytes().saturating_sub(missing), Ordering::Relaxed);
            self.mirror.pass(&mut |bytes| {
                planned.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
                pace(bytes) && !planned.is_over()
            })?;
            // Flush now, so that the sync when the log is closed for the switch has little to write.
            let reserve = log.log_dir().use_reserve();
            log.flush(now_ms())?;
            drop(reserve);
            let before = std::mem::replace(&mut missing, self.mirror.missing_bytes());
            if missing <= SWITCH_BYTES {
                return Ok(self.check_directories()?);
            } else if missing >= before && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    partition = %log.topic_partition(),
                    "a replica grows faster than it is moved, and the other moves of its directories wait for it; raise the throttle or cancel the move"
                );
            }
        }
    }

    /// Closes the log, completes the copy, and opens the copy in its place. Nothing may write to the log any more.
    ///
    /// # Errors
    /// See [`MoveError`]. In any case, [`LogManager::get_or_create`] returns the log to use afterwards.
    pub fn switch(mut self, now_ms: i64) -> Result<(), MoveError> {
        let (manager, planned) = (self.manager, Arc::clone(&self.planned));
        let (log, name) = (&planned.log, planned.log.topic_partition());
        let turn = manager.turns.take(name);
        if planned.is_over() {
            return Err(MoveError::Cancelled);
        }
        manager.remove_record(&planned)?;
        let reserve = log.log_dir().use_reserve();
        let closed = log.close(now_ms, true);
        drop(reserve);
        let is_clean = closed.is_ok();
        let copied = closed.and_then(|()| self.mirror.pass(&mut |_| true));
        log.abandon_for_successor();
        let place_in =
            |dir| manager.unopened.lock().insert(name.clone(), reopening(log, dir, is_clean, now_ms));
        let switched = copied.and_then(|()| {
            place_in(&planned.target);
            self.exchange()
        });
        if switched.is_err() {
            place_in(log.log_dir());
            planned.target.set_log_start(name, None);
        }
        planned.end();
        // Remove the old log from the manager. Until then, the checkpoints of the move's source directory still list it.
        manager.logs.write().remove(name);
        manager.note_deleted(if switched.is_ok() { log.log_dir() } else { &planned.target }, name);
        let opened = manager.get_or_create_in(&turn, log.topic_id(), None, log.config(), now_ms);
        // Until now, the move's entry has stood for the replica in listings.
        manager.forget_move(&planned);
        let opened = opened?;
        if let Some(offset) = log.cleaner_checkpoint() {
            opened.restore_cleaner_checkpoint(offset);
        }
        log.damages().into_iter().for_each(|damage| opened.record_corruption(damage));
        Ok(switched?)
    }

    /// Renames the moved log's copy to the partition's directory name, and queues the original directory for deletion. After
    /// an error, the original keeps its name.
    fn exchange(&self) -> Result<(), StorageError> {
        let (manager, PlannedMove { log, target, .. }) = (self.manager, &*self.planned);
        let (name, source, disk) = (log.topic_partition(), log.log_dir(), target.disk());
        let path = target.path().join(name.dir_name());
        target.set_log_start(name, Some(log.log_start_offset().get()));
        manager.checkpoint_one(target)?;
        manager.retry_renames(Instant::now(), &path)?;
        let move_marker_path = move_marker_path(source, name, log.topic_id());
        // Not simulated: the marker matters if the target's disk is missing at the next startup.
        match disk.replace(&move_marker_path, &target.id().unwrap_or_default().0, true) {
            // If the source disk is full, continue without the marker file that records the move, because moving a replica
            // away is how that disk gets space.
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {}
            written => written.context("write", &move_marker_path)?,
        }
        disk.rename(self.mirror.dir(), &path).context("rename", self.mirror.dir())?;
        let delay = Duration::from_millis(log.config().file_delete_delay_ms.clamp(0, i32::MAX.into()) as u64);
        let retired = (disk.sync_dir(target.path()).context("sync", target.path()))
            .and_then(|()| manager.rename_and_queue_delete(source, log.dir(), name, Instant::now() + delay));
        if let Err(error) = retired {
            if manager.discard(target, &path, name).is_err() {
                let named = Some((Arc::clone(target), name.clone()));
                manager.deletes.lock().push_back(PendingDelete { path, due: Instant::now(), named });
            }
            return Err(error);
        }
        // Not simulated: an original that came back would be set aside as a stray, and keep its space.
        if let Err(error) = disk.sync_dir(source.path()) {
            tracing::warn!(dir = %source.path().display(), %error, "cannot sync the directory that a replica has left");
        }
        Ok(())
    }
}

impl Drop for MovingLog<'_> {
    fn drop(&mut self) {
        self.manager.queue_delete(std::mem::take(&mut self.staging), Instant::now());
    }
}

/// Returns the settings with which the closed `log` can be reopened in the log directory `dir`.
fn reopening(log: &Log, dir: &Arc<LogDir>, clean: bool, now_ms: i64) -> Box<Unopened> {
    Box::new(Unopened {
        dir: Arc::clone(dir),
        options: LogOptions {
            topic_partition: log.topic_partition().clone(),
            topic_id: log.topic_id(),
            dir: dir.path().join(log.topic_partition().dir_name()),
            config: log.config(),
            clean,
            recovery_point: log.verified_end(),
            log_start_offset: log.log_start_offset().get(),
            compacted: !log.is_contiguous(),
            synced_appends: false,
            now_ms,
        },
        is_tiered: log.tiering() != Tiering::Off,
        high_watermark: log.high_watermark().get(),
        is_deferred: false,
    })
}

/// The path of the file in `source` that records the id of the directory to which a replica moved.
fn move_marker_path(source: &LogDir, name: &TopicPartition, topic_id: Option<Uuid>) -> PathBuf {
    source.path().join(format!(".weir-moved-{}-{}", topic_id.unwrap_or_default(), name.partition()))
}
