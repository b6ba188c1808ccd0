//! Replication throttles (KIP-73): which replicas are throttled, and whether their traffic exceeds this broker's rate.
//!
//! As in Kafka, all traffic of a throttled replica is recorded, but only an out-of-sync replica is held back:
//! `!is_in_sync && is_throttled(..) && is_exceeded()`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, RwLock};
use weir_budget::{Budget, Holder, Lease};
use weir_metadata::image::{MetadataDelta, MetadataImage, resource_type};
use weir_metadata::properties::{BrokerConfig, keys};

use crate::telemetry::advice::SET_BUDGET;
use crate::telemetry::meter::{Meter, Windows};

/// The memory for one topic's entry in the map of throttled replicas, whose nodes may be half empty, plus the overhead of
/// two allocations.
const ENTRY_BYTES: usize = 2 * size_of::<(Box<str>, Replicas)>() + 32;
const UNLIMITED: u64 = u64::MAX;

/// The replication throttles of the leader side and the follower side. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct ReplicationThrottles {
    /// Throttles what this broker sends to followers.
    pub(crate) leader: Arc<ReplicationThrottle>,
    /// The throttle on the replication traffic that this broker fetches from leaders.
    pub(crate) follower: Arc<ReplicationThrottle>,
}

impl ReplicationThrottles {
    /// Creates the replication throttles. The memory for the lists of throttled replicas is charged to `budget`.
    pub(crate) fn new(config: &BrokerConfig, budget: &Budget) -> Self {
        let windows = Windows {
            count: config.get(keys::REPLICATION_QUOTA_WINDOW_NUM).max(1) as u64,
            size_ms: config.get(keys::REPLICATION_QUOTA_WINDOW_SIZE_SECONDS).max(1) as u64 * 1000,
        };
        let side = |rate, replicas| Arc::new(ReplicationThrottle::new(rate, replicas, windows, budget));
        Self {
            leader: side("leader.replication.throttled.rate", "leader.replication.throttled.replicas"),
            follower: side("follower.replication.throttled.rate", "follower.replication.throttled.replicas"),
        }
    }

    /// Applies the replication throttle configs that the metadata change `delta` modified.
    pub(crate) fn follow(&self, delta: &MetadataDelta, image: &MetadataImage, config: &BrokerConfig) {
        let (configs, node_id) = (image.configs(), config.node_id());
        for side in [&self.leader, &self.follower] {
            for topic in delta.configs_changed.iter().filter(|it| it.resource_type == resource_type::TOPIC) {
                let overrides = configs.topic(&topic.name);
                let list = overrides.get(side.replicas_property);
                side.set_replicas(&topic.name, list.and_then(|list| Replicas::parse(list, node_id)));
            }
        }
    }

    /// Applies the rates in the broker's dynamic configs.
    pub(crate) fn follow_rates(&self, config: &BrokerConfig) {
        for side in [&self.leader, &self.follower] {
            let rate = config.throttle_rate(side.rate_property).map(i64::unsigned_abs);
            side.bytes_per_second.store(rate.unwrap_or(UNLIMITED), Ordering::Relaxed);
        }
    }
}

/// Limits the rate of replication traffic in one direction: sent as a leader, or fetched as a follower.
#[derive(Debug)]
pub(crate) struct ReplicationThrottle {
    rate_property: &'static str,
    replicas_property: &'static str,
    bytes_per_second: AtomicU64,
    /// Whether any replica is throttled. While none is, fetches need not take the lock on `topics`.
    has_replicas: AtomicBool,
    topics: RwLock<Topics>,
    meter: Mutex<Meter>,
    windows: Windows,
    clock: Instant,
}

#[derive(Debug)]
struct Topics {
    by_name: BTreeMap<Box<str>, Replicas>,
    lease: Lease,
    /// Set if a list of throttled replicas did not fit in memory. Until restart, every replica then counts as throttled, so
    /// that the rate limit still holds.
    is_incomplete: bool,
}

impl ReplicationThrottle {
    fn new(
        rate_property: &'static str,
        replicas_property: &'static str,
        windows: Windows,
        budget: &Budget,
    ) -> Self {
        let lease = budget.empty_lease(Holder::new("throttled replicas", 0));
        Self {
            rate_property,
            replicas_property,
            bytes_per_second: AtomicU64::new(UNLIMITED),
            has_replicas: AtomicBool::new(false),
            topics: RwLock::new(Topics { by_name: BTreeMap::new(), lease, is_incomplete: false }),
            meter: Mutex::default(),
            windows,
            clock: Instant::now(),
        }
    }

    /// Whether the topic's config lists this broker's replica of the partition.
    pub(crate) fn is_throttled(&self, topic: &str, partition: i32) -> bool {
        self.has_replicas.load(Ordering::Relaxed) && {
            let topics = self.topics.read();
            topics.is_incomplete || topics.by_name.get(topic).is_some_and(|it| it.contains(partition))
        }
    }

