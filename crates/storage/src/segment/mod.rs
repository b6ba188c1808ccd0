//! One segment of a log: the `.log` file and its indexes, known by the offset that it begins with.
//!
//! Only whole batches count: `size_bytes` moves after a batch is completely written, and nothing after it is ever
//! shown. An index entry is a hint. [`Segment::find`] checks that a batch begins at the position of an entry and does
//! not end after the offset that the entry claims; if not, it reports that and the caller has the indexes rebuilt. (A JVM
//! replica indexes several batches at once by the position of the first and the offset of the last.)

pub(crate) mod index_file;
pub mod offset_index;
pub(crate) mod quota;
pub(crate) mod scan;
pub mod time_index;
pub mod transaction_index;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use weir_protocol::records::BatchHeader;

use crate::fs::file_handles::{Access, FileHandle, HandleSlot};
use crate::fs::no_wait;
use crate::segment::index_file::Place;
use crate::segment::offset_index::{OffsetIndex, OffsetPosition};
use crate::segment::quota::Counted;
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, SCAN_WINDOW_BYTES, ScanError, Scanner, StoredBatch};
use crate::segment::time_index::{TimeIndex, TimestampOffset};
use crate::sync::rank::INDEX_REBUILD;
use crate::sync::{AtomicBool, AtomicU64, Mutex};

/// The file name suffix of a segment's log file.
pub const LOG_SUFFIX: &str = ".log";

/// The suffixes of all files of a segment.
pub(crate) const SEGMENT_SUFFIXES: [&str; 4] = [
    LOG_SUFFIX,
    offset_index::INDEX_SUFFIX,
    time_index::TIME_INDEX_SUFFIX,
    transaction_index::TXN_INDEX_SUFFIX,
];

/// If a lookup scans more than this many bytes from an index entry, index entries are missing.
pub(crate) const LONGEST_WALK_BYTES: u64 = 1 << 20;

/// The result of looking for an offset in a segment.
#[derive(Debug)]
pub(crate) enum Find {
    /// The segment's first batch that ends at or after the requested offset.
    Found(StoredBatch),
    /// The requested offset is missing from the segment. The next offset that exists is `next`.
    Hole { next: i64 },
    /// The segment ends before the requested offset. `next_offset` is the offset after the segment's last record.
    PastEnd { next_offset: i64 },
}

/// Why an offset lookup failed.
#[derive(Debug)]
pub(crate) enum FindError {
    Io(io::Error),
    /// The segment's index is missing or wrong.
    BadIndex(String),
    /// The segment has no valid batch at a position where one should begin.
    Bad {
        position: u64,
        /// The first offset that cannot be read because of the invalid batch.
        offset: i64,
        reason: String,
    },
}

impl From<io::Error> for FindError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::BadIndex("it is missing".to_owned()),
            // An unexpected end of the index file means that it was truncated externally, or is being rebuilt now.
            io::ErrorKind::UnexpectedEof => Self::BadIndex("it was truncated".to_owned()),
            _ => Self::Io(error),
        }
    }
}

/// What a scan to the end of a segment found: the next offset, the largest timestamp and the last leader epoch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentEnd {
    /// The offset after the last record.
    pub(crate) next_offset: i64,
    /// The largest timestamp in the batches from the last index entry to the end of the segment, with its offset.
    pub(crate) largest: TimestampOffset,
    /// The leader epoch of the last batch, -1 for none.
    pub(crate) last_epoch: i32,
}

/// One segment of a log: its `.log` file and its indexes.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) base_offset: i64,
    size: AtomicU64,
    /// Whether the segment has the file that `log/roll_marker.rs` describes.
    has_roll_marker: AtomicBool,
    slot: Arc<HandleSlot>,
    pub(crate) offset_index: OffsetIndex,
    pub(crate) time_index: TimeIndex,
    /// The largest timestamp in the segment, once it is known.
    max_timestamp: Mutex<Option<TimestampOffset>>,
    /// The number of times that the segment's indexes were rebuilt. Its lock prevents concurrent rebuilds.
    rebuilt: Mutex<u32, INDEX_REBUILD>,
    #[expect(dead_code, reason = "held for its drop")]
    counted: Counted,
}

