//! Keeps credentials current: the TLS stores of listeners and of outgoing connections, and the logins of those connections.
//!
//! Invariant: there is always a value that has loaded. A reload that fails leaves the previous one in use, and is repeated
//! even without a further change, because a certificate can become valid and memory can become free.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use weir_metadata::properties::BrokerConfig;

/// The pause before a failed reload is repeated doubles up to this.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// A value of type `T` that is loaded again when its source `S` changes.
pub(crate) struct Reloading<S, T> {
    /// What the value is, for the log.
    what: &'static str,
    current: ArcSwap<T>,
    /// Its lock is held during a reload.
    attempt: Mutex<Attempt<S>>,
    is_stale: AtomicBool,
}

/// The last attempt to load the value.
struct Attempt<S> {
    source: S,
    failure: Option<Failure>,
}

#[derive(Clone, Copy)]
struct Failure {
    since: Instant,
    retry_at: Instant,
}

impl Failure {
    fn after(earlier: Option<Self>, now: Instant) -> Self {
        let since = earlier.map_or(now, |it| it.since);
        Self { since, retry_at: now + (now - since).min(MAX_PAUSE) }
    }
}

impl<S: PartialEq, T> Reloading<S, T> {
    pub(crate) fn new(what: &'static str, source: S, value: T) -> Self {
        let (current, attempt) =
            (ArcSwap::from_pointee(value), Mutex::new(Attempt { source, failure: None }));
        Self { what, current, attempt, is_stale: AtomicBool::new(false) }
    }

    pub(crate) fn current(&self) -> Arc<T> {
        self.current.load_full()
    }

    /// Whether the last reload has failed.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale.load(Ordering::Relaxed)
    }

    /// Calls `load` with the current value if the source has changed, if a retry is due, or if `is_forced`. Returns whether
    /// the value was replaced. It blocks.
    pub(crate) fn reload(
        &self,
        config: &ArcSwap<BrokerConfig>,
        is_forced: bool,
        source_of: impl FnOnce(&BrokerConfig) -> S,
        load: impl FnOnce(&BrokerConfig, &S, &T) -> Result<T, String>,
    ) -> bool {
        let mut attempt = self.attempt.lock();
        // Read the configuration under the lock, so that a concurrent reload cannot restore an older one.
        let config = config.load_full();
        let source = source_of(&config);
        let is_changed = is_forced || source != attempt.source;
        let earlier = attempt.failure.filter(|_| !is_changed);
        if !is_changed && earlier.is_none_or(|it| Instant::now() < it.retry_at) {
            return false;
        }
        let failure = match load(&config, &source, &self.current()) {
            Ok(loaded) => {
                self.current.store(Arc::new(loaded));
                None
            }
            Err(error) => {
                if is_changed {
                    tracing::warn!("keeping the previous {} of {}", self.what, config.hide(&error));
                }
                Some(Failure::after(earlier, Instant::now()))
            }
        };
        *attempt = Attempt { source, failure };
        self.is_stale.store(failure.is_some(), Ordering::Relaxed);
        failure.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_reload_is_repeated_at_doubling_intervals_up_to_a_minute() {
        let start = Instant::now();
        let (mut failure, mut retries) = (Failure::after(None, start), Vec::new());
        for seconds in (2..200).step_by(2) {
            let now = start + Duration::from_secs(seconds);
            if now >= failure.retry_at {
                failure = Failure::after(Some(failure), now);
                retries.push(seconds);
            }
        }
        assert_eq!(retries, [2, 4, 8, 16, 32, 64, 124, 184]);
    }
}
