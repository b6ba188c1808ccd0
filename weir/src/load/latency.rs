//! A histogram of latencies, whose memory does not depend on their number.

use std::time::Duration;

use hdrhistogram::Histogram;

/// Latencies in microseconds, to two significant digits.
#[derive(Clone, Debug)]
pub(crate) struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        Self(Histogram::new_with_max(1 << 36, 2).expect("the bounds are valid"))
    }
}

impl Latencies {
    /// Records one latency.
    pub(crate) fn note(&mut self, took: Duration) {
        self.0.saturating_record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
    }

    /// The number of recorded latencies.
    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    /// Merges the latencies of `other` into this histogram.
    pub(crate) fn add(&mut self, other: &Latencies) {
        self.0 += &other.0;
    }

    /// The mean latency, or zero if none was recorded.
    pub(crate) fn mean(&self) -> Duration {
        Duration::from_secs_f64(self.0.mean() / 1e6)
    }

    /// The highest latency, or zero if none was recorded.
    pub(crate) fn longest(&self) -> Duration {
        Duration::from_micros(self.0.max())
    }

    /// The latency at quantile `q`, or zero if no latency was recorded.
    pub(crate) fn quantile(&self, q: f64) -> Duration {
        Duration::from_micros(self.0.value_at_quantile(q))
    }
}
