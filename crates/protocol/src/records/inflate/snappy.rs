//! Snappy, decoded element by element straight from the slices: raw blocks (librdkafka, franz-go) and the xerial
//! framing (Java). Nothing compressed is gathered; memory is the history that copies may reach back to.
//!
//! A block of at most `max_snappy_history_bytes` is held as a whole, because an encoder may refer to any of it
//! (klauspost/s2 does, within 4 MiB). Of a larger one that much is kept while the rest streams through.

use std::hint::select_unpredictable;
use std::ops::Range;

use super::Input;
use crate::records::scratch::Scratch;
use crate::records::{BatchError, Codec, InflateLimits};

/// First bytes of the xerial framing; two big-endian i32 versions follow.
const XERIAL_MAGIC: [u8; 8] = *b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;
/// Spare bytes after the output buffer: the decoder copies 16 bytes at a time, and may write this far past the end of a
/// block.
const SLACK_BYTES: usize = 32;
/// The longest copy that one element encodes.
const MAX_COPY_BYTES: usize = 64;
/// Snappy's highest compression ratio: at best, 3 compressed bytes encode a copy of 64 bytes.
const MAX_RATIO: usize = 22;
/// Buffer sizes are rounded up to a multiple of this, so that blocks of similar size can reuse one buffer.
const GRAIN_BYTES: usize = 16 << 10;
/// The smallest history that the decoder keeps. Snappy's reference encoder never refers to data further back than this.
const MIN_HISTORY_BYTES: usize = 64 << 10;

fn corrupt(detail: &'static str) -> BatchError {
    BatchError::Decompress { codec: Codec::Snappy, detail }
}

const SHORT: &str = "stream is truncated";

/// The size of the output buffer for a snappy block that decompresses to `length` bytes.
fn buffer_bytes(length: u64, history: usize) -> usize {
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let held = if length <= history { length } else { history + history / 2 };
    (held + SLACK_BYTES).next_multiple_of(GRAIN_BYTES)
}

/// The bytes of earlier output that the decoder keeps for back-references: the configured limit, raised to the minimum that
/// the decoder needs.
fn history_limit(limits: &InflateLimits) -> usize {
    limits.max_snappy_history_bytes.clamp(MIN_HISTORY_BYTES, 1 << 30)
}

pub(super) fn max_memory_bytes(body_bytes: usize, limits: &InflateLimits) -> usize {
    let history = history_limit(limits);
    buffer_bytes(body_bytes.saturating_mul(MAX_RATIO) as u64, history).min(buffer_bytes(u64::MAX, history))
}

