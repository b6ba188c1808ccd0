//! Estimates the coordinator state that this broker would inherit if another broker failed.
//!
//! It reads the committed records of the partitions that it follows, each once, into a [`StateEstimate`] per partition.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use weir_budget::{Budget, Holder, Lease};
use weir_coordinator::StateEstimate;
use weir_metadata::image::MetadataImage;

use super::groups::OFFSETS_TOPIC;
use super::runtime::offset_after_corruption;
use super::share::SHARE_STATE_TOPIC;
use super::transactions::TRANSACTION_STATE_TOPIC;
use crate::replica::replay::{ReplayError, StoredBatch};
use crate::replica::{Partition, Topics};
use crate::telemetry::advice::SET_BUDGET;

/// The number of record keys that are sampled over all partitions of a coordinator's internal topic. It makes the topic's
/// memory estimate accurate to a few percent.
const SAMPLES: usize = 8192;
const SAMPLES_PER_PARTITION: (usize, usize) = (128, 4096);
const HOLDER: Holder = Holder::new("failover estimate", 0);

/// A partition of a coordinator's internal topic for which this broker is a follower.
struct Followed {
    partition: Weak<Partition>,
    next_offset: i64,
    /// Whether reading has ever reached the high watermark.
    has_caught_up: bool,
    estimate: StateEstimate,
    _lease: Lease,
}

/// Why reading a followed coordinator partition stopped before its log end.
enum Stop {
    /// Reading stopped because it reached the high watermark or its deadline, or because memory is short.
    Later,
    Failed(ReplayError),
}

impl From<ReplayError> for Stop {
    fn from(error: ReplayError) -> Self {
        Stop::Failed(error)
    }
}

/// The state size estimates of all followed partitions of the offsets topic and the transaction state topic.
#[derive(Default)]
pub(crate) struct Forecast {
    followed: BTreeMap<(&'static str, i32), Followed>,
    /// The followed partition at which the next round of reading begins, so that a long log does not starve the others.
    turn: usize,
    /// The number of followed coordinator partitions that have no estimate, because the memory for it was refused.
    unestimated: usize,
}

impl Forecast {
    /// Starts and stops estimating the state of the coordinator partitions that this broker follows, as their leaders
    /// change. The estimates' own memory is leased from `budget`.
    pub(crate) fn follow(&mut self, topics: &Topics, budget: &Budget) {
        let mut former = std::mem::take(&mut self.followed);
        self.unestimated = 0;
        for name in [OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC] {
            let Some(topic) = topics.by_name(name) else { continue };
            let (least, most) = SAMPLES_PER_PARTITION;
            let capacity = (SAMPLES / topic.partition_count().max(1)).clamp(least, most);
            for partition in topic.partitions().iter().filter(|it| it.check_leader(-1).is_err()) {
                let key = (name, partition.index());
                // Keep a partition's earlier estimate only if its log still reaches the offset that was read, because an
                // unclean election can truncate it.
                let known = former.remove(&key).filter(|it| {
                    it.partition.as_ptr() == Arc::as_ptr(partition)
                        && it.next_offset <= partition.log_end_offset().get()
                });
                let followed = known.or_else(|| {
                    let lease =
                        budget.try_lease(StateEstimate::memory_bytes(capacity) as u64, HOLDER).ok()?;
                    let (partition, estimate) = (Arc::downgrade(partition), StateEstimate::new(capacity));
                    Some(Followed {
                        partition,
                        next_offset: 0,
                        has_caught_up: false,
                        estimate,
                        _lease: lease,
                    })
                });
                self.unestimated += usize::from(followed.is_none());
                self.followed.extend(followed.map(|it| (key, it)));
            }
        }
    }

    /// Returns a warning if [`Self::largest_inheritance`] may be too low, because some coordinator partitions could not be
    /// estimated.
    pub(crate) fn gap(&self) -> Option<String> {
        (self.unestimated > 0).then(|| {
            format!(
                "this broker may be unable to hold the groups and transactions that it would inherit: it has no memory \
                 to estimate {} of the coordinator partitions that it follows; raise memory.budget.bytes{SET_BUDGET}, which needs \
                 no restart",
                self.unestimated
            )
        })
    }

    /// Whether any coordinator partition that this broker follows has committed records that the failover estimate has not
    /// read yet.
    pub(crate) fn is_behind(&self) -> bool {
        self.followed.values().any(|it| it.unread().is_some())
    }

    /// Whether the estimates lack at most the latest records.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.followed.values().all(|it| it.has_caught_up || it.unread().is_none())
    }

    /// The estimated state of all followed partitions: that of groups and share partitions, and that of transactions.
    pub(crate) fn followed_bytes(&self) -> (u64, u64) {
        let of = |topic| -> u64 {
            self.followed.range((topic, 0)..=(topic, i32::MAX)).map(|(_, it)| it.estimate.bytes()).sum()
        };
        (of(OFFSETS_TOPIC) + of(SHARE_STATE_TOPIC), of(TRANSACTION_STATE_TOPIC))
    }

