//! The timeout of a fetch. It counts only time without progress, and stops while the fetch waits for memory: a slow
//! application must not cause a reconnect and a second download.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const CHECKS: u32 = 4;

/// Detects that one fetch has stopped making progress.
#[derive(Debug, Default)]
pub struct Watchdog {
    has_progress: AtomicBool,
    is_stopped: AtomicBool,
}

#[derive(Debug)]
struct Stopped<'a>(&'a Watchdog);

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(false, Relaxed);
        self.0.progress();
    }
}

impl Watchdog {
    /// Records that bytes have arrived, which restarts the timeout.
    pub fn progress(&self) {
        self.has_progress.store(true, Relaxed);
    }

    /// Suspends the fetch timeout until the returned guard is dropped.
    pub fn stop(&self) -> impl Send {
        self.is_stopped.store(true, Relaxed);
        Stopped(self)
    }

    /// Completes after `timeout` without progress.
    pub async fn expired(&self, timeout: Duration) {
        let mut silent = 0;
        while silent < CHECKS {
            tokio::time::sleep(timeout / CHECKS).await;
            silent = if self.has_progress.swap(false, Relaxed) || self.is_stopped.load(Relaxed) {
                0
            } else {
                silent + 1
            };
        }
    }
}
