//! Reads: maps an offset to a range of a file, without reading the records.
//!
//! The range goes to `sendfile` (or through a window). A read costs no system call when the offset is among the last appended
//! batches, and otherwise a few small reads of an index and of headers, through a window of 4 KiB. Index entries are verified;
//! a wrong index is rebuilt, and counted. Offset gaps and known corruption are errors, never skipped.

use std::io;
use std::sync::Arc;

use crate::counters::count;
use crate::error::StorageError;
use crate::fs::file_handles::{Access, FileHandle};
use crate::fs::no_wait;
use crate::log::{Damage, Log};
use crate::offsets::{HighWatermark, LastStableOffset, LogEndOffset, LogStartOffset};
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, Scanner, StoredBatch};
use crate::segment::transaction_index::AbortedTxn;
use crate::segment::{Find, FindError, LOG_SUFFIX, Segment};

/// The `max_aborted` of [`Log::read`].
const MAX_ABORTED: usize = 1000;
/// A read that needs a longer check for lost aborts returns what is checked, so that it delays no other partition.
const MAX_CHECK_STEPS: usize = 16;
/// From this batch size on, sending a partial batch costs more than finding the batch's start in the index.
const LARGE_BATCH_BYTES: u64 = 32 * 1024;

/// The upper bound of the offsets that a read may return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// Read up to the log end offset, as followers do.
    LogEnd,
    /// Read up to the high watermark, as `read_uncommitted` consumers do.
    HighWatermark,
    /// Read up to the last stable offset, as `read_committed` consumers do.
    Committed,
}

/// A part of a segment file: whole batches, except that the last one may be cut by `max_bytes`.
#[derive(Debug, Clone)]
pub struct FileRange {
    /// The open segment file that contains the range.
    pub file: Arc<FileHandle>,
    /// The byte position in the file at which the range begins.
    pub position: u64,
    /// The length of the range in bytes.
    pub length: u32,
}

