//! Histograms of durations, and their quantiles.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::counter::Counter;
use super::sharded::Sharded;

/// Upper bounds of the histograms of times in microseconds: powers of two from 128 µs to 34 s.
pub(crate) const TIME_BUCKETS: usize = 19;

/// The upper bound of bucket `index` in microseconds; the bucket after the last takes what is longer.
pub(crate) fn bucket_us(index: usize) -> u64 {
    128 << index
}

type Counts = [u64; TIME_BUCKETS + 1];

/// A histogram of durations: since startup, and for the current and the previous minute.
#[derive(Debug, Default)]
pub(crate) struct Times {
    totals: Sharded<Totals>,
    max_us: AtomicU64,
    /// The counts at the start of the previous and of the current minute.
    starts: Mutex<[Counts; 2]>,
}

/// A short duration writes only the first cache line.
#[derive(Debug, Default)]
#[repr(C)]
struct Totals {
    sum_us: Counter,
    buckets: [Counter; TIME_BUCKETS + 1],
}

impl Times {
    pub(crate) fn sharded(shards: usize) -> Self {
        Times { totals: Sharded::new(shards), ..Times::default() }
    }

    /// Records one duration.
    pub(crate) fn note(&self, took: Duration) {
        self.note_us(took.as_micros() as u64);
    }

    #[inline]
    pub(crate) fn note_us(&self, us: u64) {
        let bucket = (0..TIME_BUCKETS).find(|index| us <= bucket_us(*index)).unwrap_or(TIME_BUCKETS);
        let totals = self.totals.own();
        totals.buckets[bucket].inc();
        totals.sum_us.inc_by(us);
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
        let mut starts = self.starts.lock();
        *starts = [starts[1], self.counts()];
    }

    /// Counts by bucket since startup, and the sum of all times in microseconds.
    pub(crate) fn since_start(&self) -> (Counts, u64) {
        (self.counts(), self.totals.sum(|it| it.sum_us.get()))
    }

    /// The number of durations recorded since startup.
    pub(crate) fn count(&self) -> u64 {
        self.counts().iter().sum()
    }

    /// Quantile `q` of the durations recorded in the last one to two minutes, in milliseconds, interpolated within its
    /// bucket. It is 0 if none was recorded.
    pub(crate) fn recent_quantile_ms(&self, q: f64) -> f64 {
        let (before, now) = (self.starts.lock()[0], self.counts());
        let recent: Counts = std::array::from_fn(|index| now[index] - before[index]);
        quantile_ms(&recent, bucket_us, q)
    }

    fn counts(&self) -> Counts {
        std::array::from_fn(|index| self.totals.sum(|it| it.buckets[index].get()))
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
