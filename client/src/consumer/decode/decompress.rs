//! Decompresses one batch into buffers of whole records, one buffer at a time.

use weir_protocol::records::{BatchError, BatchHeader, Codec, Decompressor, InflateLimits, RecordSpan};

use super::{Chunk, Failure};
use crate::consumer::memory::{Account, Block, Charge, MemoryPool};

/// The most bytes of small records in one output buffer. An application that holds one record keeps its whole buffer.
const MAX_OUTPUT_BYTES: usize = 128 << 10;
/// The memory for a codec's decompression state is rounded up to a multiple of this size, so that batches of similar size
/// can reuse the same state.
const STATE_GRAIN_BYTES: usize = 64 << 10;
/// The limits passed to the decompressor. They are generous, because the consumer's memory pool already bounds the codec's
/// history buffer.
const LIMITS: InflateLimits = InflateLimits {
    max_inflated_bytes: u64::MAX,
    max_zstd_window_log: 27,
    max_snappy_history_bytes: 4 << 20,
};

/// A decompressor and its charged memory, which are reused from batch to batch.
#[derive(Debug)]
pub(super) struct Workspace {
    decompressor: Decompressor,
    pub(super) charge: Charge,
}

/// How far the decompression of one batch has progressed.
#[derive(Debug)]
pub(super) struct Decompression {
    /// The bytes of the batch's compressed body that have not been read yet.
    pub(super) unread: usize,
    /// The size of the state that the codec would use without a memory limit; `None` before decompression starts.
    wanted_state_bytes: Option<usize>,
    /// The first bytes of a record that spans several pieces of decompressed output. They are collected until they show its
    /// size and offset.
    prefix: Vec<u8>,
    record: Option<PartialRecord>,
}

/// A partly decompressed record, whose bytes span several pieces of the decompressor's output.
#[derive(Debug)]
struct PartialRecord {
    offset: i64,
    size_bytes: usize,
    filled: usize,
    /// The buffer for a partly decompressed record. It is `None` until it is allocated, and for a record that is skipped
    /// because it precedes the consumer's position.
    block: Option<Block>,
}

pub(super) enum Output {
    /// Decompression produced whole records, which fill this many bytes at the start of the buffer.
    Records(Block, usize),
    /// A decompressed record was discarded, because it precedes the consumer's position.
    Skipped,
    /// Decompression produced this many bytes, but no record is complete yet.
    Progress(usize),
}

impl Decompression {
    pub(super) fn new(header: &BatchHeader) -> Self {
        Self { unread: header.body_size_bytes(), wanted_state_bytes: None, prefix: Vec::new(), record: None }
    }

    /// Decompresses a bounded part of the batch. After [`Failure::Memory`] it can be called again.
    pub(super) fn step(
        &mut self,
        header: &BatchHeader,
        chunk: &mut Chunk,
        position: i64,
        workspace: &mut Option<Workspace>,
        account: &Account,
    ) -> Result<Output, Failure> {
        let decompressor = match workspace {
            Some(workspace) if self.wanted_state_bytes.is_some() => &mut workspace.decompressor,
            _ => return self.begin(header, chunk, workspace, account).map(|()| Output::Progress(0)),
        };
        let piece = decompressor.piece();
        if piece.is_empty() {
            let read =
                chunk.with_body(self.unread, |body| decompressor.step(body)).map_err(
                    |error| match error {
                        BatchError::DecompressMemory { .. } => self.lacks_history(header),
                        error => error.into(),
                    },
                )?;
            chunk.advance(read);
            self.unread -= read;
            return match decompressor.piece().len() {
                0 => Err(Failure::Corrupt("the batch ends before its last record".to_owned())),
                len => Ok(Output::Progress(len)),
            };
        }
        let (consumed, output) = match self.record.take() {
            Some(mut record) => {
                let result = self.continue_record(&mut record, piece, position, account);
                self.record = Some(record).filter(|record| record.filled < record.size_bytes);
                result?
            }
            None => self.begin_records(header, piece, position, account)?,
        };
        decompressor.consume(consumed);
        Ok(output)
    }

    fn begin(
        &mut self,
        header: &BatchHeader,
        chunk: &Chunk,
        workspace: &mut Option<Workspace>,
        account: &Account,
    ) -> Result<(), Failure> {
        let codec: Codec = header.compression()?;
        let limit = account.pool.limit();
        let wanted = chunk.with_body(self.unread, |body| body.working_memory_bytes(header, &LIMITS))?;
        // A compressed frame may declare a far larger history window than it uses. So limit the decompressor's memory,
        // leaving room for a record that is a third of `buffer.memory`. If the batch spans several buffers, they are freed
        // as they are read, so their memory counts toward that room.
        let input = chunk.charged_bytes();
        let is_replaced = chunk.spans.len() > 1 && input <= limit / 2;
        let reserved = if is_replaced { input.max(limit / 3) } else { input + limit / 3 };
        let most = limit.saturating_sub(reserved + MAX_OUTPUT_BYTES).max(limit / 8);
        let bytes = wanted.next_multiple_of(STATE_GRAIN_BYTES).min(most);
        // Reuse the codec's state only if it is not much larger than this batch needs. The excess would take memory from a
        // large record, and could make the `buffer.memory` that errors recommend (`needed_bytes`) too small.
        workspace.take_if(|kept| !(bytes..=bytes + limit / 20).contains(&kept.charge.bytes()));
        let workspace = match workspace {
            Some(workspace) => workspace,
            none => {
                let charge = account.charge_decoding(bytes)?;
                none.insert(Workspace { decompressor: Decompressor::new(bytes), charge })
            }
        };
        chunk.with_body(self.unread, |body| workspace.decompressor.begin(codec, body, &LIMITS))?;
        self.wanted_state_bytes = Some(wanted);
        Ok(())
    }

