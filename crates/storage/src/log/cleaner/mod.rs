//! Log compaction with Kafka's semantics and files.
//!
//! A pass maps the keys of the dirty section to their latest offsets until the map is full (`key_map`), then rewrites
//! the log up to there, a group of segments at a time (`pass`, `filter`, `output`). Each group replaces its originals
//! through `.cleaned` and `.swap` files (`swap`). `backlog` decides what is cleanable. Only synced records are mapped,
//! and their transaction markers are synced first, so a power failure cannot take the record that superseded a removed one.
//!
//! | item | retained until |
//! |---|---|
//! | a record | a later committed record has its key |
//! | a tombstone | the first pass that comes `delete.retention.ms` after it was first cleaned |
//! | aborted records, records without a key | the first pass |
//! | a transaction marker | `delete.retention.ms` after the transaction's last batch was removed |
//! | a producer's last batch | the producer expires; the header remains after its records are removed |
//!
//! A log is eligible when its dirty ratio exceeds `min.cleanable.dirty.ratio`, or a dirty record is older than
//! `max.compaction.lag.ms`. The cleaner stops before the active segment, the last stable offset, records that are not
//! yet synced, and the first segment within `min.compaction.lag.ms`. As in Kafka, only an append rolls the active
//! segment.
//!
//! Unchanged batches are copied without recompression, and an unchanged segment is not rewritten unless it is merged
//! with others.

mod backlog;
mod filter;
mod key_map;
mod output;
mod pass;
pub(crate) mod records;
mod swap;
mod transactions;

use std::sync::atomic::Ordering;

use weir_budget::BudgetError;

pub use self::backlog::CleanerBacklog;
use crate::error::StorageError;
use crate::fs::no_wait;
use crate::log::Log;
use crate::sync::rank::{FILES, REMOVAL};
use crate::sync::{AtomicBool, AtomicI64, AtomicU64, MutexGuard, RecursiveRwLock, RecursiveRwLockReadGuard};

/// The settings of a compacted topic, and the cleaner's own.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CleanerConfig {
    /// `delete.retention.ms`: how long tombstones and obsolete markers stay after their first cleaning.
    pub delete_retention_ms: i64,
    /// `min.compaction.lag.ms`: a segment with a younger record is not cleaned.
    pub min_compaction_lag_ms: i64,
    /// `max.compaction.lag.ms`: a log with an older dirty record is cleaned whatever its dirty ratio.
    pub max_compaction_lag_ms: i64,
    /// `min.cleanable.dirty.ratio`: the dirty fraction of a log from which it is cleaned.
    pub min_cleanable_dirty_ratio: f64,
    /// The maximum size of the cleaner's key map, at 16 bytes per slot. The map also takes at most half of the available
    /// memory in its budget.
    pub max_map_bytes: u64,
    /// The fraction of the cleaner's key map that may be filled; clamped to 0.05..=0.95.
    pub map_load_factor: f64,
}

impl Default for CleanerConfig {
    fn default() -> Self {
        Self {
            delete_retention_ms: 86_400_000,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX,
            min_cleanable_dirty_ratio: 0.5,
            max_map_bytes: 128 << 20,
            map_load_factor: 0.9,
        }
    }
}

/// Statistics of one cleaner pass.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct CleanerStats {
    /// The bytes of the log's dirty section whose keys were added to the key map.
    pub mapped_bytes: u64,
    /// The bytes of the segments that the cleaner read and filtered.
    pub read_bytes: u64,
    /// The bytes that the log cleaner kept of the segments that it filtered.
    pub retained_bytes: u64,
    /// The number of distinct keys in the cleaner's key map.
    pub keys: u64,
    /// The fraction of the cleaner's key map that was filled, 0 to 1.
    pub map_utilization: f64,
    /// The first offset whose key this cleaner pass did not process. The log's dirty section now begins there.
    pub end_offset: i64,
}

