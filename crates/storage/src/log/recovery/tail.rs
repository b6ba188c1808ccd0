//! Verifies what a crash may have interrupted: the log from the recovery point to its end.

use std::sync::Arc;

use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES};

use crate::counters::count;
use crate::error::StorageError;
use crate::fs::file_handles::{Access, FileHandle};
use crate::fs::reserve::{ReserveGuard, is_out_of_space};
use crate::log::Damage;
use crate::log::leader_epoch::LeaderEpochs;
use crate::log::recovery::Loader;
use crate::log::recovery::files;
use crate::segment::offset_index::OffsetPosition;
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, ScanError, Scanner, StoredBatch};
use crate::segment::time_index::TimestampOffset;
use crate::segment::{Find, FindError, IndexBuilder, LOG_SUFFIX, Segment};

/// The result of recovering one segment.
struct Checked {
    next_offset: i64,
    index: IndexBuilder,
    was_cut: bool,
}

impl Loader<'_> {
    /// Reads everything from the recovery point on and truncates the log at the first invalid batch.
    pub(crate) fn check_tail(
        &self,
        segments: &mut Vec<Arc<Segment>>,
        flushed: usize,
        recovery_point: i64,
        epochs: &mut LeaderEpochs,
        damages: &mut Vec<Damage>,
        window: &mut [u8],
    ) -> Result<(i64, IndexBuilder), StorageError> {
        let mut end = (segments.get(flushed).map_or(0, |segment| segment.base_offset), IndexBuilder::new());
        let mut index = flushed;
        let mut pending =
            self.log_dir.recovery_backlog().add_segments(segments.len().saturating_sub(flushed));
        while let Some(segment) = segments.get(index).cloned() {
            let is_first = index == flushed;
            let broken = !is_first
                && (segment.base_offset < end.0
                    || (segment.base_offset > end.0 && !self.allows_gap_after(segments, index - 1)?));
            if broken {
                tracing::warn!(
                    partition = %self.name(),
                    segment = segment.base_offset,
                    expected = end.0,
                    "a segment does not begin where the previous one ends; truncating the log there"
                );
                break;
            }
            if segment.base_offset > end.0 && self.unverified_gap.get().is_none() {
                self.unverified_gap.set(Some(end.0));
            }
            let from = if is_first && recovery_point > segment.base_offset {
                self.recovery_start(&segment, recovery_point)?
            } else {
                None
            };
            let checked =
                self.check_segment((segments, index), from, recovery_point, epochs, damages, window)?;
            if checked.was_cut
                && self.options.synced_appends
                && segments.get(index + 1).is_some_and(|next| next.size_bytes() > 0)
            {
                return Err(StorageError::CorruptFile {
                    path: self.place(segment.base_offset).path(LOG_SUFFIX),
                    reason: format!(
                        "it ends before offset {}, but another segment follows",
                        checked.next_offset
                    ),
                });
            }
            end = (checked.next_offset, checked.index);
            index += 1;
            pending.finish_one();
            // A sealed segment's time index must end with the segment's largest timestamp.
            if index < segments.len() && !checked.was_cut {
                segment
                    .time_index
                    .maybe_append(self.place(segment.base_offset), end.1.largest)
                    .and_then(|_| segment.time_index.0.flush_tail(self.place(segment.base_offset)))
                    .map_err(|error| self.io("index", segment.base_offset, error))?;
                segment.set_max_timestamp(end.1.largest);
            }
            if checked.was_cut {
                break;
            }
        }
        for segment in segments.split_off(index) {
            tracing::warn!(
                partition = %self.name(),
                segment = segment.base_offset,
                size_bytes = segment.size_bytes(),
                "setting aside a segment after the end of the log"
            );
            segment.close_handles();
            count(&self.shared.counters.truncated_bytes, segment.size_bytes());
            files::set_aside(self.shared.handles.disk(), self.place(segment.base_offset))?;
        }
        Ok(end)
    }

    /// The byte position in the segment of the batch at the recovery point, if the index entries before it can be kept.
    /// `None` means that recovery must read the segment from its beginning.
    fn recovery_start(&self, segment: &Segment, recovery_point: i64) -> Result<Option<u64>, StorageError> {
        let place = self.place(segment.base_offset);
        let mut window = [0; LOOKUP_WINDOW_BYTES];
        let size = segment.size_bytes();
        if size == 0 || !self.indexes_grow(segment, recovery_point) {
            return Ok(None);
        }
        match segment.find(place, recovery_point, size, self.is_contiguous(), &mut window) {
            Ok(Find::Found(batch)) if batch.header.base_offset == recovery_point => Ok(Some(batch.position)),
            Ok(Find::PastEnd { next_offset }) if next_offset == recovery_point => Ok(Some(size)),
            Ok(_) | Err(FindError::BadIndex(_)) => Ok(None),
            // The search hit an invalid batch. The indexes can still be kept if it is a torn batch exactly at the recovery
            // point.
            Err(FindError::Bad { position, .. }) => {
                match segment.find_end(place, position, self.is_contiguous(), &mut window) {
                    Ok(end) if end.next_offset == recovery_point => Ok(Some(position)),
                    _ => Ok(None),
                }
            }
            Err(FindError::Io(error)) => Err(self.io("read", segment.base_offset, error)),
        }
    }

    /// Whether the entries of the segment's offset index and time index increase, which a binary search needs. Those from
    /// the offset `until` on may point beyond the segment.
    pub(super) fn indexes_grow(&self, segment: &Segment, until: i64) -> bool {
        let place = self.place(segment.base_offset);
        let base = segment.base_offset;
        let mut last = OffsetPosition { offset: base - 1, position: 0 };
        let mut offsets_grow = true;
        let size = segment.size_bytes();
        let walked = segment.offset_index.0.for_each(place, |_, bytes| {
            let entry = OffsetPosition::decode(bytes, base);
            offsets_grow = entry.offset > last.offset
                && entry.position > last.position
                && (u64::from(entry.position) < size || entry.offset >= until);
            last = entry;
            offsets_grow
        });
        let mut last = TimestampOffset { timestamp: -1, offset: base - 1 };
        let mut times_grow = true;
        let walked_times = segment.time_index.0.for_each(place, |_, bytes| {
            let entry = TimestampOffset::decode(bytes, base);
            times_grow = entry.timestamp > last.timestamp && entry.offset > last.offset;
            last = entry;
            times_grow
        });
        walked.is_ok() && walked_times.is_ok() && offsets_grow && times_grow
    }

    /// Searches after a corrupt range for a batch of this log: one with later offsets and a valid CRC. Returns its position
    /// and base offset.
    fn valid_batch_after(
        &self,
        handle: &FileHandle,
        window: &mut [u8],
        position: u64,
        size: u64,
        expected: i64,
    ) -> Result<Option<(u64, i64)>, StorageError> {
        let disk = self.shared.handles.disk();
        let failed = |source| StorageError::Io { action: "read", path: handle.path().to_path_buf(), source };
        let mut small = [0; LOOKUP_WINDOW_BYTES];
        let legacy =
            Scanner::new(disk, handle, window, position, size).skip_legacy_message().map_err(failed)?;
        if let Some(next) = legacy.filter(|next| next.header.base_offset >= expected) {
            return Ok(Some((next.position, next.header.base_offset)));
        }
        let mut start = position + 1;
        while start + HEADER_SIZE_BYTES as u64 <= size {
            let length = disk.read_at(handle.file(), handle.path(), window, start).map_err(failed)?;
            let bytes = window.get(..length).unwrap_or_default();
            if length < HEADER_SIZE_BYTES {
                break;
            }
            for (at, head) in (start..).zip(bytes.windows(HEADER_SIZE_BYTES)) {
                let Some(Ok(header)) = BatchHeader::parse_prefix(head) else { continue };
                let follows =
                    (expected..expected.saturating_add(i64::from(i32::MAX))).contains(&header.base_offset);
                if !follows || header.size_bytes() as u64 > size - at {
                    continue;
                }
                let mut scanner = Scanner::new(disk, handle, &mut small, at, size);
                if let Ok(Some(batch)) = scanner.next_batch()
                    && batch.is_v2()
                    && scanner.has_valid_crc(&batch).unwrap_or(false)
                {
                    return Ok(Some((at, header.base_offset)));
                }
            }
            start += (length - HEADER_SIZE_BYTES + 1) as u64;
        }
        Ok(None)
    }

    /// Finds the largest timestamp in the first `end` bytes of `segment`. The active segment's time index is not synced with
    /// the log and may have lost entries, so the batch headers after its last entry are read.
    pub(super) fn largest_timestamp_before(
        &self,
        segment: &Segment,
        end: u64,
    ) -> std::io::Result<TimestampOffset> {
        // Use a small read buffer, so that the records between the batch headers are not read.
        let window = &mut [0; LOOKUP_WINDOW_BYTES];
        let place = self.place(segment.base_offset);
        let mut largest =
            segment.time_index.last(place)?.unwrap_or(TimestampOffset { timestamp: -1, offset: -1 });
        let start =
            segment.offset_index.lookup(place, largest.offset)?.map_or(0, |entry| u64::from(entry.position));
        let (disk, handle) = (place.handles.disk(), segment.handle(place, Access::Read)?);
        let mut scanner = Scanner::new(disk, &handle, window, start, end);
        loop {
            match scanner.next_batch() {
                Ok(Some(StoredBatch { header, .. })) if header.max_timestamp > largest.timestamp => {
                    largest =
                        TimestampOffset { timestamp: header.max_timestamp, offset: header.last_offset() };
                }
                Ok(Some(_)) => {}
                Ok(None) => return Ok(largest),
                Err(ScanError::Io(error)) => return Err(error),
                Err(ScanError::Bad { position, .. }) => {
                    let Some(next) = segment.indexed_batch_after(place, position, end)? else {
                        return Ok(largest);
                    };
                    scanner = Scanner::new(disk, &handle, window, next.position, end);
                }
            }
        }
    }

    /// Returns the next batch of a segment or the reason why it is invalid, or `None` at the end.
    fn next_valid_batch(
        &self,
        scanner: &mut Scanner<'_>,
        base: i64,
        expected: i64,
        allows_gap: impl Fn() -> Result<bool, StorageError>,
    ) -> Result<Option<Result<StoredBatch, String>>, StorageError> {
        let batch = match scanner.next_batch() {
            Ok(Some(batch)) => batch,
            Ok(None) => return Ok(None),
            Err(ScanError::Io(error)) => return Err(self.io("read", base, error)),
            Err(ScanError::Bad { reason, .. }) => return Ok(Some(Err(reason))),
        };
        let (first, last) = (batch.header.base_offset, batch.header.last_offset());
        let fault = if batch.is_v2() && (first < expected || (first > expected && !allows_gap()?)) {
            format!("expected offset {expected}, found {first}")
        } else if last < expected {
            format!("offsets decrease from {expected} to {last}")
        } else if last - base > i64::from(i32::MAX) {
            format!("offset {last} is too far from the segment's base {base}")
        } else {
            match scanner.has_valid_crc(&batch) {
                Ok(true) => return Ok(Some(Ok(batch))),
                Ok(false) => "its CRC is wrong".to_owned(),
                Err(ScanError::Io(error)) => return Err(self.io("read", base, error)),
                Err(ScanError::Bad { reason, .. }) => reason,
            }
        };
        Ok(Some(Err(fault)))
    }

    /// Reads a segment from `from` on, rebuilds its indexes from there and truncates it at the first invalid batch. Data that
    /// was flushed before the crash is never truncated: corruption below the recovery point is skipped and recorded.
    fn check_segment(
        &self,
        (segments, current): (&[Arc<Segment>], usize),
        from: Option<u64>,
        recovery_point: i64,
        epochs: &mut LeaderEpochs,
        damages: &mut Vec<Damage>,
        window: &mut [u8],
    ) -> Result<Checked, StorageError> {
        let segment = &*segments[current];
        let place = self.place(segment.base_offset);
        let base = segment.base_offset;
        let disk = self.shared.handles.disk();
        let size = segment.size_bytes();
        let failed = |error: std::io::Error| self.io("index", base, error);
        let start = from.unwrap_or(0);
        // A scan that starts inside the segment starts at the recovery point.
        let mut expected = if start > 0 { recovery_point } else { base };
        let mut index = self.rewind_indexes(segment, start, recovery_point, epochs)?;
        let handle = segment.handle(place, Access::Read).map_err(|error| self.io("open", base, error))?;
        let mut scanner = Scanner::new(disk, &handle, window, start, size);
        let interval = self.options.config.index_interval_bytes;
        let mut valid_end = start;
        let bad = loop {
            let reason = match self
                .next_valid_batch(&mut scanner, base, expected, || self.allows_gap(segments, current))?
            {
                None => break None,
                Some(Ok(batch)) => {
                    let header = &batch.header;
                    self.recover_epoch(epochs, header, recovery_point);
                    index
                        .add(segment, place, header, batch.position, batch.size_bytes, interval)
                        .map_err(failed)?;
                    expected = header.next_offset();
                    valid_end = batch.end();
                    continue;
                }
                Some(Err(reason)) => reason,
            };
            if expected >= recovery_point {
                break Some(reason);
            }
            let behind = self.valid_batch_after(&handle, window, valid_end, size, expected)?;
            let Some((at, next)) = behind.filter(|(_, next)| *next <= recovery_point) else {
                break Some(reason);
            };
            let damage = Damage {
                segment_base_offset: base,
                position: valid_end,
                first_offset: expected,
                end_offset: next,
                reason,
            };
            damage.note(damages, self.name(), &self.shared.counters);
            // Force an index entry for the batch after the corrupt range. Otherwise no lookup could reach it.
            index.bytes_since_entry = u64::from(interval) + 1;
            (valid_end, expected) = (at, next);
            scanner = Scanner::new(disk, &handle, window, at, size);
        };
        count(&self.shared.counters.recovery_bytes, size - start);
        if let Some(reason) = &bad {
            self.truncate_segment(segment, &handle, valid_end, expected, reason, window)?;
        }
        // The active segment can keep its last index entries in memory. Writing a block for each index of each log could
        // exceed the reserved disk space.
        let is_active = bad.is_some() || current + 1 == segments.len();
        let _no_reserve = is_active.then(ReserveGuard::none);
        for flushed in [segment.offset_index.0.flush_tail(place), segment.time_index.0.flush_tail(place)] {
            match flushed {
                Err(error) if is_active && is_out_of_space(&error) => {}
                flushed => flushed.map_err(failed)?,
            }
        }
        Ok(Checked { next_offset: expected, index, was_cut: bad.is_some() })
    }

    /// Removes a segment's index entries from byte `start` on, and returns the state from which indexing
    /// continues. `start` is 0 or the position of the recovery point.
    fn rewind_indexes(
        &self,
        segment: &Segment,
        start: u64,
        recovery_point: i64,
        epochs: &LeaderEpochs,
    ) -> Result<IndexBuilder, StorageError> {
        let place = self.place(segment.base_offset);
        let base = segment.base_offset;
        let failed = |error: std::io::Error| self.io("index", base, error);
        let mut index = IndexBuilder::new();
        segment.mark_indexes_unsynced();
        if start == 0 {
            segment.offset_index.0.truncate(place, 0).map_err(failed)?;
            segment.time_index.0.truncate(place, 0).map_err(failed)?;
            return Ok(index);
        }
        segment.offset_index.truncate_to_position(place, start).map_err(failed)?;
        let mut small = [0; LOOKUP_WINDOW_BYTES];
        match segment.find_end(place, start, self.is_contiguous(), &mut small) {
            Ok(end) => {
                self.check_epoch(epochs, end.next_offset - 1, end.last_epoch);
                index.largest = end.largest;
            }
            Err(FindError::Io(error)) => return Err(self.io("read", base, error)),
            // Only warn about corruption below the recovery point, because the batches after that point can still be
            // recovered.
            Err(FindError::BadIndex(reason) | FindError::Bad { reason, .. }) => {
                tracing::warn!(partition = %self.name(), segment = base, reason, "corruption below the recovery point");
            }
        }
        segment.time_index.truncate_to_offset(place, recovery_point).map_err(failed)?;
        let largest = self.largest_timestamp_before(segment, start).map_err(failed)?;
        if largest.timestamp >= index.largest.timestamp {
            index.largest = largest;
        }
        let last = segment.offset_index.lookup(place, i64::MAX).map_err(failed)?;
        index.bytes_since_entry = start - last.map_or(0, |entry| u64::from(entry.position));
        Ok(index)
    }

    /// Updates the leader epochs for a valid batch.
    fn recover_epoch(&self, epochs: &mut LeaderEpochs, header: &BatchHeader, recovery_point: i64) {
        let epoch = header.partition_leader_epoch;
        if header.base_offset < recovery_point {
            self.check_epoch(epochs, header.base_offset, epoch);
        }
        // The checkpoint may be from before a truncation, or begin at a log start offset that was not
        // stored, so unflushed batches override it.
        let is_contradicted = header.base_offset >= recovery_point
            && [header.base_offset, header.last_offset()]
                .iter()
                .any(|it| epochs.epoch_for_offset(*it) != Some(epoch));
        if is_contradicted && epoch >= 0 {
            // A truncated epoch can also begin in the gap that compaction has left before this batch.
            let later =
                epochs.entries().iter().find(|it| it.start_offset >= recovery_point && it.epoch > epoch);
            let later_start = later.map_or(i64::MAX, |it| it.start_offset);
            epochs.truncate_from_end(header.base_offset.min(later_start));
        }
        if epoch >= 0 && epochs.latest().is_none_or(|latest| epoch > latest.epoch) {
            epochs.assign(epoch, header.base_offset);
        }
    }

    /// Truncates a segment at its first invalid batch, which is at byte `valid_end` and should have the offset
    /// `expected`. With `synced_appends`, it fails instead if a valid batch follows.
    fn truncate_segment(
        &self,
        segment: &Segment,
        handle: &FileHandle,
        valid_end: u64,
        expected: i64,
        reason: &str,
        window: &mut [u8],
    ) -> Result<(), StorageError> {
        let place = self.place(segment.base_offset);
        let base = segment.base_offset;
        let disk = self.shared.handles.disk();
        let size = segment.size_bytes();
        if self.options.synced_appends
            && let Some((at, _)) = self.valid_batch_after(handle, window, valid_end, size, expected)?
        {
            let path = place.path(LOG_SUFFIX);
            return Err(StorageError::CorruptFile {
                reason: format!(
                    "no complete batch begins at byte {valid_end} ({reason}), but one follows at byte {at}, \
                     so this is not a partial write from a crash. Restore the file, or discard the rest by \
                     truncating it to {valid_end} bytes (truncate -s {valid_end})"
                ),
                path,
            });
        }
        count(&self.shared.counters.truncated_bytes, size - valid_end);
        tracing::warn!(
            partition = %self.name(),
            segment = base,
            position = valid_end,
            size_bytes = size,
            next_offset = expected,
            reason,
            "truncating the log at the first invalid batch"
        );
        let handle = segment.handle(place, Access::Write).map_err(|error| self.io("open", base, error))?;
        // Not simulated: a file system that stores later writes before this truncation would join old batches to them.
        disk.set_length(handle.file(), handle.path(), valid_end)
            .and_then(|()| disk.sync_data(handle.file(), handle.path()))
            .map_err(|error| self.io("truncate", base, error))?;
        segment.set_size_bytes(valid_end);
        Ok(())
    }
}
