//! Keeps the bounds of the producers whose retries must be refused across a restart, because snapshots lack their entries.
//!
//! The file has three big-endian numbers. It exists only once such an entry was dropped, and matters for ten minutes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::broker::Broker;
use crate::runtime::now_ms;

const FILE_NAME: &str = "weir-forgotten-producers";
const STORE_EVERY: Duration = Duration::from_millis(500);

fn path(broker: &Broker) -> PathBuf {
    broker.metadata.log.log_dir().path().join(FILE_NAME)
}

pub(super) fn restore(broker: &Broker) {
    let stored =
        broker.metadata.log.log_dir().disk().read_small(&path(broker), 24).ok().flatten().unwrap_or_default();
    if let (&[a, b, c], []) = stored.as_chunks() {
        broker
            .replicas
            .logs
            .shared()
            .producer_ids
            .restore_forgotten([a, b, c].map(i64::from_be_bytes), now_ms());
    }
}

/// Writes the current bounds, if there are any. Blocks for a sync.
pub(super) fn store(broker: &Broker) {
    let dir = broker.metadata.log.log_dir();
    if let Some(bounds) = broker.replicas.logs.shared().producer_ids.forgotten(now_ms())
        && dir.is_online()
        && !dir.is_hung()
        && let Err(error) =
            dir.disk().replace(&path(broker), bounds.map(i64::to_be_bytes).as_flattened(), true)
    {
        broker.telemetry.problems.set_for(
            "forgotten_producers",
            format_args!("cannot write {FILE_NAME}: {error}"),
            60 * STORE_EVERY,
        );
    }
}

/// Stores the bounds whenever they have changed, until the task is aborted.
pub(super) async fn keep(broker: Arc<Broker>) {
    let mut stored = None;
    loop {
        let bounds = broker.replicas.logs.shared().producer_ids.forgotten(now_ms());
        if std::mem::replace(&mut stored, bounds) != bounds {
            let broker = Arc::clone(&broker);
            let _stored = tokio::task::spawn_blocking(move || {
                let is_stopping = broker.lifecycle.is_stopping.read();
                (!*is_stopping).then(|| store(&broker))
            })
            .await;
        }
        tokio::time::sleep(STORE_EVERY).await;
    }
}
