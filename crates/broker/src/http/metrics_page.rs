//! `/metrics`: Prometheus text. Where Kafka has the metric it has the name that Strimzi's rules for the JMX exporter
//! give it, and Confluent's name too where their dashboards use it; everything else begins with `weir_` and is in `own_metrics`.
//!
//! Invariant: the page takes a few pieces of memory, however many series it has. What is labelled by topic or partition
//! ends after `max.metric.partitions` of them, in the order of names and internal topics last; how many were left out is
//! a metric of its own.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use weir_coordinator::{ConsumerGroupState, GroupState};
use weir_storage::FlushTimes;

use super::own_metrics;
use super::process::disk_bytes;
use super::shown::{OfPartition, Shown, by_partition};
use super::text::{Disconnected, InlineString, Kind, Page, QUANTILES};
use crate::broker::Broker;
use crate::telemetry::counter::Counter;
use crate::telemetry::metrics::{Api, Traffic};
use crate::telemetry::times::{Times, quantile_ms};

type Written = Result<(), Disconnected>;

/// Writes the `/metrics` page.
pub(super) async fn render(broker: Arc<Broker>, is_ready: bool, mut page: Page) -> Written {
    traffic(&mut page, &broker).await?;
    super::replication_metrics::render(&mut page, &broker).await?;
    super::quorum_metrics::render(&mut page, &broker).await?;
    disk(&mut page).await?;
    requests(&mut page, &broker).await?;
    network(&mut page, &broker).await?;
    super::connection_metrics::render(&mut page, &broker).await?;
    super::sasl_metrics::render(&mut page, &broker).await?;
    groups(&mut page, &broker).await?;
    super::lag_metrics::render(&mut page, &broker).await?;
    super::transaction_metrics::render(&mut page, &broker).await?;
    logs(&mut page, &broker).await?;
    super::cleaner_metrics::render(&mut page, &broker).await?;
    super::remote_metrics::render(&mut page, &broker).await?;
    own_metrics::render(&mut page, &broker).await?;
    page.gauge("weir_ready", "1: /readyz passes", u8::from(is_ready)).await?;
    page.finish().await
}

/// A function that selects one of a topic's traffic counters.
type OfTraffic = fn(&Traffic) -> &Counter;

async fn traffic(page: &mut Page, broker: &Arc<Broker>) -> Written {
    let shown = Shown::of(broker, page);
    let families: [(&str, &str, OfTraffic); 8] = [
        ("messagesin", "Records appended by producers and coordinators", |it| &it.messages_in),
        ("bytesin", "Bytes of batches appended by producers and coordinators", |it| &it.bytes_in),
        ("bytesout", "Bytes of batches sent to consumers", |it| &it.bytes_out),
        ("bytesrejected", "Bytes of rejected batches", |it| &it.bytes_rejected),
        ("totalproducerequests", "Batches received from producers and coordinators", |it| &it.produces),
        ("failedproducerequests", "Batches rejected in produce requests", |it| &it.failed_produces),
        ("totalfetchrequests", "Partition reads by fetch requests", |it| &it.fetches),
        ("failedfetchrequests", "Failed partition reads", |it| &it.failed_fetches),
    ];
    // Confluent's dashboards use the first three of the following metric families.
    let meters = families[..3].iter().map(|family| (family, Kind::Meter));
    let all: Vec<_> = families.iter().map(|family| (family, Kind::Counter)).chain(meters).collect();
    for ((name, help, figure), kind) in all {
        page.family(&format!("kafka_server_brokertopicmetrics_{name}"), help, kind).await?;
        page.value(&[], broker.telemetry.metrics.traffic.sum(|it| figure(it).get())).await?;
        let mut topic = None;
        for _ in 0..shown.most {
            topic = shown.next(broker, topic.as_deref());
            let Some(topic) = &topic else { break };
            page.value(&[("topic", &topic.name)], figure(&topic.traffic).get()).await?;
        }
    }
    let refused = [
        ("invalidmessagecrcrecords", "Batches with an invalid CRC", &broker.telemetry.metrics.invalid_crc),
        (
            "invalidmagicnumberrecords",
            "Batches with an unsupported magic byte",
            &broker.telemetry.metrics.invalid_magic,
        ),
        (
            "invalidoffsetorsequencerecords",
            "Batches with an invalid offset or sequence number",
            &broker.telemetry.metrics.invalid_sequence,
        ),
    ];
    for (name, help, counter) in refused {
        page.counter(&format!("kafka_server_brokertopicmetrics_{name}"), help, counter.get()).await?;
    }
    let name = "kafka_server_brokertopicmetrics_producemessageconversions";
    let converted = broker.telemetry.metrics.converted_records.get();
    page.meter(name, "Records that were recompressed for their topic", converted).await?;
    let left_out = shown.image.topics().len().saturating_sub(shown.most);
    let help = "Topics omitted from per-topic metrics because of max.metric.partitions";
    page.gauge("weir_metrics_topics_left_out", help, left_out).await
}

