//! Reads a log's batches back, in order, for the state that is rebuilt from them at startup.
//!
//! Memory: a window, the largest record of a batch and its decompression. The caller reserves them before they are allocated.
//! Input is untrusted: the file may be corrupt, and a length that it claims counts only as far as the file goes.

use std::io::{self, IoSlice};

use weir_protocol::records::{
    BatchError, BatchHeader, Body, CRC_COVERED_START, Codec, Crc32c, HEADER_SIZE_BYTES, READ_WINDOW_BYTES,
    ReadAt, RecordCursor, RecordView, Scratch,
};
use weir_storage::{FileRange, Isolation, Log, StorageError};

use super::jobs::{UNLIMITED, larger_scratch};

/// The bytes requested from a log in one read.
const READ_BYTES: u32 = 1 << 20;

/// Why a log or snapshot could not be read back.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    /// The storage layer returned an error while the log was being replayed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A file of the log being replayed could not be read.
    #[error("cannot read {what}: {error}")]
    Io {
        /// The file that could not be read.
        what: String,
        error: io::Error,
    },
    /// The log or snapshot that is being replayed is corrupt.
    #[error("{what} at offset {offset}: {reason}")]
    Corrupt {
        /// The file that is corrupt.
        what: String,
        /// The offset of the corrupt batch or record.
        offset: i64,
        reason: String,
    },
}

impl ReplayError {
    fn in_batch(what: &str, offset: i64, error: BatchError) -> Self {
        match error {
            BatchError::Read { detail } => {
                Self::Io { what: what.to_string(), error: io::Error::other(detail) }
            }
            error => Self::Corrupt { what: what.to_string(), offset, reason: error.to_string() },
        }
    }
}

/// One stored batch whose CRC has been verified.
pub(crate) struct StoredBatch<'a> {
    pub(crate) header: BatchHeader,
    body: Body<'a>,
    scratch_bytes: u64,
}

impl StoredBatch<'_> {
    /// Calls `each` for every record of this batch, in order.
    pub(crate) fn for_each_record<E: From<ReplayError>>(
        &self,
        what: &str,
        mut each: impl FnMut(&RecordView<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let failed = |error| ReplayError::in_batch(what, self.header.base_offset, error);
        let mut scratch = Scratch::with_limit(self.scratch_bytes as usize);
        let mut cursor =
            RecordCursor::from_body(&self.header, self.body, usize::MAX, &UNLIMITED, &mut scratch)
                .map_err(failed)?;
        while let Some(record) = cursor.next_record().map_err(failed)? {
            each(&record)?;
        }
        Ok(())
    }

    fn check_crc(&self) -> Result<(), BatchError> {
        let mut crc = Crc32c::new();
        crc.update(&self.header.to_bytes()[CRC_COVERED_START..]);
        self.body.for_each_piece(|piece| crc.update(piece))?;
        let (stored, computed) = (self.header.crc, crc.value());
        if stored == computed { Ok(()) } else { Err(BatchError::Crc { stored, computed }) }
    }

    /// Determines how much memory reading this batch's records takes, and reserves it by calling `reserve`.
    fn reserve<E: From<ReplayError>>(
        &mut self,
        what: &str,
        reserve: &mut impl FnMut(u64) -> Result<(), E>,
    ) -> Result<(), E> {
        loop {
            // Reserve two read buffers. The second is for the truncated records of a preliminary pass over the batch, which
            // only finds the size of its largest record.
            let bytes = 2 * READ_WINDOW_BYTES as u64 + self.scratch_bytes;
            reserve(bytes)?;
            match self.largest_record_bytes() {
                // Reserve twice the largest record, because the old and the new record buffer both exist while it grows.
                Ok(largest) => return reserve(bytes + 2 * largest as u64),
                Err(error) => {
                    self.scratch_bytes = larger_scratch(&error, self.scratch_bytes)
                        .ok_or_else(|| ReplayError::in_batch(what, self.header.base_offset, error))?;
                }
            }
        }
    }

    fn largest_record_bytes(&self) -> Result<usize, BatchError> {
        let mut scratch = Scratch::with_limit(self.scratch_bytes as usize);
        let mut cursor = RecordCursor::from_body(
            &self.header,
            self.body,
            READ_WINDOW_BYTES / 4,
            &UNLIMITED,
            &mut scratch,
        )?;
        let mut largest = 0;
        while let Some((record, _)) = cursor.next_truncated(0)? {
            largest = largest.max(record.size_bytes);
        }
        Ok(largest)
    }
}

