//! Schedules the copying of segments to remote storage and their deletion from it. Each of the two has its own queue, in
//! which partitions take turns one step at a time.
//!
//! - The leader changes: The new leader reads the metadata to its end, then copies from its segment that holds the first
//!   offset missing in the store. Segments of different leaders may overlap. It deletes unfinished copies once their
//!   offsets are in the store.
//! - A follower applies local retention: It deletes a segment only when finished remote segments with the same leader
//!   epochs cover it. It learns of them once per task interval.
//! - A replica is new, wiped or far behind: It takes the leader epochs and the producer state from the last remote
//!   segment before the leader's local start, and fetches only what follows. A Kafka 3.9.2 replica that starts this way
//!   loses the producer state, whoever wrote the segment.
//! - An unclean election: Remote records whose leader epochs differ from the new leader's are not served. They are
//!   deleted when the log start passes them.
//! - A replica is reassigned: The broker forgets the partition's remote segments. No object is deleted.
//! - The topic is deleted: Each partition's leader deletes its objects, and another replica takes over if it makes no
//!   progress. If all replicas are down, they are deleted at the next startup of a weir broker that has a replica of
//!   their metadata partition.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;
use weir_storage::StorageError;
use weir_tier::store::UploadSlot;

use super::metadata_log::MetadataLog;
use super::{MetadataTopic, RemoteLog, RemoteLogManager, TaskError};
use crate::runtime::delaying_interval;

/// The number of partitions that each task works on at once, excluding copies on borrowed memory.
pub(super) const CONCURRENCY: usize = 4;
/// The approximate period over which the idle ratio of the tiered storage tasks is averaged.
const IDLE_PERIOD: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Task {
    Copy = 0,
    Delete = 1,
    /// The task that updates the tables of remote segments. It has its own schedule, in the `catch_up` module.
    CatchUp = 2,
}

/// A moving average of how many steps of tiered storage tasks run at the same time.
#[derive(Default)]
pub(super) struct IdleMeter(Mutex<(Option<Instant>, usize, f64)>);

impl IdleMeter {
    /// Changes the count of running tiered storage tasks by `more`, and returns the average fraction of task slots that are
    /// idle.
    pub(super) fn update(&self, more: isize) -> f64 {
        let (since, running, average) = &mut *self.0.lock();
        let passed = since.replace(Instant::now()).map_or(Duration::ZERO, |since| since.elapsed());
        let kept = (-passed.div_duration_f64(IDLE_PERIOD)).exp();
        *average = *average * kept + *running as f64 * (1.0 - kept);
        *running = running.saturating_add_signed(more);
        (1.0 - *average / (2 * CONCURRENCY) as f64).max(0.0)
    }
}

impl RemoteLogManager {
    /// Runs the background tasks of tiered storage until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let metadata = async {
            match &self.metadata {
                MetadataTopic::Local(log) => self.run_trimming(log).await,
                MetadataTopic::Replicated(client) => self.run_catch_up(client).await,
            }
        };
        tokio::join!(self.run_task(Task::Copy), self.run_task(Task::Delete), metadata, self.reads.run());
    }

    async fn run_trimming(&self, log: &MetadataLog) {
        loop {
            tokio::time::sleep(self.task_interval).await;
            if let Err(error) = log.trim(|| self.all()).await {
                tracing::warn!("{error}");
            }
        }
    }

    async fn run_task(self: &Arc<Self>, task: Task) {
        let mut timer = delaying_interval(self.task_interval);
        let (mut queue, mut running) = (VecDeque::<Arc<RemoteLog>>::new(), JoinSet::new());
        let mut borrowed = 0;
        loop {
            while let Some(remote) = queue.pop_front() {
                let reserved = running.len() - borrowed;
                let slot =
                    (task == Task::Copy).then(|| self.borrow_slot(&remote, reserved, borrowed)).flatten();
                if slot.is_none() && reserved >= CONCURRENCY {
                    queue.push_front(remote);
                    break;
                }
                borrowed += usize::from(slot.is_some());
                let manager = Arc::clone(self);
                running.spawn(async move {
                    (manager.step(task, &remote, slot.as_ref()).await, remote, slot.is_some())
                });
            }
            tokio::select! {
                _ = timer.tick() => {
                    let is_new = |remote: &Arc<RemoteLog>| !remote.is_queued[task as usize].swap(true, Ordering::Relaxed);
                    queue.extend(self.all().into_iter().filter(is_new));
                }
                Some(done) = running.join_next() => match done {
                    Ok((has_more, remote, had_slot)) => {
                        borrowed -= usize::from(had_slot);
                        if has_more {
                            queue.push_back(remote);
                        } else {
                            remote.is_queued[task as usize].store(false, Ordering::Relaxed);
                        }
                    }
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    // The spawned work was cancelled, which means that the runtime is shutting down. Wait forever instead of
                    // continuing.
                    Err(_) => std::future::pending().await,
                },
            }
        }
    }

    /// Borrows memory for a segment copy that would otherwise wait for one of the reserved upload slots. The memory returns
    /// to the shared pool after each segment.
    fn borrow_slot(&self, remote: &RemoteLog, reserved: usize, borrowed: usize) -> Option<UploadSlot> {
        let is_useful = reserved >= self.store.kind().reserved_uploads()
            && borrowed < self.max_borrowed_copies
            && !self.copy_quota.is_exceeded()
            && self.with_backlog(remote).is_some();
        is_useful.then(|| self.store.borrow_upload_slot(&self.upload_memory)).flatten()
    }

    /// Runs one step of `task`. Returns whether the partition has more work to do immediately.
    async fn step(&self, task: Task, remote: &Arc<RemoteLog>, slot: Option<&UploadSlot>) -> bool {
        self.idle.update(1);
        let counters = &self.reads.counters;
        let (outcome, errors, action) = if task == Task::Copy {
            (self.copy_next(remote, slot).await, &counters.copy_errors, "copy a segment to")
        } else {
            (self.expire_next(remote).await, &counters.delete_errors, "delete a segment from")
        };
        self.idle.update(-1);
        self.update_alarm(task, remote, &outcome);
        let (has_more, error) = match outcome {
            Ok(has_more) => (has_more, None),
            // A closed log is not an error: its topic was deleted while the task ran.
            Err(TaskError::Storage(StorageError::Closed { .. })) => (false, None),
            Err(error) => {
                errors.inc();
                if let Some(suppressed) = self.reads.task_log.allow() {
                    tracing::warn!(partition = %remote.id, suppressed, "cannot {action} remote storage, will retry: {error}");
                }
                (false, Some(error.summary()))
            }
        };
        remote.state.lock().errors[task as usize] = error;
        has_more
    }
}
