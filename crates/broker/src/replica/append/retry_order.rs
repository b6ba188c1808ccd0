//! Makes an idempotent producer retry its batches in order after one was refused.
//!
//! There is one record for each producer and partition: its earliest refused batch. Later batches may have been in flight
//! with that one, and they can do harm in two ways:
//!
//! - A log accepts any sequence from a producer that it does not know. If it stores the second batch, every retry of the first
//!   is out of order (KAFKA-15591). Requiring sequence 0 is no remedy: a producer rightly continues its sequence in a topic that
//!   was created again, and librdkafka takes OUT_OF_ORDER_SEQUENCE_NUMBER there for a fatal error. [`RetryOrder::defers`]
//!   refuses such a batch instead. Producers retry in order, so if the earliest comes again, it is the first that they have.
//! - A log that knows the producer reports a gap. librdkafka responds with a new epoch, and so duplicates what its other
//!   partitions have stored but not acknowledged (librdkafka issue 4953). [`RetryOrder::review`] makes that error retriable.
//!
//! A batch is deferred if its producer is unknown and its sequence is above 0, and either the partition has never held a record, or
//! the broker has refused a batch of that producer for it in the last 30 s. A producer that has no earlier batch, as after
//! its topic was created again, succeeds with its first retry.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use weir_budget::{Budget, Holder, Lease};
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::BatchHeader;
use weir_protocol::wire::Uuid;
use weir_storage::StorageError;

use super::PartitionResponse;
use crate::replica::Partition;
use crate::runtime::now_ms;

/// The memory of a record in a half-empty node of the map.
const RECORD_BYTES: u64 = 128;
/// The records take at most this fraction of their budget, which is not that of the producer entries: records are needed
/// when that one is full. Any further producer is treated as in Kafka.
const BUDGET_DIVISOR: u64 = 4;
/// A record expires this long after its batch was last refused. That exceeds any usual retry backoff.
const RETRY_WITHIN_MS: u64 = 30_000;
/// The batches that an idempotent producer may have in flight for a partition.
const IN_FLIGHT: u8 = 5;
/// Stands for all topics that this broker does not know yet.
const UNKNOWN_TOPIC: [u8; 16] = [0; 16];

/// What the result of a batch means for the batches behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Stored,
    /// The producer will send the batch again.
    Refused,
    Gap,
}

