//! Iterates over the records of a batch as borrowed views. The batch body may be split into slices and use any codec.
//!
//! A record that lies within one slice (or within the decompression buffer) is borrowed from there. A record that spans two
//! is copied into a reusable buffer, up to a size limit that the caller sets.

use std::io::IoSlice;

use super::header::BatchHeader;
use super::inflate::{Rules, Source};
use super::scratch::Scratch;
use super::span::offset_and_timestamp;
use super::truncate::{self, Truncated};
use super::varint::{self, VarintError, read_i32};
use super::walk::{ParsedRecord, parse_record};
use super::{BatchError, Body, Field, InflateLimits, RecordFault};

/// The initial size of the buffer into which a record that spans slices is copied. The buffer doubles as bytes arrive.
const FIRST_RECORD_BUFFER_BYTES: usize = 16 << 10;

/// One record, borrowed from the batch or from the cursor's reusable buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// The record's absolute offset.
    pub offset: i64,
    /// The record's timestamp in milliseconds since the epoch, or the batch's log append time if it has one.
    pub timestamp: i64,
    /// The record's producer sequence number, or -1 if its batch has no producer id.
    pub sequence: i32,
    /// The record's key, or `None` if it is null.
    pub key: Option<&'a [u8]>,
    /// Value, `None` for null (a tombstone).
    pub value: Option<&'a [u8]>,
    /// The record's headers, in order. The same key may occur more than once.
    pub headers: Headers<'a>,
    /// The record's uncompressed size in bytes, including its length field.
    pub size_bytes: usize,
}

/// The headers of one record: an iterator that also knows its length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Headers<'a> {
    left: u32,
    bytes: &'a [u8],
}

/// One header of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header<'a> {
    /// The header's key. Kafka's protocol requires UTF-8, but that is not checked.
    pub key: &'a [u8],
    /// The header's value, or `None` for null.
    pub value: Option<&'a [u8]>,
}

impl<'a> Headers<'a> {
    /// The `count` headers that `bytes` encodes, as a [`RecordSpan`](super::RecordSpan) locates them.
    #[must_use]
    #[inline]
    pub fn new(count: u32, bytes: &'a [u8]) -> Self {
        Self { left: count, bytes }
    }
}

impl<'a> Iterator for Headers<'a> {
    type Item = Header<'a>;

    fn next(&mut self) -> Option<Header<'a>> {
        self.left = self.left.checked_sub(1)?;
        // All lengths were checked when the record was parsed.
        let mut at = 0;
        let key_length = usize::try_from(read_i32(self.bytes, &mut at).ok()?).ok()?;
        let key = self.bytes.get(at..at + key_length)?;
        at += key_length;
        let value = match usize::try_from(read_i32(self.bytes, &mut at).ok()?) {
            Err(_) => None,
            Ok(length) => {
                let value = self.bytes.get(at..at + length)?;
                at += length;
                Some(value)
            }
        };
        self.bytes = self.bytes.get(at..)?;
        Some(Header { key, value })
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left as usize, Some(self.left as usize))
    }
}

impl ExactSizeIterator for Headers<'_> {}

/// Reads the records of one batch. Not an `Iterator`, because each view borrows the cursor.
pub struct RecordCursor<'a, 's> {
    header: BatchHeader,
    source: Source<'a, 's>,
    expected: u32,
    seen: u32,
    /// The bytes of the last record returned, which are consumed when the next one is requested.
    pending: usize,
    max_record_bytes: usize,
}

