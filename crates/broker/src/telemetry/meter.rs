//! Kafka's two ways to measure usage: a rate over sampled windows, and a token bucket. Pure: time is an argument.

use std::collections::VecDeque;

/// The sampling intervals of a quota meter: `quota.window.num` samples of `quota.window.size.seconds` each.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Windows {
    pub(crate) count: u64,
    pub(crate) size_ms: u64,
}

impl Windows {
    pub(crate) fn span_ms(self) -> u64 {
        self.count.saturating_mul(self.size_ms)
    }

    /// The shortest period over which a client's rate is averaged, in milliseconds. A new client may therefore use this
    /// period's worth of its quota at once.
    pub(crate) fn min_span_ms(self) -> u64 {
        (self.count - 1).max(1).saturating_mul(self.size_ms)
    }
}

#[derive(Debug)]
pub(crate) struct Sample {
    start_ms: u64,
    sum: f64,
}

/// Measures one client's recent usage for a quota. Quotas are amounts per second.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// The usage samples, oldest first. They start at least one quota window apart, so at most `quota.window.num` of them
    /// are unexpired.
    samples: VecDeque<Sample>,
    /// When the meter is used as a token bucket, the number of tokens missing from a full bucket at the time `spent_at_ms`.
    spent: f64,
    spent_at_ms: u64,
    /// The time from which the meter is equivalent to a new one, because all recorded usage has expired.
    pub(crate) expires_ms: u64,
}

impl Meter {
    fn purge(&mut self, windows: Windows, now_ms: u64) {
        while self.samples.front().is_some_and(|oldest| now_ms - oldest.start_ms >= windows.span_ms()) {
            self.samples.pop_front();
        }
    }

    pub(crate) fn record(&mut self, amount: f64, windows: Windows, now_ms: u64) {
        self.purge(windows, now_ms);
        match self.samples.back_mut() {
            Some(newest) if now_ms - newest.start_ms < windows.size_ms => newest.sum += amount,
            _ => {
                self.samples.reserve_exact(1);
                self.samples.push_back(Sample { start_ms: now_ms, sum: amount });
                self.expires_ms = now_ms.saturating_add(windows.span_ms());
            }
        }
    }

    /// The client's total usage in the samples that have not expired.
    pub(crate) fn sum(&mut self, windows: Windows, now_ms: u64) -> f64 {
        self.purge(windows, now_ms);
        self.samples.iter().map(|sample| sample.sum).sum()
    }

    /// The client's usage per second since the oldest unexpired sample began, averaged over at least one quota window, like
    /// Kafka's `SimpleRate`.
    pub(crate) fn rate(&mut self, windows: Windows, now_ms: u64) -> f64 {
        let sum = self.sum(windows, now_ms);
        let age_ms = self.samples.front().map_or(0, |oldest| now_ms - oldest.start_ms);
        sum * 1000.0 / age_ms.max(windows.size_ms) as f64
    }

    /// How long the client would have to pause, after using the further amount `more`, for its rate to fall to `quota`.
    pub(crate) fn delay_ms(&mut self, more: f64, quota: f64, windows: Windows, now_ms: u64) -> f64 {
        let sum = self.sum(windows, now_ms) + more;
        let age_ms = self.samples.front().map_or(0, |oldest| now_ms - oldest.start_ms);
        let padded_ms = age_ms.max(windows.min_span_ms().saturating_add(age_ms % windows.size_ms));
        (sum / quota * 1000.0 - padded_ms as f64).max(0.0)
    }

    /// Takes `amount` tokens from a token bucket whose capacity is `quota` times the total length of the quota windows. The
    /// balance may become negative; returns how long it takes to refill to zero.
    pub(crate) fn spend(&mut self, amount: f64, quota: f64, windows: Windows, now_ms: u64) -> f64 {
        let refilled = (now_ms - self.spent_at_ms) as f64 / 1000.0 * quota;
        (self.spent, self.spent_at_ms) = ((self.spent - refilled).max(0.0) + amount, now_ms);
        let refill_ms = self.spent / quota * 1000.0;
        self.expires_ms = now_ms.saturating_add(refill_ms.ceil() as u64);
        (refill_ms - windows.span_ms() as f64).max(0.0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const WINDOWS: Windows = Windows { count: 11, size_ms: 1000 };

    #[test]
    fn a_new_client_may_use_ten_seconds_at_once() {
        let mut meter = Meter::default();
        assert_eq!(meter.delay_ms(1e6, 1e5, WINDOWS, 0), 0.0);
        meter.record(2.5e6, WINDOWS, 0);
        assert_eq!(meter.delay_ms(0.0, 1e5, WINDOWS, 0), 15_000.0);
        assert_eq!(meter.delay_ms(0.0, 1e5, WINDOWS, 3500), 14_500.0);
        assert_eq!(meter.delay_ms(0.0, 1e5, WINDOWS, 11_000), 0.0);
    }

    #[test]
    fn a_rate_falls_with_the_age_of_its_samples() {
        let mut meter = Meter::default();
        meter.record(4000.0, WINDOWS, 0);
        assert_eq!(
            [0, 1000, 4000, 11_000].map(|now_ms| meter.rate(WINDOWS, now_ms)),
            [4000.0, 4000.0, 1000.0, 0.0]
        );
    }

    #[test]
    fn a_bucket_goes_into_debt_and_refills() {
        let mut meter = Meter::default();
        assert_eq!(meter.spend(22.0, 2.0, WINDOWS, 500), 0.0);
        assert_eq!(meter.spend(10.0, 2.0, WINDOWS, 500), 5000.0);
        assert_eq!(meter.spend(0.0, 2.0, WINDOWS, 3500), 2000.0);
        assert_eq!(meter.expires_ms, 16_500);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(weir_testkit::seed()),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_client_that_obeys_its_delays_gets_its_quota(sizes in prop::collection::vec(1000..20_000_u32, 1..20)) {
            let (mut meter, mut now_ms, mut total) = (Meter::default(), 0, 0.0);
            for size in sizes.iter().cycle().map(|size| f64::from(*size)) {
                meter.record(size, WINDOWS, now_ms);
                total += size;
                now_ms += 1 + meter.delay_ms(0.0, 1e5, WINDOWS, now_ms) as u64;
                prop_assert!(meter.samples.capacity() <= 11);
                if now_ms > 200_000 {
                    break;
                }
            }
            let rate = total / now_ms as f64 * 1000.0;
            prop_assert!((0.9e5..1.25e5).contains(&rate), "{rate}");
        }
    }
}
