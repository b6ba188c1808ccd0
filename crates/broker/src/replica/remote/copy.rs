//! Copies a partition's oldest segment that is not in remote storage yet.
//!
//! Invariant: no copy waits for a deletion, or depends on its result.

use std::sync::Arc;
use std::time::Instant;

use weir_protocol::wire::Uuid;
use weir_storage::leader_epoch::EpochEntry;
use weir_storage::{SealedSegment, Tiering};
use weir_tier::metadata::record::Change;
use weir_tier::metadata::{Annotation, Described, RemoteSegment, SegmentState};
use weir_tier::store::{ErrorKind, UploadSlot};

use super::{LedPartition, RemoteLog, RemoteLogManager, TaskError, blocking};
use crate::replica::remote_log::{FailedUpload, UncheckedCopy};
use crate::runtime::now_ms;

impl RemoteLogManager {
    /// Returns the partition of the remote log `remote`, if this broker leads it and a closed segment is waiting to be
    /// copied.
    pub(super) fn with_backlog(&self, remote: &RemoteLog) -> Option<LedPartition> {
        self.led(remote).filter(|lead| {
            let log = lead.partition.log();
            matches!(log.tiering(), Tiering::Copying { .. })
                && log.segments_above(remote.copied_end(log)).0 > 0
        })
    }

    async fn in_turn<T>(&self, work: impl Future<Output = T>) -> T {
        let _turn = self.copy_turns.acquire(1).await;
        work.await
    }

    /// Copies the partition's next segment to remote storage if one is due. Returns whether it copied one, in which case
    /// another may be due.
    pub(super) async fn copy_next(
        &self,
        remote: &Arc<RemoteLog>,
        slot: Option<&UploadSlot>,
    ) -> Result<bool, TaskError> {
        let Some(lead) = self.with_backlog(remote) else {
            remote.state.lock().waiting_since = None;
            return Ok(false);
        };
        remote.state.lock().waiting_since.get_or_insert_with(Instant::now);
        if !self.metadata.exists() {
            return Ok(false);
        }
        if let Some((_, error)) = remote.state.lock().copy_refusal.as_deref().filter(|it| it.0 == lead.epoch)
        {
            return Err(error.clone().into());
        }
        check_retry(remote)?;
        let log = Arc::clone(lead.partition.log());
        if self.recheck_last_copy(remote, &lead).await? {
            remote.state.lock().waiting_since = None;
            return Ok(true);
        }
        self.copy_quota.wait().await;
        self.verify_before_copy(remote).await?;
        let (own, from) = (Arc::clone(&log), remote.copied_end(&log));
        let Some(sealed) = self.in_turn(blocking(move || own.segment_to_copy(from, now_ms()))).await? else {
            return Ok(false);
        };
        // Copying may have been disabled during the segment's sync.
        if self.with_backlog(remote).is_none() || lead.is_deposed() {
            return Ok(false);
        }
        if sealed.base_offset > from {
            // Either retention has just deleted the segment that contains `from`, or the log start offset precedes the first
            // segment.
            let own = Arc::clone(&log);
            if log.local_start_offset() == from && log.log_start_offset().get() == from {
                blocking(move || own.delete_records(sealed.base_offset)).await?;
            }
            return Ok(false);
        }
        while !self.copy_quota.try_take(sealed.size_bytes) {
            if slot.is_some() {
                // A segment upload that runs on memory borrowed from the shared pool must not wait while it holds that
                // memory, so the partition is queued again.
                return Ok(true);
            }
            self.copy_quota.wait().await;
            if self.with_backlog(remote).is_none() || lead.is_deposed() {
                return Ok(false);
            }
        }
        self.reads.counters.copy_requests.inc();
        let copied = self.copy(remote, &lead, sealed, slot).await;
        remote.state.lock().uploading = None;
        // After a "too large" error, stop copying in this leader epoch, as Kafka does: every further copy would be uploaded
        // in vain.
        if let Err(TaskError::Store(error)) = &copied
            && error.kind() == ErrorKind::TooLarge
        {
            remote.state.lock().copy_refusal = Some(Box::new((lead.epoch, error.clone())));
        }
        copied?;
        remote.state.lock().waiting_since = None;
        Ok(remote.copied_end(&log) > from)
    }

