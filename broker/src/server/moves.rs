//! Moves replicas between log directories, one at a time, on a thread that exists only while there is one to move.
//!
//! A move copies files, not records. It then closes the log, copies the rest and reopens the partition.
//! `manager/moving` in the storage crate has the order of the renames.

use std::sync::Arc;
use std::time::Duration;

use weir_budget::Holder;
use weir_storage::{MoveError, MovingLog, PlannedMove};

use crate::broker::Broker;
use crate::plan::THREAD_BYTES;
use crate::replica::quota::Quota;
use crate::runtime::now_ms;

const RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const POLL_EVERY: Duration = Duration::from_millis(500);
const THROTTLE_STEP: Duration = Duration::from_millis(20);

pub(super) async fn run(broker: Arc<Broker>) {
    let quota = Arc::new(Quota::default());
    while broker.replicas.logs.partition_dirs().count() > 1 {
        tokio::time::sleep(POLL_EVERY).await;
        let lease =
            |_| broker.memory.budgets.partitions.try_lease(THREAD_BYTES, Holder::new("log mover", 0)).ok();
        let Some(stack) = next(&broker).and_then(lease) else { continue };
        let (own, quota, runtime) =
            (Arc::clone(&broker), Arc::clone(&quota), tokio::runtime::Handle::current());
        let (done, finished) = tokio::sync::oneshot::channel();
        let spawned = std::thread::Builder::new().name("weir-mover".to_owned()).spawn(move || {
            let _held = (stack, runtime.enter());
            while let Some(planned) = next(&own).filter(|_| !is_stopping(&own)) {
                move_one(&own, &planned, &quota);
            }
            // Sending the result of the replica move may fail, because during shutdown nobody waits for it.
            let _ = done.send(());
        });
        match spawned {
            Ok(_) => assert!(finished.await.is_ok(), "the log mover panicked"),
            Err(error) => tracing::warn!("cannot start the log mover's thread; will retry: {error}"),
        }
    }
}

fn is_stopping(broker: &Broker) -> bool {
    *broker.lifecycle.is_stopping.read()
}

/// The next move that can start. A move waits until the metadata names the replica's present directory, because startup
/// uses that to choose between two copies.
fn next(broker: &Broker) -> Option<Arc<PlannedMove>> {
    broker.replicas.logs.next_move(|it| {
        !it.log().log_dir().is_online() || broker.recorded_directory(it.log()) == it.log().log_dir().id()
    })
}

fn move_one(broker: &Broker, planned: &Arc<PlannedMove>, quota: &Quota) {
    let partition = planned.log().topic_partition();
    let (from, to) = (planned.log().log_dir().path().display(), planned.target().path().display());
    tracing::info!(%partition, %from, %to, "moving a replica to another log directory");
    let outcome = match copy(broker, planned, quota) {
        Ok(copied) => switch(broker, planned, copied),
        Err(_) if planned.is_over() => Err(MoveError::Cancelled),
        Err(error) => Err(error),
    };
    match outcome {
        Ok(()) => tracing::info!(%partition, %from, %to, "moved a replica"),
        // The next startup resumes the replica's move between log directories.
        Err(_) if is_stopping(broker) => return,
        Err(MoveError::Cancelled) => tracing::info!(%partition, %to, "the move of a replica was cancelled"),
        Err(error) => tracing::error!(%partition, %from, %to, "cannot move a replica: {error}"),
    }
    broker.replicas.logs.cancel_move(planned);
    while let Some(log) = broker.replicas.logs.get(partition)
        && broker.recorded_directory(&log) != log.log_dir().id()
    {
        if is_stopping(broker) || !log.log_dir().is_online() {
            return;
        }
        std::thread::sleep(THROTTLE_STEP);
    }
    if planned.target().is_online() && !planned.log().log_dir().is_hung() {
        planned.confirm();
    }
}

fn copy<'a>(
    broker: &'a Broker,
    planned: &Arc<PlannedMove>,
    quota: &Quota,
) -> Result<MovingLog<'a>, MoveError> {
    let pace = |bytes| loop {
        let rate = broker.config.load().dynamic_value(RATE).and_then(|it| it.trim().parse().ok());
        quota.set_rate(rate.unwrap_or(i64::MAX));
        if is_stopping(broker) || planned.is_over() {
            return false;
        } else if quota.try_take(bytes) {
            return true;
        }
        std::thread::sleep(THROTTLE_STEP);
    };
    let lease = broker.memory.budgets.partitions.empty_lease(Holder::new("log mover", 0));
    let mut moving = broker.replicas.logs.begin_move(Arc::clone(planned), lease)?;
    moving.catch_up(now_ms, pace)?;
    Ok(moving)
}

fn switch(broker: &Broker, planned: &PlannedMove, copied: MovingLog<'_>) -> Result<(), MoveError> {
    // Shutdown waits until the lock on `is_stopping` is released.
    let is_stopping = broker.lifecycle.is_stopping.read();
    if *is_stopping || planned.is_over() {
        return Err(MoveError::Cancelled);
    }
    broker.reopen_partition(planned.log(), || copied.switch(now_ms())).unwrap_or(Err(MoveError::Cancelled))
}
