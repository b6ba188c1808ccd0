//! The background scrub: reads all logs repeatedly, a few bytes at a time, and reports corruption.
//!
//! It verifies the CRC and the offsets of every batch, that no segment ends before the next begins, that each entry of
//! a sealed segment's offset index names a batch, and that its transaction index matches the markers in the log.
//! Indexes are rebuilt; corrupt batches are remembered by their log, so that a read of them is an explicit error. The
//! caller sets the pace by the bytes that it allows per step.
//!
//! A log is read only up to the end that it had when the scrub reached it. Otherwise a log that grows faster than the scrub
//! reads would never be finished.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use crate::counters::count;
use crate::error::StorageError;
use crate::fs::file_handles::Access;
use crate::log::{Damage, Log};
use crate::segment::index_file::Place;
use crate::segment::offset_index::{OFFSET_ENTRY_BYTES, OffsetPosition};
use crate::segment::scan::{SCAN_WINDOW_BYTES, ScanError, Scanner, StoredBatch};
use crate::segment::{LONGEST_WALK_BYTES, Segment};
use crate::topic_partition::TopicPartition;

/// The fixed cost charged for each segment visited, besides its bytes: even a small segment may need file opens and disk
/// seeks.
pub(crate) const VISIT_BYTES: u64 = 64 * 1024;

/// The result of one scrub step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// The number of bytes that this scrub step read.
    pub bytes: u64,
    /// Corrupt batches found in this step, known ones included.
    pub damaged: usize,
    /// Offset gaps between segments found in this step.
    pub gaps: usize,
    /// The number of indexes that this scrub step rebuilt.
    pub rebuilt: usize,
    /// Whether this scrub step reached the end of the last log. The next step then starts again at the first log.
    pub pass_finished: bool,
}

/// The position of the scrub (the background check of stored batches), and its state for the segment that it is reading.
#[derive(Debug, Default)]
struct Cursor {
    /// The log that the scrub is reading. The next one is found by name order, so logs may be created and deleted meanwhile.
    log: Option<TopicPartition>,
    /// The end of the range to check in this log: the base offset and size that its active segment had when checking began.
    end: (i64, u64),
    base_offset: i64,
    /// The segment that the scrub is reading, kept only to compare its address: the cleaner may replace it by another with
    /// the same base offset.
    segment: AssertUnwindSafe<Weak<Segment>>,
    position: u64,
    expected: i64,
    next_slot: u32,
    /// The offset index entry in `next_slot`, once it was read. Many small batches can precede its batch.
    next_entry: Option<[u8; OFFSET_ENTRY_BYTES]>,
    last_entry: u64,
    /// The record offset in the offset index entry that the scrub read last.
    entry_offset: Option<i64>,
    /// The record offset of an offset index entry that points to an earlier batch than the one holding that offset. It is
    /// set until the scrub reaches the batch that holds the offset.
    pending_offset: Option<i64>,
    largest_timestamp: i64,
    is_index_corrupt: bool,
    saw_marker: bool,
    /// How many times the log had been truncated when the scrub recorded the log's end.
    truncations: u64,
    /// Whether the scrub skipped a part of the segment, so that the correct content of the segment's indexes is unknown.
    has_skipped_bytes: bool,
}

impl Cursor {
    /// A cursor before the first segment of `log`, or before the first log for `None`.
    fn before(log: Option<&Arc<Log>>) -> Self {
        let Some(log) = log else { return Cursor::default() };
        let truncations = *log.segments.truncations().read();
        let end =
            log.segments.read().last().map_or((0, 0), |active| (active.base_offset, active.size_bytes()));
        Cursor {
            log: Some(log.topic_partition().clone()),
            end,
            truncations,
            base_offset: i64::MIN,
            ..Cursor::default()
        }
    }
}

/// The scrubber, which checks logs for corruption. One per process is enough. It holds a read buffer of 64 KiB.
#[derive(Debug)]
pub struct Scrubber {
    window: Box<[u8]>,
    cursor: Cursor,
}

impl Default for Scrubber {
    fn default() -> Self {
        Self::new()
    }
}

impl Scrubber {
    /// Creates a scrubber that starts checking for corruption at the first log.
    pub fn new() -> Self {
        Self { window: vec![0; SCAN_WINDOW_BYTES].into_boxed_slice(), cursor: Cursor::default() }
    }

    /// The partition whose log the scrub is reading.
    pub(crate) fn current_log(&self) -> Option<&TopicPartition> {
        self.cursor.log.as_ref()
    }

    /// As [`Self::step`], over logs sorted by their names.
    ///
    /// # Errors
    /// As [`Self::step`].
    pub fn step_over(&mut self, logs: &[Arc<Log>], mut max_bytes: u64) -> Result<ScrubReport, StorageError> {
        let mut report = ScrubReport::default();
        let first = logs.partition_point(|log| Some(log.topic_partition()) < self.cursor.log.as_ref());
        let mut rest = &logs[first..];
        while let [log, behind @ ..] = rest
            && report.bytes < max_bytes
        {
            if self.cursor.log.as_ref() != Some(log.topic_partition()) {
                self.cursor = Cursor::before(Some(log));
            }
            let is_done =
                if log.log_dir().is_hung() { Ok(true) } else { self.scrub_log(log, max_bytes, &mut report) };
            if !matches!(is_done, Ok(false)) {
                self.cursor = Cursor::before(behind.first());
                rest = behind;
            }
            is_done?;
            max_bytes = max_bytes.saturating_sub(VISIT_BYTES);
        }
        if rest.is_empty() {
            self.cursor = Cursor::default();
            report.pass_finished = true;
        }
        Ok(report)
    }

