//! Counts the segments on disk at startup, before anything is written or allocated for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::summary;
use super::threads::on_threads_by_dir;
use crate::dir::log_dir::LogDir;
use crate::dir::summary::Found;
use crate::error::StorageError;
use crate::log::recovery::files::split_name;
use crate::manager::LogManager;
use crate::segment::LOG_SUFFIX;
use crate::segment::quota::{FULL_SEGMENT_BYTES, PREPAID_SEGMENTS, SegmentQuota};
use crate::topic_partition::TopicPartition;

/// A partition with its number of segments and its number of full segments.
type Counted = Found<[AtomicUsize; 2]>;

/// Calls `found` with the path of each segment of a partition. A directory that cannot be listed is ignored here, and
/// reported later when the logs are opened.
fn for_each_segment(dir: &LogDir, partition: &TopicPartition, mut found: impl FnMut(&std::path::Path)) {
    let path = dir.path().join(partition.dir_name());
    let _ = dir.disk().visit_entries(&path, |name, is_dir| {
        if !is_dir && matches!(split_name(&name), Some((_, LOG_SUFFIX))) {
            found(&path.join(name));
        }
    });
}

pub(super) fn count_segments(dir: &LogDir, partition: &TopicPartition) -> usize {
    let mut count = 0;
    for_each_segment(dir, partition, |_| count += 1);
    count
}

impl LogManager {
    /// Checks that the segments on disk fit the quota, and leases their memory until [`Self::load`] has opened them.
    /// Writes nothing. Segments that a running broker may create beyond `max.segments` do not count against it.
    ///
    /// # Errors
    /// [`StorageError::SegmentsExceedCap`], [`StorageError::SegmentsExceedBudget`]; [`StorageError::Io`] when a log
    /// directory cannot be listed.
    pub fn check_segments_fit(&self) -> Result<(), StorageError> {
        let (total, charged) = self.count_within_cap()?;
        self.shared.segments.reserve(total, charged)
    }

    /// Checks only `max.segments`: for a cluster member, which defers the logs that do not fit in memory.
    ///
    /// # Errors
    /// [`StorageError::SegmentsExceedCap`]; [`StorageError::Io`] when a log directory cannot be listed.
    pub fn check_segment_cap(&self) -> Result<(), StorageError> {
        match self.shared.segments.limit() {
            usize::MAX => Ok(()),
            _ => self.count_within_cap().map(drop),
        }
    }

    /// Calls `found` with each partition on disk and the bytes that its segments will be charged when it is opened.
    ///
    /// # Errors
    /// [`StorageError::Io`] when a log directory cannot be listed.
    pub fn survey(&self, mut found: impl FnMut(TopicPartition, u64)) -> Result<(), StorageError> {
        for (partition, _, [segments, _]) in self.census(self.partition_dirs(), false)? {
            let charged = segments.into_inner().saturating_sub(PREPAID_SEGMENTS);
            found(partition, charged as u64 * SegmentQuota::SEGMENT_BYTES);
        }
        Ok(())
    }

    /// The partitions of the online `dirs`. Full segments are counted only with `counts_full`.
    fn census<'a>(
        &self,
        dirs: impl Iterator<Item = &'a Arc<LogDir>>,
        counts_full: bool,
    ) -> Result<impl Iterator<Item = Counted>, StorageError> {
        let dirs: Vec<_> = dirs.filter(|dir| dir.is_online()).collect();
        let mut all: Vec<Vec<Counted>> = Vec::new();
        for dir in &dirs {
            let mut here = Vec::new();
            self.list(dir, |partition| here.push((partition, None, [0, 0].map(AtomicUsize::new))))?;
            // A summary that cannot be read is reported later, when the logs are opened.
            drop(summary::locate(dir, &mut here));
            all.push(here);
        }
        on_threads_by_dir(all.iter().map(Vec::as_slice), self.load_threads, |index, counted| {
            let (dir, (partition, entry, [segments, full])) = (dirs[index], counted);
            // The summary does not say which segments are full, but that matters only beyond the prepaid ones.
            if let Some(entry) = entry
                && (!counts_full || entry.segments as usize <= PREPAID_SEGMENTS)
                && summary::describes_directory(entry, &dir.path().join(partition.dir_name()))
            {
                return segments.store(entry.segments as usize, Ordering::Relaxed);
            }
            for_each_segment(dir, partition, |path| {
                let is_full =
                    counts_full && dir.disk().length(path).is_ok_and(|size| size > FULL_SEGMENT_BYTES);
                segments.fetch_add(1, Ordering::Relaxed);
                full.fetch_add(is_full.into(), Ordering::Relaxed);
            });
        });
        Ok(all.into_iter().flatten())
    }

    /// Returns the number of segments on disk and the number charged to the budget. Fails if they exceed
    /// `max.segments`.
    fn count_within_cap(&self) -> Result<(usize, usize), StorageError> {
        let quota = &self.shared.segments;
        let has_cap = quota.limit() != usize::MAX;
        let (mut total, mut sealed, mut charged, mut capped) = (0, 0, 0, 0);
        for (.., counts) in self.census(self.dirs.iter(), has_cap)? {
            let [segments, exempt] = counts.map(AtomicUsize::into_inner);
            total += segments;
            sealed += segments.saturating_sub(1);
            charged += segments.saturating_sub(PREPAID_SEGMENTS);
            capped += segments.saturating_sub(PREPAID_SEGMENTS + exempt);
        }
        if capped > quota.limit() {
            return Err(StorageError::SegmentsExceedCap { segments: sealed, limit: quota.limit() });
        }
        Ok((total, charged))
    }
}