    /// Retries the verification of the last segment copy made by a remote storage plug-in, if it failed. Returns true once
    /// the copy has passed, and false if a new copy is due.
    async fn recheck_last_copy(
        &self,
        remote: &Arc<RemoteLog>,
        lead: &LedPartition,
    ) -> Result<bool, TaskError> {
        let found = {
            let state = &mut *remote.state.lock();
            let unchecked =
                state.unchecked_copy.as_deref().filter(|it| it.is_stored && it.place.0 == lead.epoch);
            let is_open = |it: &&RemoteSegment| it.state == SegmentState::CopyStarted && !it.is_deleting();
            let found =
                unchecked.and_then(|it| Some((*it, *state.table.get(it.place.1, it.id).filter(is_open)?)));
            state.uploading = found.map(|(it, _)| it.id);
            found
        };
        let Some((unchecked, segment)) = found else { return Ok(false) };
        let described = remote.describe(&segment);
        let outcome = match self.verify_copy(remote, &segment).await {
            // This broker no longer leads the partition. The next leader deletes the segment's remote copy.
            _ if lead.is_deposed() => Ok(true),
            Ok(()) => self.finish_copy(remote, &described).await.map(|()| true),
            Err(_) if unchecked.is_given_up(self.plugin_timeout, Instant::now()) => {
                abandon_copy(remote, segment.id);
                Ok(false)
            }
            Err(error) => Err(error),
        };
        let state = &mut *remote.state.lock();
        state.uploading = None;
        if let (Ok(_), Some(unchecked)) = (&outcome, &mut state.unchecked_copy) {
            unchecked.is_stored = false;
        }
        outcome
    }

    async fn copy(
        &self,
        remote: &Arc<RemoteLog>,
        lead: &LedPartition,
        mut sealed: SealedSegment,
        slot: Option<&UploadSlot>,
    ) -> Result<(), TaskError> {
        // Do not upload an empty transaction index to a plug-in, because when it is read back it looks like a lost one.
        sealed
            .transaction_index
            .take_if(|file| self.has_plugin() && file.metadata().is_ok_and(|it| it.len() == 0));
        let mut own_epochs = sealed.leader_epochs.clone();
        own_epochs.truncate_from_start(sealed.base_offset);
        // A segment without leader epochs gets epoch 0, because Kafka cannot read a segment's metadata record that has none.
        let none = [EpochEntry { epoch: 0, start_offset: sealed.base_offset }];
        let epochs = Some(own_epochs.entries()).filter(|epochs| !epochs.is_empty()).unwrap_or(&none);
        let mut new = RemoteSegment::new(
            Uuid(*uuid::Uuid::new_v4().as_bytes()),
            sealed.base_offset..=sealed.next_offset - 1,
            sealed.max_timestamp_ms,
            u32::try_from(sealed.size_bytes).unwrap_or(u32::MAX),
            sealed.transaction_index.is_none(),
        );
        new.has_txn_index = !new.txn_index_empty;
        let segment = {
            let mut state = remote.state.lock();
            // Reuse an unfinished copy only if it is this broker's own. A broker that started another copy may still write
            // or delete its objects. A plug-in may be unable to overwrite objects.
            // The original of a restored server is such a broker.
            let is_alone = !remote.is_replicated && self.restored.is_none();
            let is_own = |it: &RemoteSegment| is_alone || state.last_upload == Some(it.id);
            let unfinished = state.table.unfinished_copy(&new, epochs).filter(|_| !self.has_plugin());
            let segment = unfinished.filter(is_own).unwrap_or(new);
            (state.uploading, state.last_upload) = (Some(segment.id), Some(segment.id));
            state.failed_upload = None;
            segment
        };
        if segment.id == new.id {
            self.in_turn(self.metadata.write(remote, &[Change::Added(segment, epochs.to_vec())])).await?;
        }
        let mut described = remote.describe(&segment);
        let uploaded = self.upload(remote, lead, &mut described, sealed, slot).await;
        if lead.is_deposed() {
            if self.has_plugin() {
                // The next leader deletes the copy too, but it does not know the custom metadata.
                self.discard_copy(remote, described);
                return Ok(());
            }
            self.metadata.refresh(remote).await?;
            self.conclude_copy(remote, &described);
            return Ok(());
        }
        if self.has_plugin() {
            note_plugin_upload(remote, lead.epoch, &segment, &uploaded);
        }
        uploaded?;
        self.verify_copy(remote, &segment).await?;
        self.finish_copy(remote, &described).await
    }

