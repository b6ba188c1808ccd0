//! Walks record bytes that arrive in pieces. Every length is checked, and nothing is copied or kept.
//!
//! A record that is whole within a piece is parsed in place ([`parse_record`]); one that spans pieces goes through a
//! state machine byte by byte, except that keys and values are skipped in one step. Both give the same errors for
//! the same bytes, whatever the split (tested). Records that have nothing new for the visitor are checked without it
//! ([`super::run`]).

use std::ops::ControlFlow;

use super::run::{MAX_RUN_RECORD_BYTES, Run};
use super::varint::{self, VarintError, read_i32, read_i64};
use super::{BatchError, Field, RecordFault};

/// The metadata that parsing extracts from one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct RecordMeta {
    pub(super) index: u32,
    pub(super) offset_delta: i32,
    pub(super) timestamp_delta: i64,
    pub(super) has_key: bool,
}

/// A visitor that is called for the records of a batch as they are parsed.
pub(super) trait Visitor {
    /// Called for each record that was found well-formed. Returning `Break` stops the parsing without an error.
    fn record(&mut self, meta: RecordMeta) -> Result<ControlFlow<()>, BatchError>;

    /// How many records after the record `last` may skip the visitor and only be counted, if they form a [`Run`] (same
    /// timestamp, consecutive offsets).
    fn may_pass(&self, _last: RecordMeta) -> u32 {
        0
    }

    /// Tells the visitor that the parser's fast path has checked `count` well-formed records without passing them to the
    /// visitor.
    fn passed(&mut self, _count: u32) {}
}

/// A parsed record that lies within one slice. Its parts are given as positions in that slice.
#[derive(Debug, Clone, Copy)]
pub(super) struct ParsedRecord {
    pub(super) timestamp_delta: i64,
    pub(super) offset_delta: i32,
    pub(super) key_at: usize,
    /// The key's length, or -1 for null.
    pub(super) key_length: i32,
    pub(super) value_at: usize,
    /// The value's length, or -1 for null.
    pub(super) value_length: i32,
    pub(super) header_count: u32,
    pub(super) headers_at: usize,
}

#[cold]
fn varint_fault(error: VarintError, field: Field) -> RecordFault {
    match error {
        VarintError::Incomplete => RecordFault::PastEnd { field, needed: 1, left: 0 },
        VarintError::Invalid => RecordFault::Varint { field },
    }
}

/// Reads a nullable length and moves `*at` after the bytes that it counts.
#[inline(always)]
fn skip_nullable(
    record: &[u8],
    at: &mut usize,
    length_field: Field,
    field: Field,
) -> Result<(usize, i32), RecordFault> {
    let length = read_i32(record, at).map_err(|e| varint_fault(e, length_field))?;
    let start = *at;
    if length > 0 {
        let end = start + length as usize;
        if end > record.len() {
            return Err(RecordFault::PastEnd {
                field,
                needed: length as u64,
                left: (record.len() - start) as u64,
            });
        }
        *at = end;
    } else if length < -1 {
        return Err(RecordFault::NegativeLength { field: length_field, length });
    }
    Ok((start, length))
}

/// Parses one record from the bytes that follow its length field, and fails if any bytes of `record` are left over. Input is
/// untrusted.
#[inline(always)]
pub(super) fn parse_record(record: &[u8]) -> Result<ParsedRecord, RecordFault> {
    let mut at = 1;
    if record.is_empty() {
        return Err(RecordFault::PastEnd { field: Field::Attributes, needed: 1, left: 0 });
    }
    let timestamp_delta = read_i64(record, &mut at).map_err(|e| varint_fault(e, Field::Timestamp))?;
    let offset_delta = read_i32(record, &mut at).map_err(|e| varint_fault(e, Field::Offset))?;
    let (key_at, key_length) = skip_nullable(record, &mut at, Field::KeyLength, Field::Key)?;
    let (value_at, value_length) = skip_nullable(record, &mut at, Field::ValueLength, Field::Value)?;
    let count = read_i32(record, &mut at).map_err(|e| varint_fault(e, Field::HeaderCount))?;
    let headers_at = at;
    if count != 0 {
        at = skip_headers(record, at, count)?;
    }
    if at != record.len() {
        return Err(RecordFault::Leftover { left: (record.len() - at) as u64 });
    }
    Ok(ParsedRecord {
        timestamp_delta,
        offset_delta,
        key_at,
        key_length,
        value_at,
        value_length,
        header_count: count as u32,
        headers_at,
    })
}

