//! Checks the CRCs and offsets of the batches that a consumer gets from the disk, because most clients do not.
//!
//! Batches that have stayed in the page cache since they were appended or checked are not read ([`Unchecked`]).
//!
//! [`Unchecked`]: crate::fs::unchecked::Unchecked

use std::ops::Range;

use crate::error::StorageError;
use crate::fs::disk::Disk;
use crate::fs::file_handles::FileHandle;
use crate::fs::no_wait;
use crate::log::read::{FileRange, Isolation, LogRead};
use crate::log::{Damage, Log};
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, ScanError, Scanner, StoredBatch};
use crate::segment::{LOG_SUFFIX, Segment};

/// A read ends with the batch that takes its check beyond this size, so that it holds the disk only briefly.
const MAX_CHECKED_BYTES: u64 = 16 << 20;
/// A lookup that must not wait checks cached batches up to this size itself, so that a hung disk does not stop their readers.
const MAX_INLINE_BYTES: u32 = 4 << 20;
/// The buffer of [`check_ahead`], which is on the stack.
const AHEAD_WINDOW_BYTES: usize = 32 << 10;

/// What a check of batches needs from its caller.
pub trait CheckResources {
    /// Calls `check` with a buffer for reading, which may be empty.
    fn with_window<T>(&self, check: impl FnOnce(&mut [u8]) -> T) -> T;

    /// Announces that `range` is read next, and may wait for the disk. Returns how many of its bytes need no further call.
    fn load(&self, range: &FileRange) -> u64;
}

/// If a consumer's check of `file` has ended within `loaded`, continues it there, so that the consumer's next reads need none. It stops
/// before a fault or a gap in the offsets, and leaves those to the reads.
pub fn check_ahead(disk: &Disk, file: &FileHandle, loaded: Range<u64>) {
    let Some((start, mut expected)) = file.unchecked.next().filter(|(it, _)| loaded.contains(it)) else {
        return;
    };
    let mut window = [0; AHEAD_WINDOW_BYTES];
    let mut scanner = Scanner::new(disk, file, &mut window, start, loaded.end).checking();
    while let Ok(Some(batch)) = scanner.next_batch()
        && batch.header.base_offset == expected
        && scanner.has_valid_crc(&batch).unwrap_or(false)
    {
        expected = batch.header.next_offset();
        file.unchecked.passed(start..batch.end(), expected);
    }
}

impl Log {
    /// [`Self::read`] for a consumer. The records end before the first corrupt batch that has come from the disk, and after the
    /// marker of the `max_aborted`-th aborted transaction.
    ///
    /// # Errors
    /// As [`Self::read`]; [`StorageError::CorruptBatch`] if the first batch is corrupt.
    pub fn read_checked(
        &self,
        offset: i64,
        (max_bytes, min_one_batch): (u32, bool),
        (isolation, max_aborted): (Isolation, usize),
        resources: &impl CheckResources,
    ) -> Result<LogRead, StorageError> {
        self.retry_on_removal(|| {
            let mut read = self.read_once(offset, max_bytes, min_one_batch, isolation, max_aborted)?;
            let Some(range) = &mut read.range else { return Ok(read) };
            if self.recent.lock().is_fresh(offset) {
                return Ok(read);
            }
            range.file.note_if_uncached(range.position, range.length.into());
            if range.file.unchecked.overlaps(range.position..range.position + u64::from(range.length)) {
                // The batch's own offset may be corrupt, and the requested one may be in a gap of an earlier segment.
                let (requested, found) = (self.segment_for(offset).0, self.segment_for(read.base_offset).0);
                let is_in_requested =
                    || self.place(requested.base_offset).path(LOG_SUFFIX) == range.file.path();
                let segment = if requested.base_offset != found.base_offset && is_in_requested() {
                    requested
                } else {
                    found
                };
                if offset < self.local_start_offset() {
                    return Err(self.out_of_range(offset));
                }
                if no_wait::is_on()
                    && (range.length > MAX_INLINE_BYTES
                        || !range.file.is_cached(range.position, range.length.into()))
                {
                    self.may_block(&segment)?;
                }
                let intact_bytes = resources.with_window(|window| {
                    let mut small = [0; LOOKUP_WINDOW_BYTES];
                    let window = if window.len() < small.len() { &mut small } else { window };
                    let used = window.len().min((range.length as usize).max(LOOKUP_WINDOW_BYTES));
                    self.intact_bytes(&segment, range, read.base_offset, &mut window[..used], resources)
                })?;
                read.withheld_bytes += range.length - intact_bytes;
                range.length = intact_bytes;
            }
            Ok(read)
        })
    }

