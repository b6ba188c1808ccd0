//! Finds the cleanable section of a log and decides whether a pass is due.

use std::sync::atomic::Ordering;

use super::CleanerConfig;
use crate::error::StorageError;
use crate::log::Log;
use crate::log::tiered::Tiering;

/// The compaction work that is outstanding in one log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CleanerBacklog {
    /// The first dirty offset: the cleaner has not yet processed the keys from here on.
    pub first_dirty_offset: i64,
    /// The base offset of the first segment that must not be cleaned.
    pub end_offset: i64,
    /// The total size in bytes of the segments before the log's dirty (not yet compacted) section.
    pub clean_bytes: u64,
    /// The total size of the cleanable segments that have dirty (not yet compacted) records.
    pub dirty_bytes: u64,
    /// How far the age of the oldest dirty record exceeds `max.compaction.lag.ms`.
    pub delay_ms: i64,
    /// Whether the cleaner should compact this log now.
    pub is_due: bool,
}

impl CleanerBacklog {
    /// The fraction of the log's cleanable bytes that is not yet compacted, from 0 to 1.
    pub fn dirty_ratio(&self) -> f64 {
        self.dirty_bytes as f64 / (self.clean_bytes + self.dirty_bytes).max(1) as f64
    }
}

impl Log {
    /// Finds the cleanable section, which ends before the active segment, the last stable offset, the recovery point
    /// and the first segment within `min.compaction.lag.ms`.
    ///
    /// # Errors
    /// Fails if a time index can be neither read nor rebuilt.
    pub fn cleaner_backlog(
        &self,
        config: &CleanerConfig,
        now_ms: i64,
    ) -> Result<CleanerBacklog, StorageError> {
        self.retry_on_removal(|| self.cleaner_backlog_once(config, now_ms))
    }

    fn cleaner_backlog_once(
        &self,
        config: &CleanerConfig,
        now_ms: i64,
    ) -> Result<CleanerBacklog, StorageError> {
        let first_dirty_offset = self.cleaner_checkpoint().unwrap_or(0).max(self.log_start_offset().get());
        let bound = self.last_stable_offset().get().min(self.verified_end());
        let mut backlog = CleanerBacklog { first_dirty_offset, ..CleanerBacklog::default() };
        if self.tiering() != Tiering::Off {
            // Do not compact a log with remote segments, because those would keep the values that local tombstones delete.
            return Ok(backlog);
        }
        for pair in self.all_segments().windows(2) {
            let (segment, next_base) = (&pair[0], pair[1].base_offset);
            if next_base <= first_dirty_offset {
                backlog.clean_bytes += segment.size_bytes();
            } else {
                let is_too_young = config.min_compaction_lag_ms > 0
                    && self.max_timestamp_of(segment)?.0
                        > now_ms.saturating_sub(config.min_compaction_lag_ms);
                if next_base > bound || is_too_young {
                    break;
                }
                backlog.dirty_bytes += segment.size_bytes();
                if config.max_compaction_lag_ms < i64::MAX
                    && let first_ms @ 0.. = self.first_timestamp_of(segment)
                {
                    let delay_ms =
                        now_ms.saturating_sub(first_ms).saturating_sub(config.max_compaction_lag_ms);
                    backlog.delay_ms = backlog.delay_ms.max(delay_ms);
                }
            }
            backlog.end_offset = next_base;
        }
        let is_unfinished = first_dirty_offset < self.cleaning.target.load(Ordering::Acquire);
        backlog.is_due = backlog.dirty_bytes > 0
            && (is_unfinished
                || backlog.delay_ms > 0
                || backlog.dirty_ratio() > config.min_cleanable_dirty_ratio);
        Ok(backlog)
    }
}