/// The memory needed for the largest block. Only block headers are read; their content is skipped.
pub(super) fn memory_bytes(input: &mut Input<'_>, limits: &InflateLimits) -> Result<usize, BatchError> {
    let history = history_limit(limits);
    let mut state = Snappy::new(limits);
    let mut largest = 0;
    while state.next_block(input)? {
        largest = largest.max(buffer_bytes(state.block_left, history));
        if state.framing == Framing::Raw {
            break;
        }
        if !input.skip(state.compressed_left) {
            return Err(corrupt(SHORT));
        }
        state.block_left = 0;
        state.compressed_left = 0;
    }
    Ok(largest)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Framing {
    Unknown,
    Xerial,
    Raw,
}

pub(super) struct Snappy {
    max_history: usize,
    /// How many bytes of the current block's output are kept for back-references, and how many have been discarded.
    history: usize,
    discarded: usize,
    framing: Framing,
    /// The bytes that the block has yet to decompress to.
    block_left: u64,
    /// The number of compressed bytes of the current snappy block that have not been read yet.
    compressed_left: usize,
    /// The position in the output buffer up to which the current block may write.
    capacity: usize,
    /// The write position in the output buffer, and the start of the output that the caller has not received yet.
    at: usize,
    start: usize,
    /// The remainder of a literal or copy that was interrupted because the output buffer was full or the input slice ended.
    literal_left: usize,
    copy_left: usize,
    copy_offset: usize,
}

impl Snappy {
    pub(super) fn new(limits: &InflateLimits) -> Self {
        Self {
            max_history: history_limit(limits),
            history: 0,
            discarded: 0,
            framing: Framing::Unknown,
            block_left: 0,
            compressed_left: 0,
            capacity: 0,
            at: 0,
            start: 0,
            literal_left: 0,
            copy_left: 0,
            copy_offset: 0,
        }
    }

    pub(super) fn step(
        &mut self,
        input: &mut Input<'_>,
        scratch: &mut Scratch,
    ) -> Result<Option<Range<usize>>, BatchError> {
        loop {
            if self.block_left == 0 {
                if !self.next_block(input)? {
                    return Ok(None);
                }
                let available = scratch.max_out_bytes(Codec::Snappy);
                self.history = self.max_history;
                if buffer_bytes(self.block_left, self.history) > available {
                    self.history =
                        (available.saturating_sub(GRAIN_BYTES + SLACK_BYTES) / 3 * 2).max(MIN_HISTORY_BYTES);
                }
                let bytes = buffer_bytes(self.block_left, self.history);
                // A block that fits in the buffer is written up to its own length. For a larger block, the history is moved
                // to the front whenever the buffer is full.
                self.capacity =
                    usize::try_from(self.block_left).unwrap_or(usize::MAX).min(bytes - SLACK_BYTES);
                scratch.reserve_out(Codec::Snappy, bytes)?;
                self.discarded = 0;
                self.at = 0;
                self.start = 0;
            } else if self.at == self.capacity {
                let keep_from = self.at - self.history.min(self.at);
                scratch.out.copy_within(keep_from..self.at, 0);
                self.at -= keep_from;
                self.discarded += keep_from;
                self.start = self.at;
            }
            self.decode(input, &mut scratch.out)?;
            if self.block_left == 0
                && (self.compressed_left != 0 || self.literal_left != 0 || self.copy_left != 0)
            {
                return Err(corrupt("block is longer than its declared length"));
            }
            let ready = self.start..self.at;
            self.start = self.at;
            if !ready.is_empty() {
                return Ok(Some(ready));
            }
        }
    }

    /// Advances to the next Snappy block and reads its decompressed length. Returns false at the end of the batch body.
    fn next_block(&mut self, input: &mut Input<'_>) -> Result<bool, BatchError> {
        loop {
            match self.framing {
                Framing::Unknown => {
                    if input.is_empty() {
                        return Err(corrupt(SHORT));
                    }
                    if input.look_ahead(Input::array) == Some(XERIAL_MAGIC) {
                        if !input.skip(XERIAL_HEADER_BYTES) {
                            return Err(corrupt(SHORT));
                        }
                        self.framing = Framing::Xerial;
                        continue;
                    }
                    self.framing = Framing::Raw;
                    self.compressed_left = input.remaining();
                }
                Framing::Raw => {
                    return Ok(false);
                }
                Framing::Xerial => {
                    if input.is_empty() {
                        return Ok(false);
                    }
                    let word: [u8; 4] = input.array().ok_or(corrupt(SHORT))?;
                    // Xerial streams may be concatenated, so the next stream's header may appear where a block length is
                    // expected.
                    if word[..] == XERIAL_MAGIC[..4] {
                        if !input.skip(XERIAL_HEADER_BYTES - 4) {
                            return Err(corrupt(SHORT));
                        }
                        continue;
                    }
                    self.compressed_left = usize::try_from(i32::from_be_bytes(word))
                        .map_err(|_| corrupt("block length is negative"))?;
                    if self.compressed_left > input.remaining() {
                        return Err(corrupt(SHORT));
                    }
                }
            }
            let length = self.read_length(input)?;
            if length > (self.compressed_left as u64 + 1) * MAX_RATIO as u64 {
                return Err(corrupt("block declares more data than it can contain"));
            }
            self.block_left = length;
            if length > 0 {
                return Ok(true);
            }
            if self.compressed_left != 0 {
                return Err(corrupt("block is longer than its declared length"));
            }
        }
    }

    /// Reads the varint at the start of a snappy block, which is the block's decompressed length.
    fn read_length(&mut self, input: &mut Input<'_>) -> Result<u64, BatchError> {
        let mut length = 0_u64;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.compressed_byte(input)?;
            length |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                if length > u64::from(u32::MAX) {
                    break;
                }
                return Ok(length);
            }
        }
        Err(corrupt("block length is not a 32-bit varint"))
    }

    fn compressed_byte(&mut self, input: &mut Input<'_>) -> Result<u8, BatchError> {
        self.compressed_left = self.compressed_left.checked_sub(1).ok_or(corrupt(SHORT))?;
        input.byte().ok_or(corrupt(SHORT))
    }

    /// Decodes until the block is complete or its buffer is full.
    fn decode(&mut self, input: &mut Input<'_>, out: &mut [u8]) -> Result<(), BatchError> {
        while self.block_left > 0 && self.at < self.capacity {
            if self.copy_left > 0 {
                self.run_copy(out)?;
                continue;
            }
            let within = input.current().len().min(self.compressed_left);
            let piece = input.current().get(..within).unwrap_or_default();
            if piece.is_empty() {
                return Err(corrupt(SHORT));
            }
            let used = self.decode_piece(piece, out)?;
            input.advance(used);
            self.compressed_left -= used;
            if self.block_left > 0 && self.at < self.capacity && self.literal_left == 0 && self.copy_left == 0
            {
                // The next element's tag spans two slices, or the input has ended.
                self.tag_across(input)?;
            }
        }
        Ok(())
    }

    /// Decodes the Snappy elements whose tags lie completely within `piece`. Returns the number of bytes of `piece` that
    /// were consumed.
    fn decode_piece(&mut self, piece: &[u8], out: &mut [u8]) -> Result<usize, BatchError> {
        let mut i = 0;
        loop {
            if self.literal_left > 0 {
                let count = self.literal_left.min(piece.len() - i).min(self.capacity - self.at);
                let (Some(from), Some(to)) = (piece.get(i..i + count), out.get_mut(self.at..self.at + count))
                else {
                    return Err(corrupt(SHORT));
                };
                to.copy_from_slice(from);
                self.produced(count);
                self.literal_left -= count;
                i += count;
                if self.literal_left > 0 {
                    return Ok(i);
                }
            }
            if self.copy_left > 0 {
                self.run_copy(out)?;
            }
            if self.block_left == 0 || self.at == self.capacity {
                return Ok(i);
            }
            let end = self.at + self.block_left.min((self.capacity - self.at) as u64) as usize;
            let (rest, at) = decode_short(&piece[i..], &mut out[..end], self.at);
            i = piece.len() - rest.len();
            self.produced(at - self.at);
            let Some(&tag) = piece.get(i) else { return Ok(i) };
            let extra = extra_bytes(tag);
            let Some(bytes) = piece.get(i + 1..i + 1 + extra) else { return Ok(i) };
            i += 1 + extra;
            self.element(tag, bytes)?;
        }
    }

    #[inline(always)]
    fn produced(&mut self, count: usize) {
        self.at += count;
        self.block_left -= count as u64;
    }

    #[inline(never)]
    fn tag_across(&mut self, input: &mut Input<'_>) -> Result<(), BatchError> {
        let tag = self.compressed_byte(input)?;
        let mut bytes = [0; 4];
        let extra = extra_bytes(tag);
        for byte in bytes.iter_mut().take(extra) {
            *byte = self.compressed_byte(input)?;
        }
        self.element(tag, bytes.get(..extra).unwrap_or_default())
    }

    /// Starts a Snappy element by decoding a literal's length, or a copy's length and offset.
    #[inline(always)]
    fn element(&mut self, tag: u8, bytes: &[u8]) -> Result<(), BatchError> {
        let mut value = 0_u32;
        for (i, &byte) in bytes.iter().enumerate() {
            value |= u32::from(byte) << (8 * i);
        }
        let upper = tag >> 2;
        let length = match tag & 3 {
            0 => {
                let length = if upper < 60 { usize::from(upper) + 1 } else { value as usize + 1 };
                self.literal_left = length;
                length
            }
            1 => {
                self.copy_offset = usize::from(tag >> 5) << 8 | value as usize;
                self.copy_left = usize::from(upper & 7) + 4;
                self.copy_left
            }
            _ => {
                self.copy_offset = value as usize;
                self.copy_left = usize::from(upper) + 1;
                self.copy_left
            }
        };
        if length as u64 > self.block_left {
            return Err(corrupt("block is longer than its declared length"));
        }
        Ok(())
    }

    /// The error for a back-reference beyond the kept history. More memory helps only if the memory limit had shortened that
    /// history.
    #[cold]
    fn unreachable_copy(&self) -> BatchError {
        if !(1..=self.max_history.min(self.at + self.discarded)).contains(&self.copy_offset) {
            return corrupt("copy offset is out of range");
        }
        let (needed, limit) = (self.copy_offset as u64, self.history as u64);
        BatchError::DecompressMemory { codec: Codec::Snappy, what: "a history window", needed, limit }
    }

    /// Copies the bytes of the pending snappy back-reference, as far as the output buffer has space.
    #[inline(always)]
    fn run_copy(&mut self, out: &mut [u8]) -> Result<(), BatchError> {
        let (at, offset) = (self.at, self.copy_offset);
        if offset == 0 || offset > at {
            return Err(self.unreachable_copy());
        }
        let count = self.copy_left.min(self.capacity - at);
        let from = at - offset;
        if offset >= 16 && at + count + SLACK_BYTES <= out.len() {
            let mut done = 0;
            while done < count {
                let mut block = [0; 16];
                block.copy_from_slice(&out[from + done..from + done + 16]);
                out[at + done..at + done + 16].copy_from_slice(&block);
                done += 16;
            }
        } else if offset >= count {
            out.copy_within(from..from + count, at);
        } else if offset == 1 {
            let byte = out[from];
            out[at..at + count].fill(byte);
        } else {
            for i in 0..count {
                out[at + i] = out[from + i];
            }
        }
        self.produced(count);
        self.copy_left -= count;
        Ok(())
    }
}

