//! Reads one remote segment through the cache: from an offset or a timestamp to verified batches in local files.
//!
//! An index entry is checked against the batch that it names. No call has a timeout of its own.

pub(crate) mod batches;
pub(crate) mod indexes;
#[cfg(test)]
mod tests;
mod turns;

use std::io;
use std::ops::Range;

use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES, ReadAt};
use weir_queue::{Queue, Wait};
use weir_storage::FileRange;

use self::batches::{MAX_TRANSACTIONAL_BATCHES, Unusable, WINDOW_BYTES, parse_header, size_of_batch};
pub use self::indexes::AbortedSearch;
pub use self::turns::SendTurns;
use crate::cache::{Cache, Object, until_ready};
use crate::layout::{self, Part};
use crate::metadata::{PartitionId, Readable};
use crate::store::{ErrorKind, StoreError};

/// The default number of blocking threads that read the cached files of remote segments.
const THREADS: usize = 2;
/// The most bytes that one remote read verifies while all reader threads are busy. It is limited because every other read
/// and index lookup has to wait for it.
const CONTENDED_READ_BYTES: u64 = 8 << 20;

/// Fills `out` from a position in consecutive file ranges.
///
/// # Errors
/// An I/O error, or the ranges end too early.
pub fn read_ranges(ranges: &[FileRange], mut out: &mut [u8], mut position: u64) -> io::Result<()> {
    for range in ranges {
        let length = u64::from(range.length);
        if position < length && !out.is_empty() {
            let count = (out.len() as u64).min(length - position) as usize;
            if range.read_at(out, position as u32)? < count {
                break;
            }
            out = &mut out[count..];
        }
        position = position.saturating_sub(length);
    }
    if out.is_empty() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// Truncates a list of file ranges so that their total length is at most `bytes`.
pub fn truncate_ranges(ranges: &mut Vec<FileRange>, mut bytes: u64) {
    ranges.retain_mut(|range| {
        range.length = u64::from(range.length).min(bytes) as u32;
        bytes -= u64::from(range.length);
        range.length > 0
    });
}

/// Opens remote segments for reading.
#[derive(Debug)]
pub struct Segments {
    cache: Cache,
    threads: Queue,
}

impl Segments {
    /// The memory of the reader threads' buffers, which the caller must include in the process's memory plan.
    pub const MEMORY_BYTES: u64 = THREADS as u64 * Self::THREAD_BUFFER_BYTES;
    /// The memory of one reader thread's buffers.
    pub const THREAD_BUFFER_BYTES: u64 = (WINDOW_BYTES + 32 * MAX_TRANSACTIONAL_BATCHES) as u64;

    /// Creates a reader of remote segments that gets their bytes through `cache`.
    pub fn new(cache: Cache) -> Self {
        Self::with_threads(cache, THREADS)
    }

    /// Like [`Self::new`], with this many reader threads. Each needs [`Self::THREAD_BUFFER_BYTES`].
    pub fn with_threads(cache: Cache, threads: usize) -> Self {
        Self { cache, threads: Queue::new(Wait::RemoteChecks, threads.max(1)) }
    }

    /// The cache through which segments are read.
    pub fn cache(&self) -> &Cache {
        &self.cache
    }

    /// Creates a reader for the remote segment `found` of `partition`.
    pub fn open<'a>(&'a self, partition: &'a PartitionId, found: Readable) -> SegmentReader<'a> {
        SegmentReader {
            segments: self,
            partition,
            found,
            log_key: layout::key(partition, &found.segment, Part::Log),
        }
    }
}

/// A batch in a remote segment.
#[derive(Clone, Copy, Debug)]
pub struct Located {
    /// The batch's byte position in the segment.
    pub position: u64,
    /// The batch's size, including its header.
    pub size_bytes: u64,
    /// The batch's header.
    pub header: BatchHeader,
}

/// Complete batches of a remote segment whose CRCs have been verified. They are pinned in the local cache.
#[derive(Debug)]
pub struct Batches {
    /// The file ranges that hold the batches read from the remote segment, in order.
    pub ranges: Vec<FileRange>,
    /// The byte position in the remote segment after the last batch that was read.
    pub next_position: u64,
    /// The offset after the last batch that this read of the remote segment returned.
    pub next_offset: i64,
    /// The state of the search for aborted transactions among the batches that were read. Only a `read_committed` read that
    /// found transactional batches has anything left to search.
    pub aborted: AbortedSearch,
}

/// Reads one remote segment. Every error names the object's key.
#[derive(Debug)]
pub struct SegmentReader<'a> {
    segments: &'a Segments,
    partition: &'a PartitionId,
    found: Readable,
    log_key: String,
}

