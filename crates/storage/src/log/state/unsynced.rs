//! Tracks what a log has not yet made durable, and lets one thread at a time sync it.

use std::ops::Range;
use std::sync::atomic::Ordering;

use crate::error::StorageError;
use crate::sync::rank::{self, Held, SYNC_TURN};
use crate::sync::{AtomicBool, AtomicI64, AtomicU64, Condvar, Mutex};

/// What a log has not yet made durable.
///
/// Invariant: every record below the recovery point is on the disk. The recovery point moves down only in a truncation, and
/// a failed sync of metadata leaves that metadata marked as unsynced.
///
/// A thread takes the log's sync lock before its writer lock, and does not hold the writer lock during an ordinary sync.
#[derive(Debug)]
pub(in crate::log) struct Unsynced {
    recovery_point: AtomicI64,
    /// The offsets from the first to the last batch for which `flush.messages` requires a sync. They matter only while the
    /// recovery point is below their end, and change under the writer's lock.
    awaited_start: AtomicI64,
    awaited_end: AtomicI64,
    /// While both are set, every record awaits a sync.
    is_only_copy: AtomicBool,
    syncs_only_copy: AtomicBool,
    last_flush_ms: AtomicI64,
    /// No entry of a transaction index that may need a sync has its abort marker above this offset.
    last_abort: AtomicI64,
    /// How many failures of a sync were counted that no repair has covered yet.
    failed_syncs: AtomicU64,
    turns: Turns,
    /// A segment was rolled or recovered, so periodic maintenance must flush the log.
    is_flush_requested: AtomicBool,
    /// Whether the entries of the partition's directory still need a sync.
    dir: AtomicBool,
    /// Whether the partition directory's entry in the log directory still needs a sync.
    parent: AtomicBool,
    /// Whether `partition.metadata` still needs a sync.
    topic_id: AtomicBool,
    /// Whether the leader epoch checkpoint still needs a sync.
    epochs: AtomicBool,
}

/// The metadata that is not synced when a log has been opened. The fields mean the same as in [`Unsynced`].
#[derive(Debug)]
pub(in crate::log) struct UnsyncedMetadata {
    pub(in crate::log) dir: bool,
    pub(in crate::log) parent: bool,
    pub(in crate::log) topic_id: bool,
}

impl Unsynced {
    pub(in crate::log) fn new(
        recovery_point: i64,
        log_end: i64,
        metadata: &UnsyncedMetadata,
        now_ms: i64,
    ) -> Self {
        Self {
            recovery_point: AtomicI64::new(recovery_point),
            awaited_start: AtomicI64::new(0),
            awaited_end: AtomicI64::new(0),
            is_only_copy: AtomicBool::new(false),
            syncs_only_copy: AtomicBool::new(false),
            last_flush_ms: AtomicI64::new(now_ms),
            last_abort: AtomicI64::new(log_end - 1),
            turns: Turns::default(),
            // Request an early flush of the records that a crash left unflushed. Otherwise a server that crashes repeatedly
            // would recover the same records at every startup.
            is_flush_requested: AtomicBool::new(recovery_point < log_end),
            // The crash may have interrupted a flush that had replaced the leader epoch checkpoint.
            epochs: AtomicBool::new(recovery_point < log_end),
            dir: AtomicBool::new(metadata.dir || recovery_point < log_end),
            parent: AtomicBool::new(metadata.parent),
            topic_id: AtomicBool::new(metadata.topic_id),
            failed_syncs: AtomicU64::new(0),
        }
    }

