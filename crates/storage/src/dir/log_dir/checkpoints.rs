//! Reads and writes the offset checkpoints of a log directory. `dir/checkpoint.rs` has their format.

use super::LogDir;
use crate::dir::checkpoint::{self, CLEANER_OFFSET_CHECKPOINT, LOG_START_OFFSET_CHECKPOINT, OffsetMap};
use crate::error::{IoContext, StorageError};
use crate::topic_partition::TopicPartition;

/// Log start offsets that the base offset of the first segment does not imply.
#[derive(Debug, Default)]
pub(super) struct LogStarts {
    offsets: OffsetMap,
    /// Incremented whenever a log start offset changes. `LogDir::starts_file` holds the version that is in the checkpoint
    /// file.
    version: u64,
}

impl LogDir {
    /// Reads the offset checkpoint `name`. A corrupt checkpoint is logged and treated as empty, since its content can be
    /// rebuilt from the logs.
    pub fn read_checkpoint(&self, name: &str) -> OffsetMap {
        let path = self.path.join(name);
        checkpoint::read_offsets(&self.disk, &path).unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "ignoring the checkpoint and rebuilding it from the logs");
            OffsetMap::new()
        })
    }

    /// Replaces the offset checkpoint `name`, durably.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub(crate) fn write_checkpoint<'a>(
        &self,
        name: &str,
        offsets: impl ExactSizeIterator<Item = (&'a TopicPartition, i64)> + Clone,
    ) -> Result<(), StorageError> {
        let path = self.path.join(name);
        let _lock = self.hold_lock(&path)?;
        checkpoint::write_offsets(&self.disk, &path, offsets)
    }

    /// Lowers a partition's entry in the offset checkpoint `name` to `offset`, durably. The caller first lowers the log's
    /// in-memory value.
    pub(crate) fn lower_checkpoint(
        &self,
        name: &str,
        partition: &TopicPartition,
        offset: i64,
    ) -> Result<(), StorageError> {
        let _turn = self.checkpointing.lock();
        let mut offsets = match checkpoint::read_offsets(&self.disk, &self.path.join(name)) {
            // A corrupt checkpoint file needs no lower offset written to it, because startup ignores such a file.
            Err(StorageError::CorruptFile { .. }) => return Ok(()),
            other => other?,
        };
        let Some(entry) = offsets.get_mut(partition).filter(|entry| **entry > offset) else { return Ok(()) };
        *entry = offset;
        self.write_checkpoint(name, offsets.iter().map(|(name, offset)| (name, *offset)))
    }

    /// Gives a partition an entry in the cleaner checkpoint, durably, so that the next startup accepts its offset gaps.
    pub(crate) fn checkpoint_as_compacted(&self, partition: &TopicPartition) -> Result<(), StorageError> {
        let _turn = self.checkpointing.lock();
        let path = self.path.join(CLEANER_OFFSET_CHECKPOINT);
        let mut offsets = match checkpoint::read_offsets(&self.disk, &path) {
            Err(StorageError::CorruptFile { .. }) => OffsetMap::new(),
            other => other?,
        };
        // An entry that exists is written again, because the sync of an earlier attempt may have failed.
        offsets.entry(partition.clone()).or_insert(0);
        self.write_checkpoint(CLEANER_OFFSET_CHECKPOINT, offsets.iter().map(|(name, offset)| (name, *offset)))
    }

    pub(super) fn read_log_starts(&mut self) {
        self.starts.get_mut().offsets = self.read_checkpoint(LOG_START_OFFSET_CHECKPOINT);
    }

    /// The checkpointed log start offset of a partition, 0 if there is none.
    pub fn log_start_offset(&self, name: &TopicPartition) -> i64 {
        self.starts.lock().offsets.get(name).copied().unwrap_or(0)
    }

    /// Records in memory that a log starts at `start`. `None` means that it starts at its first segment's base offset. Returns
    /// the version to pass to [`Self::persist_log_starts`].
    pub(crate) fn set_log_start(&self, name: &TopicPartition, start: Option<i64>) -> u64 {
        let mut starts = self.starts.lock();
        let changed = match start {
            Some(start) => starts.offsets.insert(name.clone(), start) != Some(start),
            None => starts.offsets.remove(name).is_some(),
        };
        if changed {
            starts.version += 1;
        }
        starts.version
    }

    /// Writes the log start checkpoint unless `version` is on disk already. Concurrent callers share one write.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub(crate) fn persist_log_starts(&self, version: u64) -> Result<(), StorageError> {
        let mut on_disk = self.starts_file.lock();
        if *on_disk >= version {
            return Ok(());
        }
        let (bytes, written) = {
            let starts = self.starts.lock();
            let lines = starts.offsets.iter().map(|(name, offset)| (name, *offset));
            (checkpoint::format_offsets(lines), starts.version)
        };
        let path = self.path.join(LOG_START_OFFSET_CHECKPOINT);
        let _lock = self.hold_lock(&path)?;
        let _reserve = self.use_reserve();
        self.disk.replace(&path, &bytes, true).context("write", &path)?;
        *on_disk = written;
        Ok(())
    }

    /// Writes the log start checkpoint if it is out of date.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub(crate) fn checkpoint_log_starts(&self) -> Result<(), StorageError> {
        let version = self.starts.lock().version;
        self.persist_log_starts(version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::disk::Disk;

    #[test]
    fn a_directory_whose_lock_was_given_back_is_not_written() {
        let root = tempfile::tempdir().unwrap();
        let dir = LogDir::lock(&Disk::new(), root.path()).unwrap();
        let name = TopicPartition::new("t", 0);
        let version = dir.set_log_start(&name, Some(7));
        dir.persist_log_starts(version).unwrap();
        dir.unlock();
        // From here on, the log directory is locked by another server.
        let other = LogDir::lock(&Disk::new(), root.path()).unwrap();
        let version = dir.set_log_start(&name, Some(3));
        assert!(dir.persist_log_starts(version).is_err());
        assert!(dir.write_checkpoint("recovery-point-offset-checkpoint", [(&name, 3)].into_iter()).is_err());
        assert_eq!(other.log_start_offset(&name), 7);
        assert!(!root.path().join("recovery-point-offset-checkpoint").exists());
    }
}
