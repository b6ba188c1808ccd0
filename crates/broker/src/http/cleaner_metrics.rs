//! The log cleaner's part of `/metrics`.

use super::text::{Disconnected, Kind, Page};
use crate::broker::Broker;
use crate::replica::cleaner::Uncleanable;

pub(super) async fn render(page: &mut Page, broker: &Broker) -> Result<(), Disconnected> {
    let status = broker.replicas.cleaner.status();
    let pass = status.last_pass;
    let idle = status.last_run.unwrap_or(broker.node.started).elapsed();
    for (name, help, value) in [
        (
            "kafka_log_logcleaner_cleaner_recopy_percent",
            "Bytes retained by the last cleaner pass, as a percentage of bytes read",
            100 * pass.retained_bytes / pass.read_bytes.max(1),
        ),
        (
            "kafka_log_logcleaner_max_buffer_utilization_percent",
            "Utilization of the key map in the last cleaner pass",
            (100.0 * pass.map_utilization) as u64,
        ),
        (
            "kafka_log_logcleaner_max_clean_time_secs",
            "Duration of the last cleaner pass",
            status.last_pass_time.as_secs(),
        ),
        (
            "kafka_log_logcleaner_max_compaction_delay_secs",
            "Longest time by which a log exceeds max.compaction.lag.ms",
            status.max_delay_ms as u64 / 1000,
        ),
        (
            "kafka_log_logcleaner_deadthreadcount",
            "Always 0: the server stops if the cleaner's thread dies",
            0,
        ),
        (
            "kafka_log_logcleanermanager_max_dirty_percent",
            "Dirty ratio of the dirtiest compacted log",
            (100.0 * status.max_dirty_ratio) as u64,
        ),
        (
            "kafka_log_logcleanermanager_time_since_last_run_ms",
            "Time since the cleaner last checked for logs to compact",
            idle.as_millis() as u64,
        ),
    ] {
        page.gauge(name, help, value).await?;
    }
    for (name, help, is_bytes) in [
        (
            "kafka_log_logcleanermanager_uncleanable_partitions_count",
            "Partitions whose last pass failed",
            false,
        ),
        ("kafka_log_logcleanermanager_uncleanable_bytes", "Dirty bytes in uncleanable partitions", true),
    ] {
        page.family(name, help, Kind::Gauge).await?;
        for (index, dir) in broker.replicas.logs.dirs().iter().enumerate() {
            let Uncleanable { partitions: count, dirty_bytes: bytes } =
                status.uncleanable.get(index).copied().unwrap_or_default();
            let path = dir.path().display().to_string();
            page.value(&[("logDirectory", &path)], if is_bytes { bytes } else { count }).await?;
        }
    }
    for (name, help, value) in [
        ("weir_cleaner_passes", "Completed passes of the log cleaner", status.passes),
        ("weir_cleaner_mapped_bytes", "Dirty bytes that the cleaner processed", status.mapped_bytes),
        ("weir_cleaner_removed_bytes", "Bytes that compaction removed", status.removed_bytes),
        ("weir_cleaner_io_bytes", "Bytes that the cleaner read and wrote", status.io_bytes),
    ] {
        page.counter(name, help, value).await?;
    }
    Ok(())
}
