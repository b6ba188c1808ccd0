//! What the consumers of one process share: their threads, and one memory limit.
//!
//! Three quarters of the limit are for the consumers' pools. The last quarter is for the copies that polls make in the
//! language's heap.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use weir_client::embed::{partial_limit, with_limit};
use weir_client::{ConsumerConfig, MemoryLimit};

use crate::runtime::Threads;
use crate::{Dialect, Error, Kind, Options, Result};

const MIN_LIMIT_BYTES: usize = 2 << 20;
/// How long a poll waits for other polls to finish copying records into the language's heap. After that, a deserializer is
/// assumed to be blocked and the poll proceeds.
const STALLED_COPIES: Duration = Duration::from_secs(1);

/// The threads and the memory limit of a process. A forked child needs a new one.
#[derive(Default)]
pub struct Process {
    threads: Mutex<Weak<Threads>>,
    limit: Option<Limit>,
    consumers: AtomicUsize,
}

struct Limit {
    bytes: usize,
    pools: MemoryLimit,
    copies: Mutex<Copied>,
    released: Condvar,
}

#[derive(Default)]
struct Copied {
    bytes: usize,
    /// The peak of the memory charged for record copies plus the memory used by the consumers' pools.
    peak_bytes: usize,
    /// How often the memory reserved for polls that stalled while copying records was released, so that other polls could
    /// proceed.
    epoch: u64,
    releases: u64,
}

/// The metrics of a [`Process`] at one instant. If it has no memory limit, only its consumers are counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProcessMetrics {
    /// The memory limit that the process's consumers share, in bytes, or 0 if there is none.
    pub limit_bytes: usize,
    /// The bytes used by the consumers' pools and by the record copies that polls are making.
    pub used_bytes: usize,
    /// The most bytes that the process's consumers have used at one time.
    pub peak_bytes: usize,
    /// The number of consumers in the process that have not been freed.
    pub consumers: usize,
    /// The number of consumers that wait for memory which other consumers are using.
    pub waiters: usize,
}

impl Process {
    /// Creates the process-wide state with a memory limit of `size`, such as `32MiB`, which all consumers of the process
    /// share.
    pub fn with_limit(size: &str) -> Result<Self> {
        let bytes = parse_size(size).filter(|bytes| *bytes >= MIN_LIMIT_BYTES).ok_or_else(|| {
            Error::new(
                Kind::Config,
                format!("the memory limit {size:?} is not a size of at least 2 MiB, such as 32MiB"),
            )
        })?;
        let pools = partial_limit(bytes, bytes - bytes / 4)?;
        let limit = Limit { bytes, pools, copies: Mutex::default(), released: Condvar::new() };
        Ok(Self { limit: Some(limit), ..Self::default() })
    }

    /// The current metrics of the process's memory limit.
    pub fn metrics(&self) -> ProcessMetrics {
        let consumers = self.consumers.load(Ordering::Relaxed);
        let Some(limit) = &self.limit else {
            return ProcessMetrics { consumers, ..ProcessMetrics::default() };
        };
        let (mut copies, pools) = (limit.copies.lock(), limit.pools.metrics());
        let used_bytes = pools.used_bytes + copies.bytes;
        copies.peak_bytes = copies.peak_bytes.max(pools.peak_bytes).max(used_bytes);
        let peak_bytes = copies.peak_bytes;
        ProcessMetrics { limit_bytes: limit.bytes, used_bytes, peak_bytes, consumers, waiters: pools.waiters }
    }

    /// How many bytes of records one consumer's poll may copy into the language's heap, so that all consumers can poll at
    /// once.
    pub fn copy_share_bytes(&self) -> usize {
        let consumers = self.consumers.load(Ordering::Relaxed).max(1);
        self.limit.as_ref().map_or(usize::MAX, |limit| limit.bytes / 4 / consumers)
    }