    /// Copies the whole records at the start of `piece`, or starts a record that continues in the next piece. A record
    /// before `position` is skipped instead.
    fn begin_records(
        &mut self,
        header: &BatchHeader,
        piece: &[u8],
        position: i64,
        account: &Account,
    ) -> Result<(usize, Output), Failure> {
        if self.prefix.is_empty()
            && let Ok(Some((size_bytes, offset_delta @ 0..))) = RecordSpan::peek(piece)
            && size_bytes <= piece.len()
            && header.base_offset.saturating_add(offset_delta.into()) < position
        {
            return Ok((size_bytes, Output::Skipped));
        }
        let window = &piece[..piece.len().min(MAX_OUTPUT_BYTES).min(account.pool.limit() / 32)];
        let mut len = 0;
        while self.prefix.is_empty()
            && let Ok(Some(size)) = RecordSpan::size_bytes(&window[len..])
            && size <= window.len() - len
        {
            len += size;
        }
        if len > 0 {
            let mut block = account.output_block(len)?;
            block.cover(len)?;
            block[..len].copy_from_slice(&window[..len]);
            return Ok((len, Output::Records(block, len)));
        }
        for (index, byte) in piece.iter().enumerate() {
            self.prefix.push(*byte);
            if let Some((size_bytes, offset_delta)) = RecordSpan::peek(&self.prefix)? {
                // Leave the last byte unread in the decompressed output, so that the partial record always has more input to
                // continue with.
                self.prefix.pop();
                let offset = header.base_offset.saturating_add(offset_delta.into());
                self.record =
                    Some(PartialRecord { offset, size_bytes, filled: self.prefix.len(), block: None });
                return Ok((index, Output::Progress(index)));
            }
        }
        Ok((piece.len(), Output::Progress(piece.len())))
    }

    fn continue_record(
        &mut self,
        record: &mut PartialRecord,
        piece: &[u8],
        position: i64,
        account: &Account,
    ) -> Result<(usize, Output), Failure> {
        let part = &piece[..piece.len().min(record.size_bytes - record.filled).min(MAX_OUTPUT_BYTES)];
        let end = record.filled + part.len();
        if record.offset >= position {
            let block = match &mut record.block {
                Some(block) => block,
                _ if record.size_bytes > account.pool.limit() => {
                    return Err(Failure::Memory(record.size_bytes));
                }
                none => none.insert(account.output_block(record.size_bytes)?),
            };
            block.cover(end)?;
            block[..self.prefix.len()].copy_from_slice(&self.prefix);
            block[record.filled..end].copy_from_slice(part);
        }
        self.prefix.clear();
        record.filled = end;
        let output = match record.block.take_if(|_| end == record.size_bytes) {
            Some(block) => Output::Records(block, end),
            None if end == record.size_bytes => Output::Skipped,
            None => Output::Progress(0),
        };
        Ok((part.len(), output))
    }

    /// The bytes of `buffer.memory` that the partly decompressed record is using.
    pub(super) fn charged_bytes(&self) -> usize {
        self.record.as_ref().and_then(|record| record.block.as_ref()).map_or(0, Block::charged_bytes)
    }

    /// Builds the error for a decompression step that needs more memory than `buffer.memory` has, even if nothing else uses
    /// any.
    pub(super) fn too_large(&self, header: &BatchHeader, missing_bytes: usize) -> Failure {
        let state_bytes = self.wanted_state_bytes.unwrap_or(missing_bytes) + STATE_GRAIN_BYTES;
        let output_bytes = self.record.as_ref().map_or(MAX_OUTPUT_BYTES, |record| record.size_bytes);
        Failure::TooLarge {
            offset: self.record.as_ref().map(|record| record.offset),
            needed_bytes: with_margin(
                header.size_bytes() + state_bytes + MemoryPool::exact_cost(output_bytes),
            ),
        }
    }

    fn lacks_history(&self, header: &BatchHeader) -> Failure {
        let bytes =
            header.size_bytes() + self.wanted_state_bytes.unwrap_or(0) + STATE_GRAIN_BYTES + MAX_OUTPUT_BYTES;
        Failure::TooLarge { offset: None, needed_bytes: with_margin(bytes + bytes / 2) }
    }
}

/// Adds a margin to a size, for the rounding of buffers and for other batches that share its buffer.
fn with_margin(bytes: usize) -> usize {
    bytes + bytes / 16 + (512 << 10)
}