async fn disk(page: &mut Page) -> Written {
    let Some((read, written)) = disk_bytes() else { return Ok(()) };
    let help = "Bytes that this process has read from storage";
    page.gauge("kafka_server_kafkaserver_linux_disk_read_bytes", help, read).await?;
    let help = "Bytes that this process has written to storage";
    page.gauge("kafka_server_kafkaserver_linux_disk_write_bytes", help, written).await
}

/// A function that selects one of the request latency statistics of a Kafka API.
type OfApi = fn(&Api) -> &Times;

async fn requests(page: &mut Page, broker: &Broker) -> Written {
    let apis = &broker.telemetry.metrics.apis;
    for kind in Kind::COUNTER_AND_METER {
        let name = "kafka_network_requestmetrics_requests";
        page.family(name, "Requests by API and version", kind).await?;
        for (request, api) in apis.named(broker.role.is_member()) {
            for (version, count) in api.by_version().filter(|(_, count)| *count > 0) {
                let version = InlineString::of(version);
                page.value(&[("request", request), ("version", version.as_str())], count).await?;
            }
        }
        let name = "kafka_network_requestmetrics_errors";
        page.family(name, "Responses by API and first error code", kind).await?;
        for (key, error, count) in apis.errors() {
            page.value(&[("error", error), ("request", key.name())], count).await?;
        }
    }
    let times: [(&str, &str, OfApi); 5] = [
        ("totaltimems", "Time from the request header to the last byte of the response", |api| &api.total),
        ("requestqueuetimems", "Time spent receiving the request, including waits for memory", |api| {
            &api.parts[0]
        }),
        (
            "localtimems",
            "Time spent processing the request; for Produce, this includes receiving it",
            |api| &api.parts[1],
        ),
        ("remotetimems", "Time spent waiting for records, group members or memory", |api| &api.parts[2]),
        ("responsesendtimems", "Time spent sending the response", |api| &api.parts[3]),
    ];
    for (name, help, of) in times {
        let name = format!("kafka_network_requestmetrics_{name}");
        let help = format!("{help}, in milliseconds, over the last few minutes");
        page.family(&name, &help, Kind::Gauge).await?;
        for (request, api) in apis.named(broker.role.is_member()) {
            for (label, quantile) in QUANTILES {
                let value = of(api).recent_quantile_ms(quantile);
                page.value(&[("request", request), ("quantile", label)], value).await?;
            }
        }
        page.family(&format!("{name}_count"), "Completed requests", Kind::Gauge).await?;
        for (request, api) in apis.named(broker.role.is_member()) {
            page.value(&[("request", request)], of(api).count()).await?;
        }
    }
    let help =
        "Mean time from the request header to the last byte of the response, in milliseconds, since startup";
    page.family("kafka_network_requestmetrics_totaltimems_mean", help, Kind::Gauge).await?;
    for (request, api) in apis.named(broker.role.is_member()) {
        let (counts, sum_us) = api.total.since_start();
        let mean_ms = sum_us as f64 / 1000.0 / counts.iter().sum::<u64>().max(1) as f64;
        page.value(&[("request", request)], mean_ms).await?;
    }
    Ok(())
}

