//! A broker-wide limit on bytes per second. It is a token bucket that holds one second's worth of bytes and may be
//! overdrawn.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct Quota(Mutex<Bucket>);

#[derive(Default)]
struct Bucket {
    bytes_per_second: f64,
    /// The bytes taken from the quota beyond what its rate has allowed so far.
    debt: f64,
    updated: Option<Instant>,
    /// The number of throttling delays since startup, and their total duration.
    throttled: (u64, Duration),
}

impl Bucket {
    fn take(&mut self, bytes: u64, now: Instant) {
        self.delay(now);
        self.debt += bytes as f64;
        let delay = self.delay(now);
        if !delay.is_zero() {
            self.throttled = (self.throttled.0 + 1, self.throttled.1.saturating_add(delay));
        }
    }

    /// How long callers must wait before the rate limit allows more bytes.
    fn delay(&mut self, now: Instant) -> Duration {
        let passed =
            self.updated.replace(now).map_or(Duration::ZERO, |then| now.saturating_duration_since(then));
        self.debt = (self.debt - passed.as_secs_f64() * self.bytes_per_second).max(0.0);
        Duration::try_from_secs_f64((self.debt / self.bytes_per_second - 1.0).max(0.0))
            .unwrap_or(Duration::MAX)
    }
}

impl Quota {
    pub(crate) fn set_rate(&self, bytes_per_second: i64) {
        let mut bucket = self.0.lock();
        bucket.delay(Instant::now());
        bucket.bytes_per_second = bytes_per_second.max(1) as f64;
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        !self.0.lock().delay(Instant::now()).is_zero()
    }

    pub(crate) fn take(&self, bytes: u64) {
        self.0.lock().take(bytes, Instant::now());
    }

    /// Atomically charges `bytes` to the quota unless it is already exceeded. Returns whether they were charged.
    pub(crate) fn try_take(&self, bytes: u64) -> bool {
        let (mut bucket, now) = (self.0.lock(), Instant::now());
        let is_free = bucket.delay(now).is_zero();
        if is_free {
            bucket.take(bytes, now);
        }
        is_free
    }

    /// Waits until the quota's rate limit allows more bytes. A change of the rate takes effect within a second.
    pub(crate) async fn wait(&self) {
        loop {
            let delay = self.0.lock().delay(Instant::now());
            if delay.is_zero() {
                return;
            }
            tokio::time::sleep(delay.min(Duration::from_secs(1))).await;
        }
    }

    /// The average delay that was imposed, in milliseconds.
    pub(crate) fn average_throttle_ms(&self) -> f64 {
        let (count, sum) = self.0.lock().throttled;
        sum.as_secs_f64() * 1000.0 / count.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_debt_beyond_one_second_is_paid_off_at_the_rate() {
        let now = Instant::now();
        let mut bucket = Bucket { bytes_per_second: 100.0, debt: 500.0, ..Bucket::default() };
        let delays = [0, 3, 4, 100].map(|seconds| bucket.delay(now + Duration::from_secs(seconds)).as_secs());
        assert_eq!((delays, bucket.debt), ([4, 1, 0, 0], 0.0));
    }
}
