//! A counter that also knows its recent rate. Counting is one atomic addition; the rate is derived when it is read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A rate is averaged over at least this time, so that the first event is no spike.
const MIN_SPAN: Duration = Duration::from_secs(1);

/// A counter with a recent rate, which covers the current interval and the one before it. Its owner calls [`Rate::turn`] to
/// begin an interval.
#[derive(Debug)]
pub(crate) struct Rate {
    total: AtomicU64,
    /// When the previous and the current measuring interval began, each with the counter's total at that time.
    starts: Mutex<[(Instant, u64); 2]>,
}

impl Default for Rate {
    fn default() -> Self {
        Rate { total: AtomicU64::new(0), starts: Mutex::new([(Instant::now(), 0); 2]) }
    }
}

impl Rate {
    pub(crate) fn inc_by(&self, more: u64) {
        self.total.fetch_add(more, Ordering::Relaxed);
    }

    /// The total that this counter has counted since startup.
    pub(crate) fn get(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    pub(crate) fn turn(&self, now: Instant) {
        let mut starts = self.starts.lock();
        *starts = [starts[1], (now, self.get())];
    }

    pub(crate) fn recent(&self) -> u64 {
        let before = self.starts.lock()[0].1;
        self.get().saturating_sub(before)
    }

    pub(crate) fn per_second(&self, now: Instant) -> f64 {
        let (since, before) = self.starts.lock()[0];
        self.get().saturating_sub(before) as f64 / now.duration_since(since).max(MIN_SPAN).as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_covers_two_windows_and_the_total_stays() {
        let (rate, start) = (Rate::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        rate.turn(start);
        rate.turn(start);
        rate.inc_by(600);
        assert_eq!([0, 60].map(|seconds| rate.per_second(at(seconds))), [600.0, 10.0]);
        rate.turn(at(60));
        assert_eq!(rate.per_second(at(120)), 5.0);
        rate.turn(at(120));
        assert_eq!((rate.per_second(at(121)), rate.recent(), rate.get()), (0.0, 0, 600));
    }
}
