//! The list of a log's segments, with counters by which a lookup detects that segments were removed meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::segment::Segment;
use crate::sync::rank::{SEGMENTS, TRUNCATION};
use crate::sync::{AtomicU64, Mutex, RecursiveRwLock, RwLock, RwLockReadGuard};

/// The segments of a log, oldest first.
///
/// Invariant: the list is never empty, and its last segment is the active one. Whenever a segment with records leaves the
/// list, the count of removals changes under the list's lock, so a lookup that failed can tell whether to retry.
///
/// The truncation lock is taken before the removal lock, the cleaner's lock on the files and the writer's lock. The list's own
/// lock is taken after all of them.
#[derive(Debug)]
pub(in crate::log) struct SegmentList {
    list: RwLock<Vec<Arc<Segment>>, SEGMENTS>,
    removals: AtomicU64,
    truncations: RecursiveRwLock<u64, TRUNCATION>,
    /// The segments that retention has removed from the log, but whose files are not deleted yet.
    pending_deletes: Mutex<VecDeque<Arc<Segment>>>,
}

impl SegmentList {
    pub(in crate::log) fn new(segments: Vec<Arc<Segment>>) -> Self {
        Self {
            list: RwLock::new(segments),
            removals: AtomicU64::new(0),
            truncations: RecursiveRwLock::default(),
            pending_deletes: Mutex::default(),
        }
    }

    pub(in crate::log) fn read(&self) -> RwLockReadGuard<'_, Vec<Arc<Segment>>, SEGMENTS> {
        self.list.read()
    }

    /// The lock that counts truncations. Lookups hold it shared, and a truncation holds it exclusively.
    pub(in crate::log) fn truncations(&self) -> &RecursiveRwLock<u64, TRUNCATION> {
        &self.truncations
    }

    /// How many times segments were removed from this list.
    pub(in crate::log) fn removals(&self) -> u64 {
        self.removals.load(Ordering::Acquire)
    }

    /// Makes `new` the active segment. It replaces the `old` active segment if that is empty.
    pub(in crate::log) fn roll(&self, old: &Segment, new: Arc<Segment>) {
        let mut list = self.list.write();
        if old.size_bytes() == 0 {
            list.pop();
        }
        list.push(new);
    }

    /// Calls `take` to remove or replace segments in the log's list, and returns the removed segments. The caller deletes
    /// their files.
    pub(in crate::log) fn remove(
        &self,
        take: impl FnOnce(&mut Vec<Arc<Segment>>) -> Vec<Arc<Segment>>,
    ) -> Vec<Arc<Segment>> {
        let mut list = self.list.write();
        self.removals.fetch_add(1, Ordering::AcqRel);
        let taken = take(&mut list);
        list.shrink_to_fit();
        taken
    }

    /// Removes the `count` oldest segments from the list, and queues them for the deletion of their files.
    pub(in crate::log) fn queue_oldest_for_deletion(&self, count: usize) {
        self.remove(|list| {
            self.pending_deletes.lock().extend(list.drain(..count));
            Vec::new()
        });
    }

    /// The oldest segment whose files await deletion, and the base offset of the segment after it.
    pub(in crate::log) fn next_pending_delete(&self) -> Option<(Arc<Segment>, i64)> {
        let (list, pending) = (self.read(), self.pending_deletes.lock());
        Some((Arc::clone(pending.front()?), pending.get(1).or(list.first())?.base_offset))
    }

    /// Notes that the files of [`Self::next_pending_delete`] are deleted. Both calls need the removal lock.
    pub(in crate::log) fn finish_pending_delete(&self) {
        self.pending_deletes.lock().pop_front();
    }

    /// The segments that await deletion, still have their records, and end above `offset`.
    pub(in crate::log) fn pending_deletes_above(&self, offset: i64) -> Vec<Arc<Segment>> {
        let (list, pending) = (self.read(), self.pending_deletes.lock());
        let pairs = pending.iter().zip(pending.iter().skip(1).chain(list.first()));
        pairs
            .filter(|(it, next)| next.base_offset > offset && !it.has_ended())
            .map(|(it, _)| Arc::clone(it))
            .collect()
    }

    /// The base offset of the oldest segment whose files are not deleted yet.
    pub(in crate::log) fn first_base_on_disk(&self) -> i64 {
        let pending = self.pending_deletes.lock().front().map(|segment| segment.base_offset);
        pending.unwrap_or_else(|| self.read().first().map_or(0, |segment| segment.base_offset))
    }

    pub(in crate::log) fn shrink_pending_deletes(&self) {
        self.pending_deletes.lock().shrink_to_fit();
    }
}
