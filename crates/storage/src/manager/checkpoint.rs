//! Writes each log directory's offset checkpoints. Deleted partitions are removed from the checkpoints before their
//! directories are removed from disk.

use std::hash::Hasher;
use std::sync::Arc;

use super::{LastCheckpoints, LogManager, Unopened};
use crate::dir::checkpoint::{
    CLEANER_OFFSET_CHECKPOINT, OffsetMap, RECOVERY_POINT_CHECKPOINT, REPLICATION_OFFSET_CHECKPOINT,
};
use crate::dir::log_dir::LogDir;
use crate::error::StorageError;
use crate::log::Log;
use crate::topic_partition::TopicPartition;

/// The checkpoints are rewritten once they may still name this many deleted partitions.
const MAX_DELETED_BETWEEN_CHECKPOINTS: usize = 1024;

impl LogManager {
    /// Writes the recovery points, high watermarks, cleaner offsets and log starts of all directories, where they changed.
    ///
    /// # Errors
    /// The first failure. The other directories are still checkpointed.
    pub fn checkpoint(&self) -> Result<(), StorageError> {
        let mut first_error = Ok(());
        for dir in &self.dirs {
            first_error = first_error.and(self.checkpoint_in(dir));
        }
        first_error
    }

    /// [`Self::checkpoint`] for one directory. One that is offline or hung is skipped.
    ///
    /// # Errors
    /// [`StorageError::Io`], which is also logged.
    pub fn checkpoint_in(&self, dir: &Arc<LogDir>) -> Result<(), StorageError> {
        if !dir.is_online() || dir.is_hung() {
            return Ok(());
        }
        self.checkpoint_one(dir).inspect_err(
            |error| tracing::warn!(dir = %dir.path().display(), %error, "cannot write a checkpoint"),
        )
    }

    pub(super) fn checkpoint_one(&self, dir: &Arc<LogDir>) -> Result<(), StorageError> {
        let mut own = self.dirs.iter().zip(&self.last_checkpoints).filter(|(it, _)| Arc::ptr_eq(it, dir));
        own.try_for_each(|(_, last)| self.checkpoint_dir(dir, &mut last.lock()))
    }

    pub(super) fn checkpoint_dir(
        &self,
        dir: &Arc<LogDir>,
        last: &mut LastCheckpoints,
    ) -> Result<(), StorageError> {
        dir.checkpoint_log_starts()?;
        type OfLog = fn(&Log) -> Option<i64>;
        type OfUnopened = fn(&Unopened) -> Option<i64>;
        let checkpoints: [(&str, OfLog, OfUnopened, &mut u64); 3] = [
            (
                RECOVERY_POINT_CHECKPOINT,
                |log| Some(log.verified_end()),
                |it| Some(it.options.recovery_point).filter(|offset| *offset >= 0),
                &mut last.recovery_points,
            ),
            (
                REPLICATION_OFFSET_CHECKPOINT,
                |log| Some(log.high_watermark().get()),
                |it| Some(it.high_watermark).filter(|offset| *offset > 0),
                &mut last.high_watermarks,
            ),
            (
                CLEANER_OFFSET_CHECKPOINT,
                Log::cleaner_checkpoint,
                |it| it.options.compacted.then_some(0),
                &mut last.cleaner_offsets,
            ),
        ];
        // Build one checkpoint at a time, because each needs much memory with very many partitions.
        for (name, of_log, of_unopened, seen) in checkpoints {
            let _no_truncation = dir.checkpointing.lock();
            let mut offsets: OffsetMap = {
                let logs = self.logs.read();
                let here = logs.values().filter(|log| Arc::ptr_eq(log.log_dir(), dir));
                here.filter_map(|log| Some((log.topic_partition().clone(), of_log(log)?))).collect()
            };
            {
                let unopened = self.unopened.lock();
                let here = unopened.iter().filter(|(_, it)| Arc::ptr_eq(&it.dir, dir));
                offsets.extend(here.filter_map(|(name, it)| Some((name.clone(), of_unopened(it)?))));
            }
            let digest = digest_of(&offsets);
            if *seen != digest {
                dir.write_checkpoint(name, offsets.iter().map(|(name, offset)| (name, *offset)))?;
                *seen = digest;
            }
        }
        last.deleted.clear();
        let logs: Vec<_> =
            self.logs.read().values().filter(|log| Arc::ptr_eq(log.log_dir(), dir)).cloned().collect();
        for log in logs {
            // A marker that stays is still true, and the cleaner does not go on without removing it.
            if let Err(error) = log.remove_roll_markers() {
                tracing::warn!(partition = %log.topic_partition(), %error, "cannot remove a roll marker");
            }
        }
        Ok(())
    }

    /// Removes a recently deleted partition of the same name from the checkpoints. That must happen before the new log
    /// holds a record, or a startup would apply the old log's offsets to the new one.
    pub(super) fn forget_predecessor(
        &self,
        dir: &Arc<LogDir>,
        name: &TopicPartition,
    ) -> Result<(), StorageError> {
        dir.checkpoint_log_starts()?;
        for (_, last) in self.dirs.iter().zip(&self.last_checkpoints).filter(|(it, _)| Arc::ptr_eq(it, dir)) {
            let mut last = last.lock();
            if last.deleted.contains(name) {
                self.checkpoint_dir(dir, &mut last)?;
            }
        }
        Ok(())
    }

    /// Removes deleted partitions from the checkpoints. While a checkpoint names one, its `-delete` directory must remain,
    /// or the next startup would report the partition as lost.
    pub(super) fn forget_deleted(&self, dir: &Arc<LogDir>) {
        for (_, last) in self.dirs.iter().zip(&self.last_checkpoints).filter(|(it, _)| Arc::ptr_eq(it, dir)) {
            let _reserve = dir.use_reserve();
            let mut last = last.lock();
            if !last.deleted.is_empty()
                && let Err(error) = self.checkpoint_dir(dir, &mut last)
            {
                // Continue if the checkpoint cannot be written: freeing space on a full disk matters more than an accurate
                // report of lost partitions at the next startup.
                tracing::warn!(dir = %dir.path().display(), %error, "cannot write a checkpoint");
            }
        }
    }

    /// Remembers that the checkpoint files of `dir` may still list the deleted partition `name`.
    pub(super) fn note_deleted(&self, dir: &Arc<LogDir>, name: &TopicPartition) {
        for (other, last) in self.dirs.iter().zip(&self.last_checkpoints) {
            if Arc::ptr_eq(other, dir) {
                let mut last = last.lock();
                last.deleted.insert(name.clone());
                if last.deleted.len() >= MAX_DELETED_BETWEEN_CHECKPOINTS
                    && let Err(error) = self.checkpoint_dir(dir, &mut last)
                {
                    // Only log a failed checkpoint write, because the periodic checkpoint retries it.
                    tracing::warn!(dir = %dir.path().display(), %error, "cannot write a checkpoint");
                }
            }
        }
    }
}

fn digest_of(offsets: &OffsetMap) -> u64 {
    use std::hash::Hash;
    let mut hasher = std::hash::DefaultHasher::new();
    // Seed the hash of the checkpoint's content, so that an empty checkpoint differs from the initial value and is written
    // once.
    1u8.hash(&mut hasher);
    offsets.hash(&mut hasher);
    hasher.finish()
}
