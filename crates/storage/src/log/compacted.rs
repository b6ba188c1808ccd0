//! Recognizes a log that was once compacted when neither its settings nor the cleaner checkpoint say so.
//!
//! The sign is a forward gap inside a segment, between batches with valid CRCs, after which offsets keep increasing.
//! Corrupt base offsets make the following batch go back instead. A gap at the end of a segment proves nothing,
//! because a truncated file has one too.

use std::io;
use std::sync::Arc;

use crate::error::StorageError;
use crate::fs::file_handles::Access;
use crate::log::Log;
use crate::log::recovery::Loader;
use crate::segment::Segment;
use crate::segment::index_file::Place;
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, ScanError, Scanner, StoredBatch};

fn was_compacted(segment: &Segment, place: Place<'_>, next_base: Option<i64>) -> io::Result<bool> {
    let handle = segment.handle(place, Access::Read)?;
    let mut window = [0; LOOKUP_WINDOW_BYTES];
    let mut scanner = Scanner::new(place.handles.disk(), &handle, &mut window, 0, segment.size_bytes());
    match has_valid_gap(&mut scanner, segment.base_offset, next_base) {
        Ok(true) => {
            tracing::warn!(path = %handle.path().display(), "offsets have gaps between valid batches; treating the log as compacted");
            Ok(true)
        }
        Ok(false) | Err(ScanError::Bad { .. }) => Ok(false),
        Err(ScanError::Io(error)) => Err(error),
    }
}

fn has_valid_gap(
    scanner: &mut Scanner<'_>,
    mut expected: i64,
    next_base: Option<i64>,
) -> Result<bool, ScanError> {
    let mut previous = None;
    while let Some(batch) = scanner.next_batch()? {
        if batch.is_v2() && batch.header.base_offset != expected {
            let next = scanner.next_batch()?;
            let following = next.map(|next| next.header.base_offset).or(next_base);
            return Ok(batch.header.base_offset > expected
                && following.is_some_and(|offset| offset > batch.header.last_offset())
                && next_base.is_none_or(|offset| offset > batch.header.last_offset())
                && scanner.has_valid_crc(&batch)?
                && previous.map_or(Ok(true), |previous| scanner.has_valid_crc(&previous))?
                && !next.map_or(Ok(false), |next| ends_backward(scanner, next))?);
        }
        (expected, previous) = (batch.header.next_offset(), Some(batch));
    }
    Ok(false)
}

/// Whether the batches that continue `last` without a gap are followed by an earlier offset. Several of them are misplaced then.
fn ends_backward(scanner: &mut Scanner<'_>, mut last: StoredBatch) -> Result<bool, ScanError> {
    loop {
        match scanner.next_batch() {
            Ok(Some(next)) if next.header.base_offset == last.header.next_offset() => last = next,
            // A torn batch proves nothing.
            Ok(Some(next)) if next.header.base_offset < last.header.next_offset() => {
                return Ok(scanner.has_valid_crc(&last)? && scanner.has_valid_crc(&next)?);
            }
            Ok(_) | Err(ScanError::Bad { .. }) => return Ok(false),
            Err(error) => return Err(error),
        }
    }
}

impl Loader<'_> {
    /// Whether an offset gap in or after `segments[index]` is legitimate. It looks for signs of compaction in that segment,
    /// the next one and the oldest one.
    pub(super) fn allows_gap(&self, segments: &[Arc<Segment>], index: usize) -> Result<bool, StorageError> {
        for index in [index, index + 1].into_iter().chain((index > 0).then_some(0)) {
            if self.is_contiguous()
                && !self.options.synced_appends
                && let Some(segment) = segments.get(index)
            {
                let next_base = segments.get(index + 1).map(|next| next.base_offset);
                let found = was_compacted(segment, self.place(segment.base_offset), next_base);
                if found.map_err(|error| self.io("read", segment.base_offset, error))? {
                    self.treat_as_compacted();
                }
            }
        }
        Ok(!self.is_contiguous())
    }

    /// Whether recovery accepts an offset gap between `segments[index]` and the next segment. It never does before a roll
    /// marker. Otherwise it always does without a recovery point: the segments may come from another broker, and compaction
    /// may have removed just the last records of one.
    pub(super) fn allows_gap_after(
        &self,
        segments: &[Arc<Segment>],
        index: usize,
    ) -> Result<bool, StorageError> {
        if segments.get(index + 1).is_some_and(|next| next.has_roll_marker()) {
            return Ok(false);
        }
        if !self.allows_gap(segments, index)? && self.options.recovery_point < 0 {
            tracing::warn!(partition = %self.name(), "segments have a gap and no recovery point; treating the log as compacted");
            self.treat_as_compacted();
        }
        Ok(!self.is_contiguous())
    }

    /// Accepts offset gaps from now on. The decision is stored at once, because startup may destroy the reason for it: it
    /// truncates the batch that confirmed a gap if that batch is torn, and it writes a recovery point where there was none.
    fn treat_as_compacted(&self) {
        self.compacted.set(true);
        if let Err(error) = self.log_dir.checkpoint_as_compacted(self.name()) {
            tracing::warn!(partition = %self.name(), %error, "cannot write a checkpoint");
        }
    }
}

impl Log {
    /// Whether `segment` may have gaps in its offsets, which is the case if the log is or was compacted.
    pub(super) fn allows_gap(&self, segment: &Segment) -> Result<bool, StorageError> {
        let base = segment.base_offset;
        if self.is_contiguous() && !self.integrity.is_known_uncompacted(base) {
            let found = was_compacted(segment, self.place(base), self.segment_for(base).1);
            if found.map_err(|error| self.io_error("read", base, error))? {
                self.integrity.mark_compacted();
            } else {
                self.integrity.mark_uncompacted(base);
            }
        }
        Ok(!self.is_contiguous())
    }
}