fn check_header_count(count: i32, left: u64) -> Result<u32, RecordFault> {
    let Ok(positive) = u32::try_from(count) else {
        return Err(RecordFault::NegativeLength { field: Field::HeaderCount, length: count });
    };
    // Each record header takes at least two bytes: the lengths of its key and of its value.
    let needed = u64::from(positive) * 2;
    if needed > left {
        return Err(RecordFault::PastEnd { field: Field::HeaderCount, needed, left });
    }
    Ok(positive)
}

#[inline(never)]
pub(super) fn skip_headers(record: &[u8], mut at: usize, count: i32) -> Result<usize, RecordFault> {
    let count = check_header_count(count, (record.len() - at) as u64)?;
    for _ in 0..count {
        let key_length = read_i32(record, &mut at).map_err(|e| varint_fault(e, Field::HeaderKeyLength))?;
        if key_length < 0 {
            return Err(RecordFault::NegativeLength { field: Field::HeaderKeyLength, length: key_length });
        }
        let left = record.len() - at;
        if key_length as usize > left {
            return Err(RecordFault::PastEnd {
                field: Field::HeaderKey,
                needed: key_length as u64,
                left: left as u64,
            });
        }
        at += key_length as usize;
        skip_nullable(record, &mut at, Field::HeaderValueLength, Field::HeaderValue)?;
    }
    Ok(at)
}

/// Decodes a 32-bit varint of at most 3 bytes from the low bytes of `word`, and removes it from there.
#[inline(always)]
fn take_i32(word: &mut u64, at: &mut usize) -> Option<i32> {
    let bytes = *word as u32;
    let (raw, length) = if bytes & 0x80 == 0 {
        (bytes & 0x7f, 1)
    } else if bytes & 0x8000 == 0 {
        (bytes & 0x7f | bytes >> 1 & 0x3f80, 2)
    } else if bytes & 0x80_0000 == 0 {
        (bytes & 0x7f | bytes >> 1 & 0x3f80 | bytes >> 2 & 0x1f_c000, 3)
    } else {
        return None;
    };
    *word >>= 8 * length;
    *at += length;
    Some(varint::unzigzag32(raw))
}

#[inline(always)]
fn word_at(piece: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*piece.get(at..)?.first_chunk()?))
}

/// Parses a typical record quickly: one that is well-formed, has short varints, and lies wholly in `piece` with some bytes
/// after it. It takes two or three fields from each 8-byte word that it reads. `None` only means that [`exact_record`] must
/// parse the record instead.
#[inline(always)]
fn quick_record(piece: &[u8], mut at: usize, index: u32) -> Option<(usize, RecordMeta)> {
    let mut word = word_at(piece, at)?;
    let size = take_i32(&mut word, &mut at)?;
    if size < 0 {
        return None;
    }
    let end = at + size as usize;
    word >>= 8;
    at += 1;
    let timestamp_delta = take_i32(&mut word, &mut at)?;
    let mut word = word_at(piece, at)?;
    let offset_delta = take_i32(&mut word, &mut at)?;
    let key_length = take_i32(&mut word, &mut at)?;
    // A field length that extends past the input or the record needs no check here: the next read or the final check detects
    // it.
    at += key_length.max(0) as usize;
    let mut word = word_at(piece, at)?;
    let value_length = take_i32(&mut word, &mut at)?;
    at += value_length.max(0) as usize;
    let header_count = match *piece.get(at)? {
        0 => {
            at += 1;
            0
        }
        _ => read_i32(piece, &mut at).ok()?,
    };
    if header_count != 0 {
        if at > end {
            return None;
        }
        at = skip_headers(piece.get(..end)?, at, header_count).ok()?;
    }
    // The read position only increases, so if it is at the record's end now, no field extended past that end.
    if at != end || key_length < -1 || value_length < -1 {
        return None;
    }
    let timestamp_delta = i64::from(timestamp_delta);
    Some((end, RecordMeta { index, offset_delta, timestamp_delta, has_key: key_length >= 0 }))
}

