//! Gives `weir backup` the state of one instant, as hard links in each log directory.

use std::error::Error;
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_budget::Holder;
use weir_storage::LogManager;
use weir_storage::capture::{Capture, STAGING_DIR};

use super::{OUTCOME, SETTINGS_FILES, at, request_path};
use crate::broker::Broker;
use crate::telemetry::advice::SET_BUDGET;

const POLL_EVERY: Duration = Duration::from_millis(250);

/// Serves the requests for a backup until the task is aborted.
pub(in crate::server) async fn serve(broker: Arc<Broker>) {
    let path = request_path(&broker.node.static_config);
    let request = File::open(&path)
        .inspect_err(|error| tracing::error!("backups will fail: {}: {error}", path.display()));
    let is_requested = || {
        let tried = request.as_ref().map(|file| file.try_lock_shared().map(|()| file.unlock()));
        matches!(tried, Ok(Err(TryLockError::WouldBlock)))
    };
    // The links keep the segments that retention deletes meanwhile, which must not stop the producers.
    let is_disk_full = || broker.replicas.logs.dirs().iter().any(|dir| dir.is_nearly_full());
    loop {
        wait_until(is_requested).await;
        if !blocking(&broker, stage).await {
            // Without an outcome, only the absence of the links ends the command's wait.
            blocking(&broker, |broker| remove(&broker.replicas.logs)).await;
        }
        wait_until(|| !is_requested() || is_disk_full()).await;
        if is_requested() {
            tracing::warn!("ending a backup, because a disk is nearly full");
        }
        blocking(&broker, |broker| remove(&broker.replicas.logs)).await;
        wait_until(|| !is_requested() || !is_disk_full()).await;
    }
}

async fn wait_until(holds: impl Fn() -> bool) {
    loop {
        tokio::time::sleep(POLL_EVERY).await;
        if holds() {
            return;
        }
    }
}

/// Returns whether `work` has succeeded.
async fn blocking(broker: &Arc<Broker>, work: fn(&Broker) -> io::Result<()>) -> bool {
    let broker = Arc::clone(broker);
    let done = tokio::task::spawn_blocking(move || {
        let is_stopping = broker.lifecycle.is_stopping.read();
        if *is_stopping { Ok(()) } else { work(&broker) }
    });
    let done = done.await.unwrap_or_else(|error| Err(error.into()));
    done.inspect_err(|error| tracing::error!("cannot serve a backup: {error}")).is_ok()
}

/// Removes the links. Every outcome goes first, so that a command that is still copying learns of it.
pub(in crate::server) fn remove(logs: &LogManager) -> io::Result<()> {
    let online =
        || logs.dirs().iter().filter(|it| it.is_online()).map(|it| (it.disk(), it.path().join(STAGING_DIR)));
    let existing = || online().filter(|(_, staging)| staging.exists());
    existing()
        .try_for_each(|(disk, staging)| disk.remove_file(&staging.join(OUTCOME)).map_err(at(&staging)))?;
    existing().try_for_each(|(disk, staging)| disk.remove_dir_all(&staging).map_err(at(&staging)))
}

fn stage(broker: &Broker) -> io::Result<()> {
    let (dir, began) = (broker.metadata.log.log_dir(), Instant::now());
    let staging: PathBuf = dir.path().join(STAGING_DIR);
    remove(&broker.replicas.logs)?;
    // The command takes the existence of this directory as a sign that the instant may be past.
    dir.disk().create_dir(&staging).map_err(at(&staging))?;
    let failure = link(broker).err().map(|error| error.to_string());
    match &failure {
        Some(reason) => tracing::warn!("cannot make a backup: {reason}"),
        None => {
            tracing::info!(milliseconds = began.elapsed().as_millis() as u64, "fixed the state for a backup")
        }
    }
    dir.disk()
        .replace(&staging.join(OUTCOME), failure.unwrap_or_default().as_bytes(), false)
        .map_err(at(&staging))
}

fn link(broker: &Broker) -> Result<(), Box<dyn Error>> {
    let (logs, metadata_log) = (&broker.replicas.logs, &broker.metadata.log);
    for dir in logs.dirs() {
        if !dir.is_online() || dir.is_hung() || dir.is_nearly_full() {
            return Err(format!("{} is offline, hung or nearly full", dir.path().display()).into());
        }
        let staging = dir.path().join(STAGING_DIR);
        dir.disk().create_dir_all(&staging).map_err(at(&staging))?;
    }
    // Under this lock no log is created, deleted or moved, and the controller writes no snapshot of a later state.
    let turn = broker.metadata.apply_lock.lock_after(|_| true);
    if let count @ 1.. = broker.replicas.topics.offline_count() {
        return Err(format!("{count} partitions are offline; /health and the server's log say why").into());
    }
    let bytes = (logs.log_count() + 1) * Capture::LOG_BYTES;
    let lease = broker.memory.budgets.receive.try_lease(bytes as u64, Holder::new("backup", 0));
    let _lease =
        lease.map_err(|error| format!("{error}; try again, or raise memory.budget.bytes{SET_BUDGET}"))?;
    let capture = Capture::begin(logs.shared(), [logs.logs(), vec![Arc::clone(metadata_log)]].concat());
    capture.link(metadata_log);
    drop(turn);
    capture.finish(logs.dirs())?;
    for (dir, name) in logs.dirs().iter().flat_map(|dir| SETTINGS_FILES.map(|name| (dir, name))) {
        let source = dir.path().join(name);
        match dir.disk().hard_link(&source, &dir.path().join(STAGING_DIR).join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            linked => linked.map_err(at(&source))?,
        }
    }
    Ok(())
}
