//! What is known about a log's transaction indexes without reading them.

use std::ops::Range;

use crate::sync::Mutex;

/// The most verified ranges that a log remembers. Each consumer of old records extends one.
const MAX_VERIFIED: usize = 4;

/// The segments of a log that may have a transaction index, and the batches for which the indexes are known to be complete.
///
/// Invariant: a segment that is not listed has no index. No other lock is taken while the lock of this type is held.
#[derive(Debug)]
pub(in crate::log) struct Aborts {
    /// This process has indexed or recovered every abort marker from this offset on.
    pub(in crate::log) unverified_end: i64,
    /// Most logs never need this.
    known: Mutex<Option<Box<Known>>>,
}

#[derive(Debug, Default)]
struct Known {
    /// The base offset of each segment that may have an index, ascending, and how many entries the index must have at least.
    indexes: Vec<(i64, u64)>,
    /// Disjoint ranges of offsets below `unverified_end` whose aborted batches the indexes list.
    verified: Vec<Range<i64>>,
    /// The first offsets of the transactions that recovery found open, although an index listed them as aborted.
    lost_markers: Box<[i64]>,
}

impl Known {
    fn find(&self, base_offset: i64) -> Result<usize, usize> {
        self.indexes.binary_search_by_key(&base_offset, |it| it.0)
    }

    fn entry_count(&self, base_offset: i64) -> Option<u64> {
        self.find(base_offset).ok().map(|at| self.indexes[at].1)
    }
}

impl Aborts {
    /// `indexed` are the ascending base offsets of the segments that may have an index.
    pub(in crate::log) fn new(indexed: &[i64], unverified_end: i64) -> Self {
        let indexes = indexed.iter().map(|base_offset| (*base_offset, 0)).collect();
        let known = (!indexed.is_empty()).then(|| Box::new(Known { indexes, ..Known::default() }));
        Self { unverified_end, known: Mutex::new(known) }
    }

    fn look<T>(&self, look: impl FnOnce(&Known) -> Option<T>) -> Option<T> {
        self.known.lock().as_deref().and_then(look)
    }

    /// The first offset from `offset` on whose batch may be aborted without an index entry, or `i64::MAX`.
    pub(in crate::log) fn first_unverified(&self, offset: i64) -> i64 {
        let verified_end =
            self.look(|known| Some(known.verified.iter().find(|it| it.contains(&offset))?.end));
        Some(verified_end.unwrap_or(offset)).filter(|it| *it < self.unverified_end).unwrap_or(i64::MAX)
    }

    pub(in crate::log) fn mark_verified(&self, mut offsets: Range<i64>) {
        let mut known = self.known.lock();
        let verified = &mut known.get_or_insert_default().verified;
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
        self.next_indexed(0).is_some()
    }

    /// The first segment from `base_offset` on that may have an index.
    pub(in crate::log) fn next_indexed(&self, base_offset: i64) -> Option<i64> {
        self.look(|known| Some(known.indexes.get(known.find(base_offset).unwrap_or_else(|at| at))?.0))
    }

    /// How many entries the index of a segment must have at least.
    pub(in crate::log) fn entry_count(&self, base_offset: i64) -> u64 {
        self.look(|known| known.entry_count(base_offset)).unwrap_or(0)
    }

    /// Changes [`Self::entry_count`]. A result of 0 says that the segment has no index.
    pub(in crate::log) fn update_entry_count(&self, base_offset: i64, change: impl FnOnce(u64) -> u64) {
        let mut known = self.known.lock();
        let count = change(known.as_ref().and_then(|it| it.entry_count(base_offset)).unwrap_or(0));
        if count == 0 && known.is_none() {
            return;
        }
        let known = known.get_or_insert_default();
        match (known.find(base_offset), count) {
            (Ok(at), 0) => {
                known.indexes.remove(at);
                known.indexes.shrink_to(2 * known.indexes.len());
            }
            (Ok(at), _) => known.indexes[at].1 = count,
            (Err(_), 0) => {}
            (Err(at), _) => known.indexes.insert(at, (base_offset, count)),
        }
    }

    pub(in crate::log) fn set_lost_markers(&self, first_offsets: Box<[i64]>) {
        if !first_offsets.is_empty() {
            self.known.lock().get_or_insert_default().lost_markers = first_offsets;
        }
    }

    pub(in crate::log) fn has_lost_marker(&self, first_offset: i64) -> bool {
        self.look(|known| Some(known.lost_markers.contains(&first_offset))).unwrap_or(false)
    }

    pub(in crate::log) fn memory_bytes(&self) -> usize {
        let entries =
            |known: &Known| known.indexes.capacity() + known.verified.capacity() + known.lost_markers.len();
        self.look(|known| Some(size_of::<Known>() + 16 * entries(known))).unwrap_or(0)
    }
}