/// The general record parser, for any encoding. Returns `None` if the record does not end within the current input slice.
#[cold]
fn exact_record(piece: &[u8], mut at: usize, index: u32) -> Result<Option<(usize, RecordMeta)>, RecordFault> {
    let size = match read_i32(piece, &mut at) {
        Ok(size) => size,
        Err(VarintError::Incomplete) => return Ok(None),
        Err(VarintError::Invalid) => return Err(RecordFault::Varint { field: Field::Length }),
    };
    let Ok(size) = usize::try_from(size) else {
        return Err(RecordFault::NegativeLength { field: Field::Length, length: size });
    };
    let Some(record) = piece.get(at..at + size) else { return Ok(None) };
    let ParsedRecord { timestamp_delta, offset_delta, key_length, .. } = parse_record(record)?;
    Ok(Some((at + size, RecordMeta { index, offset_delta, timestamp_delta, has_key: key_length >= 0 })))
}

/// The field of a record that the parser is reading, when that record is split across several pieces of input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Length,
    Attributes,
    Timestamp,
    Offset,
    KeyLength,
    Key,
    ValueLength,
    Value,
    HeaderCount,
    HeaderKeyLength,
    HeaderKey,
    HeaderValueLength,
    HeaderValue,
}

/// The state of the record parser, kept from one piece of input to the next.
#[derive(Debug, Clone)]
pub(super) struct Walk {
    /// The size in bytes of the largest record that the parser accepts, excluding its length field.
    pub(super) max_record_bytes: usize,
    expected: u32,
    seen: u32,
    stopped: bool,
    stage: Stage,
    /// The partial value of the varint that is being read, and the number of its bytes read so far.
    raw: u64,
    raw_bytes: u32,
    /// The size in bytes that the current record declares. The field `left` counts its bytes that are not parsed yet.
    size: u64,
    left: u64,
    /// Bytes of a key, value or header part to skip.
    skip: u64,
    headers_left: u32,
    meta: RecordMeta,
}

impl Walk {
    /// Creates a parser that expects `record_count` records.
    pub(super) fn new(record_count: u32) -> Self {
        Self {
            max_record_bytes: usize::MAX,
            expected: record_count,
            seen: 0,
            stopped: false,
            stage: Stage::Length,
            raw: 0,
            raw_bytes: 0,
            size: 0,
            left: 0,
            skip: 0,
            headers_left: 0,
            meta: RecordMeta::default(),
        }
    }

    /// Parses the next piece of the record bytes. Returns `false` once the visitor has stopped the parsing; later pieces are
    /// then ignored.
    pub(super) fn feed<V: Visitor>(&mut self, piece: &[u8], visitor: &mut V) -> Result<bool, BatchError> {
        let mut at = 0;
        while at < piece.len() && !self.stopped {
            if self.stage == Stage::Length && self.raw_bytes == 0 {
                at = self.whole_records(piece, at, visitor)?;
                if at == piece.len() || self.stopped {
                    break;
                }
            }
            at = self.bytewise(piece, at, visitor)?;
        }
        Ok(!self.stopped)
    }

    /// Finishes parsing. Fails unless all expected records were seen or the visitor stopped early.
    pub(super) fn finish(&self) -> Result<(), BatchError> {
        if self.stopped {
            return Ok(());
        }
        if self.stage != Stage::Length {
            return Err(self.fault(RecordFault::PastBatch { size_bytes: self.size }));
        }
        if self.raw_bytes != 0 {
            return Err(self.fault(RecordFault::Varint { field: Field::Length }));
        }
        if self.seen != self.expected {
            return Err(BatchError::RecordCount { found: self.seen, expected: self.expected as i32 });
        }
        Ok(())
    }

    #[cold]
    fn fault(&self, fault: RecordFault) -> BatchError {
        BatchError::Record { index: self.seen, fault }
    }

