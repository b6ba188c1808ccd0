//! Limits the producer entries of all logs, by a memory budget and by `max.producer.ids`, without storing a retry twice.
//!
//! The entries live here, so eviction needs no log's lock. The quota's lock is taken only to add or remove an entry. It is
//! never held across I/O, and only the locks of the budget and of the table's shards are taken inside it.
//!
//! - A client's new producer evicts only entries whose producers can no longer retry. Otherwise it is refused.
//! - The last sixteenth of the memory is not for new producer ids, so that the others can still reach further partitions.
//! - What cannot be refused evicts the longest idle entry. The possible retries of that producer are then refused ([`Forgotten`]).
//! - An entry with an open transaction is never evicted.
//! - Recovery keeps the entries with the newest record timestamps.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

use weir_budget::Budget;
use weir_protocol::records::BatchHeader;

use crate::charge::Charge;
use crate::producer::entry::ProducerEntry;
use crate::producer::forgotten::Forgotten;
use crate::producer::table::{Key, RETRY_MS, Seen, Slot, Table};

/// The entries by which appends may exceed the lease. Concurrent appends are admitted before any of them adds its entry, and
/// none of them may then evict a producer that can still retry.
const CONCURRENT_ENTRIES: isize = 64;

/// The quota on producer entries, of which there is one per producer id and partition. It counts the entries of all logs
/// that share the quota.
#[derive(Debug)]
pub struct ProducerIdQuota {
    limit: usize,
    next_log: AtomicU64,
    /// Set while the holder of the quota's lock grows the memory lease, which may run the memory pool's pressure callbacks.
    growing: AtomicBool,
    inner: Mutex<Inner>,
    table: Table,
}

#[derive(Debug)]
struct Inner {
    /// The number of entries in the table.
    len: usize,
    charge: Charge,
    evictions: u64,
    last_evicted_idle_ms: Option<i64>,
    forgotten: Forgotten,
    /// When recovery last restored an entry. A restored entry has only its client's timestamp, which may be far in the past.
    recovered_ms: i64,
    /// The highest producer id that has had an entry. Ids are issued in ascending order, so a higher one is a new producer's.
    newest_id: i64,
}

impl Inner {
    /// Drops one producer entry and returns how long it was idle. The memory lease keeps its size.
    fn remove_victim(&mut self, table: &Table, min_idle_ms: i64, now_ms: i64) -> Option<i64> {
        let (producer_id, slot) = table.remove_victim(min_idle_ms, now_ms)?;
        self.len -= 1;
        let written_ms = if slot.is_recovered() { self.recovered_ms } else { slot.seen_ms };
        // An entry that has reached a shorter `producer.id.expiration.ms` is not needed any more.
        if min_idle_ms == 0 || min_idle_ms >= RETRY_MS {
            self.forgotten.add(producer_id, &slot.entry, written_ms, now_ms);
        }
        Some(slot.idle_ms(now_ms))
    }

    fn evict(&mut self, table: &Table, min_idle_ms: i64, now_ms: i64) -> bool {
        let Some(idle_ms) = self.remove_victim(table, min_idle_ms, now_ms) else { return false };
        self.evictions += 1;
        self.last_evicted_idle_ms = Some(idle_ms);
        true
    }

    fn is_full_for_new_ids(&self) -> bool {
        let capacity = self.charge.limit_bytes() / ProducerIdQuota::ENTRY_BYTES;
        self.len as u64 >= capacity - capacity / 16
    }

    fn release_unused(&mut self) {
        self.charge.shrink_to(self.len);
    }
}

impl ProducerIdQuota {
    /// The bytes charged for each producer entry: 160 for the entry itself, plus its share of two B-trees at their lowest
    /// fill.
    pub const ENTRY_BYTES: u64 = 288;

    /// How long after its last write a producer may still retry.
    pub const RETRY_MS: i64 = RETRY_MS;