    /// Records that a segment's copy to remote storage is finished, after the copy has passed its check.
    async fn finish_copy(&self, remote: &Arc<RemoteLog>, described: &Described) -> Result<(), TaskError> {
        // Stop tracking a plug-in's copy as unchecked before writing the metadata record that marks it as finished. That
        // record may be committed even if its write reports a failure, and a retry would then delete a finished copy.
        remote.state.lock().unchecked_copy = None;
        let finished = [Change::Moved(described.segment.id, SegmentState::CopyFinished)];
        self.in_turn(self.metadata.write(remote, &finished)).await?;
        self.conclude_copy(remote, described);
        Ok(())
    }

    /// Counts an uploaded segment as copied, or deletes its objects, depending on the segment's state in the remote log
    /// metadata.
    fn conclude_copy(&self, remote: &RemoteLog, described: &Described) {
        let segment = described.segment;
        let state = remote.state.lock().table.iter().rfind(|it| it.id == segment.id).map(|it| it.state);
        match state {
            Some(SegmentState::CopyFinished) => {}
            // The partition's next leader deletes the unfinished remote copy.
            Some(SegmentState::CopyStarted) => return,
            // The partition's next leader has deleted this remote copy, perhaps before its last object was written, so
            // delete the objects again.
            _ => return self.discard_copy(remote, described.clone()),
        }
        self.reads.counters.copy_bytes.inc_by(segment.size_bytes.into());
        tracing::info!(
            partition = %remote.id,
            base_offset = segment.start_offset,
            size_bytes = segment.size_bytes,
            "copied a segment to remote storage"
        );
    }

    /// Uploads a segment, and stores the copy's custom metadata in `described` and in the partition's table of remote
    /// segments.
    async fn upload(
        &self,
        remote: &RemoteLog,
        lead: &LedPartition,
        described: &mut Described,
        sealed: SealedSegment,
        slot: Option<&UploadSlot>,
    ) -> Result<(), TaskError> {
        self.annotate(remote, described, None)?;
        let custom_metadata =
            self.store.copy_segment(slot, described, sealed, lead.partition.log().dir()).await?;
        self.annotate(remote, described, custom_metadata)
    }

    fn annotate(
        &self,
        remote: &RemoteLog,
        described: &mut Described,
        custom_metadata: Option<Box<[u8]>>,
    ) -> Result<(), TaskError> {
        described.annotation = Annotation::new(self.node_id, now_ms(), custom_metadata);
        Ok(remote.state.lock().table.annotate(described.segment.id, described.annotation.clone())?)
    }

    /// Deletes a copy that a change of the leader has made useless, in the background. The deletion task cannot do that,
    /// because it runs only on the leader.
    fn discard_copy(&self, remote: &RemoteLog, described: Described) {
        self.reads.counters.delete_requests.inc();
        self.forget_cached(remote, &described.segment);
        let store = self.store.clone();
        tokio::spawn(async move {
            if let Err(error) = store.delete_segment(&described).await {
                tracing::warn!(partition = %described.partition, "cannot delete an unfinished copy: {error}");
            }
        });
    }
}

/// Fails with the error of a plug-in's last upload while its retry is postponed.
fn check_retry(remote: &RemoteLog) -> Result<(), TaskError> {
    let state = &mut *remote.state.lock();
    let Some(failed) = &mut state.failed_upload else { return Ok(()) };
    // If another leader has copied later segments meanwhile, the failure is outdated and nothing is counted.
    let undeleted = state.table.iter().rev().take_while(|it| it.start_offset == failed.base_offset).count();
    Ok(failed.check_retry(undeleted)?)
}

/// Records that a plug-in's copy awaits its check, or abandons it if its upload has failed.
fn note_plugin_upload(
    remote: &RemoteLog,
    leader_epoch: i32,
    segment: &RemoteSegment,
    uploaded: &Result<(), TaskError>,
) {
    if let Err(error) = uploaded {
        abandon_copy(remote, segment.id);
        if let TaskError::Store(error) = error {
            remote.state.lock().failed_upload =
                Some(Box::new(FailedUpload::new(segment.start_offset, error.clone())));
        }
        return;
    }
    let (place, mut state) = ((leader_epoch, segment.start_offset), remote.state.lock());
    let earlier = state.unchecked_copy.take().map(|it| *it).filter(|it| it.place == place);
    state.unchecked_copy = Some(Box::new(UncheckedCopy::new(segment.id, place, earlier, Instant::now())));
}

/// Leaves a plug-in's unusable copy to the deletion task. The replacement has another segment id.
fn abandon_copy(remote: &RemoteLog, id: Uuid) {
    remote.state.lock().table.doom(|it| it.id == id);
}
