//! Tracks the remote segments of one partition's log, and how they connect to its local segments. The partition owns this
//! state; the `remote` module has the tasks that read and change it.

mod error;
mod failed_upload;
mod replay;
mod unchecked_copy;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_protocol::records::BatchHeader;
use weir_protocol::wire::Uuid;
use weir_storage::{Log, StorageError, Tiering};
use weir_tier::metadata::record::Record;
use weir_tier::metadata::{Described, PartitionId, Readable, RemoteSegment, SegmentTable};
use weir_tier::store::StoreError;

pub(super) use self::error::CONFIRMATION_KEY;
pub(crate) use self::error::TaskError;
pub(super) use self::failed_upload::FailedUpload;
use self::replay::Replay;
pub(super) use self::unchecked_copy::UncheckedCopy;
use crate::runtime::now_ms;

/// How long a read waits for the partition's table of remote segments to catch up with the metadata topic before the client
/// gets a retriable error.
const CATCH_UP_WAIT: Duration = Duration::from_secs(3);
const CATCH_UP_POLL: Duration = Duration::from_millis(25);

/// An alarm that is raised while the last check of any tiered storage task found the wrong remote store. Each such task
/// keeps a clone.
#[derive(Clone, Default)]
pub(super) struct Alarm(Arc<()>);

impl Alarm {
    pub(super) fn is_raised(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// The remote segments of one partition.
pub(crate) struct RemoteLog {
    pub(super) id: PartitionId,
    pub(super) state: Mutex<State>,
    /// The partition of the metadata topic that holds this log's records, once it has any.
    pub(super) home: OnceLock<i32>,
    /// For each background task of tiered storage, whether this log is in the task's queue.
    pub(super) is_queued: [AtomicBool; 3],
    /// Whether other brokers write this log's remote metadata too, so that this broker's list of its remote segments can be
    /// out of date.
    pub(super) is_replicated: bool,
    wrong_store: Arc<Alarm>,
}

pub(super) struct State {
    pub(super) table: SegmentTable,
    /// The id of the segment that is being uploaded to remote storage. Its objects must not be deleted during the upload.
    pub(super) uploading: Option<Uuid>,
    /// The segment id of this process's last upload.
    pub(super) last_upload: Option<Uuid>,
    pub(super) failed_upload: Option<Box<FailedUpload>>,
    /// How many segments the next round of deletions skips, because the previous rounds could not delete them.
    pub(super) skipped_deletions: u16,
    pub(super) unchecked_copy: Option<Box<UncheckedCopy>>,
    /// Why no further segment is copied to remote storage in this leader epoch.
    pub(super) copy_refusal: Option<Box<(i32, StoreError)>>,
    /// How far this log has been replayed from the `__remote_log_metadata` topic. A standalone server does not use it.
    pub(super) replay: Replay,
    /// The time since which a closed segment has waited for its copy to remote storage while no segment was copied.
    pub(super) waiting_since: Option<Instant>,
    /// For each background task of tiered storage, the error of its last step on this log, if that failed.
    pub(super) errors: [Option<Box<str>>; 3],
    /// For each background task of tiered storage, the alarm that it has raised if it found the remote store to be the wrong
    /// one.
    pub(super) alarms: [Option<Alarm>; 3],
}

impl std::fmt::Debug for RemoteLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RemoteLog({})", self.id)
    }
}

impl RemoteLog {
    pub(super) fn new(
        id: PartitionId,
        table: SegmentTable,
        home: Option<i32>,
        is_replicated: bool,
        wrong_store: Arc<Alarm>,
    ) -> Self {
        Self {
            id,
            state: Mutex::new(State {
                table,
                uploading: None,
                last_upload: None,
                failed_upload: None,
                skipped_deletions: 0,
                unchecked_copy: None,
                copy_refusal: None,
                replay: Replay::default(),
                waiting_since: None,
                errors: Default::default(),
                alarms: Default::default(),
            }),
            home: home.map_or_else(OnceLock::new, OnceLock::from),
            is_queued: Default::default(),
            is_replicated,
            wrong_store,
        }
    }

    /// The topic id and partition index that identify this remote log.
    pub(super) fn key(&self) -> (Uuid, i32) {
        (self.id.topic_id, self.id.partition)
    }

    /// Whether the table of remote segments includes all copies and deletions by the leaders before `leader_epoch`.
    pub(crate) fn is_current(&self, leader_epoch: i32) -> bool {
        !self.is_replicated || self.state.lock().replay.is_current(leader_epoch)
    }

    /// Waits a short time for the table of remote segments to catch up with earlier leaders (see [`Self::is_current`]).
    /// Returns whether it has.
    pub(super) async fn becomes_current(&self, leader_epoch: impl Fn() -> i32) -> bool {
        let began = Instant::now();
        while !self.is_current(leader_epoch()) {
            if began.elapsed() > CATCH_UP_WAIT {
                return false;
            }
            tokio::time::sleep(CATCH_UP_POLL).await;
        }
        true
    }

