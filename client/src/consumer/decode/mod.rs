//! Turns received batches into records, lazily: nothing is decompressed or parsed before `poll` asks for it. Input is
//! untrusted.
//!
//! A compressed batch above 1 MiB is freed as it is read; a smaller one stays in memory with its records. Under a
//! shared limit, larger ones stay too, so that the codec's state can go to another consumer without a second fetch.

mod chunk;
mod decompress;
mod excerpt;

use weir_protocol::records::{BatchError, BatchHeader, Codec, HEADER_SIZE_BYTES, RecordFault, RecordSpan};

pub(super) use self::chunk::{Chunk, Position};
use self::decompress::{Decompression, Output, Workspace};
use super::memory::{Account, Shortage};
use super::record::{Record, Span};
use crate::{Error, TopicPartition};

/// After decompressing this many bytes of one chunk of received batches, the decoder lets other partitions deliver at the
/// next batch boundary.
const MAX_TURN_BYTES: usize = 1 << 20;

/// Why decoding stopped before the end of a partition's received batches.
#[derive(Debug)]
enum Failure {
    /// Decoding needs this many more bytes of memory.
    Memory(usize),
    /// One record does not fit in `buffer.memory`. If `offset` is `None`, the rest of the batch does not fit.
    TooLarge {
        offset: Option<i64>,
        needed_bytes: usize,
    },
    Corrupt(String),
}

impl From<Shortage> for Failure {
    fn from(Shortage(bytes): Shortage) -> Self {
        Self::Memory(bytes)
    }
}

impl From<BatchError> for Failure {
    fn from(error: BatchError) -> Self {
        Self::Corrupt(error.to_string())
    }
}

impl From<RecordFault> for Failure {
    fn from(fault: RecordFault) -> Self {
        Self::Corrupt(fault.to_string())
    }
}

#[derive(Debug)]
pub(super) enum Outcome {
    /// All batches that the decoder was given have been read.
    Finished,
    /// The poll's output has reached one of its limits.
    Full,
    /// The decoder has more batches of this partition, but has worked on it for long enough that other partitions should
    /// deliver first.
    TurnEnded,
    /// Decoding lacks memory, and can continue when this many bytes are free.
    Short(Shortage),
    /// Decoding has failed, so the partition cannot be read at the consumer's current position.
    Failed(Error),
}

/// The records that one `poll` has collected, and how much more it may collect.
#[derive(Debug)]
pub(super) struct Sink<'a> {
    pub(super) records: &'a mut Vec<Record>,
    pub(super) max_records: usize,
    /// The uncompressed bytes of records that may still be added. The record that uses them up is the last one.
    pub(super) free_bytes: usize,
    /// Bytes that may still be decompressed or parsed. It bounds how long the consumer's state stays locked.
    pub(super) work_bytes: usize,
    /// The total size of the records that were added to the poll's result since this counter was last reset.
    pub(super) parsed_bytes: usize,
    /// Whether a poll that reaches `max_records` leaves the position right after its last record, as Java's consumer does.
    /// The next poll then skips the transaction markers that follow.
    pub(super) stops_at_last_record: bool,
}

impl Sink<'_> {
    pub(super) fn is_full(&self) -> bool {
        self.records.len() >= self.max_records || self.free_bytes == 0 || self.work_bytes == 0
    }

    /// Whether the poll has to end before it advances `position` to `offset` without delivering a record.
    fn ends_before(&self, position: &Position, offset: i64) -> bool {
        self.stops_at_last_record && self.records.len() >= self.max_records && offset > position.offset
    }

    pub(super) fn push(&mut self, record: Record, size_bytes: usize) {
        self.free_bytes = self.free_bytes.saturating_sub(size_bytes);
        self.records.push(record);
    }

    pub(super) fn spend(&mut self, bytes: usize) {
        self.work_bytes = self.work_bytes.saturating_sub(bytes);
    }
}

/// Decodes records from one chunk of received batches at a time.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    cursor: Option<Cursor>,
    workspace: Option<Workspace>,
}

#[derive(Debug)]
struct Cursor {
    partition: TopicPartition,
    chunk: Chunk,
    /// The chunk with all its buffers, if they are kept so that decompression can start again.
    whole: Option<Chunk>,
    batch: Option<Batch>,
    /// Records that have not been parsed: an uncompressed body, or decompressed output.
    records: Option<Span>,
    decompressed_bytes: usize,
}

#[derive(Debug)]
struct Batch {
    header: BatchHeader,
    /// The byte position at which the current batch starts in the first buffer of received batches.
    start: usize,
    records_left: i32,
    decompression: Option<Decompression>,
    decompressed_bytes: usize,
}

impl Decoder {
    pub(super) fn begin(&mut self, partition: TopicPartition, chunk: Chunk) {
        self.cursor =
            Some(Cursor { partition, chunk, whole: None, batch: None, records: None, decompressed_bytes: 0 });
    }

