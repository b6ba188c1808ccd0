//! The metrics in `/metrics` that Kafka does not have. They cover memory budgets, the process, limits and the disk.

use std::sync::atomic::Ordering;

use weir_budget::{
    BudgetReport, accounted_bytes, allocated_bytes, peak_allocated_bytes, peak_unaccounted_bytes,
};
use weir_queue::{Wait, WaitReport};

use super::process::{cpu_seconds, open_descriptors, process_memory};
use super::text::{Disconnected, Kind, Page};
use crate::broker::Broker;
use crate::security::quotas::Kind as QuotaKind;
use crate::telemetry::times::{TIME_BUCKETS, bucket_us};

type Written = Result<(), Disconnected>;

pub(super) async fn render(page: &mut Page, broker: &Broker) -> Written {
    budgets(page, broker).await?;
    queues(page).await?;
    pool(page, broker).await?;
    children(page, broker).await?;
    memory(page, broker).await?;
    connections_and_limits(page, broker).await?;
    super::tls_metrics::render(page, broker).await?;
    requests(page, broker).await?;
    spool(page, broker).await?;
    authorization(page, broker).await?;
    quotas(page, broker).await?;
    storage(page, broker).await
}

async fn authorization(page: &mut Page, broker: &Broker) -> Written {
    page.gauge("weir_acls", "Stored ACLs", broker.image().security().acls().len()).await?;
    let of_controller = broker.lifecycle.controller_process.as_ref().map_or(0, |it| it.health().denials);
    let denials = broker.telemetry.metrics.denials.get() + of_controller;
    page.counter("weir_authorization_denials", "Operations that the authorizer denied", denials).await
}

async fn quotas(page: &mut Page, broker: &Broker) -> Written {
    let by_kind = || QuotaKind::ALL.map(QuotaKind::key).into_iter().zip(&broker.security.quotas.throttled);
    page.gauge(
        "weir_quota_meters",
        "Meters of clients that have a quota",
        broker.security.quotas.meter_count(),
    )
    .await?;
    page.family(
        "weir_quota_throttled",
        "Requests throttled or connections rejected by a quota",
        Kind::Counter,
    )
    .await?;
    for (quota, throttled) in by_kind() {
        page.value(&[("quota", quota)], throttled.count.get()).await?;
    }
    page.family("weir_quota_throttle_seconds", "Total throttle time imposed by a quota", Kind::Counter)
        .await?;
    for (quota, throttled) in by_kind() {
        page.value(&[("quota", quota)], throttled.total_ms.get() as f64 / 1000.0).await?;
    }
    Ok(())
}

async fn spool(page: &mut Page, broker: &Broker) -> Written {
    let usage = &broker.replicas.appender.spool_space.usage;
    page.gauge("weir_spool_limit_bytes", "max.spool.bytes", usage.limit_bytes).await?;
    for (name, help, value) in [
        ("weir_spool_used_bytes", "Received bytes in spool files", &usage.bytes),
        ("weir_spool_files", "Batches that have a spool file", &usage.files),
        ("weir_spool_waiters", "Batches waiting for spool space", &usage.waiters),
        ("weir_large_batch_waiters", "The same as weir_spool_waiters", &usage.waiters),
    ] {
        page.gauge(name, help, value.load(Ordering::Relaxed)).await?;
    }
    let delayed = broker.telemetry.metrics.replication.delayed_batches.get();
    page.counter("weir_delayed_batches", "Produced batches that waited for a late follower", delayed).await?;
    page.counter("weir_spool_batches", "Batches spooled", usage.batches.load(Ordering::Relaxed)).await
}

async fn queues(page: &mut Page) -> Written {
    type OfWait = fn(WaitReport) -> f64;
    let families: [(&str, &str, Kind, OfWait); 3] = [
        ("weir_queue_waiters", "Tasks that wait in a queue", Kind::Gauge, |it| it.waiters as f64),
        ("weir_queue_waits", "Times that a task had to wait in a queue", Kind::Counter, |it| it.waits as f64),
        ("weir_queue_wait_seconds", "Sum of the waiting times in a queue", Kind::Counter, |it| {
            it.time.as_secs_f64()
        }),
    ];
    for (name, help, kind, read) in families {
        page.family(name, help, kind).await?;
        for wait in Wait::ALL {
            page.value(&[("queue", wait.name())], read(wait.report())).await?;
        }
    }
    Ok(())
}

