//! A consumed record, which refers to its bytes in a buffer that counts toward `buffer.memory`.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use weir_protocol::records::{BatchHeader, Headers, RecordSpan, TimestampType};

use super::memory::Block;
use crate::TopicPartition;

/// A buffer with data of one partition: either whole batches as they were received, or decompressed records.
#[derive(Debug)]
pub(super) struct Buffer {
    pub(super) partition: TopicPartition,
    pub(super) block: Block,
}

/// The part of a buffer of fetched records that has not been read yet.
#[derive(Debug, Clone)]
pub(super) struct Span {
    pub(super) buffer: Arc<Buffer>,
    pub(super) range: Range<usize>,
}

impl Span {
    pub(super) fn new(partition: &TopicPartition, block: Block, len: usize) -> Self {
        Self { buffer: Arc::new(Buffer { partition: partition.clone(), block }), range: 0..len }
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer.block[self.range.clone()]
    }
}

/// One record. It keeps the buffer that it shares with its neighbours charged to `buffer.memory`, until the last of them is
/// dropped. Use [`Record::detach`] for a record that is kept for long. Cloning copies no data.
///
/// A record stays readable after its partition is revoked and after its consumer is closed.
#[derive(Clone)]
pub struct Record {
    buffer: Arc<Buffer>,
    offset: i64,
    timestamp_ms: i64,
    key: Slice,
    value: Slice,
    headers: Slice,
    header_count: u32,
    size_bytes: u32,
    leader_epoch: i32,
    timestamp_type: TimestampType,
}

/// A byte range within a buffer. Buffers are smaller than 4 GiB, so its offsets fit in 32 bits.
#[derive(Clone, Copy)]
struct Slice {
    start: u32,
    end: u32,
}

impl Slice {
    const NULL: Self = Self { start: u32::MAX, end: u32::MAX };

    #[inline]
    fn of(self, buffer: &Buffer) -> Option<&[u8]> {
        buffer.block.get(self.start as usize..self.end as usize)
    }
}

impl Record {
    /// Creates a record that refers to the bytes at the start of `span`, whose field positions are in `parsed`.
    #[inline]
    pub(super) fn new(span: &Span, header: &BatchHeader, parsed: RecordSpan) -> Self {
        let at = span.range.start;
        let slice =
            |range: Range<usize>| Slice { start: (at + range.start) as u32, end: (at + range.end) as u32 };
        Self {
            buffer: span.buffer.clone(),
            offset: parsed.offset,
            timestamp_ms: parsed.timestamp,
            key: parsed.key.map_or(Slice::NULL, slice),
            value: parsed.value.map_or(Slice::NULL, slice),
            size_bytes: parsed.headers.end as u32,
            headers: slice(parsed.headers),
            header_count: parsed.header_count,
            leader_epoch: header.partition_leader_epoch,
            timestamp_type: header.timestamp_type(),
        }
    }

    /// The record as it is written in an uncompressed batch.
    pub(super) fn encoded(&self) -> &[u8] {
        let end = self.headers.end as usize;
        &self.buffer.block[end - self.size_bytes()..end]
    }

    /// The topic and partition.
    #[inline]
    pub fn topic_partition(&self) -> &TopicPartition {
        &self.buffer.partition
    }

    /// The topic's name.
    #[inline]
    pub fn topic(&self) -> &str {
        &self.buffer.partition.topic
    }

    /// The partition's index.
    #[inline]
    pub fn partition(&self) -> i32 {
        self.buffer.partition.partition
    }

    /// The record's offset. To mark it as processed, commit this plus one.
    #[inline]
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// Milliseconds since the epoch, or -1 if the record has no timestamp.
    #[inline]
    pub fn timestamp_ms(&self) -> i64 {
        self.timestamp_ms
    }

    /// Whether the producer or the broker set the timestamp.
    #[inline]
    pub fn timestamp_type(&self) -> TimestampType {
        self.timestamp_type
    }

    /// The epoch of the leader that appended the record, if known.
    #[inline]
    pub fn leader_epoch(&self) -> Option<i32> {
        (self.leader_epoch >= 0).then_some(self.leader_epoch)
    }

    /// The key, or `None` for null.
    #[inline]
    pub fn key(&self) -> Option<&[u8]> {
        self.key.of(&self.buffer)
    }

    /// The value, or `None` for a tombstone.
    #[inline]
    pub fn value(&self) -> Option<&[u8]> {
        self.value.of(&self.buffer)
    }

    /// The headers in order. A key may occur more than once.
    #[inline]
    pub fn headers(&self) -> Headers<'_> {
        Headers::new(self.header_count, self.headers.of(&self.buffer).unwrap_or_default())
    }

    /// The size of the record in its batch, uncompressed.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.size_bytes as usize
    }

    /// The buffer that this record shares with its neighbours, and the part of it that holds the key, the value and the headers.
    /// The bindings use it to copy neighbouring records together.
    #[doc(hidden)]
    #[inline]
    pub fn place(&self) -> (&[u8], Range<usize>) {
        (&self.buffer.block, self.start() as usize..self.headers.end as usize)
    }

    #[inline]
    fn start(&self) -> u32 {
        self.key.start.min(self.value.start).min(self.headers.start)
    }

    /// A copy of this record alone, which does not count toward `buffer.memory`.
    #[must_use]
    pub fn detach(&self) -> Self {
        let start = self.start();
        let block = self
            .buffer
            .block
            .detached(Slice { start, end: self.headers.end }.of(&self.buffer).unwrap_or_default());
        let moved = |slice: Slice| match slice.start {
            u32::MAX => slice,
            _ => Slice { start: slice.start - start, end: slice.end - start },
        };
        Self {
            buffer: Arc::new(Buffer { partition: self.buffer.partition.clone(), block }),
            key: moved(self.key),
            value: moved(self.value),
            headers: moved(self.headers),
            ..*self
        }
    }
}

/// Shows sizes, not contents, which may be large or confidential.
impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("partition", self.topic_partition())
            .field("offset", &self.offset)
            .field("key_bytes", &self.key().map(<[u8]>::len))
            .field("value_bytes", &self.value().map(<[u8]>::len))
            .finish_non_exhaustive()
    }
}
