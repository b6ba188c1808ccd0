//! The most that a consumer's fetches can hold: min(brokers × fetch.max.bytes, partitions × max.partition.fetch.bytes).

use crate::catalog::{CONSUMER_LIMIT, Gauge};
use crate::model::{Model, agent};

pub(crate) const DEFAULT_FETCH_BYTES: u64 = 50 << 20;
pub(crate) const DEFAULT_PARTITION_BYTES: u64 = 1 << 20;
/// The number of brokers that is assumed when the evidence does not give one.
const ASSUMED_BROKERS: u64 = 3;

/// A consumer's fetch settings, with defaults where the evidence has none.
pub(crate) struct Fetches {
    /// The most bytes of fetched data that one consumer can buffer.
    pub(crate) worst: u64,
    pub(crate) fetch: u64,
    pub(crate) brokers: u64,
    /// Whether the value of `fetch.max.bytes` comes from the evidence and not from the default.
    pub(crate) is_given: bool,
    /// Whether `worst` rests on a default or on the assumed number of brokers.
    pub(crate) is_assumed: bool,
    /// Whether one of the consumer's fetch size settings is above its default.
    pub(crate) is_raised: bool,
}

impl Fetches {
    pub(crate) fn of(model: &Model<'_>) -> Self {
        let Model { facts, details, .. } = *model;
        let setting = |name: &str| {
            // A `fetch.max.bytes` that is quoted without context is parsed as the broker's property of that name, so look
            // there too unless the process is a broker.
            let alone = || facts.settings().filter(|_| !facts.has_broker())?.value.text(name)?.parse().ok();
            details.foreign_settings.get(name).map(|found| found.value).or_else(alone)
        };
        let (given, given_partition) = (setting("fetch.max.bytes"), setting("max.partition.fetch.bytes"));
        let (fetch, partition) =
            (given.unwrap_or(DEFAULT_FETCH_BYTES), given_partition.unwrap_or(DEFAULT_PARTITION_BYTES));
        let count = |gauge| details.gauges.get(&gauge).map(|found| found.value).filter(|count| *count > 0);
        let brokers = count(Gauge::Brokers).unwrap_or(ASSUMED_BROKERS);
        let of_partitions =
            count(Gauge::AssignedPartitions).map_or(u64::MAX, |count| count.saturating_mul(partition));
        let worst = brokers.saturating_mul(fetch).min(of_partitions);
        let is_assumed = match worst == brokers.saturating_mul(fetch) {
            true => given.is_none() || count(Gauge::Brokers).is_none(),
            false => given_partition.is_none(),
        };
        let limit = model.present(CONSUMER_LIMIT).filter(|limit| *limit < worst);
        let (worst, is_assumed) = (limit.unwrap_or(worst), is_assumed && limit.is_none());
        let is_raised = fetch > DEFAULT_FETCH_BYTES || partition > DEFAULT_PARTITION_BYTES;
        Self { worst, fetch, brokers, is_given: given.is_some(), is_assumed, is_raised }
    }

    /// Whether a consumer's fetches alone can explain a full heap. If the settings are only assumed, they must do so beyond
    /// doubt.
    pub(crate) fn fill_the_heap(&self, model: &Model<'_>) -> bool {
        let is_raised = self.is_raised;
        !agent::fetches_follow_heap(model.facts)
            && model
                .sizes
                .heap
                .map_or(is_raised, |heap| self.worst >= if is_raised { heap / 2 } else { heap })
    }

    /// Whether the evidence points at the consumer's fetches as the cause: raised fetch settings can fill the heap, or one
    /// fetch nearly fills it.
    pub(crate) fn are_candidate(&self, model: &Model<'_>) -> bool {
        let is_tiny = model.sizes.heap.is_some_and(|heap| self.fetch.min(self.worst) >= heap / 4 * 3);
        is_tiny || (self.is_raised && self.fill_the_heap(model))
    }

    /// Whether the failed response is a single batch by the given `fetch.max.bytes`.
    pub(crate) fn is_one_batch(&self, failed: Option<u64>) -> bool {
        self.is_given && failed.is_some_and(|bytes| exceeds_fetch(bytes, self.fetch))
    }
}

/// Whether a response exceeds `fetch.max.bytes` by more than its headers. It is then a single batch, which the broker returns whole.
pub(crate) fn exceeds_fetch(response_bytes: u64, fetch_bytes: u64) -> bool {
    response_bytes > fetch_bytes.saturating_add(1 << 20)
}
