//! Deletes partitions, whose directories are renamed at once and removed later, or sets them aside as strays.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{LogManager, PendingDelete};
use crate::dir::log_dir::LogDir;
use crate::error::{IoContext, StorageError};
use crate::topic_partition::TopicPartition;

/// How long after a failure a deletion is tried again.
const DELETE_RETRY: Duration = Duration::from_secs(1);
/// A deletion delay that is longer than any process lives.
const NEVER: Duration = Duration::from_secs(100 * 365 * 86_400);

impl PendingDelete {
    fn awaits_removal_from(&self, dir: &LogDir) -> bool {
        self.named.is_none() && self.path.parent() == Some(dir.path())
    }
}

impl LogManager {
    /// Deletes a partition. Its directory is renamed at once, and removed by [`Self::run_deletes_in`] after `file.delete.delay.ms` on the
    /// monotonic clock. That function also retries a failed rename. After a crash, the next startup continues the removal.
    ///
    /// # Errors
    /// [`StorageError::UnknownLog`].
    pub fn delete(&self, name: &TopicPartition, now: Instant) -> Result<(), StorageError> {
        let _turn = self.turns.take(name);
        let (dir, path, delay_ms) = self.unregister(name)?;
        let delay = Duration::from_millis(u64::try_from(delay_ms).unwrap_or(0)).min(NEVER);
        if let Err(error) = self.rename_and_queue_delete(&dir, &path, name, now + delay) {
            tracing::warn!(partition = %name, %error, "cannot rename the directory of a deleted partition, will retry");
            let named = Some((dir, name.clone()));
            let delete = PendingDelete { path, due: now + DELETE_RETRY, named };
            self.deletes.lock().push_back(delete);
        }
        self.delete_beyond_limit();
        Ok(())
    }

    /// Takes a partition out of service and keeps its records: its directory is renamed to `-stray`. Returns the new path.
    ///
    /// # Errors
    /// [`StorageError::UnknownLog`], [`StorageError::Io`].
    pub fn set_aside(&self, name: &TopicPartition) -> Result<PathBuf, StorageError> {
        let _turn = self.turns.take(name);
        let (dir, path, _) = self.unregister(name)?;
        dir.set_log_start(name, None);
        self.rename_stray(&path, name)
    }

    /// Removes a log whose log directory has failed from the manager, without touching the log or its files.
    pub fn forget(&self, name: &TopicPartition) {
        let _log = self.logs.write().remove(name);
    }

    /// Removes a log from the manager. Returns its log directory, its path and its `file.delete.delay.ms`. The caller holds
    /// the partition's turn.
    fn unregister(&self, name: &TopicPartition) -> Result<(Arc<LogDir>, PathBuf, i64), StorageError> {
        self.end_move_of(name);
        let opened = self.logs.write().remove(name);
        let unopened = self.unopened.lock().remove(name);
        let (dir, path, delay_ms) = match (opened, unopened) {
            (Some(log), _) => {
                log.abandon();
                (Arc::clone(log.log_dir()), log.dir().to_path_buf(), log.config().file_delete_delay_ms)
            }
            (None, Some(it)) => (it.dir, it.options.dir, it.options.config.file_delete_delay_ms),
            (None, None) => {
                return Err(StorageError::UnknownLog {
                    topic_partition: name.clone(),
                    reason: "it has no log on this broker",
                });
            }
        };
        self.note_deleted(&dir, name);
        Ok((dir, path, delay_ms))
    }

    /// Removes the oldest directories of deleted partitions early while more than `max_pending_deletes` await removal, so
    /// that deletions cannot outpace the disk. Directories that could not be renamed to `-delete` stay.
    fn delete_beyond_limit(&self) {
        loop {
            let oldest = {
                let mut deletes = self.deletes.lock();
                if deletes.len() <= self.max_pending_deletes {
                    return;
                }
                let at = deletes.iter().position(|delete| delete.named.is_none());
                at.and_then(|at| deletes.remove(at))
            };
            let Some(oldest) = oldest else { return };
            if let Err(error) = self.shared.handles.disk().remove_dir_all(&oldest.path) {
                // If the removal fails, the next startup removes the directory.
                tracing::warn!(path = %oldest.path.display(), %error, "cannot remove a deleted partition");
            }
        }
    }