    /// Waits until no other thread syncs this log, and takes the sync lock. Returns `None` if `is_done` becomes true first.
    pub(in crate::log) fn take_turn(&self, is_done: impl Fn() -> bool) -> Option<Turn<'_>> {
        self.turns.take(is_done)
    }

    pub(in crate::log) fn recovery_point(&self) -> i64 {
        self.recovery_point.load(Ordering::Acquire)
    }

    /// The number of records between the recovery point and `log_end`.
    pub(in crate::log) fn records(&self, log_end: i64) -> i64 {
        log_end - self.recovery_point.load(Ordering::Relaxed)
    }

    /// Notes that the records at `offsets` must not be acknowledged before a sync. Call it before they become readable.
    pub(in crate::log) fn await_sync(&self, offsets: Range<i64>) {
        if self.first_required().is_none() {
            self.awaited_start.store(offsets.start, Ordering::Release);
        }
        self.awaited_end.store(offsets.end, Ordering::Release);
    }

    pub(in crate::log) fn set_only_copy(&self, is_only_copy: bool) {
        self.is_only_copy.store(is_only_copy, Ordering::Release);
    }

    /// `flush.messages=1` counts as unset here, so that a change between the two releases no batch that awaits a sync.
    pub(in crate::log) fn set_flush_messages(&self, flush_messages: Option<i64>) {
        self.syncs_only_copy.store(flush_messages.is_none_or(|most| most <= 1), Ordering::Release);
    }

    /// The offset from which records must not be acknowledged before a sync, if there is one. Load the log end before this.
    pub(in crate::log) fn first_awaited(&self) -> Option<i64> {
        if self.is_only_copy.load(Ordering::Acquire) && self.syncs_only_copy.load(Ordering::Acquire) {
            return Some(self.recovery_point());
        }
        self.first_required()
    }

    /// The first record that lacks the sync that `flush.messages` requires.
    pub(in crate::log) fn first_required(&self) -> Option<i64> {
        let (end, recovery_point) = (self.awaited_end.load(Ordering::Acquire), self.recovery_point());
        (recovery_point < end).then(|| self.awaited_start.load(Ordering::Acquire).max(recovery_point))
    }

    /// Whether a thread is syncing the log.
    pub(in crate::log) fn is_syncing(&self) -> bool {
        *self.turns.taken.lock()
    }

    pub(in crate::log) fn last_flush_ms(&self) -> i64 {
        self.last_flush_ms.load(Ordering::Relaxed)
    }

    /// Notes that everything below `offset` is on the disk.
    pub(in crate::log) fn mark_flushed(&self, offset: i64, now_ms: i64) {
        self.recovery_point.fetch_max(offset, Ordering::AcqRel);
        self.last_flush_ms.store(now_ms, Ordering::Relaxed);
    }

    pub(in crate::log) fn failed_syncs(&self) -> u64 {
        self.failed_syncs.load(Ordering::Acquire)
    }

    pub(in crate::log) fn count_failed_sync(&self) {
        self.failed_syncs.fetch_add(1, Ordering::AcqRel);
    }

    /// Forgets the `failed_syncs` that were counted when a repair began. A later failure needs another repair.
    pub(in crate::log) fn mark_repaired(&self, failed_syncs: u64) {
        self.failed_syncs.fetch_sub(failed_syncs, Ordering::AcqRel);
    }

    /// Lowers the recovery point to `offset`, and returns its previous value.
    pub(in crate::log) fn lower_recovery_point(&self, offset: i64) -> i64 {
        let is_awaited = self.first_required().is_some_and(|first| first < offset);
        self.awaited_end.fetch_min(if is_awaited { offset } else { 0 }, Ordering::AcqRel);
        self.recovery_point.fetch_min(offset, Ordering::AcqRel)
    }

    /// Sets the recovery point to `offset`, for a log that is now empty and starts at that offset.
    pub(in crate::log) fn restart_at(&self, offset: i64) {
        self.recovery_point.store(offset, Ordering::Release);
    }

    pub(in crate::log) fn is_flush_requested(&self) -> bool {
        self.is_flush_requested.load(Ordering::Acquire)
    }

    pub(in crate::log) fn clear_flush_request(&self) {
        self.is_flush_requested.store(false, Ordering::Release);
    }

    /// Notes that a segment was rolled, which changes the directory and requests a flush.
    pub(in crate::log) fn mark_rolled(&self) {
        self.mark_dir_changed();
        self.is_flush_requested.store(true, Ordering::Release);
    }

    /// Notes that the abort marker at `offset` was added to a transaction index, whose file may be new.
    pub(in crate::log) fn mark_aborted(&self, offset: i64) {
        self.last_abort.store(offset, Ordering::Release);
        self.mark_dir_changed();
    }

    /// Whether an abort marker may be at the recovery point or above it.
    pub(in crate::log) fn has_aborts(&self) -> bool {
        self.last_abort.load(Ordering::Acquire) >= self.recovery_point()
    }

    pub(in crate::log) fn mark_dir_changed(&self) {
        self.dir.store(true, Ordering::Relaxed);
    }

    /// Notes that the leader epoch checkpoint was replaced.
    pub(in crate::log) fn mark_epochs_written(&self) {
        self.epochs.store(true, Ordering::Relaxed);
        self.mark_dir_changed();
    }

    pub(in crate::log) fn has_epochs(&self) -> bool {
        self.epochs.load(Ordering::Relaxed)
    }

    /// Calls `sync` if the leader epoch checkpoint is not synced.
    pub(in crate::log) fn sync_epochs(
        &self,
        sync: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        sync_entries(&self.epochs, sync)
    }

    /// Calls `sync` if the partition's directory has changes that are not yet synced to disk.
    pub(in crate::log) fn sync_dir(
        &self,
        sync: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        sync_entries(&self.dir, sync)
    }

    /// Calls `sync` unless the log directory has already been synced since the partition's directory was added to it.
    pub(in crate::log) fn sync_parent(
        &self,
        sync: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        sync_entries(&self.parent, sync)
    }

    pub(in crate::log) fn has_topic_id(&self) -> bool {
        self.topic_id.load(Ordering::Acquire)
    }

    /// Calls `sync` if `partition.metadata` is not synced. The file counts as unsynced until `sync` returns,
    /// so that no concurrent append overtakes it.
    pub(in crate::log) fn sync_topic_id(
        &self,
        sync: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if self.has_topic_id() {
            sync()?;
            self.topic_id.store(false, Ordering::Release);
        }
        Ok(())
    }
}