impl<'a, 's> RecordCursor<'a, 's> {
    /// A cursor before the first record. Input is untrusted; the CRC is not checked.
    ///
    /// On top of what validation needs, a record that spans slices or windows holds up to twice `max_record_bytes` (while
    /// its buffer grows). A record larger than that limit is an error even where it need not be assembled.
    ///
    /// # Errors
    /// An unknown codec, a negative record count, a compressed stream whose first bytes break the limits.
    pub fn new(
        header: &BatchHeader,
        body: &'a [IoSlice<'a>],
        max_record_bytes: usize,
        limits: &InflateLimits,
        scratch: &'s mut Scratch,
    ) -> Result<Self, BatchError> {
        Self::from_body(header, Body::from_slices(body), max_record_bytes, limits, scratch)
    }

    /// Like [`RecordCursor::new`], but the batch body may also come from a positional reader.
    ///
    /// # Errors
    /// As `RecordCursor::new`.
    pub fn from_body(
        header: &BatchHeader,
        body: Body<'a>,
        max_record_bytes: usize,
        limits: &InflateLimits,
        scratch: &'s mut Scratch,
    ) -> Result<Self, BatchError> {
        let expected = u32::try_from(header.record_count).map_err(|_| BatchError::HeaderField {
            what: "record count is negative",
            value: i64::from(header.record_count),
        })?;
        let source = Source::new(header.body_codec()?, body, Rules::Stored, limits, scratch)?;
        Ok(Self { header: *header, source, expected, seen: 0, pending: 0, max_record_bytes })
    }

    /// The next record; `None` after the last one. After an error the cursor gives only `None`.
    ///
    /// # Errors
    /// A corrupt record or stream, too few records, bytes after the last record, a record above the limit.
    pub fn next_record(&mut self) -> Result<Option<RecordView<'_>>, BatchError> {
        self.find(None)?.map(|found| self.view(&found)).transpose()
    }

    /// As [`RecordCursor::next_record`], but a record above the limit is checked and truncated: its key, its value and all
    /// its headers together keep at most `keep_bytes` each.
    ///
    /// # Errors
    /// A corrupt record or stream, too few records, bytes after the last record.
    pub fn next_truncated(
        &mut self,
        keep_bytes: usize,
    ) -> Result<Option<(RecordView<'_>, Option<Truncated>)>, BatchError> {
        self.find(Some(keep_bytes))?.map(|found| Ok((self.view(&found)?, found.truncated))).transpose()
    }

    fn find(&mut self, keep_bytes: Option<usize>) -> Result<Option<Found>, BatchError> {
        let pending = std::mem::take(&mut self.pending);
        self.source.consume(pending);
        self.advance(keep_bytes).inspect_err(|_| (self.expected, self.seen) = (0, 1))
    }

    fn fault(&self, fault: RecordFault) -> BatchError {
        BatchError::Record { index: self.seen, fault }
    }

    fn advance(&mut self, keep_bytes: Option<usize>) -> Result<Option<Found>, BatchError> {
        if self.seen > self.expected {
            return Ok(None);
        }
        if self.seen == self.expected {
            let left = self.source.fill()?.len();
            self.seen += 1;
            return if left == 0 { Ok(None) } else { Err(BatchError::TrailingBytes { count: left as u64 }) };
        }
        let (size, length_bytes) = self.read_length()?;
        let in_place = size <= self.max_record_bytes && self.source.fill()?.len() >= size;
        let mut truncated = None;
        if size > self.max_record_bytes {
            let keep_bytes = keep_bytes.ok_or(BatchError::RecordTooLarge {
                index: self.seen,
                size_bytes: size as u64,
                limit: self.max_record_bytes as u64,
            })?;
            truncated = Some(truncate::read(&mut self.source, self.seen, size, keep_bytes)?);
        } else if !in_place {
            self.assemble(size)?;
        }
        let bytes = if in_place {
            self.source.fill()?.get(..size).unwrap_or_default()
        } else {
            self.source.record_buffer()
        };
        let parsed = parse_record(bytes).map_err(|fault| BatchError::Record { index: self.seen, fault })?;
        let (offset, timestamp) =
            offset_and_timestamp(&self.header, &parsed).map_err(|fault| self.fault(fault))?;
        self.seen += 1;
        if in_place {
            self.pending = size;
        }
        Ok(Some(Found {
            in_place,
            size,
            size_bytes: size + length_bytes,
            offset,
            timestamp,
            parsed,
            truncated,
        }))
    }

    fn view(&mut self, found: &Found) -> Result<RecordView<'_>, BatchError> {
        let sequence = if self.header.base_sequence < 0 {
            super::NO_SEQUENCE
        } else {
            super::increment_sequence(self.header.base_sequence, found.parsed.offset_delta)
        };
        let bytes = if found.in_place { self.source.fill()? } else { self.source.record_buffer() };
        let part = |at: usize, length: i32| {
            usize::try_from(length).ok().map(|length| bytes.get(at..at + length).unwrap_or_default())
        };
        let parsed = &found.parsed;
        Ok(RecordView {
            offset: found.offset,
            timestamp: found.timestamp,
            sequence,
            key: part(parsed.key_at, parsed.key_length),
            value: part(parsed.value_at, parsed.value_length),
            headers: Headers {
                left: parsed.header_count,
                bytes: bytes.get(parsed.headers_at..found.size.min(bytes.len())).unwrap_or_default(),
            },
            size_bytes: found.size_bytes,
        })
    }

    /// Reads a record's length. Returns the length and the size of its varint.
    fn read_length(&mut self) -> Result<(usize, usize), BatchError> {
        let mut at = 0;
        if let Ok(size @ 0..) = read_i32(self.source.fill()?, &mut at) {
            self.source.consume(at);
            return Ok((size as usize, at));
        }
        self.read_length_bytewise()
    }

    #[cold]
    fn read_length_bytewise(&mut self) -> Result<(usize, usize), BatchError> {
        let mut bytes = [0; varint::MAX_VARINT_BYTES];
        let mut length = 0;
        loop {
            let piece = self.source.fill()?;
            let Some(&byte) = piece.first() else {
                return Err(if length == 0 {
                    BatchError::RecordCount { found: self.seen, expected: self.header.record_count }
                } else {
                    self.fault(RecordFault::Varint { field: Field::Length })
                });
            };
            self.source.consume(1);
            if let Some(slot) = bytes.get_mut(length) {
                *slot = byte;
            }
            length += 1;
            match read_i32(bytes.get(..length).unwrap_or_default(), &mut 0) {
                Ok(size) => {
                    return usize::try_from(size).map(|size| (size, length)).map_err(|_| {
                        self.fault(RecordFault::NegativeLength { field: Field::Length, length: size })
                    });
                }
                Err(VarintError::Incomplete) if length < varint::MAX_VARINT_BYTES => {}
                Err(_) => return Err(self.fault(RecordFault::Varint { field: Field::Length })),
            }
        }
    }

    fn assemble(&mut self, size: usize) -> Result<(), BatchError> {
        let index = self.seen;
        self.source.record_buffer().clear();
        let mut missing = size;
        while missing > 0 {
            let mut buffer = std::mem::take(self.source.record_buffer());
            let piece = match self.source.fill() {
                Ok(piece) => piece,
                Err(error) => {
                    *self.source.record_buffer() = buffer;
                    return Err(error);
                }
            };
            let step = missing.min(piece.len());
            if buffer.capacity() - buffer.len() < step {
                // Double the record buffer's capacity, but never beyond the size of the record being assembled.
                let additional =
                    (size - buffer.len()).min(buffer.len().max(FIRST_RECORD_BUFFER_BYTES).max(step));
                buffer.reserve_exact(additional);
            }
            buffer.extend_from_slice(piece.get(..step).unwrap_or_default());
            *self.source.record_buffer() = buffer;
            self.source.consume(step);
            missing -= step;
            if step == 0 {
                let fault = RecordFault::PastBatch { size_bytes: size as u64 };
                return Err(BatchError::Record { index, fault });
            }
        }
        Ok(())
    }
}

struct Found {
    in_place: bool,
    size: usize,
    size_bytes: usize,
    offset: i64,
    timestamp: i64,
    parsed: ParsedRecord,
    truncated: Option<Truncated>,
}
