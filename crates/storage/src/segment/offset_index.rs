//! `.index`: from offsets to positions in a segment, one entry for each `index.interval.bytes`.
//!
//! An entry is {i32 last offset of a batch minus base offset, i32 position of that batch}.

use std::io;

use crate::segment::index_file::{IndexFile, Place};

/// The file name suffix of an offset index.
pub const INDEX_SUFFIX: &str = ".index";
/// The size of one offset index entry, in bytes.
pub const OFFSET_ENTRY_BYTES: usize = 8;

/// An offset index entry, which claims that the batch at `position` ends with `offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetPosition {
    /// The last offset of the batch.
    pub offset: i64,
    /// The batch's byte position in the segment.
    pub position: u32,
}

impl OffsetPosition {
    /// Reads an entry of the segment with this base offset. Input is untrusted: any bytes are an entry, and what it
    /// claims must be checked.
    pub fn decode(bytes: &[u8; OFFSET_ENTRY_BYTES], base_offset: i64) -> Self {
        let [o0, o1, o2, o3, p0, p1, p2, p3] = *bytes;
        let relative = i32::from_be_bytes([o0, o1, o2, o3]);
        Self {
            offset: base_offset.saturating_add(i64::from(relative)),
            position: u32::from_be_bytes([p0, p1, p2, p3]),
        }
    }

    /// Serializes an offset index entry; `None` if its offset is too far from the segment's base offset.
    pub fn encode(&self, base_offset: i64) -> Option<[u8; OFFSET_ENTRY_BYTES]> {
        let relative = i32::try_from(self.offset.checked_sub(base_offset)?).ok().filter(|r| *r >= 0)?;
        let mut bytes = [0; OFFSET_ENTRY_BYTES];
        bytes[..4].copy_from_slice(&relative.to_be_bytes());
        bytes[4..].copy_from_slice(&self.position.to_be_bytes());
        Some(bytes)
    }
}

/// Reads a whole `.index` file as far as its offsets and positions increase. Input is untrusted. Returns the
/// entries and whether anything was left over (a part of an entry, or entries out of order; zeros at the end, as a
/// preallocated file has, are ignored).
pub(crate) fn parse(bytes: &[u8], base_offset: i64) -> (Vec<OffsetPosition>, bool) {
    let (chunks, rest) = bytes.as_chunks::<OFFSET_ENTRY_BYTES>();
    let mut entries: Vec<OffsetPosition> = Vec::new();
    for (index, chunk) in chunks.iter().enumerate() {
        let entry = OffsetPosition::decode(chunk, base_offset);
        let grows =
            entries.last().is_none_or(|last| last.offset < entry.offset && last.position < entry.position);
        if !grows || entry.offset < base_offset || *chunk == [0; OFFSET_ENTRY_BYTES] {
            let only_zeros =
                chunks.get(index..).unwrap_or_default().iter().all(|c| *c == [0; OFFSET_ENTRY_BYTES]);
            return (entries, !only_zeros || !rest.is_empty());
        }
        entries.push(entry);
    }
    (entries, !rest.is_empty())
}

/// The offset index of one segment.
#[derive(Debug)]
pub(crate) struct OffsetIndex(pub(crate) IndexFile<OFFSET_ENTRY_BYTES>);

impl OffsetIndex {
    pub(crate) fn existing() -> Self {
        Self(IndexFile::existing(INDEX_SUFFIX))
    }

    pub(crate) fn empty() -> Self {
        Self(IndexFile::empty(INDEX_SUFFIX))
    }

    /// The last offset index entry whose offset is at most `target`.
    pub(crate) fn lookup(&self, place: Place<'_>, target: i64) -> io::Result<Option<OffsetPosition>> {
        let base = place.base_offset;
        let found = self.0.last_where(place, |bytes| OffsetPosition::decode(bytes, base).offset <= target)?;
        Ok(found.map(|(_, bytes)| OffsetPosition::decode(&bytes, base)))
    }

    /// The last offset index entry that points at or before the file position `position`.
    pub(crate) fn last_at(&self, place: Place<'_>, position: u64) -> io::Result<Option<OffsetPosition>> {
        Ok(self.last_below(place, position + 1)?.map(|(_, entry)| entry))
    }

    /// The first offset index entry that points at or after the byte `position` of the segment.
    pub(crate) fn first_at(&self, place: Place<'_>, position: u64) -> io::Result<Option<OffsetPosition>> {
        let slot = self.last_below(place, position)?.map_or(0, |(slot, _)| slot + 1);
        Ok(self.0.entry(place, slot)?.map(|bytes| OffsetPosition::decode(&bytes, place.base_offset)))
    }

    /// Truncates the offset index to the entries that point below the file position `position`.
    pub(crate) fn truncate_to_position(&self, place: Place<'_>, position: u64) -> io::Result<()> {
        let keep = self.last_below(place, position)?.map_or(0, |(slot, _)| slot + 1);
        self.0.truncate(place, keep)
    }

    /// Returns the last offset index entry that points before the byte `position`, with its slot number in the index.
    fn last_below(&self, place: Place<'_>, position: u64) -> io::Result<Option<(u32, OffsetPosition)>> {
        let decode = |bytes: &[u8; OFFSET_ENTRY_BYTES]| OffsetPosition::decode(bytes, place.base_offset);
        let found = self.0.last_where(place, |bytes| u64::from(decode(bytes).position) < position)?;
        Ok(found.map(|(slot, bytes)| (slot, decode(&bytes))))
    }
}
