//! Derives moving rates and recent quantiles from counters, with the decay of Kafka's metrics. Pure: time is an argument.

use std::time::Duration;

use crate::telemetry::times::{TIME_BUCKETS, bucket_us, quantile_ms};

/// The rate per second at which a duration loses its weight in the quantiles.
const DECAY_PER_SECOND: f64 = 0.015;
/// The weight of a new duration. It is large so that weights can be integers.
const NEW_WEIGHT: u64 = 1 << 16;

/// The exponentially weighted moving average of a counter's rate.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Meter {
    count: u64,
    per_second: Option<f64>,
}

impl Meter {
    /// A meter that ignores what was counted so far.
    pub(super) fn starting_at(count: u64) -> Self {
        Self { count, per_second: None }
    }

    /// Takes the counter's value after `elapsed`, and returns the rate per second, averaged over about `window`.
    pub(super) fn update(&mut self, count: u64, elapsed: Duration, window: Duration) -> f64 {
        let seconds = elapsed.as_secs_f64().max(1e-3);
        let latest = count.saturating_sub(self.count) as f64 / seconds;
        let kept = (-seconds / window.as_secs_f64()).exp();
        let rate = self.per_second.map_or(latest, |before| latest + (before - latest) * kept);
        // As in Kafka, the average begins with the first event, and not with the idle time before it.
        *self = Self { count, per_second: (self.per_second.is_some() || latest > 0.0).then_some(rate) };
        rate
    }

    /// The rate, if anything was counted since the meter began.
    pub(super) fn per_second(&self) -> Option<f64> {
        self.per_second
    }
}

/// A histogram since startup: its counts by bucket, and the sum and the maximum of its durations.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) counts: [u64; TIME_BUCKETS + 1],
    pub(super) sum_us: u64,
    pub(super) max_us: u64,
}

/// A histogram in which recent durations weigh more.
#[derive(Debug, Default)]
pub(super) struct Recent {
    counts: [u64; TIME_BUCKETS + 1],
    weights: [u64; TIME_BUCKETS + 1],
    /// The time since a duration was last added.
    idle: Duration,
}

impl Recent {
    /// Takes the histogram after `elapsed`. Returns the maximum and the mean since startup, and the recent median and 99.9th
    /// percentile, in milliseconds.
    pub(super) fn update(&mut self, totals: &Totals, elapsed: Duration) -> [f64; 4] {
        self.idle += elapsed;
        if totals.counts != self.counts {
            let kept = (-DECAY_PER_SECOND * std::mem::take(&mut self.idle).as_secs_f64()).exp();
            for ((weight, before), now) in self.weights.iter_mut().zip(self.counts).zip(totals.counts) {
                *weight = (*weight as f64 * kept) as u64 + now.saturating_sub(before) * NEW_WEIGHT;
            }
            self.counts = totals.counts;
        }
        let max_ms = totals.max_us as f64 / 1000.0;
        let mean_ms = totals.sum_us as f64 / 1000.0 / totals.counts.iter().sum::<u64>().max(1) as f64;
        let quantile = |q| quantile_ms(&self.weights, bucket_us, q).min(max_ms);
        [max_ms, mean_ms, quantile(0.5), quantile(0.999)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn a_rate_begins_with_the_first_event_and_decays_with_its_window() {
        let mut meter = Meter::starting_at(7);
        assert_eq!((meter.update(7, MINUTE, MINUTE), meter.per_second()), (0.0, None));
        assert_eq!(meter.update(607, MINUTE, MINUTE), 10.0);
        assert_eq!(meter.update(657, MINUTE / 12, MINUTE), 10.0);
        assert!((meter.update(657, MINUTE, MINUTE) - 10.0 / std::f64::consts::E).abs() < 1e-9);
    }

    #[test]
    fn quantiles_forget_an_old_duration_and_the_maximum_does_not() {
        let (mut recent, mut totals) = (Recent::default(), Totals::default());
        assert_eq!(recent.update(&totals, MINUTE), [0.0; 4]);
        (totals.counts[10], totals.sum_us, totals.max_us) = (1, 100_000, 100_000);
        assert_eq!(recent.update(&totals, MINUTE)[3], 100.0);
        assert_eq!(recent.update(&totals, 10 * MINUTE)[3], 100.0);
        (totals.counts[0], totals.sum_us) = (9, 100_900);
        let [max, mean, median, highest] = recent.update(&totals, MINUTE);
        assert!(max == 100.0 && (mean - 10.09).abs() < 1e-9 && median < highest && highest <= 0.128);
    }
}