impl Segment {
    /// Creates the files of a segment that begins with `place.base_offset`. Leftover bytes of such files are truncated.
    pub(crate) fn create(place: Place<'_>, counted: Counted) -> io::Result<Self> {
        let segment = Self {
            base_offset: place.base_offset,
            size: AtomicU64::new(0),
            has_roll_marker: AtomicBool::new(false),
            slot: Arc::default(),
            offset_index: OffsetIndex::empty(),
            time_index: TimeIndex::empty(),
            max_timestamp: Mutex::new(Some(TimestampOffset { timestamp: -1, offset: -1 })),
            rebuilt: Mutex::new(0),
            counted,
        };
        let handle = segment.handle(place, Access::Write)?;
        if handle.file().metadata()?.len() > 0 {
            place.handles.disk().set_length(handle.file(), handle.path(), 0)?;
        }
        segment.offset_index.0.flush_tail(place)?;
        segment.time_index.0.flush_tail(place)?;
        Ok(segment)
    }

    /// Creates the state for a segment that already exists on disk and whose first `size` bytes are valid.
    pub(crate) fn existing(base_offset: i64, size: u64, counted: Counted) -> Self {
        Self {
            base_offset,
            size: AtomicU64::new(size),
            has_roll_marker: AtomicBool::new(false),
            slot: Arc::default(),
            offset_index: OffsetIndex::existing(),
            time_index: TimeIndex::existing(),
            max_timestamp: Mutex::new(None),
            rebuilt: Mutex::new(0),
            counted,
        }
    }

