//! Chooses who reads ahead for a backlog reader: the kernel on a fast disk, and weir on a slow one.
//!
//! `POSIX_FADV_WILLNEED` hides a disk's latency, but it fills the page cache with single pages. The kernel's own read-ahead
//! uses large folios, which take a fraction of the CPU time to read and are cheaper in every later send.
//!
//! On a fast disk, a reader that misses the cache gets the kernel's read-ahead. If the reader continues, weir loads its
//! next 6 to 8 MiB in the background, unless other calls wait. It does so for 64 or more readers in a directory, within a
//! sixteenth of the machine's or the cgroup's memory. Both need Linux 6.5 and a block device whose `read_ahead_kb` is from
//! 128 to 1024. Otherwise, and while reads wait more than 3 ms on average, weir reads ahead by about 1 MiB itself. This
//! hides the disk's latency, but can take over twice the CPU time, because the kernel then caches single pages instead of
//! large folios.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_storage::FileHandle;

/// The wait per MiB above which a disk counts as slow. A longer wait limits one reader to less than about 300 MiB/s.
const SLOW_WAIT: Duration = Duration::from_millis(3);

/// Tracks the moving average of how long reads in one log directory wait for records that are not in the page cache.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead(Mutex<Duration>);

impl ReadAhead {
    /// Starts reading a range of at most 1 MiB. Returns whether it has also waited until all of it is cached.
    pub(crate) fn load(&self, file: &FileHandle, position: u64, length: u64) -> bool {
        let began = Instant::now();
        let is_slow = self.is_slow();
        if is_slow {
            file.read_ahead(position);
        }
        let is_loaded = file.load(position, length);
        if is_loaded {
            self.record(began.elapsed());
        } else if !is_slow {
            file.read_ahead(position);
        }
        is_loaded
    }

    pub(super) fn is_slow(&self) -> bool {
        *self.0.lock() > SLOW_WAIT
    }

    fn record(&self, wait: Duration) {
        let mut average = self.0.lock();
        // Each wait is capped before it enters the moving average, because a single long wait may be caused by the
        // scheduler.
        *average = (*average * 7 + wait.min(SLOW_WAIT * 4)) / 8;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_only_while_its_reads_keep_waiting() {
        let disk = ReadAhead::default();
        for (count, wait_ms, is_slow) in
            [(50, 1, false), (1, 5000, false), (2, 8, true), (50, 5000, true), (3, 0, true), (12, 1, false)]
        {
            (0..count).for_each(|_| disk.record(Duration::from_millis(wait_ms)));
            assert_eq!(disk.is_slow(), is_slow, "after {count} waits of {wait_ms} ms");
        }
    }
}