async fn children(page: &mut Page, broker: &Broker) -> Written {
    type OfHealth = fn(weir_jvm::Health) -> u64;
    let families: [(&str, &str, Kind, OfHealth); 2] = [
        ("weir_child_memory_bytes", "Anonymous memory of a child JVM", Kind::Gauge, |it| it.memory_bytes),
        ("weir_child_restarts", "Times that a child JVM has failed", Kind::Counter, |it| it.failures),
    ];
    if broker.children().next().is_none() {
        return Ok(());
    }
    for (name, help, kind, read) in families {
        page.family(name, help, kind).await?;
        for child in broker.children() {
            page.value(&[("child", child.launch().program.id())], read(child.health())).await?;
        }
    }
    Ok(())
}

type OfReport = fn(&BudgetReport) -> u64;

async fn budgets(page: &mut Page, broker: &Broker) -> Written {
    let reports = broker.memory.budgets.root.report(0);
    let gauges: [(&str, &str, OfReport); 4] = [
        ("weir_budget_limit_bytes", "Limit of a budget in bytes", |r| r.limit),
        ("weir_budget_used_bytes", "Bytes in use in a budget", |r| r.used),
        ("weir_budget_peak_bytes", "Peak bytes in use in a budget", |r| r.peak),
        ("weir_budget_waiters", "Requests waiting for a budget", |r| r.waiters as u64),
    ];
    for (name, help, read) in gauges {
        page.family(name, help, Kind::Gauge).await?;
        for report in &reports {
            page.value(&[("budget", &report.name)], read(report)).await?;
        }
    }
    page.family("weir_budget_waited", "Requests that had to wait for a budget", Kind::Counter).await?;
    for report in &reports {
        page.value(&[("budget", &report.name)], report.waited).await?;
    }
    let help = "Time during which at least one request was waiting for a budget";
    page.family("weir_budget_dry_seconds", help, Kind::Counter).await?;
    for report in &reports {
        page.value(&[("budget", &report.name)], report.dry.as_secs_f64()).await?;
    }
    Ok(())
}

async fn pool(page: &mut Page, broker: &Broker) -> Written {
    let (pool, sockets) = (broker.memory.budgets.pool.report(), &broker.network.socket_buffers);
    for (name, help, value) in [
        ("weir_pool_bytes", "Size of the shared memory pool", pool.bytes),
        ("weir_pool_used_bytes", "Bytes borrowed from the pool", pool.used),
        ("weir_pool_state_bytes", "Bytes borrowed for long-lived state", pool.state_used),
        ("weir_pool_state_limit_bytes", "Maximum bytes that long-lived state may borrow", pool.state_limit),
        ("weir_pool_fragmented_bytes", "Bytes withheld for heap fragmentation", pool.fragmented),
        (
            "weir_pool_reclaimable_bytes",
            "Bytes borrowed for caches and evictable state",
            broker.memory.budgets.reclaimable_bytes(),
        ),
        ("weir_socket_buffers_limit_bytes", "socket.buffers.max.bytes", sockets.limit()),
        ("weir_socket_buffers_granted_bytes", "Bytes in the queues of all sockets", sockets.granted()),
    ] {
        page.gauge(name, help, value).await?;
    }
    page.family("weir_memory_use_bytes", "Bytes held by a use, from its reserve and the pool", Kind::Gauge)
        .await?;
    for (plan, budget) in broker.layout().uses().zip(&broker.memory.budgets.uses) {
        page.value(&[("use", plan.name)], budget.used()).await?;
    }
    let help = "Used share of a limit at which new state is refused, without what can be reclaimed";
    page.family("weir_memory_pressure_ratio", help, Kind::Gauge).await?;
    for (name, ratio) in broker.memory.budgets.pressure(&broker.layout()) {
        page.value(&[("use", name)], ratio).await?;
    }
    let producers = &broker.replicas.logs.shared().producer_ids;
    page.counter("weir_producer_evictions", "Producer entries evicted to free memory", producers.evictions())
        .await?;
    if let Some(idle_ms) = producers.last_evicted_idle_ms() {
        let help = "Idle time of the producer entry that was evicted last";
        page.gauge("weir_producer_evicted_idle_seconds", help, idle_ms as f64 / 1000.0).await?;
    }
    Ok(())
}

