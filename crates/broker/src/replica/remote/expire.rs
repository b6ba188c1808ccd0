//! Deletes remote segments: by retention, below the log start, of failed copies, and of deleted or untiered topics.

use std::sync::Arc;

use weir_storage::Tiering;
use weir_tier::metadata::record::Change;
use weir_tier::metadata::{Described, RemoteSegment, SegmentState};

use super::{LedPartition, RemoteLog, RemoteLogManager, TaskError, blocking};
use crate::replica::Partition;
use crate::runtime::now_ms;

/// The number of segments whose metadata records share one batch and one sync.
const AT_ONCE: usize = 32;

impl RemoteLogManager {
    /// Deletes some of a partition's remote segments that have expired, or whose topic was deleted. Returns whether there
    /// may be more to delete.
    pub(super) async fn expire_next(&self, remote: &Arc<RemoteLog>) -> Result<bool, TaskError> {
        let lead = self.led(remote);
        if let Some(lead) = &lead {
            let copies = matches!(lead.partition.log().tiering(), Tiering::Copying { .. });
            if !copies && has_unfinished_copy(remote) {
                // That copy is about to be deleted, but a write that has reported a failure may have finished it.
                self.metadata.refresh(remote).await?;
            }
            apply_retention(remote, Arc::clone(&lead.partition), copies).await?;
        } else if self.is_deleted(remote) {
            self.metadata.refresh(remote).await?;
            remote.state.lock().table.doom(|_| true);
        } else {
            return Ok(false);
        }
        let skipped = std::mem::take(&mut remote.state.lock().skipped_deletions);
        let due: Vec<RemoteSegment> = {
            let state = remote.state.lock();
            let due = state.table.iter().filter(|it| it.is_deleting() && state.uploading != Some(it.id));
            due.skip(skipped.into()).take(AT_ONCE).copied().collect()
        };
        if due.is_empty() {
            return self.forget_if_deleted(remote).await.map(|()| false);
        }
        self.check_not_restored()?;
        // Check the remote store first: a deletion also succeeds in a wrong store, and would leave the objects in the right
        // one without a metadata record.
        self.verify_store(remote).await?;
        if lead.as_ref().is_some_and(LedPartition::is_deposed) {
            return Ok(false);
        }
        let moved = |segment: &RemoteSegment, state| Change::Moved(segment.id, state);
        let fresh = due.iter().filter(|it| it.state != SegmentState::DeleteStarted);
        let started: Vec<_> = fresh.map(|it| moved(it, SegmentState::DeleteStarted)).collect();
        self.metadata.write(remote, &started).await?;
        let (mut finished, mut outcome) = (Vec::new(), Ok(true));
        for segment in &due {
            if let Err(error) = self.delete_objects(remote, &remote.describe(segment)).await {
                outcome = Err(error);
                // A plug-in may never be able to delete an unfinished copy, which has no custom metadata.
                if self.has_plugin() {
                    continue;
                }
                break;
            }
            finished.push(moved(segment, SegmentState::DeleteFinished));
        }
        self.metadata.write(remote, &finished).await?;
        if self.has_plugin() && due.len() == AT_ONCE {
            remote.state.lock().skipped_deletions = skipped.wrapping_add((AT_ONCE - finished.len()) as u16);
        }
        if !finished.is_empty() {
            tracing::info!(partition = %remote.id, segments = finished.len(), "deleted remote segments");
        }
        outcome
    }

    fn check_not_restored(&self) -> Result<(), TaskError> {
        self.restored.clone().map_or(Ok(()), |marker| Err(TaskError::Restored(marker)))
    }

    /// Whether the log's topic was deleted, and this broker is responsible for deleting its objects.
    fn is_deleted(&self, remote: &RemoteLog) -> bool {
        if self.is_replicated() {
            remote.state.lock().replay.may_delete_all()
        } else {
            self.topics.by_id(remote.id.topic_id).is_none()
        }
    }

    async fn delete_objects(&self, remote: &RemoteLog, described: &Described) -> Result<(), TaskError> {
        self.reads.counters.delete_requests.inc();
        self.store.delete_segment(described).await?;
        self.forget_cached(remote, &described.segment);
        Ok(())
    }

    /// Removes a deleted partition's empty directory from the remote store, once nothing can copy segments into it.
    async fn forget_if_deleted(&self, remote: &Arc<RemoteLog>) -> Result<(), TaskError> {
        // A remote log is unused if only the manager's map of logs and this task refer to it: no partition is left, and no
        // copy is running.
        let is_unused = || Arc::strong_count(remote) == 2 && remote.state.lock().table.is_empty();
        if self.is_deleted(remote) && is_unused() {
            self.check_not_restored()?;
            self.store.delete_partition(&remote.id).await?;
            self.logs.lock().remove(&remote.key());
        }
        Ok(())
    }
}

fn has_unfinished_copy(remote: &RemoteLog) -> bool {
    remote.state.lock().table.iter().any(|it| it.state == SegmentState::CopyStarted && !it.is_deleting())
}

/// Durably advances the log start offset as retention requires, and then marks the remote segments that are no longer needed
/// for deletion. `copies` says whether the partition still copies segments.
async fn apply_retention(
    remote: &RemoteLog,
    partition: Arc<Partition>,
    copies: bool,
) -> Result<(), TaskError> {
    let log = Arc::clone(partition.log());
    remote.abandon_if_disabled(&log);
    let (config, chain, copied_end) = (log.config(), log.leader_epochs(), remote.copied_end(&log));
    if config.delete {
        let expired_ms = (config.retention_ms >= 0).then(|| now_ms().saturating_sub(config.retention_ms));
        let (_, closed_bytes, active_bytes) = log.segments_above(copied_end);
        let (limit, local_bytes) = (u64::try_from(config.retention_bytes).ok(), closed_bytes + active_bytes);
        let log_start = log.log_start_offset().get();
        let start = remote.state.lock().table.retained_start(
            log_start,
            chain.entries(),
            expired_ms,
            limit,
            local_bytes,
        );
        let mut start = start.min(log.high_watermark().get());
        if copies && start >= copied_end && closed_bytes > 0 {
            // Local retention waits for a segment's copy, which may never succeed.
            let log = Arc::clone(&log);
            start = blocking(move || log.retained_local_start(start, now_ms())).await;
        }
        if start > log_start {
            blocking(move || partition.persist_log_start(partition.move_log_start(start)?)).await?;
        }
    }
    let log_start = log.log_start_offset().get();
    let mut state = remote.state.lock();
    let uploading = state.uploading;
    state.table.doom(|segment| {
        // Keep a failed segment upload that the copying task will retry, which it does until those offsets are in remote
        // storage.
        let is_failed = segment.state == SegmentState::CopyStarted && uploading != Some(segment.id);
        segment.end_offset < log_start || (is_failed && (!copies || segment.end_offset < copied_end))
    });
    Ok(())
}