    /// The size of the segment's completely written batches, in bytes.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size.load(Ordering::Acquire)
    }

    pub(crate) fn set_size_bytes(&self, size: u64) {
        self.size.store(size, Ordering::Release);
    }

    pub(crate) fn has_roll_marker(&self) -> bool {
        self.has_roll_marker.load(Ordering::Acquire)
    }

    pub(crate) fn set_roll_marker(&self, is_present: bool) {
        self.has_roll_marker.store(is_present, Ordering::Release);
    }

    /// The open `.log` file. It may be longer than [`Self::size_bytes`].
    pub(crate) fn handle(&self, place: Place<'_>, access: Access) -> io::Result<Arc<FileHandle>> {
        place.handles.get(&self.slot, access, || place.path(LOG_SUFFIX))
    }

    /// Whether, since the last call, the `.log` file was closed after a write because too many files were open.
    pub(crate) fn take_evicted_writes(&self) -> bool {
        self.slot.take_evicted_writes()
    }

    pub(crate) fn mark_evicted_writes(&self) {
        self.slot.mark_evicted_writes();
    }

    /// What [`Self::take_evicted_writes`] would return.
    pub(crate) fn has_evicted_writes(&self) -> bool {
        self.slot.has_evicted_writes()
    }

    /// Closes the segment's log and index files.
    pub(crate) fn close_handles(&self) {
        self.slot.close();
        self.offset_index.0.close();
        self.time_index.0.close();
    }

    /// Looks for the first batch whose last offset is at least `target`, in the first `end` bytes.
    ///
    /// With `contiguous`, an offset gap is reported as `Find::Hole`. Without it (a compacted log), gaps are normal.
    pub(crate) fn find(
        &self,
        place: Place<'_>,
        target: i64,
        end: u64,
        contiguous: bool,
        window: &mut [u8],
    ) -> Result<Find, FindError> {
        if end == 0 {
            return Ok(Find::PastEnd { next_offset: self.base_offset });
        }
        let hint = self.offset_index.lookup(place, target)?;
        let start = hint.map_or(0, |hint| u64::from(hint.position));
        if start >= end {
            return Err(FindError::BadIndex(format!("it points to byte {start} of {end}")));
        }
        let handle = self.handle(place, Access::Read).map_err(FindError::Io)?;
        let mut scanner = Scanner::new(place.handles.disk(), &handle, window, start, end);
        let mut expected = if hint.is_some() { None } else { Some(self.base_offset) };
        let mut next_offset = self.base_offset;
        loop {
            let is_hinted = hint.is_some() && scanner.position() == start;
            let batch = match scanner.next_batch() {
                Ok(Some(batch)) => batch,
                Ok(None) => return Ok(Find::PastEnd { next_offset }),
                Err(ScanError::Io(error)) => return Err(FindError::Io(error)),
                Err(ScanError::Bad { reason, .. }) if is_hinted => {
                    return Err(FindError::BadIndex(format!("no batch begins at byte {start}: {reason}")));
                }
                Err(ScanError::Bad { position, reason }) => {
                    return Err(FindError::Bad { position, offset: next_offset, reason });
                }
            };
            let (base, last) = (batch.header.base_offset, batch.header.last_offset());
            if let Some(hint) = hint.filter(|_| is_hinted)
                && last > hint.offset
            {
                return Err(FindError::BadIndex(format!(
                    "the batch at byte {start} ends at offset {last}, after offset {}",
                    hint.offset
                )));
            }
            if let Some(expected) = expected.filter(|_| contiguous && batch.is_v2()) {
                if base < expected {
                    let reason = format!("offsets decrease from {expected} to {base}");
                    return Err(FindError::Bad { position: batch.position, offset: expected, reason });
                }
                if base > expected && target < base {
                    return Ok(Find::Hole { next: base });
                }
            }
            if last >= target {
                return Ok(Find::Found(batch));
            }
            if batch.position - start > LONGEST_WALK_BYTES && *no_wait::lock(&self.rebuilt)? == 0 {
                return Err(FindError::BadIndex(format!(
                    "it has no entry between bytes {start} and {}",
                    batch.position
                )));
            }
            next_offset = last + 1;
            expected = Some(next_offset);
        }
    }

    /// Finds the end of the segment's batches by scanning from the last index entry.
    pub(crate) fn find_end(
        &self,
        place: Place<'_>,
        end: u64,
        contiguous: bool,
        window: &mut [u8],
    ) -> Result<SegmentEnd, FindError> {
        let mut largest = TimestampOffset { timestamp: -1, offset: -1 };
        let mut last_epoch = -1;
        if end == 0 {
            return Ok(SegmentEnd { next_offset: self.base_offset, largest, last_epoch });
        }
        let hint = self.offset_index.lookup(place, i64::MAX)?;
        let start = hint.map_or(0, |hint| u64::from(hint.position));
        if start >= end {
            return Err(FindError::BadIndex(format!("it points to byte {start} of {end}")));
        }
        let handle = self.handle(place, Access::Read).map_err(FindError::Io)?;
        let mut scanner = Scanner::new(place.handles.disk(), &handle, window, start, end);
        let mut next_offset = if hint.is_some() { None } else { Some(self.base_offset) };
        loop {
            let is_first = scanner.position() == start;
            let batch = match scanner.next_batch() {
                Ok(Some(batch)) => batch,
                Ok(None) => {
                    let next_offset = next_offset.unwrap_or(self.base_offset);
                    return Ok(SegmentEnd { next_offset, largest, last_epoch });
                }
                Err(ScanError::Io(error)) => return Err(FindError::Io(error)),
                Err(ScanError::Bad { reason, .. }) if is_first && hint.is_some() => {
                    return Err(FindError::BadIndex(format!("no batch begins at byte {start}: {reason}")));
                }
                Err(ScanError::Bad { position, reason }) => {
                    let offset = next_offset.unwrap_or(self.base_offset);
                    return Err(FindError::Bad { position, offset, reason });
                }
            };
            let last = batch.header.last_offset();
            if let Some(hint) = hint.filter(|_| is_first)
                && last > hint.offset
            {
                return Err(FindError::BadIndex(format!(
                    "the batch at byte {start} ends at offset {last}, after offset {}",
                    hint.offset
                )));
            }
            if let Some(expected) = next_offset
                && batch.is_v2()
                && (batch.header.base_offset < expected
                    || (contiguous && batch.header.base_offset != expected))
            {
                let reason = format!("expected offset {expected}, found {}", batch.header.base_offset);
                return Err(FindError::Bad { position: batch.position, offset: expected, reason });
            }
            if batch.header.max_timestamp > largest.timestamp {
                largest = TimestampOffset { timestamp: batch.header.max_timestamp, offset: last };
            }
            last_epoch = batch.header.partition_leader_epoch;
            next_offset = Some(last + 1);
        }
    }

    /// Rebuilds both indexes from the batches in the first `end` bytes. `seen` is what [`Self::rebuild_count`] returned
    /// before the corruption was found; if another thread has rebuilt since, nothing is done.
    pub(crate) fn rebuild_indexes(
        &self,
        place: Place<'_>,
        end: u64,
        interval_bytes: u32,
        seen: u32,
    ) -> Result<(), FindError> {
        let mut rebuilt = self.rebuilt.lock();
        if *rebuilt != seen || self.has_ended() {
            return Ok(());
        }
        let mut window = vec![0; SCAN_WINDOW_BYTES];
        let handle = self.handle(place, Access::Read).map_err(FindError::Io)?;
        // Verify the batches before rebuilding the indexes. Entries after a corrupt batch cannot be rebuilt, so the old
        // index is then kept. If none of its entries after the corruption points to a batch, the segment effectively ends
        // there.
        let end = match self.walk(place, &handle, &mut window, end, |_| Ok(())) {
            Ok(()) => end,
            Err(FindError::Bad { position, .. })
                if self.indexed_batch_after(place, position, end)?.is_none() =>
            {
                position
            }
            Err(error) => return Err(error),
        };
        self.offset_index.0.truncate(place, 0)?;
        self.time_index.0.truncate(place, 0)?;
        let mut builder = IndexBuilder::new();
        self.walk(place, &handle, &mut window, end, |batch| {
            builder.add(self, place, &batch.header, batch.position, batch.size_bytes, interval_bytes)
        })?;
        self.time_index.maybe_append(place, builder.largest)?;
        self.offset_index.0.flush_tail(place)?;
        self.time_index.0.flush_tail(place)?;
        *self.max_timestamp.lock() = Some(builder.largest);
        *rebuilt += 1;
        Ok(())
    }

    /// Prepares the active segment's indexes for a sync of its records. Their latest entries stay in memory, unless recovery
    /// would have a long walk without them.
    pub(crate) fn prepare_indexes(&self, place: Place<'_>) -> io::Result<()> {
        let (offsets, times) = (&self.offset_index.0, &self.time_index.0);
        offsets.trim(place)?;
        times.trim(place)?;
        let indexed =
            offsets.last_written().map_or(0, |it| OffsetPosition::decode(&it, self.base_offset).position);
        if self.size_bytes().saturating_sub(indexed.into()) > LONGEST_WALK_BYTES / 2 {
            // The entries are hints, so a full disk must not fail the sync. They stay in memory then.
            offsets.flush_tail(place).and_then(|()| times.flush_tail(place)).ok();
        }
        Ok(())
    }

    /// Closes all files permanently and prevents index rebuilds. The files are about to be removed or the directory
    /// renamed, and another log may reuse the paths while this segment is still referenced.
    pub(crate) fn end(&self) {
        // Close the segment's files permanently first, so that an index rebuild in progress fails to open them and ends
        // soon.
        self.slot.retire();
        self.offset_index.0.retire();
        self.time_index.0.retire();
        drop(self.rebuilt.lock());
    }

    /// Whether the segment's files are closed permanently.
    pub(crate) fn has_ended(&self) -> bool {
        self.slot.is_retired()
    }

    /// The number of times that this segment's indexes were rebuilt.
    pub(crate) fn rebuild_count(&self) -> u32 {
        *self.rebuilt.lock()
    }

    fn walk(
        &self,
        place: Place<'_>,
        handle: &FileHandle,
        window: &mut [u8],
        end: u64,
        mut visit: impl FnMut(&StoredBatch) -> io::Result<()>,
    ) -> Result<(), FindError> {
        let mut scanner = Scanner::new(place.handles.disk(), handle, window, 0, end);
        let mut offset = self.base_offset;
        loop {
            match scanner.next_batch() {
                Ok(Some(batch)) => {
                    offset = batch.header.next_offset();
                    visit(&batch).map_err(FindError::Io)?;
                }
                Ok(None) => return Ok(()),
                Err(ScanError::Io(error)) => return Err(FindError::Io(error)),
                Err(ScanError::Bad { position, reason }) => {
                    return Err(FindError::Bad { position, offset, reason });
                }
            }
        }
    }

    /// Finds the first batch after byte `position` that has an offset index entry and really begins where that entry says.
    pub(crate) fn indexed_batch_after(
        &self,
        place: Place<'_>,
        position: u64,
        size: u64,
    ) -> io::Result<Option<StoredBatch>> {
        let handle = self.handle(place, Access::Read)?;
        let mut found = None;
        let mut window = [0; 256];
        let walked = self.offset_index.0.for_each(place, |_, bytes| {
            let entry = OffsetPosition::decode(bytes, self.base_offset);
            let start = u64::from(entry.position);
            if start <= position || start >= size {
                return true;
            }
            let mut scanner = Scanner::new(place.handles.disk(), &handle, &mut window, start, size);
            if let Ok(Some(batch)) = scanner.next_batch()
                && batch.header.last_offset() <= entry.offset
            {
                found = Some(batch);
                return false;
            }
            true
        });
        match walked {
            Ok(()) => Ok(found),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The segment's largest timestamp, if it is cached in memory.
    pub(crate) fn known_max_timestamp(&self) -> Option<TimestampOffset> {
        *self.max_timestamp.lock()
    }

    pub(crate) fn set_max_timestamp(&self, largest: TimestampOffset) {
        *self.max_timestamp.lock() = Some(largest);
    }

    /// The largest timestamp of a sealed segment. It is taken from the last time index entry, and checked against that
    /// entry's batch and the batches at the end of the segment.
    pub(crate) fn max_timestamp(
        &self,
        place: Place<'_>,
        contiguous: bool,
        window: &mut [u8],
    ) -> Result<TimestampOffset, FindError> {
        if let Some(known) = self.known_max_timestamp() {
            return Ok(known);
        }
        let size = self.size_bytes();
        let last = self.time_index.last(place)?.unwrap_or(TimestampOffset { timestamp: -1, offset: -1 });
        if last.timestamp >= 0 {
            self.check_time_entry(place, last, size, contiguous, window)?;
        }
        let end = self.find_end(place, size, contiguous, window)?;
        if end.largest.timestamp > last.timestamp {
            return Err(FindError::BadIndex(format!(
                "its time index ends with timestamp {}, but offset {} has {}",
                last.timestamp, end.largest.offset, end.largest.timestamp
            )));
        }
        *self.max_timestamp.lock() = Some(last);
        Ok(last)
    }

    /// Checks that the batch named by a time index entry has that entry's timestamp.
    pub(crate) fn check_time_entry(
        &self,
        place: Place<'_>,
        entry: TimestampOffset,
        end: u64,
        contiguous: bool,
        window: &mut [u8],
    ) -> Result<StoredBatch, FindError> {
        if let Find::Found(batch) = self.find(place, entry.offset, end, contiguous, window)?
            && batch.header.base_offset <= entry.offset
            && batch.header.max_timestamp == entry.timestamp
        {
            return Ok(batch);
        }
        Err(FindError::BadIndex(format!(
            "its time index has timestamp {} for offset {}, which does not match the log",
            entry.timestamp, entry.offset
        )))
    }

    /// Finishes the segment's indexes: appends the final time index entry, and writes the buffered entries of the offset
    /// index and the time index.
    pub(crate) fn seal(&self, place: Place<'_>) -> io::Result<()> {
        if let Some(largest) = self.known_max_timestamp() {
            self.time_index.maybe_append(place, largest)?;
        }
        self.offset_index.0.flush_tail(place)?;
        self.time_index.0.flush_tail(place)
    }

    /// Notes that the process that wrote the offset and time indexes may not have synced them.
    pub(crate) fn mark_indexes_unsynced(&self) {
        self.offset_index.0.mark_unsynced();
        self.time_index.0.mark_unsynced();
    }

    /// The estimated heap memory of this segment, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        std::mem::size_of::<Self>()
            + 16
            + std::mem::size_of::<HandleSlot>()
            + 16
            + self.offset_index.0.memory_bytes()
            + self.time_index.0.memory_bytes()
    }
}