    /// The partition that is being decoded, and the log position after the batches that the decoder holds.
    pub(super) fn current(&self) -> Option<(&TopicPartition, Position)> {
        self.cursor.as_ref().map(|cursor| (&cursor.partition, cursor.chunk.end))
    }

    /// Stops decoding, and returns the current batch from its start together with the batches after it. Returns `None` if
    /// part of the current batch has already been freed.
    pub(super) fn interrupt(&mut self) -> Option<Chunk> {
        let Cursor { mut chunk, whole, batch, records, .. } = self.cursor.take()?;
        let Some(batch) = batch else { return Some(chunk) };
        if let Some(mut whole) = whole {
            whole.spans.front_mut()?.range.start = batch.start;
            return Some(whole);
        }
        match (chunk.spans.len(), records) {
            (0, Some(body)) if batch.decompression.is_none() => chunk.spans.push_back(body),
            (1, _) => {}
            _ => return None,
        }
        let span = chunk.spans.front_mut()?;
        span.range.start = batch.start;
        (span.range.len() >= batch.header.size_bytes()).then_some(chunk)
    }

    /// The bytes that would be decompressed again if the codec's state were freed. Returns `None` if no state is in use, or if
    /// the batch would have to be fetched again.
    pub(super) fn restart_bytes(&self) -> Option<usize> {
        let cursor = self.workspace.as_ref().and(self.cursor.as_ref())?;
        cursor.whole.as_ref().and(cursor.batch.as_ref()).map(|batch| batch.decompressed_bytes)
    }

    pub(super) fn has_unused_state(&self) -> bool {
        let batch = self.cursor.as_ref().and_then(|cursor| cursor.batch.as_ref());
        self.workspace.is_some() && batch.is_none_or(|batch| batch.decompression.is_none())
    }

    /// The bytes of received batches that the decoder holds and has neither parsed nor decompressed.
    pub(super) fn unread_bytes(&self) -> usize {
        let Some(Cursor { chunk, batch, records, .. }) = &self.cursor else { return 0 };
        let is_uncompressed = batch.as_ref().is_some_and(|batch| batch.decompression.is_none());
        chunk.unread_bytes() + records.as_ref().filter(|_| is_uncompressed).map_or(0, |span| span.range.len())
    }

    /// Frees the codec's state unless a batch is using it.
    pub(super) fn release_unused(&mut self) {
        if self.has_unused_state() {
            self.workspace = None;
        }
    }

    /// Decodes the fetched records at or after `position` into `sink`, and advances `position` past them.
    pub(super) fn read(
        &mut self,
        position: &mut Position,
        sink: &mut Sink<'_>,
        account: &Account,
    ) -> Outcome {
        let Some(cursor) = &mut self.cursor else { return Outcome::Finished };
        let failure = match cursor.read(position, sink, &mut self.workspace, account) {
            Ok(Outcome::Finished) => {
                self.cursor = None;
                return Outcome::Finished;
            }
            Ok(outcome) => return outcome,
            Err(failure) => failure,
        };
        let limit_bytes = account.pool.limit();
        let state_bytes = self.workspace.as_ref().map_or(0, |workspace| workspace.charge.bytes());
        if let (Failure::Memory(bytes), Some(Batch { decompression: Some(decompression), .. })) =
            (&failure, &cursor.batch)
        {
            // A large record needs the memory of the input that has been read.
            let needed_bytes = state_bytes + decompression.charged_bytes() + bytes;
            if cursor.whole.take_if(|whole| whole.charged_bytes() + needed_bytes > limit_bytes).is_some() {
                return self.read(position, sink, account);
            }
        }
        let failure = match (failure, &cursor.batch) {
            (Failure::Memory(bytes), Some(Batch { header, decompression: Some(decompression), .. }))
                if cursor.chunk.charged_bytes() + state_bytes + decompression.charged_bytes() + bytes
                    > limit_bytes =>
            {
                decompression.too_large(header, bytes)
            }
            (failure, _) => failure,
        };
        let partition = cursor.partition.clone();
        let (base_offset, last_offset) = match &cursor.batch {
            Some(batch) => (batch.header.base_offset.max(position.offset), batch.header.last_offset()),
            None => (position.offset, position.offset),
        };
        Outcome::Failed(match failure {
            Failure::Memory(bytes) => return Outcome::Short(Shortage(bytes)),
            Failure::Corrupt(reason) => {
                Error::UnreadableBatch { partition, base_offset, last_offset, reason }
            }
            Failure::TooLarge { offset, needed_bytes } => {
                let offsets = offset.map_or((base_offset, last_offset), |offset| (offset, offset));
                account.too_large_error(partition, offsets, needed_bytes)
            }
        })
    }
}