    /// Whether the recorded replication traffic currently exceeds the throttle rate.
    pub(crate) fn is_exceeded(&self) -> bool {
        let limit = self.bytes_per_second.load(Ordering::Relaxed);
        limit != UNLIMITED && self.rate() > limit as f64
    }

    /// Records bytes that were transferred for throttled replicas.
    pub(crate) fn record(&self, bytes: u64) {
        if bytes > 0 {
            let mut meter = self.meter.lock();
            meter.record(bytes as f64, self.windows, self.now_ms());
        }
    }

    /// The measured rate of throttled replication traffic, in bytes per second.
    pub(crate) fn rate(&self) -> f64 {
        let mut meter = self.meter.lock();
        meter.rate(self.windows, self.now_ms())
    }

    /// Returns the current time in milliseconds for the throttle's rate meter. Call it under the meter's lock, so that the
    /// meter never sees time go backwards.
    fn now_ms(&self) -> u64 {
        self.clock.elapsed().as_millis() as u64
    }

    fn set_replicas(&self, topic: &str, replicas: Option<Replicas>) {
        let topics = &mut *self.topics.write();
        if let Some(old) = topics.by_name.remove(topic) {
            topics.lease.shrink_to(topics.lease.bytes() - old.memory_bytes(topic));
        }
        if let Some(replicas) = replicas {
            if topics.lease.try_grow(replicas.memory_bytes(topic)).is_ok() {
                topics.by_name.insert(topic.into(), replicas);
            } else if !std::mem::replace(&mut topics.is_incomplete, true) {
                tracing::warn!(
                    topic,
                    "{} does not fit in memory.budget.bytes{SET_BUDGET}: {} applies to all replicas until restart",
                    self.replicas_property,
                    self.rate_property
                );
            }
        }
        self.has_replicas.store(topics.is_incomplete || !topics.by_name.is_empty(), Ordering::Relaxed);
    }
}

/// The partitions of one topic that are throttled on this broker.
#[derive(Debug, PartialEq, Eq)]
enum Replicas {
    All,
    /// The throttled partition indexes, sorted.
    Listed(Box<[i32]>),
}

impl Replicas {
    /// Picks this broker's entries from `*` or `partition:broker,…`, which the controller has validated.
    fn parse(list: &str, node_id: i32) -> Option<Self> {
        let entries = || list.split(',').map(str::trim);
        if entries().any(|entry| entry == "*") {
            return Some(Self::All);
        }
        let own = entries().filter_map(|entry| {
            let (partition, broker) = entry.split_once(':')?;
            partition.parse().ok().filter(|_| broker.parse() == Ok(node_id))
        });
        let mut partitions: Box<[i32]> = own.collect();
        partitions.sort_unstable();
        (!partitions.is_empty()).then_some(Self::Listed(partitions))
    }

    fn contains(&self, partition: i32) -> bool {
        match self {
            Self::All => true,
            Self::Listed(partitions) => partitions.binary_search(&partition).is_ok(),
        }
    }

    fn memory_bytes(&self, topic: &str) -> u64 {
        let listed = match self {
            Self::All => 0,
            Self::Listed(partitions) => size_of_val(&**partitions),
        };
        (ENTRY_BYTES + topic.len() + listed) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rate is measured over intervals of an hour, so that no sample expires during a test.
    fn throttle(budget: &Budget) -> ReplicationThrottle {
        ReplicationThrottle::new("rate", "replicas", Windows { count: 2, size_ms: 3_600_000 }, budget)
    }

    #[test]
    fn only_this_brokers_entries_count() {
        assert_eq!(Replicas::parse("7:2, 0:1,3:2,,x:2,9:22", 2), Some(Replicas::Listed([3, 7].into())));
        assert_eq!(Replicas::parse(" * ", 2), Some(Replicas::All));
        for list in ["", "0:1", "99999999999:2", ":"] {
            assert_eq!(Replicas::parse(list, 2), None, "{list}");
        }
    }

    #[test]
    fn the_rate_is_exceeded_only_while_one_is_set() {
        let throttle = throttle(&Budget::root("test", 0));
        throttle.record(3600 * 100);
        assert!(!throttle.is_exceeded());
        for (limit, is_exceeded) in [(99, true), (100, false)] {
            throttle.bytes_per_second.store(limit, Ordering::Relaxed);
            assert_eq!(throttle.is_exceeded(), is_exceeded);
        }
    }

    #[test]
    fn lists_are_leased_and_one_that_does_not_fit_throttles_everything() {
        let budget = Budget::root("test", ENTRY_BYTES as u64 + 16);
        let throttle = throttle(&budget);
        throttle.set_replicas("a", Replicas::parse("1:0", 0));
        assert_eq!(
            [("a", 1), ("a", 2), ("b", 1)].map(|(t, p)| throttle.is_throttled(t, p)),
            [true, false, false]
        );
        throttle.set_replicas("a", None);
        assert!(!throttle.is_throttled("a", 1) && budget.used() == 0);
        throttle.set_replicas("a", Some(Replicas::All));
        throttle.set_replicas("b", Some(Replicas::All));
        assert!(throttle.is_throttled("b", 5));
    }
}
