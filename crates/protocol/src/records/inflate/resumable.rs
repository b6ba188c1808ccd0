//! Decompression that borrows nothing between steps, so that a reader can pause it and free the input it has read.

use std::ops::Range;

use super::{Body, Input, Rules, State};
use crate::records::{BatchError, Codec, InflateLimits, Scratch};

/// Decompresses batches one after another, piece by piece, within a fixed amount of memory.
pub struct Decompressor {
    scratch: Scratch,
    state: Option<State>,
    ready: Range<usize>,
}

impl Decompressor {
    /// Creates a decompressor that holds at most `limit_bytes`, as [`Scratch::with_limit`] does. Allocates nothing
    /// yet.
    #[must_use]
    pub fn new(limit_bytes: usize) -> Self {
        Self { scratch: Scratch::with_limit(limit_bytes), state: None, ready: 0..0 }
    }

    /// Starts on a batch's body and abandons the previous one. `limits.max_inflated_bytes` is not applied.
    ///
    /// # Errors
    /// An empty zstd body.
    pub fn begin(&mut self, codec: Codec, body: Body<'_>, limits: &InflateLimits) -> Result<(), BatchError> {
        (self.state, self.ready) = (None, 0..0);
        self.state = State::new(codec, &Input::new(body), Rules::Stored, limits)?;
        Ok(())
    }

    /// Decompresses the next piece of the batch body and makes it the current [`piece`](Self::piece), which is empty at the
    /// end. `unread` is the rest of the compressed body; the result is how many of its bytes were read. Input is untrusted.
    ///
    /// # Errors
    /// A corrupt stream, or [`BatchError::DecompressMemory`].
    pub fn step(&mut self, unread: Body<'_>) -> Result<usize, BatchError> {
        let mut input = Input::new(unread);
        let before = input.remaining();
        self.ready = 0..0;
        let ready = self.state.as_mut().map_or(Ok(None), |state| state.step(&mut input, &mut self.scratch));
        input.check()?;
        self.ready = ready?.unwrap_or(0..0);
        Ok(before - input.remaining())
    }

    /// Decompressed bytes that have not been consumed.
    #[must_use]
    pub fn piece(&self) -> &[u8] {
        self.scratch.out.get(self.ready.clone()).unwrap_or_default()
    }

    /// Marks the first `count` of the decompressed bytes as consumed.
    pub fn consume(&mut self, count: usize) {
        self.ready.start += count.min(self.ready.len());
    }
}

impl std::fmt::Debug for Decompressor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Decompressor").field("scratch", &self.scratch).finish_non_exhaustive()
    }
}