    /// Like [`copy_share_bytes`](Self::copy_share_bytes), but consumers with nothing to read take no share. They may get
    /// records at any time, so ask again while copying, or charge the copies with [`charge_copies`](Self::charge_copies).
    pub fn reader_copy_share_bytes(&self) -> usize {
        self.limit
            .as_ref()
            .map_or(usize::MAX, |limit| limit.bytes / 4 / limit.pools.metrics().reading_pools.max(1))
    }

    /// Charges memory for the records that one poll copies into the host language's heap. It waits only when an oversized
    /// record, or a share that has since shrunk, makes the copies exceed their memory. A copy larger than all shares together
    /// runs alone.
    pub fn charge_copies(self: &Arc<Self>, bytes: usize) -> Option<Copies> {
        let limit = self.limit.as_ref()?;
        let mut copies = limit.copies.lock();
        while copies.bytes > 0 && copies.bytes + bytes > limit.bytes / 4 {
            let seen = (copies.epoch, copies.releases);
            if limit.released.wait_for(&mut copies, STALLED_COPIES).timed_out()
                && seen == (copies.epoch, copies.releases)
            {
                (copies.bytes, copies.epoch) = (0, copies.epoch + 1);
            }
        }
        copies.bytes += bytes;
        copies.peak_bytes = copies.peak_bytes.max(copies.bytes + limit.pools.metrics().used_bytes);
        Some(Copies { process: self.clone(), bytes, epoch: copies.epoch })
    }

    pub(crate) fn threads(&self) -> Result<Arc<Threads>> {
        let mut shared = self.threads.lock();
        let threads = shared.upgrade().map_or_else(|| Threads::start().map(Arc::new), Ok)?;
        *shared = Arc::downgrade(&threads);
        Ok(threads)
    }

    /// Registers a new consumer under the process's memory limit. Without its own `buffer.memory`, the consumer may use the
    /// whole limit.
    pub(crate) fn admit(self: &Arc<Self>, options: &Options) -> Result<(ConsumerConfig, Seat)> {
        let defaults = ConsumerConfig::default();
        let name = match options.dialect {
            Dialect::Java => "weir.memory",
            Dialect::Librdkafka => "the process's limit (--memory)",
        };
        let config = match &self.limit {
            Some(limit) => {
                with_limit(options.config(defaults.buffer_memory(usize::MAX))?, &limit.pools, name)?
            }
            None => options.config(defaults)?,
        };
        self.consumers.fetch_add(1, Ordering::Relaxed);
        Ok((config, Seat(self.clone())))
    }
}

/// Parses a size in bytes, in the same notation as the consumer's size properties.
pub fn parse_size(text: &str) -> Option<usize> {
    usize::try_from(weir_client::embed::parse_size(text.trim())?).ok()
}

/// A guard that keeps one consumer included in its process's count of consumers until it is dropped.
pub(crate) struct Seat(pub(crate) Arc<Process>);

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.consumers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The memory charged for the records that one poll copies into the language's heap. Dropping it releases the charge.
pub struct Copies {
    process: Arc<Process>,
    bytes: usize,
    epoch: u64,
}

impl Drop for Copies {
    fn drop(&mut self) {
        let Some(limit) = &self.process.limit else { return };
        let mut copies = limit.copies.lock();
        if copies.epoch == self.epoch {
            copies.bytes -= self.bytes;
            copies.releases += 1;
            limit.released.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_wait_for_each_other_but_not_for_a_blocked_deserializer() {
        let process = Arc::new(Process::with_limit("4MiB").unwrap());
        let blocked = process.charge_copies(1 << 20);
        let began = std::time::Instant::now();
        let next = process.charge_copies(1 << 19);
        assert!(began.elapsed() >= STALLED_COPIES);
        drop(blocked);
        assert_eq!(process.metrics().used_bytes, 1 << 19);
        drop(next);
        assert_eq!((process.metrics().used_bytes, process.metrics().peak_bytes), (0, 1 << 20));
        assert!(["", "lots", "1MiB", "-1"].iter().all(|size| Process::with_limit(size).is_err()));
    }
}