async fn memory(page: &mut Page, broker: &Broker) -> Written {
    page.gauge("weir_memory_limit_bytes", "memory.budget.bytes", broker.layout().plan.limit).await?;
    page.gauge("weir_memory_plan_bytes", "Sum of all terms of the memory plan", broker.layout().plan.sum())
        .await?;
    page.family("weir_plan_bytes", "Size of a term of the memory plan", Kind::Gauge).await?;
    for term in &broker.layout().plan.terms {
        page.value(&[("term", term.name)], term.bytes).await?;
    }
    let metadata = broker.image().memory_bytes();
    page.gauge("weir_metadata_bytes", "Bytes of metadata in memory, estimated", metadata).await?;
    page.gauge("weir_memory_allocated_bytes", "Live bytes of the allocator", allocated_bytes()).await?;
    page.gauge(
        "weir_memory_allocated_peak_bytes",
        "Peak live bytes of the allocator",
        peak_allocated_bytes(),
    )
    .await?;
    let help = "Bytes under a lease or idle in the pool";
    page.gauge("weir_memory_accounted_bytes", help, accounted_bytes()).await?;
    let help = "Peak bytes not covered by a lease";
    page.gauge("weir_memory_unaccounted_peak_bytes", help, peak_unaccounted_bytes()).await?;
    let help = "Idle chunks available for reuse";
    page.gauge("weir_chunk_pool_idle_bytes", help, broker.idle_chunk_bytes()).await?;
    if let Some(process) = process_memory() {
        let peak = broker.telemetry.metrics.note_anonymous(process.anonymous);
        page.gauge("weir_memory_anonymous_bytes", "RssAnon of the process", process.anonymous).await?;
        page.gauge("weir_memory_anonymous_peak_bytes", "Peak RssAnon, sampled four times per second", peak)
            .await?;
        let help = "Resident memory, mapped files included";
        page.gauge("process_resident_memory_bytes", help, process.anonymous + process.file).await?;
        page.gauge("process_threads", "Threads", process.threads).await?;
    }
    page.counter("process_cpu_seconds", "CPU time", cpu_seconds()).await?;
    if let Some(count) = open_descriptors() {
        page.gauge("process_open_fds", "Open file descriptors", count).await?;
    }
    Ok(())
}

async fn connections_and_limits(page: &mut Page, broker: &Broker) -> Written {
    let metrics = &broker.telemetry.metrics;
    let stalled = broker.network.registry.closed_stalled_count();
    let counters = [
        ("weir_connections_refused", "Connections rejected", metrics.connections_refused.get()),
        (
            "weir_connections_stalled",
            "Connections closed because they held memory without progress while others were waiting for it",
            stalled,
        ),
        (
            "weir_connections_foreign",
            "Connections closed because they did not use the Kafka protocol",
            metrics.foreign_protocols.get(),
        ),
        ("weir_panics", "Panics; each one is a bug in weir", crate::runtime::failure::panics()),
        (
            "weir_state_refusals",
            "Times that a limit refused new state, such as a connection or a group",
            metrics.state_refusals.get(),
        ),
        ("weir_requests", "Frames received", metrics.requests.get()),
        ("weir_produce_batches", "Batches appended", metrics.produce_batches.get()),
    ];
    for (name, help, value) in counters {
        page.counter(name, help, value).await?;
    }
    page.gauge("weir_connections_limit", "max.connections", broker.network.registry.limit()).await?;
    let help = "Times that a limit was reached, by the property that sets it";
    page.family("weir_limit_reached", help, Kind::Counter).await?;
    for (property, count) in broker.limits_reached() {
        page.value(&[("property", property)], count).await?;
    }
    page.family("weir_limit", "Limits of the memory plan, by the property that sets each", Kind::Gauge)
        .await?;
    for (property, limit) in broker.layout().limits() {
        page.value(&[("property", property)], limit).await?;
    }
    let groups = broker.coordinators.groups.usage();
    page.gauge("weir_group_members", "Members of all groups", groups.members()).await?;
    let help = "Pending members, which have a member id but have not joined yet";
    page.gauge("weir_group_pending_members", help, groups.pending_members()).await?;
    page.gauge("weir_group_state_bytes", "Bytes of group state", groups.bytes()).await?;
    page.gauge("weir_uptime_seconds", "Time since startup", broker.node.started.elapsed().as_secs_f64())
        .await?;
    page.family("weir_build_info", "Always 1, labelled by version and cluster", Kind::Gauge).await?;
    page.value(&[("version", env!("CARGO_PKG_VERSION")), ("cluster_id", &broker.node.cluster_id)], 1).await
}