    /// Retries the rename of a deleted partition's directory `path`, if it has failed. The caller holds the partition's turn.
    pub(super) fn retry_renames(&self, now: Instant, path: &Path) -> Result<(), StorageError> {
        let is_wanted = |delete: &PendingDelete| delete.named.is_some() && delete.path == path;
        let wanted: VecDeque<PendingDelete> = {
            let mut deletes = self.deletes.lock();
            // Check first whether any rename is due, because this runs for every created partition and rarely needs to
            // rebuild the queue.
            if !deletes.iter().any(is_wanted) {
                return Ok(());
            }
            let (wanted, others) = std::mem::take(&mut *deletes).into_iter().partition(is_wanted);
            *deletes = others;
            wanted
        };
        let mut outcome = Ok(());
        for delete in wanted {
            let Some((dir, partition)) = &delete.named else { continue };
            if let Err(error) = self.rename_and_queue_delete(dir, &delete.path, partition, now) {
                let is_gone = matches!(&error, StorageError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound);
                if is_gone && dir.is_online() && !delete.path.exists() {
                    continue;
                }
                self.deletes.lock().push_back(PendingDelete { due: now + DELETE_RETRY, ..delete });
                outcome = Err(error);
            }
        }
        outcome
    }

    pub(super) fn rename_and_queue_delete(
        &self,
        dir: &LogDir,
        path: &Path,
        name: &TopicPartition,
        due: Instant,
    ) -> Result<(), StorageError> {
        let target = dir.path().join(name.delete_dir_name(&unique()));
        let _reserve = dir.use_reserve();
        dir.disk().rename(path, &target).context("rename", path)?;
        self.queue_delete(target, due);
        dir.set_log_start(name, None);
        Ok(())
    }

    /// Queues the removal of a deleted partition's directory that already has its `-delete` name.
    pub(super) fn queue_delete(&self, path: PathBuf, due: Instant) {
        self.deletes.lock().push_back(PendingDelete { path, due, named: None });
    }

    /// Whether the directory of a deleted partition of this name is still in `dir`.
    pub(crate) fn waits_for_removal(&self, dir: &LogDir, name: &TopicPartition) -> bool {
        let wanted = name.delete_dir_name(&[0; 16]);
        let head = |name: &str| name.rsplit_once('.').map(|(head, _)| head.to_owned());
        self.deletes.lock().iter().any(|delete| {
            let found = delete.path.file_name().and_then(|name| name.to_str());
            delete.path.parent() == Some(dir.path()) && found.and_then(head) == head(&wanted)
        })
    }

    pub(super) fn rename_stray(&self, path: &Path, name: &TopicPartition) -> Result<PathBuf, StorageError> {
        let target = path.with_file_name(name.stray_dir_name(&unique()));
        self.shared.handles.disk().rename(path, &target).context("rename", path)?;
        Ok(target)
    }

    /// Renames the directories that [`Self::delete`] could not rename.
    pub fn retry_failed_renames(&self, now: Instant) {
        let due: Vec<_> = (self.deletes.lock().iter().filter(|delete| delete.due <= now))
            .filter_map(|delete| Some((delete.named.as_ref()?.1.clone(), delete.path.clone())))
            .collect();
        // Skip the renames while a log directory is hung, because the holder of a partition's turn may be waiting for it.
        for (name, path) in due.iter().take_while(|_| !self.dirs.iter().any(|dir| dir.is_hung())) {
            let _turn = self.turns.take(name);
            // Ignore a failed rename: the first failure was logged, and the next call retries.
            let _ = self.retry_renames(now, path);
        }
    }

    /// Whether the delay of a deleted partition in `dir` has passed. It does not block.
    pub fn has_due_deletes(&self, dir: &LogDir, now: Instant) -> bool {
        self.deletes.lock().iter().any(|delete| delete.due <= now && delete.awaits_removal_from(dir))
    }

    /// Removes the directories of deleted partitions in `dir` whose delay has passed, or whose disk is nearly full. It waits for no other
    /// directory, and the next call tries a failed removal again.
    pub fn run_deletes_in(&self, dir: &Arc<LogDir>, now: Instant) {
        if dir.is_hung() {
            return;
        }
        let is_full = dir.is_nearly_full();
        let is_due =
            |delete: &PendingDelete| (delete.due <= now || is_full) && delete.awaits_removal_from(dir);
        let due: VecDeque<PendingDelete> = {
            let mut deletes = self.deletes.lock();
            if !deletes.iter().any(is_due) {
                return;
            }
            let (due, later) = std::mem::take(&mut *deletes).into_iter().partition(is_due);
            *deletes = later;
            due
        };
        self.forget_deleted(dir);
        for mut delete in due {
            if let Err(error) = self.shared.handles.disk().remove_dir_all(&delete.path) {
                tracing::warn!(path = %delete.path.display(), %error, "cannot remove a deleted partition, will retry");
                delete.due = now + DELETE_RETRY;
                self.deletes.lock().push_back(delete);
            }
        }
    }

    /// The number of deleted partitions' directories that are still on disk.
    pub fn pending_deletes(&self) -> usize {
        self.deletes.lock().len()
    }
}

/// Returns sixteen random bytes that make a directory's name unique. The standard library's randomness is enough for that.
pub(super) fn unique() -> [u8; 16] {
    let mut bytes = [0; 16];
    for half in bytes.chunks_mut(8) {
        half.copy_from_slice(&RandomState::new().build_hasher().finish().to_ne_bytes());
    }
    bytes
}
