//! Starts a follower from remote storage after its leader responded with OFFSET_MOVED_TO_TIERED_STORAGE.

use std::path::Path;
use std::sync::Arc;

use weir_budget::Holder;
use weir_storage::leader_epoch::LeaderEpochs;
use weir_storage::{RemoteStart, StorageError};
use weir_tier::cache::until_ready;
use weir_tier::layout::{self, Part};
use weir_tier::metadata::RemoteSegment;
use weir_tier::store::ErrorKind;

use super::{MetadataTopic, RemoteLog, RemoteLogManager, TaskError, blocking};
use crate::replica::Partition;
use crate::replica::replay::read_exact_at;
use crate::runtime::now_ms;

/// The maximum number of segments that one attempt compares with the leader's log. More than one is needed only after an
/// unclean election.
const MAX_CANDIDATES: usize = 16;
/// The memory per byte of a leader epoch checkpoint: its text, a 16-byte entry in a growing list for each line of at
/// least 4 bytes, and the log's copy of the entries.
const EPOCHS_FACTOR: u64 = 20;

/// A partition's leader and where its log starts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderStart {
    pub(crate) node_id: i32,
    /// The leader epoch in which this broker follows the leader `node_id`.
    pub(crate) leader_epoch: i32,
    /// The leader's result for ListOffsets with timestamp -2 (earliest).
    pub(crate) log_start_offset: i64,
    /// The leader's result for ListOffsets with timestamp -4 (earliest local).
    pub(crate) local_start_offset: i64,
}

impl RemoteLogManager {
    /// Empties a follower's log and continues it after the remote segment that precedes the leader's local start, with
    /// that segment's leader epochs and producer state. Returns the offset to fetch next, which can be above the leader's
    /// local start. It waits for the store, so run it concurrently with the fetches of other partitions. It is
    /// cancel-safe.
    ///
    /// # Errors
    /// The metadata, the store or the leader is unavailable, or the leader epoch has changed. Try again after a backoff.
    pub(crate) async fn restore_follower(
        &self,
        partition: &Arc<Partition>,
        leader: LeaderStart,
    ) -> Result<i64, TaskError> {
        let (MetadataTopic::Replicated(client), Some(remote)) = (&self.metadata, partition.remote_log())
        else {
            return Err(TaskError::Restore("its topic is not tiered on this broker".to_owned()));
        };
        client.catch_up_one(remote).await?;
        let last_remote = leader.local_start_offset - 1;
        let candidates: Vec<RemoteSegment> = {
            let state = remote.state.lock();
            let reaching = state.table.iter().filter(|it| it.is_finished() && it.end_offset >= last_remote);
            reaching.take(MAX_CANDIDATES).copied().collect()
        };
        let mut lease = self.tables.budget.empty_lease(Holder::new("remote leader epochs", 0));
        for segment in candidates {
            let key = layout::key(&remote.id, &segment, Part::LeaderEpochs);
            let range = until_ready(|| self.reads.segments.cache().whole(&key)).await?;
            lease.try_cover(EPOCHS_FACTOR * u64::from(range.length))?;
            let store = self.store.clone();
            let mut epochs = blocking(move || {
                let mut text = vec![0; range.length as usize];
                read_exact_at(&range, &mut text, 0).map_err(|it| store.error(ErrorKind::Local, &key, it))?;
                LeaderEpochs::parse(&text, Path::new("it"))
                    .map_err(|it| store.error(ErrorKind::Corrupt, &key, it))
            })
            .await
            .inspect_err(|_| self.forget_cached(remote, &segment))?;
            let next_offset = segment.end_offset + 1;
            epochs.truncate_from_end(next_offset);
            // Compare only the remote segment's last leader epoch with the leader's log: logs that have the same epoch at an
            // offset are equal up to that offset.
            if let Some(last) = epochs.latest() {
                let (epoch, end_offset) = client.end_of_epoch(&remote.id, leader, last.epoch).await?;
                if epoch != last.epoch || end_offset < next_offset {
                    continue;
                }
            }
            self.start_after(partition, remote, segment, epochs, leader).await?;
            tracing::info!(
                partition = %remote.id,
                log_start = leader.log_start_offset,
                next_offset,
                "the replica starts from remote storage"
            );
            return Ok(next_offset);
        }
        Err(TaskError::Restore(format!("no remote segment of the leader's log reaches offset {last_remote}")))
    }

    async fn start_after(
        &self,
        partition: &Arc<Partition>,
        remote: &RemoteLog,
        segment: RemoteSegment,
        leader_epochs: LeaderEpochs,
        leader: LeaderStart,
    ) -> Result<(), TaskError> {
        let key = layout::key(&remote.id, &segment, Part::ProducerSnapshot);
        let producer_snapshot = until_ready(|| self.reads.segments.cache().whole(&key)).await?;
        let start = RemoteStart::new(
            leader.log_start_offset..segment.end_offset + 1,
            leader_epochs,
            producer_snapshot,
        );
        let partition = Arc::clone(partition);
        let restore = move || {
            partition.with_follower_role(leader.leader_epoch, |log| log.start_after_remote(start, now_ms()))
        };
        match blocking(restore).await {
            None => Err(TaskError::Restore("its leader has changed".to_owned())),
            Some(Err(StorageError::CorruptFile { reason, .. })) => {
                self.forget_cached(remote, &segment);
                Err(self.store.error(ErrorKind::Corrupt, &key, reason).into())
            }
            Some(restored) => Ok(restored?),
        }
    }
}
