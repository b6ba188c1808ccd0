//! Writes each log directory's offset checkpoints, and removes deleted partitions from them in time.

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

/// So many deleted partitions of which the checkpoints may still speak: then they are written.
const MAX_DELETED_BETWEEN_CHECKPOINTS: usize = 1024;

impl LogManager {
    /// Writes the recovery points, high watermarks, cleaner offsets and log starts of all directories, where they changed.
    ///
    /// # Errors
    /// The first failure; the other directories are done all the same.
    pub fn checkpoint(&self) -> Result<(), StorageError> {
        let mut first_error = Ok(());
        for (dir, last) in self.dirs.iter().zip(&self.last_checkpoints) {
            if dir.is_online()
                && !dir.is_hung()
                && let Err(error) = self.checkpoint_dir(dir, &mut last.lock())
            {
                tracing::warn!(dir = %dir.path().display(), %error, "cannot write a checkpoint");
                first_error = first_error.and(Err(error));
            }
        }
        first_error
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
                |log| Some(log.recovery_point().get()),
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
        // One after the other: with very many partitions each takes its memory.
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
        Ok(())
    }

    /// A partition of the same name may have been deleted a moment ago. What the checkpoints say of it must be gone
    /// before the new one holds a record: a start would cut the new log by the offsets of the old one.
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

    /// While the checkpoints speak of a deleted partition, its directory must be there to say that it was deleted: the
    /// next start would take it for one that was lost.
    pub(super) fn forget_deleted(&self) {
        for (dir, last) in self.dirs.iter().zip(&self.last_checkpoints).filter(|(it, _)| !it.is_hung()) {
            let _reserve = dir.use_reserve();
            let mut last = last.lock();
            if !last.deleted.is_empty()
                && let Err(error) = self.checkpoint_dir(dir, &mut last)
            {
                // A full disk needs the room of what is deleted more than the next start needs to know.
                tracing::warn!(dir = %dir.path().display(), %error, "cannot write a checkpoint");
            }
        }
    }

    /// Remembers that the checkpoints of `dir` may still name a deleted partition.
    pub(super) fn note_deleted(&self, dir: &Arc<LogDir>, name: &TopicPartition) {
        for (other, last) in self.dirs.iter().zip(&self.last_checkpoints) {
            if Arc::ptr_eq(other, dir) {
                let mut last = last.lock();
                last.deleted.insert(name.clone());
                if last.deleted.len() >= MAX_DELETED_BETWEEN_CHECKPOINTS
                    && let Err(error) = self.checkpoint_dir(dir, &mut last)
                {
                    // The periodic one tries again.
                    tracing::warn!(dir = %dir.path().display(), %error, "cannot write a checkpoint");
                }
            }
        }
    }
}

fn digest_of(offsets: &OffsetMap) -> u64 {
    use std::hash::Hash;
    let mut hasher = std::hash::DefaultHasher::new();
    // Something that no map has, so that an empty one is written the first time.
    1u8.hash(&mut hasher);
    offsets.hash(&mut hasher);
    hasher.finish()
}
