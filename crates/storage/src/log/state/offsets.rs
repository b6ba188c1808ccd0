//! The offsets that a log publishes to readers.

use std::sync::atomic::Ordering;

use super::Unsynced;
use crate::sync::{AtomicBool, AtomicI64, Mutex};

/// The value of `first_unstable` when no transaction is open.
const NONE: i64 = i64::MAX;

/// The offsets that readers load without a lock.
///
/// Invariant: `high_watermark <= log_end <= written_end` whenever no truncation is in progress. An append moves them from
/// right to left, and only a truncation lowers them.
///
/// Only the holder of the writer's lock changes the offsets, except that any thread may advance the high watermark.
/// The lock of `wanted_high_watermark` orders such an advance with a truncation. No other lock is taken while it is held.
#[derive(Debug)]
pub(in crate::log) struct Offsets {
    log_start: AtomicI64,
    log_end: AtomicI64,
    /// The log end including an append in progress. It moves before the active segment's size does.
    written_end: AtomicI64,
    high_watermark: AtomicI64,
    /// If set, appends do not move the high watermark; replication advances it explicitly.
    is_high_watermark_manual: AtomicBool,
    /// The highest offset to which the high watermark was asked to advance. It gets there once the batches below that offset
    /// await no sync.
    wanted_high_watermark: Mutex<i64>,
    /// The first offset of an open transaction.
    first_unstable: AtomicI64,
    /// Set if the high watermark moved while the writer waited for the disk, so the published first unstable offset may be
    /// too low.
    is_first_unstable_stale: AtomicBool,
}

impl Offsets {
    pub(in crate::log) fn new(log_start: i64, high_watermark: i64, log_end: i64) -> Self {
        Self {
            log_start: AtomicI64::new(log_start),
            log_end: AtomicI64::new(log_end),
            written_end: AtomicI64::new(log_end),
            high_watermark: AtomicI64::new(high_watermark),
            is_high_watermark_manual: AtomicBool::new(false),
            wanted_high_watermark: Mutex::new(high_watermark),
            first_unstable: AtomicI64::new(NONE),
            is_first_unstable_stale: AtomicBool::new(false),
        }
    }

    pub(in crate::log) fn log_start(&self) -> i64 {
        self.log_start.load(Ordering::Acquire)
    }

    pub(in crate::log) fn set_log_start(&self, offset: i64) {
        self.log_start.store(offset, Ordering::Release);
    }

    pub(in crate::log) fn log_end(&self) -> i64 {
        self.log_end.load(Ordering::Acquire)
    }

    /// Returns the log end offset to a caller that holds the log's writer lock. That lock provides the memory ordering, so
    /// the atomic load needs none.
    pub(in crate::log) fn log_end_relaxed(&self) -> i64 {
        self.log_end.load(Ordering::Relaxed)
    }

    pub(in crate::log) fn written_end(&self) -> i64 {
        self.written_end.load(Ordering::Acquire)
    }

    /// Publishes the end offset of a batch that was just written. Call it before the batch becomes readable.
    pub(in crate::log) fn begin_append(&self, next_offset: i64) {
        self.written_end.store(next_offset, Ordering::Release);
    }

    /// Moves the log end past the batch that [`Self::begin_append`] announced.
    pub(in crate::log) fn finish_append(&self, next_offset: i64) {
        self.log_end.store(next_offset, Ordering::Release);
    }

    /// Sets the log end after a truncation, and lowers the high watermark and the end of the remote copy to it.
    pub(in crate::log) fn truncate(&self, end_offset: i64, copied_end: &AtomicI64) {
        let mut wanted = self.wanted_high_watermark.lock();
        *wanted = end_offset.min(*wanted);
        self.high_watermark.fetch_min(end_offset, Ordering::AcqRel);
        // Lower the offset up to which the log counts as copied to remote storage, because the records that will replace the
        // truncated ones have not been copied.
        copied_end.fetch_min(end_offset, Ordering::AcqRel);
        self.log_end.store(end_offset, Ordering::Release);
        self.written_end.store(end_offset, Ordering::Release);
    }

    pub(in crate::log) fn high_watermark(&self) -> i64 {
        self.high_watermark.load(Ordering::Acquire)
    }

    /// Raises the high watermark to `offset`, at most to the log end and to the first batch that awaits a sync. Returns
    /// whether it moved.
    pub(in crate::log) fn advance_high_watermark(&self, offset: i64, unsynced: &Unsynced) -> bool {
        let mut wanted = self.wanted_high_watermark.lock();
        *wanted = offset.min(self.log_end()).max(*wanted);
        let target = unsynced.first_awaited().unwrap_or(i64::MAX).min(*wanted);
        self.high_watermark.fetch_max(target, Ordering::AcqRel) < target
    }

    /// Lowers the high watermark to `offset`, and returns its previous value.
    pub(in crate::log) fn lower_high_watermark(&self, offset: i64) -> i64 {
        let mut wanted = self.wanted_high_watermark.lock();
        *wanted = offset.min(*wanted);
        self.high_watermark.fetch_min(offset, Ordering::AcqRel)
    }

    /// Sets the high watermark. The caller holds the writer's lock, and has just moved the log end to `log_end`.
    pub(in crate::log) fn set_high_watermark(&self, log_end: i64) {
        self.high_watermark.store(log_end, Ordering::Release);
    }

    pub(in crate::log) fn is_high_watermark_manual(&self) -> bool {
        self.is_high_watermark_manual.load(Ordering::Acquire)
    }

    pub(in crate::log) fn set_high_watermark_manual(&self, is_manual: bool) {
        self.is_high_watermark_manual.store(is_manual, Ordering::Release);
    }

    /// The last stable offset: the first offset of any open transaction, limited to the range from the log start offset to
    /// the high watermark.
    pub(in crate::log) fn last_stable(&self) -> i64 {
        // The high watermark is loaded first, because a transaction is published before any offset that covers it.
        let high_watermark = self.high_watermark();
        let first_unstable = self.first_unstable.load(Ordering::Acquire);
        first_unstable.max(self.log_start()).min(high_watermark)
    }

    pub(in crate::log) fn has_unstable(&self) -> bool {
        self.first_unstable.load(Ordering::Acquire) != NONE
    }

    pub(in crate::log) fn set_first_unstable(&self, offset: Option<i64>) {
        self.first_unstable.store(offset.unwrap_or(NONE), Ordering::Release);
    }

    pub(in crate::log) fn is_first_unstable_stale(&self) -> bool {
        self.is_first_unstable_stale.load(Ordering::Acquire)
    }

    pub(in crate::log) fn set_first_unstable_stale(&self, is_stale: bool) {
        self.is_first_unstable_stale.swap(is_stale, Ordering::AcqRel);
    }

    /// Records that the first unstable offset was updated for `high_watermark`. It stays marked as out of date if the high
    /// watermark has advanced since.
    pub(in crate::log) fn mark_first_unstable_current(&self, high_watermark: i64) {
        self.set_first_unstable_stale(false);
        if self.high_watermark() != high_watermark {
            self.set_first_unstable_stale(true);
        }
    }
}
