//! Compresses the bodies of many batches, each within its own buffer, with one reused context.

use std::fmt;
use std::io::IoSlice;

use zstd::zstd_safe::{compress_bound, get_error_name};

use super::deflate::{Compressor, Lz4Encoder, failed};
use super::inflate::{Rules, Source};
use super::{BatchError, Body, Codec, Compression, InflateLimits, Scratch, compressor_memory_bytes};

/// The input bytes compressed in one step. After each step, the output is copied over input that has been consumed.
const STEP_BYTES: usize = 64 << 10;
/// The Java client's default LZ4 level, which selects the fast compressor. All other levels select LZ4HC.
const FAST_LZ4_LEVEL: i32 = 9;
/// The memory in bytes for the LZ4HC compressor's state and its table for optimal parsing.
const HIGH_LZ4_BYTES: usize = 384 << 10;

/// A compressor for batch bodies of any size. It uses a fixed amount of memory, which it allocates on first use.
pub struct InPlaceCompressor {
    compression: Compression,
    compressor: Option<Compressor>,
    out: Vec<u8>,
    out_bytes: usize,
}

impl InPlaceCompressor {
    /// Creates a compressor for batch bodies that are usually at most `body_bytes` long. A body whose compressed form is
    /// larger than that is compressed twice. For LZ4, the level has the meaning of Kafka's `compression.lz4.level`.
    #[must_use]
    pub fn new(compression: Compression, body_bytes: usize) -> Self {
        Self { compression, compressor: None, out: Vec::new(), out_bytes: compress_bound(body_bytes) }
    }

    /// An upper bound in bytes of the memory that the compressor allocates.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let high = if self.high_lz4_level().is_some() { HIGH_LZ4_BYTES } else { 0 };
        match self.compression.codec {
            Codec::None => 0,
            _ => compressor_memory_bytes(self.compression) + high + self.out_bytes,
        }
    }

    /// Replaces `buffer[..length]` with its compressed form and returns the new length. Returns `None`, with `buffer`
    /// unchanged, if that form does not fit in `buffer`.
    ///
    /// # Errors
    /// [`BatchError::Compress`] if the compressor runs out of memory. The contents of `buffer` are then undefined.
    ///
    /// # Panics
    /// If `length` exceeds the buffer.
    pub fn compress(&mut self, buffer: &mut [u8], length: usize) -> Result<Option<usize>, BatchError> {
        if self.compression.codec == Codec::None {
            return Ok(None);
        }
        // The compressor is stored for reuse only on success, because an error leaves it in the middle of a stream.
        let mut compressor = self.compressor.take().map_or_else(|| self.new_compressor(), Ok)?;
        self.out.clear();
        self.out.reserve_exact(self.out_bytes);
        let compressed = self.run(&mut compressor, buffer, length)?;
        self.compressor = Some(compressor);
        Ok(compressed)
    }

    /// Reverses [`Self::compress`] for a body of at most `body_bytes`, and returns its original length.
    ///
    /// # Errors
    /// If `buffer[..length]` is not the compressed form of such a body.
    ///
    /// # Panics
    /// If `length` exceeds the buffer.
    pub fn decompress(&mut self, buffer: &mut [u8], length: usize) -> Result<usize, BatchError> {
        let codec = self.compression.codec;
        // Free the compressor, so that the decompressor can use its share of the memory.
        self.compressor = None;
        self.out.clear();
        self.out.reserve_exact(self.out_bytes);
        let (body, mut scratch) = ([IoSlice::new(&buffer[..length])], Scratch::default());
        let limits = InflateLimits::default();
        let mut source = Source::new(codec, Body::from_slices(&body), Rules::Stored, &limits, &mut scratch)?;
        loop {
            let piece = source.fill()?;
            let count = piece.len();
            if count == 0 {
                break;
            }
            if self.out.len() + count > self.out_bytes.min(buffer.len()) {
                return Err(failed(codec, "the body does not fit its buffer"));
            }
            self.out.extend_from_slice(piece);
            source.consume(count);
        }
        drop(source);
        buffer[..self.out.len()].copy_from_slice(&self.out);
        Ok(self.out.len())
    }

    fn high_lz4_level(&self) -> Option<i32> {
        self.compression
            .level
            .filter(|level| self.compression.codec == Codec::Lz4 && *level != FAST_LZ4_LEVEL)
    }

    fn new_compressor(&self) -> Result<Compressor, BatchError> {
        let mut compressor = Compressor::new(self.compression)?;
        if let Compressor::Lz4 { encoder, .. } = &mut compressor {
            *encoder = Lz4Encoder::Native { high_level: self.high_lz4_level() };
        }
        Ok(compressor)
    }

    fn run(
        &mut self,
        compressor: &mut Compressor,
        buffer: &mut [u8],
        length: usize,
    ) -> Result<Option<usize>, BatchError> {
        let (out, out_bytes) = (&mut self.out, self.out_bytes);
        // Compressed output waits in a separate buffer while it would overwrite input that is not compressed yet. `lead` is
        // the most bytes that wait there at once.
        let (mut total, mut lead) = (0, 0);
        match compressor {
            // When zstd gets the whole input in one call, it sizes its tables for that input and does not copy it.
            Compressor::Zstd { context, .. } if compress_bound(length) <= out_bytes => {
                let result = context.compress2(out, &buffer[..length]);
                total = result.map_err(|code| failed(Codec::Zstd, get_error_name(code)))?;
            }
            _ => {
                let mut placed = 0;
                for step in steps(length) {
                    advance(compressor, &buffer[step.clone()], &mut |bytes| {
                        total += bytes.len();
                        if total <= out_bytes {
                            out.extend_from_slice(bytes);
                        }
                    })?;
                    lead = lead.max(total - placed);
                    placed = total.min(step.end);
                }
            }
        }
        if total > buffer.len() || lead > out_bytes {
            return Ok(None);
        }
        let mut placed = 0;
        if total > out_bytes {
            // The second compression pass repeats the steps of the first, so its output is the same and is known to fit.
            out.clear();
            for step in steps(length) {
                advance(compressor, &buffer[step.clone()], &mut |bytes| out.extend_from_slice(bytes))?;
                let count = out.len().min(step.end - placed);
                buffer[placed..placed + count].copy_from_slice(&out[..count]);
                out.drain(..count);
                placed += count;
            }
        }
        let end = placed + out.len();
        let rest = buffer
            .get_mut(placed..end)
            .ok_or(failed(self.compression.codec, "the two compression passes produced different sizes"))?;
        rest.copy_from_slice(out);
        Ok(Some(end))
    }
}

/// The input ranges to compress one after another, followed by an empty range that ends the stream.
fn steps(length: usize) -> impl Iterator<Item = std::ops::Range<usize>> {
    let pieces = (0..length).step_by(STEP_BYTES).map(move |start| start..length.min(start + STEP_BYTES));
    pieces.chain(std::iter::once(length..length))
}

fn advance(compressor: &mut Compressor, piece: &[u8], put: &mut dyn FnMut(&[u8])) -> Result<(), BatchError> {
    let mut sink = |bytes: &[u8]| {
        put(bytes);
        Ok(())
    };
    if piece.is_empty() { compressor.finish(&mut sink) } else { compressor.write(piece, &mut sink) }
}

impl fmt::Debug for InPlaceCompressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InPlaceCompressor").field("compression", &self.compression).finish_non_exhaustive()
    }
}
