//! The lag of groups on `/metrics`. Only the largest lags have series, as many as `max.metric.partitions` and the free memory allow.

use weir_budget::Holder;

use super::lag::{Lag, OtherLeaders, ROW_BYTES, Survey};
use super::text::{Disconnected, Kind, Page};
use crate::broker::Broker;

pub(super) async fn render(page: &mut Page, broker: &Broker) -> Result<(), Disconnected> {
    let (waiting, wanted) = (&broker.memory.budgets.waiting, broker.coordinators.groups.usage().offsets());
    // Half of the free memory stays for the requests that wait.
    let rows = wanted.min(page.max_named).min(waiting.available() as usize / 2 / ROW_BYTES);
    let lease = waiting.try_lease((rows * ROW_BYTES) as u64, Holder::new("lag", 0));
    let Survey { top, unknown_partitions, .. } =
        Survey::of(broker, &OtherLeaders::ask(broker).await, if lease.is_ok() { rows } else { 0 });
    type Of = fn(&Lag) -> Option<u64>;
    let families: [(&str, &str, Of); 3] = [
        ("weir_group_lag", "Offsets between a group's commits and the ends of a topic", |it| {
            it.is_known().then_some(it.sum)
        }),
        ("weir_group_max_partition_lag", "The largest lag of a group in one partition of a topic", |it| {
            it.is_known().then_some(it.max)
        }),
        ("weir_group_offset_sum", "The sum of a group's committed offsets in a topic", |it| {
            Some(it.offset_sum)
        }),
    ];
    for (name, help, of) in families {
        page.family(name, help, Kind::Gauge).await?;
        for ((_, group, topic), (_, lag)) in &top.rows {
            if let Some(value) = of(lag) {
                page.value(&[("group", group), ("topic", topic)], value).await?;
            }
        }
    }
    let help = "Committed offsets that count for no lag, because no leader has reported the partition's end";
    page.gauge("weir_group_lag_unknown_partitions", help, unknown_partitions).await?;
    let help = "Pairs of a group and a topic omitted from the lag metrics because of max.metric.partitions";
    page.gauge("weir_metrics_groups_left_out", help, top.total - top.rows.len()).await
}
