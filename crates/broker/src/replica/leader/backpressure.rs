//! What all partitions share when they make producers wait: the switch, the brokers that are catching up, and the report of
//! lasting waits.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::TopicPartition;

use super::clock_ms;
use crate::telemetry::Telemetry;

/// The name under which `/health` reports lasting waits.
const PROBLEM: &str = "backpressure";
/// Waits that are at most this far apart belong to one overload.
const MAX_GAP_MS: i64 = 10_000;
/// An overload that lasts this long degrades `/health`.
const LASTING_MS: i64 = 30_000;

/// A series of waits, with the partition and the follower of the latest one.
#[derive(Debug)]
struct Overload {
    first_ms: i64,
    last_ms: i64,
    partition: TopicPartition,
    follower: i32,
}

#[derive(Debug, Default)]
pub(crate) struct Backpressure {
    is_enabled: AtomicBool,
    /// `replica.lag.time.max.ms`.
    pub(super) max_lag_ms: i64,
    /// The brokers that have a replica outside its ISR, whoever leads it.
    catching_up: RwLock<BTreeSet<i32>>,
    overload: Mutex<Option<Overload>>,
}

impl Backpressure {
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        let new = Self { max_lag_ms: config.get(keys::REPLICA_LAG_TIME_MAX_MS), ..Self::default() };
        new.follow(config);
        new
    }

    /// Applies `replica.backpressure.enable`, also to the producers that wait now.
    pub(crate) fn follow(&self, config: &BrokerConfig) {
        self.is_enabled.store(config.get(keys::REPLICA_BACKPRESSURE_ENABLE), Relaxed);
    }

    /// Whether producers may wait for this broker. One that is catching up is slow for a reason that they cannot remove.
    pub(super) fn may_wait_for(&self, broker_id: i32) -> bool {
        self.is_enabled.load(Relaxed) && !self.catching_up.read().contains(&broker_id)
    }

    /// Notes that a producer waits now. The ISR looks healthy then, so the log must name the follower.
    pub(super) fn note_wait(&self, partition: &TopicPartition, follower: i32, now_ms: i64) {
        let mut overload = self.overload.lock();
        let since_ms = overload.as_ref().map(|it| it.first_ms);
        let first_ms = since_ms.unwrap_or(now_ms);
        *overload = Some(Overload { first_ms, last_ms: now_ms, partition: partition.clone(), follower });
        drop(overload);
        if since_ms.is_none() {
            tracing::warn!(%partition, follower, "producers wait for a follower that falls behind; see replica.backpressure.enable");
        }
    }

    /// Finds the brokers that are catching up, and updates `/health`. Call it about once a second.
    pub(crate) fn refresh(&self, image: &MetadataImage, telemetry: &Telemetry) {
        let mut catching_up = BTreeSet::new();
        let partitions = image.topics().iter().flat_map(|topic| topic.partitions());
        for it in partitions.filter(|it| it.isr.len() < it.replicas.len() && it.leader >= 0) {
            catching_up.extend(it.replicas.iter().filter(|id| !it.isr.contains(id)));
        }
        *self.catching_up.write() = catching_up;
        match self.problem(clock_ms()) {
            Some(reason) => telemetry.problems.set(PROBLEM, reason),
            None => telemetry.problems.clear(PROBLEM),
        };
    }

    fn problem(&self, now_ms: i64) -> Option<String> {
        let mut overload = self.overload.lock();
        overload.take_if(|it| now_ms - it.last_ms > MAX_GAP_MS);
        let it = overload.as_ref().filter(|it| it.last_ms - it.first_ms >= LASTING_MS)?;
        Some(format!(
            "producers have been slowed for {} s, most recently those of {} by broker {}; check that broker's disk and \
             network, or set replica.backpressure.enable=false to let it leave the ISR",
            (it.last_ms - it.first_ms) / 1000,
            it.partition,
            it.follower
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_waits_are_a_problem_and_it_ends_with_them() {
        let (backpressure, partition) = (Backpressure::default(), TopicPartition::new("orders", 0));
        let problems = (0..100).filter_map(|second| {
            if second < 20 || (40..=80).step_by(5).any(|it| it == second) {
                backpressure.note_wait(&partition, 3, second * 1000);
            }
            let reason = backpressure.problem(second * 1000)?;
            assert!(reason.contains("orders-0 by broker 3"), "{reason}");
            Some(second)
        });
        assert_eq!(Vec::from_iter(problems), Vec::from_iter(70..=90));
    }
}
