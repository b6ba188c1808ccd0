//! Walks the batches of a segment file through a fixed window, header by header or byte by byte with the CRC.
//!
//! The window is the caller's (4 KiB for a lookup, 64 KiB for a recovery): nothing is allocated by a length that the
//! file claims. An invalid batch (wrong magic, impossible length, beyond the end) ends the walk with
//! [`ScanError::Bad`].

use std::io;

use crc_fast::{CrcAlgorithm, Digest};
use weir_protocol::records::{
    BatchHeader, CRC_COVERED_START, Crc32c, HEADER_SIZE_BYTES, LOG_OVERHEAD_BYTES, MAGIC_POSITION,
};

use crate::fs::disk::Disk;
use crate::fs::file_handles::FileHandle;
use crate::fs::no_wait;

/// The size of the read buffer for a single offset lookup.
pub(crate) const LOOKUP_WINDOW_BYTES: usize = 4096;
/// The size of the read buffer for scanning a whole segment.
pub(crate) const SCAN_WINDOW_BYTES: usize = 64 * 1024;
/// The read size used when batch headers are further apart than the read buffer is long.
const SPARSE_READ_BYTES: usize = 256;
/// Sizes of the smallest batches ("message sets") of magic 0 and 1.
const MIN_OLD_MESSAGE_BYTES: i32 = 14;

/// A batch as stored in a segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredBatch {
    /// The batch's byte position in the segment.
    pub(crate) position: u64,
    /// The batch's size, including its header.
    pub(crate) size_bytes: u64,
    /// The batch's header. For messages of magic 0 and 1 (from before Kafka 0.11) only offset, timestamp, magic and
    /// CRC are meaningful; base and last offset are equal.
    pub(crate) header: BatchHeader,
}

impl StoredBatch {
    pub(crate) fn end(&self) -> u64 {
        self.position + self.size_bytes
    }

    pub(crate) fn is_v2(&self) -> bool {
        self.header.magic == 2
    }
}

/// Why a scan of a segment's batches ended early.
#[derive(Debug)]
pub(crate) enum ScanError {
    /// The file cannot be read.
    Io(io::Error),
    /// No batch can begin at this position.
    Bad { position: u64, reason: String },
}

impl From<io::Error> for ScanError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Walks the batches between two positions of a file.
pub(crate) struct Scanner<'a> {
    disk: &'a Disk,
    handle: &'a FileHandle,
    window: &'a mut [u8],
    window_start: u64,
    window_length: usize,
    position: u64,
    end: u64,
    sparse: bool,
    is_checking: bool,
}

impl<'a> Scanner<'a> {
    /// Scans from `position` to `end` (exclusive), through `window`, which must hold at least 256 bytes.
    pub(crate) fn new(
        disk: &'a Disk,
        handle: &'a FileHandle,
        window: &'a mut [u8],
        position: u64,
        end: u64,
    ) -> Self {
        debug_assert!(window.len() >= SPARSE_READ_BYTES);
        Self {
            disk,
            handle,
            window,
            window_start: 0,
            window_length: 0,
            position,
            end,
            sparse: false,
            is_checking: false,
        }
    }

    /// For a caller that has recorded the cache misses of its range, and checks all of it.
    pub(crate) fn checking(self) -> Self {
        Self { is_checking: true, ..self }
    }

    /// The position in the segment file at which the scan expects the next batch.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Reads at least one byte at `position` into the scan's buffer, and returns the buffered bytes from there on, at most
    /// up to the end of the scan.
    fn bytes_at(&mut self, position: u64, wanted: usize, full_window: bool) -> io::Result<&[u8]> {
        let inside = position >= self.window_start
            && position + wanted as u64 <= self.window_start + self.window_length as u64;
        if !inside {
            let available = usize::try_from(self.end.saturating_sub(position)).unwrap_or(usize::MAX);
            let most = if full_window { self.window.len() } else { SPARSE_READ_BYTES.min(self.window.len()) };
            let length = most.min(available);
            let window = self.window.get_mut(..length).unwrap_or_default();
            self.handle.check_reach(position, window.len())?;
            if !no_wait::is_on() && !self.is_checking {
                self.handle.note_if_uncached(position, window.len() as u64);
            }
            let read = self.disk.read_at(self.handle.file(), self.handle.path(), window, position);
            // Before Linux 6.5, even a read that does not wait starts to load the bytes that it misses.
            self.window_length = read.inspect_err(|_| self.handle.note_miss(position))?;
            self.window_start = position;
        }
        let from = (position - self.window_start) as usize;
        Ok(self.window.get(from..self.window_length).unwrap_or_default())
    }

