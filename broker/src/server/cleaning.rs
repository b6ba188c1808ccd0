//! Runs the log cleaner on a thread of its own, so that it never delays flushes or retention.
//!
//! The thread exists only while the cleaner looks for work or cleans, and its stack is leased like the rest of its memory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_budget::Holder;
use weir_metadata::properties::keys;

use crate::broker::Broker;
use crate::plan::THREAD_BYTES;
use crate::replica::cleaner::{CleanerContext, is_enabled};

const POLL_EVERY: Duration = Duration::from_millis(100);

pub(super) async fn run(broker: Arc<Broker>) {
    let mut idle_since = Instant::now();
    loop {
        let backoff =
            Duration::from_millis(broker.config.load().get(keys::LOG_CLEANER_BACKOFF_MS).max(0) as u64);
        // Sleep in short steps, so that a change of the log cleaner's backoff applies soon.
        tokio::time::sleep(backoff.saturating_sub(idle_since.elapsed()).clamp(POLL_EVERY, 10 * POLL_EVERY))
            .await;
        if idle_since.elapsed() < backoff || !is_enabled(&broker.config.load()) {
            continue;
        }
        let Ok(stack) = broker.memory.budgets.cleaner.try_lease(THREAD_BYTES, Holder::new("thread", 0))
        else {
            continue;
        };
        let (own, (done, finished)) = (Arc::clone(&broker), tokio::sync::oneshot::channel());
        let spawned = std::thread::Builder::new().name("weir-cleaner".to_string()).spawn(move || {
            let _stack = stack;
            let memory = &own.memory.budgets.cleaner;
            own.replicas.cleaner.run(&CleanerContext {
                logs: &own.replicas.logs,
                topics: &own.replicas.topics,
                config: &own.config,
                memory,
            });
            let _ = done.send(());
        });
        match spawned {
            Ok(_) => {
                if finished.await.is_err() {
                    return broker.lifecycle.failure.note("the log cleaner");
                }
            }
            Err(error) => tracing::warn!("cannot start the log cleaner's thread; will retry: {error}"),
        }
        idle_since = Instant::now();
    }
}
