//! Locates uncompressed records in bytes that the caller keeps, for readers that hand out owned views.

use std::ops::Range;

use super::header::{BatchHeader, TimestampType};
use super::varint::{VarintError, read_i32, read_i64};
use super::walk::{ParsedRecord, parse_record};
use super::{Field, RecordFault};

/// One record's offset, timestamp and byte ranges. The ranges count from the start of the record's length field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordSpan {
    /// The record's absolute offset.
    pub offset: i64,
    /// The record's timestamp in milliseconds since the epoch, or the batch's log append time if it has one.
    pub timestamp: i64,
    /// The byte range of the record's key, or `None` for a null key.
    pub key: Option<Range<usize>>,
    /// The byte range of the record's value, or `None` for a null value.
    pub value: Option<Range<usize>>,
    /// The encoded headers, for [`Headers::new`](super::Headers::new). The record ends with them.
    pub headers: Range<usize>,
    /// Number of headers.
    pub header_count: u32,
}

impl RecordSpan {
    /// Parses the record at the start of `bytes`. Input is untrusted.
    ///
    /// # Errors
    /// A malformed record, or one that is longer than `bytes`.
    #[inline]
    pub fn parse(header: &BatchHeader, bytes: &[u8]) -> Result<Self, RecordFault> {
        let whole = body_range(bytes)?.ok_or(RecordFault::Varint { field: Field::Length })?;
        let body =
            bytes.get(whole.clone()).ok_or(RecordFault::PastBatch { size_bytes: whole.len() as u64 })?;
        let parsed = parse_record(body)?;
        let (offset, timestamp) = offset_and_timestamp(header, &parsed)?;
        let range = |at, length| {
            usize::try_from(length).ok().map(|length| whole.start + at..whole.start + at + length)
        };
        Ok(Self {
            offset,
            timestamp,
            key: range(parsed.key_at, parsed.key_length),
            value: range(parsed.value_at, parsed.value_length),
            headers: whole.start + parsed.headers_at..whole.end,
            header_count: parsed.header_count,
        })
    }

    /// The size of the record at the start of `bytes`, with its length field; `None` if that field is incomplete.
    ///
    /// # Errors
    /// A malformed or negative length.
    #[inline]
    pub fn size_bytes(bytes: &[u8]) -> Result<Option<usize>, RecordFault> {
        Ok(body_range(bytes)?.map(|body| body.end))
    }

    /// The size and the offset delta of a record, from at most its first 21 bytes; `None` if more of them are needed.
    ///
    /// # Errors
    /// A malformed field, or a record that ends before its offset delta.
    pub fn peek(bytes: &[u8]) -> Result<Option<(usize, i32)>, RecordFault> {
        let Some(body) = body_range(bytes)? else { return Ok(None) };
        let record = bytes.get(..body.end).unwrap_or(bytes);
        let mut at = body.start + 1;
        match read_i64(record, &mut at).and_then(|_| read_i32(record, &mut at)) {
            Ok(offset_delta) => Ok(Some((body.end, offset_delta))),
            Err(VarintError::Incomplete) if bytes.len() < body.end => Ok(None),
            Err(_) => Err(RecordFault::Varint { field: Field::Offset }),
        }
    }
}

#[inline]
fn body_range(bytes: &[u8]) -> Result<Option<Range<usize>>, RecordFault> {
    let mut at = 0;
    match read_i32(bytes, &mut at) {
        Ok(length @ 0..) => Ok(Some(at..at + length as usize)),
        Ok(length) => Err(RecordFault::NegativeLength { field: Field::Length, length }),
        Err(VarintError::Incomplete) => Ok(None),
        Err(_) => Err(RecordFault::Varint { field: Field::Length }),
    }
}

#[inline]
pub(super) fn offset_and_timestamp(
    header: &BatchHeader,
    parsed: &ParsedRecord,
) -> Result<(i64, i64), RecordFault> {
    let offset = header.base_offset.checked_add(i64::from(parsed.offset_delta));
    let timestamp = match header.timestamp_type() {
        TimestampType::LogAppendTime => Some(header.max_timestamp),
        TimestampType::CreateTime => header.base_timestamp.checked_add(parsed.timestamp_delta),
    };
    Ok((
        offset.ok_or(RecordFault::Overflow { field: Field::Offset })?,
        timestamp.ok_or(RecordFault::Overflow { field: Field::Timestamp })?,
    ))
}
