//! Copies a partition's oldest segment that is not in remote storage yet.

use std::fs::File;
use std::sync::Arc;
use std::time::Instant;

use weir_protocol::wire::Uuid;
use weir_storage::leader_epoch::EpochEntry;
use weir_storage::{SealedSegment, Tiering, producer_snapshot};
use weir_tier::layout::{self, Part};
use weir_tier::metadata::record::Change;
use weir_tier::metadata::{RemoteSegment, SegmentState};
use weir_tier::store::{ErrorKind, Source, StoreError};

use super::{RemoteLog, RemoteLogManager, TaskError, blocking};
use crate::runtime::now_ms;

impl RemoteLogManager {
    /// Returns whether a segment was copied, so that another may be due.
    pub(super) async fn copy_next(&self, remote: &RemoteLog) -> Result<bool, TaskError> {
        let log = self.led(remote).map(|partition| Arc::clone(partition.log()));
        let log = log.filter(|log| matches!(log.tiering(), Tiering::Copying { .. }));
        let Some(log) = log.filter(|log| log.segments_above(remote.copied_end(log)).0 > 0) else {
            remote.state.lock().waiting_since = None;
            return Ok(false);
        };
        remote.state.lock().waiting_since.get_or_insert_with(Instant::now);
        if !self.metadata.is_ready() {
            return Ok(false);
        }
        self.copy_quota.wait().await;
        let (own, from) = (Arc::clone(&log), remote.copied_end(&log));
        let Some(sealed) = blocking(move || own.segment_to_copy(from, now_ms())).await? else {
            return Ok(false);
        };
        if sealed.base_offset > from {
            // Retention has just taken that segment, or the log starts before its first one.
            let own = Arc::clone(&log);
            if log.local_start_offset() == from && log.log_start_offset().get() == from {
                blocking(move || own.delete_records(sealed.base_offset)).await?;
            }
            return Ok(false);
        }
        self.copy_quota.take(sealed.size_bytes);
        self.reads.counters.copy_requests.inc();
        let copied = self.copy(remote, sealed).await;
        remote.state.lock().uploading = None;
        copied?;
        remote.state.lock().waiting_since = None;
        Ok(remote.copied_end(&log) > from)
    }

    async fn copy(&self, remote: &RemoteLog, sealed: SealedSegment) -> Result<(), TaskError> {
        let mut own_epochs = sealed.leader_epochs.clone();
        own_epochs.truncate_from_start(sealed.base_offset);
        // Kafka cannot read a record without an epoch.
        let none = [EpochEntry { epoch: 0, start_offset: sealed.base_offset }];
        let epochs = Some(own_epochs.entries()).filter(|epochs| !epochs.is_empty()).unwrap_or(&none);
        let new = RemoteSegment::new(
            Uuid(*uuid::Uuid::new_v4().as_bytes()),
            sealed.base_offset..=sealed.next_offset - 1,
            sealed.max_timestamp_ms,
            u32::try_from(sealed.size_bytes).unwrap_or(u32::MAX),
            sealed.transaction_index.is_none(),
        );
        // A failed copy is repeated under its id: a store that is down for days adds no records and no objects.
        let segment = {
            let mut state = remote.state.lock();
            let segment = state.table.unfinished_copy(&new, epochs).unwrap_or(new);
            state.uploading = Some(segment.id);
            segment
        };
        if segment.id == new.id {
            self.metadata.write(remote, &[Change::Added(segment, epochs.to_vec())]).await?;
        }
        let key = |part| layout::key(&remote.id, &segment, part);
        self.store.upload(&key(Part::Log), Source::file(Arc::new(sealed.log), 0, sealed.size_bytes)).await?;
        if sealed.producer_snapshot.is_none() {
            tracing::warn!(partition = %remote.id, offset = sealed.next_offset, "a producer snapshot is missing; copying an empty one");
            self.store
                .upload(&key(Part::ProducerSnapshot), Source::bytes(producer_snapshot::format(&[])))
                .await?;
        }
        for (part, file) in [
            (Part::OffsetIndex, Some(sealed.offset_index)),
            (Part::TimeIndex, Some(sealed.time_index)),
            (Part::TransactionIndex, sealed.transaction_index),
            (Part::ProducerSnapshot, sealed.producer_snapshot),
        ] {
            if let Some(file) = file {
                self.upload_whole(&key(part), file).await?;
            }
        }
        self.store.upload(&key(Part::LeaderEpochs), Source::bytes(sealed.leader_epochs.format())).await?;
        self.metadata.write(remote, &[Change::Moved(segment.id, SegmentState::CopyFinished)]).await?;
        self.reads.counters.copy_bytes.inc_by(sealed.size_bytes);
        tracing::info!(
            partition = %remote.id,
            base_offset = segment.start_offset,
            size_bytes = segment.size_bytes,
            "copied a segment to remote storage"
        );
        Ok(())
    }

    async fn upload_whole(&self, key: &str, file: File) -> Result<(), StoreError> {
        let length = file.metadata().map_err(|error| StoreError::new(ErrorKind::Local, key, error))?.len();
        self.store.upload(key, Source::file(Arc::new(file), 0, length)).await
    }
}
