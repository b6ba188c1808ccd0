//! Which log directory a partition lies in.
//!
//! Invariant: a log in a currently unusable directory is never recreated in another directory.

use std::collections::HashSet;
use std::sync::Arc;

use weir_protocol::wire::Uuid;

use crate::dir::checkpoint::REPLICATION_OFFSET_CHECKPOINT;
use crate::dir::log_dir::LogDir;
use crate::dir::partition_metadata;
use crate::error::{IoContext, StorageError};
use crate::manager::census::count_segments;
use crate::manager::load::Job;
use crate::manager::{Claim, LogManager, LogTopics, StartSummary};
use crate::topic_partition::{DirName, TopicPartition, parse_dir_name};

impl LogManager {
    /// The directory with this `directory.id`, if it can be used.
    pub fn dir_with_id(&self, id: Uuid) -> Option<&Arc<LogDir>> {
        self.partition_dirs().find(|dir| dir.is_online() && dir.id() == Some(id))
    }

    /// Calls `found` with each partition's directory that is in `dir`.
    ///
    /// # Errors
    /// [`StorageError::Io`] when the directory cannot be listed.
    pub fn list(&self, dir: &LogDir, mut found: impl FnMut(TopicPartition)) -> Result<(), StorageError> {
        for (name, is_dir) in dir.disk().list(dir.path()).context("list", dir.path())? {
            if let DirName::Partition(partition) = parse_dir_name(&name)
                && is_dir
            {
                found(partition);
            }
        }
        Ok(())
    }

    /// Whether the directory of `name` in `dir` can belong to the topic with this id: its `partition.metadata` names no
    /// other.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn belongs_to(
        &self,
        dir: &LogDir,
        name: &TopicPartition,
        topic_id: Uuid,
    ) -> Result<bool, StorageError> {
        let path = dir.path().join(name.dir_name());
        Ok(partition_metadata::read(dir.disk(), &path)?.is_none_or(|found| found == topic_id))
    }

    /// Whether a cluster member must not open the directory of partition `name` in `dir` for the topic with this id. That is
    /// so if its `partition.metadata` names another topic id, or if it has segments but no topic id and `adopts` is false.
    /// An unreadable file is reported later, when the log is opened.
    pub(super) fn is_foreign(
        &self,
        dir: &LogDir,
        name: &TopicPartition,
        topic_id: Option<Uuid>,
        adopts: impl FnOnce() -> bool,
    ) -> bool {
        let Some(topic_id) = topic_id.filter(|_| self.is_replicated()) else { return false };
        match partition_metadata::read(dir.disk(), &dir.path().join(name.dir_name())) {
            Ok(Some(found)) => found != topic_id,
            Ok(None) if count_segments(dir, name) > 0 && !adopts() => {
                tracing::warn!(partition = %name, "partition.metadata is missing or corrupt, so the records may be \
                     those of a deleted topic; the replica will be copied from its leader");
                true
            }
            Ok(None) | Err(_) => false,
        }
    }

    /// The other log directory in which partition `name` belongs and exists, if there is one. Its directory in `dir` is then
    /// a surplus copy.
    pub(super) fn home_of_copy(
        &self,
        dir: &LogDir,
        name: &TopicPartition,
        home: Option<Uuid>,
    ) -> Option<&Arc<LogDir>> {
        home.filter(|home| dir.id() != Some(*home))
            .and_then(|home| self.dir_with_id(home))
            .filter(|home| home.path().join(name.dir_name()).is_dir())
    }

    /// Reports the partitions whose directory was removed externally although the checkpoint shows that they had records. It
    /// ignores a checkpoint entry left by a deleted partition of the same name, which remains after a crash before the new
    /// partition's directory was created.
    pub(super) fn note_missing(
        &self,
        topics: &dyn LogTopics,
        jobs: &[Job],
        foreign: &HashSet<TopicPartition>,
        summary: &mut StartSummary,
    ) {
        let found: HashSet<&TopicPartition> = jobs.iter().map(|job| &job.options.topic_partition).collect();
        for dir in self.partition_dirs().filter(|dir| dir.is_online()) {
            for (name, high_watermark) in dir.read_checkpoint(REPLICATION_OFFSET_CHECKPOINT) {
                if high_watermark > 0
                    && !found.contains(&name)
                    && !foreign.contains(&name)
                    && matches!(topics.claim(&name), Claim::Open { .. })
                    && !self.waits_for_removal(dir, &name)
                {
                    summary.gone.push((name, high_watermark));
                }
            }
        }
    }

    /// Chooses the log directory for a new log: its assigned `home`, else one in which a failed attempt left its directory,
    /// else the requested one, else the uncordoned one with the fewest logs.
    pub(crate) fn choose_dir(
        &self,
        name: &TopicPartition,
        home: Option<Uuid>,
    ) -> Result<Arc<LogDir>, StorageError> {
        // A log directory may have vanished since the last periodic check. A log created in its place would be lost.
        self.partition_dirs().for_each(|dir| dir.check_presence());
        let preferred = self.take_preferred_dir(name);
        if let Some(directory) = home {
            let offline = || StorageError::HomeOffline { topic_partition: name.clone(), directory };
            return self.dir_with_id(directory).cloned().ok_or_else(offline);
        }
        let dir_name = name.dir_name();
        let found = self.partition_dirs().find(|dir| dir.is_online() && dir.path().join(&dir_name).is_dir());
        found.cloned().or(preferred).map_or_else(|| self.emptiest_dir(), Ok)
    }

    fn emptiest_dir(&self) -> Result<Arc<LogDir>, StorageError> {
        let online: Vec<&Arc<LogDir>> = self.partition_dirs().filter(|dir| dir.is_online()).collect();
        if let [only] = online.as_slice() {
            return Ok(Arc::clone(only));
        }
        let mut counts = vec![0usize; online.len()];
        for log in self.logs.read().values() {
            if let Some(index) = online.iter().position(|dir| Arc::ptr_eq(dir, log.log_dir()))
                && let Some(count) = counts.get_mut(index)
            {
                *count += 1;
            }
        }
        let emptiest = counts
            .iter()
            .enumerate()
            .min_by_key(|(index, count)| (online[*index].is_hung(), online[*index].is_cordoned(), **count))
            .map(|(index, _)| index);
        emptiest
            .and_then(|index| online.get(index))
            .map(|dir| Arc::clone(dir))
            .ok_or_else(|| StorageError::NoLogDir { reason: "all of log.dirs are offline".to_owned() })
    }
}
