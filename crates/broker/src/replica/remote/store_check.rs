//! Checks that the store is the one that the metadata describes, before a segment is copied to it or deleted from it.
//!
//! An unmounted volume is an empty directory, and a wrong prefix accepts uploads. Either can begin at any time, so every
//! step looks for a segment that was copied earlier. A plug-in need not tell a missing segment from a failure, and could not be
//! asked for the confirmation, so only its new copies are checked.
//!
//! The check tries the partition's newest and oldest segment, then the newest of up to eight other partitions. An object that
//! cannot be read is skipped. If no other one is found and the store is not confirmed, `/health` shows that error.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weir_tier::layout::{self, Part};
use weir_tier::metadata::{RemoteSegment, SegmentState};
use weir_tier::store::{ErrorKind, StoreError, StoreKind};

use super::tasks::Task;
use super::{RemoteLog, RemoteLogManager, TaskError};
use crate::replica::remote_log::{Alarm, CONFIRMATION_KEY};

/// The maximum number of other partitions whose segments are looked for if a partition's own segments are inconclusive.
const MAX_OTHER_LOGS: usize = 8;
/// A check gives up on the remote store, and asks for no further segments, once the store has failed twice and the check has
/// taken this long.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);

/// Whether a segment's objects are in the store. That includes a segment that awaits deletion, because the objects stay until
/// DELETE_STARTED is committed.
fn is_stored(segment: &&RemoteSegment) -> bool {
    segment.state == SegmentState::CopyFinished
}

fn newest(remote: &RemoteLog) -> Option<RemoteSegment> {
    remote.state.lock().table.iter().rfind(is_stored).copied()
}

impl RemoteLogManager {
    /// Fails unless the remote store contains a segment that the metadata lists, or the metadata lists none.
    pub(super) async fn verify_store(&self, remote: &Arc<RemoteLog>) -> Result<(), TaskError> {
        let outcome = self.find_recorded_segment(remote).await;
        self.is_store_verified.store(outcome.is_ok(), Ordering::Relaxed);
        outcome
    }

    /// Checks before an upload that the remote store is the one that the segment metadata describes. If the previous check
    /// passed, a failed store request does not stop the upload, because only [`Self::verify_copy`] decides whether a copy is
    /// accepted.
    pub(super) async fn verify_before_copy(&self, remote: &Arc<RemoteLog>) -> Result<(), TaskError> {
        if !self.is_store_verified.load(Ordering::Relaxed) {
            return self.verify_store(remote).await;
        }
        match self.find_recorded_segment(remote).await {
            Err(TaskError::Store(_)) => Ok(()),
            outcome => outcome,
        }
    }

    /// Fails unless the objects that were just uploaded are in the right store.
    pub(super) async fn verify_copy(
        &self,
        remote: &Arc<RemoteLog>,
        segment: &RemoteSegment,
    ) -> Result<(), TaskError> {
        // Verify the remote store before looking for the newly copied objects, because remounting a volume hides whatever
        // was written while it was unmounted.
        self.verify_store(remote).await?;
        let is_directory = self.store.kind() == StoreKind::File;
        for part in Part::ALL {
            let exists = part != Part::TransactionIndex || segment.has_txn_index;
            if part == Part::Log || (is_directory && exists) {
                self.store.size(&layout::key(&remote.id, segment, part)).await?;
            }
        }
        Ok(())
    }

    async fn has(&self, key: &str) -> Result<bool, StoreError> {
        match self.store.size(key).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Raises or clears the wrong-store alarm, which stops local retention on this broker because the local segments may be
    /// the only copies. A task that finds the wrong remote store keeps the alarm raised until it succeeds or has no work.
    pub(super) fn update_alarm(&self, task: Task, remote: &RemoteLog, outcome: &Result<bool, TaskError>) {
        let was_raised = self.reads.wrong_store.is_raised();
        let alarm = match outcome {
            Ok(_) => None,
            Err(TaskError::WrongStore(_)) => Some(Alarm::clone(&self.reads.wrong_store)),
            Err(_) => return,
        };
        let raises = alarm.is_some() && !was_raised;
        remote.state.lock().alarms[task as usize] = alarm;
        if raises {
            for remote in self.all() {
                if let Some(partition) = self.partition_of(&remote) {
                    remote.copied_end(partition.log());
                }
            }
        }
    }

    async fn find_recorded_segment(&self, remote: &Arc<RemoteLog>) -> Result<(), TaskError> {
        if self.has_plugin() {
            return Ok(());
        }
        loop {
            let (last, oldest) = (newest(remote), remote.state.lock().table.iter().find(is_stored).copied());
            let oldest = oldest.filter(|it| Some(it.id) != last.map(|last| last.id));
            let own = [(last, Part::Log), (oldest, Part::Log), (last, Part::OffsetIndex)];
            let own = own.into_iter().filter_map(|(it, part)| Some((Arc::clone(remote), it?, part)));
            let mut witnesses: Vec<_> = own.collect();
            witnesses.extend(self.other_segments(remote, last));
            let (began, mut failure) = (Instant::now(), None);
            for (owner, segment, part) in &witnesses {
                match self.has(&layout::key(&owner.id, segment, *part)).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => {}
                    Err(error) if failure.is_none() => failure = Some(error),
                    Err(_) if began.elapsed() > GIVE_UP_AFTER => break,
                    Err(_) => {}
                }
            }
            let Some((owner, segment, _)) = witnesses.into_iter().next() else { return Ok(()) };
            match (self.has(CONFIRMATION_KEY).await, failure) {
                (Ok(true), _) => return Ok(()),
                (_, Some(error)) | (Err(error), None) => return Err(error.into()),
                (Ok(false), None) => {}
            }
            // Refresh the metadata before blaming the store, because this or another broker may have deleted the missing
            // segment meanwhile.
            self.metadata.refresh(&owner).await?;
            if owner.state.lock().table.iter().filter(is_stored).any(|it| it.id == segment.id) {
                return Err(TaskError::WrongStore(layout::key(&owner.id, &segment, Part::Log)));
            }
        }
    }

    /// Returns one segment from each of a few partitions other than `remote`. `last` is the newest segment of `remote`.
    fn other_segments(
        &self,
        remote: &RemoteLog,
        last: Option<RemoteSegment>,
    ) -> Vec<(Arc<RemoteLog>, RemoteSegment, Part)> {
        let logs = self.logs.lock();
        let others = || logs.values().filter(|other| other.key() != remote.key());
        // Where another broker's segment copy must be checked, this broker's own copies are no substitute. A broker that is
        // configured with the wrong remote store still finds its own copies there.
        let needs_foreign = match last {
            Some(last) => last.is_foreign,
            None => others().any(|other| newest(other).is_some_and(|it| it.is_foreign)),
        };
        let counts = |it: &&RemoteSegment| is_stored(it) && (it.is_foreign || !needs_foreign);
        others()
            .filter_map(|other| {
                let segment = other.state.lock().table.iter().rfind(counts).copied()?;
                Some((Arc::clone(other), segment, Part::Log))
            })
            .take(MAX_OTHER_LOGS)
            .collect()
    }
}
