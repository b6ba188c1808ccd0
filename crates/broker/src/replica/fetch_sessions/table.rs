//! The cached fetch sessions by id, and the lease that covers them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use foldhash::HashMap;
use imbl::OrdMap;
use parking_lot::Mutex;
use weir_budget::{Budget, Holder, Lease};

use super::partition::Cached;
use super::session::Session;
use crate::plan::SESSION_PARTITION_BYTES;
use crate::replica::subscription::POSITION_BYTES;

/// Fetch sessions keep the names of deleted topics in memory. A tenth of what the memory plan allows for
/// sessions is for those names.
const _: () = assert!(SESSION_PARTITION_BYTES as usize >= size_of::<Cached>() * 9 / 8 + 16 + POSITION_BYTES);

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) session: Arc<Mutex<Session>>,
    pub(super) owner: u64,
    pub(super) last_used: Mutex<Instant>,
}

impl Entry {
    pub(super) fn idle_time(&self, now: Instant) -> Duration {
        now.duration_since(*self.last_used.lock())
    }
}

/// The sessions by id, for requests to find without a lock. It changes only under the table's lock.
pub(super) type Index = Arc<ArcSwap<OrdMap<i32, Arc<Entry>>>>;

#[derive(Debug)]
struct Slot {
    entry: Arc<Entry>,
    partitions: usize,
    units: usize,
}

#[derive(Debug)]
pub(super) struct Table {
    /// The memory lease that covers all fetch sessions. Their total size is counted in `units`.
    lease: Lease,
    slots: HashMap<i32, Slot>,
    index: Index,
    partitions: usize,
    units: usize,
    evictions: u64,
}

/// The number of cached sessions, the number of their partitions, and the number of evictions since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionStats {
    pub(crate) sessions: usize,
    pub(crate) partitions: usize,
    pub(crate) evictions: u64,
}

impl Table {
    pub(super) fn new(budget: &Budget, index: Index) -> Self {
        let lease = budget.empty_lease(Holder::new("fetch sessions", 0));
        Table { lease, index, slots: HashMap::default(), partitions: 0, units: 0, evictions: 0 }
    }

    pub(super) fn stats(&self) -> SessionStats {
        SessionStats { sessions: self.slots.len(), partitions: self.partitions, evictions: self.evictions }
    }

    pub(super) fn units(&self) -> usize {
        self.units
    }

    pub(super) fn get(&self, id: i32) -> Option<&Entry> {
        self.slots.get(&id).map(|slot| &*slot.entry)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (i32, &Entry)> {
        self.slots.iter().map(|(id, slot)| (*id, &*slot.entry))
    }

    /// Leases the memory for `more` units, which the caller then adds with [`Table::insert`] or
    /// [`Table::grow`].
    pub(super) fn try_reserve(&mut self, more: usize) -> bool {
        self.lease.try_cover((self.units + more) as u64 * SESSION_PARTITION_BYTES).is_ok()
    }

    pub(super) fn insert(&mut self, session: Session, owner: u64, now: Instant) -> Arc<Mutex<Session>> {
        let (id, partitions, units) = (session.id, session.len(), session.units());
        let session = Arc::new(Mutex::new(session));
        let entry = Arc::new(Entry { session: Arc::clone(&session), owner, last_used: Mutex::new(now) });
        self.index.store(Arc::new(self.index.load().update(id, Arc::clone(&entry))));
        self.slots.insert(id, Slot { entry, partitions, units });
        self.partitions += partitions;
        self.units += units;
        session
    }

    /// Ends a session, and releases its memory.
    pub(super) fn remove(&mut self, id: i32) {
        let Some(slot) = self.slots.remove(&id) else { return };
        self.index.store(Arc::new(self.index.load().without(&id)));
        slot.entry.session.lock().end();
        self.partitions -= slot.partitions;
        self.units -= slot.units;
        self.trim_lease();
    }

    pub(super) fn evict(&mut self, id: i32) {
        self.remove(id);
        self.evictions += 1;
    }

    /// Charges `units` more to a session. If it has ended meanwhile, their reservation is released.
    pub(super) fn grow(&mut self, id: i32, units: usize) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.units += units;
            self.units += units;
        }
        self.trim_lease();
    }

    /// Releases `units` of a session's charge.
    pub(super) fn shrink(&mut self, id: i32, units: usize) {
        if let Some(slot) = self.slots.get_mut(&id) {
            let released = units.min(slot.units);
            slot.units -= released;
            self.units -= released;
        }
        self.trim_lease();
    }

    /// Records a session's number of partitions, for the metrics.
    pub(super) fn set_partitions(&mut self, id: i32, partitions: usize) {
        if let Some(slot) = self.slots.get_mut(&id) {
            self.partitions = self.partitions - slot.partitions + partitions;
            slot.partitions = partitions;
        }
    }

    fn trim_lease(&mut self) {
        self.lease.shrink_to(self.units as u64 * SESSION_PARTITION_BYTES);
    }
}