/// Syncs a file or directory if the flag `are_unsynced` is set, and clears the flag. If the sync fails, the flag stays set, because
/// losing a file's directory entry loses the file's data too.
fn sync_entries(
    are_unsynced: &AtomicBool,
    sync: impl FnOnce() -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    if !are_unsynced.swap(false, Ordering::Relaxed) {
        return Ok(());
    }
    sync().inspect_err(|_| are_unsynced.store(true, Ordering::Relaxed))
}

/// A lock for group commit. When it is released, all waiters wake and check whether they still need to sync. A fair lock
/// would wake only the next waiter, and an unfair one would let newcomers overtake waiters whose work is already done.
#[derive(Debug, Default)]
struct Turns {
    taken: Mutex<bool>,
    ended: Condvar,
}

impl Turns {
    /// Waits for the lock that lets one thread at a time sync the log. Returns `None` if `is_done` becomes true first.
    fn take(&self, is_done: impl Fn() -> bool) -> Option<Turn<'_>> {
        rank::check(SYNC_TURN, false);
        let mut taken = self.taken.lock();
        loop {
            if is_done() {
                return None;
            }
            if !*taken {
                *taken = true;
                return Some(Turn { turns: self, _held: Held::new() });
            }
            taken = self.ended.wait(taken);
        }
    }
}

/// A guard that releases the group commit lock when it is dropped.
#[derive(Debug)]
pub(in crate::log) struct Turn<'a> {
    turns: &'a Turns,
    _held: Held<SYNC_TURN>,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        *self.turns.taken.lock() = false;
        self.turns.ended.notify_all();
    }
}