    fn check_size(&self, index: u32, size_bytes: u64) -> Result<(), BatchError> {
        let limit = self.max_record_bytes as u64;
        if size_bytes > limit {
            return Err(BatchError::Record { index, fault: RecordFault::TooLarge { size_bytes, limit } });
        }
        Ok(())
    }

    #[cold]
    fn trailing(count: usize) -> BatchError {
        BatchError::TrailingBytes { count: count as u64 }
    }

    /// Parses the complete records in `piece`, starting at the position `at`. Returns the position of the first incomplete
    /// record.
    #[inline]
    fn whole_records<V: Visitor>(
        &mut self,
        piece: &[u8],
        mut at: usize,
        visitor: &mut V,
    ) -> Result<usize, BatchError> {
        // Copy the count of parsed records to a local variable, so that the loop keeps it in a register.
        let mut seen = self.seen;
        let mut timestamp_delta = self.meta.timestamp_delta;
        while at < piece.len() {
            if seen == self.expected {
                return Err(Self::trailing(piece.len() - at));
            }
            let (end, meta) = match quick_record(piece, at, seen) {
                Some(found) => found,
                None => match exact_record(piece, at, seen) {
                    Ok(Some(found)) => found,
                    Ok(None) => break,
                    Err(fault) => return Err(BatchError::Record { index: seen, fault }),
                },
            };
            if end - at > self.max_record_bytes {
                self.check_size(seen, read_i32(piece, &mut at).map_or(0, |size| size as u64))?;
            }
            at = end;
            seen += 1;
            if visitor.record(meta)?.is_break() {
                self.stopped = true;
                break;
            }
            // Try the fast path for runs of similar records only if this record has the same timestamp as the previous one.
            if std::mem::replace(&mut timestamp_delta, meta.timestamp_delta) == meta.timestamp_delta
                && self.max_record_bytes >= MAX_RUN_RECORD_BYTES
                && let most @ 1.. = visitor.may_pass(meta).min(self.expected - seen)
                && let Some(run) = Run::behind(meta)
            {
                let (bytes, count) = run.pass(&piece[at..], most);
                visitor.passed(count);
                at += bytes;
                seen += count;
            }
        }
        self.seen = seen;
        Ok(at)
    }

    /// Continues parsing a record that is split across input slices, until the record or the slice `piece` ends.
    fn bytewise<V: Visitor>(
        &mut self,
        piece: &[u8],
        mut at: usize,
        visitor: &mut V,
    ) -> Result<usize, BatchError> {
        while let Some(&byte) = piece.get(at) {
            let complete = match self.stage {
                Stage::Key | Stage::Value | Stage::HeaderKey | Stage::HeaderValue => {
                    let step = self.skip.min((piece.len() - at) as u64);
                    at += step as usize;
                    self.skip -= step;
                    self.left -= step;
                    if self.skip == 0 { self.after_bytes() } else { false }
                }
                stage => {
                    at += 1;
                    if stage == Stage::Length {
                        if self.seen == self.expected {
                            return Err(Self::trailing(piece.len() - at + 1));
                        }
                    } else {
                        if self.left == 0 {
                            let field = stage.field();
                            return Err(self.fault(RecordFault::PastEnd { field, needed: 1, left: 0 }));
                        }
                        self.left -= 1;
                    }
                    self.varint_byte(byte)?
                }
            };
            // If the record's declared length is used up while a field is still expected, report the error now and not with
            // the next piece of input.
            if !complete && self.left == 0 && self.stage != Stage::Length {
                let field = self.stage.field();
                return Err(self.fault(RecordFault::PastEnd { field, needed: 1, left: 0 }));
            }
            if complete {
                if self.left != 0 {
                    return Err(self.fault(RecordFault::Leftover { left: self.left }));
                }
                self.meta.index = self.seen;
                self.seen += 1;
                self.stage = Stage::Length;
                if visitor.record(self.meta)?.is_break() {
                    self.stopped = true;
                }
                return Ok(at);
            }
        }
        Ok(at)
    }