/// The bytes of a source that were read last, so that one read serves many small batches.
#[derive(Default)]
struct Window {
    position: u64,
    bytes: Vec<u8>,
}

impl Window {
    fn get(&self, position: u64, length: usize) -> Option<&[u8]> {
        self.bytes.get(usize::try_from(position.checked_sub(self.position)?).ok()?..)?.get(..length)
    }

    /// Returns the `length` bytes at `position`, which must fit in both the window and the source.
    fn read(
        &mut self,
        (source, size): (&ReadAt<'_>, u64),
        position: u64,
        length: usize,
    ) -> io::Result<&[u8]> {
        if self.get(position, length).is_none() {
            self.bytes.resize((size - position).min(READ_WINDOW_BYTES as u64) as usize, 0);
            self.position = position;
            source(&mut self.bytes, position)?;
        }
        self.get(position, length).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

/// Calls `each` for the whole batches in the `size` bytes of `source`, and advances `offset` past them. Returns the number
/// of bytes after the last whole batch.
fn read_batches<E: From<ReplayError>>(
    (source, size): (&ReadAt<'_>, u64),
    what: &str,
    offset: &mut i64,
    reserve: &mut impl FnMut(u64) -> Result<(), E>,
    each: &mut impl FnMut(&StoredBatch) -> Result<(), E>,
) -> Result<u64, E> {
    let io_error = |error| ReplayError::Io { what: what.to_string(), error };
    let (mut position, mut window) = (0, Window::default());
    while size - position >= HEADER_SIZE_BYTES as u64 {
        let failed = |error| ReplayError::in_batch(what, *offset, error);
        let mut bytes = [0; HEADER_SIZE_BYTES];
        match window.get(position, HEADER_SIZE_BYTES) {
            Some(buffered) => bytes.copy_from_slice(buffered),
            None => source(&mut bytes, position).map_err(io_error)?,
        }
        let header = BatchHeader::parse(&bytes).map_err(failed)?;
        if header.size_bytes() as u64 > size - position {
            break;
        }
        reserve(READ_WINDOW_BYTES as u64)?;
        let body_position = position + HEADER_SIZE_BYTES as u64;
        let read = move |out: &mut [u8], at| source(out, body_position + at);
        let body_bytes = header.body_size_bytes();
        // A batch that fits the read buffer, as most do, is read only once, and its records are used in that buffer.
        let is_small = body_bytes <= READ_WINDOW_BYTES;
        let slices;
        let body = if is_small {
            slices =
                [IoSlice::new(window.read((source, size), body_position, body_bytes).map_err(io_error)?)];
            Body::from_slices(&slices)
        } else {
            // The reserved memory is needed for the reader's own window.
            window = Window::default();
            Body::from_reader(&read, body_bytes)
        };
        let mut batch = StoredBatch { header, body, scratch_bytes: 0 };
        batch.check_crc().map_err(failed)?;
        if !is_small || header.compression() != Ok(Codec::None) {
            batch.reserve(what, reserve)?;
        }
        each(&batch)?;
        *offset = header.next_offset();
        position += header.size_bytes() as u64;
    }
    Ok(size - position)
}

fn truncated(what: &str, offset: i64, bytes: u64) -> ReplayError {
    ReplayError::Corrupt {
        what: what.to_string(),
        offset,
        reason: format!("a batch ends after {bytes} bytes"),
    }
}

/// Calls `each` for the batches of a file of `size` bytes in snapshot format.
pub(crate) fn for_each_batch_of<E: From<ReplayError>>(
    source: &ReadAt<'_>,
    size: u64,
    what: &str,
    each: impl FnMut(&StoredBatch) -> Result<(), E>,
) -> Result<(), E> {
    for_each_batch_in(source, size, what, |_| Ok(()), each)
}

/// Calls `each` for every batch in a file of `size` bytes. It calls `reserve` to reserve memory, as [`for_each_batch`] does.
pub(crate) fn for_each_batch_in<E: From<ReplayError>>(
    source: &ReadAt<'_>,
    size: u64,
    what: &str,
    mut reserve: impl FnMut(u64) -> Result<(), E>,
    mut each: impl FnMut(&StoredBatch) -> Result<(), E>,
) -> Result<(), E> {
    let mut offset = 0;
    match read_batches((source, size), what, &mut offset, &mut reserve, &mut each)? {
        0 => Ok(()),
        left => Err(truncated(what, offset, left).into()),
    }
}

/// Calls `each` for the batches of `log` from the one that holds `from` to its end. `reserve` is called with how many bytes are
/// about to be held in total.
pub(crate) fn for_each_batch<E: From<ReplayError>>(
    log: &Log,
    from: i64,
    mut reserve: impl FnMut(u64) -> Result<(), E>,
    mut each: impl FnMut(&StoredBatch) -> Result<(), E>,
) -> Result<(), E> {
    let what = log.topic_partition().to_string();
    let mut offset = from;
    while offset < log.log_end_offset().get() {
        let read = log.read(offset, READ_BYTES, true, Isolation::LogEnd).map_err(ReplayError::Storage)?;
        let Some(range) = read.range else { return Ok(()) };
        let source = |out: &mut [u8], at| read_exact_at(&range, out, at);
        let start = offset;
        // A batch that is cut off at the end of one file range is read again as the first batch of the next.
        let left = read_batches((&source, range.length.into()), &what, &mut offset, &mut reserve, &mut each)?;
        if offset <= start {
            return Err(truncated(&what, offset, left).into());
        }
    }
    Ok(())
}

/// Fills `out` with the bytes at `position` in the file range, or fails if the range ends first.
pub(crate) fn read_exact_at(range: &FileRange, out: &mut [u8], position: u64) -> io::Result<()> {
    let count = range.read_at(out, u32::try_from(position).map_err(io::Error::other)?)?;
    if count == out.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

#[cfg(test)]
mod tests {
    use weir_protocol::records::BatchBuilder;

    use super::*;

    /// Replays the batches in `bytes` under a memory limit. Returns the number of records read, the largest memory
    /// reservation, and the number of bytes left unread.
    fn replay(bytes: &[u8], limit: u64) -> Result<(usize, u64, u64), ReplayError> {
        let source = |out: &mut [u8], at: u64| io::Read::read_exact(&mut &bytes[at as usize..], out);
        let (mut records, mut most) = (0, 0);
        let mut reserve = |bytes: u64| {
            most = bytes.max(most);
            if bytes <= limit { Ok(()) } else { Err(truncated("refused", 0, 0)) }
        };
        let mut each = |batch: &StoredBatch| {
            batch.for_each_record("t", |_| {
                records += 1;
                Ok(())
            })
        };
        let left = read_batches((&source, bytes.len() as u64), "t", &mut 0, &mut reserve, &mut each)?;
        Ok((records, most, left))
    }

    #[test]
    fn batches_of_any_size_are_replayed_across_windows() {
        for seed in weir_testkit::seeds(10) {
            let (mut random, mut bytes) = (weir_testkit::Rng::with_seed(seed), Vec::new());
            for _ in 0..200 {
                let mut batch = BatchBuilder::new(Codec::None);
                let value = vec![7; random.usize(..2 * READ_WINDOW_BYTES) >> random.u32(..16)];
                batch.append(1, None, Some(&value), &[]).unwrap();
                bytes.extend(batch.build().unwrap());
            }
            assert!(matches!(replay(&bytes, 1 << 20), Ok((200, _, 0))));
            assert!(matches!(replay(&bytes[..bytes.len() - 1], 1 << 20), Ok((199, _, 1..))));
        }
    }

    #[test]
    fn memory_follows_the_largest_record_and_not_the_batch_or_a_declared_length() {
        for codec in Codec::ALL {
            let mut batch = BatchBuilder::new(codec);
            for value in 0..40 {
                batch.append(1, None, Some(&[value; 100_000]), &[]).unwrap();
            }
            let mut bytes = batch.build().unwrap();
            assert!(matches!(replay(&bytes, 3 << 20), Ok((40, 200_000.., 0))), "{codec}");
            assert!(replay(&bytes, 200_000).unwrap_err().to_string().contains("refused"));
            assert_eq!(replay(&bytes[..100], 0).unwrap(), (0, 0, 100));
            *bytes.last_mut().unwrap() ^= 1;
            assert!(replay(&bytes, 3 << 20).unwrap_err().to_string().contains("crc"));
        }
    }
}
