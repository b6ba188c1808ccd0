//! The lag of the groups that this broker coordinates, by group and topic: the high watermarks minus the committed offsets.

use std::cmp::Reverse;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use weir_budget::{Holder, Lease};
use weir_coordinator::{CommittedOffset, GroupFilter, Shard};
use weir_storage::TopicPartition;

use super::top_rows::TopRows;
use crate::broker::{Broker, HIGH_WATERMARK_BYTES, HighWatermarks};
use crate::telemetry::largest::{NAME_BYTES, truncated};

/// How long the other brokers get to report their high watermarks. It is well within Prometheus's default timeout.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The memory for one row of a [`Survey`], in a tree whose nodes may be half empty.
pub(super) const ROW_BYTES: usize = 2 * size_of::<(Key, (Group, Lag))>() + NAME_BYTES + 16;

/// The committed offsets of one group for one topic.
#[derive(Default)]
pub(super) struct Lag {
    /// The number of partitions with a committed offset.
    pub(super) partitions: u32,
    /// Those of them whose high watermark is unknown. They add nothing to the lag.
    pub(super) unknown_partitions: u32,
    pub(super) sum: u64,
    pub(super) max: u64,
    pub(super) offset_sum: u64,
    pub(super) last_commit_ms: i64,
}

impl Lag {
    fn of(offsets: &[(i32, CommittedOffset)], end_of: impl Fn(i32) -> Option<i64>) -> Lag {
        let mut lag = Lag::default();
        // A negative committed offset means that the group has no offset for the partition.
        for (index, committed) in offsets.iter().filter(|(_, committed)| committed.offset >= 0) {
            lag.partitions += 1;
            lag.offset_sum = lag.offset_sum.wrapping_add(committed.offset.unsigned_abs());
            lag.last_commit_ms = lag.last_commit_ms.max(committed.commit_timestamp_ms);
            match end_of(*index) {
                Some(end) => {
                    let records = end.saturating_sub(committed.offset).max(0).unsigned_abs();
                    (lag.sum, lag.max) = (lag.sum.saturating_add(records), lag.max.max(records));
                }
                None => lag.unknown_partitions += 1,
            }
        }
        lag
    }

    pub(super) fn is_known(&self) -> bool {
        self.unknown_partitions < self.partitions
    }
}

#[derive(Clone, Copy)]
pub(super) struct Group {
    pub(super) state: &'static str,
    pub(super) members: usize,
}

/// The sort key of a row: lag, group id and topic.
type Key = (Reverse<u64>, Box<str>, Arc<str>);

/// A group id of at most [`NAME_BYTES`]. A longer one ends in a hash, so that it stays distinct.
fn shortened(id: &str) -> Box<str> {
    if id.len() <= NAME_BYTES {
        return id.into();
    }
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(id);
    format!("{}~{hash:016x}", truncated(id, NAME_BYTES - 17)).into()
}

fn for_each_group(shard: &Shard, mut visit: impl FnMut(&str, Group)) {
    for group in shard.typed_groups() {
        visit(group.group_id(), Group { state: group.state(), members: group.member_count() });
    }
    for group in shard.consumer_groups() {
        visit(group.group_id(), Group { state: group.state().as_str(), members: group.members().len() });
    }
    // Reading a group coordinator shard fails only if the shard is not loaded, and the response counts such shards
    // separately.
    let _ = shard.visit_groups(&GroupFilter::new(&[], &[]), |group| {
        let members = shard.view_group(&group.group_id, 0).map_or(0, |view| view.member_count());
        visit(&group.group_id, Group { state: group.state.as_str(), members });
    });
}

/// The high watermarks of the partitions that other brokers lead, and for which a group here has an offset.
pub(super) struct OtherLeaders {
    ends: HighWatermarks,
    lease: Lease,
}

impl OtherLeaders {
    /// Asks the leaders. Partitions for which there is no memory stay unknown.
    pub(super) async fn ask(broker: &Broker) -> Self {
        let lease = broker.memory.budgets.waiting.empty_lease(Holder::new("lag", 0));
        let mut this = Self { ends: HighWatermarks::new(), lease };
        if broker.role.is_member() {
            broker.coordinators.groups.for_each_shard(|shard| {
                for_each_group(shard, |id, _| {
                    for (topic, index, _) in shard.offsets(id).iter().flat_map(|it| it.iter()) {
                        this.want(broker, TopicPartition::new(Arc::clone(topic), index));
                    }
                });
            });
            Box::pin(broker.find_high_watermarks(&mut this.ends, LEADER_TIMEOUT)).await;
        }
        this
    }

    fn want(&mut self, broker: &Broker, name: TopicPartition) {
        if !self.ends.contains_key(&name)
            && broker.replicas.topics.led_partition(name.topic(), name.partition(), -1).is_err()
            && self.lease.try_grow((HIGH_WATERMARK_BYTES + name.topic().len()) as u64).is_ok()
        {
            self.ends.insert(name, None);
        }
    }
}

/// The largest lags, and what all groups add up to.
pub(super) struct Survey {
    pub(super) top: TopRows<Key, (Group, Lag)>,
    pub(super) groups: u64,
    pub(super) unknown_partitions: u64,
}

impl Survey {
    pub(super) fn of(broker: &Broker, others: &OtherLeaders, most_rows: usize) -> Self {
        let mut survey = Self { top: TopRows::with_limit(most_rows), groups: 0, unknown_partitions: 0 };
        broker.coordinators.groups.for_each_shard(|shard| {
            for_each_group(shard, |id, group| {
                survey.groups += 1;
                let Ok(offsets) = shard.offsets(id) else { return };
                for (name, offsets) in offsets.by_topic() {
                    let topic = broker.replicas.topics.by_name(name);
                    let lag = Lag::of(offsets, |index| {
                        match topic
                            .as_ref()
                            .and_then(|it| it.partition(index))
                            .filter(|it| it.check_leader(-1).is_ok())
                        {
                            Some(led) => Some(led.high_watermark().get()),
                            None => *others.ends.get(&TopicPartition::new(Arc::clone(name), index))?,
                        }
                    });
                    if lag.partitions > 0 {
                        survey.unknown_partitions += u64::from(lag.unknown_partitions);
                        survey.top.offer((Reverse(lag.sum), shortened(id), Arc::clone(name)), (group, lag));
                    }
                }
            });
        });
        survey
    }
}