    /// The header of the next batch, `None` at the end.
    pub(crate) fn next_batch(&mut self) -> Result<Option<StoredBatch>, ScanError> {
        if self.position >= self.end {
            return Ok(None);
        }
        let (position, end, sparse) = (self.position, self.end, self.sparse);
        let bad = |reason: String| ScanError::Bad { position, reason };
        let remaining = end - position;
        let bytes = self.bytes_at(position, HEADER_SIZE_BYTES, !sparse)?;
        let bytes = bytes.get(..bytes.len().min(HEADER_SIZE_BYTES)).unwrap_or_default();
        let Some(magic) = bytes.get(MAGIC_POSITION).copied() else {
            return Err(bad(format!("{remaining} bytes are left, less than a batch header")));
        };
        let (header, size_bytes) = if magic < 2 {
            parse_old(bytes).ok_or_else(|| bad("a message of magic 0 or 1 is malformed".to_owned()))?
        } else {
            let header = BatchHeader::parse_prefix(bytes)
                .ok_or_else(|| bad(format!("{remaining} bytes are left, less than a batch header")))?
                .map_err(|error| bad(error.to_string()))?;
            if header.base_offset < 0 || header.last_offset_delta < 0 {
                return Err(bad(format!(
                    "invalid offsets: base {}, last offset delta {}",
                    header.base_offset, header.last_offset_delta
                )));
            }
            (header, header.size_bytes() as u64)
        };
        if size_bytes > remaining {
            return Err(bad(format!("the batch declares {size_bytes} bytes, but only {remaining} are left")));
        }
        let batch = StoredBatch { position, size_bytes, header };
        // A zeroed v2 header reads as magic 0, so only the CRC distinguishes a legacy message from a torn batch.
        if !batch.is_v2() && !self.legacy_has_valid_crc(&batch)? {
            return Err(bad(format!("a message of magic {magic} has a wrong CRC")));
        }
        self.sparse = !self.is_checking && size_bytes > self.window.len() as u64 / 2;
        self.position = position + size_bytes;
        Ok(Some(batch))
    }

    /// All bytes of `batch`, if they fit in the scan's read buffer.
    pub(crate) fn buffered(&mut self, batch: &StoredBatch) -> io::Result<Option<&[u8]>> {
        let size = batch.size_bytes as usize;
        if size > self.window.len() {
            return Ok(None);
        }
        Ok(self.bytes_at(batch.position, size, true)?.get(..size))
    }

    /// True when the CRC of `batch` is right. [`Self::next_batch`] has already verified a legacy message.
    pub(crate) fn has_valid_crc(&mut self, batch: &StoredBatch) -> Result<bool, ScanError> {
        if !batch.is_v2() {
            return Ok(true);
        }
        let mut crc = Crc32c::new();
        self.read_from(batch, CRC_COVERED_START as u64, |bytes| crc.update(bytes))?;
        Ok(crc.value() == batch.header.crc)
    }

    fn legacy_has_valid_crc(&mut self, batch: &StoredBatch) -> Result<bool, ScanError> {
        let mut crc = Digest::new(CrcAlgorithm::Crc32IsoHdlc);
        self.read_from(batch, MAGIC_POSITION as u64, |bytes| crc.update(bytes))?;
        Ok(crc.finalize() == u64::from(batch.header.crc))
    }

    /// Passes the bytes of `batch`, except the first `skip`, to `visit`, one read buffer at a time.
    fn read_from(
        &mut self,
        batch: &StoredBatch,
        skip: u64,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), ScanError> {
        let mut position = batch.position + skip;
        while position < batch.end() {
            let left = usize::try_from(batch.end() - position).unwrap_or(usize::MAX);
            let bytes = self.bytes_at(position, 1, true)?;
            if bytes.is_empty() {
                return Err(ScanError::Bad {
                    position: batch.position,
                    reason: "the file ends inside the batch".to_owned(),
                });
            }
            let bytes = bytes.get(..bytes.len().min(left)).unwrap_or_default();
            visit(bytes);
            position += bytes.len() as u64;
        }
        Ok(())
    }

    /// Skips the corrupt legacy message at the current position by its length field, and returns the next message if that is
    /// a valid legacy one.
    pub(crate) fn skip_legacy_message(&mut self) -> io::Result<Option<StoredBatch>> {
        let bytes = self.bytes_at(self.position, HEADER_SIZE_BYTES, false)?;
        let Some((_, size_bytes)) = parse_old(bytes) else { return Ok(None) };
        self.position += size_bytes;
        match self.next_batch() {
            Err(ScanError::Io(error)) => Err(error),
            other => Ok(other.ok().flatten().filter(|batch| !batch.is_v2())),
        }
    }

    /// The first bytes of the body of `batch`, at most `out.len()`.
    pub(crate) fn body_prefix<'b>(&self, batch: &StoredBatch, out: &'b mut [u8]) -> io::Result<&'b [u8]> {
        let length = batch.header.body_size_bytes().min(out.len());
        let out = out.get_mut(..length).unwrap_or_default();
        let from = batch.position + HEADER_SIZE_BYTES as u64;
        self.handle.check_reach(from, out.len())?;
        let count = self.disk.read_at(self.handle.file(), self.handle.path(), out, from)?;
        Ok(out.get(..count).unwrap_or_default())
    }
}

/// Parses a message of magic 0 or 1: {offset, size, crc, magic, attributes, [timestamp], ...}.
pub(crate) fn parse_old(bytes: &[u8]) -> Option<(BatchHeader, u64)> {
    let base_offset = i64::from_be_bytes(bytes.get(0..8)?.try_into().ok()?);
    let length = i32::from_be_bytes(bytes.get(8..12)?.try_into().ok()?);
    let crc = u32::from_be_bytes(bytes.get(12..16)?.try_into().ok()?);
    let magic = *bytes.get(MAGIC_POSITION)? as i8;
    if base_offset < 0 || length < MIN_OLD_MESSAGE_BYTES || magic < 0 {
        return None;
    }
    let max_timestamp = if magic == 1 { i64::from_be_bytes(bytes.get(18..26)?.try_into().ok()?) } else { -1 };
    let header = BatchHeader {
        base_offset,
        batch_length: length,
        magic,
        crc,
        last_offset_delta: 0,
        base_timestamp: max_timestamp,
        max_timestamp,
        ..BatchHeader::default()
    };
    Some((header, LOG_OVERHEAD_BYTES as u64 + length as u64))
}
