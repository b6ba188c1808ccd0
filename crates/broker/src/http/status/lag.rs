//! `/status/lag`: the largest consumer lags, by group and topic, of the groups that this broker coordinates.
//!
//! Lag is the high watermark minus the committed offset. Only a partition's leader knows the current high watermark, so
//! the other partitions are counted as unknown.

use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;

use serde_json::json;
use weir_coordinator::{CommittedOffset, GroupFilter, Shard};

use super::list::{Object, ROWS_BYTES, TopRows};
use crate::broker::Broker;
use crate::coordinators::runtime::PartitionCounts;
use crate::http::document::Document;
use crate::http::names::Names;
use crate::replica::Topic;
use crate::runtime::now_ms;
use crate::telemetry::largest::{NAME_BYTES, truncated};

/// The committed offsets of one consumer group for one topic, summarized for the lag report.
#[derive(Default)]
struct Lag {
    /// The number of partitions with a committed offset.
    partitions: u32,
    unknown_partitions: u32,
    sum: u64,
    max: u64,
    last_commit_ms: i64,
}

impl Lag {
    fn of(topic: Option<&Topic>, offsets: &[(i32, CommittedOffset)]) -> Lag {
        let mut lag = Lag::default();
        // A negative committed offset means that the group has no offset for the partition.
        for (index, committed) in offsets.iter().filter(|(_, committed)| committed.offset >= 0) {
            lag.partitions += 1;
            lag.last_commit_ms = lag.last_commit_ms.max(committed.commit_timestamp_ms);
            match topic.and_then(|topic| topic.partition(*index)).filter(|it| it.check_leader(-1).is_ok()) {
                Some(partition) => {
                    let records =
                        partition.high_watermark().get().saturating_sub(committed.offset).max(0) as u64;
                    (lag.sum, lag.max) = (lag.sum.saturating_add(records), lag.max.max(records));
                }
                None => lag.unknown_partitions += 1,
            }
        }
        lag
    }
}

#[derive(Clone, Copy)]
struct Group {
    state: &'static str,
    members: usize,
}

/// The sort key of a row in the lag report: lag, group id, topic, and the row's sequence number, which distinguishes group
/// ids that are equal once truncated.
type Key = (Reverse<u64>, Box<str>, Arc<str>, usize);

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

pub(super) fn render(broker: &Broker, names: Names, document: &mut Document) -> fmt::Result {
    let (mut top, mut groups, mut unknown_partitions) = (TopRows::<Key, _>::new(), 0_u64, 0_u64);
    broker.coordinators.groups.for_each_shard(|shard| {
        for_each_group(shard, |id, group| {
            groups += 1;
            let Ok(offsets) = shard.offsets(id) else { return };
            for (topic, offsets) in offsets.by_topic() {
                let lag = Lag::of(broker.replicas.topics.by_name(topic).as_deref(), offsets);
                if lag.partitions > 0 {
                    unknown_partitions += u64::from(lag.unknown_partitions);
                    let key =
                        (Reverse(lag.sum), truncated(id, NAME_BYTES).into(), Arc::clone(topic), top.total);
                    top.offer(key, (group, lag));
                }
            }
        });
    });
    let PartitionCounts { loading, failed, .. } = broker.coordinators.groups.partitions_by_state();
    let fields = json!({
        "now_ms": now_ms(),
        "names_shown": names.are_shown,
        "cluster_member": broker.role.is_member(),
        "groups": groups,
        "total": top.total,
        "unknown_partitions": unknown_partitions,
        "unloaded_coordinator_partitions": loading + failed,
    });
    let rows = top.rows.iter().map(|((_, id, topic, _), (group, lag))| {
        let is_known = lag.unknown_partitions < lag.partitions;
        json!({
            "group": names.show(&**id),
            "topic": names.show(&**topic),
            "state": group.state,
            "members": group.members,
            "partitions": lag.partitions,
            "unknown_partitions": lag.unknown_partitions,
            "lag": is_known.then_some(lag.sum),
            "max_partition_lag": is_known.then_some(lag.max),
            "last_commit_ms": lag.last_commit_ms,
        })
    });
    Object::begin(document, &fields)?.list("lag", rows, top.is_truncated(), ROWS_BYTES)?.end()
}