impl FileRange {
    /// Reads from the range, beginning `skip` bytes into it. Returns how many bytes were read; fewer than asked for
    /// only at the end of the range.
    ///
    /// # Errors
    /// An I/O error.
    pub fn read_at(&self, buffer: &mut [u8], skip: u32) -> io::Result<usize> {
        use std::os::unix::fs::FileExt;
        let available = self.length.saturating_sub(skip) as usize;
        let length = available.min(buffer.len());
        let buffer = buffer.get_mut(..length).unwrap_or_default();
        let mut done = 0;
        while let Some(rest) = buffer.get_mut(done..).filter(|rest| !rest.is_empty()) {
            match self.file.file().read_at(rest, self.position + u64::from(skip) + done as u64) {
                Ok(0) => break,
                Ok(bytes) => done += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }
}

/// The result of reading records from a partition's log.
#[derive(Debug, Clone)]
pub struct LogRead {
    /// The file range that holds the records that were read. It is `None` when there are no records yet, when all are
    /// withheld, or when the first batch is larger than `max_bytes` and `min_one_batch` is false.
    pub range: Option<FileRange>,
    /// The bytes after `range` that would fit in `max_bytes` but are left out, because they are only the start of a large
    /// batch, which a reader would drop and fetch again, or because `aborted` does not cover them.
    pub withheld_bytes: u32,
    /// The base offset of the first batch, or the requested offset if there is no batch.
    pub base_offset: i64,
    /// The log start offset.
    pub log_start_offset: LogStartOffset,
    /// The high watermark.
    pub high_watermark: HighWatermark,
    /// The last stable offset.
    pub last_stable_offset: LastStableOffset,
    /// The log end offset.
    pub log_end_offset: LogEndOffset,
    /// For a `read_committed` reader: the aborted transactions that overlap the records, and possibly some later ones.
    pub aborted: Vec<AbortedTxn>,
}

/// The position of a batch.
#[derive(Debug, Clone, Copy)]
struct Located {
    base_offset: i64,
    position: u64,
    size_bytes: u64,
}

/// A batch with its segment and the base offset of the next segment.
type Found = (Arc<Segment>, Option<i64>, Located);

impl Log {
    /// Runs `lookup`, which may call [`Self::read`], [`Self::read_for_follower`] and [`Self::aborted_transactions`] of this
    /// log. Returns `None` instead of waiting for the disk.
    pub fn if_cached<T>(&self, lookup: impl FnOnce() -> T) -> Option<T> {
        let _no_truncation = self.segments.truncations().try_read_for(no_wait::LOCK_TIMEOUT)?;
        let _no_swap = self.try_pin_files()?;
        no_wait::attempt(lookup)
    }

    /// Whether `offset` is in one of the last few batches of a log that is being written.
    pub fn is_recent(&self, offset: i64) -> bool {
        self.recent.lock().find(offset).is_some()
    }

    /// Fails a lookup under [`Self::if_cached`], which must not wait for the disk, before it would scan or repair `segment`.
    pub(super) fn may_block(&self, segment: &Segment) -> Result<(), StorageError> {
        no_wait::may_block().map_err(|error| self.io_error("read", segment.base_offset, error))
    }

    /// Finds the records from `offset` on: at most `max_bytes`, but with `min_one_batch` at least the first batch.
    ///
    /// # Errors
    /// [`StorageError::OffsetOutOfRange`] below the local start or above the log end; [`StorageError::SegmentGap`] when
    /// the records are gone; [`StorageError::CorruptBatch`] when they are known to be corrupt; [`StorageError::Io`].
    pub fn read(
        &self,
        offset: i64,
        max_bytes: u32,
        min_one_batch: bool,
        isolation: Isolation,
    ) -> Result<LogRead, StorageError> {
        self.retry_on_removal(|| self.read_once(offset, max_bytes, min_one_batch, isolation, MAX_ABORTED))
    }

    /// [`Self::read`] for a follower, up to the log end. Where a segment or its end is missing, it reports that and continues
    /// with the next segment, as Kafka does: no replica could otherwise be added while the gap is retained.
    ///
    /// # Errors
    /// As [`Self::read`]. A gap inside a segment stays an error, because it may be a corrupt base offset.
    pub fn read_for_follower(
        &self,
        mut offset: i64,
        max_bytes: u32,
        min_one_batch: bool,
    ) -> Result<LogRead, StorageError> {
        loop {
            match self.read(offset, max_bytes, min_one_batch, Isolation::LogEnd) {
                Err(StorageError::SegmentGap { next, .. }) if self.segment_for(offset).1 == Some(next) => {
                    offset = next
                }
                outcome => return outcome,
            }
        }
    }

    pub(super) fn read_once(
        &self,
        offset: i64,
        max_bytes: u32,
        min_one_batch: bool,
        isolation: Isolation,
        max_aborted: usize,
    ) -> Result<LogRead, StorageError> {
        // Load the log's offsets before the segment sizes, so that everything below those offsets is completely written.
        let mut log_end_offset = self.log_end_offset();
        if offset > log_end_offset.get() {
            log_end_offset = self.settled_log_end();
        }
        let high_watermark = self.high_watermark();
        let last_stable_offset = LastStableOffset(self.last_stable_offset().get().min(high_watermark.get()));
        let log_start_offset = self.log_start_offset();
        if offset < self.local_start_offset() || offset > log_end_offset.get() {
            return Err(self.out_of_range(offset));
        }
        let bound = match isolation {
            Isolation::LogEnd => log_end_offset.get(),
            Isolation::HighWatermark => high_watermark.get(),
            Isolation::Committed => last_stable_offset.get(),
        };
        let mut read = LogRead {
            range: None,
            withheld_bytes: 0,
            base_offset: offset,
            log_start_offset,
            high_watermark,
            last_stable_offset,
            log_end_offset,
            aborted: Vec::new(),
        };
        if offset >= bound {
            return Ok(read);
        }
        let Some((segment, next_base, found)) = self.locate(offset)? else { return Ok(read) };
        if found.base_offset > offset && offset < self.local_start_offset() {
            // Retention has overtaken this read, which would take the deleted records for a gap of compaction.
            return Err(self.out_of_range(offset));
        }
        let size = segment.size_bytes();
        let segment_end = next_base.unwrap_or(log_end_offset.get());
        let end = if bound < segment_end {
            // Look for the read's upper bound among the recent batches first: under replication it is usually a few batches
            // before the log end.
            let recent = self.recent.lock().find(bound).filter(|_| next_base.is_none());
            recent.map_or_else(|| self.position_of(&segment, bound, size), |it| Ok(it.position.into()))?
        } else if next_base.is_none() && self.has_hidden_appends(bound, isolation) {
            self.end_of_batch(&segment, bound - 1, size)?
        } else {
            size
        };
        let end = self.end_before_corruption(&segment, found.position, end);
        read.base_offset = found.base_offset;
        let limit =
            if min_one_batch { u64::from(max_bytes).max(found.size_bytes) } else { u64::from(max_bytes) };
        let length = end.saturating_sub(found.position).min(limit);
        if length < found.size_bytes.min(end.saturating_sub(found.position)) || length == 0 {
            return Ok(read);
        }
        let file = segment
            .handle(self.place(segment.base_offset), Access::Read)
            .map_err(|error| self.io_error("open", segment.base_offset, error))?;
        let is_cut = found.size_bytes < length && found.position + length < end;
        let mut length = u32::try_from(length).unwrap_or(u32::MAX);
        if is_cut && found.size_bytes >= LARGE_BATCH_BYTES {
            read.withheld_bytes = self.cut_batch_bytes(&segment, found, length).unwrap_or(0);
            length -= read.withheld_bytes;
        }
        let may_be_aborted =
            || self.aborts.has_indexes() || self.aborts.first_unverified(found.base_offset) < segment_end;
        if isolation == Isolation::Committed && may_be_aborted() {
            let to = self
                .offset_bound_at(&segment, found.position + u64::from(length))
                .unwrap_or(segment_end)
                .min(bound);
            let checked_end = self.check_aborts(found.base_offset..to, MAX_CHECK_STEPS)?;
            if checked_end <= found.base_offset {
                read.withheld_bytes += length;
                return Ok(read);
            }
            let listed_end;
            (read.aborted, listed_end) =
                self.aborted_in(found.base_offset..to.min(checked_end), max_aborted)?;
            if listed_end < to {
                let listed = self.position_of(&segment, listed_end, size)?.saturating_sub(found.position);
                let unlisted = u64::from(length).saturating_sub(listed.max(found.size_bytes)) as u32;
                (length, read.withheld_bytes) = (length - unlisted, read.withheld_bytes + unlisted);
            }
        }
        if isolation == Isolation::Committed && offset < self.local_start_offset() {
            // Retention may have deleted a transaction index before it was read.
            return Err(self.out_of_range(offset));
        }
        read.range = Some(FileRange { file, position: found.position, length });
        Ok(read)
    }

    /// Whether batches that this reader must not see were appended after the reader loaded its upper offset bound.
    fn has_hidden_appends(&self, bound: i64, isolation: Isolation) -> bool {
        let is_strict = match isolation {
            Isolation::LogEnd => false,
            Isolation::HighWatermark => {
                self.offsets.is_high_watermark_manual() || self.unsynced.first_awaited().is_some()
            }
            Isolation::Committed => true,
        };
        is_strict && self.offsets.written_end() > bound
    }

    /// The file position just after the batch of `segment` that holds `offset`.
    fn end_of_batch(&self, segment: &Segment, offset: i64, size: u64) -> Result<u64, StorageError> {
        if let Some(recent) = self.recent.lock().find(offset) {
            return Ok(size.min(u64::from(recent.position) + u64::from(recent.size_bytes)));
        }
        match self.find_in(segment, offset, size)? {
            Find::Found(batch) => Ok(batch.end()),
            Find::Hole { .. } | Find::PastEnd { .. } => Ok(size),
        }
    }

    /// How many bytes at the end of a read of `length` bytes from the batch `first` lie after the last batch start in the
    /// offset index. The index entry is not verified, because a read may end anywhere after its first batch.
    fn cut_batch_bytes(&self, segment: &Segment, first: Located, length: u32) -> Option<u32> {
        let end = first.position + u64::from(length);
        let entry = segment.offset_index.last_at(self.place(segment.base_offset), end).ok().flatten()?;
        let start =
            Some(u64::from(entry.position)).filter(|start| *start >= first.position + first.size_bytes)?;
        u32::try_from(end.checked_sub(start)?).ok()
    }

    /// Returns an offset that is above all batches before `position`, and as low as the index allows. The index entry is
    /// verified.
    fn offset_bound_at(&self, segment: &Segment, position: u64) -> Option<i64> {
        let place = self.place(segment.base_offset);
        let entry = segment.offset_index.first_at(place, position).ok().flatten()?;
        let start = u64::from(entry.position);
        if start < position {
            return None;
        }
        let handle = segment.handle(place, Access::Read).ok()?;
        let mut window = [0; 256];
        let disk = self.shared.handles.disk();
        let mut scanner = Scanner::new(disk, &handle, &mut window, start, segment.size_bytes());
        let batch = scanner.next_batch().ok().flatten()?;
        (batch.header.last_offset() == entry.offset).then_some(batch.header.base_offset)
    }

    /// Finds the batch that contains `offset`, or the next batch if that offset falls in a gap of the log.
    fn locate(&self, offset: i64) -> Result<Option<Found>, StorageError> {
        let (segment, next_base) = self.segment_for(offset);
        if next_base.is_none()
            && let Some(recent) = self.recent.lock().find(offset)
            && u64::from(recent.position) + u64::from(recent.size_bytes) <= segment.size_bytes()
            && recent.base_offset >= segment.base_offset
        {
            let located = Located {
                base_offset: recent.base_offset,
                position: u64::from(recent.position),
                size_bytes: u64::from(recent.size_bytes),
            };
            self.check_corruption(&segment, offset)?;
            return Ok(Some((segment, next_base, located)));
        }
        self.locate_from(segment, next_base, offset)
    }

    fn locate_from(
        &self,
        mut segment: Arc<Segment>,
        mut next_base: Option<i64>,
        offset: i64,
    ) -> Result<Option<Found>, StorageError> {
        loop {
            self.check_corruption(&segment, offset)?;
            let missing = match self.find_in(&segment, offset, segment.size_bytes())? {
                Find::Found(batch) => {
                    let located = Located {
                        base_offset: batch.header.base_offset,
                        position: batch.position,
                        size_bytes: batch.size_bytes,
                    };
                    return Ok(Some((segment, next_base, located)));
                }
                Find::Hole { next } => next,
                Find::PastEnd { next_offset } => match next_base {
                    // In a compacted log, offsets may be missing at the end of a segment, so continue in the next segment.
                    Some(next) if !self.is_contiguous() => {
                        (segment, next_base) = self.segment_for(next);
                        continue;
                    }
                    Some(next) => next,
                    // A compacted log can end in a gap before an empty segment. As in Kafka, the reader waits for an append.
                    None if !self.is_contiguous() && offset < segment.base_offset => return Ok(None),
                    None => next_offset.max(self.log_end_offset().get()),
                },
            };
            return Err(self.gap(&segment, offset, missing));
        }
    }

    pub(super) fn out_of_range(&self, offset: i64) -> StorageError {
        StorageError::OffsetOutOfRange {
            topic_partition: self.topic_partition.clone(),
            offset,
            start: self.log_start_offset().get(),
            end: self.log_end_offset().get(),
        }
    }

    pub(crate) fn gap(&self, segment: &Segment, offset: i64, next: i64) -> StorageError {
        if offset < self.local_start_offset() {
            // The offset is now below the local log start: its segment was deleted after this read had checked the log's
            // offset range.
            return self.out_of_range(offset);
        }
        count(&self.shared.counters.gaps_found, 1);
        let path = self.place(segment.base_offset).path(LOG_SUFFIX);
        // Report each offset gap only once, because readers retry.
        self.integrity.log_gap_once(offset, || {
            tracing::error!(partition = %self.topic_partition, offset, next, path = %path.display(), "records are missing");
        });
        StorageError::SegmentGap { topic_partition: self.topic_partition.clone(), offset, next, path }
    }

    /// Looks up `offset` in a segment with [`Segment::find`]. If the segment's index turns out to be wrong, it is rebuilt
    /// once.
    pub(crate) fn find_in(&self, segment: &Segment, offset: i64, end: u64) -> Result<Find, StorageError> {
        let mut window = [0; LOOKUP_WINDOW_BYTES];
        let mut find = || {
            self.with_index(segment, offset, end, || {
                segment.find(self.place(segment.base_offset), offset, end, self.is_contiguous(), &mut window)
            })
        };
        match find()? {
            Find::Hole { .. } if self.may_block(segment).and_then(|()| self.allows_gap(segment))? => find(),
            found => Ok(found),
        }
    }

    /// Runs a lookup; if the index is wrong, rebuilds it from the log and runs the lookup once more.
    pub(crate) fn with_index<T>(
        &self,
        segment: &Segment,
        offset: i64,
        end: u64,
        mut lookup: impl FnMut() -> Result<T, FindError>,
    ) -> Result<T, StorageError> {
        if no_wait::is_on() {
            // Do not repair the index in a lookup that must not wait for the disk. The caller retries in blocking mode,
            // which repairs it or reports the error.
            return lookup().map_err(|_| self.io_error("read", segment.base_offset, no_wait::miss()));
        }
        let place = self.place(segment.base_offset);
        let seen = segment.rebuild_count();
        let error = match lookup() {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        let reason = match error {
            FindError::BadIndex(reason) if !segment.has_ended() => reason,
            error => return Err(self.find_error(segment, offset, error)),
        };
        count(&self.shared.counters.index_rebuilds, 1);
        tracing::warn!(
            partition = %self.topic_partition,
            segment = segment.base_offset,
            reason,
            "an index is corrupt, rebuilding it from the log"
        );
        let interval = self.config.read().index_interval_bytes;
        // Rebuilding the active segment's index needs the writer's lock, because appends change that index.
        let is_active =
            self.segments.read().last().is_some_and(|last| last.base_offset == segment.base_offset);
        let rebuilt = if is_active {
            let mut writer = self.writer.lock();
            let size = segment.size_bytes();
            let rebuilt = segment.rebuild_indexes(place, size, interval, seen);
            // Update the writer's index state only if the segment was not rolled meanwhile.
            if writer.active.base_offset == segment.base_offset {
                writer.index.bytes_since_entry = self.bytes_since_last_entry(segment);
            }
            rebuilt
        } else {
            segment.rebuild_indexes(place, segment.size_bytes().max(end), interval, seen)
        };
        rebuilt.map_err(|error| self.find_error(segment, offset, error))?;
        lookup().map_err(|error| self.find_error(segment, offset, error))
    }

    /// The number of bytes in the segment from the position of its last offset index entry on.
    pub(crate) fn bytes_since_last_entry(&self, segment: &Segment) -> u64 {
        let place = self.place(segment.base_offset);
        let last = segment.offset_index.lookup(place, i64::MAX).ok().flatten();
        segment.size_bytes().saturating_sub(last.map_or(0, |entry| u64::from(entry.position)))
    }

    pub(crate) fn find_error(&self, segment: &Segment, offset: i64, error: FindError) -> StorageError {
        match error {
            FindError::Io(source) => self.io_error("read", segment.base_offset, source),
            FindError::BadIndex(reason) => {
                let path = self.place(segment.base_offset).path(crate::segment::offset_index::INDEX_SUFFIX);
                StorageError::CorruptFile { path, reason }
            }
            FindError::Bad { position, offset: missing, reason } => {
                // Record only the offset that is known to be unreadable as corrupt. The requested offset may be intact, or
                // may come after it.
                self.record_corruption(Damage {
                    segment_base_offset: segment.base_offset,
                    position,
                    first_offset: missing,
                    end_offset: missing + 1,
                    reason: reason.clone(),
                });
                StorageError::CorruptBatch {
                    topic_partition: self.topic_partition.clone(),
                    offset,
                    path: self.place(segment.base_offset).path(LOG_SUFFIX),
                    position,
                    reason,
                }
            }
        }
    }

    /// Fails if `offset` is in a batch that is known to be corrupt.
    fn check_corruption(&self, segment: &Segment, offset: i64) -> Result<(), StorageError> {
        let Some(damages) = self.integrity.lock_damages() else { return Ok(()) };
        let hit = damages.iter().find(|damage| {
            damage.segment_base_offset == segment.base_offset
                && (damage.first_offset..damage.end_offset).contains(&offset)
        });
        match hit {
            None => Ok(()),
            Some(damage) => Err(StorageError::CorruptBatch {
                topic_partition: self.topic_partition.clone(),
                offset,
                path: self.place(segment.base_offset).path(LOG_SUFFIX),
                position: damage.position,
                reason: damage.reason.clone(),
            }),
        }
    }

    /// Shortens the byte range of a read so that it ends before the next batch that is known to be corrupt.
    fn end_before_corruption(&self, segment: &Segment, start: u64, end: u64) -> u64 {
        let Some(damages) = self.integrity.lock_damages() else { return end };
        damages
            .iter()
            .filter(|damage| damage.segment_base_offset == segment.base_offset && damage.position > start)
            .map(|damage| damage.position)
            .fold(end, u64::min)
    }

    /// The position of the batch that contains `offset`. A read that must not see that offset ends there.
    fn position_of(&self, segment: &Segment, offset: i64, size: u64) -> Result<u64, StorageError> {
        match self.find_in(segment, offset, size)? {
            Find::Found(batch) => Ok(batch.position),
            Find::Hole { .. } | Find::PastEnd { .. } => Ok(size),
        }
    }

    /// Finds the stored batch that holds `offset`, or else the next batch, and returns it with its segment.
    pub(crate) fn batch_at(&self, offset: i64) -> Result<Option<(Arc<Segment>, StoredBatch)>, StorageError> {
        let (mut segment, mut next_base) = self.segment_for(offset);
        loop {
            match self.find_in(&segment, offset, segment.size_bytes())? {
                Find::Found(batch) => return Ok(Some((segment, batch))),
                Find::Hole { next } => return Err(self.gap(&segment, offset, next)),
                Find::PastEnd { .. } => match next_base {
                    Some(next) => (segment, next_base) = self.segment_for(next),
                    None => return Ok(None),
                },
            }
        }
    }
}
