//! Streams the record bytes of a body in any codec: uncompressed slices are passed through, and compressed ones are
//! decompressed in bounded memory. The memory that a batch needs is known before decompression starts.

mod gzip;
mod lz4;
mod resumable;
mod snappy;
mod zstd;

use std::io::IoSlice;
use std::ops::Range;

pub use self::resumable::Decompressor;
pub(super) use self::zstd::Context as ZstdContext;
use super::body::{Body, Input};
use super::scratch::Scratch;
use super::{BatchError, BatchHeader, Codec, InflateLimits};

/// The size in bytes of the output buffer for gzip decompression.
const WINDOW_BYTES: usize = 64 << 10;

/// An upper bound of a gzip decompressor's memory without its output buffer (zlib-rs: 32 KiB of history and its tables).
const GZIP_STATE_BYTES: usize = 96 << 10;

/// The bytes of memory that a codec's decompressor needs, not counting its output buffer.
pub(super) fn state_bytes(codec: Codec) -> usize {
    match codec {
        Codec::Gzip => GZIP_STATE_BYTES,
        Codec::Zstd => zstd::CONTEXT_BYTES,
        Codec::Lz4 => lz4::ERROR_BYTES,
        Codec::None | Codec::Snappy => 0,
    }
}

/// How strictly a compressed stream is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rules {
    /// The batch comes from a producer, so it must also be readable by Java consumers.
    Produced,
    /// The rules for a batch that is already stored, which only require that it can be decompressed.
    Stored,
}

/// Upper bound in bytes of what reading this batch makes a [`Scratch`] hold on top of what it already holds, known
/// from the frame and block headers. Except for snappy, `body` may end after some dozen bytes; the bound for zstd is then
/// that of any batch. 0 for an uncompressed batch. Readers that hand out records
/// ([`RecordCursor`](super::RecordCursor)) may add their own limit on the size of one record.
///
/// # Errors
/// An unknown codec, or invalid frame or block headers.
pub fn working_memory_bytes(
    header: &BatchHeader,
    body: &[IoSlice<'_>],
    limits: &InflateLimits,
) -> Result<usize, BatchError> {
    Body::from_slices(body).working_memory_bytes(header, limits)
}

impl Body<'_> {
    /// Like [`working_memory_bytes`], but the batch body may also come from a positional reader.
    ///
    /// # Errors
    /// As the function `working_memory_bytes`, or a failed read.
    pub fn working_memory_bytes(
        self,
        header: &BatchHeader,
        limits: &InflateLimits,
    ) -> Result<usize, BatchError> {
        let mut input = Input::new(self);
        let bytes = match header.body_codec()? {
            Codec::None => Ok(0),
            Codec::Gzip => Ok(GZIP_STATE_BYTES + WINDOW_BYTES),
            Codec::Snappy => snappy::memory_bytes(&mut input, limits),
            Codec::Lz4 => lz4::memory_bytes(&mut input, header.body_size_bytes()),
            Codec::Zstd if input.remaining() < header.body_size_bytes() => Ok(zstd::max_memory_bytes(limits)),
            Codec::Zstd => zstd::memory_bytes(&mut input, limits),
        };
        input.check().and(bytes)
    }
}

/// An upper bound of the memory needed to decompress any batch with this codec and compressed body length. Reserve this much
/// when only the batch header has been read.
#[must_use]
pub fn max_working_memory_bytes(codec: Codec, body_size_bytes: usize, limits: &InflateLimits) -> usize {
    match codec {
        Codec::None => 0,
        Codec::Gzip => GZIP_STATE_BYTES + WINDOW_BYTES,
        Codec::Snappy => snappy::max_memory_bytes(body_size_bytes, limits),
        Codec::Lz4 => lz4::max_memory_bytes(body_size_bytes, lz4::MAX_BLOCK_BYTES),
        Codec::Zstd => zstd::max_memory_bytes(limits),
    }
}

