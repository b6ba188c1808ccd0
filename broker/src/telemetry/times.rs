//! Histograms of durations, and their quantiles.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Upper bounds of the histograms of times in microseconds: powers of two from 128 µs to 34 s.
pub(crate) const TIME_BUCKETS: usize = 19;

/// The upper bound of bucket `index` in microseconds; the bucket after the last takes what is longer.
pub(crate) fn bucket_us(index: usize) -> u64 {
    128 << index
}

/// A histogram of durations: since startup, and for the current and the previous minute. The counters that a short
/// duration updates are adjacent in memory, because each request records several durations.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub(crate) struct Times {
    window: AtomicUsize,
    sum_us: AtomicU64,
    max_us: AtomicU64,
    buckets: [Bucket; TIME_BUCKETS + 1],
}

#[derive(Debug, Default)]
struct Bucket {
    all: AtomicU64,
    recent: [AtomicU64; 2],
}

impl Times {
    /// Records one duration.
    pub(crate) fn note(&self, took: Duration) {
        let us = took.as_micros() as u64;
        let bucket = (0..TIME_BUCKETS).find(|index| us <= bucket_us(*index)).unwrap_or(TIME_BUCKETS);
        let Bucket { all, recent } = &self.buckets[bucket];
        all.fetch_add(1, Ordering::Relaxed);
        recent[self.window.load(Ordering::Relaxed) & 1].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
        if us > self.max_us() {
            self.max_us.fetch_max(us, Ordering::Relaxed);
        }
    }

    /// The longest duration since startup, in microseconds.
    pub(crate) fn max_us(&self) -> u64 {
        self.max_us.load(Ordering::Relaxed)
    }

    /// Starts a new one-minute interval for the quantiles of the recorded durations.
    pub(crate) fn turn(&self) {
        let next = (self.window.load(Ordering::Relaxed) + 1) & 1;
        self.buckets.iter().for_each(|bucket| bucket.recent[next].store(0, Ordering::Relaxed));
        self.window.store(next, Ordering::Relaxed);
    }

    /// Counts by bucket since startup, and the sum of all times in microseconds.
    pub(crate) fn since_start(&self) -> ([u64; TIME_BUCKETS + 1], u64) {
        (self.counts(|bucket| bucket.all.load(Ordering::Relaxed)), self.sum_us.load(Ordering::Relaxed))
    }

    /// The number of durations recorded since startup.
    pub(crate) fn count(&self) -> u64 {
        self.since_start().0.iter().sum()
    }

    /// Quantile `q` of the durations recorded in the last one to two minutes, in milliseconds, interpolated within its
    /// bucket. It is 0 if none was recorded.
    pub(crate) fn recent_quantile_ms(&self, q: f64) -> f64 {
        let recent = |bucket: &Bucket| bucket.recent.iter().map(|count| count.load(Ordering::Relaxed)).sum();
        quantile_ms(&self.counts(recent), bucket_us, q)
    }

    fn counts(&self, of: impl Fn(&Bucket) -> u64) -> [u64; TIME_BUCKETS + 1] {
        std::array::from_fn(|index| of(&self.buckets[index]))
    }
}

/// The quantile `q` of a histogram of durations in milliseconds, interpolated within its bucket. It is 0 for an empty
/// histogram.
pub(crate) fn quantile_ms(counts: &[u64], bucket_us: fn(usize) -> u64, q: f64) -> f64 {
    let total: u64 = counts.iter().sum();
    let wanted = q * total as f64;
    let mut below = 0;
    for (index, count) in counts.iter().enumerate() {
        if *count > 0 && (below + count) as f64 >= wanted {
            let low = if index == 0 { 0.0 } else { bucket_us(index - 1) as f64 };
            let high = bucket_us(index) as f64;
            let part = ((wanted - below as f64) / *count as f64).clamp(0.0, 1.0);
            return (low + (high - low) * part) / 1000.0;
        }
        below += count;
    }
    0.0
}
