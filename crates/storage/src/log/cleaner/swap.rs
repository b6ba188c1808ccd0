//! Replaces a group of segments by their cleaned copy, safely for crashes and for concurrent readers.
//!
//! Once no `.cleaned` file is left, a startup completes the swap (`recovery/files.rs`), as Kafka's does. In the running
//! process it takes effect with the rename of `.log.swap`; a failure before that is undone. Lookups are excluded only
//! during the renames. A reader that holds a file range keeps reading the old file, and a stale `Segment` opens nothing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::CleanerError;
use super::output::Output;
use crate::error::{IoContext, StorageError};
use crate::log::Log;
use crate::log::recovery::files::{CLEANED_SUFFIX, DELETED_SUFFIX, SWAP_SUFFIX};
use crate::segment::transaction_index::TXN_INDEX_SUFFIX;
use crate::segment::{LOG_SUFFIX, SEGMENT_SUFFIXES, Segment};

impl Log {
    pub(super) fn has_stuck_swap(&self) -> bool {
        self.cleaning.has_stuck_swap.load(Ordering::Acquire)
    }

    /// Replaces the segments in `group` by their finished cleaned copy `output`, unless the log's truncation count has
    /// changed from `truncations`.
    pub(super) fn swap_in(
        &self,
        group: &[Arc<Segment>],
        output: &Output<'_>,
        truncations: u64,
    ) -> Result<(), CleanerError> {
        let disk = self.log_dir.disk();
        let paths = self.lock_paths()?;
        if self.cleaning.truncations.load(Ordering::Acquire) != truncations
            || self.position_in_list(group).is_none()
        {
            return Err(CleanerError::Interrupted);
        }
        self.prepare_for_gaps()?;
        if self.remove_roll_markers()? {
            // Not simulated: a file system that reorders the changes of a directory could keep a marker and the swap.
            disk.sync_dir(&self.dir).context("sync", &self.dir)?;
        }
        let swapped =
            self.stage(output).map_err(CleanerError::from).and_then(|()| self.replace(group, output));
        let renamed_indexes = match swapped {
            Ok(renamed_indexes) => renamed_indexes,
            Err(error) => {
                if self.unstage(output).is_err() {
                    self.cleaning.has_stuck_swap.store(true, Ordering::Release);
                }
                return Err(error);
            }
        };
        drop(paths);
        // Make this segment replacement durable, because a later one may drop the marker or tombstone for records that this
        // one removed.
        // Not simulated: only a file system that reorders the changes of a directory needs that.
        let synced = disk.sync_dir(&self.dir).context("sync", &self.dir);
        for segment in group {
            self.remove_replaced(segment, segment.base_offset == output.base_offset)?;
        }
        self.remove_inner_snapshots(output.base_offset)?;
        if renamed_indexes.is_err() {
            self.cleaning.has_stuck_swap.store(true, Ordering::Release);
            // Rebuild only the transaction index here. Lookups rebuild the offset and time indexes by themselves.
            self.rebuild_transaction_index(&self.segment_for(output.base_offset).0, "its swap failed")?;
        }
        Ok(renamed_indexes.and(synced)?)
    }

    fn position_in_list(&self, group: &[Arc<Segment>]) -> Option<usize> {
        let segments = self.segments.read();
        let first = segments.partition_point(|segment| segment.base_offset < group[0].base_offset);
        // The segments to replace must be followed by another segment, because the active segment is never cleaned.
        let found = segments.get(first..=first + group.len())?;
        found.iter().zip(group).all(|(a, b)| Arc::ptr_eq(a, b)).then_some(first)
    }

    /// Renames one file of a segment by changing its extra suffix, such as `.cleaned` to `.swap`. Returns false if the file
    /// does not exist.
    fn rename_file(
        &self,
        base_offset: i64,
        suffix: &str,
        from: &str,
        to: &str,
    ) -> Result<bool, StorageError> {
        let [from, to] = [from, to].map(|state| self.place(base_offset).path(&format!("{suffix}{state}")));
        match self.log_dir.disk().rename(&from, &to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            other => other.map(|()| true).context("rename", &from),
        }
    }

    fn rename_new(
        &self,
        output: &Output<'_>,
        suffix: &str,
        from: &str,
        to: &str,
    ) -> Result<(), StorageError> {
        match self.rename_file(output.base_offset, suffix, from, to)? {
            true => Ok(()),
            false => Err(self.io_error("swap", output.base_offset, io::ErrorKind::NotFound.into())),
        }
    }

    /// Turns the `.cleaned` files into durable `.swap` files, `.log` last.
    fn stage(&self, output: &Output<'_>) -> Result<(), StorageError> {
        let disk = self.log_dir.disk();
        if !output.suffixes().contains(&TXN_INDEX_SUFFIX) {
            let path = self.place(output.base_offset).path(&format!("{TXN_INDEX_SUFFIX}{CLEANED_SUFFIX}"));
            disk.remove_file(&path).context("remove", &path)?;
        }
        for suffix in output.suffixes().iter().rev() {
            self.rename_new(output, suffix, CLEANED_SUFFIX, SWAP_SUFFIX)?;
        }
        // Not simulated: a file system that reorders the changes of a directory could remove the originals and lose these
        // names.
        disk.sync_dir(&self.dir).context("sync", &self.dir)
    }