enum State {
    Gzip(gzip::Gzip),
    Snappy(snappy::Snappy),
    Lz4(lz4::Lz4),
    Zstd(zstd::Zstd),
}

impl State {
    fn new(
        codec: Codec,
        input: &Input<'_>,
        rules: Rules,
        limits: &InflateLimits,
    ) -> Result<Option<Self>, BatchError> {
        Ok(match codec {
            Codec::None => None,
            Codec::Gzip => Some(Self::Gzip(gzip::Gzip::new(rules))),
            Codec::Snappy => Some(Self::Snappy(snappy::Snappy::new(limits))),
            Codec::Lz4 => Some(Self::Lz4(lz4::Lz4::new(rules))),
            Codec::Zstd => Some(Self::Zstd(zstd::Zstd::new(input, limits, rules)?)),
        })
    }

    /// Decompresses the next piece and returns its range in the output buffer `scratch.out`, or `None` at the end of the
    /// body.
    fn step(
        &mut self,
        input: &mut Input<'_>,
        scratch: &mut Scratch,
    ) -> Result<Option<Range<usize>>, BatchError> {
        match self {
            Self::Gzip(state) => state.step(input, scratch),
            Self::Snappy(state) => state.step(input, scratch),
            Self::Lz4(state) => state.step(input, scratch),
            Self::Zstd(state) => state.step(input, scratch),
        }
    }
}

/// A reader that yields the uncompressed record bytes of a batch body piece by piece, as `BufRead` does.
pub(super) struct Source<'a, 's> {
    input: Input<'a>,
    scratch: &'s mut Scratch,
    /// The decompressor's state, or `None` if the body is not compressed.
    state: Option<State>,
    /// The range of the output buffer `scratch.out` that is decompressed and not yet consumed.
    ready: Range<usize>,
    total: u64,
    limit: u64,
}

impl<'a, 's> Source<'a, 's> {
    pub(super) fn new(
        codec: Codec,
        body: Body<'a>,
        rules: Rules,
        limits: &InflateLimits,
        scratch: &'s mut Scratch,
    ) -> Result<Self, BatchError> {
        scratch.settle();
        let input = Input::new(body);
        let state = State::new(codec, &input, rules, limits)?;
        Ok(Self { input, scratch, state, ready: 0..0, total: 0, limit: limits.max_inflated_bytes })
    }

    /// The next record bytes; empty at the end of the body.
    #[inline]
    pub(super) fn fill(&mut self) -> Result<&[u8], BatchError> {
        if self.state.is_none() {
            self.input.check()?;
            return Ok(self.input.current());
        }
        if self.ready.is_empty() {
            self.inflate()?;
        }
        Ok(self.scratch.out.get(self.ready.clone()).unwrap_or_default())
    }

    fn inflate(&mut self) -> Result<(), BatchError> {
        let ready = self.state.as_mut().map_or(Ok(None), |state| state.step(&mut self.input, self.scratch));
        self.input.check()?;
        self.ready = ready?.unwrap_or(0..0);
        self.total += self.ready.len() as u64;
        if self.total > self.limit {
            return Err(BatchError::InflatedTooLarge { limit: self.limit });
        }
        Ok(())
    }

    /// Marks bytes that the last call of `fill` returned as consumed.
    #[inline]
    pub(super) fn consume(&mut self, count: usize) {
        if self.state.is_none() {
            self.total += count as u64;
            self.input.advance(count);
        } else {
            self.ready.start += count.min(self.ready.len());
        }
    }

    /// The number of uncompressed record bytes that have been read from the batch body so far.
    pub(super) fn inflated_bytes(&self) -> u64 {
        self.total
    }

    /// The buffer in which a reader assembles a record that spans several input slices or pieces of decompressed output.
    pub(super) fn record_buffer(&mut self) -> &mut Vec<u8> {
        &mut self.scratch.record
    }
}

impl Drop for Source<'_, '_> {
    fn drop(&mut self) {
        self.scratch.settle();
    }
}