impl Cursor {
    /// Decodes records into `sink`, the poll's result. It notices the end of the received batches even when `sink` is full,
    /// so that their memory is freed.
    fn read(
        &mut self,
        position: &mut Position,
        sink: &mut Sink<'_>,
        workspace: &mut Option<Workspace>,
        account: &Account,
    ) -> Result<Outcome, Failure> {
        loop {
            let Some(batch) = &mut self.batch else {
                if self.chunk.spans.is_empty() {
                    if sink.ends_before(position, self.chunk.end.offset) {
                        return Ok(Outcome::Full);
                    }
                    advance(position, self.chunk.end);
                    return Ok(Outcome::Finished);
                }
                if self.decompressed_bytes >= MAX_TURN_BYTES {
                    return Ok(Outcome::TurnEnded);
                }
                self.begin_batch(account)?;
                continue;
            };
            if batch.records_left <= 0 {
                if self.records.is_some() {
                    return Err(Failure::Corrupt(
                        "the batch has more records than its header says".to_owned(),
                    ));
                }
                if sink.ends_before(position, batch.header.next_offset()) {
                    return Ok(Outcome::Full);
                }
                self.chunk
                    .advance(batch.decompression.as_ref().map_or(0, |decompression| decompression.unread));
                advance(position, Position::after(&batch.header));
                self.batch = None;
            } else if sink.is_full() {
                return Ok(Outcome::Full);
            } else if let Some(span) = &mut self.records {
                batch.parse(span, position, sink)?;
                self.records.take_if(|span| span.range.is_empty());
            } else if let Some(decompression) = &mut batch.decompression {
                match decompression.step(
                    &batch.header,
                    &mut self.chunk,
                    position.offset,
                    workspace,
                    account,
                )? {
                    Output::Records(block, len) => {
                        self.decompressed_bytes += len;
                        self.records = Some(Span::new(&self.partition, block, len));
                    }
                    Output::Skipped => batch.records_left -= 1,
                    Output::Progress(bytes) => {
                        batch.decompressed_bytes += bytes;
                        sink.spend(bytes);
                    }
                }
            } else {
                return Err(Failure::Corrupt("the batch ends before its last record".to_owned()));
            }
        }
    }

    fn begin_batch(&mut self, account: &Account) -> Result<(), Failure> {
        let truncated = || Failure::Corrupt("the batch is truncated".to_owned());
        let span = self.chunk.spans.front().ok_or_else(truncated)?;
        let header = BatchHeader::parse_prefix(span.bytes()).ok_or_else(truncated)??;
        let start = span.range.start;
        let batch = self.batch.insert(Batch {
            header,
            start,
            records_left: header.record_count,
            decompression: None,
            decompressed_bytes: 0,
        });
        if header.record_count < 0 {
            return Err(Failure::Corrupt(format!("the batch's record count is {}", header.record_count)));
        }
        if header.compression()? == Codec::None {
            let range = start + HEADER_SIZE_BYTES..start + header.size_bytes();
            self.records = (!range.is_empty()).then(|| Span { buffer: span.buffer.clone(), range });
            self.chunk.advance(header.size_bytes());
        } else {
            if account.shares_limit()
                && self.whole.is_none()
                && self.chunk.charged_bytes() <= account.pool.limit() / 4
            {
                self.whole = Some(self.chunk.clone());
            }
            batch.decompression = Some(Decompression::new(&header));
            self.chunk.advance(HEADER_SIZE_BYTES);
        }
        Ok(())
    }
}

impl Batch {
    fn parse(
        &mut self,
        span: &mut Span,
        position: &mut Position,
        sink: &mut Sink<'_>,
    ) -> Result<(), Failure> {
        span.buffer.block.hand_over();
        sink.records.reserve((self.records_left as usize).min(sink.max_records - sink.records.len()));
        let last_offset = self.header.last_offset();
        while self.records_left > 0 && !span.range.is_empty() && !sink.is_full() {
            let parsed = RecordSpan::parse(&self.header, span.bytes())?;
            if !(self.header.base_offset..=last_offset).contains(&parsed.offset) {
                return Err(Failure::Corrupt(format!(
                    "a record has offset {}, outside its batch",
                    parsed.offset
                )));
            }
            let size_bytes = parsed.headers.end;
            if parsed.offset >= position.offset {
                *position = Position {
                    offset: parsed.offset.saturating_add(1),
                    epoch: self.header.partition_leader_epoch,
                };
                sink.push(Record::new(span, &self.header, parsed), size_bytes);
                sink.parsed_bytes += size_bytes;
            }
            span.range.start += size_bytes;
            self.records_left -= 1;
            sink.spend(size_bytes);
        }
        Ok(())
    }
}

fn advance(position: &mut Position, to: Position) {
    if to.offset > position.offset {
        *position = to;
    }
}
