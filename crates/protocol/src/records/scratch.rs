//! Decompressor state that is reused across batches, and the bound on its memory.

use flate2::Decompress;

use super::{BatchError, Codec, inflate};

/// Reusable memory for reading compressed batches, owned by one thread or covered by one memory reservation.
///
/// Between two operations it holds at most the `retain_bytes` that it was created with: if it holds more when an operation
/// ends, its memory is freed. During an operation it holds at most `retain_bytes` +
/// [`working_memory_bytes`](super::working_memory_bytes). Reading uncompressed batches allocates nothing, except for a
/// record that a [`RecordCursor`](super::RecordCursor) has to assemble from several slices.
#[derive(Default)]
pub struct Scratch {
    retain_bytes: usize,
    limit_bytes: Option<usize>,
    /// Decompressed bytes: a window (gzip), a block (lz4) or the history (snappy, zstd). For lz4 and zstd, space to make
    /// one compressed block contiguous follows.
    pub(super) out: Vec<u8>,
    /// The buffer for assembling a record that spans several input slices or pieces of decompressed output.
    pub(super) record: Vec<u8>,
    pub(super) zstd: Option<inflate::ZstdContext>,
    pub(super) gzip: Option<Decompress>,
}

impl Scratch {
    /// A `retain_bytes` value that keeps the state of zstd at level 3 (2 MiB window) and of all other codecs' usual
    /// blocks.
    pub const USUAL_RETAIN_BYTES: usize = 3 << 20;

    /// Creates empty decompression state without allocating. If `retain_bytes` is 0, no memory is kept between uses.
    #[must_use]
    pub fn new(retain_bytes: usize) -> Self {
        Self { retain_bytes, ..Self::default() }
    }

    /// A scratch that decompresses within `limit_bytes`, and keeps its buffers between uses. Records that a cursor
    /// assembles are extra.
    ///
    /// The limit may be below [`working_memory_bytes`](super::working_memory_bytes). Zstd and snappy then keep less
    /// history, and a batch that really needs more fails with [`BatchError::DecompressMemory`].
    #[must_use]
    pub fn with_limit(limit_bytes: usize) -> Self {
        Self { limit_bytes: Some(limit_bytes), ..Self::new(limit_bytes) }
    }

    /// The largest output buffer that fits in the memory limit together with the decompressor state of `codec`.
    pub(super) fn max_out_bytes(&self, codec: Codec) -> usize {
        self.limit_bytes.unwrap_or(usize::MAX).saturating_sub(inflate::state_bytes(codec))
    }

    /// Grows the output buffer to at least `len` bytes, leaving memory for the decompressor state of `codec`. Reallocation
    /// loses the content: the old buffer is freed first, so the peak is not the sum of both.
    pub(super) fn reserve_out(&mut self, codec: Codec, len: usize) -> Result<(), BatchError> {
        let limit = self.max_out_bytes(codec);
        if len > limit {
            return Err(BatchError::DecompressMemory {
                codec,
                what: "a buffer",
                needed: len as u64,
                limit: limit as u64,
            });
        }
        if self.limit_bytes.is_some() {
            self.zstd.take_if(|_| codec != Codec::Zstd);
            self.gzip.take_if(|_| codec != Codec::Gzip);
        }
        if !(len..=limit).contains(&self.out.len()) {
            self.out = Vec::new();
            self.out = vec![0; len];
        }
        Ok(())
    }

    /// The bytes of memory that the decompression buffers and state hold now.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.out.capacity()
            + self.record.capacity()
            + self.zstd.as_ref().map_or(0, |_| inflate::state_bytes(Codec::Zstd))
            + self.gzip.as_ref().map_or(0, |_| inflate::state_bytes(Codec::Gzip))
    }

    /// Frees all decompression buffers and codec state if together they exceed `retain_bytes`.
    pub(super) fn settle(&mut self) {
        if self.held_bytes() > self.retain_bytes {
            *self = Self { limit_bytes: self.limit_bytes, ..Self::new(self.retain_bytes) };
        }
    }
}

impl std::fmt::Debug for Scratch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scratch")
            .field("retain_bytes", &self.retain_bytes)
            .field("held_bytes", &self.held_bytes())
            .finish_non_exhaustive()
    }
}
