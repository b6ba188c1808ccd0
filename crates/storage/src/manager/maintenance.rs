//! Periodic work on all logs: retention, flushes, expiry and the scrub.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::LogManager;
use crate::error::StorageError;
use crate::log::Log;
use crate::log::maintenance::Retained;
use crate::log::scrub::{ScrubReport, Scrubber, VISIT_BYTES};

/// A log without an append for this long frees the memory that only a busy log needs.
const IDLE_MS: i64 = 60_000;
/// The most time that one maintenance run spends syncing the `partition.metadata` files of new replicas. Syncing them early
/// spares each replica's first append that wait.
const TOPIC_ID_SYNC_TIME: Duration = Duration::from_millis(100);
/// The most logs that one tick visits, which keeps an idle broker's CPU use from growing with their number.
const LOGS_PER_TICK: usize = 10_000;
/// The maximum number of failures that one retention pass logs. On a full disk, a pass runs every second.
const MAX_LOGGED_FAILURES: usize = 5;

impl LogManager {
    /// The logs for which `is_wanted` holds, except those in a log directory whose disk hangs. `is_wanted` must not block.
    pub fn responsive_logs(
        &self,
        is_wanted: &dyn Fn(&Log) -> bool,
    ) -> impl Iterator<Item = Arc<Log>> + use<> {
        let logs: Vec<_> = self.logs.read().values().filter(|log| is_wanted(log)).cloned().collect();
        logs.into_iter().filter(|log| !log.log_dir().is_hung())
    }

    /// Applies retention to the logs for which `is_wanted` holds, which must not block. A failure in one log does not stop the others.
    pub fn apply_retention(&self, now_ms: i64, is_wanted: &dyn Fn(&Log) -> bool) -> Retained {
        let (mut total, mut failures) = (Retained::default(), 0);
        for log in self.responsive_logs(is_wanted) {
            match log.apply_retention(now_ms) {
                Ok(retained) => {
                    total.deleted_segments += retained.deleted_segments;
                    total.deleted_bytes += retained.deleted_bytes;
                }
                Err(error) if failures < MAX_LOGGED_FAILURES => {
                    failures += 1;
                    tracing::warn!(partition = %log.topic_partition(), %error, "retention failed");
                }
                Err(_) => failures += 1,
            }
        }
        if failures > MAX_LOGGED_FAILURES {
            tracing::warn!(
                partitions = failures - MAX_LOGGED_FAILURES,
                "retention failed in more partitions"
            );
        }
        total
    }

    /// Creates each directory's reserve of disk space, sizes it for the directory's logs, and refills it after use. Without
    /// this call there is no reserve. It is cheap enough to call every second.
    pub fn maintain_reserves(&self) {
        self.dirs.iter().filter(|dir| !dir.is_online()).for_each(|dir| dir.reserve.abandon());
        for dir in self.dirs.iter().filter(|dir| dir.is_online() && !dir.is_hung()) {
            let logs = match self.dirs.len() {
                1 => self.log_count(),
                _ => self.logs.read().values().filter(|log| Arc::ptr_eq(log.log_dir(), dir)).count(),
            };
            dir.maintain_reserve(logs);
        }
    }

    /// Syncs the logs for which a flush is due, because `flush.ms` has passed or a segment was rolled, and returns how many. It considers
    /// only those for which `is_wanted` holds, which must not block.
    pub fn flush_due(&self, now_ms: i64, is_wanted: &dyn Fn(&Log) -> bool) -> usize {
        let mut flushed = 0;
        for log in self.responsive_logs(is_wanted) {
            if log.is_flush_due(now_ms) {
                match log.flush(now_ms) {
                    Ok(_) => flushed += 1,
                    // Ignore a flush that failed because the partition was deleted meanwhile.
                    Err(StorageError::Closed { .. }) => {}
                    Err(error) => tracing::warn!(partition = %log.topic_partition(), %error, "flush failed"),
                }
            }
        }
        flushed
    }

    /// Returns up to `most` logs, continuing after those of the previous call until every log has had its turn.
    fn logs_for_tick(&self, most: usize) -> Vec<Arc<Log>> {
        let mut next = self.next_tick.lock();
        let mut logs = self.logs_from(next.as_ref(), most + 1);
        *next = logs.get(most).map(|log| log.topic_partition().clone());
        logs.truncate(most);
        logs
    }

    /// Checks that the directories still exist, expires idle producers, retries read-only logs, and frees the memory of idle
    /// logs. It is cheap enough to call every second. With more than 10,000 logs, each call visits the next 10,000
    /// and the read-only ones.
    pub fn tick(&self, now_ms: i64) {
        for dir in &self.dirs {
            dir.check_presence();
        }
        self.expire_preferred_dirs(now_ms);
        let began = Instant::now();
        for log in self.logs_for_tick(LOGS_PER_TICK).into_iter().filter(|log| !log.log_dir().is_hung()) {
            if self.is_replicated() && log.log_dir().is_online() && began.elapsed() < TOPIC_ID_SYNC_TIME {
                // Ignore a failed sync of the topic id: the first append tries again, and reports the error.
                let _ = log.sync_topic_id();
            }
            log.expire_producers(now_ms);
            log.retry_deferred_roll(now_ms);
            log.shrink_if_idle(now_ms, IDLE_MS);
        }
        // Read-only logs do not take turns, because a cluster member gives up a directory in which one stays so for seconds.
        let read_only: Vec<_> = self.logs.read().values().filter(|log| log.is_read_only()).cloned().collect();
        for log in read_only.into_iter().filter(|log| !log.log_dir().is_hung()) {
            // Ignore a failed retry of the truncation: its first failure was logged, and the log stays read-only until it is
            // finished.
            let _ = log.finish_truncation(now_ms);
            log.probe(now_ms);
        }
    }
}

impl Scrubber {
    /// Scrubs about `max_bytes` more, and at least one batch. Each segment visited counts as 64 KiB besides its data.
    ///
    /// # Errors
    /// [`StorageError::Io`]: the log is skipped in this pass.
    pub fn step(&mut self, manager: &LogManager, max_bytes: u64) -> Result<ScrubReport, StorageError> {
        // List one more log than this scrub step can finish, so that the scrub does not mistake the end of this partial list
        // for the end of all logs.
        let most = usize::try_from(max_bytes.div_ceil(VISIT_BYTES) + 1).unwrap_or(usize::MAX);
        self.step_over(&manager.logs_from(self.current_log(), most), max_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::disk::Disk;
    use crate::{LogManagerConfig, TopicPartition};

    #[test]
    fn ticks_visit_every_log_in_turn() {
        let root = tempfile::tempdir().unwrap();
        let paths = [root.path().to_path_buf()];
        let manager = LogManager::lock(&Disk::new(), &paths, &LogManagerConfig::default()).unwrap();
        for index in 0..5 {
            manager.get_or_create(&TopicPartition::new("t", index), None, None, Arc::default(), 0).unwrap();
        }
        let turn = |most| -> Vec<i32> {
            manager.logs_for_tick(most).iter().map(|log| log.topic_partition().partition()).collect()
        };
        assert_eq!([turn(2), turn(2), turn(2), turn(2)], [vec![0, 1], vec![2, 3], vec![4], vec![0, 1]]);
        manager.delete(&TopicPartition::new("t", 2), Instant::now()).unwrap();
        assert_eq!([turn(2), turn(4), turn(4)], [vec![3, 4], vec![0, 1, 3, 4], vec![0, 1, 3, 4]]);
    }
}
