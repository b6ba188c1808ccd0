//! The broker's periodic tasks.
//!
//! Short tasks run on the runtime's timer. `log_maintenance` has those that call a disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tokio::time::interval;
use weir_metadata::properties::keys;

use super::{coordinator_health, directory_failure, fetchers, log_maintenance, pressure, socket_queues};
use crate::broker::{Broker, MemberRole, Role};
use crate::cluster::alter_partition::IsrUpdates;
use crate::http::process::process_memory;
use crate::net::Holding;
use crate::runtime::delaying_interval;

/// How often idle and stalled connections are looked for.
const REAP_EVERY: Duration = Duration::from_millis(250);
const RECLAIM_EVERY: Duration = Duration::from_millis(500);
/// How often unused pooled buffers are freed.
const TRIM_EVERY: Duration = Duration::from_secs(5);
/// The length of one interval over which request times are measured. Their quantiles cover the last one to two intervals.
const METRICS_WINDOW: Duration = Duration::from_secs(60);

/// Starts all periodic tasks. Each runs until it is aborted.
pub(crate) fn start(broker: &Arc<Broker>) -> Vec<JoinHandle<()>> {
    let failure = &broker.lifecycle.failure;
    let mut tasks = vec![
        failure.watch("the connection reaper", reap(Arc::clone(broker))),
        failure.watch("memory reclamation", reclaim(Arc::clone(broker))),
        failure.watch("memory reclamation", super::forgotten_producers::keep(Arc::clone(broker))),
        failure.watch("the socket monitor", socket_queues::run(Arc::clone(broker))),
        failure.watch("memory trimming", trim(Arc::clone(broker))),
        failure.watch("the metrics timer", rotate_metric_windows(Arc::clone(broker))),
        failure.watch("the config providers", super::broker_configs::run(Arc::clone(broker))),
        failure.watch("the log cleaner", super::cleaning::run(Arc::clone(broker))),
        failure.watch("the log mover", super::moves::run(Arc::clone(broker))),
        failure.watch("log maintenance", log_maintenance::maintain_logs(Arc::clone(broker))),
        failure.watch("log maintenance", log_maintenance::maintain_directories(Arc::clone(broker))),
        failure.watch("the log flusher", log_maintenance::flush_logs(Arc::clone(broker))),
        failure.watch("group loading", Arc::clone(&broker.coordinators.groups).load_all()),
        failure.watch("the group coordinator timer", tick_groups(Arc::clone(broker))),
        failure.watch("transaction loading", Arc::clone(&broker.coordinators.transactions).load_all()),
        failure.watch("the transaction coordinator", run_transactions(Arc::clone(broker))),
        failure.watch("share state loading", Arc::clone(&broker.coordinators.share_states).load_all()),
        failure.watch("the share group timers", crate::share::run(Arc::clone(broker))),
        failure.watch("coordinator reclamation", pressure::reclaim_coordinator_state(Arc::clone(broker))),
        failure.watch("the coordinator monitor", coordinator_health::watch_shards(Arc::clone(broker))),
        failure.watch("the coordinator monitor", coordinator_health::watch_sizes(Arc::clone(broker))),
    ];
    match &broker.role {
        Role::Member(member) => tasks.extend(start_for_member(broker, member)),
        Role::Standalone(_) => {
            tasks.push(failure.watch("backups", super::backup::staging::serve(Arc::clone(broker))))
        }
    }
    if let Role::Standalone(role) = &broker.role
        && broker.security.token_key.is_some()
    {
        let interval_ms =
            broker.node.static_config.get(keys::DELEGATION_TOKEN_EXPIRY_CHECK_INTERVAL_MS).unsigned_abs();
        let removal = crate::security::tokens::remove_expired(
            role.controller.clone(),
            Duration::from_millis(interval_ms),
        );
        tasks.push(failure.watch("delegation token expiry", removal));
    }
    tasks
}

fn start_for_member(broker: &Arc<Broker>, member: &Arc<MemberRole>) -> [JoinHandle<()>; 4] {
    let (failure, cluster) = (&broker.lifecycle.failure, Arc::clone(&member.cluster));
    [
        failure.watch("the replica fetchers", fetchers::run(Arc::clone(broker), Arc::clone(member))),
        failure.watch("the log directory monitor", directory_failure::run(Arc::clone(broker), cluster)),
        failure.watch(
            "the disk space monitor",
            super::full_directory::run(Arc::clone(broker), Arc::clone(member)),
        ),
        failure.watch("the ISR updates", update_isrs(Arc::clone(broker), Arc::clone(member))),
    ]
}