/// Why a cleaner pass ended early. The segments that it had already replaced stay replaced.
#[derive(Debug, thiserror::Error)]
pub enum CleanerError {
    /// The caller stopped the pass, or retention, truncation or deletion removed its segments.
    #[error("the pass was interrupted")]
    Interrupted,
    /// The cleaner's memory budget has too little free memory, at least for now.
    #[error("not enough memory; raise memory.budget.bytes if this persists: {0}")]
    Memory(#[from] BudgetError),
    /// The log cannot be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The compaction state that the log cleaner keeps for one log.
#[derive(Debug)]
pub(crate) struct Cleaning {
    /// A lock that the cleaner holds exclusively while it replaces segment files. It is taken after the removal lock and
    /// before `Log::writer`.
    files: RecursiveRwLock<(), FILES>,
    /// The first dirty offset, or -1 if the log was never cleaned.
    checkpoint: AtomicI64,
    /// Whether this process has made sure that the checkpoint file has an entry for the log.
    is_checkpointed: AtomicBool,
    /// The offset up to which the last cleaner pass intended to clean. The log needs more passes until its cleaner
    /// checkpoint reaches this offset.
    target: AtomicI64,
    truncations: AtomicU64,
    /// When the last cleaner pass failed, or -1 if it did not.
    failed_ms: AtomicI64,
    /// Set if replacing segments by their cleaned copy could be neither completed nor undone. The next startup completes it.
    has_stuck_swap: AtomicBool,
}

impl Cleaning {
    pub(crate) fn new(was_cleaned: bool) -> Self {
        Self {
            files: RecursiveRwLock::default(),
            checkpoint: AtomicI64::new(if was_cleaned { 0 } else { -1 }),
            is_checkpointed: AtomicBool::new(false),
            target: AtomicI64::new(-1),
            truncations: AtomicU64::new(0),
            failed_ms: AtomicI64::new(-1),
            has_stuck_swap: AtomicBool::new(false),
        }
    }
}

impl Log {
    /// The log's entry in `cleaner-offset-checkpoint`: its first dirty offset. `None` if it was never cleaned.
    pub fn cleaner_checkpoint(&self) -> Option<i64> {
        Some(self.cleaning.checkpoint.load(Ordering::Acquire)).filter(|offset| *offset >= 0)
    }

    /// When cleaning of this log last failed, unless it has succeeded since. The code that schedules the cleaner's passes
    /// sets it.
    pub fn uncleanable_since_ms(&self) -> Option<i64> {
        Some(self.cleaning.failed_ms.load(Ordering::Relaxed)).filter(|ms| *ms >= 0)
    }

    /// Sets [`Self::uncleanable_since_ms`].
    pub fn set_uncleanable_since_ms(&self, failed_ms: Option<i64>) {
        self.cleaning.failed_ms.store(failed_ms.unwrap_or(-1), Ordering::Relaxed);
    }

    /// Restores the first dirty offset. An offset beyond the log end belongs to records that are gone, so the whole
    /// log is dirty.
    pub(crate) fn restore_cleaner_checkpoint(&self, offset: i64) {
        let offset = if offset > self.log_end_offset().get() { 0 } else { offset };
        self.cleaning.checkpoint.store(offset, Ordering::Release);
    }

    /// Notes that the cleaner checkpoint has an entry for the log.
    pub(crate) fn mark_checkpointed(&self) {
        self.cleaning.is_checkpointed.store(true, Ordering::Release);
    }

    /// Gives the log an entry in the cleaner checkpoint, durably. Call it before the log gets a gap in its offsets: the topic's
    /// settings can change, and only that entry then tells the next startup that no records are missing.
    pub(super) fn prepare_for_gaps(&self) -> Result<(), StorageError> {
        if !self.cleaning.is_checkpointed.load(Ordering::Acquire) {
            self.integrity.mark_compacted();
            self.cleaning.checkpoint.fetch_max(0, Ordering::AcqRel);
            self.log_dir.checkpoint_as_compacted(&self.topic_partition)?;
            self.mark_checkpointed();
        }
        Ok(())
    }

    /// While the guard lives, segments and their indexes are not replaced. May be nested.
    pub(crate) fn pin_files(&self) -> RecursiveRwLockReadGuard<'_, (), FILES> {
        self.cleaning.files.read()
    }

    /// As [`Self::pin_files`], but gives up after a short wait if the cleaner is replacing segments.
    pub(crate) fn try_pin_files(&self) -> Option<RecursiveRwLockReadGuard<'_, (), FILES>> {
        self.cleaning.files.try_read_for(no_wait::LOCK_TIMEOUT)
    }

    /// Interrupts the cleaner pass in progress. Call it before a truncation to `offset`, and hold the guard until that
    /// ends.
    pub(crate) fn interrupt_cleaning(&self, offset: i64) -> MutexGuard<'_, (), REMOVAL> {
        let no_swap = self.lock_removal();
        if offset < self.log_end_offset().get() {
            self.cleaning.truncations.fetch_add(1, Ordering::AcqRel);
            // The truncation removes the whole batch that contains `offset`, and a batch lies within one segment.
            let base_offset = self.segment_for(offset).0.base_offset.min(offset.max(0));
            self.cleaning.checkpoint.fetch_min(base_offset, Ordering::AcqRel);
            self.cleaning.target.store(-1, Ordering::Release);
        }
        no_swap
    }

    /// Takes a lock that prevents the partition's deletion. After a deletion, this log's paths may name another log's files.
    fn lock_paths(&self) -> Result<MutexGuard<'_, (), REMOVAL>, CleanerError> {
        let guard = self.lock_removal();
        if self.is_out_of_service() { Err(CleanerError::Interrupted) } else { Ok(guard) }
    }
}
