//! A safe wrapper of libzstd's block-by-block decoder, in which the caller owns the history.
//!
//! The library's streaming decoder allocates the declared window. With a smaller window patched into the header, it
//! resolves a match that is too far to overwritten bytes and reports nothing. Here every call names the bytes that
//! matches may refer to, and the library rejects any other match.

#![allow(unsafe_code, reason = "zstd-safe does not wrap the buffer-less API")]

use std::ops::Range;

use zstd::zstd_safe::{get_error_name, zstd_sys as sys};

/// The memory counted for one zstd decompression context. libzstd 1.6 needs 94 KiB.
pub(in crate::records) const CONTEXT_BYTES: usize = 112 << 10;

/// The layout of the zstd decompression buffer: where one block's output goes, and where the earlier output (the history)
/// is.
pub(super) struct Layout {
    /// The buffer range of the older part of the decompression history. It is empty, or lies after the range `output`.
    pub(super) older: Range<usize>,
    /// The length in bytes of the most recently decompressed data that zstd may refer back to. That data ends where the
    /// range `output` starts.
    pub(super) recent_bytes: usize,
    pub(super) output: Range<usize>,
}

/// A libzstd decompression context, which holds the entropy tables and the state of the current frame.
pub(in crate::records) struct Context {
    /// The memory for libzstd's `ZSTD_DCtx`, which lives in this vector's spare capacity and never moves. The `ZSTD_DCtx`
    /// allocates nothing itself.
    workspace: Vec<u64>,
    /// Whether decompression of a zstd frame has begun, and no libzstd call has failed since.
    usable: bool,
    /// Whether the frame has produced a byte. Until then, the library knows no history.
    has_output: bool,
}

impl Context {
    pub(super) fn new() -> Option<Self> {
        let mut workspace = Vec::<u64>::with_capacity(CONTEXT_BYTES / size_of::<u64>());
        let start = workspace.as_mut_ptr().cast();
        // SAFETY: the workspace is 8-byte aligned and has this size; the library checks that the size is enough.
        let context = unsafe { sys::ZSTD_initStaticDCtx(start, CONTEXT_BYTES) };
        (context == start.cast()).then_some(Self { workspace, usable: false, has_output: false })
    }

    fn raw(&mut self) -> *mut sys::ZSTD_DCtx {
        self.workspace.as_mut_ptr().cast()
    }

    fn checked(&mut self, code: usize) -> Result<usize, &'static str> {
        // SAFETY: `ZSTD_isError` only inspects its integer argument.
        self.usable = unsafe { sys::ZSTD_isError(code) } == 0;
        if self.usable { Ok(code) } else { Err(get_error_name(code)) }
    }

    pub(super) fn begin_frame(&mut self) -> Result<(), &'static str> {
        self.has_output = false;
        // SAFETY: `new` initialized the context.
        let code = unsafe { sys::ZSTD_decompressBegin(self.raw()) };
        self.checked(code).map(drop)
    }

    /// Length of the input that `decode` takes next; 0 at the end of the frame.
    pub(super) fn next_input_bytes(&mut self) -> usize {
        // SAFETY: `begin_frame` initialized the field that this reads.
        if self.usable { unsafe { sys::ZSTD_nextSrcSizeToDecompress(self.raw()) } } else { 0 }
    }

    /// Decodes one header, block or checksum and returns the number of bytes written.
    pub(super) fn decode(
        &mut self,
        input: &[u8],
        buffer: &mut [u8],
        layout: &Layout,
    ) -> Result<usize, &'static str> {
        let Layout { older, recent_bytes, output } = layout;
        assert!(!input.is_empty() && input.len() == self.next_input_bytes());
        assert!(*recent_bytes <= output.start && output.start < output.end && output.end <= buffer.len());
        assert!(older.is_empty() || (output.end <= older.start && older.end <= buffer.len()));
        let mut recent = output.start - recent_bytes..output.start;
        if self.has_output && older.is_empty() && recent.is_empty() {
            return Err("no history is left");
        }
        // The library remembers the last two non-adjacent segments, and cannot forget one. No buffer is adjacent to the middle
        // of this array. The recent history continues in the output, so alone it would be one segment: its first byte then
        // moves here, and is the other.
        let mut isolated = [0; 3];
        if older.is_empty()
            && let Some(first) = recent.next()
        {
            isolated[1] = buffer[first];
        }
        let (context, base) = (self.raw(), buffer.as_mut_ptr());
        // SAFETY: all ranges are inside `buffer`, and the output overlaps no history (asserted above). Once there is output,
        // each call names at least two segments, counting the output, so no pointer from an earlier call is read.
        let code = unsafe {
            if self.has_output {
                sys::ZSTD_insertBlock(context, isolated.as_ptr().add(1).cast(), 1);
                for part in [older.clone(), recent].into_iter().filter(|part| !part.is_empty()) {
                    sys::ZSTD_insertBlock(context, base.add(part.start).cast(), part.len());
                }
            }
            let to = base.add(output.start).cast();
            sys::ZSTD_decompressContinue(context, to, output.len(), input.as_ptr().cast(), input.len())
        };
        let produced = self.checked(code)?;
        self.has_output |= produced > 0;
        Ok(produced)
    }
}
