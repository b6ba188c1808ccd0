//! The part of `/metrics` about tiered storage. It is absent while that is disabled.

use std::time::Instant;

use super::text::{Disconnected, Kind, Page, QUANTILES};
use crate::broker::Broker;
use crate::replica::remote::RemoteStatus;

const TOPICS: &str = "kafka_server_brokertopicmetrics_";
const READERS: &str = "org_apache_kafka_storage_internals_log_remotestoragethreadpool_";
const ARCHIVER: &str = "kafka_tier_tasks_archive_tierarchiver_";
const MANAGER: &str = "kafka_log_remote_remotelogmanager_";

type OfStatus = fn(&RemoteStatus) -> u64;

pub(super) async fn render(page: &mut Page, broker: &Broker) -> Result<(), Disconnected> {
    let Some(manager) = &broker.replicas.remote else { return Ok(()) };
    let (counters, cache) = (&manager.reads.counters, manager.reads.segments.cache().stats());
    for (name, help, counter) in [
        ("remotefetchrequests", "Reads of remote segments for fetches", &counters.fetch_requests),
        ("remotefetchbytes", "Bytes of remote segments sent to consumers", &counters.fetch_bytes),
        ("remotefetcherrors", "Reads of remote segments that failed", &counters.fetch_errors),
        ("remotecopyrequests", "Attempts to copy a segment", &counters.copy_requests),
        ("remotecopyerrors", "Copies that failed", &counters.copy_errors),
        ("remotedeleterequests", "Attempts to delete a remote segment", &counters.delete_requests),
        ("remotedeleteerrors", "Deletions that failed", &counters.delete_errors),
    ] {
        page.counter(&format!("{TOPICS}{name}"), help, counter.get()).await?;
    }
    page.counter(&format!("{TOPICS}remotecopybytes"), "Bytes of segments copied", counters.copy_bytes.get())
        .await?;
    for name in ["buildremotelogauxstaterequests", "buildremotelogauxstateerrors"] {
        page.counter(&format!("{TOPICS}{name}"), "Always 0: not counted by weir", 0).await?;
    }
    let began = Instant::now();
    let (total, topics) = manager.status(page.max_named);
    let help = "Nanoseconds spent computing the remote log sizes";
    page.gauge(&format!("{TOPICS}remotelogsizecomputationtime"), help, began.elapsed().as_nanos()).await?;
    let gauges: [(&str, &str, OfStatus); 6] = [
        ("remotelogmetadatacount", "Remote segments", |it| it.finished.segments),
        ("remotelogsizebytes", "Bytes of remote segments", |it| it.finished.bytes),
        ("remotecopylagsegments", "Closed segments that are not copied yet", |it| it.copy_lag.segments),
        ("remotecopylagbytes", "Bytes of closed segments that are not copied yet", |it| it.copy_lag.bytes),
        ("remotedeletelagsegments", "Remote segments waiting for deletion", |it| it.delete_lag.segments),
        ("remotedeletelagbytes", "Bytes of remote segments waiting for deletion", |it| it.delete_lag.bytes),
    ];
    for (name, help, figure) in gauges {
        page.family(&format!("{TOPICS}{name}"), help, Kind::Gauge).await?;
        page.value(&[], figure(&total)).await?;
        for (topic, status) in &topics {
            page.value(&[("topic", topic)], figure(status)).await?;
        }
    }
    // Also export the tiered storage metrics under the names of Confluent's own tiered storage, which Confluent's dashboards
    // use.
    let failing = manager.problems().0;
    page.gauge("kafka_log_log_tiersize", "Bytes of remote segments", total.finished.bytes).await?;
    let help = "Bytes copied per second in the last minutes";
    page.gauge(&format!("{ARCHIVER}bytespersec"), help, counters.copy_bytes.per_second(began)).await?;
    page.family(&format!("{ARCHIVER}retries"), "Copies that failed and are retried", Kind::Meter).await?;
    page.value(&[], counters.copy_errors.get()).await?;
    let help = "Bytes of closed segments that are not copied yet";
    page.gauge(&format!("{ARCHIVER}totallag"), help, total.copy_lag.bytes).await?;
    let help = "Partitions that cannot copy or delete";
    page.gauge("kafka_tier_tasks_tiertasks_numpartitionsinerror", help, failing).await?;
    let help = "Remote reads waiting for the store or for cache space";
    page.gauge(&format!("{READERS}remotelogreadertaskqueuesize"), help, cache.waiting_reads).await?;
    let help = "Recent fraction of download slots that were idle";
    page.gauge(&format!("{READERS}remotelogreaderavgidlepercent"), help, cache.idle_ratio).await?;
    let help = "Recent fraction of copy and delete slots that were idle";
    page.gauge(&format!("{MANAGER}remotelogmanagertasksavgidle_percent"), help, manager.idle_ratio()).await?;
    let name = format!("{MANAGER}remotelogreaderfetchrateandtimems");
    page.family(&name, "Remote read time in milliseconds, over the last few minutes", Kind::Gauge).await?;
    for (label, quantile) in QUANTILES {
        page.value(&[("quantile", label)], counters.fetch_times.recent_quantile_ms(quantile)).await?;
    }
    page.gauge(&format!("{name}_count"), "Completed remote reads", counters.fetch_times.count()).await?;
    for (what, ms) in ["copy", "fetch"].into_iter().zip(manager.throttle_ms()) {
        let name = format!("kafka_server_remotelogmanager_remote_{what}_throttle_time_avg");
        page.gauge(&name, "Average delay that the quota imposed, in milliseconds", ms).await?;
    }
    for (name, help, value) in [
        ("weir_remote_cache_hits", "Reads of remote records that were cached", cache.hits),
        ("weir_remote_cache_misses", "Reads of remote records that had to wait", cache.misses),
        ("weir_remote_cache_downloaded_bytes", "Bytes downloaded", cache.downloaded_bytes),
        (
            "weir_remote_cache_failed_downloads",
            "Downloads that failed after their retries",
            cache.failed_downloads,
        ),
        ("weir_remote_cache_evictions", "Files evicted from the cache", cache.evictions),
    ] {
        page.counter(name, help, value).await?;
    }
    let ratio = cache.hits as f64 / (cache.hits + cache.misses).max(1) as f64;
    page.gauge("weir_remote_cache_hit_ratio", "Cache hit ratio of remote reads since startup", ratio).await?;
    page.gauge("weir_remote_cache_used_bytes", "Bytes cached or being downloaded", cache.used_bytes).await?;
    page.gauge("weir_remote_cache_limit_bytes", "remote.log.cache.bytes", cache.capacity_bytes).await?;
    page.gauge("weir_remote_reads", "Remote reads in progress", manager.reads.running()).await?;
    page.gauge("weir_remote_failing_partitions", "Partitions that cannot copy or delete", failing).await
}
