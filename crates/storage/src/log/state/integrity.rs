//! What is known about a log's corrupt batches and the gaps in its offsets.

use std::sync::atomic::Ordering;

use crate::counters::{StorageCounters, count};
use crate::log::Damage;
use crate::sync::{AtomicBool, AtomicI64, Mutex, MutexGuard};
use crate::topic_partition::TopicPartition;

/// The most corrupt ranges that are remembered per log.
const MAX_CORRUPT_RANGES: usize = 64;

impl Damage {
    /// Counts the corrupt range, and adds it to `damages` unless it is already there.
    pub(crate) fn note(self, damages: &mut Vec<Damage>, name: &TopicPartition, counters: &StorageCounters) {
        count(&counters.corrupt_batches, 1);
        let known = damages.iter_mut().find(|other| {
            other.segment_base_offset == self.segment_base_offset && other.position == self.position
        });
        if let Some(known) = known {
            known.first_offset = known.first_offset.min(self.first_offset);
            known.end_offset = known.end_offset.max(self.end_offset);
            return;
        }
        tracing::error!(
            partition = %name,
            segment = self.segment_base_offset,
            position = self.position,
            first_offset = self.first_offset,
            end_offset = self.end_offset,
            reason = self.reason,
            "a batch on disk is corrupt"
        );
        if damages.len() < MAX_CORRUPT_RANGES {
            damages.push(self);
        }
    }
}

/// What is known about a log's corrupt batches and the gaps in its offsets.
///
/// Invariant: at most `MAX_CORRUPT_RANGES` corrupt ranges, and as many gaps, are remembered. The flags that mark the log as
/// corrupt or as compacted are never cleared. Reads of a log that never had a corrupt batch take no lock here.
///
/// No other lock of the log is taken while a lock of this type is held.
#[derive(Debug)]
pub(in crate::log) struct Integrity {
    damages: Mutex<Vec<Damage>>,
    has_corruption: AtomicBool,
    /// The offsets of gaps that have already been logged as errors.
    logged_gaps: Mutex<Vec<i64>>,
    /// The log is or was compacted, so gaps in its offsets are legitimate.
    is_compacted: AtomicBool,
    /// The base offset of the last segment that was searched and showed no sign of compaction.
    uncompacted_segment: AtomicI64,
    /// The offset that `Log::unverified_gap` returns, or -1 if there is none.
    unverified_gap: AtomicI64,
}

impl Integrity {
    pub(in crate::log) fn new(damages: Vec<Damage>, is_compacted: bool, unverified_gap: Option<i64>) -> Self {
        Self {
            has_corruption: AtomicBool::new(!damages.is_empty()),
            damages: Mutex::new(damages),
            logged_gaps: Mutex::default(),
            is_compacted: AtomicBool::new(is_compacted),
            uncompacted_segment: AtomicI64::new(-1),
            unverified_gap: AtomicI64::new(unverified_gap.unwrap_or(-1)),
        }
    }

    pub(in crate::log) fn unverified_gap(&self) -> i64 {
        self.unverified_gap.load(Ordering::Relaxed)
    }

    pub(in crate::log) fn forget_unverified_gap(&self) {
        self.unverified_gap.store(-1, Ordering::Relaxed);
    }

    pub(in crate::log) fn damages(&self) -> Vec<Damage> {
        self.damages.lock().clone()
    }

    /// Whether no read, scrub or recovery has found a corrupt batch or missing records since the log was opened.
    pub(in crate::log) fn is_whole(&self) -> bool {
        !self.has_corruption.load(Ordering::Acquire) && self.logged_gaps.lock().is_empty()
    }

    /// Locks the corrupt ranges. Returns `None`, without locking, if the log never had one.
    pub(in crate::log) fn lock_damages(&self) -> Option<MutexGuard<'_, Vec<Damage>>> {
        self.has_corruption.load(Ordering::Acquire).then(|| self.damages.lock())
    }

    pub(in crate::log) fn record(&self, damage: Damage, name: &TopicPartition, counters: &StorageCounters) {
        let mut damages = self.damages.lock();
        damage.note(&mut damages, name, counters);
        self.has_corruption.store(true, Ordering::Release);
    }

    pub(in crate::log) fn retain_damages(&self, keep: impl FnMut(&Damage) -> bool) {
        self.damages.lock().retain(keep);
    }

    /// Calls `log` to report the offset gap at `offset`, unless that gap was reported before or too many others were.
    pub(in crate::log) fn log_gap_once(&self, offset: i64, log: impl FnOnce()) {
        let mut logged = self.logged_gaps.lock();
        if !logged.contains(&offset) && logged.len() < MAX_CORRUPT_RANGES {
            logged.push(offset);
            log();
        }
    }

    pub(in crate::log) fn is_compacted(&self) -> bool {
        self.is_compacted.load(Ordering::Relaxed)
    }

    /// Marks the log as compacted, so that offset gaps are legitimate. Returns whether it was marked already.
    pub(in crate::log) fn mark_compacted(&self) -> bool {
        self.is_compacted.swap(true, Ordering::Relaxed)
    }

    pub(in crate::log) fn is_known_uncompacted(&self, base_offset: i64) -> bool {
        self.uncompacted_segment.load(Ordering::Relaxed) == base_offset
    }

    pub(in crate::log) fn mark_uncompacted(&self, base_offset: i64) {
        self.uncompacted_segment.store(base_offset, Ordering::Relaxed);
    }
}