/// Decodes the usual elements of `input` into `out` from `at` on, and returns the rest of the input and the new position. It stops
/// before the end of either buffer, and at a long literal, a far or overlapping copy, or an invalid offset.
///
/// Literals and copies alternate unpredictably, so both take the same instructions and move a fixed number of bytes.
#[inline(always)]
fn decode_short<'a>(mut input: &'a [u8], out: &mut [u8], mut at: usize) -> (&'a [u8], usize) {
    const HALF: usize = MAX_COPY_BYTES / 2;
    while at + MAX_COPY_BYTES < out.len()
        && let Some((&tag, after)) = input.split_first()
        && let Some(literal) = after.first_chunk::<MAX_COPY_BYTES>()
    {
        let (kind, upper) = (usize::from(tag & 3), usize::from(tag >> 2));
        let (is_literal, is_near) = (kind == 0, kind == 1);
        let length = select_unpredictable(is_near, (upper & 7) + 4, upper + 1);
        let high = select_unpredictable(is_near, tag >> 5, literal[1]);
        let offset = usize::from(u16::from_le_bytes([literal[0], high]));
        let is_unusual_copy = (kind == 3) | (offset < length) | (offset > at);
        if select_unpredictable(is_literal, upper >= 60, is_unusual_copy) {
            break;
        }
        let from = select_unpredictable(is_literal, at, at.wrapping_sub(offset));
        let Some(earlier) = out[from..].first_chunk() else { break };
        let source = select_unpredictable(is_literal, literal, earlier);
        if length <= HALF {
            let Some(&bytes) = source.first_chunk::<HALF>() else { break };
            out[at..at + HALF].copy_from_slice(&bytes);
        } else {
            let bytes = *source;
            out[at..at + MAX_COPY_BYTES].copy_from_slice(&bytes);
        }
        at += length;
        input = &after[select_unpredictable(is_literal, upper + 1, kind)..];
    }
    (input, at)
}

/// The number of length or offset bytes that follow a snappy element's tag byte, not counting a literal's content.
#[inline(always)]
fn extra_bytes(tag: u8) -> usize {
    match tag & 3 {
        0 => (usize::from(tag >> 2) + 1).saturating_sub(60),
        1 => 1,
        2 => 2,
        _ => 4,
    }
}
