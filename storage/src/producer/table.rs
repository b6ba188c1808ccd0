//! The producer entries of all logs and the order in which they are evicted.
//!
//! B-trees, because their memory follows the number of entries in both directions; a hash table keeps its largest
//! size and holds two copies while it grows.

use std::collections::BTreeMap;

use crate::producer::entry::ProducerEntry;

/// How long after its last write a producer may still retry; five times the default `delivery.timeout.ms`.
pub(super) const RETRY_MS: i64 = 10 * 60 * 1000;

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
    /// The sequence number of this producer entry's last update times four, plus two flag bits. They are packed to keep the
    /// entry at 160 bytes.
    stamp: u64,
}

const RECOVERED: u64 = 1;
const REPEATING: u64 = 2;
const STAMP_STEP: u64 = 4;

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

    fn queue(&self) -> usize {
        usize::from(self.stamp & REPEATING != 0)
    }
}

#[derive(Debug, Default)]
pub(super) struct Table {
    slots: BTreeMap<Key, Box<Slot>>,
    /// Two eviction queues, longest idle first: producers that wrote once, and those that wrote again. Producers with open
    /// transactions are in neither.
    queues: [BTreeMap<Rank, Key>; 2],
    last_stamp: u64,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn get(&self, key: Key) -> Option<&Slot> {
        self.slots.get(&key).map(|slot| &**slot)
    }

    /// Iterates over the producer entries of one log in order of producer id, starting at the id `first`.
    pub(super) fn of_log(&self, log: u64, first: i64) -> impl Iterator<Item = (i64, &Slot)> {
        self.slots.range((log, first)..=(log, i64::MAX)).map(|(key, slot)| (key.1, &**slot))
    }

    /// Changes a producer's entry, creating it if needed, and updates its place in the eviction order.
    pub(super) fn update<T>(
        &mut self,
        key: Key,
        seen: Seen,
        change: impl FnOnce(&mut ProducerEntry) -> T,
    ) -> T {
        let (seen_ms, mut flags) = match seen {
            Seen::Appended(ms) => (ms, 0),
            Seen::Recovered(ms) => (ms, RECOVERED),
        };
        let slot = self
            .slots
            .entry(key)
            .and_modify(|slot| {
                self.queues[slot.queue()].remove(&slot.rank());
                flags |= REPEATING;
            })
            .or_insert_with(|| Box::new(Slot { entry: ProducerEntry::empty(), seen_ms, stamp: 0 }));
        self.last_stamp += STAMP_STEP;
        (slot.seen_ms, slot.stamp) = (seen_ms, self.last_stamp | flags);
        let result = change(&mut slot.entry);
        if !slot.entry.has_open_transaction() {
            self.queues[slot.queue()].insert(slot.rank(), key);
        }
        result
    }

    pub(super) fn remove(&mut self, key: Key) {
        if let Some(slot) = self.slots.remove(&key) {
            self.queues[slot.queue()].remove(&slot.rank());
        }
    }

    /// Returns the next producer entry to evict among those idle for `min_idle_ms`, and its idle time. The longest idle
    /// entry is chosen, with one exception: while most producers have written only once, a producer that has written
    /// repeatedly and may still retry is spared.
    pub(super) fn victim(&self, min_idle_ms: i64, now_ms: i64) -> Option<(Key, i64)> {
        let [one_shot, repeating] = self.queues.each_ref().map(|queue| {
            let (rank, key) = queue.first_key_value()?;
            let idle_ms = self.get(*key)?.idle_ms(now_ms);
            (idle_ms >= min_idle_ms).then_some((*rank, *key, idle_ms))
        });
        let spares = one_shot.is_some() && self.queues[0].len() >= self.queues[1].len();
        let repeating = repeating.filter(|(.., idle_ms)| !spares || *idle_ms >= RETRY_MS);
        one_shot.into_iter().chain(repeating).min().map(|(_, key, idle_ms)| (key, idle_ms))
    }
}
