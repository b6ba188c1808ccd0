//! Zstandard (RFC 8878), decompressed block by block into a ring buffer.
//!
//! The ring holds the smallest of the declared window, what the frame's blocks can produce, and what the limits allow.
//! A frame fails for lack of memory only when a block cannot be decoded from the history that was kept.

mod context;
mod frame;

use std::ops::Range;

use context::Layout;
pub(in crate::records) use context::{CONTEXT_BYTES, Context};
use frame::Frame;

use super::{Input, Rules};
use crate::records::scratch::Scratch;
use crate::records::{BatchError, Codec, InflateLimits};

/// Largest block of any frame, compressed or not.
const MAX_BLOCK_BYTES: usize = 128 << 10;
/// The bytes of the ring buffer that hold no history: the block being written, and an unused end shorter than a block.
const RING_OVERHEAD_BYTES: usize = 2 * MAX_BLOCK_BYTES;
/// The size of a decompression buffer is rounded up to a multiple of this, so that zstd frames of similar size can reuse one
/// buffer.
const GRAIN_BYTES: usize = 16 << 10;
const MIN_WINDOW_LOG: u32 = 10;
/// The largest zstd window that a produced batch may declare, because Java consumers cannot read a frame with a larger one.
const MAX_WINDOW_LOG: u32 = 27;

fn corrupt(detail: &'static str) -> BatchError {
    BatchError::Decompress { codec: Codec::Zstd, detail }
}

fn truncated() -> BatchError {
    corrupt("stream is truncated")
}

fn window_too_large(needed: u64, limit: u64) -> BatchError {
    BatchError::DecompressMemory { codec: Codec::Zstd, what: "window", needed, limit }
}

fn max_window_bytes(limits: &InflateLimits) -> usize {
    1 << limits.max_zstd_window_log.clamp(MIN_WINDOW_LOG, MAX_WINDOW_LOG)
}

/// Returns the sizes of two buffers for a zstd frame: the output ring buffer, and the buffer that assembles a block that is
/// not contiguous in the input.
fn buffer_bytes(frame: &Frame, max_window_bytes: usize) -> (usize, usize) {
    let wrapping = frame.window_bytes.min(max_window_bytes as u64) + RING_OVERHEAD_BYTES as u64;
    // Add one byte to the ring buffer, because the decoder needs a non-empty output buffer even after the last block.
    let ring = wrapping.min(frame.max_output_bytes + 1) as usize;
    (ring.next_multiple_of(GRAIN_BYTES), frame.max_input_bytes.max(1).next_multiple_of(GRAIN_BYTES))
}

pub(super) fn memory_bytes(input: &mut Input<'_>, limits: &InflateLimits) -> Result<usize, BatchError> {
    let mut largest = 0;
    while frame::find_next(input)? {
        let (ring, staging) = buffer_bytes(&Frame::scan(input)?, max_window_bytes(limits));
        largest = largest.max(ring + staging);
    }
    Ok(CONTEXT_BYTES + largest)
}

pub(super) fn max_memory_bytes(limits: &InflateLimits) -> usize {
    CONTEXT_BYTES + max_window_bytes(limits).max(GRAIN_BYTES) + RING_OVERHEAD_BYTES + MAX_BLOCK_BYTES
}

/// The output of the frame that is being decompressed.
struct Ring {
    frame: Frame,
    capacity: usize,
    /// The write position in the ring buffer.
    at: usize,
    /// The position in the ring buffer at which the decompressed output ended just before writing last wrapped around to the
    /// start.
    lap_end: usize,
    produced_bytes: u64,
}

impl Ring {
    fn wraps(&self) -> bool {
        self.capacity as u64 <= self.frame.max_output_bytes
    }