fn outcome(code: ErrorCode) -> Option<Outcome> {
    match code {
        ErrorCode::NONE => Some(Outcome::Stored),
        ErrorCode::NOT_LEADER_OR_FOLLOWER
        | ErrorCode::NOT_ENOUGH_REPLICAS
        | ErrorCode::KAFKA_STORAGE_ERROR
        | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        | ErrorCode::UNKNOWN_TOPIC_ID => Some(Outcome::Refused),
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER => Some(Outcome::Gap),
        _ => None,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    topic: [u8; 16],
    index: i32,
    producer_id: i64,
}

/// A batch of an idempotent producer.
#[derive(Clone, Copy)]
pub(crate) struct Sequenced {
    key: Key,
    epoch: i16,
    sequence: i32,
}

impl Sequenced {
    /// Returns `None` for a batch without a producer id. `topic` is `None` if the broker does not know it.
    pub(crate) fn of(topic: Option<Uuid>, index: i32, header: &BatchHeader) -> Option<Self> {
        let key =
            Key { topic: topic.map_or(UNKNOWN_TOPIC, |it| it.0), index, producer_id: header.producer_id };
        let batch = Self { key, epoch: header.producer_epoch, sequence: header.base_sequence };
        header.has_producer_id().then_some(batch)
    }
}

/// The earliest refused batch of a producer in a partition.
struct Record {
    epoch: i16,
    sequence: i32,
    refused_ms: i64,
    /// How many more gaps get a retriable error. A real gap then gets its own.
    retriable_gaps: u8,
}

/// The records of all partitions.
pub(crate) struct RetryOrder {
    records: Mutex<Records>,
    /// Spares batches the lock while nothing is refused.
    has_records: AtomicBool,
    /// A standalone server has no changes of leader, so it records only the batches that it defers or has no memory for.
    is_member: bool,
}

impl RetryOrder {
    pub(super) fn new(budget: &Budget, is_member: bool) -> Self {
        let lease = budget.empty_lease(Holder::new("refused batches", 0));
        let records = Mutex::new(Records { by_key: BTreeMap::new(), lease });
        Self { records, has_records: AtomicBool::new(false), is_member }
    }

    /// Whether the producer has to send this batch again, because it may have overtaken the producer's first one.
    pub(crate) async fn defers(&self, batch: Sequenced, partition: &Partition) -> bool {
        let follows_refusal = || self.has_records() && self.records.lock().has_refused(batch.key);
        if batch.sequence <= 0 || !(partition.log_end_offset().get() == 0 || follows_refusal()) {
            return false;
        }
        let find_producer = || Ok::<_, StorageError>(partition.active_producer(batch.key.producer_id));
        !matches!(Box::pin(partition.disk.write(find_producer)).await, Ok(Some(_)))
            && self.change(|records| records.defer(batch, now_ms()))
    }

    /// Whether [`RetryOrder::review`] has a use for a batch with this result.
    pub(crate) fn reviews(&self, code: ErrorCode) -> bool {
        outcome(code).is_some_and(|it| {
            if it == Outcome::Stored {
                self.has_records()
            } else {
                self.is_member || code == ErrorCode::NOT_ENOUGH_REPLICAS
            }
        })
    }

    /// Records the result of a batch, and makes the error of a gap retriable while a retry may still fill it.
    pub(crate) fn review(&self, batch: Sequenced, response: &mut PartitionResponse) {
        if let Some(outcome) = outcome(response.error_code).filter(|_| self.reviews(response.error_code))
            && self.change(|records| records.note(batch, outcome, now_ms()))
        {
            let reason = "an earlier batch for this partition is missing; retry in order";
            *response = PartitionResponse::error(ErrorCode::NOT_LEADER_OR_FOLLOWER, reason);
        }
    }

    /// Forgets the batches that their producers have given up, or have sent to another broker.
    pub(crate) fn expire(&self, now_ms: i64) {
        self.change(|records| {
            records.by_key.retain(|_, it| it.refused_ms.abs_diff(now_ms) < RETRY_WITHIN_MS)
        });
    }

    fn has_records(&self) -> bool {
        self.has_records.load(Ordering::Acquire)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Records) -> T) -> T {
        let records = &mut *self.records.lock();
        let result = change(records);
        records.lease.shrink_to(records.by_key.len() as u64 * RECORD_BYTES);
        self.has_records.store(!records.by_key.is_empty(), Ordering::Release);
        result
    }
}

struct Records {
    by_key: BTreeMap<Key, Record>,
    lease: Lease,
}

impl Records {
    fn has_refused(&self, key: Key) -> bool {
        [key, Key { topic: UNKNOWN_TOPIC, ..key }].iter().any(|it| self.by_key.contains_key(it))
    }

    /// Returns whether this batch of an unknown producer is deferred.
    fn defer(&mut self, batch: Sequenced, now_ms: i64) -> bool {
        let earliest = self.by_key.get(&batch.key).map(|it| (it.epoch, it.sequence));
        earliest != Some((batch.epoch, batch.sequence)) && self.refuse(batch, now_ms).is_some()
    }

    /// Returns whether the batch has a gap that is still retriable.
    fn note(&mut self, batch: Sequenced, outcome: Outcome, now_ms: i64) -> bool {
        if outcome == Outcome::Stored {
            let is_passed = |it: &Record| it.epoch != batch.epoch || it.sequence <= batch.sequence;
            if self.by_key.get(&batch.key).is_some_and(is_passed) {
                self.by_key.remove(&batch.key);
            }
            return false;
        }
        let Some(record) = self.refuse(batch, now_ms) else { return false };
        let is_retriable_gap = outcome == Outcome::Gap && record.retriable_gaps > 0;
        record.retriable_gaps =
            if outcome == Outcome::Gap { record.retriable_gaps.saturating_sub(1) } else { IN_FLIGHT };
        is_retriable_gap
    }

