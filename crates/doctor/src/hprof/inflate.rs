//! A zlib-rs gzip stream that can be copied, so that decompression can resume in the middle of a member.
//!
//! The safe API of zlib-rs has no `inflateCopy`; this is the only reason for the `unsafe` code here.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int, c_uint};
use std::io;

use libz_rs_sys as zlib;

/// zlib's `windowBits` value that selects a 32 KiB window and makes zlib handle the gzip header and checksum.
const GZIP_WINDOW_BITS: c_int = 15 + 16;

/// The outcome of one call to the gzip decompressor.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// The gzip member is not finished: the input is used up or the output buffer is full.
    More,
    /// The gzip member ended and its checksum matched.
    End,
    /// The library's description of the corruption.
    Corrupt(String),
}

/// The state of one gzip member. The stream is initialized for as long as this value exists.
pub(super) struct Inflater(Box<zlib::z_stream>);

// SAFETY: the stream owns its state, and its buffer pointers are followed only during `run`, which sets them first.
unsafe impl Send for Inflater {}
// SAFETY: the only method that takes `&self` does not write to the stream.
unsafe impl Sync for Inflater {}

impl Inflater {
    pub(super) fn new() -> io::Result<Self> {
        let mut stream = Box::<zlib::z_stream>::default();
        let size = size_of::<zlib::z_stream>() as c_int;
        // SAFETY: `stream` is a default-initialized `z_stream`, and the version and struct size come from the zlib library
        // itself.
        let code =
            unsafe { zlib::inflateInit2_(&raw mut *stream, GZIP_WINDOW_BITS, zlib::zlibVersion(), size) };
        Self::initialized(stream, code)
    }

    /// Returns an independent copy of a decompression stream that has already run, including its history window.
    pub(super) fn try_clone(&self) -> io::Result<Self> {
        let mut stream = Box::<zlib::z_stream>::default();
        // SAFETY: the source is initialized, and the destination is writable and owns no state.
        let code = unsafe { zlib::inflateCopy(&raw mut *stream, &raw const *self.0) };
        Self::initialized(stream, code)
    }

    fn initialized(stream: Box<zlib::z_stream>, code: c_int) -> io::Result<Self> {
        match code {
            zlib::Z_OK => Ok(Self(stream)),
            _ => Err(io::Error::other(format!("cannot create a gzip decoder: zlib error {code}"))),
        }
    }

    /// Resets the decompressor for the next gzip member.
    pub(super) fn reset(&mut self) {
        // SAFETY: the zlib stream that `inflateReset` receives is initialized.
        unsafe { zlib::inflateReset(&raw mut *self.0) };
    }

    /// Decompresses; returns the bytes read and the bytes written.
    pub(super) fn run(&mut self, input: &[u8], output: &mut [u8]) -> (usize, usize, Status) {
        let length = |bytes: usize| c_uint::try_from(bytes).unwrap_or(c_uint::MAX);
        let (readable, writable) = (length(input.len()), length(output.len()));
        let stream = &mut *self.0;
        (stream.next_in, stream.avail_in) = (input.as_ptr(), readable);
        (stream.next_out, stream.avail_out) = (output.as_mut_ptr(), writable);
        // SAFETY: the stream is initialized, and both buffers are valid for the lengths just set.
        let status = match unsafe { zlib::inflate(stream, zlib::Z_NO_FLUSH) } {
            zlib::Z_OK | zlib::Z_BUF_ERROR => Status::More,
            zlib::Z_STREAM_END => Status::End,
            code if stream.msg.is_null() => Status::Corrupt(format!("zlib error {code}")),
            // SAFETY: a non-null `msg` is a static C string of the library.
            _ => Status::Corrupt(unsafe { CStr::from_ptr(stream.msg) }.to_string_lossy().into_owned()),
        };
        ((readable - stream.avail_in) as usize, (writable - stream.avail_out) as usize, status)
    }
}

impl Drop for Inflater {
    fn drop(&mut self) {
        // SAFETY: the stream is initialized and is not used again.
        unsafe { zlib::inflateEnd(&raw mut *self.0) };
    }
}

impl std::fmt::Debug for Inflater {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Inflater").finish_non_exhaustive()
    }
}