async fn network(page: &mut Page, broker: &Broker) -> Written {
    let metrics = &broker.telemetry.metrics;
    let receive = &broker.memory.budgets.receive;
    let used = receive.used();
    let help = "Bytes of requests that are being received or appended";
    page.gauge("kafka_network_socketserver_memorypoolused", help, used).await?;
    let help = "Bytes available for further requests";
    page.gauge("kafka_network_socketserver_memorypoolavailable", help, receive.limit() - used).await?;
    let dry = receive.report(0).first().map_or(0, |report| report.dry.as_millis() as u64);
    let help = "Milliseconds during which a request was waiting for request memory";
    page.gauge("kafka_server_socket_server_metrics_memorypooldepletedtimetotal", help, dry).await?;
    let idled = broker.network.registry.closed_idle_count();
    let help = "Connections closed because they were idle";
    page.gauge("kafka_network_socketserver_expiredconnectionskilledcount", help, idled).await?;
    // One pool of threads does the work of Kafka's network and request threads.
    let idle = metrics.idle_thousandths.load(Ordering::Relaxed) as f64 / 1000.0;
    let help = "Recent fraction of time that the worker threads were idle";
    page.gauge("kafka_network_socketserver_networkprocessoravgidle_percent", help, idle).await?;
    page.gauge("kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent", help, idle).await?;
    page.gauge("kafka_network_socketserver_networkprocessoravgidlepercent", help, idle).await?;
    let name = "kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent_oneminuterate";
    let idle = metrics.idle_minute_millionths.load(Ordering::Relaxed) as f64 / 1e6;
    page.gauge(name, "Idle share of the runtime's threads, averaged over a minute", idle).await?;
    let waiting: usize = broker.memory.budgets.root.report(0).iter().map(|report| report.waiters).sum();
    let help = "Requests waiting for memory";
    page.gauge("kafka_network_requestchannel_requestqueuesize", help, waiting).await?;
    let counts = broker.network.registry.count_by_listener(broker.network.listeners.len());
    let name = "kafka_server_socket_server_metrics_connection_count";
    page.family(name, "Open connections", Kind::Gauge).await?;
    for (listener, count) in broker.network.listeners.iter().zip(counts) {
        page.value(&[("listener", &listener.name)], count).await?;
    }
    let name = "kafka_server_socket_server_metrics_connection_creation";
    page.counter(name, "Connections accepted", metrics.connections_accepted.get()).await?;
    for name in ["purgatorysize", "numdelayedoperations"] {
        let name = format!("kafka_server_delayedoperationpurgatory_{name}");
        page.family(&name, "Requests waiting for records, replicas or group members", Kind::Gauge).await?;
        let fetches = metrics.waiting_fetches.sum(|it| it.load(Ordering::Relaxed));
        page.value(&[("delayedOperation", "Fetch")], fetches).await?;
        page.value(&[("delayedOperation", "Produce")], metrics.replication.waiting_produces.count()).await?;
        page.value(&[("delayedOperation", "DeleteRecords")], metrics.replication.waiting_deletes.count())
            .await?;
        page.value(&[("delayedOperation", "Rebalance")], broker.coordinators.groups.waiting_count()).await?;
    }
    let name = "kafka_server_delayedfetchmetrics_expires";
    page.family(name, "Delayed fetches that expired", Kind::Counter).await?;
    page.value(&[("fetcherType", "consumer")], metrics.expired_fetches.get()).await?;
    page.value(&[("fetcherType", "follower")], metrics.replication.expired_follower_fetches.get()).await?;
    let clients = broker.replicas.fetch_sessions.stats();
    let followers = broker.role.member().map(|it| it.leaders.sessions.stats()).unwrap_or_default();
    let sessions = clients.sessions + followers.sessions;
    let partitions = clients.partitions + followers.partitions;
    let evictions = clients.evictions + followers.evictions;
    let prefix = "kafka_server_fetchsessioncache_";
    page.gauge(&format!("{prefix}numincrementalfetchsessions"), "Fetch sessions", sessions).await?;
    let help = "Partitions in all fetch sessions";
    page.gauge(&format!("{prefix}numincrementalfetchpartitionscached"), help, partitions).await?;
    let help = "Fetch sessions evicted";
    page.meter(&format!("{prefix}incrementalfetchsessionevictions"), help, evictions).await
}

