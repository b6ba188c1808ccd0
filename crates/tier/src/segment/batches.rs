//! Checks the batches of a remote segment before they are promised to a client, which may not check them itself.

use std::io;
use std::ops::Range;

use weir_protocol::records::{
    BatchHeader, CRC_COVERED_START, Crc32c, HEADER_SIZE_BYTES, LOG_OVERHEAD_BYTES, MAGIC_POSITION, MAGIC_V2,
    ReadAt,
};

/// The number of bytes read at a time while a remote segment's batches are checked.
pub(crate) const WINDOW_BYTES: usize = 64 * 1024;
/// A `read_committed` read ends after this many transactional batches, which bounds its aborted transactions.
pub(crate) const MAX_TRANSACTIONAL_BATCHES: usize = 1000;
/// The smallest message of magic 0 or 1, after its offset and length.
const MIN_LEGACY_LENGTH: i32 = 14;

/// Why the bytes of a remote segment's object cannot be used.
#[derive(Debug)]
pub(crate) enum Unusable {
    Io(io::Error),
    Corrupt(String),
}

impl From<io::Error> for Unusable {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Parses the header at the start of `bytes`; the input is untrusted. A message of magic 0 or 1 gets a header with only its
/// offset, length and timestamp.
pub(crate) fn parse_header(bytes: &[u8]) -> Result<BatchHeader, String> {
    let cut = || format!("it ends {} bytes into a batch header", bytes.len());
    let magic = *bytes.get(MAGIC_POSITION).ok_or_else(cut)? as i8;
    let header = if matches!(magic, 0 | 1) {
        let long =
            |at: usize| bytes.get(at..).and_then(<[u8]>::first_chunk).map(|it| i64::from_be_bytes(*it));
        let batch_length = long(4).ok_or_else(cut)? as i32;
        if batch_length < MIN_LEGACY_LENGTH {
            return Err(format!("a batch declares a length of {batch_length}"));
        }
        let max_timestamp = if magic == 1 { long(18).ok_or_else(cut)? } else { -1 };
        let base_offset = long(0).ok_or_else(cut)?;
        BatchHeader {
            base_offset,
            batch_length,
            magic,
            max_timestamp,
            last_offset_delta: 0,
            ..BatchHeader::default()
        }
    } else {
        BatchHeader::parse_prefix(bytes).ok_or_else(cut)?.map_err(|error| error.to_string())?
    };
    let last = header.base_offset.checked_add(i64::from(header.last_offset_delta) + 1);
    if header.base_offset < 0 || header.last_offset_delta < 0 || last.is_none() {
        return Err(format!(
            "a batch declares offset {} and delta {}",
            header.base_offset, header.last_offset_delta
        ));
    }
    Ok(header)
}

/// The size of a batch in bytes, including its offset and length fields. It is valid for every magic value.
pub(crate) fn size_of_batch(header: &BatchHeader) -> u64 {
    LOG_OVERHEAD_BYTES as u64 + header.batch_length as u64
}

/// A run of consecutive batches that were verified to be complete and intact.
#[derive(Debug, Default)]
pub(crate) struct Verified {
    pub(crate) bytes: u64,
    /// The offset after the last verified batch.
    pub(crate) next_offset: i64,
    /// The producer id of each transactional batch, if the caller asked for them.
    pub(crate) producers: Vec<i64>,
}

struct Window<'a> {
    read: &'a ReadAt<'a>,
    length: u64,
    buffer: Vec<u8>,
    held: Range<u64>,
}

impl Window<'_> {
    /// Returns at least `least` bytes of the remote segment from `position`, or all that are left.
    fn at(&mut self, position: u64, least: usize) -> io::Result<&[u8]> {
        if position < self.held.start || (position + least as u64).min(self.length) > self.held.end {
            let count = (self.length - position).min(self.buffer.len() as u64);
            (self.read)(&mut self.buffer[..count as usize], position)?;
            self.held = position..position + count;
        }
        Ok(&self.buffer[(position - self.held.start) as usize..(self.held.end - self.held.start) as usize])
    }

    /// The batch at `position`, if it is whole and intact, and its offsets lie in `offsets`.
    fn check(&mut self, position: u64, offsets: &Range<i64>) -> Result<BatchHeader, Unusable> {
        let header = parse_header(self.at(position, HEADER_SIZE_BYTES)?).map_err(Unusable::Corrupt)?;
        let (base, end) = (header.base_offset, position + size_of_batch(&header));
        if base < offsets.start || header.last_offset() >= offsets.end || end > self.length {
            return Err(Unusable::Corrupt(format!(
                "the batch at offset {base} does not fit in offsets {offsets:?}"
            )));
        }
        if header.magic != MAGIC_V2 {
            return Ok(header);
        }
        let (mut crc, mut at) = (Crc32c::new(), position + CRC_COVERED_START as u64);
        while at < end {
            let bytes = self.at(at, 1)?;
            let bytes = &bytes[..(bytes.len() as u64).min(end - at) as usize];
            crc.update(bytes);
            at += bytes.len() as u64;
        }
        if crc.value() != header.crc {
            return Err(Unusable::Corrupt(format!("the batch at offset {base} has a wrong CRC")));
        }
        Ok(header)
    }
}

/// Finds the longest run of whole, intact batches within `offsets` at the start of `length` untrusted bytes. It fails only
/// if the first batch is invalid. A later invalid batch ends the run, and fails the next read.
pub(crate) fn verify(
    read: &ReadAt<'_>,
    length: u64,
    offsets: &Range<i64>,
    lists_producers: bool,
) -> Result<Verified, Unusable> {
    let mut window =
        Window { read, length, buffer: vec![0; length.min(WINDOW_BYTES as u64) as usize], held: 0..0 };
    let mut verified = Verified { next_offset: offsets.start, ..Verified::default() };
    loop {
        let header = match window.check(verified.bytes, &(verified.next_offset..offsets.end)) {
            Ok(header) => header,
            Err(_) if verified.bytes > 0 => return Ok(verified),
            Err(error) => return Err(error),
        };
        verified.bytes += size_of_batch(&header);
        verified.next_offset = header.next_offset();
        if lists_producers && header.is_transactional() {
            verified.producers.push(header.producer_id);
        }
        if verified.bytes == length || verified.producers.len() == MAX_TRANSACTIONAL_BATCHES {
            return Ok(verified);
        }
    }
}
