//! The producer entries of all logs and the order in which they are evicted.
//!
//! B-trees, because their memory follows the number of entries in both directions; a hash table keeps its largest
//! size and holds two copies while it grows.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::producer::entry::ProducerEntry;

/// How long after its last write a producer may still retry; five times the default `delivery.timeout.ms`.
pub(crate) const RETRY_MS: i64 = 10 * 60 * 1000;
/// The number of producer entries that an iteration over one log handles each time it takes the lock.
const PAGE_ENTRIES: usize = 128;

/// The key of a producer entry: the number that identifies its log, and the producer id.
pub(super) type Key = (u64, i64);

/// When a producer last wrote.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Seen {
    /// This process appended the producer's last batch at this time.
    Appended(i64),
    /// Log recovery found the producer's last batch, so only that batch's timestamp is known.
    Recovered(i64),
}

/// A producer entry's place in the eviction order: recovered entries by timestamp, then the others in the order of their
/// appends, regardless of the clock.
type Rank = (i64, u64);

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) entry: ProducerEntry,
    pub(super) seen_ms: i64,
    /// The sequence number of this producer entry's last update times two, plus a flag bit. They are packed to keep the
    /// entry at 160 bytes.
    stamp: u64,
}

const RECOVERED: u64 = 1;
const STAMP_STEP: u64 = 2;

impl Slot {
    pub(super) fn is_recovered(&self) -> bool {
        self.stamp & RECOVERED != 0
    }

    pub(super) fn idle_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.seen_ms).max(0)
    }

    fn rank(&self) -> Rank {
        (if self.is_recovered() { self.seen_ms } else { i64::MAX }, self.stamp)
    }

    fn enqueue(&self, key: Key, queue: &mut BTreeMap<Rank, Key>) {
        if !self.entry.has_open_transaction() {
            queue.insert(self.rank(), key);
        }
    }
}

/// The entries of some of the logs. The alignment keeps the shards' locks on different cache lines.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Shard {
    slots: BTreeMap<Key, Box<Slot>>,
    /// The eviction order, longest idle first. It omits the producers with open transactions.
    queue: BTreeMap<Rank, Key>,
}

impl Shard {
    fn remove(&mut self, key: Key) -> Option<Box<Slot>> {
        let slot = self.slots.remove(&key)?;
        self.queue.remove(&slot.rank());
        Some(slot)
    }
}

/// All entries, sharded by log. The eviction order spans the shards. No other lock is taken inside that of a shard.
#[derive(Debug, Default)]
pub(super) struct Table {
    shards: [Mutex<Shard>; 16],
    last_stamp: AtomicU64,
}

fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Table {
    fn shard(&self, log: u64) -> MutexGuard<'_, Shard> {
        lock(&self.shards[log as usize % self.shards.len()])
    }

    pub(super) fn get(&self, key: Key) -> Option<ProducerEntry> {
        self.shard(key.0).slots.get(&key).map(|slot| slot.entry.clone())
    }

    /// Applies `map` to the entries of one log in order of producer id. It locks their shard for a page of them at a time.
    pub(super) fn entries<T>(&self, log: u64, map: impl Fn(i64, &Slot) -> T) -> impl Iterator<Item = T> {
        let mut next = Some(i64::MIN);
        std::iter::from_fn(move || {
            let (first, shard) = (next?, self.shard(log));
            let mut slots = shard.slots.range((log, first)..=(log, i64::MAX));
            let page: Vec<T> =
                slots.by_ref().take(PAGE_ENTRIES).map(|(key, slot)| map(key.1, slot)).collect();
            next = slots.next().map(|(key, _)| key.1);
            Some(page)
        })
        .flatten()
    }

    /// Changes a producer's entry and its place in the eviction order. Returns `change` if there is no such entry.
    pub(super) fn update<T, F: FnOnce(&mut ProducerEntry) -> T>(
        &self,
        key: Key,
        seen: Seen,
        change: F,
    ) -> Result<T, F> {
        let Shard { slots, queue } = &mut *self.shard(key.0);
        let Some(slot) = slots.get_mut(&key) else { return Err(change) };
        queue.remove(&slot.rank());
        (slot.seen_ms, slot.stamp) = self.stamp(seen);
        let result = change(&mut slot.entry);
        slot.enqueue(key, queue);
        Ok(result)
    }

    /// Adds an entry for a producer that has none.
    pub(super) fn insert(&self, key: Key, seen: Seen, entry: ProducerEntry) {
        let ((seen_ms, stamp), mut shard) = (self.stamp(seen), self.shard(key.0));
        let slot = Box::new(Slot { entry, seen_ms, stamp });
        slot.enqueue(key, &mut shard.queue);
        shard.slots.insert(key, slot);
    }

    fn stamp(&self, seen: Seen) -> (i64, u64) {
        let stamp = self.last_stamp.fetch_add(STAMP_STEP, Ordering::Relaxed);
        match seen {
            Seen::Appended(ms) => (ms, stamp),
            Seen::Recovered(ms) => (ms, stamp | RECOVERED),
        }
    }

    /// Returns whether there was such an entry.
    pub(super) fn remove(&self, key: Key) -> bool {
        self.shard(key.0).remove(key).is_some()
    }

    pub(super) fn has_victim(&self) -> bool {
        self.shards.iter().any(|shard| !lock(shard).queue.is_empty())
    }

    /// Removes the first entry in the eviction order that has been idle for `min_idle_ms`, and returns it with its producer id.
    pub(super) fn remove_victim(&self, min_idle_ms: i64, now_ms: i64) -> Option<(i64, Box<Slot>)> {
        loop {
            let firsts = self.shards.iter().map(lock).filter_map(|shard| {
                let (rank, key) = shard.queue.first_key_value()?;
                (shard.slots[key].idle_ms(now_ms) >= min_idle_ms).then_some((*rank, *key))
            });
            let (rank, key) = firsts.min()?;
            let mut shard = self.shard(key.0);
            // The producer may have written, or opened a transaction, since it was chosen.
            if shard.slots.get(&key).is_some_and(|slot| slot.rank() == rank) {
                return shard.remove(key).map(|slot| (key.1, slot));
            }
        }
    }
}