/// The size of the read buffer for scanning `segments`. Small logs get a small one, because a startup after a crash would
/// otherwise clear a full-size buffer for each of very many logs.
pub(crate) fn scan_window_bytes(segments: &[Arc<Segment>]) -> usize {
    let largest = segments.iter().map(|segment| segment.size_bytes()).max().unwrap_or(0);
    largest.clamp(LOOKUP_WINDOW_BYTES as u64, SCAN_WINDOW_BYTES as u64) as usize
}

/// Decides which batches get an index entry.
#[derive(Debug)]
pub(crate) struct IndexBuilder {
    /// The bytes appended to the segment since its last index entry.
    pub(crate) bytes_since_entry: u64,
    /// The largest timestamp in the segment so far.
    pub(crate) largest: TimestampOffset,
}

impl IndexBuilder {
    pub(crate) fn new() -> Self {
        Self { bytes_since_entry: 0, largest: TimestampOffset { timestamp: -1, offset: -1 } }
    }

    /// Updates the segment's indexes for a batch that was appended at `position`.
    pub(crate) fn add(
        &mut self,
        segment: &Segment,
        place: Place<'_>,
        header: &BatchHeader,
        position: u64,
        size_bytes: u64,
        interval_bytes: u32,
    ) -> io::Result<()> {
        let last_offset = header.last_offset();
        if header.max_timestamp > self.largest.timestamp {
            self.largest = TimestampOffset { timestamp: header.max_timestamp, offset: last_offset };
        }
        let due = self.bytes_since_entry > u64::from(interval_bytes);
        self.bytes_since_entry += size_bytes;
        if due {
            self.bytes_since_entry = size_bytes;
            let entry = OffsetPosition { offset: last_offset, position: position as u32 };
            if let Some(bytes) = entry.encode(place.base_offset) {
                segment.offset_index.0.append(place, bytes)?;
            }
            segment.time_index.maybe_append(place, self.largest)?;
        }
        Ok(())
    }
}
