//! What is known about a log's transaction indexes without reading them.

use std::ops::Range;

use crate::sync::Mutex;

/// The most verified ranges that a log remembers. Each consumer of old records extends one.
const MAX_VERIFIED: usize = 4;

/// The segments of a log that may have a transaction index, and the batches for which the indexes are known to be complete.
///
/// Invariant: a segment that is not listed has no index. No other lock is taken while a lock of this type is held.
#[derive(Debug)]
pub(in crate::log) struct Aborts {
    /// The base offset of each such segment in ascending order, and how many entries its index must have at least.
    indexes: Mutex<Vec<(i64, u64)>>,
    /// This process has indexed or recovered every abort marker from this offset on.
    pub(in crate::log) unverified_end: i64,
    /// Disjoint ranges of earlier offsets whose aborted batches the indexes list.
    verified: Mutex<Vec<Range<i64>>>,
    /// The first offsets of the transactions that recovery found open, although an index listed them as aborted.
    pub(in crate::log) lost_markers: Box<[i64]>,
}

impl Aborts {
    /// `indexed` are the ascending base offsets of the segments that may have an index.
    pub(in crate::log) fn new(indexed: &[i64], unverified_end: i64) -> Self {
        let indexes = Mutex::new(indexed.iter().map(|base_offset| (*base_offset, 0)).collect());
        Self { indexes, unverified_end, verified: Mutex::default(), lost_markers: Box::default() }
    }

    /// The first offset from `offset` on whose batch may be aborted without an index entry, or `i64::MAX`.
    pub(in crate::log) fn first_unverified(&self, offset: i64) -> i64 {
        if offset >= self.unverified_end {
            return i64::MAX;
        }
        let first = self.verified.lock().iter().find(|it| it.contains(&offset)).map_or(offset, |it| it.end);
        if first < self.unverified_end { first } else { i64::MAX }
    }

    pub(in crate::log) fn mark_verified(&self, mut offsets: Range<i64>) {
        let mut verified = self.verified.lock();
        verified.retain(|other| {
            let is_apart = other.end < offsets.start || offsets.end < other.start;
            if !is_apart {
                offsets = offsets.start.min(other.start)..offsets.end.max(other.end);
            }
            is_apart
        });
        if verified.len() == MAX_VERIFIED {
            verified.remove(0);
        }
        verified.push(offsets);
    }

    pub(in crate::log) fn has_indexes(&self) -> bool {
        !self.indexes.lock().is_empty()
    }

    /// The first segment from `base_offset` on that may have an index.
    pub(in crate::log) fn next_indexed(&self, base_offset: i64) -> Option<i64> {
        let indexes = self.indexes.lock();
        indexes.get(indexes.partition_point(|it| it.0 < base_offset)).map(|it| it.0)
    }

    /// How many entries the index of a segment must have at least.
    pub(in crate::log) fn entry_count(&self, base_offset: i64) -> u64 {
        let indexes = self.indexes.lock();
        indexes.binary_search_by_key(&base_offset, |it| it.0).map_or(0, |at| indexes[at].1)
    }

    /// Changes [`Self::entry_count`]. A result of 0 says that the segment has no index.
    pub(in crate::log) fn update_entry_count(&self, base_offset: i64, change: impl FnOnce(u64) -> u64) {
        let mut indexes = self.indexes.lock();
        let found = indexes.binary_search_by_key(&base_offset, |it| it.0);
        match (found, change(found.map_or(0, |at| indexes[at].1))) {
            (Ok(at), 0) => {
                indexes.remove(at);
                let count = indexes.len();
                indexes.shrink_to(2 * count);
            }
            (Ok(at), count) => indexes[at].1 = count,
            (Err(_), 0) => {}
            (Err(at), count) => indexes.insert(at, (base_offset, count)),
        }
    }

    pub(in crate::log) fn memory_bytes(&self) -> usize {
        self.indexes.lock().capacity() * size_of::<(i64, u64)>() + MAX_VERIFIED * size_of::<Range<i64>>()
    }
}
