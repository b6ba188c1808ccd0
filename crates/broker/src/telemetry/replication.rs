//! Counters of replication: ISR changes, replicated bytes, waiting requests and the state of the replica fetchers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;

use super::counter::Counter;
use super::rate::Rate;

/// The replication counters. All stay 0 on a standalone server.
#[derive(Debug, Default)]
pub(crate) struct ReplicationMetrics {
    /// ISR changes of this leader that the controller accepted.
    pub(crate) isr_shrinks: Counter,
    pub(crate) isr_expands: Counter,
    /// ISR changes that the controller refused.
    pub(crate) failed_isr_updates: Counter,
    /// Bytes of batches appended as a follower.
    pub(crate) bytes_in: Counter,
    /// Bytes of batches sent to followers. They are not part of `Traffic::bytes_out`.
    pub(crate) bytes_out: Counter,
    /// The number of follower fetches that stopped waiting because `max_wait_ms` had passed.
    pub(crate) expired_follower_fetches: Counter,
    /// Partitions of produce requests whose wait for the high watermark timed out.
    pub(crate) expired_produces: Counter,
    /// Produced batches that waited because an in-sync follower was falling behind.
    pub(crate) delayed_batches: Counter,
    /// Produce requests that wait for the high watermark.
    pub(crate) waiting_produces: Waiting,
    /// DeleteRecords requests that wait for the low watermark.
    pub(crate) waiting_deletes: Waiting,
    fetchers: Mutex<Vec<Weak<FetcherStatus>>>,
}

impl ReplicationMetrics {
    /// Registers the gauges of a new replica fetcher. They are included in the metrics until the fetcher drops them.
    pub(crate) fn fetcher(&self) -> Arc<FetcherStatus> {
        let status = Arc::default();
        let mut fetchers = self.fetchers.lock();
        fetchers.retain(|fetcher| fetcher.strong_count() > 0);
        fetchers.push(Arc::downgrade(&status));
        status
    }

    /// The fetches per second of the slowest fetcher; 0 without one, as in Kafka.
    pub(crate) fn min_fetch_rate(&self, now: Instant) -> f64 {
        let fetchers = self.fetchers.lock();
        let rates = fetchers.iter().filter_map(Weak::upgrade).map(|it| it.fetches.per_second(now));
        rates.reduce(f64::min).unwrap_or(0.0)
    }

    pub(crate) fn turn(&self, now: Instant) {
        self.fetchers.lock().iter().filter_map(Weak::upgrade).for_each(|it| it.fetches.turn(now));
    }

    /// The largest lag of any followed partition in records, and the number of partitions that cannot be replicated.
    pub(crate) fn max_lag_and_failed(&self) -> (u64, u64) {
        self.fetchers.lock().iter().filter_map(Weak::upgrade).fold((0, 0), |(lag, failed), fetcher| {
            let own_lag = fetcher.max_lag.load(Ordering::Relaxed);
            (lag.max(own_lag), failed + fetcher.failed_partitions.load(Ordering::Relaxed))
        })
    }
}

/// The metrics of one replica fetcher: its largest lag, its failed partitions and its fetch rate.
#[derive(Debug, Default)]
pub(crate) struct FetcherStatus {
    max_lag: AtomicU64,
    failed_partitions: AtomicU64,
    /// The rate of replica fetches that got a response from the leader.
    pub(crate) fetches: Rate,
}

impl FetcherStatus {
    /// Updates the replica fetcher's gauges. `max_lag` is the most records by which a follower's log end is behind its
    /// leader's high watermark.
    pub(crate) fn set(&self, max_lag: u64, failed_partitions: u64) {
        self.max_lag.store(max_lag, Ordering::Relaxed);
        self.failed_partitions.store(failed_partitions, Ordering::Relaxed);
    }
}

/// A gauge of the requests that are currently waiting.
#[derive(Debug, Default)]
pub(crate) struct Waiting(Arc<()>);

impl Waiting {
    /// Counts one more waiting request until the returned guard is dropped.
    pub(crate) fn enter(&self) -> Arc<()> {
        Arc::clone(&self.0)
    }

    pub(crate) fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fetcher_counts_until_it_ends() {
        let metrics = ReplicationMetrics::default();
        let (first, second) = (metrics.fetcher(), metrics.fetcher());
        first.set(70, 1);
        second.set(5, 2);
        assert_eq!(metrics.max_lag_and_failed(), (70, 3));
        drop(first);
        assert_eq!(metrics.max_lag_and_failed(), (5, 2));
    }
}
