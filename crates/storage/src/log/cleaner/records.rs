//! Reads the records of a stored batch as a stream, so that no key, value or batch has to fit in memory.
//!
//! Input is untrusted. A malformed record is an error of kind `InvalidData`; a failed decompression wraps its `BatchError`.

use std::hash::Hasher;
use std::io::{self, BufRead, IoSlice, Read, Write};

use siphasher::sip128::{Hasher128, SipHasher13};
use weir_protocol::records::{Body, Codec, Decompressor, InflateLimits, ReadAt};

/// The limits for decompressing stored batches. They were accepted once already, so only memory limits them.
pub(super) const UNLIMITED: InflateLimits = InflateLimits {
    max_inflated_bytes: u64::MAX,
    max_zstd_window_log: 27,
    max_snappy_history_bytes: usize::MAX,
};

/// What the cleaner needs to know of a record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) offset_delta: i64,
    pub(super) timestamp_delta: i64,
    /// The hash of the key, or `None` for a null key.
    pub(super) key_hash: Option<u128>,
    pub(super) is_tombstone: bool,
}

#[cold]
pub(super) fn malformed(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// The part of a record that the cleaner has not read yet.
struct Fields<'a, R> {
    source: &'a mut R,
    left: u64,
}

impl<'a, R: BufRead> Fields<'a, R> {
    /// Reads a record's length.
    #[inline(always)]
    fn begin(source: &'a mut R) -> io::Result<Self> {
        let mut fields = Fields { source, left: 5 };
        fields.left = fields.length()?.ok_or_else(|| malformed("a record has a negative length"))?;
        Ok(fields)
    }

    #[inline(always)]
    fn byte(&mut self) -> io::Result<u8> {
        let first = self.source.fill_buf()?.first().copied().filter(|_| self.left > 0);
        let byte = first.ok_or_else(|| malformed("a record ends inside a field"))?;
        self.source.consume(1);
        self.left -= 1;
        Ok(byte)
    }

    #[inline(always)]
    fn varint(&mut self) -> io::Result<i64> {
        let (mut raw, mut shift) = (0_u64, 0);
        while shift < 64 {
            let byte = self.byte()?;
            raw |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((raw >> 1) as i64 ^ -((raw & 1) as i64));
            }
            shift += 7;
        }
        Err(malformed("a varint is too long"))
    }

    /// Reads the length prefix of a field in a record; `None` for a null field.
    #[inline(always)]
    fn length(&mut self) -> io::Result<Option<u64>> {
        Ok(u64::try_from(self.varint()?).ok())
    }

    #[inline(always)]
    fn bytes(&mut self, mut count: u64, mut visit: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        self.left = self.left.checked_sub(count).ok_or_else(|| malformed("a field exceeds its record"))?;
        while count > 0 {
            let piece = self.source.fill_buf()?;
            let step = count.min(piece.len() as u64) as usize;
            if step == 0 {
                return Err(malformed("a batch ends inside a record"));
            }
            visit(&piece[..step])?;
            self.source.consume(step);
            count -= step as u64;
        }
        Ok(())
    }
}

#[inline(always)]
pub(super) fn read_record(source: &mut impl BufRead, hasher: &SipHasher13) -> io::Result<Record> {
    let mut fields = Fields::begin(source)?;
    let _attributes = fields.byte()?;
    let (timestamp_delta, offset_delta) = (fields.varint()?, fields.varint()?);
    let mut key_hash = None;
    if let Some(length) = fields.length()? {
        let mut hasher = *hasher;
        fields.bytes(length, |piece| {
            hasher.write(piece);
            Ok(())
        })?;
        key_hash = Some(hasher.finish128().as_u128());
    }
    let is_tombstone = fields.length()?.is_none();
    fields.bytes(fields.left, |_| Ok(()))?;
    Ok(Record { offset_delta, timestamp_delta, key_hash, is_tombstone })
}

#[inline(always)]
pub(super) fn skip_record(source: &mut impl BufRead) -> io::Result<()> {
    let mut fields = Fields::begin(source)?;
    fields.bytes(fields.left, |_| Ok(()))
}

