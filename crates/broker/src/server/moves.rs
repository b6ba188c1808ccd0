//! Moves replicas between log directories, each on a thread that exists only for that move.
//!
//! A move copies files, not records. It then pauses the producers, closes the log, copies the rest and reopens the partition.
//! `manager/moving` in the storage crate has the order of the renames.
//!
//! The directories have equal shares of the plan's moves, as sources and as targets.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use weir_budget::{Holder, Lease};
use weir_storage::{MoveError, PlannedMove};

use crate::broker::Broker;
use crate::plan::{THREAD_BYTES, Work};
use crate::replica::append::pause::Pause;
use crate::replica::quota::Quota;
use crate::runtime::now_ms;
use crate::runtime::task::on_own_thread;

const RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const POLL_EVERY: Duration = Duration::from_millis(500);
const THROTTLE_STEP: Duration = Duration::from_millis(20);
/// The space that concurrent moves leave free in their target.
const SPARE_BYTES: u64 = 64 << 20;

/// What the threads of all moves share.
#[derive(Default)]
struct Movers {
    quota: Quota,
    /// The moves that have a thread, oldest first.
    running: Mutex<Vec<Arc<PlannedMove>>>,
}

impl Movers {
    fn older_than(&self, planned: &Arc<PlannedMove>) -> Vec<Arc<PlannedMove>> {
        self.running.lock().iter().take_while(|it| !Arc::ptr_eq(it, planned)).cloned().collect()
    }
}

pub(super) async fn run(broker: Arc<Broker>) {
    let (dirs, most) =
        (broker.replicas.logs.partition_dirs().count(), broker.layout().concurrency.of(Work::Moves));
    if dirs < 2 {
        return;
    }
    let (movers, mut threads) = (Arc::new(Movers::default()), JoinSet::new());
    loop {
        tokio::select! {
            Some(ended) = threads.join_next() => assert!(ended.is_ok(), "the log mover panicked"),
            () = tokio::time::sleep(POLL_EVERY) => {}
        }
        let memory = &broker.memory.budgets.partitions;
        while threads.len() < most
            // A further move must not take the last memory of the first.
            && (threads.is_empty() || memory.has_available(16 * THREAD_BYTES))
            && let Some(planned) = next(&broker, &movers, most.div_ceil(dirs))
            && let Ok(stack) = memory.try_lease(THREAD_BYTES, Holder::new("log mover", 0))
        {
            movers.running.lock().push(Arc::clone(&planned));
            threads.spawn(on_thread(Arc::clone(&broker), Arc::clone(&movers), planned, stack));
        }
    }
}

