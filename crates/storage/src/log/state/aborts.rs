//! What is known about a log's transaction indexes without reading them.

use crate::sync::Mutex;

/// The segments of a log that may have a transaction index.
///
/// Invariant: a segment that is not listed has no index. No other lock is taken while the lock of this type is held.
#[derive(Debug)]
pub(in crate::log) struct Aborts {
    /// The base offset of each such segment in ascending order, and how many entries its index must have at least.
    indexes: Mutex<Vec<(i64, u64)>>,
}

impl Aborts {
    /// `indexed` are the ascending base offsets of the segments that may have an index.
    pub(in crate::log) fn new(indexed: &[i64]) -> Self {
        Self { indexes: Mutex::new(indexed.iter().map(|base_offset| (*base_offset, 0)).collect()) }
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
        self.indexes.lock().capacity() * size_of::<(i64, u64)>()
    }
}