async fn groups(page: &mut Page, broker: &Broker) -> Written {
    const MANAGER: &str = "kafka_coordinator_group_groupmetadatamanager_";
    const COORDINATOR: &str = "kafka_server_group_coordinator_metrics_";
    let usage = broker.coordinators.groups.usage();
    page.gauge(&format!("{MANAGER}numgroups"), "Groups", usage.groups()).await?;
    page.gauge(&format!("{MANAGER}numoffsets"), "Committed offsets", usage.offsets()).await?;
    let states = [
        (GroupState::PreparingRebalance, "preparingrebalance"),
        (GroupState::CompletingRebalance, "completingrebalance"),
        (GroupState::Stable, "stable"),
        (GroupState::Empty, "empty"),
        (GroupState::Dead, "dead"),
    ];
    let mut counts = [0_u64; 5];
    let mut totals = [0_u64; 4];
    let mut consumer_counts = [0_usize; ConsumerGroupState::ALL.len()];
    let mut consumer_rebalances = 0;
    let mut typed_counts = [("share", 0_usize), ("streams", 0)];
    broker.coordinators.groups.for_each_shard(|shard| {
        shard.consumer_groups().for_each(|group| consumer_counts[group.state() as usize] += 1);
        consumer_rebalances += shard.consumer_rebalances();
        for (protocol, count) in &mut typed_counts {
            *count += shard.typed_groups().filter(|group| group.group_type() == *protocol).count();
        }
        let stats = shard.stats();
        for (count, (state, _)) in counts.iter_mut().zip(&states) {
            *count += stats.groups.get(state).copied().unwrap_or(0) as u64;
        }
        let more = [
            stats.offset_commits,
            stats.offset_expirations,
            stats.offset_deletions,
            stats.completed_rebalances,
        ];
        totals.iter_mut().zip(more).for_each(|(total, more)| *total += more);
    });
    for ((_, name), count) in states.iter().zip(counts) {
        page.gauge(&format!("{MANAGER}numgroups{name}"), "Groups in this state", count).await?;
    }
    page.family(&format!("{COORDINATOR}classic_group_count"), "Groups by state", Kind::Gauge).await?;
    for ((state, _), count) in states.iter().zip(counts) {
        page.value(&[("state", state.as_str())], count).await?;
    }
    page.family(&format!("{COORDINATOR}group_count"), "Groups by protocol", Kind::Gauge).await?;
    page.value(&[("protocol", "classic")], counts.iter().sum::<u64>()).await?;
    page.value(&[("protocol", "consumer")], consumer_counts.iter().sum::<usize>()).await?;
    for (protocol, count) in typed_counts {
        page.value(&[("protocol", protocol)], count).await?;
    }
    page.gauge("weir_share_sessions", "Open share sessions", broker.replicas.share_sessions.count()).await?;
    page.gauge("weir_share_partitions", "Share partitions in use", broker.replicas.share_leaders.count())
        .await?;
    page.family(&format!("{COORDINATOR}consumer_group_count"), "Consumer groups by state", Kind::Gauge)
        .await?;
    for state in ConsumerGroupState::ALL {
        page.value(&[("state", state.as_str())], consumer_counts[*state as usize]).await?;
    }
    let name = format!("{COORDINATOR}consumer_group_rebalance_count");
    page.gauge(&name, "Target assignments of consumer groups", consumer_rebalances).await?;
    page.family(&format!("{COORDINATOR}num_partitions"), "Partitions of the offsets topic", Kind::Gauge)
        .await?;
    for (state, count) in broker.coordinators.groups.partitions_by_state().labelled() {
        page.value(&[("state", state)], count).await?;
    }
    let names = [
        ("offset_commit_count", "Offsets committed"),
        ("offset_expiration_count", "Offsets expired"),
        ("offset_deletion_count", "Offsets deleted by request or with their topic"),
        ("group_completed_rebalance_count", "Rebalances completed"),
    ];
    for ((name, help), total) in names.into_iter().zip(totals) {
        page.gauge(&format!("{COORDINATOR}{name}"), help, total).await?;
    }
    Ok(())
}

async fn logs(page: &mut Page, broker: &Arc<Broker>) -> Written {
    let offline = broker.replicas.logs.dirs().iter().filter(|dir| !dir.is_online()).count();
    page.gauge("kafka_log_logmanager_offlinelogdirectorycount", "Log directories that are offline", offline)
        .await?;
    let name = "kafka_log_logmanager_logdirectoryoffline";
    page.family(name, "1 if the log directory is offline", Kind::Gauge).await?;
    for dir in broker.replicas.logs.dirs() {
        let path = dir.path().display().to_string();
        page.value(&[("logDirectory", &path)], u8::from(!dir.is_online())).await?;
    }
    let cordoned = broker.replicas.logs.dirs().iter().filter(|dir| dir.is_cordoned()).count();
    page.gauge(
        "kafka_log_logmanager_cordonedlogdirectorycount",
        "Log directories that are cordoned",
        cordoned,
    )
    .await?;
    let name = "kafka_log_logmanager_logdirectorycordoned";
    page.family(name, "1 if the log directory is cordoned", Kind::Gauge).await?;
    for dir in broker.replicas.logs.dirs() {
        let path = dir.path().display().to_string();
        page.value(&[("logDirectory", &path)], u8::from(dir.is_cordoned())).await?;
    }
    let (flushes, _) = broker.replicas.logs.counters().flush_times.read();
    let name = "kafka_log_logflushstats_logflushrateandtimems";
    page.family(name, "Milliseconds spent flushing logs since startup", Kind::Gauge).await?;
    for (label, quantile) in QUANTILES {
        let took_ms = quantile_ms(&flushes, FlushTimes::bucket_us, quantile);
        page.value(&[("quantile", label)], took_ms).await?;
    }
    page.gauge(&format!("{name}_count"), "Log flushes", flushes.iter().sum::<u64>()).await?;
    let families: [(&str, &str, OfPartition); 4] = [
        ("kafka_log_log_size", "Size of the partition's log in bytes", |p| p.size_bytes()),
        ("kafka_log_log_numlogsegments", "Segments in the partition's log", |p| p.segment_count() as u64),
        ("kafka_log_log_logstartoffset", "Log start offset of the partition", |p| {
            p.log_start_offset().get().max(0) as u64
        }),
        ("kafka_log_log_logendoffset", "Log end offset of the partition", |p| {
            p.log_end_offset().get().max(0) as u64
        }),
    ];
    for family in families {
        by_partition(page, broker, family).await?;
    }
    let left_out = broker.replicas.topics.partition_count().saturating_sub(page.max_named);
    let help = "Partitions omitted from per-partition metrics because of max.metric.partitions";
    page.gauge("weir_metrics_partitions_left_out", help, left_out).await
}