impl SegmentReader<'_> {
    fn key(&self, part: Part) -> String {
        layout::key(self.partition, &self.found.segment, part)
    }

    fn object(&self) -> Object<'_> {
        Object { key: &self.log_key, size_bytes: u64::from(self.found.segment.size_bytes) }
    }

    /// Builds a corruption error and drops the segment's cached bytes, so that a repaired object is read again.
    fn corrupt(&self, key: &str, reason: impl std::fmt::Display) -> StoreError {
        self.segments.cache.invalidate(&layout::segment_prefix(self.partition, &self.found.segment));
        self.segments.cache.store().error(ErrorKind::Corrupt, key, reason)
    }

    /// Runs `work` on cached bytes of the object `key`, on a thread that may wait for the disk.
    async fn examine<T: Send + 'static>(
        &self,
        key: &str,
        ranges: Vec<FileRange>,
        work: impl FnOnce(&ReadAt<'_>, u64) -> Result<T, Unusable> + Send + 'static,
    ) -> Result<(T, Vec<FileRange>), StoreError> {
        let turn = self.segments.threads.acquire_owned().await;
        let task = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            let length = ranges.iter().map(|range| u64::from(range.length)).sum();
            let result = work(&|out: &mut [u8], at| read_ranges(&ranges, out, at), length);
            result.map(|result| (result, ranges))
        });
        match task.await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(Unusable::Corrupt(reason))) => Err(self.corrupt(key, reason)),
            Ok(Err(Unusable::Io(error))) => {
                self.segments.cache.invalidate(key);
                Err(self.segments.cache.store().error(ErrorKind::Local, key, error))
            }
            Err(error) => Err(self.segments.cache.store().error(ErrorKind::Local, key, error)),
        }
    }

    async fn in_index<T: Send + 'static>(
        &self,
        part: Part,
        work: impl FnOnce(&ReadAt<'_>, u64) -> Result<T, Unusable> + Send + 'static,
    ) -> Result<T, StoreError> {
        let key = self.key(part);
        let index = until_ready(|| self.segments.cache.whole(&key)).await?;
        Ok(self.examine(&key, vec![index], work).await?.0)
    }

    /// Looks up the batch that begins at byte `position` of the remote segment. Returns `None` at the end of the segment.
    pub async fn batch_at(&self, position: u64) -> Result<Option<Located>, StoreError> {
        let (object, segment) = (self.object(), &self.found.segment);
        if position >= object.size_bytes {
            return Ok(None);
        }
        // Yield to other tasks, because a scan of cached headers would never wait otherwise.
        tokio::task::coop::consume_budget().await;
        let mut bytes = [0; HEADER_SIZE_BYTES];
        let bytes = &mut bytes[..(object.size_bytes - position).min(HEADER_SIZE_BYTES as u64) as usize];
        until_ready(|| self.segments.cache.peek(object, position, bytes)).await?;
        let corrupt = |reason: String| self.corrupt(object.key, format_args!("at byte {position}, {reason}"));
        let header = parse_header(bytes).map_err(corrupt)?;
        let (base, last, size_bytes) = (header.base_offset, header.last_offset(), size_of_batch(&header));
        if base < segment.start_offset
            || last > segment.end_offset
            || size_bytes > object.size_bytes - position
        {
            return Err(corrupt(format!(
                "a batch of {size_bytes} bytes and offsets {base} to {last} does not fit in it"
            )));
        }
        Ok(Some(Located { position, size_bytes, header }))
    }

    /// Looks up a batch like [`SegmentReader::batch_at`], for a `reader` that will read up to `max_bytes` from it on. The
    /// header is downloaded with the records, on the assumption that the batch has about `expected_bytes`.
    pub async fn next_batch(
        &self,
        reader: u64,
        position: u64,
        expected_bytes: u64,
        max_bytes: u64,
    ) -> Result<Option<Located>, StoreError> {
        let cache = &self.segments.cache;
        until_ready(|| cache.expect_batch(reader, self.object(), position, expected_bytes, max_bytes))
            .await?;
        self.batch_at(position).await
    }

    /// Scans from `batch` on, and returns the first batch that satisfies `wanted` and is part of the partition's current
    /// log.
    pub async fn first_from(
        &self,
        mut batch: Option<Located>,
        wanted: impl Fn(&BatchHeader) -> bool,
    ) -> Result<Option<Located>, StoreError> {
        while let Some(skipped) = batch.filter(|batch| !wanted(&batch.header)) {
            batch = self.batch_at(skipped.position + skipped.size_bytes).await?;
            if let Some(next) = batch.filter(|next| next.header.base_offset <= skipped.header.last_offset()) {
                return Err(
                    self.corrupt(&self.log_key, format_args!("offsets decrease at byte {}", next.position))
                );
            }
        }
        Ok(batch.filter(|batch| batch.header.base_offset < self.found.end))
    }

    /// Finds the batch that holds `offset`, or the next batch if compaction has removed that offset.
    pub async fn locate(&self, offset: i64) -> Result<Option<Located>, StoreError> {
        let base = self.found.segment.start_offset;
        let mut hint = None;
        if offset > base {
            let search =
                move |read: &ReadAt<'_>, length| indexes::position_before(read, length, base, offset);
            hint = self.in_index(Part::OffsetIndex, search).await?;
        }
        let first = match (hint, self.batch_at(hint.map_or(0, |hint| hint.position.into())).await) {
            (None, first) => first?,
            (Some(hint), Ok(Some(batch))) if batch.header.last_offset() <= hint.offset => Some(batch),
            (Some(_), Err(error)) if error.kind() != ErrorKind::Corrupt => return Err(error),
            (Some(hint), found) => {
                let cause = found.err().map(|error| format!(", or {error}")).unwrap_or_default();
                let reason = format!("offset {} is not at byte {}{cause}", hint.offset, hint.position);
                return Err(self.corrupt(&self.key(Part::OffsetIndex), reason));
            }
        };
        self.first_from(first, |header| header.last_offset() >= offset).await
    }

    /// Finds the segment's first batch that has an offset of at least `from` and a largest timestamp of at least
    /// `timestamp`.
    pub async fn locate_time(&self, timestamp: i64, from: i64) -> Result<Option<Located>, StoreError> {
        let segment = self.found.segment;
        let search = move |read: &ReadAt<'_>, length| {
            indexes::offset_before(read, length, segment.start_offset, timestamp)
        };
        let hint = self.in_index(Part::TimeIndex, search).await?;
        let hint = hint.filter(|hint| {
            hint.offset >= from && !(self.found.end..=segment.end_offset).contains(&hint.offset)
        });
        let first = self.locate(hint.map_or(from, |hint| hint.offset)).await?;
        if let Some(hint) =
            hint.filter(|hint| first.is_none_or(|batch| batch.header.max_timestamp != hint.timestamp))
        {
            let reason = format!("offset {} does not have timestamp {}", hint.offset, hint.timestamp);
            return Err(self.corrupt(&self.key(Part::TimeIndex), reason));
        }
        self.first_from(first, |header| header.max_timestamp >= timestamp).await
    }

    /// Reads the batch `first` of a remote segment, and the following batches that are cached and fit in `max_bytes`. It
    /// returns fewer batches while other reads wait for the cache. `reader` identifies the consumer, as for [`Cache::read`].
    pub async fn read(
        &self,
        reader: u64,
        first: &Located,
        max_bytes: u64,
        read_committed: bool,
    ) -> Result<Batches, StoreError> {
        let cache = &self.segments.cache;
        let mut ranges =
            until_ready(|| cache.read(reader, self.object(), first.position, first.size_bytes, max_bytes))
                .await?;
        if self.segments.threads.available() == 0 {
            truncate_ranges(&mut ranges, first.size_bytes.max(CONTENDED_READ_BYTES));
        }
        let offsets = first.header.base_offset..self.found.end;
        let verify = move |read: &ReadAt<'_>, length| batches::verify(read, length, &offsets, read_committed);
        let (verified, mut ranges) = self.examine(&self.log_key, ranges, verify).await?;
        truncate_ranges(&mut ranges, verified.bytes);
        let count = verified.producers.len();
        Ok(Batches {
            ranges,
            next_position: first.position + verified.bytes,
            next_offset: verified.next_offset,
            aborted: AbortedSearch::new(
                first.header.base_offset..verified.next_offset,
                verified.producers,
                count,
            ),
        })
    }

    /// Starts to download the first `max_bytes` of this remote segment, for a reader that is near the end of the previous
    /// segment.
    pub fn prefetch(&self, reader: u64, max_bytes: u64) {
        self.segments.cache.prefetch(reader, self.object(), max_bytes);
    }

    /// Continues the `search` for aborted transactions in this segment's transaction index, from offset `from` on. Returns
    /// false if the segment has no transaction index.
    pub async fn find_aborted(&self, search: &mut AbortedSearch, from: i64) -> Result<bool, StoreError> {
        let key = self.key(Part::TransactionIndex);
        let index = match until_ready(|| self.segments.cache.whole(&key)).await {
            // Before concluding that the segment has no transaction index, check that its log object exists. A store that
            // has lost everything, such as an unmounted directory, also reports the index as missing.
            Err(error) if error.kind() == ErrorKind::NotFound && !self.found.segment.has_txn_index => {
                return self.batch_at(0).await.map(|_| false);
            }
            index => index?,
        };
        let (base, markers): (i64, Range<i64>) = (self.found.segment.start_offset, from..self.found.end);
        let mut moved = std::mem::replace(search, AbortedSearch::new(0..0, Vec::new(), 0));
        let scan = move |read: &ReadAt<'_>, length| moved.scan(read, length, base, &markers).map(|()| moved);
        *search = self.examine(&key, vec![index], scan).await?.0;
        Ok(true)
    }
}
