//! What is known about a log's transaction indexes without reading them.

use std::collections::BTreeMap;

use crate::sync::Mutex;

/// The most walks that a log remembers. Each consumer of old records continues one.
const MAX_WALKS: usize = 8;

/// A walk over the batches from `start` to below `next`, which has found each of their aborts in its index.
#[derive(Debug, Clone)]
pub(in crate::log) struct Walk {
    pub(in crate::log) start: i64,
    pub(in crate::log) next: i64,
    /// The first offset of each transaction that is open at `next`, by producer id.
    pub(in crate::log) open: BTreeMap<i64, i64>,
    /// The base offset of the last segment whose index the walk has rebuilt.
    pub(in crate::log) rebuilt: Option<i64>,
}

impl Walk {
    fn covers(&self, offset: i64) -> bool {
        (self.start..=self.next).contains(&offset)
    }

    /// The indexes list every aborted batch from `start` to below this offset.
    fn verified_end(&self) -> i64 {
        self.open.values().copied().fold(self.next, i64::min)
    }
}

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
    /// The walks below `unverified_end`, the most recently continued one last.
    walks: Vec<Walk>,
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
        let verified_end = self
            .look(|known| known.walks.iter().filter(|it| it.covers(offset)).map(Walk::verified_end).max());
        Some(verified_end.unwrap_or(offset).max(offset))
            .filter(|it| *it < self.unverified_end)
            .unwrap_or(i64::MAX)
    }

    /// A copy of the walk that has come furthest beyond `offset`, if one has reached it.
    pub(in crate::log) fn walk_at(&self, offset: i64) -> Option<Walk> {
        self.look(|known| known.walks.iter().filter(|it| it.covers(offset)).max_by_key(|it| it.next).cloned())
    }

    /// Remembers `walk` instead of those that it includes.
    pub(in crate::log) fn store_walk(&self, walk: Walk) {
        let mut known = self.known.lock();
        let walks = &mut known.get_or_insert_default().walks;
        walks.retain(|other| !walk.covers(other.start) || !walk.covers(other.next));
        if walks.len() == MAX_WALKS {
            walks.remove(0);
        }
        walks.reserve_exact(1);
        walks.push(walk);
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
        let bytes = |known: &Known| {
            let walks: usize = known.walks.iter().map(|it| size_of::<Walk>() + 48 * it.open.len()).sum();
            Some(
                size_of::<Known>()
                    + 16 * known.indexes.capacity()
                    + size_of_val(&*known.lost_markers)
                    + walks,
            )
        };
        self.look(bytes).unwrap_or(0)
    }
}
