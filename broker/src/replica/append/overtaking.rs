//! Keeps a producer's later batch from overtaking its first one.
//!
//! A log accepts any sequence from a producer that it does not know. If the first batch was refused and the second is stored,
//! every retry of the first is out of order (KAFKA-15591). Requiring sequence 0 is no remedy: a producer rightly continues its
//! sequence in a topic that was created again, and librdkafka takes OUT_OF_ORDER_SEQUENCE_NUMBER there for a fatal error.
//!
//! A doubtful batch is therefore deferred with a retriable error, and so are its successors. Producers retry in order, so a batch
//! that comes again before any earlier one is the first that its producer has.

use std::sync::OnceLock;

use parking_lot::Mutex;
use weir_protocol::records::BatchHeader;
use weir_storage::StorageError;

use crate::replica::Partition;
use crate::runtime::now_ms;

/// The producers that one partition defers at a time. Any further one may begin with any sequence.
const MAX_PRODUCERS: usize = 8;
/// How long a partition expects the retry of a deferred batch. It exceeds any usual retry backoff.
const RETRY_WITHIN_MS: u64 = 30_000;

/// The earliest deferred batch of a producer.
#[derive(Debug)]
struct Deferred {
    producer_id: i64,
    sequence: i32,
    at_ms: i64,
}

/// The batches that a partition has deferred. Most partitions never defer one, and take no lock.
#[derive(Debug, Default)]
pub(in crate::replica) struct DeferredBatches(OnceLock<Box<Mutex<Vec<Deferred>>>>);

impl DeferredBatches {
    fn has(&self, producer_id: i64) -> bool {
        self.0.get().is_some_and(|all| all.lock().iter().any(|it| it.producer_id == producer_id))
    }

    fn forget(&self, producer_id: i64) {
        if let Some(mut all) = self.0.get().map(|all| all.lock()) {
            all.retain(|it| it.producer_id != producer_id);
            all.shrink_to_fit();
        }
    }

    /// Returns whether this batch of an unknown producer is deferred.
    fn defer(&self, producer_id: i64, sequence: i32, now_ms: i64) -> bool {
        let mut all = self.0.get_or_init(Box::default).lock();
        let is_expected = |it: &Deferred| it.at_ms.abs_diff(now_ms) < RETRY_WITHIN_MS;
        if let Some(earliest) = all.iter_mut().find(|it| it.producer_id == producer_id) {
            let is_retry = sequence == earliest.sequence;
            earliest.sequence = earliest.sequence.min(sequence);
            return !is_retry && is_expected(earliest);
        }
        all.retain(is_expected);
        let has_capacity = all.len() < MAX_PRODUCERS;
        if has_capacity {
            all.reserve_exact(1);
            all.push(Deferred { producer_id, sequence, at_ms: now_ms });
        }
        has_capacity
    }
}

impl Partition {
    /// Whether an earlier batch may be missing, so that [`Self::defers`] must decide. `follows_refusal` says that the batch may
    /// have been in flight together with a refused one.
    pub(crate) fn may_overtake(&self, header: &BatchHeader, follows_refusal: bool) -> bool {
        header.has_producer_id()
            && header.base_sequence > 0
            && (follows_refusal || self.log_end_offset().get() == 0 || self.deferred.has(header.producer_id))
    }

    /// Whether the producer has to send this batch again, after any earlier ones.
    pub(crate) async fn defers(&self, producer_id: i64, sequence: i32) -> bool {
        let known = self.disk.write(|| Ok::<_, StorageError>(self.active_producer(producer_id))).await;
        if matches!(known, Ok(Some(_))) {
            self.deferred.forget(producer_id);
            return false;
        }
        self.deferred.defer(producer_id, sequence, now_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_retry_of_the_earliest_batch_passes() {
        let batches = DeferredBatches::default();
        assert_eq!(
            [5, 6, 6, 4, 5, 4].map(|it| batches.defer(7, it, 0)),
            [true, true, true, true, true, false]
        );
        assert!(!batches.defer(7, 6, RETRY_WITHIN_MS as i64), "the earlier batches were given up");
    }

    #[test]
    fn producers_beyond_the_limit_pass_until_others_are_forgotten() {
        let batches = DeferredBatches::default();
        assert_eq!((0..100).filter(|id| batches.defer(*id, 1, 0)).count(), MAX_PRODUCERS);
        assert!(batches.defer(0, 2, 0), "a successor must not pass its deferred batch");
        batches.forget(0);
        assert_eq!([100, 101].map(|id| batches.defer(id, 1, 0)), [true, false]);
        assert!(batches.defer(102, 1, RETRY_WITHIN_MS as i64));
    }
}