async fn reap(broker: Arc<Broker>) {
    let mut timer = delaying_interval(REAP_EVERY);
    loop {
        timer.tick().await;
        let config = broker.config.load();
        let millis = |value: i64| Duration::from_millis(value.max(0) as u64);
        // A negative idle time means never, as in Kafka.
        let max_idle = match config.get(keys::CONNECTIONS_MAX_IDLE_MS) {
            negative if negative < 0 => Duration::MAX,
            value => millis(value),
        };
        let stall = millis(config.get(keys::RECEIVE_STALL_TIMEOUT_MS));
        let mut contended = Holding::contended(&broker.memory.budgets);
        let anonymous_bytes = process_memory().unwrap_or_default().anonymous;
        report_children(&broker);
        broker.telemetry.sample(broker.node.started.elapsed(), anonymous_bytes, !contended.is_empty());
        contended.extend(
            broker.replicas.appender.spool_space.has_waiters().then_some((Holding::Spool, "the spool")),
        );
        contended.extend(
            broker.memory.budgets.replication.is_contended().then_some((Holding::Replication, "replication")),
        );
        let cache_is_full =
            broker.replicas.remote.as_ref().is_some_and(|it| it.reads.segments.cache().is_contended());
        contended.extend(cache_is_full.then_some((Holding::RemoteCache, "the remote cache")));
        broker.network.registry.reap(&broker.telemetry, &contended, max_idle, stall);
        if let Some(tls) = &broker.security.tls {
            // A record that waits for a CPU or a disk will be read. One that waits for memory might never be.
            let waits_for_disk = broker.replicas.disks.all().iter().any(|disk| disk.waiting() > 0);
            tls.close_stalled(&broker.network.registry, &broker.telemetry, stall, |it| {
                it.is_ready_to_read() || waits_for_disk && it.has_unread_requests()
            });
        }
    }
}

fn report_children(broker: &Broker) {
    for child in broker.children() {
        let (problems, kind) = (&broker.telemetry.problems, child.launch().program.id());
        match child.health().problem {
            Some(reason) => problems.set(kind, reason),
            None => problems.clear(kind),
        };
    }
}

async fn reclaim(broker: Arc<Broker>) {
    loop {
        tokio::time::sleep(RECLAIM_EVERY).await;
        pressure::reclaim_idle_state(&broker);
    }
}

async fn trim(broker: Arc<Broker>) {
    let mut timer = interval(TRIM_EVERY);
    let (mut since, mut before, mut minute_average) = (Instant::now(), workers_busy_time(), 1.0);
    loop {
        timer.tick().await;
        broker.memory.chunk_pool.trim();
        broker.replicas.appender.scratches.trim();
        broker.replicas.appender.tails.trim();
        broker.replicas.appender.retry_order.expire(crate::runtime::now_ms());
        broker.memory.window_pool.trim();
        broker.security.quotas.expire();
        broker.replicas.fetch_sessions.unsubscribe_idle(Instant::now());
        let (passed, now) = (since.elapsed(), workers_busy_time());
        let threads = broker.layout().thread_plan.cores;
        let most = passed.as_micros().max(1) as u64 * threads.max(1) as u64;
        let idle = most.saturating_sub(now.saturating_sub(before).as_micros() as u64);
        broker.telemetry.metrics.idle_thousandths.store(idle * 1000 / most, Ordering::Relaxed);
        minute_average +=
            (idle as f64 / most as f64 - minute_average) * (1.0 - (-passed.as_secs_f64() / 60.0).exp());
        broker
            .telemetry
            .metrics
            .idle_minute_millionths
            .store((minute_average * 1e6) as u64, Ordering::Relaxed);
        (since, before) = (Instant::now(), now);
    }
}

/// The total time for which the runtime's workers have been busy.
fn workers_busy_time() -> Duration {
    let metrics = tokio::runtime::Handle::current().metrics();
    (0..metrics.num_workers()).map(|worker| metrics.worker_total_busy_duration(worker)).sum()
}

async fn rotate_metric_windows(broker: Arc<Broker>) {
    let mut timer = interval(METRICS_WINDOW);
    timer.tick().await;
    loop {
        timer.tick().await;
        let (metrics, now) = (&broker.telemetry.metrics, Instant::now());
        metrics.apis.turn_window();
        metrics.controller.turn(now);
        metrics.replication.turn(now);
        broker.network.registry.turn(now);
        if let Role::Member(member) = &broker.role {
            member.cluster.fetched_records.turn(now);
        }
        if let Some(remote) = &broker.replicas.remote {
            remote.reads.counters.fetch_times.turn();
            remote.reads.counters.copy_bytes.turn(now);
        }
    }
}

async fn update_isrs(broker: Arc<Broker>, role: Arc<MemberRole>) {
    let MemberRole { cluster: member, leaders, .. } = &*role;
    let updates = IsrUpdates {
        node_id: broker.node.id,
        member,
        leaders,
        backpressure: &broker.replicas.appender.backpressure,
        topics: &broker.replicas.topics,
        image: &broker.metadata.image,
        telemetry: &broker.telemetry,
        budget: &broker.memory.budgets.controller,
    };
    updates.run().await;
}

async fn run_transactions(broker: Arc<Broker>) {
    tokio::join!(broker.coordinators.transactions.tick(), broker.coordinators.transactions.deliver_all());
}

async fn tick_groups(broker: Arc<Broker>) {
    broker.coordinators.groups.tick().await;
}