    /// Undoes [`Self::stage`] for a cleaned segment. While the `.log.cleaned` file exists, a startup discards the segment's
    /// `.swap` files.
    fn unstage(&self, output: &Output<'_>) -> Result<(), StorageError> {
        if self.has_stuck_swap() {
            // Keep the `.swap` files so that a startup completes the replacement, because the original segments are already
            // incomplete.
            return Ok(());
        }
        for suffix in output.suffixes() {
            self.rename_file(output.base_offset, suffix, SWAP_SUFFIX, CLEANED_SUFFIX)?;
        }
        Ok(())
    }

    /// Puts the cleaned segment in place of the segments in `group`, on disk and in the segment list. The inner result
    /// reports whether its indexes were renamed too.
    fn replace(
        &self,
        group: &[Arc<Segment>],
        output: &Output<'_>,
    ) -> Result<Result<(), StorageError>, CleanerError> {
        let _no_lookups = self.cleaning.files.write();
        let mut writer = self.writer.lock();
        let first =
            self.position_in_list(group).filter(|_| !writer.closed).ok_or(CleanerError::Interrupted)?;
        self.ensure_invariants(&mut writer)?;
        // Of the replaced segments after the first, rename only the `.log` files. Their indexes are then orphans, which a
        // startup removes.
        let originals = || {
            let others = group[1..].iter().map(|segment| (segment.base_offset, LOG_SUFFIX));
            SEGMENT_SUFFIXES.into_iter().map(|suffix| (output.base_offset, suffix)).chain(others)
        };
        let mut renamed = 0;
        let replaced = originals()
            .try_for_each(|(base, suffix)| {
                self.rename_file(base, suffix, "", DELETED_SUFFIX).map(|_| renamed += 1)
            })
            .and_then(|()| self.rename_new(output, LOG_SUFFIX, SWAP_SUFFIX, ""));
        if let Err(error) = replaced {
            for (base, suffix) in originals().take(renamed) {
                if self.rename_file(base, suffix, DELETED_SUFFIX, "").is_err() {
                    self.cleaning.has_stuck_swap.store(true, Ordering::Release);
                }
            }
            return Err(error.into());
        }
        for segment in group {
            segment.end();
            self.aborts.update_entry_count(segment.base_offset, |_| 0);
        }
        self.aborts.update_entry_count(output.base_offset, |_| output.aborted_count());
        let segment = Segment::existing(output.base_offset, output.batches.len(), self.segment_account.add());
        segment.set_max_timestamp(output.largest_timestamp());
        self.segments
            .remove(|segments| segments.splice(first..first + group.len(), [Arc::new(segment)]).collect());
        self.integrity
            .retain_damages(|damage| group.iter().all(|old| old.base_offset != damage.segment_base_offset));
        Ok(output.suffixes()[1..]
            .iter()
            .try_for_each(|suffix| self.rename_new(output, suffix, SWAP_SUFFIX, "")))
    }

    fn remove_replaced(&self, segment: &Segment, is_first: bool) -> Result<(), CleanerError> {
        let disk = self.log_dir.disk();
        for suffix in SEGMENT_SUFFIXES {
            let state = if is_first || suffix == LOG_SUFFIX { DELETED_SUFFIX } else { "" };
            let path = self.place(segment.base_offset).path(&format!("{suffix}{state}"));
            // Keep the old segment file open until the lock is released, because its last close frees its blocks, which
            // takes long.
            let _open = (suffix == LOG_SUFFIX).then(|| disk.open_read(&path));
            let _paths = self.lock_paths()?;
            // Do not remove the files of a merged segment if a truncation has since created a new segment with the same base
            // offset.
            if state.is_empty() && self.segment_for(segment.base_offset).0.base_offset == segment.base_offset
            {
                return Ok(());
            }
            disk.remove_file(&path).context("remove", &path)?;
        }
        Ok(())
    }

    /// Removes the producer snapshots inside the cleaned segment at `base_offset`: nothing else ever would.
    fn remove_inner_snapshots(&self, base_offset: i64) -> Result<(), CleanerError> {
        let _paths = self.lock_paths()?;
        let mut writer = self.writer.lock();
        let next_base =
            self.segments.read().iter().map(|segment| segment.base_offset).find(|base| *base > base_offset);
        let inner = base_offset + 1..next_base.filter(|_| !writer.closed).unwrap_or(base_offset);
        while let Some(offset) = writer.snapshots.iter().copied().find(|offset| inner.contains(offset)) {
            self.remove_snapshot(&mut writer, offset)?;
        }
        Ok(())
    }
}