    /// Parses the next byte of a record, which is part of a varint or is the attributes byte. Returns whether that byte
    /// completes the record.
    fn varint_byte(&mut self, byte: u8) -> Result<bool, BatchError> {
        let stage = self.stage;
        if stage == Stage::Attributes {
            self.stage = Stage::Timestamp;
            return Ok(false);
        }
        let wide = stage == Stage::Timestamp;
        let last = if wide { varint::MAX_VARLONG_BYTES } else { varint::MAX_VARINT_BYTES } as u32 - 1;
        let overflows = wide && self.raw_bytes == last && byte > 1;
        if overflows || (self.raw_bytes == last && byte >= 0x80) {
            return Err(self.fault(RecordFault::Varint { field: stage.field() }));
        }
        self.raw |= u64::from(byte & 0x7f) << (7 * self.raw_bytes);
        if byte >= 0x80 {
            self.raw_bytes += 1;
            return Ok(false);
        }
        let raw = std::mem::take(&mut self.raw);
        self.raw_bytes = 0;
        if wide {
            self.meta.timestamp_delta = varint::unzigzag64(raw);
            self.stage = Stage::Offset;
            return Ok(false);
        }
        let Ok(raw) = u32::try_from(raw) else {
            return Err(self.fault(RecordFault::Varint { field: stage.field() }));
        };
        self.value(varint::unzigzag32(raw))
    }

    /// Processes a decoded 32-bit varint field of the current record, and returns whether that field completes the record.
    fn value(&mut self, value: i32) -> Result<bool, BatchError> {
        match self.stage {
            Stage::Length => {
                let Ok(size) = u64::try_from(value) else {
                    return Err(
                        self.fault(RecordFault::NegativeLength { field: Field::Length, length: value })
                    );
                };
                self.check_size(self.seen, size)?;
                self.size = size;
                self.left = size;
                self.stage = Stage::Attributes;
                Ok(false)
            }
            Stage::Offset => {
                self.meta.offset_delta = value;
                self.stage = Stage::KeyLength;
                Ok(false)
            }
            Stage::KeyLength => {
                self.meta.has_key = value >= 0;
                self.bytes(value, -1, Stage::Key)
            }
            Stage::ValueLength => self.bytes(value, -1, Stage::Value),
            Stage::HeaderKeyLength => self.bytes(value, 0, Stage::HeaderKey),
            Stage::HeaderValueLength => self.bytes(value, -1, Stage::HeaderValue),
            _ => {
                self.headers_left =
                    check_header_count(value, self.left).map_err(|fault| self.fault(fault))?;
                self.stage = Stage::HeaderKeyLength;
                Ok(self.headers_left == 0)
            }
        }
    }

    fn bytes(&mut self, length: i32, min: i32, stage: Stage) -> Result<bool, BatchError> {
        if length < min {
            return Err(self.fault(RecordFault::NegativeLength { field: self.stage.field(), length }));
        }
        let needed = u64::try_from(length).unwrap_or(0);
        if needed > self.left {
            return Err(self.fault(RecordFault::PastEnd { field: stage.field(), needed, left: self.left }));
        }
        self.skip = needed;
        self.stage = stage;
        Ok(needed == 0 && self.after_bytes())
    }

    /// Chooses the parser's next state after a key, a value or a part of a header. Returns whether the record is complete.
    fn after_bytes(&mut self) -> bool {
        self.stage = match self.stage {
            Stage::Key => Stage::ValueLength,
            Stage::Value => Stage::HeaderCount,
            Stage::HeaderKey => Stage::HeaderValueLength,
            _ => {
                self.headers_left -= 1;
                if self.headers_left == 0 {
                    return true;
                }
                Stage::HeaderKeyLength
            }
        };
        false
    }
}

impl Stage {
    fn field(self) -> Field {
        match self {
            Self::Length => Field::Length,
            Self::Attributes => Field::Attributes,
            Self::Timestamp => Field::Timestamp,
            Self::Offset => Field::Offset,
            Self::KeyLength => Field::KeyLength,
            Self::Key => Field::Key,
            Self::ValueLength => Field::ValueLength,
            Self::Value => Field::Value,
            Self::HeaderCount => Field::HeaderCount,
            Self::HeaderKeyLength => Field::HeaderKeyLength,
            Self::HeaderKey => Field::HeaderKey,
            Self::HeaderValueLength => Field::HeaderValueLength,
            Self::HeaderValue => Field::HeaderValue,
        }
    }
}