    /// Applies a record from partition `home` of the remote log metadata topic, as [`Replay::apply`] does.
    pub(super) fn apply(
        &self,
        record: Record,
        (home, from): (i32, i64),
        offset: i64,
        batch: &BatchHeader,
    ) -> Result<(), TaskError> {
        let State { replay, table, .. } = &mut *self.state.lock();
        if replay.position_in(home).is_none() {
            return Ok(());
        }
        replay.apply(table, record, (from, offset), batch)
    }

    /// Describes a segment using the table of remote segments. If the segment has just been removed from it, only the fields
    /// of `segment` are used.
    pub(super) fn describe(&self, segment: &RemoteSegment) -> Described {
        let table = &self.state.lock().table;
        table.describe(&self.id, table.get(segment.start_offset, segment.id).unwrap_or(segment))
    }

    pub(super) fn custom_metadata(&self, segment: Uuid) -> Option<Box<[u8]>> {
        self.state.lock().table.annotation(segment)?.custom_metadata.clone()
    }

    /// Finds the remote segment from which `offset` can be read under the log's leader epochs.
    pub(super) fn find(&self, log: &Log, offset: i64) -> Option<Readable> {
        let chain = log.leader_epochs();
        self.state.lock().table.find(offset, chain.entries())
    }

    /// The first offset that is not copied to remote storage yet. From now on, local retention may delete the offsets below
    /// it, unless the remote store is the wrong one.
    pub(crate) fn copied_end(&self, log: &Log) -> i64 {
        // On a cluster member, only offsets up to the log end count as copied, because what a follower has not fetched yet
        // may turn out to differ from the remote segments.
        let log_end = if self.is_replicated { log.log_end_offset().get() } else { i64::MAX };
        let chain = log.leader_epochs();
        let state = self.state.lock();
        let end = state.table.copied_end(log.local_start_offset(), chain.entries()).min(log_end);
        // Keep the lock until the end of the copied offsets is set, so that no remote segment is marked for deletion
        // meanwhile.
        if self.wrong_store.is_raised() {
            log.set_copied_end(0);
        } else if !self.is_replicated || state.replay.is_settled() {
            log.set_copied_end(end);
        }
        end
    }

    /// Marks all remote segments for deletion if the topic is no longer tiered (KIP-950).
    pub(super) fn abandon_if_disabled(&self, log: &Log) {
        let mut state = self.state.lock();
        if log.tiering() == Tiering::Off {
            state.table.doom(|_| true);
            log.set_copied_end(0);
        }
    }

    /// Repairs what a crash or a lost file left inconsistent between the local log and the remote segments.
    pub(super) fn reconcile(&self, log: &Log) -> Result<(), StorageError> {
        let (first, end) = {
            let (state, log_start) = (self.state.lock(), log.log_start_offset().get());
            let finished = || state.table.iter().filter(|it| it.is_finished() && it.end_offset >= log_start);
            (finished().next().map(|it| it.start_offset), finished().map(|it| it.end_offset + 1).max())
        };
        if let (Some(first), Some(end), 0) = (first, end, log.log_end_offset().get()) {
            tracing::warn!(partition = %self.id, end, "the local log is empty; continuing after its remote segments");
            log.resume_after_remote(first, end, now_ms())?;
        }
        self.fit_start(log, first)?;
        self.copied_end(log);
        Ok(())
    }

    /// Raises a new leader's log start offset past the remote segments that earlier leaders deleted. This cannot be undone,
    /// so it fails instead if no metadata record was found, or if `placement` (the check of the metadata topic's partition
    /// count) is an error.
    ///
    /// If only the oldest metadata records are missing, their segments look deleted and the log start offset is raised, as
    /// in Kafka.
    pub(super) fn reconcile_leader(
        &self,
        log: &Log,
        placement: Result<(), TaskError>,
    ) -> Result<(), TaskError> {
        let (local_start, chain) = (log.local_start_offset(), log.leader_epochs());
        let log_start = log.log_start_offset().get();
        let first = self.state.lock().table.readable_from(log_start, chain.entries(), |_| true).next();
        let first = first.map(|found| found.segment.start_offset);
        let given_up = log_start..first.unwrap_or(i64::MAX).min(local_start);
        if !given_up.is_empty() {
            placement?;
            if !self.state.lock().replay.has_records {
                return Err(TaskError::Unrecorded(given_up));
            }
        }
        Ok(self.fit_start(log, first)?)
    }

    /// Adjusts the log start offset and the oldest leader epochs to match the first remote segment, whose start offset is
    /// `first`.
    fn fit_start(&self, log: &Log, first: Option<i64>) -> Result<(), StorageError> {
        let start = first.unwrap_or(i64::MAX).min(log.local_start_offset());
        if start > log.log_start_offset().get() {
            tracing::info!(partition = %self.id, start, "raising the log start to the first offset that any segment has");
            log.delete_records(start)?;
        }
        let known = log.leader_epochs().earliest();
        let known_from = known.map_or(log.local_start_offset(), |entry| entry.start_offset);
        if known_from > log.log_start_offset().get() {
            let older =
                self.state.lock().table.epochs_below(known_from, known.map_or(i32::MAX, |entry| entry.epoch));
            if !older.is_empty() {
                tracing::warn!(partition = %self.id, "restoring leader epochs from the metadata of remote segments");
                log.restore_epochs(&older)?;
            }
        }
        Ok(())
    }
}
