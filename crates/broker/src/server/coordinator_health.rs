//! Watches the coordinators: reports those that are stuck, and state that would not fit after a failover.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_metadata::properties::keys;

use super::coordinator_sizes::Recorder;
use crate::broker::Broker;
use crate::coordinators::failover::Forecast;
use crate::runtime::{delaying_interval, now_ms};
use crate::telemetry::advice::SET_BUDGET;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How much of each check interval may be spent reading the coordinator partitions that this broker follows.
const READ_FOR: Duration = Duration::from_millis(100);
const MIB: f64 = (1 << 20) as f64;

/// Monitors the health of the coordinator shards until the task is aborted.
pub(super) async fn watch_shards(broker: Arc<Broker>) {
    let mut timer = delaying_interval(CHECK_EVERY);
    loop {
        timer.tick().await;
        report(&broker, "group_coordinator", broker.coordinators.groups.stuck());
        report(&broker, "transaction_coordinator", broker.coordinators.transactions.stuck());
        report(&broker, "share_coordinator", broker.coordinators.share_states.stuck());
    }
}

/// Records the size of the coordinator state, and checks whether what a cluster member would inherit in a failover fits in
/// memory. Runs until the task is aborted.
pub(super) async fn watch_sizes(broker: Arc<Broker>) {
    let mut recorder = Recorder::default();
    let (mut timer, mut forecast) = (delaying_interval(CHECK_EVERY), Forecast::default());
    loop {
        timer.tick().await;
        if broker.role.is_member() {
            forecast.follow(&broker.replicas.topics, &broker.memory.budgets.failover);
        }
        recorder.update(&broker, &forecast).await;
        if forecast.is_behind() {
            let budget = broker.memory.budgets.receive.clone();
            let reading = tokio::task::spawn_blocking(move || {
                forecast.read(&budget, Instant::now() + READ_FOR);
                forecast
            });
            forecast = reading.await.unwrap_or_default();
        }
        report(
            &broker,
            "coordinator_failover",
            failover_shortage(&broker, &forecast).or_else(|| forecast.gap()),
        );
    }
}

fn failover_shortage(broker: &Broker, forecast: &Forecast) -> Option<String> {
    let max_timeout_ms = broker.config.load().get(keys::TRANSACTION_MAX_TIMEOUT_MS);
    let (leader, inherited) = forecast.largest_inheritance(
        &broker.image(),
        broker.node.id,
        now_ms() - i64::from(max_timeout_ms),
    )?;
    let own = (broker.coordinators.groups.usage().bytes() + broker.coordinators.transactions.usage().bytes())
        as u64;
    let state = own.saturating_sub(broker.coordinators.transactions.evictable_bytes()) + inherited;
    // Add a margin to the estimated coordinator state, which lets members join and covers the error of the estimate.
    let (needed, capacity) = (state + state / 8, broker.memory.budgets.coordinator_capacity_bytes());
    (inherited > 0 && needed > capacity).then(|| {
        format!(
            "if broker {leader} stops, this broker could not hold the groups and transactions that it would inherit: \
             they need about {:.1} MiB with its own, and {:.1} MiB are available; raise memory.budget.bytes{SET_BUDGET}, which \
             needs no restart",
            needed as f64 / MIB,
            capacity as f64 / MIB
        )
    })
}

/// Logs a problem when it begins and when it ends.
fn report(broker: &Broker, kind: &'static str, reason: Option<String>) {
    let problems = &broker.telemetry.problems;
    match reason {
        Some(reason) if problems.set(kind, &reason) => tracing::warn!(problem = kind, "{reason}"),
        None if problems.clear(kind) => tracing::info!(problem = kind, "the problem has ended"),
        _ => {}
    }
}
