//! Exponential backoff, and retries within a deadline.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Cluster;
use crate::{ClientConfig, Error, Result};

#[derive(Debug, Clone)]
pub(crate) struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    pub(crate) fn new(config: &ClientConfig) -> Self {
        let first = config.retry_backoff.max(Duration::from_millis(1));
        Self { first, max: config.retry_backoff_max.max(first), failures: 0 }
    }

    /// The pause after one more failure, with 20 % jitter.
    pub(crate) fn next_delay(&mut self) -> Duration {
        let delay = self.first.saturating_mul(1 << self.failures.min(16)).min(self.max);
        self.failures = self.failures.saturating_add(1);
        delay.mul_f64(0.8 + 0.2 * fastrand::f64())
    }

    pub(crate) async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Whether no attempt has failed since the backoff was last reset.
    pub(crate) fn is_fresh(&self) -> bool {
        self.failures == 0
    }

    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }
}

/// The pause that a response's `throttle_time_ms` asks for (KIP-219). The broker reads nothing meanwhile, so a request sent
/// earlier would only time out. Beyond ten request timeouts the value is not trusted.
pub(crate) fn throttle(config: &ClientConfig, throttle_time_ms: i32) -> Duration {
    Duration::from_millis(throttle_time_ms.max(0) as u64).min(config.request_timeout.saturating_mul(10))
}

/// The instant after `timeout`. Timeouts that would overflow mean about 30 years.
pub(crate) fn deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(Duration::from_secs(1 << 30))
}

/// Repeats `attempt` while it fails with a retriable error, for up to `default.api.timeout.ms`. Each attempt gets its metadata
/// from another broker.
pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(
    cluster: &Cluster,
    operation: &str,
    mut attempt: impl FnMut() -> F,
) -> Result<T> {
    let config = cluster.config();
    let mut backoff = Backoff::new(config);
    let mut last = None;
    let attempts = async {
        loop {
            match attempt().await {
                Err(error) if error.is_retriable() => {
                    tracing::debug!(%error, "retrying {operation}");
                    cluster.doubt_metadata();
                    last = Some(error);
                }
                result => return result,
            }
            backoff.wait().await;
        }
    };
    let result = timeout_at(deadline(config.api_timeout), attempts).await;
    result.unwrap_or_else(|_| Err(Error::timeout(operation, config.api_timeout, last)))
}
