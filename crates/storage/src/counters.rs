//! Counters and the flush time histogram shared by all logs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Monotonic counters of events in all logs since the process started.
#[derive(Debug, Default)]
pub struct StorageCounters {
    /// Indexes that were wrong and were rebuilt from the log.
    pub index_rebuilds: AtomicU64,
    /// Offset gaps between or inside segments, found by startup, a read or the scrub.
    pub gaps_found: AtomicU64,
    /// Corrupt batches found by a read or the scrub.
    pub corrupt_batches: AtomicU64,
    /// Appends that failed because of the disk.
    pub failed_appends: AtomicU64,
    /// Times that a log became read-only.
    pub went_read_only: AtomicU64,
    /// Times that a read-only log became writable again.
    pub recovered_from_read_only: AtomicU64,
    /// Logs that were recovered after a crash.
    pub logs_recovered: AtomicU64,
    /// Bytes read by log recovery.
    pub recovery_bytes: AtomicU64,
    /// Bytes truncated by log recovery.
    pub truncated_bytes: AtomicU64,
    /// Small files (checkpoints, snapshots, epochs) that were corrupt or missing and were rebuilt.
    pub files_rebuilt: AtomicU64,
    /// Segments rolled.
    pub segments_rolled: AtomicU64,
    /// Segments deleted by retention.
    pub segments_deleted: AtomicU64,
    /// The number of times that segments were synced to disk.
    pub flushes: AtomicU64,
    /// Flushes that shared another flush's sync (group commit).
    pub flushes_joined: AtomicU64,
    /// A histogram of the durations of disk syncs.
    pub flush_times: FlushTimes,
}

/// A histogram of the time that syncs took.
#[derive(Debug, Default)]
pub struct FlushTimes {
    counts: [AtomicU64; FlushTimes::BUCKETS + 1],
    sum_us: AtomicU64,
    max_us: AtomicU64,
}

impl FlushTimes {
    /// The number of buckets with an upper bound. One more bucket counts longer syncs.
    pub(crate) const BUCKETS: usize = 19;

    /// The upper bound of bucket `index`, microseconds: powers of two from 128 µs to 34 s.
    pub fn bucket_us(index: usize) -> u64 {
        128 << index
    }

    pub(crate) fn note(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = (0..Self::BUCKETS).find(|index| us <= Self::bucket_us(*index)).unwrap_or(Self::BUCKETS);
        if let Some(counter) = self.counts.get(bucket) {
            count(counter, 1);
        }
        count(&self.sum_us, us);
        self.max_us.fetch_max(us, Ordering::Relaxed);
    }

    /// The longest sync since startup, in microseconds.
    pub fn max_us(&self) -> u64 {
        self.max_us.load(Ordering::Relaxed)
    }

    /// Returns the count of each bucket since startup, and the sum of all sync times in microseconds.
    pub fn read(&self) -> ([u64; FlushTimes::BUCKETS + 1], u64) {
        let mut counts = [0; FlushTimes::BUCKETS + 1];
        for (out, counter) in counts.iter_mut().zip(&self.counts) {
            *out = counter.load(Ordering::Relaxed);
        }
        (counts, self.sum_us.load(Ordering::Relaxed))
    }
}

pub(crate) fn count(counter: &AtomicU64, by: u64) {
    counter.fetch_add(by, Ordering::Relaxed);
}