    /// Checks the next part of `log` for corruption. Returns true when nothing of the log is left to check in this pass.
    fn scrub_log(
        &mut self,
        log: &Log,
        max_bytes: u64,
        report: &mut ScrubReport,
    ) -> Result<bool, StorageError> {
        let truncations = log.segments.truncations().read();
        if *truncations != self.cursor.truncations {
            // After a truncation the scrub's position may be in the middle of a newer batch, so skip this log until the next
            // pass.
            return Ok(true);
        }
        // Retention runs on another thread, and the indexes that it has removed would look corrupt.
        let _no_removal = log.lifecycle.lock_removal();
        if log.lifecycle.is_out_of_service() {
            // The log was deleted or moved to another directory since it was listed, so its paths are no longer its own.
            return Ok(true);
        }
        let _no_swap = log.pin_files();
        let segments: Vec<Arc<Segment>> = {
            let all = log.segments.read();
            let at = all.partition_point(|segment| segment.base_offset < self.cursor.base_offset);
            all[at..]
                .iter()
                .take(2)
                .filter(|segment| segment.base_offset <= self.cursor.end.0)
                .cloned()
                .collect()
        };
        let Some(segment) = segments.first() else { return Ok(true) };
        if self.cursor.segment.as_ptr() != Arc::as_ptr(segment) {
            self.enter(segment);
        }
        let next = segments.get(1).map(|next| next.base_offset);
        let done = self.scrub_segment(log, segment, next.is_some(), max_bytes, report)?;
        if !done {
            return Ok(false);
        }
        if let Some(next_base) = next {
            self.finish_segment(log, segment, next_base, report)?;
        }
        self.check_transactions(log, segment, report)?;
        match segments.get(1) {
            Some(next) => {
                self.enter(next);
                Ok(false)
            }
            None => Ok(true),
        }
    }

    fn enter(&mut self, segment: &Arc<Segment>) {
        self.cursor = Cursor {
            log: self.cursor.log.take(),
            end: self.cursor.end,
            truncations: self.cursor.truncations,
            base_offset: segment.base_offset,
            segment: AssertUnwindSafe(Arc::downgrade(segment)),
            expected: segment.base_offset,
            largest_timestamp: -1,
            ..Cursor::default()
        };
    }

    fn scrub_segment(
        &mut self,
        log: &Log,
        segment: &Segment,
        is_sealed: bool,
        max_bytes: u64,
        report: &mut ScrubReport,
    ) -> Result<bool, StorageError> {
        let place = log.place(segment.base_offset);
        let size = segment.size_bytes();
        if self.cursor.position >= size {
            return Ok(true);
        }
        let failed = |error: std::io::Error| log.io_error("read", segment.base_offset, error);
        let handle = segment.handle(place, Access::Read).map_err(failed)?;
        let disk = place.handles.disk();
        let mut scanner = Scanner::new(disk, &handle, &mut self.window, self.cursor.position, size);
        let longest_walk = LONGEST_WALK_BYTES.max(u64::from(log.config.read().index_interval_bytes) * 2);
        loop {
            if (segment.base_offset, self.cursor.position) >= self.cursor.end {
                return Ok(true);
            }
            if report.bytes >= max_bytes {
                return Ok(false);
            }
            let batch = match scanner.next_batch() {
                Ok(Some(batch)) => batch,
                Ok(None) => return Ok(true),
                Err(ScanError::Io(error)) => return Err(failed(error)),
                Err(ScanError::Bad { position, reason }) => {
                    report.damaged += 1;
                    // Stop scanning if retention or truncation has shortened the segment meanwhile.
                    if segment.size_bytes() < size {
                        return Ok(true);
                    }
                    let resume = segment.indexed_batch_after(place, position, size).map_err(failed)?;
                    let end_offset = resume.map_or(i64::MAX, |batch| batch.header.base_offset);
                    log.record_corruption(Damage {
                        segment_base_offset: segment.base_offset,
                        position,
                        first_offset: self.cursor.expected,
                        end_offset,
                        reason,
                    });
                    let Some(batch) = resume else {
                        self.cursor.has_skipped_bytes = true;
                        self.cursor.position = size;
                        return Ok(true);
                    };
                    self.cursor.has_skipped_bytes = true;
                    report.bytes += batch.position - position;
                    self.cursor.position = batch.position;
                    self.cursor.expected = batch.header.base_offset;
                    return Ok(false);
                }
            };
            report.bytes += batch.size_bytes;
            let header = &batch.header;
            if let Some(reason) = log.fault_of(segment, &mut scanner, &batch, self.cursor.expected, true)? {
                report.damaged += 1;
                log.record_corruption(Damage {
                    segment_base_offset: segment.base_offset,
                    position: batch.position,
                    first_offset: self.cursor.expected.min(header.base_offset),
                    end_offset: header.next_offset(),
                    reason,
                });
            }
            self.cursor.largest_timestamp = self.cursor.largest_timestamp.max(header.max_timestamp);
            self.cursor.saw_marker |= header.is_control() && header.has_producer_id();
            self.cursor.expected = header.next_offset();
            self.cursor.position = batch.end();
            if is_sealed && !self.cursor.is_index_corrupt {
                check_entry(place, segment, &batch, longest_walk, &mut self.cursor);
            }
        }
    }

