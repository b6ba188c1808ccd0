//! A fast path for validating runs. A run is a series of records with the same timestamp and consecutive offsets, all with a
//! key or all without. A busy producer's batch has a few runs, whose records differ only in their lengths.
//!
//! The attributes, timestamp and offset of the next record are known, so they are compared as one word and not decoded.
//! Invariant: the general parser also accepts every record that is accepted here; any other record ends the run and is left
//! to that parser.

use super::walk::{RecordMeta, skip_headers};

/// The size limit for a record on this fast path, which reads only record lengths of at most two bytes.
pub(super) const MAX_RUN_RECORD_BYTES: usize = (1 << 13) - 1;
/// The varint -1, which is the length of a null key or value.
const NULL: u8 = 1;

/// A run of records with the same timestamp and consecutive offsets. It stores the bytes that must follow the next record's
/// length field, packed into the low bytes of a word.
#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    /// The encoded attributes, timestamp delta and offset delta that the next record is expected to have.
    front: u64,
    front_bytes: usize,
    /// Adding this amount to `front` increments the offset delta that is encoded in it.
    step: u64,
    /// How many more records can follow before the varint of their offset delta grows by one byte.
    most: u32,
    has_key: bool,
}

impl Run {
    /// Predicts the encoding of the records that follow `last`, assuming that they have its timestamp and consecutive
    /// offsets. Returns `None` if their encoded deltas do not fit in a 64-bit word.
    #[inline]
    pub(super) fn behind(last: RecordMeta) -> Option<Run> {
        let offset_delta = i64::from(last.offset_delta) + 1;
        let (timestamp, timestamp_bytes) = encoded(last.timestamp_delta)?;
        let (offset, offset_bytes) = encoded(offset_delta)?;
        let offset_shift = 8 * (1 + timestamp_bytes);
        Some(Run {
            front: timestamp << 8 | offset << offset_shift,
            front_bytes: 1 + timestamp_bytes + offset_bytes,
            step: 2 << offset_shift,
            most: (1 << (7 * offset_bytes - 1)) - offset_delta as u32,
            has_key: last.has_key,
        })
    }

    /// Checks and skips up to `most` records of the run at the beginning of `bytes`. Returns their total size and their
    /// number. Input is untrusted.
    #[inline(never)]
    pub(super) fn pass(mut self, bytes: &[u8], most: u32) -> (usize, u32) {
        let most = most.min(self.most);
        // Incrementing the encoded offset delta can carry through a varint's continuation bit and clear it, so the
        // continuation bits are set again after each increment.
        let continuations = self.front & 0x8080_8080_8080_8080;
        let (mut rest, mut count) = (bytes, 0);
        while count < most
            && let Some(behind) = self.record(rest)
        {
            self.front = (self.front + self.step) | continuations;
            (rest, count) = (behind, count + 1);
        }
        (bytes.len() - rest.len(), count)
    }

    /// Checks that `bytes` begins with the expected next record of the run, and returns the bytes after that record.
    #[inline(always)]
    fn record<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (record, behind) = counted(bytes)?;
        let mask = (1 << (8 * self.front_bytes)) - 1;
        if u64::from_le_bytes(*record.first_chunk()?) & mask != self.front {
            return None;
        }
        let key = record.get(self.front_bytes..)?;
        let value = if self.has_key { counted(key)?.1 } else { key.strip_prefix(&[NULL])? };
        let (_, headers) = counted(value)?;
        (headers == [0] || are_headers(headers)).then_some(behind)
    }
}

/// Encodes a non-negative varint of at most three bytes. Returns the encoding and its size.
#[inline]
fn encoded(value: i64) -> Option<(u64, usize)> {
    let raw = u64::try_from(value).ok()? << 1;
    let groups = raw & 0x7f | raw << 1 & 0x7f00 | raw << 2 & 0x7f_0000;
    match raw {
        0..0x80 => Some((groups, 1)),
        0x80..0x4000 => Some((groups | 0x80, 2)),
        0x4000..0x20_0000 => Some((groups | 0x8080, 3)),
        _ => None,
    }
}

/// Splits a length-prefixed field off the start of `bytes`, and returns the field and the rest. Returns `None` if the field
/// is null or incomplete, or if its length prefix is longer than two bytes.
#[inline(always)]
fn counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let raw = usize::from(u16::from_le_bytes(*bytes.first_chunk()?));
    if raw & 0x8081 == 0x80 {
        bytes[2..].split_at_checked(raw >> 1 & 0x3f | raw >> 8 << 6)
    } else if raw & 0x81 == 0 {
        bytes[1..].split_at_checked(raw >> 1 & 0x3f)
    } else {
        None
    }
}

/// Whether `bytes` are exactly a one-byte header count and that many headers.
#[cold]
fn are_headers(bytes: &[u8]) -> bool {
    let count = bytes.first().filter(|count| *count & 0x81 == 0);
    count.is_some_and(|count| skip_headers(bytes, 1, i32::from(count >> 1)) == Ok(bytes.len()))
}