    /// Reads new records until `deadline`, with batches leased from `budget`. Blocks.
    pub(crate) fn read(&mut self, budget: &Budget, deadline: Instant) {
        let mut lease = budget.empty_lease(HOLDER);
        let mut all: Vec<&mut Followed> = self.followed.values_mut().collect();
        let count = all.len();
        for _ in 0..count {
            self.turn = (self.turn + 1) % count;
            all[self.turn].read(&mut lease, deadline);
            if Instant::now() >= deadline {
                break;
            }
        }
    }

    /// The broker whose failure would bring this one the most state that cannot be evicted, and the bytes of that state.
    pub(crate) fn largest_inheritance(
        &self,
        image: &MetadataImage,
        node_id: i32,
        idle_before_ms: i64,
    ) -> Option<(i32, u64)> {
        let mut by_leader = BTreeMap::new();
        for ((topic, index), followed) in &self.followed {
            let Some(state) = image.topics().by_name(topic).and_then(|it| it.partition(*index)) else {
                continue;
            };
            // If the partition's leader fails, the controller elects the first other replica that is in sync. Assume that
            // this broker's replica is in sync by then.
            let is_eligible = |id: &&i32| **id != state.leader && (**id == node_id || state.isr.contains(id));
            if state.leader >= 0 && state.replicas.iter().find(is_eligible) == Some(&node_id) {
                *by_leader.entry(state.leader).or_insert(0) += followed.estimate.pinned_bytes(idle_before_ms);
            }
        }
        by_leader.into_iter().max_by_key(|(_, bytes)| *bytes)
    }
}

impl Followed {
    /// The partition, and the range of its committed offsets that is still to be read.
    fn unread(&self) -> Option<(Arc<Partition>, i64, i64)> {
        let partition = self.partition.upgrade()?;
        let from = self.next_offset.max(partition.log_start_offset().get());
        let end = partition.high_watermark().get();
        (from < end).then_some((partition, from, end))
    }

    fn read(&mut self, lease: &mut Lease, deadline: Instant) {
        let Some((partition, from, end)) = self.unread() else { return };
        let topic = partition.name().topic();
        let add = match topic {
            OFFSETS_TOPIC => StateEstimate::add_group_record,
            SHARE_STATE_TOPIC => StateEstimate::add_share_record,
            _ => StateEstimate::add_transaction_record,
        };
        self.next_offset = from;
        let reserve = |bytes| lease.try_cover(bytes).map_err(|_| Stop::Later);
        let read = partition.replay(from, reserve, |batch: &StoredBatch| {
            if batch.header.last_offset() >= end {
                return Err(Stop::Later);
            }
            if !batch.header.is_control() {
                batch.for_each_record(topic, |record| {
                    add(&mut self.estimate, record.key.unwrap_or_default(), record.value);
                    Ok::<(), Stop>(())
                })?;
            }
            self.next_offset = batch.header.next_offset();
            if Instant::now() < deadline { Ok(()) } else { Err(Stop::Later) }
        });
        match read {
            // Continue from the end of the range that was read, even if compaction has removed its last records.
            Ok(()) => self.next_offset = self.next_offset.max(end),
            Err(Stop::Later) => {}
            Err(Stop::Failed(error)) => {
                self.next_offset =
                    offset_after_corruption(&error, self.next_offset).unwrap_or(self.next_offset);
            }
        }
        self.has_caught_up |= self.next_offset >= end;
    }
}

#[cfg(test)]
mod tests {
    use weir_metadata::properties::BrokerConfig;
    use weir_protocol::wire::Uuid;
    use weir_storage::disk::Disk;
    use weir_storage::{LogManager, LogManagerConfig, TopicPartition};

    use super::*;
    use crate::replica::Topic;

    #[test]
    fn a_partition_without_memory_for_its_estimate_is_reported_until_it_has_some() {
        let root = tempfile::tempdir().unwrap();
        let logs = LogManager::lock(&Disk::new(), &[root.path().to_path_buf()], &LogManagerConfig::default())
            .unwrap();
        let log = logs
            .get_or_create(&TopicPartition::new(OFFSETS_TOPIC, 0), None, None, Arc::default(), 0)
            .unwrap();
        let topic = Topic::new(
            OFFSETS_TOPIC.into(),
            Uuid::default(),
            true,
            BrokerConfig::embedded().unwrap().config.topic_defaults(),
        );
        topic.put(0, Some(Partition::test_replica(log)));
        let (topics, mut forecast) = (Topics::default(), Forecast::default());
        topics.put(Arc::new(topic));
        forecast.follow(&topics, &Budget::root("failover", 0));
        assert!(forecast.gap().is_some_and(|it| it.contains("estimate 1 of")));
        forecast.follow(&topics, &Budget::root("failover", 1 << 20));
        assert_eq!(forecast.gap(), None);
    }
}