    /// The checks that are possible only at the end of a sealed segment.
    fn finish_segment(
        &mut self,
        log: &Log,
        segment: &Segment,
        next_base: i64,
        report: &mut ScrubReport,
    ) -> Result<(), StorageError> {
        let place = log.place(segment.base_offset);
        if log.is_contiguous() && self.cursor.expected != next_base && segment.size_bytes() > 0 {
            report.gaps += 1;
            let _noted = log.gap(segment, self.cursor.expected, next_base);
        }
        let index = &segment.offset_index.0;
        let left_over = self.cursor.pending_offset.is_some()
            || index.entries(place).map_or(true, |entries| entries > self.cursor.next_slot)
            || index.has_trailing_bytes(place).unwrap_or(true)
            || segment.time_index.0.has_trailing_bytes(place).unwrap_or(true);
        let last_timestamp =
            segment.time_index.last(place).map(|last| last.map_or(-1, |last| last.timestamp));
        let time_is_bad = last_timestamp.map_or(true, |last| last != self.cursor.largest_timestamp);
        if !self.cursor.has_skipped_bytes
            && (self.cursor.is_index_corrupt || left_over || time_is_bad)
            && log.rebuild_sealed_index(segment)?
        {
            report.rebuilt += 1;
        }
        Ok(())
    }

    /// Checks that the segment's transaction index matches the transaction markers that the scrub has read.
    fn check_transactions(
        &self,
        log: &Log,
        segment: &Segment,
        report: &mut ScrubReport,
    ) -> Result<(), StorageError> {
        let base_offset = segment.base_offset;
        if self.cursor.saw_marker || log.aborts.next_indexed(base_offset) == Some(base_offset) {
            // A compacted log may have lost the batches that its index was derived from, so only readers check it.
            let compares = log.cleaner_checkpoint().is_none();
            report.rebuilt +=
                usize::from(log.check_transaction_index(segment, self.cursor.expected, compares)?);
        }
        Ok(())
    }
}

/// Checks the segment's next offset index entry against the batch that the scrub has just read.
fn check_entry(
    place: Place<'_>,
    segment: &Segment,
    batch: &StoredBatch,
    longest_walk: u64,
    cursor: &mut Cursor,
) {
    let last = batch.header.last_offset();
    match cursor.pending_offset {
        Some(pending) if last == pending => cursor.pending_offset = None,
        Some(pending) if last > pending => cursor.is_index_corrupt = true,
        _ => {}
    }
    let next_entry = match cursor.next_entry.take() {
        None => segment.offset_index.0.entry(place, cursor.next_slot),
        known => Ok(known),
    };
    match next_entry {
        Ok(None) => {}
        Ok(Some(bytes)) => {
            let entry = OffsetPosition::decode(&bytes, segment.base_offset);
            let position = u64::from(entry.position);
            let grows = cursor.entry_offset.is_none_or(|before| before < entry.offset);
            if position == batch.position && entry.offset >= last && grows && cursor.pending_offset.is_none()
            {
                cursor.entry_offset = Some(entry.offset);
                cursor.pending_offset = Some(entry.offset).filter(|offset| *offset > last);
                cursor.next_slot += 1;
                cursor.last_entry = position;
            } else if position <= batch.position {
                cursor.is_index_corrupt = true;
            } else {
                cursor.next_entry = Some(bytes);
            }
        }
        Err(_) => cursor.is_index_corrupt = true,
    }
    if batch.position - cursor.last_entry > longest_walk {
        // The offset index lacks entries here. No lookup fails because of that, but each one scans too far.
        cursor.is_index_corrupt = true;
    }
}

impl Log {
    /// Rebuilds the indexes of a sealed segment. Returns false if corruption in the log prevents that.
    pub(crate) fn rebuild_sealed_index(&self, segment: &Segment) -> Result<bool, StorageError> {
        let place = self.place(segment.base_offset);
        let interval = self.config.read().index_interval_bytes;
        tracing::warn!(
            partition = %self.topic_partition,
            segment = segment.base_offset,
            "an index does not match its segment, rebuilding it from the log"
        );
        count(&self.shared.counters.index_rebuilds, 1);
        match segment.rebuild_indexes(place, segment.size_bytes(), interval, segment.rebuild_count()) {
            Ok(()) => Ok(true),
            Err(crate::segment::FindError::Io(error)) => {
                Err(self.io_error("index", segment.base_offset, error))
            }
            Err(_) => Ok(false),
        }
    }
}
