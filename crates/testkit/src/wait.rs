//! Waits for a condition. The timeout only ends a hang, so it is far longer than an overloaded machine needs.

use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_millis(5);

/// Blocks until `condition` holds. `what` describes the condition in the message of a timeout.
#[track_caller]
pub fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    wait_until_or(condition, || what.to_owned());
}

/// Blocks until a condition holds, like [`wait_until`], but builds the failure message only at the timeout.
#[track_caller]
pub fn wait_until_or(mut condition: impl FnMut() -> bool, message: impl FnOnce() -> String) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting: {}", message());
        std::thread::sleep(INTERVAL);
    }
}

/// Waits until a condition holds, like [`wait_until`], in an asynchronous test.
pub async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting: {what}");
        tokio::time::sleep(INTERVAL).await;
    }
}
