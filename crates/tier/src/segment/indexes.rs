//! Searches the indexes of a remote segment without loading them into memory. The indexes' bytes are untrusted.

use std::ops::Range;
use std::path::Path;

use weir_protocol::records::ReadAt;
use weir_storage::StorageError;
use weir_storage::offset_index::OffsetPosition;
use weir_storage::time_index::TimestampOffset;
use weir_storage::transaction_index::{self, AbortedTxn, TXN_ENTRY_BYTES};

use super::batches::Unusable;

/// The last of the sorted entries that satisfies `is_before`. Zeros, which end a preallocated index, are not entries.
fn last_entry<const N: usize>(
    read: &ReadAt<'_>,
    length: u64,
    is_before: impl Fn(&[u8; N]) -> bool,
) -> Result<Option<[u8; N]>, Unusable> {
    if !length.is_multiple_of(N as u64) {
        return Err(Unusable::Corrupt(format!("its size of {length} bytes is not a multiple of {N}")));
    }
    let (mut range, mut found) = (0..length / N as u64, None);
    while !range.is_empty() {
        let (middle, mut entry) = (range.start.midpoint(range.end), [0; N]);
        read(&mut entry, middle * N as u64)?;
        if entry != [0; N] && is_before(&entry) {
            (range.start, found) = (middle + 1, Some(entry));
        } else {
            range.end = middle;
        }
    }
    Ok(found)
}

/// Finds the last entry at or below `offset` in a remote segment's offset index.
pub(crate) fn position_before(
    read: &ReadAt<'_>,
    length: u64,
    base_offset: i64,
    offset: i64,
) -> Result<Option<OffsetPosition>, Unusable> {
    let entry =
        last_entry(read, length, |bytes| OffsetPosition::decode(bytes, base_offset).offset <= offset)?;
    Ok(entry.map(|bytes| OffsetPosition::decode(&bytes, base_offset)))
}

/// The time index's last entry below `timestamp`: no record up to its offset reaches that time.
pub(crate) fn offset_before(
    read: &ReadAt<'_>,
    length: u64,
    base_offset: i64,
    timestamp: i64,
) -> Result<Option<TimestampOffset>, Unusable> {
    let entry =
        last_entry(read, length, |bytes| TimestampOffset::decode(bytes, base_offset).timestamp < timestamp)?;
    Ok(entry.map(|bytes| TimestampOffset::decode(&bytes, base_offset)))
}

/// Collects the aborted transactions that overlap a run of batches. An abort is indexed in the segment of its marker,
/// so the search goes on through later segments until it is complete.
#[derive(Debug)]
pub struct AbortedSearch {
    offsets: Range<i64>,
    /// The sorted ids of the producers that have transactional batches within the searched offset range.
    producers: Vec<i64>,
    most: usize,
    found: Vec<AbortedTxn>,
    is_complete: bool,
}

impl AbortedSearch {
    /// Starts a search for transactions of `producers` within `offsets`. The number of transactional `batches` bounds
    /// the result.
    pub(crate) fn new(offsets: Range<i64>, mut producers: Vec<i64>, batches: usize) -> Self {
        producers.sort_unstable();
        producers.dedup();
        producers.shrink_to_fit();
        Self { offsets, is_complete: producers.is_empty(), producers, most: batches, found: Vec::new() }
    }

    /// The offset range of the batches whose aborted transactions are searched for.
    pub fn offsets(&self) -> Range<i64> {
        self.offsets.clone()
    }

    /// The most bytes of memory that the search for aborted transactions can use while its result grows.
    pub fn memory_bytes(&self) -> u64 {
        (self.most * (size_of::<i64>() + 3 * size_of::<AbortedTxn>())) as u64
    }

    /// Whether the search is finished: no later index can add a transaction.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Adds a transaction index entry to the result, if its aborted transaction overlaps the batches being read and is not
    /// there yet.
    pub fn offer(&mut self, entry: &AbortedTxn) {
        let is_new = self.found.last().is_none_or(|last| last.last_offset < entry.last_offset);
        let overlaps = entry.last_offset >= self.offsets.start && entry.first_offset < self.offsets.end;
        if is_new
            && overlaps
            && self.found.len() < self.most
            && self.producers.binary_search(&entry.producer_id).is_ok()
        {
            self.found.push(*entry);
        }
        self.is_complete |= entry.last_stable_offset >= self.offsets.end;
    }

    /// The aborted transactions found, in the order of their markers.
    pub fn into_found(self) -> Vec<AbortedTxn> {
        self.found
    }

    /// Passes the entries of a transaction index to the search for aborted transactions, if their abort markers lie in the
    /// offset range `markers`.
    pub(crate) fn scan(
        &mut self,
        read: &ReadAt<'_>,
        length: u64,
        base_offset: i64,
        markers: &Range<i64>,
    ) -> Result<(), Unusable> {
        let mut window = [0; 120 * TXN_ENTRY_BYTES];
        let (mut position, mut floor) = (0, base_offset);
        while position < length && !self.is_complete {
            let count = (length - position).min(window.len() as u64) as usize;
            read(&mut window[..count], position)?;
            let entries = transaction_index::parse(&window[..count], floor, Path::new("")).map_err(
                |error| match error {
                    StorageError::CorruptFile { reason, .. } => Unusable::Corrupt(reason),
                    error => Unusable::Corrupt(error.to_string()),
                },
            )?;
            entries
                .iter()
                .filter(|entry| markers.contains(&entry.last_offset))
                .for_each(|entry| self.offer(entry));
            floor = entries.last().map_or(floor, |entry| entry.last_offset.saturating_add(1));
            position += count as u64;
        }
        Ok(())
    }
}
