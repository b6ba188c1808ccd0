//! `/status/lag`: the largest consumer lags, by group and topic, of the groups that this broker coordinates.

use std::fmt;

use serde_json::json;

use super::list::{Object, ROWS_BYTES};
use crate::broker::Broker;
use crate::coordinators::runtime::PartitionCounts;
use crate::http::document::Document;
use crate::http::lag::{OtherLeaders, Survey};
use crate::http::names::Names;
use crate::http::top_rows::STATUS_ROWS;
use crate::runtime::now_ms;

pub(super) fn render(
    broker: &Broker,
    others: &OtherLeaders,
    names: Names,
    document: &mut Document,
) -> fmt::Result {
    let Survey { top, groups, unknown_partitions } = Survey::of(broker, others, STATUS_ROWS);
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
    let rows = top.rows.iter().map(|((_, id, topic), (group, lag))| {
        let is_known = lag.is_known();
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
