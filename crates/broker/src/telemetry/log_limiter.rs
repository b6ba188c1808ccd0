//! Limits repeated log lines: a line that a peer can cause at will is logged a few times a second, and otherwise counted.
//! Each limit of the server is rate-limited separately, so that one that is reached all the time hides no other.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::telemetry::metrics::LIMITS;

/// The most lines of one kind that are logged in one rate-limiting interval.
const PER_WINDOW: u32 = 5;
const WINDOW: Duration = Duration::from_secs(1);

/// Rate-limits the log lines that report a reached resource limit, separately for each of the server's resource limits.
#[derive(Debug)]
pub(crate) struct LimitLog([LogLimiter; LIMITS.len()]);

impl Default for LimitLog {
    fn default() -> Self {
        LimitLog(std::array::from_fn(|_| LogLimiter::new()))
    }
}

impl LimitLog {
    /// Applies [`LogLimiter::allow`] to the log lines about reaching the limit that `property` sets.
    pub(crate) fn allow(&self, property: &str) -> Option<u64> {
        let at = LIMITS.iter().position(|limit| *limit == property)?;
        self.0.get(at)?.allow()
    }
}

/// Rate-limits one kind of log line.
#[derive(Debug)]
pub(crate) struct LogLimiter {
    window: Mutex<(Instant, u32)>,
    suppressed: AtomicU64,
}

impl LogLimiter {
    pub(crate) fn new() -> Self {
        LogLimiter { window: Mutex::new((Instant::now(), 0)), suppressed: AtomicU64::new(0) }
    }

    /// Returns `Some` if the next line may be logged, with the number of lines suppressed since the last logged one.
    pub(crate) fn allow(&self) -> Option<u64> {
        self.allow_at(Instant::now())
    }

    fn allow_at(&self, now: Instant) -> Option<u64> {
        let mut window = self.window.lock();
        if now.duration_since(window.0) >= WINDOW {
            *window = (now, 0);
        }
        if window.1 >= PER_WINDOW {
            self.suppressed.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        window.1 += 1;
        Some(self.suppressed.swap(0, Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_logged_a_few_times_and_then_counted() {
        let complaints = LogLimiter::new();
        let start = Instant::now();
        let logged = (0..100).filter(|_| complaints.allow_at(start).is_some()).count();
        assert_eq!(logged, 5);
        assert_eq!(complaints.allow_at(start + WINDOW), Some(95));
    }
}
