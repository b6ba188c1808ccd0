//! Keeps a cluster member's tables of remote segments up to date: at once for a new replica or leader epoch, and once per
//! task interval.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::sleep;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::tiering::METADATA_TOPIC;

use super::metadata_client::MetadataClient;
use super::tasks::Task;
use super::{MetadataTopic, RemoteLog, RemoteLogManager, TaskError, blocking};
use crate::runtime::delaying_interval;

/// The number of metadata partitions that are read concurrently.
const CONCURRENCY: usize = 3;
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A failure to read remote log metadata is not reported if it ends within this time, as one caused by an election does.
const REPORT_AFTER: Duration = Duration::from_secs(15);
/// How long followers leave the objects of a deleted topic to its leader, beyond two task intervals.
const LEADER_GRACE: Duration = Duration::from_secs(5);
const PARTITION_COUNT_PROBLEM: &str = "remote_log_metadata";

impl RemoteLogManager {
    /// Updates the remote logs from the metadata `image`. It forgets those whose replica was reassigned to another broker,
    /// and marks those whose topic was deleted.
    pub(super) fn follow_cluster(&self, client: &MetadataClient, image: &MetadataImage) {
        client.topic.store(image.topics().by_name(METADATA_TOPIC).cloned());
        let problems = &self.reads.telemetry.problems;
        match client.check_partition_count() {
            Ok(()) => _ = problems.clear(PARTITION_COUNT_PROBLEM),
            Err(error) => {
                if problems.set(PARTITION_COUNT_PROBLEM, &error) {
                    tracing::warn!("{error}");
                }
            }
        }
        let mut is_behind = false;
        self.logs.lock().retain(|(topic_id, index), remote| {
            let replay = &mut remote.state.lock().replay;
            let Some(partition) = image.topics().partition(*topic_id, *index) else {
                let grace = LEADER_GRACE.saturating_add(self.task_interval.saturating_mul(2));
                replay.note_deleted(grace);
                return true;
            };
            replay.was_leader = partition.leader == self.node_id;
            is_behind |= !replay.is_current(partition.leader_epoch);
            partition.replicas.contains(&self.node_id)
        });
        if is_behind {
            self.reads.behind.notify_one();
        }
    }

    fn is_behind(&self, remote: &RemoteLog) -> bool {
        self.partition_of(remote).is_some_and(|partition| !remote.is_current(partition.leader_epoch()))
    }

    /// Keeps the tables of remote segments up to date with the remote log metadata topic, until the future is dropped.
    pub(super) async fn run_catch_up(self: &Arc<Self>, client: &MetadataClient) {
        let mut timer = delaying_interval(self.task_interval);
        let (mut queue, mut running) = (VecDeque::new(), JoinSet::new());
        let mut retry_at = None;
        loop {
            while running.len() < CONCURRENCY
                && let Some(logs) = queue.pop_front()
            {
                let manager = Arc::clone(self);
                running.spawn(async move { manager.catch_up(logs).await });
            }
            let pause = retry_at.map(|at: Instant| at.saturating_duration_since(Instant::now()));
            let is_all_due = tokio::select! {
                _ = timer.tick() => true,
                () = self.reads.behind.notified() => false,
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => false,
                Some(done) = running.join_next() => {
                    match done {
                        Ok(true) => _ = retry_at.get_or_insert_with(|| Instant::now() + RETRY_AFTER),
                        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                        _ => {}
                    }
                    continue;
                }
            };
            retry_at = None;
            // New replicas must read the remote log metadata topic from its start. They catch up separately, so that they do
            // not delay the other replicas.
            let mut groups = BTreeMap::<_, Vec<_>>::new();
            for remote in self.all() {
                // Skip a log whose objects are all being deleted: the deleting task catches it up itself, and must hold the
                // last reference to it.
                let is_due = is_all_due && !remote.state.lock().replay.may_delete_all();
                if (is_due || self.is_behind(&remote))
                    && !remote.is_queued[Task::CatchUp as usize].swap(true, Ordering::Relaxed)
                {
                    let is_new = remote.state.lock().replay.position == 0;
                    groups.entry((is_new, client.index_of(&remote))).or_default().push(remote);
                }
            }
            queue.extend(groups.into_values());
        }
    }

    /// Reads the latest remote segment metadata for logs that share one partition of `__remote_log_metadata`. Returns
    /// whether any of the logs is still behind.
    async fn catch_up(&self, all: Vec<Arc<RemoteLog>>) -> bool {
        let MetadataTopic::Replicated(client) = &self.metadata else { return false };
        // Read the leader epochs before the metadata, so that the metadata has everything that the leaders of earlier
        // epochs finished.
        let epochs: Vec<_> = all.iter().map(|it| self.partition_of(it).map(|it| it.leader_epoch())).collect();
        let (mut logs, began) = (all.clone(), Instant::now());
        let outcome = client.catch_up(&mut logs, |remote, error| self.note_failure(remote, &error)).await;
        for (remote, epoch) in all.iter().zip(epochs) {
            match &outcome {
                Err(error) => self.note_failure(remote, error),
                Ok(()) if logs.binary_search_by_key(&remote.key(), |it| it.key()).is_err() => {}
                // A segment was found missing during this pass, which may have ended before the record of its deletion.
                Ok(()) if remote.state.lock().replay.rechecked.is_some_and(|at| at >= began) => {}
                Ok(()) => match self.settle(client, remote, epoch).await {
                    Ok(()) => {
                        let mut state = remote.state.lock();
                        (state.replay.failing_since, state.errors[Task::CatchUp as usize]) = (None, None);
                    }
                    Err(error) => self.note_failure(remote, &error),
                },
            }
            remote.is_queued[Task::CatchUp as usize].store(false, Ordering::Relaxed);
        }
        all.iter().any(|remote| self.is_behind(remote))
    }

    /// Reconciles the local log with the table of remote segments, which was brought up to date in leader epoch `epoch`.
    async fn settle(
        &self,
        client: &MetadataClient,
        remote: &Arc<RemoteLog>,
        epoch: Option<i32>,
    ) -> Result<(), TaskError> {
        let Some((partition, epoch)) = self.partition_of(remote).zip(epoch) else { return Ok(()) };
        if !remote.is_current(epoch) {
            let version = remote.state.lock().replay.version;
            if partition.check_leader(epoch).is_ok() {
                remote.state.lock().replay.was_leader = true;
                let (remote, log) = (Arc::clone(remote), Arc::clone(partition.log()));
                let placement = client.check_partition_count();
                blocking(move || remote.reconcile_leader(&log, placement)).await?;
            }
            remote.state.lock().replay.settle(epoch, version);
            partition.wake();
        }
        remote.copied_end(partition.log());
        Ok(())
    }

    fn note_failure(&self, remote: &RemoteLog, error: &TaskError) {
        let since = *remote.state.lock().replay.failing_since.get_or_insert_with(Instant::now);
        let may_pass = !matches!(error, TaskError::PartitionCount { .. } | TaskError::Unrecorded(_));
        if may_pass && since.elapsed() < REPORT_AFTER {
            tracing::debug!(partition = %remote.id, "cannot read the metadata of remote segments: {error}");
            return;
        }
        let earlier = remote.state.lock().errors[Task::CatchUp as usize].replace(error.summary());
        if earlier.is_none()
            && let Some(suppressed) = self.reads.task_log.allow()
        {
            tracing::warn!(partition = %remote.id, suppressed, "cannot read the metadata of remote segments, will retry: {error}");
        }
    }
}