    /// Chooses where in the ring buffer the next block is written. The block's history is the earlier output that it will
    /// not overwrite, up to the frame's declared window size.
    fn next_layout(&mut self) -> Layout {
        if self.wraps() && self.at + MAX_BLOCK_BYTES > self.capacity {
            self.lap_end = std::mem::take(&mut self.at);
        }
        let output = self.at..self.capacity.min(self.at + MAX_BLOCK_BYTES);
        let window = usize::try_from(self.frame.window_bytes).unwrap_or(usize::MAX);
        let recent_bytes = self.at.min(window);
        let older = self.lap_end.saturating_sub(window - recent_bytes).max(output.end)..self.lap_end;
        Layout { older, recent_bytes, output }
    }

    /// Classifies a decoding error. The library reports a match beyond the history as corruption, so corruption is
    /// certain only with full history.
    fn failure(&self, layout: &Layout, detail: &'static str) -> BatchError {
        let kept = (layout.older.len() + layout.recent_bytes) as u64;
        if kept < self.produced_bytes.min(self.frame.window_bytes) {
            window_too_large(self.frame.window_bytes.min(self.frame.max_output_bytes), kept)
        } else {
            corrupt(detail)
        }
    }
}

pub(super) struct Zstd {
    max_window_bytes: usize,
    rules: Rules,
    /// The current frame's ring buffer, or `None` between frames.
    ring: Option<Ring>,
}

impl Zstd {
    pub(super) fn new(input: &Input<'_>, limits: &InflateLimits, rules: Rules) -> Result<Self, BatchError> {
        if input.remaining() == 0 {
            return Err(truncated());
        }
        Ok(Self { max_window_bytes: max_window_bytes(limits), rules, ring: None })
    }

    fn begin_frame(&self, input: &mut Input<'_>, scratch: &mut Scratch) -> Result<Ring, BatchError> {
        let frame = input.look_ahead(Frame::scan)?;
        if self.rules == Rules::Produced && frame.window_bytes > 1 << MAX_WINDOW_LOG {
            return Err(window_too_large(frame.window_bytes, 1 << MAX_WINDOW_LOG));
        }
        let (wanted, staging) = buffer_bytes(&frame, self.max_window_bytes);
        let available = scratch.max_out_bytes(Codec::Zstd).saturating_sub(staging);
        let capacity = wanted.min(available.max(RING_OVERHEAD_BYTES));
        scratch.reserve_out(Codec::Zstd, capacity + staging)?;
        let context = match &mut scratch.zstd {
            Some(context) => context,
            none => none.insert(Context::new().ok_or(corrupt("no memory for a context"))?),
        };
        context.begin_frame().map_err(corrupt)?;
        Ok(Ring { frame, capacity, at: 0, lap_end: 0, produced_bytes: 0 })
    }

    pub(super) fn step(
        &mut self,
        input: &mut Input<'_>,
        scratch: &mut Scratch,
    ) -> Result<Option<Range<usize>>, BatchError> {
        const WRONG_SIZE: &str = "content size mismatch";
        loop {
            let (Some(ring), Some(context)) = (&mut self.ring, &mut scratch.zstd) else {
                if !frame::find_next(input)? {
                    return Ok(None);
                }
                self.ring = Some(self.begin_frame(input, scratch)?);
                continue;
            };
            if ring.produced_bytes > ring.frame.max_output_bytes {
                return Err(corrupt(WRONG_SIZE));
            }
            let count = context.next_input_bytes();
            if count == 0 {
                if ring.frame.content_bytes.is_some_and(|size| size != ring.produced_bytes) {
                    return Err(corrupt(WRONG_SIZE));
                }
                self.ring = None;
                continue;
            }
            let layout = ring.next_layout();
            let (buffer, staging) = scratch.out.split_at_mut(ring.capacity);
            let produced = input
                .contiguous(count, staging, |bytes| context.decode(bytes, buffer, &layout))
                .ok_or_else(truncated)?
                .map_err(|detail| ring.failure(&layout, detail))?;
            ring.at += produced;
            ring.produced_bytes += produced as u64;
            if produced > 0 {
                return Ok(Some(layout.output.start..ring.at));
            }
        }
    }
}
