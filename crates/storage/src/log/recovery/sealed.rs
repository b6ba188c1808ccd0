//! Checks the sealed segments below the recovery point, whose batches recovery does not verify.

use std::sync::Arc;

use crate::counters::count;
use crate::error::StorageError;
use crate::fs::file_handles::Access;
use crate::log::leader_epoch::LeaderEpochs;
use crate::log::recovery::Loader;
use crate::log::recovery::summarized::Origin;
use crate::segment::scan::Scanner;
use crate::segment::{Find, FindError, LOG_SUFFIX, Segment, SegmentEnd};

impl Loader<'_> {
    /// Checks the first `count` segments. `recovery_point` is `None` after a clean shutdown.
    pub(super) fn check_sealed(
        &self,
        segments: &[Arc<Segment>],
        count: usize,
        recovery_point: Option<i64>,
        epochs: &LeaderEpochs,
        window: &mut [u8],
    ) -> Result<(), StorageError> {
        for index in 0..count {
            if recovery_point == Some(segments[index + 1].base_offset) {
                self.recover_last_sealed(segments, index, epochs, window)?;
            } else if self.is_contiguous() {
                self.check_gap(segments, index, self.find_end(&segments[index], window))?;
            }
        }
        Ok(())
    }

    /// Recovers the segment that ends at the recovery point. Its records are synced, but it may have been
    /// sealed after the last flush, so its length and its indexes may not be.
    fn recover_last_sealed(
        &self,
        segments: &[Arc<Segment>],
        index: usize,
        epochs: &LeaderEpochs,
        window: &mut [u8],
    ) -> Result<(), StorageError> {
        let (segment, recovery_point) = (&segments[index], segments[index + 1].base_offset);
        let mut found = self.find_end(segment, window);
        if !found.as_ref().is_ok_and(|end| end.next_offset <= recovery_point) {
            self.trim_failed_write(segment, recovery_point, window)?;
            found = self.find_end(segment, window);
        }
        let end = found.as_ref().ok().copied();
        if self.is_contiguous() {
            self.check_gap(segments, index, found)?;
        }
        self.complete_indexes(segment)?;
        // A search that has failed can succeed with rebuilt indexes, or once the log is known to be compacted.
        if let Some(end) = end.or_else(|| self.find_end(segment, window).ok()) {
            self.check_epoch(epochs, end.next_offset - 1, end.last_epoch);
        }
        Ok(())
    }

    /// Reports missing records unless `segments[index]` ends where the next segment begins, or was compacted.
    fn check_gap(
        &self,
        segments: &[Arc<Segment>],
        index: usize,
        end: Result<SegmentEnd, FindError>,
    ) -> Result<(), StorageError> {
        let (segment, next) = (&segments[index], &segments[index + 1]);
        let found = match end {
            Ok(end) if end.next_offset == next.base_offset => {
                segment.close_handles();
                return Ok(());
            }
            Ok(end) => format!("it ends at offset {}", end.next_offset),
            Err(FindError::Io(error)) => return Err(self.io("read", segment.base_offset, error)),
            Err(FindError::BadIndex(reason) | FindError::Bad { reason, .. }) => reason,
        };
        if self.allows_gap(segments, index)? {
            return Ok(());
        }
        segment.close_handles();
        self.origin.set(Origin::FilesWithGap);
        count(&self.shared.counters.gaps_found, 1);
        tracing::error!(
            partition = %self.name(),
            path = %self.place(segment.base_offset).path(LOG_SUFFIX).display(),
            next_segment = next.base_offset,
            found,
            "a segment ends before the next one begins: records are missing"
        );
        Ok(())
    }

    /// Removes what follows the batch that ends at `recovery_point`. The log truncated that rest of a failed
    /// write before the crash, but no flush may have made the truncation durable.
    fn trim_failed_write(
        &self,
        segment: &Segment,
        recovery_point: i64,
        window: &mut [u8],
    ) -> Result<(), StorageError> {
        let place = self.place(segment.base_offset);
        let (size, is_contiguous) = (segment.size_bytes(), self.is_contiguous());
        // Bytes that cannot be parsed below the recovery point are corruption, which reads report.
        if let Ok(Find::Found(last)) = segment.find(place, recovery_point - 1, size, is_contiguous, window)
            && last.header.next_offset() == recovery_point
        {
            let failed = |error| self.io("truncate", segment.base_offset, error);
            let (disk, handle) =
                (place.handles.disk(), segment.handle(place, Access::Write).map_err(failed)?);
            let is_whole = Scanner::new(disk, &handle, window, last.position, size).has_valid_crc(&last);
            if is_whole.unwrap_or(false) {
                disk.set_length(handle.file(), handle.path(), last.end()).map_err(failed)?;
                segment.set_size_bytes(last.end());
            }
        }
        Ok(())
    }

    /// Rebuilds the indexes of a sealed segment if they are incomplete.
    fn complete_indexes(&self, segment: &Segment) -> Result<(), StorageError> {
        let (place, size) = (self.place(segment.base_offset), segment.size_bytes());
        let has_largest_timestamp = || -> std::io::Result<bool> {
            let indexed = segment.time_index.last(place)?.map_or(-1, |entry| entry.timestamp);
            Ok(self.largest_timestamp_before(segment, size)?.timestamp == indexed)
        };
        let has_lost_entries = [
            segment.offset_index.0.has_trailing_bytes(place),
            segment.time_index.0.has_trailing_bytes(place),
        ]
        .into_iter()
        .any(|it| it.unwrap_or(true));
        if has_lost_entries
            || !self.indexes_grow(segment, i64::MAX)
            || !has_largest_timestamp().unwrap_or(false)
        {
            count(&self.shared.counters.index_rebuilds, 1);
            let interval = self.options.config.index_interval_bytes;
            // A corrupt batch prevents the rebuild. Reads and the scrub report it.
            if let Err(FindError::Io(error)) =
                segment.rebuild_indexes(place, size, interval, segment.rebuild_count())
            {
                return Err(self.io("index", segment.base_offset, error));
            }
        }
        segment.mark_indexes_unsynced();
        Ok(())
    }
}