async fn requests(page: &mut Page, broker: &Broker) -> Written {
    let apis = &broker.telemetry.metrics.apis;
    let help = "Time from the request header to the last byte of the response, including waits";
    page.family("weir_request_seconds", help, Kind::Histogram).await?;
    for api in apis.used() {
        let (counts, sum_us) = api.total.since_start();
        let bound = |index| if index < TIME_BUCKETS { bucket_us(index) as f64 / 1e6 } else { f64::INFINITY };
        let buckets: [(f64, u64); TIME_BUCKETS + 1] =
            std::array::from_fn(|index| (bound(index), counts[index]));
        page.histogram(&[("request", api.key.name())], &buckets, sum_us as f64 / 1e6).await?;
    }
    let help = "Requests that closed their connection: malformed, rejected with a fatal error, or the client \
         disconnected";
    page.family("weir_requests_ended", help, Kind::Counter).await?;
    for api in apis.used() {
        page.value(&[("request", api.key.name())], api.ended.load(Ordering::Relaxed)).await?;
    }
    Ok(())
}

async fn storage(page: &mut Page, broker: &Broker) -> Written {
    let logs = &broker.replicas.logs;
    let counters = logs.counters();
    let totals = [
        ("index_rebuilds", "Corrupt indexes that were rebuilt", &counters.index_rebuilds),
        ("gaps_found", "Offset gaps found in or between segments", &counters.gaps_found),
        ("corrupt_batches", "Corrupt batches found by a read or the scrubber", &counters.corrupt_batches),
        ("failed_appends", "Appends that failed with a disk error", &counters.failed_appends),
        ("went_read_only", "Times that a log became read-only", &counters.went_read_only),
        (
            "recovered_from_read_only",
            "Times that a read-only log became writable again",
            &counters.recovered_from_read_only,
        ),
        ("logs_recovered", "Logs recovered after an unclean shutdown", &counters.logs_recovered),
        ("recovery_bytes", "Bytes read by log recovery", &counters.recovery_bytes),
        ("truncated_bytes", "Bytes truncated by log recovery", &counters.truncated_bytes),
        ("files_rebuilt", "Corrupt or missing auxiliary files that were rebuilt", &counters.files_rebuilt),
        ("segments_rolled", "Segments rolled", &counters.segments_rolled),
        ("segments_deleted", "Segments deleted by retention", &counters.segments_deleted),
        ("flushes", "Segment fsyncs", &counters.flushes),
        (
            "flushes_joined",
            "Batches and flushes that shared the fsync of an earlier one",
            &counters.flushes_joined,
        ),
    ];
    for (name, help, value) in totals {
        page.counter(&format!("weir_storage_{name}"), help, value.load(Ordering::Relaxed)).await?;
    }
    let mut read_only = logs.logs().iter().filter(|log| log.is_read_only()).count();
    read_only += usize::from(broker.metadata.log.is_read_only());
    let shared = logs.shared();
    let gauges = [
        ("read_only_logs", "Logs that are currently read-only", read_only),
        ("pending_deletes", "Directories to be deleted", logs.pending_deletes()),
        ("segments", "Segments of all logs", shared.segments.used()),
        (
            "segments_beside_active",
            "Inactive segments, which max.segments limits",
            shared.segments.beside_active(),
        ),
        (
            "room_bytes",
            "Disk space preallocated for active segments, including the part written since",
            shared.room.used_bytes() as usize,
        ),
        ("open_files", "Open log files", shared.handles.open_count()),
        ("open_files_limit", "Peak number of open log files", shared.handles.limit()),
    ];
    for (name, help, value) in gauges {
        page.gauge(&format!("weir_storage_{name}"), help, value).await?;
    }
    page.counter("weir_storage_files_opened", "Log files opened", shared.handles.opened_total()).await?;
    for (name, help, is_queue) in [
        ("weir_storage_hung", "1 while the disk of a log directory does not respond", false),
        ("weir_storage_waiting_calls", "Disk calls that wait for their turn in a log directory", true),
    ] {
        page.family(name, help, Kind::Gauge).await?;
        for disk in broker.replicas.disks.all() {
            let path = disk.dir().path().display().to_string();
            let value = if is_queue { disk.waiting() } else { disk.dir().is_hung().into() };
            page.value(&[("logDirectory", &path)], value).await?;
        }
    }
    for (name, help, is_free) in [
        ("weir_storage_free_bytes", "Free bytes of a log directory's file system", true),
        ("weir_storage_capacity_bytes", "Size of a log directory's file system", false),
    ] {
        page.family(name, help, Kind::Gauge).await?;
        for dir in logs.dirs() {
            // Skip a log directory whose space cannot be read: it is offline or gone, which another metric reports.
            let Ok((capacity, free)) = dir.space_bytes() else { continue };
            let path = dir.path().display().to_string();
            page.value(&[("logDirectory", &path)], if is_free { free } else { capacity }).await?;
        }
    }
    Ok(())
}
