//! Keeps a producer's later batch from overtaking its first one.
//!
//! A log accepts any sequence from a producer that it does not know. If the first batch was refused and the second is stored,
//! every retry of the first is out of order (KAFKA-15591). Requiring sequence 0 is no remedy: a producer rightly continues its
//! sequence in a topic that was created again, and librdkafka takes OUT_OF_ORDER_SEQUENCE_NUMBER there for a fatal error.
//!
//! A doubtful batch is therefore deferred with a retriable error, and so are its successors. Producers retry in order, so a batch
//! that comes again before any earlier one is the first that its producer has.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use weir_budget::{Budget, Holder, Lease};
use weir_protocol::records::BatchHeader;
use weir_protocol::wire::Uuid;
use weir_storage::StorageError;

use crate::replica::Partition;
use crate::runtime::now_ms;

/// The memory of an entry in a half-empty node of the map.
const ENTRY_BYTES: u64 = 128;
/// The entries take at most this fraction of the producers' budget. Any further producer may begin with any sequence.
const BUDGET_DIVISOR: u64 = 8;
/// How long the retry of a deferred batch is expected. It exceeds any usual retry backoff.
const RETRY_WITHIN_MS: u64 = 30_000;

/// A topic id, a partition index and a producer id.
type Key = ([u8; 16], i32, i64);

/// The earliest deferred batch of a producer in a partition.
struct Deferred {
    sequence: i32,
    at_ms: i64,
}

/// The deferred batches of all partitions.
pub(crate) struct DeferredBatches {
    entries: Mutex<(BTreeMap<Key, Deferred>, Lease)>,
    /// Spares other batches the lock while nothing is deferred.
    has_entries: AtomicBool,
}

impl DeferredBatches {
    pub(super) fn new(budget: &Budget) -> Self {
        let lease = budget.empty_lease(Holder::new("deferred batches", 0));
        Self { entries: Mutex::new((BTreeMap::new(), lease)), has_entries: AtomicBool::new(false) }
    }

    /// Whether the producer has to send this batch again, after any earlier ones. `follows_refusal` says that the batch may have
    /// been in flight together with a refused one.
    pub(crate) async fn defers(
        &self,
        topic: Uuid,
        partition: &Partition,
        header: &BatchHeader,
        follows_refusal: bool,
    ) -> bool {
        let key = (topic.0, partition.index(), header.producer_id);
        let has_predecessor = header.has_producer_id() && header.base_sequence > 0;
        let is_doubtful = has_predecessor && (follows_refusal || partition.log_end_offset().get() == 0);
        let is_awaited = self.has_entries.load(Ordering::Acquire) && self.entries.lock().0.contains_key(&key);
        if !is_doubtful && !is_awaited {
            return false;
        }
        let find_producer = || Ok::<_, StorageError>(partition.active_producer(header.producer_id));
        let is_deferred = has_predecessor
            && !matches!(Box::pin(partition.disk.write(find_producer)).await, Ok(Some(_)))
            && self.defer(key, header.base_sequence, now_ms());
        if !is_deferred {
            self.change(|entries, _| entries.remove(&key));
        }
        is_deferred
    }

    /// Forgets the batches that their producers have given up.
    pub(crate) fn expire(&self, now_ms: i64) {
        self.change(|entries, _| entries.retain(|_, it| it.at_ms.abs_diff(now_ms) < RETRY_WITHIN_MS));
    }

    /// Returns whether this batch of an unknown producer is deferred.
    fn defer(&self, key: Key, sequence: i32, now_ms: i64) -> bool {
        self.change(|entries, lease| {
            if let Some(earliest) = entries.get_mut(&key) {
                let is_retry = sequence == earliest.sequence;
                earliest.sequence = earliest.sequence.min(sequence);
                return !is_retry;
            }
            let fits = lease.bytes() < lease.budget().limit() / BUDGET_DIVISOR
                && lease.try_grow(ENTRY_BYTES).is_ok();
            if fits {
                entries.insert(key, Deferred { sequence, at_ms: now_ms });
            }
            fits
        })
    }

    fn change<T>(&self, change: impl FnOnce(&mut BTreeMap<Key, Deferred>, &mut Lease) -> T) -> T {
        let (entries, lease) = &mut *self.entries.lock();
        let result = change(entries, lease);
        lease.shrink_to(entries.len() as u64 * ENTRY_BYTES);
        self.has_entries.store(!entries.is_empty(), Ordering::Release);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: u64 = 20;

    fn batches() -> DeferredBatches {
        DeferredBatches::new(&Budget::root("producers", CAPACITY * ENTRY_BYTES * BUDGET_DIVISOR))
    }

    fn key(producer_id: i64) -> Key {
        ([1; 16], 0, producer_id)
    }

    #[test]
    fn only_the_retry_of_the_earliest_batch_passes() {
        let batches = batches();
        assert_eq!(
            [5, 6, 6, 4, 5, 4].map(|it| batches.defer(key(7), it, 0)),
            [true, true, true, true, true, false]
        );
    }

    #[test]
    fn producers_beyond_the_limit_pass_until_others_expire() {
        let batches = batches();
        assert_eq!((0..100).filter(|id| batches.defer(key(*id), 1, 0)).count() as u64, CAPACITY);
        batches.expire(RETRY_WITHIN_MS as i64 - 1);
        assert_eq!([0, 100].map(|id| batches.defer(key(id), 2, 0)), [true, false]);
        batches.expire(RETRY_WITHIN_MS as i64);
        assert_eq!(batches.entries.lock().1.bytes(), 0);
        assert!(batches.defer(key(100), 2, 0));
    }
}