    /// How many bytes at the start of `range` may be sent. Its first batch has `base_offset`.
    fn intact_bytes(
        &self,
        segment: &Segment,
        range: &FileRange,
        base_offset: i64,
        window: &mut [u8],
        resources: &impl CheckResources,
    ) -> Result<u32, StorageError> {
        let (file, start, end) = (&range.file, range.position, range.position + u64::from(range.length));
        let disk = self.shared.handles.disk();
        let mut scanner = Scanner::new(disk, file, window, start, segment.size_bytes()).checking();
        let segment_end = self
            .segment_for(segment.base_offset)
            .1
            .unwrap_or(i64::MAX)
            .min(self.offsets.written_end().max(self.log_end_offset().get()));
        let mut loaded = if no_wait::is_on() { end } else { start };
        let mut load_to = |position: u64| {
            while loaded < position.min(end) {
                let rest = FileRange { position: loaded, length: (end - loaded) as u32, ..range.clone() };
                loaded += resources.load(&rest).max(1);
            }
        };
        let (mut position, mut expected, mut damage) = (start, base_offset, None);
        while position < end.min(start + MAX_CHECKED_BYTES) && damage.is_none() {
            load_to(position + 1);
            let reason = match scanner.next_batch() {
                // Even a compacted log has ascending offsets within its segment.
                Ok(Some(StoredBatch { header, .. }))
                    if header.base_offset < expected || header.base_offset >= segment_end =>
                {
                    format!(
                        "expected an offset from {expected} to below {segment_end}, found {}",
                        header.base_offset
                    )
                }
                Ok(Some(batch)) if batch.end() <= end => {
                    load_to(batch.end());
                    let is_suspect = file.unchecked.overlaps(batch.position..batch.end());
                    match self.fault_of(segment, &mut scanner, &batch, expected, is_suspect)? {
                        None => {
                            (position, expected) = (batch.end(), batch.header.next_offset());
                            continue;
                        }
                        Some(reason) => reason,
                    }
                }
                // A client drops the partial batch at the end.
                Ok(_) => {
                    file.unchecked.passed(start..position, expected);
                    return Ok(range.length);
                }
                Err(ScanError::Bad { reason, .. }) => reason,
                Err(ScanError::Io(error)) => return Err(self.io_error("read", segment.base_offset, error)),
            };
            // The header's offsets may be what is wrong, so only the expected one is known to be unreadable.
            let (segment_base_offset, end_offset) = (segment.base_offset, expected + 1);
            damage =
                Some(Damage { segment_base_offset, position, first_offset: expected, end_offset, reason });
        }
        file.unchecked.passed(start..position, expected);
        if let Some(damage) = damage {
            self.record_corruption(damage.clone());
            if position == start {
                return Err(StorageError::CorruptBatch {
                    topic_partition: self.topic_partition.clone(),
                    offset: base_offset,
                    path: self.place(segment.base_offset).path(LOG_SUFFIX),
                    position,
                    reason: damage.reason,
                });
            }
        }
        Ok((position - start) as u32)
    }

    /// What is wrong with a stored batch that should begin at the offset `expected`. The CRC does not cover that offset.
    pub(super) fn fault_of(
        &self,
        segment: &Segment,
        scanner: &mut Scanner<'_>,
        batch: &StoredBatch,
        expected: i64,
        checks_crc: bool,
    ) -> Result<Option<String>, StorageError> {
        let found = batch.header.base_offset;
        let allows_gap = || {
            Ok::<_, StorageError>(
                !self.is_contiguous() || self.may_block(segment).and_then(|()| self.allows_gap(segment))?,
            )
        };
        if batch.is_v2() && found != expected && !allows_gap()? {
            return Ok(Some(format!("expected offset {expected}, found {found}")));
        }
        match if checks_crc { scanner.has_valid_crc(batch) } else { Ok(true) } {
            Ok(is_valid) => Ok((!is_valid).then(|| "its CRC is wrong".to_owned())),
            Err(ScanError::Bad { reason, .. }) => Ok(Some(reason)),
            Err(ScanError::Io(error)) => Err(self.io_error("read", segment.base_offset, error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use weir_protocol::records::{BatchBuilder, Codec};

    use super::*;

    #[test]
    fn a_check_ahead_passes_no_damaged_batch() {
        let mut builder = BatchBuilder::new(Codec::None);
        builder.append(0, None, Some(b"value"), &[]).unwrap();
        let batch = builder.build().unwrap();
        let batches = Vec::from_iter((0..5i64).map(|offset| [&offset.to_be_bytes(), &batch[8..]].concat()));
        let size = batch.len() as u64;
        // The damaged byte, the end of the loaded bytes, and the batches that have passed. A batch's offset ends with its eighth byte.
        for (damaged, loaded, passed) in [
            (None, 5 * size, 5),
            (None, 3 * size - 1, 2),
            (Some(4 * size - 1), 5 * size, 3),
            (Some(size + 7), 5 * size, 1),
            (Some(3 * size + 7), 5 * size, 3),
        ] {
            let (mut bytes, mut file) = (batches.concat(), tempfile::tempfile().unwrap());
            damaged.into_iter().for_each(|it| bytes[it as usize] ^= 0x40);
            file.write_all(&bytes).unwrap();
            let file = FileHandle::adopt(file, "segment".into());
            file.note_miss(0);
            check_ahead(&Disk::new(), &file, 0..loaded);
            assert_eq!(file.unchecked.next(), None, "no consumer reads the file");
            file.unchecked.passed(0..size, 1);
            check_ahead(&Disk::new(), &file, 0..loaded);
            assert_eq!(file.unchecked.next(), Some((passed * size, passed as i64)), "{damaged:?} {loaded}");
        }
    }
}