    /// Creates a quota of `limit` entries; further producers are refused. Expired entries do not count.
    pub fn new(limit: usize) -> Arc<Self> {
        Self::build(limit, None)
    }

    /// Like [`Self::new`] (`usize::MAX` for no cap), with the entries charged to `budget`.
    pub(crate) fn with_budget(limit: usize, budget: &Budget) -> Arc<Self> {
        Self::build(limit, Some(budget))
    }

    fn build(limit: usize, budget: Option<&Budget>) -> Arc<Self> {
        let charge = Charge::new(budget, "producer state", Self::ENTRY_BYTES);
        let inner = Inner {
            len: 0,
            charge,
            evictions: 0,
            last_evicted_idle_ms: None,
            forgotten: Forgotten::NONE,
            recovered_ms: i64::MIN,
            newest_id: -1,
        };
        Arc::new(Self {
            limit,
            next_log: AtomicU64::new(0),
            growing: AtomicBool::new(false),
            inner: Mutex::new(inner),
            table: Table::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        weir_budget::count_shared_lock();
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Grows the lease to the present entries plus `additional`, which may be negative.
    fn cover(&self, inner: &mut Inner, additional: isize) -> bool {
        self.growing.store(true, Ordering::Release);
        let covered = inner.charge.cover(inner.len.saturating_add_signed(additional));
        self.growing.store(false, Ordering::Release);
        covered
    }

    /// Takes the producer quota's lock, or returns `None` if its holder is growing the memory lease. Waiting could then
    /// deadlock: the holder may be this thread, or may be waiting for it in a memory pressure callback.
    fn lock_unless_growing(&self) -> Option<MutexGuard<'_, Inner>> {
        loop {
            match self.inner.try_lock() {
                Ok(inner) => return Some(inner),
                Err(TryLockError::Poisoned(error)) => return Some(error.into_inner()),
                Err(TryLockError::WouldBlock) if self.growing.load(Ordering::Acquire) => return None,
                Err(TryLockError::WouldBlock) => std::thread::yield_now(),
            }
        }
    }

    /// The current number of producer entries in all logs.
    pub fn used(&self) -> usize {
        self.lock().len
    }

    /// The number of producer entries evicted for lack of memory, not counting those that log recovery left out.
    pub fn evictions(&self) -> u64 {
        self.lock().evictions
    }

    /// How long the most recently evicted entry had been idle.
    pub fn last_evicted_idle_ms(&self) -> Option<i64> {
        self.lock().last_evicted_idle_ms
    }

    /// The bounds of the entries that were dropped while their producers could still retry, if there are any. Snapshots lack
    /// those entries, so the next process needs this for [`Self::restore_forgotten`].
    pub fn forgotten(&self, now_ms: i64) -> Option<[i64; 3]> {
        self.lock().forgotten.bounds(now_ms)
    }

    /// Goes on refusing the retries that an earlier process would have refused.
    pub fn restore_forgotten(&self, bounds: [i64; 3], now_ms: i64) {
        self.lock().forgotten.widen(bounds, now_ms);
    }

    /// Evicts entries idle for at least `min_idle_ms` until `bytes` are released, and returns the bytes released. Safe
    /// in a pressure callback of the pool: it stops early if this quota is asking for memory itself.
    pub fn reclaim(&self, bytes: u64, min_idle_ms: i64, now_ms: i64) -> u64 {
        let mut released = 0;
        while released < bytes
            && let Some(mut inner) = self.lock_unless_growing()
        {
            // Recovered entries come first, and their idle time is only known to reach back to the recovery.
            if now_ms.saturating_sub(inner.recovered_ms) < min_idle_ms
                || !inner.evict(&self.table, min_idle_ms, now_ms)
            {
                break;
            }
            inner.release_unused();
            released += Self::ENTRY_BYTES;
        }
        released
    }

    /// After a refusal, removes expired entries of any log until one more fits under the cap, and evicts the entries of producers
    /// that can no longer retry until a few more fit in memory.
    pub(crate) fn free_capacity(&self, now_ms: i64, expiration_ms: i64) {
        let mut inner = self.lock();
        inner.forgotten.expire(now_ms);
        while inner.len >= self.limit && inner.remove_victim(&self.table, expiration_ms, now_ms).is_some() {}
        inner.release_unused();
        let min_idle_ms = RETRY_MS.min(expiration_ms);
        while (inner.is_full_for_new_ids() || !self.cover(&mut inner, CONCURRENT_ENTRIES))
            && inner.evict(&self.table, min_idle_ms, now_ms)
        {}
    }

    /// Evicts producer entries to get under `max.producer.ids` after an append that could not be refused.
    pub(crate) fn evict_above_cap(&self, now_ms: i64) {
        if self.limit < usize::MAX {
            let mut inner = self.lock();
            while inner.len > self.limit && inner.evict(&self.table, 0, now_ms) {}
            inner.release_unused();
        }
    }

    pub(super) fn register_log(&self) -> u64 {
        self.next_log.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn get(&self, key: Key) -> Option<ProducerEntry> {
        self.table.get(key)
    }

    /// Checks that the batch of an unknown producer may add an entry. A coordinator's batch lacks memory only if all entries
    /// have open transactions, so that transactions can always end. The error has the cap, if that is the reason.
    pub(super) fn admit(&self, header: &BatchHeader, is_from_client: bool) -> Result<(), Option<usize>> {
        let mut inner = self.lock();
        if inner.len >= self.limit {
            return Err(Some(self.limit));
        }
        let is_admitted = if is_from_client {
            let must_wait = header.producer_id > inner.newest_id && inner.is_full_for_new_ids();
            !must_wait && !inner.forgotten.may_include(header) && self.cover(&mut inner, 1)
        } else {
            !header.is_transactional() || self.table.has_victim() || self.cover(&mut inner, 1)
        };
        if is_admitted { Ok(()) } else { Err(None) }
    }

    /// Changes or creates a producer's entry. It cannot fail, because the producer's batch is already in the log.
    pub(super) fn update<T>(
        &self,
        key: Key,
        seen: Seen,
        now_ms: i64,
        change: impl FnOnce(&mut ProducerEntry) -> T,
    ) -> T {
        let change = match self.table.update(key, seen, change) {
            Ok(result) => return result,
            Err(change) => change,
        };
        // Only the log's writer adds its entries, so this one is still missing.
        let (mut entry, mut inner) = (ProducerEntry::empty(), self.lock());
        let (result, is_recovered) = (change(&mut entry), matches!(seen, Seen::Recovered(_)));
        if is_recovered {
            inner.recovered_ms = now_ms;
        } else if !self.cover(&mut inner, 1) {
            while !self.cover(&mut inner, 1) && inner.evict(&self.table, RETRY_MS, now_ms) {}
            while !self.cover(&mut inner, 1 - CONCURRENT_ENTRIES) && inner.evict(&self.table, 0, now_ms) {}
        }
        self.table.insert(key, seen, entry);
        inner.len += 1;
        inner.newest_id = inner.newest_id.max(key.1);
        // An entry from log recovery is inserted before any is evicted, because it may itself be the oldest.
        while is_recovered
            && (inner.len > self.limit || !self.cover(&mut inner, 0))
            && inner.remove_victim(&self.table, 0, now_ms).is_some()
        {}
        result
    }

    /// Applies `map` to the producer entries of one log in order of producer id.
    pub(super) fn entries<T>(&self, log: u64, map: impl Fn(i64, &Slot) -> T) -> impl Iterator<Item = T> {
        self.table.entries(log, map)
    }

    pub(super) fn remove(&self, key: Key) {
        let mut inner = self.lock();
        inner.len -= usize::from(self.table.remove(key));
        inner.release_unused();
    }
}