/// Copies a record, adding `timestamp_shift` to its timestamp delta.
#[inline(always)]
pub(super) fn copy_record(
    source: &mut impl BufRead,
    timestamp_shift: i64,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut fields = Fields::begin(source)?;
    let attributes = fields.byte()?;
    let timestamp_delta = fields.varint()?.wrapping_add(timestamp_shift);
    let (mut header, mut delta) = ([0; 21], [0; 10]);
    let delta_bytes = put_varint(&mut delta, timestamp_delta);
    let at = put_varint(&mut header, fields.left as i64 + 1 + delta_bytes as i64);
    header[at] = attributes;
    header[at + 1..at + 11].copy_from_slice(&delta);
    out.write_all(&header[..at + 1 + delta_bytes])?;
    fields.bytes(fields.left, |piece| out.write_all(piece))
}

#[inline(always)]
fn put_varint(out: &mut [u8], value: i64) -> usize {
    let (mut raw, mut at) = (((value << 1) ^ (value >> 63)) as u64, 0);
    while raw >= 0x80 {
        out[at] = raw as u8 | 0x80;
        (raw, at) = (raw >> 7, at + 1);
    }
    out[at] = raw as u8;
    at + 1
}

/// The stored bytes after a batch's header.
#[derive(Clone, Copy)]
pub(super) enum StoredBody<'a> {
    Memory(&'a [u8]),
    /// A function that reads the body from its file, and the body's size.
    File(&'a ReadAt<'a>, u64),
}

impl StoredBody<'_> {
    /// Calls `use_body` with the batch's body from byte `position` on.
    pub(super) fn with_rest<T>(self, position: u64, use_body: impl FnOnce(Body<'_>) -> T) -> T {
        match self {
            Self::Memory(bytes) => use_body(Body::from_slices(&[IoSlice::new(&bytes[position as usize..])])),
            Self::File(read, size) => {
                let read_rest = |out: &mut [u8], at: u64| read(out, position + at);
                use_body(Body::from_reader(&read_rest, (size - position) as usize))
            }
        }
    }
}

/// A reader of an uncompressed batch body that is in a file.
pub(super) struct FileReader<'a> {
    pub(super) read: &'a ReadAt<'a>,
    pub(super) unread: std::ops::Range<u64>,
}

impl Read for FileReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = (self.unread.end - self.unread.start).min(out.len() as u64);
        (self.read)(&mut out[..count as usize], self.unread.start)?;
        self.unread.start += count;
        Ok(count as usize)
    }
}

/// A reader that decompresses a batch's body.
pub(super) struct Decompressed<'a> {
    decompressor: &'a mut Decompressor,
    body: StoredBody<'a>,
    position: u64,
}

impl<'a> Decompressed<'a> {
    pub(super) fn new(
        decompressor: &'a mut Decompressor,
        codec: Codec,
        body: StoredBody<'a>,
    ) -> io::Result<Self> {
        body.with_rest(0, |rest| decompressor.begin(codec, rest, &UNLIMITED)).map_err(io::Error::other)?;
        Ok(Self { decompressor, body, position: 0 })
    }

    #[inline(never)]
    fn step(&mut self) -> io::Result<()> {
        let read = self.body.with_rest(self.position, |rest| self.decompressor.step(rest));
        self.position += read.map_err(io::Error::other)? as u64;
        Ok(())
    }
}

impl BufRead for Decompressed<'_> {
    #[inline(always)]
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.decompressor.piece().is_empty() {
            self.step()?;
        }
        Ok(self.decompressor.piece())
    }

    #[inline(always)]
    fn consume(&mut self, count: usize) {
        self.decompressor.consume(count);
    }
}

impl Read for Decompressed<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(out)?;
        self.consume(count);
        Ok(count)
    }
}

/// Checks that the cleaner parses the same records whether the input arrives whole or in small pieces. Also checks that
/// copying a record with a timestamp shift changes only its timestamp.
pub(crate) fn fuzz(data: &[u8]) {
    let hasher = SipHasher13::new();
    let (mut whole, mut pieces) = (data, io::BufReader::with_capacity(3, data));
    loop {
        let mut start = whole;
        let record = read_record(&mut whole, &hasher).ok();
        assert_eq!(record, read_record(&mut pieces, &hasher).ok());
        let Some(record) = record else { return };
        let mut copy = Vec::new();
        assert!(copy_record(&mut start, i64::MAX, &mut copy).is_ok() && start.len() == whole.len());
        let shifted = Record { timestamp_delta: record.timestamp_delta.wrapping_add(i64::MAX), ..record };
        assert_eq!(read_record(&mut &copy[..], &hasher).ok(), Some(shifted));
    }
}