async fn on_thread(broker: Arc<Broker>, movers: Arc<Movers>, planned: Arc<PlannedMove>, stack: Lease) {
    let (shared, own, runtime) =
        (Arc::clone(&movers), Arc::clone(&planned), tokio::runtime::Handle::current());
    let work = move || {
        let _runtime = runtime.enter();
        move_one(&broker, &own, &shared);
    };
    match on_own_thread("weir-mover", stack, work).await {
        Ok(ended) => assert!(ended.is_some(), "the log mover panicked"),
        Err(error) => {
            tracing::warn!("cannot start the log mover's thread; will retry: {error}");
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
    movers.running.lock().retain(|it| !Arc::ptr_eq(it, &planned));
}

fn is_stopping(broker: &Broker) -> bool {
    *broker.lifecycle.is_stopping.read()
}

/// The next move that can start. A move waits until the metadata names the replica's present directory, because startup
/// uses that to choose between two copies.
fn next(broker: &Broker, movers: &Movers, per_dir: usize) -> Option<Arc<PlannedMove>> {
    let running = movers.running.lock().clone();
    broker.replicas.logs.next_move(|it| {
        let source = it.log().log_dir();
        // A move that is stuck in a hung directory does not use the share of its other directory.
        let reading = running
            .iter()
            .filter(|other| Arc::ptr_eq(other.log().log_dir(), source) && !other.target().is_hung());
        let writing = running
            .iter()
            .filter(|other| Arc::ptr_eq(other.target(), it.target()) && !other.log().log_dir().is_hung());
        reading.count().max(writing.count()) < per_dir
            && running.iter().all(|other| other.log().topic_partition() != it.log().topic_partition())
            && (!source.is_online() || broker.recorded_directory(it.log()) == source.id())
    })
}

/// Whether older moves may need the space that this one would take in its target.
fn competes_for_space(planned: &Arc<PlannedMove>, movers: &Movers) -> bool {
    let rivals =
        movers.older_than(planned).into_iter().filter(|it| Arc::ptr_eq(it.target(), planned.target()));
    let promised: u64 = rivals.map(|it| it.log().size_bytes().saturating_sub(it.copied_bytes())).sum();
    let needed = promised + planned.log().size_bytes() + SPARE_BYTES;
    promised > 0 && planned.target().space_bytes().is_ok_and(|(_, free_bytes)| free_bytes < needed)
}

fn move_one(broker: &Broker, planned: &Arc<PlannedMove>, movers: &Movers) {
    let partition = planned.log().topic_partition();
    let (from, to) = (planned.log().log_dir().path().display(), planned.target().path().display());
    tracing::info!(%partition, %from, %to, "moving a replica to another log directory");
    let outcome = copy_and_switch(broker, planned, movers);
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

fn copy_and_switch(broker: &Broker, planned: &Arc<PlannedMove>, movers: &Movers) -> Result<(), MoveError> {
    let quota = &movers.quota;
    let is_wanted = || !is_stopping(broker) && !planned.is_over();
    let unless_cancelled = |error| if planned.is_over() { MoveError::Cancelled } else { error };
    let pace = |bytes| loop {
        let rate = broker.config.load().throttle_rate(RATE);
        quota.set_rate(rate.unwrap_or(i64::MAX));
        if !is_wanted() {
            return false;
        } else if quota.try_take(bytes) {
            return true;
        }
        std::thread::sleep(THROTTLE_STEP);
    };
    if competes_for_space(planned, movers) {
        tracing::info!(partition = %planned.log().topic_partition(), "a move waits for others, because their target may not hold them all");
    }
    while is_wanted() && competes_for_space(planned, movers) {
        std::thread::sleep(POLL_EVERY);
    }
    if !is_wanted() {
        return Err(MoveError::Cancelled);
    }
    let lease = broker.memory.budgets.partitions.empty_lease(Holder::new("log mover", 0));
    let mut moving = broker.replicas.logs.begin_move(Arc::clone(planned), lease).map_err(unless_cancelled)?;
    while is_wanted() {
        match moving.catch_up(now_ms, pace) {
            Err(MoveError::Memory(_)) if !movers.older_than(planned).is_empty() => {
                std::thread::sleep(POLL_EVERY)
            }
            Err(error) => return Err(unless_cancelled(error)),
            // Producers are not paused while other work keeps the switch from beginning.
            Ok(()) if broker.metadata.apply_lock.try_lock_for_switch(POLL_EVERY).is_none() => {}
            Ok(()) => {
                let name = planned.log().topic_partition();
                let _pause = broker
                    .replicas
                    .topics
                    .by_name(name.topic())
                    .and_then(|it| Pause::begin(it, name.partition()));
                // Shutdown waits until the lock on `is_stopping` is released.
                let is_stopping = broker.lifecycle.is_stopping.read();
                // The log grows meanwhile, so a move that has waited for long catches up again.
                if !*is_stopping
                    && let Some(turn) = broker.metadata.apply_lock.try_lock_for_switch(POLL_EVERY)
                    && !planned.is_over()
                {
                    let switched = broker.reopen_partition(turn, planned, || moving.switch(now_ms()));
                    return switched.unwrap_or(Err(MoveError::Cancelled));
                }
            }
        }
    }
    Err(MoveError::Cancelled)
}
