//! Limits the producer entries of all logs: by eviction under a memory budget, by refusal under `max.producer.ids`.
//!
//! The entries live here, so eviction needs no log's lock. The quota's lock is taken only to add or remove an entry. It is
//! never held across I/O, and only the locks of the budget and of the table's shards are taken inside it.
//!
//! - A new producer evicts an entry only after at least half of the other entries were written more recently.
//! - A producer that wrote to the partition more than once, most recently within 10 minutes, survives any number of
//!   one-time producers, as long as such producers hold at most half of the entries.
//! - An entry with an open transaction is never evicted.
//! - Recovery keeps the entries with the newest record timestamps.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

use weir_budget::Budget;

use crate::charge::Charge;
use crate::producer::entry::ProducerEntry;
use crate::producer::table::{Key, Seen, Slot, Table};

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
}

impl Inner {
    /// Evicts one producer entry and returns how long it was idle. The memory lease keeps its size.
    fn remove_victim(&mut self, table: &Table, min_idle_ms: i64, now_ms: i64) -> Option<i64> {
        let idle_ms = table.remove_victim(min_idle_ms, now_ms)?;
        self.len -= 1;
        Some(idle_ms)
    }

    fn evict(&mut self, table: &Table, min_idle_ms: i64, now_ms: i64) -> bool {
        let Some(idle_ms) = self.remove_victim(table, min_idle_ms, now_ms) else { return false };
        self.evictions += 1;
        self.last_evicted_idle_ms = Some(idle_ms);
        true
    }

    fn release_unused(&mut self) {
        self.charge.shrink_to(self.len);
    }
}

impl ProducerIdQuota {
    /// The bytes charged for each producer entry: 160 for the entry itself, plus its share of two B-trees at their lowest
    /// fill.
    pub const ENTRY_BYTES: u64 = 288;

    /// Creates a quota of `limit` entries; further producers are refused. Expired entries do not count.
    pub fn new(limit: usize) -> Arc<Self> {
        Self::build(limit, None)
    }

    /// Like [`Self::new`] (`usize::MAX` for no cap), with the entries charged to `budget`. When it is exhausted, a new
    /// producer evicts an idle one.
    ///
    /// An entry is evicted only when at least half of the evictable entries were written after it. A producer that has
    /// written to a partition more than once, last within ten minutes, survives any number of one-shot producers while
    /// repeating producers hold at most half of the entries. Open transactions are never evicted. An evicted producer
    /// may continue with any sequence; only a retry of an earlier batch is no longer deduplicated.
    pub(crate) fn with_budget(limit: usize, budget: &Budget) -> Arc<Self> {
        Self::build(limit, Some(budget))
    }

    fn build(limit: usize, budget: Option<&Budget>) -> Arc<Self> {
        let charge = Charge::new(budget, "producer state", Self::ENTRY_BYTES);
        let inner = Inner { len: 0, charge, evictions: 0, last_evicted_idle_ms: None };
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

    fn cover(&self, inner: &mut Inner, additional: usize) -> bool {
        self.growing.store(true, Ordering::Release);
        let covered = inner.charge.cover(inner.len + additional);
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

    /// Evicts entries idle for at least `min_idle_ms` until `bytes` are released, and returns the bytes released. Safe
    /// in a pressure callback of the pool: it stops early if this quota is asking for memory itself.
    pub fn reclaim(&self, bytes: u64, min_idle_ms: i64, now_ms: i64) -> u64 {
        let mut released = 0;
        while released < bytes
            && let Some(mut inner) = self.lock_unless_growing()
        {
            if !inner.evict(&self.table, min_idle_ms, now_ms) {
                break;
            }
            inner.release_unused();
            released += Self::ENTRY_BYTES;
        }
        released
    }

    /// Removes expired entries of any log until one more fits under the cap.
    pub(crate) fn expire_at_cap(&self, now_ms: i64, expiration_ms: i64) {
        let mut inner = self.lock();
        while inner.len >= self.limit && inner.remove_victim(&self.table, expiration_ms, now_ms).is_some() {}
        inner.release_unused();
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

    /// Checks that a new producer entry may be added; the error is the number of entries at which the limit was reached.
    /// Lack of memory refuses only a transactional producer, and only if no entry can be evicted because all have open
    /// transactions.
    pub(super) fn admit(&self, is_transactional: bool) -> Result<(), usize> {
        let mut inner = self.lock();
        let used = inner.len;
        if used >= self.limit || (is_transactional && !self.table.has_victim() && !self.cover(&mut inner, 1))
        {
            return Err(used.min(self.limit));
        }
        Ok(())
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
        while !is_recovered && !self.cover(&mut inner, 1) && inner.evict(&self.table, 0, now_ms) {}
        self.table.insert(key, seen, entry);
        inner.len += 1;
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
