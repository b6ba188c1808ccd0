//! The statistics of one measure over a sliding window, which is a few samples as in Kafka's metrics.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The maximum number of samples in a metric's window. A larger `metrics.num.samples` is lowered to this.
const MAX_SAMPLES: u32 = 100;

/// The sliding time window over which metrics are computed, from `metrics.sample.window.ms` and `metrics.num.samples`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    sample: Duration,
    samples: u32,
}

impl Window {
    pub(super) fn new(sample: Duration, samples: u32) -> Self {
        Self { sample: sample.max(Duration::from_millis(1)), samples: samples.clamp(1, MAX_SAMPLES) }
    }
}

/// A snapshot of the statistics of one metric.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Statistics {
    /// The number of values so far.
    pub total_count: u64,
    /// The sum of all values ever recorded for the metric.
    pub total_sum: u64,
    /// The number of values recorded within the metric's sliding time window.
    pub count: u64,
    /// The sum of the values recorded within the metric's sliding time window.
    pub sum: u64,
    /// The largest value recorded within the metric's sliding time window.
    pub max: u64,
    /// The duration to divide by when computing a metric's rate. It is at least the metric's sliding time window minus one
    /// sample period, so that the first recorded value does not show as a spike.
    pub span: Duration,
    /// The time since a value was last recorded in this series.
    pub idle: Option<Duration>,
}

#[derive(Debug)]
struct Sample {
    start: Instant,
    count: u64,
    sum: u64,
    max: u64,
}

#[derive(Debug, Default)]
pub(super) struct Series {
    total_count: u64,
    total_sum: u64,
    last: Option<Instant>,
    samples: VecDeque<Sample>,
}

impl Series {
    pub(super) fn record(&mut self, value: u64, window: Window, now: Instant) {
        (self.total_count, self.total_sum) = (self.total_count + 1, self.total_sum.saturating_add(value));
        self.last = Some(now);
        match self.samples.back_mut().filter(|sample| now - sample.start < window.sample) {
            Some(Sample { count, sum, max, .. }) => {
                (*count, *sum, *max) = (*count + 1, sum.saturating_add(value), value.max(*max));
            }
            None => {
                self.expire(window, now);
                self.samples.push_back(Sample { start: now, count: 1, sum: value, max: value });
            }
        }
    }

    pub(super) fn statistics(&mut self, window: Window, now: Instant) -> Statistics {
        self.expire(window, now);
        let age = self.samples.front().map_or(Duration::ZERO, |oldest| now - oldest.start);
        Statistics {
            total_count: self.total_count,
            total_sum: self.total_sum,
            count: self.samples.iter().map(|sample| sample.count).sum(),
            sum: self.samples.iter().map(|sample| sample.sum).fold(0, u64::saturating_add),
            max: self.samples.iter().map(|sample| sample.max).max().unwrap_or(0),
            span: age.max(window.sample.saturating_mul(window.samples - 1)).max(Duration::from_millis(1)),
            idle: self.last.map(|last| now - last),
        }
    }

    fn expire(&mut self, window: Window, now: Instant) {
        self.samples.retain(|sample| now - sample.start < window.sample.saturating_mul(window.samples));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_values_leave_the_window_and_stay_in_the_totals() {
        let (window, start) = (Window::new(Duration::from_secs(30), 2), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut series = Series::default();
        series.record(9, window, at(0));
        assert_eq!(series.statistics(window, at(1)).span, Duration::from_secs(30));
        series.record(2, window, at(40));
        series.record(3, window, at(45));
        let both = series.statistics(window, at(50));
        assert_eq!((both.count, both.sum, both.max, both.span), (3, 14, 9, Duration::from_secs(50)));
        let later = series.statistics(window, at(60));
        assert_eq!((later.count, later.sum, later.max), (2, 5, 3));
        let last = series.statistics(window, at(100));
        assert_eq!((last.count, last.total_count, last.total_sum), (0, 3, 14));
        assert_eq!(last.idle, Some(Duration::from_secs(55)));
    }

    #[test]
    fn the_samples_are_bounded() {
        let (window, start) = (Window::new(Duration::ZERO, u32::MAX), Instant::now());
        let mut series = Series::default();
        (0..1000).for_each(|ms| series.record(1, window, start + Duration::from_millis(ms)));
        assert_eq!(series.samples.len(), MAX_SAMPLES as usize);
    }
}
