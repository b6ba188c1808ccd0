//! Runs the log cleaner on threads of its own, so that it never delays flushes or retention.
//!
//! A thread exists only while it looks for work or cleans, and its stack is leased like the rest of its memory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use weir_budget::Holder;
use weir_metadata::properties::keys;

use crate::broker::Broker;
use crate::plan::{THREAD_BYTES, Work};
use crate::replica::cleaner::{CleanerContext, is_enabled};
use crate::replica::log_set::LogSet;
use crate::runtime::task::on_own_thread;

const POLL_EVERY: Duration = Duration::from_millis(100);

pub(super) async fn run(broker: Arc<Broker>) {
    loop {
        let threads = thread_count(&broker);
        let sets = LogSet::divide(&broker.replicas.logs, threads);
        let mut cleaners = JoinSet::from_iter(sets.into_iter().map(|set| clean(Arc::clone(&broker), set)));
        // The logs are divided again only after all passes have ended, which one in a hung directory would not.
        while thread_count(&broker) == threads || broker.replicas.disks.hung_count() > 0 {
            let ended = tokio::time::timeout(10 * POLL_EVERY, cleaners.join_next()).await;
            assert!(ended.is_err(), "the log cleaner panicked");
        }
        broker.replicas.cleaner.suspend();
        cleaners.join_all().await;
        broker.replicas.cleaner.resume();
        tracing::info!(threads = thread_count(&broker), "changed the number of log cleaner threads");
    }
}

fn thread_count(broker: &Broker) -> usize {
    let (asked, plan) =
        (broker.config.load().get(keys::LOG_CLEANER_THREADS).max(0) as usize, broker.layout());
    asked.min(plan.concurrency.max_compactions).max(plan.concurrency.of(Work::Compactions))
}

async fn clean(broker: Arc<Broker>, set: LogSet) {
    let mut idle_since = Instant::now();
    while !broker.replicas.cleaner.is_suspended() {
        let backoff =
            Duration::from_millis(broker.config.load().get(keys::LOG_CLEANER_BACKOFF_MS).max(0) as u64);
        // Sleep in short steps, so that a change of the log cleaner's backoff applies soon.
        tokio::time::sleep(backoff.saturating_sub(idle_since.elapsed()).clamp(POLL_EVERY, 10 * POLL_EVERY))
            .await;
        if idle_since.elapsed() < backoff || !is_enabled(&broker.config.load()) {
            continue;
        }
        while let Some(has_progressed) = set.in_turn(|| round(&broker, &set)).await {
            if !has_progressed {
                idle_since = Instant::now();
                break;
            }
        }
    }
}

/// Runs the cleaner once, and returns whether it has made progress. `None` if there is no memory for its thread.
async fn round(broker: &Arc<Broker>, set: &LogSet) -> Option<bool> {
    let stack = broker.memory.budgets.cleaner.try_lease(THREAD_BYTES, Holder::new("thread", 0)).ok()?;
    let (own, set) = (Arc::clone(broker), set.clone());
    let work = move || {
        own.replicas.cleaner.run(&CleanerContext {
            logs: &own.replicas.logs,
            set: &set,
            topics: &own.replicas.topics,
            config: &own.config,
            memory: &own.memory.budgets.cleaner,
        })
    };
    match on_own_thread("weir-cleaner", stack, work).await {
        Ok(Some(has_progressed)) => return Some(has_progressed),
        Ok(None) => broker.lifecycle.failure.note("the log cleaner"),
        Err(error) => tracing::warn!("cannot start the log cleaner's thread; will retry: {error}"),
    }
    Some(false)
}