    /// Returns the record of a refused batch's producer, or `None` if there is no memory for it.
    fn refuse(&mut self, Sequenced { key, epoch, sequence }: Sequenced, now_ms: i64) -> Option<&mut Record> {
        if !self.by_key.contains_key(&key) {
            let is_within_share = self.lease.bytes() < self.lease.budget().limit() / BUDGET_DIVISOR;
            is_within_share.then(|| self.lease.try_grow(RECORD_BYTES).ok())??;
        }
        let first = || Record { epoch, sequence, refused_ms: now_ms, retriable_gaps: IN_FLIGHT };
        let record = self.by_key.entry(key).or_insert_with(first);
        if record.epoch != epoch {
            *record = first();
        } else if sequence <= record.sequence {
            (record.sequence, record.refused_ms) = (sequence, now_ms);
        }
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: u64 = 20;
    const GAP: ErrorCode = ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;
    const RETRY: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;

    fn order(is_member: bool) -> RetryOrder {
        RetryOrder::new(&Budget::root("producers", CAPACITY * RECORD_BYTES * BUDGET_DIVISOR), is_member)
    }

    fn batch(producer_id: i64, sequence: i32) -> Sequenced {
        Sequenced { key: Key { topic: [1; 16], index: 0, producer_id }, epoch: 0, sequence }
    }

    fn defer(order: &RetryOrder, batch: Sequenced, now_ms: i64) -> bool {
        order.change(|records| records.defer(batch, now_ms))
    }

    /// The error code that the producer gets for a batch whose append had the result `code`.
    fn respond(order: &RetryOrder, batch: Sequenced, code: ErrorCode) -> ErrorCode {
        let mut response = PartitionResponse::code(code);
        order.review(batch, &mut response);
        response.error_code
    }

    /// How often a batch with a gap gets a retriable error before it gets the gap's own.
    fn retries(order: &RetryOrder, batch: Sequenced) -> u8 {
        (0..100).take_while(|_| respond(order, batch, GAP) == RETRY).count() as u8
    }

    #[test]
    fn only_the_retry_of_the_earliest_batch_passes() {
        let order = order(false);
        assert_eq!(
            [5, 6, 6, 4, 5, 4].map(|it| defer(&order, batch(7, it), 0)),
            [true, true, true, true, true, false]
        );
        let of_new_epoch = Sequenced { epoch: 1, ..batch(7, 9) };
        assert_eq!([(); 2].map(|()| defer(&order, of_new_epoch, 0)), [true, false]);
    }

    #[test]
    fn producers_beyond_the_limit_pass_until_others_expire() {
        let order = order(true);
        assert_eq!((0..100).filter(|id| defer(&order, batch(*id, 1), 0)).count() as u64, CAPACITY);
        assert_eq!(retries(&order, batch(100, 1)), 0);
        order.expire(RETRY_WITHIN_MS as i64 - 1);
        assert_eq!([0, 100].map(|id| defer(&order, batch(id, 2), 1000)), [true, false]);
        order.expire(RETRY_WITHIN_MS as i64);
        assert_eq!(order.records.lock().lease.bytes(), 0);
        assert!(defer(&order, batch(100, 2), 0));
    }

    #[test]
    fn a_gap_is_retriable_once_for_each_producer_and_partition_until_it_is_filled() {
        let (order, gap) = (order(true), batch(7, 4));
        let of_other_partition = Sequenced { key: Key { index: 32, ..gap.key }, ..gap };
        for it in [gap, batch(8, 4), of_other_partition] {
            assert_eq!([(); 2].map(|()| retries(&order, it)), [IN_FLIGHT, 0]);
        }
        respond(&order, batch(7, 3), ErrorCode::NONE);
        assert_eq!(retries(&order, gap), 0);
        respond(&order, gap, ErrorCode::NONE);
        assert_eq!(retries(&order, batch(7, 9)), IN_FLIGHT);
        assert_eq!(retries(&self::order(false), gap), 0, "a standalone server responds as Kafka does");
    }

    #[test]
    fn a_gap_in_flight_with_a_refused_batch_is_always_retriable() {
        let order = order(true);
        retries(&order, batch(7, 2));
        for refused in [RETRY, ErrorCode::NOT_ENOUGH_REPLICAS, ErrorCode::KAFKA_STORAGE_ERROR] {
            assert_eq!(respond(&order, batch(8, 1), refused), refused);
            assert_eq!(retries(&order, batch(7, 2)), 0, "another producer was refused");
            assert_eq!(respond(&order, batch(7, 1), refused), refused);
            assert_eq!(retries(&order, batch(7, 2)), IN_FLIGHT);
        }
    }

    #[test]
    fn a_record_lasts_while_its_earliest_batch_is_refused() {
        let (order, expiry_ms) = (order(true), RETRY_WITHIN_MS as i64);
        for (sequence, now_ms) in [(1, 0), (1, 1000), (2, 2000)] {
            order.change(|records| records.note(batch(7, sequence), Outcome::Refused, now_ms));
        }
        let lasts = [999, 1000].map(|it| {
            order.expire(expiry_ms + it);
            order.has_records()
        });
        assert_eq!(lasts, [true, false]);
    }
}
