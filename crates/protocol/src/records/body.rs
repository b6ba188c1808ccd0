//! The body of a batch, in memory or accessed through a positional reader, and a read position in it.

use std::io::{self, IoSlice};
use std::panic::AssertUnwindSafe;

use super::BatchError;

/// The size of the read buffer that an operation on a [`Body::from_reader`] allocates, in addition to its decompression
/// buffers.
pub const READ_WINDOW_BYTES: usize = 64 << 10;

/// A function that fills a buffer with the bytes at a given position, counted from the start of the batch's body.
pub type ReadAt<'a> = dyn Fn(&mut [u8], u64) -> io::Result<()> + Sync + 'a;

/// The bytes of a batch after its header.
#[derive(Clone, Copy)]
pub struct Body<'a> {
    slices: &'a [IoSlice<'a>],
    reader: Option<&'a ReadAt<'a>>,
    size_bytes: usize,
}

impl<'a> Body<'a> {
    /// Creates a batch body from slices that are in memory.
    #[must_use]
    pub fn from_slices(slices: &'a [IoSlice<'a>]) -> Self {
        Self { slices, reader: None, size_bytes: slices.iter().map(|slice| slice.len()).sum() }
    }

    /// A batch body that is read [`READ_WINDOW_BYTES`] at a time. A failed read ends the operation with
    /// [`BatchError::Read`].
    #[must_use]
    pub fn from_reader(reader: &'a ReadAt<'a>, size_bytes: usize) -> Self {
        Self { slices: &[], reader: Some(reader), size_bytes }
    }

    /// Passes the bytes to `each` in order, without decompressing them.
    ///
    /// # Errors
    /// [`BatchError::Read`].
    pub fn for_each_piece(self, mut each: impl FnMut(&[u8])) -> Result<(), BatchError> {
        let mut input = Input::new(self);
        while !input.is_empty() {
            each(input.current());
            input.advance(usize::MAX);
        }
        input.check()
    }
}

impl std::fmt::Debug for Body<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Body").field("size_bytes", &self.size_bytes).finish_non_exhaustive()
    }
}

/// A saved position in a batch body, to which an [`Input`] can return.
#[derive(Clone, Copy)]
struct Mark<'a> {
    slice: &'a [u8],
    rest: &'a [IoSlice<'a>],
    position: usize,
}

/// A reader of a batch's body. A failed read looks like the end of the body, so callers must call [`check`](Self::check)
/// before they trust the result.
pub(super) struct Input<'a> {
    at: Mark<'a>,
    size_bytes: usize,
    reader: Option<AssertUnwindSafe<&'a ReadAt<'a>>>,
    window: Vec<u8>,
    window_start: usize,
    failure: Option<BatchError>,
}

impl<'a> Input<'a> {
    pub(super) fn new(body: Body<'a>) -> Self {
        let mut input = Self {
            at: Mark { slice: &[], rest: body.slices, position: 0 },
            size_bytes: body.size_bytes,
            reader: body.reader.map(AssertUnwindSafe),
            window: Vec::new(),
            window_start: 0,
            failure: None,
        };
        input.refill();
        input
    }

    /// Fails if an earlier read of the batch body has failed, with that read's error.
    #[inline]
    pub(super) fn check(&self) -> Result<(), BatchError> {
        self.failure.as_ref().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// The next contiguous bytes of the batch's body. The slice is empty only at the end of the body.
    #[inline]
    pub(super) fn current(&self) -> &[u8] {
        match self.reader {
            None => self.at.slice,
            Some(_) => {
                self.window.get(self.at.position.wrapping_sub(self.window_start)..).unwrap_or_default()
            }
        }
    }

    #[inline]
    fn refill(&mut self) {
        while self.at.slice.is_empty()
            && let Some((first, rest)) = self.at.rest.split_first()
        {
            (self.at.slice, self.at.rest) = (first, rest);
        }
        if self.is_empty() && self.remaining() > 0 {
            self.read_window();
        }
    }

    fn read_window(&mut self) {
        let (Some(reader), None) = (&self.reader, &self.failure) else { return };
        self.window_start = self.at.position;
        self.window.resize(self.remaining().min(READ_WINDOW_BYTES), 0);
        if let Err(error) = (reader.0)(&mut self.window, self.window_start as u64) {
            self.window.clear();
            self.failure = Some(BatchError::Read { detail: error.to_string() });
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.current().is_empty()
    }

    /// The number of unread bytes in the batch body.
    pub(super) fn remaining(&self) -> usize {
        self.size_bytes - self.at.position
    }

    /// Advances the read position within the contiguous bytes that [`current`](Self::current) returned, at most to their
    /// end.
    #[inline]
    pub(super) fn advance(&mut self, count: usize) {
        let count = count.min(self.current().len());
        self.at.position += count;
        self.at.slice = self.at.slice.get(count..).unwrap_or_default();
        self.refill();
    }

    /// Advances the read position by any distance. Returns false if the batch body ends first.
    pub(super) fn skip(&mut self, count: usize) -> bool {
        if count > self.remaining() {
            return false;
        }
        let end = self.at.position + count;
        if self.reader.is_some() {
            self.seek(Mark { position: end, ..self.at });
        }
        while self.at.position < end {
            self.advance(end - self.at.position);
        }
        true
    }

    /// Runs the closure `look`, which may read ahead in the batch body, and then restores the read position.
    pub(super) fn look_ahead<T>(&mut self, look: impl FnOnce(&mut Self) -> T) -> T {
        let mark = self.at;
        let found = look(self);
        self.seek(mark);
        found
    }

    fn seek(&mut self, mark: Mark<'a>) {
        self.at = mark;
        self.refill();
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        let byte = *self.current().first()?;
        self.advance(1);
        Some(byte)
    }

    /// Fills `out`; false (with an unspecified position) if the body is shorter.
    pub(super) fn read_exact(&mut self, mut out: &mut [u8]) -> bool {
        while !out.is_empty() {
            if self.is_empty() {
                return false;
            }
            let step = out.len().min(self.current().len());
            let (head, tail) = out.split_at_mut(step);
            head.copy_from_slice(&self.current()[..step]);
            self.advance(step);
            out = tail;
        }
        true
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let mut out = [0; N];
        self.read_exact(&mut out).then_some(out)
    }

    /// Passes the next `count` bytes to `take` as one slice, copying them to `staging` only if they are not contiguous.
    /// `None` if the body or `staging` is too short.
    pub(super) fn contiguous<T>(
        &mut self,
        count: usize,
        staging: &mut [u8],
        take: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        if let Some(bytes) = self.current().get(..count) {
            let taken = take(bytes);
            self.advance(count);
            return Some(taken);
        }
        let staging = staging.get_mut(..count)?;
        self.read_exact(staging).then(|| take(staging))
    }
}
