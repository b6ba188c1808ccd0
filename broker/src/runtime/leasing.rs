//! Waits for memory with a timeout where an unbounded wait could deadlock.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use weir_budget::{Budget, BudgetError, Holder, Lease};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A Produce response of this size has about 2,000 partitions.
const LARGE_HOLDER_BYTES: u64 = 64 << 10;
const LARGE_HOLDER_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_EVERY: Duration = Duration::from_millis(50);

/// Waits for the budget's own holders as long as it takes, and for other uses of the pool for about [`TIMEOUT`].
pub(crate) async fn lease_or_retry(
    budget: &Budget,
    bytes: u64,
    holder: Holder,
) -> Result<Lease, BudgetError> {
    let mut retries = (TIMEOUT.as_millis() / RETRY_EVERY.as_millis()) as u32;
    loop {
        match budget.lease(bytes, holder).await {
            Err(error) if error.is_retriable() && retries > 0 => retries -= 1,
            done => return done,
        }
        sleep(RETRY_EVERY).await;
    }
}

/// For a request that may already hold part of the budget: such requests could wait for each other forever.
pub(crate) fn lease_with_timeout(
    budget: &Budget,
    bytes: u64,
    holder: Holder,
) -> impl Future<Output = Result<Lease, BudgetError>> {
    lease_beside(budget, 0, bytes, holder)
}

/// As [`lease_with_timeout`], for a request that holds `held_bytes` of the budget. A large holder gives up soon, because each
/// timeout frees only one of those that block each other.
pub(crate) async fn lease_beside(
    budget: &Budget,
    held_bytes: u64,
    bytes: u64,
    holder: Holder,
) -> Result<Lease, BudgetError> {
    match budget.try_lease(bytes, holder) {
        Err(error) if error.is_retriable() => {}
        done => return done,
    }
    let limit = if held_bytes < LARGE_HOLDER_BYTES { TIMEOUT } else { LARGE_HOLDER_TIMEOUT };
    // Boxed, to keep the timers out of the future of every request.
    let waited = Box::pin(timeout(limit, lease_or_retry(budget, bytes, holder))).await;
    waited.unwrap_or_else(|_| budget.try_lease(bytes, holder))
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use weir_budget::{Lifetime, Pool};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_holder_waits_briefly_and_a_small_one_long() {
        let (budget, holder) =
            (Pool::new(0, 0).budget("test", Lifetime::Transient, 1 << 20, 1 << 20), Holder::new("test", 0));
        for (bytes, limit) in [(LARGE_HOLDER_BYTES, LARGE_HOLDER_TIMEOUT), (LARGE_HOLDER_BYTES - 1, TIMEOUT)]
        {
            let (_held, began) = (budget.try_lease(bytes, holder).unwrap(), Instant::now());
            assert!(lease_beside(&budget, bytes, 1 << 20, holder).await.is_err());
            assert_eq!(began.elapsed(), limit);
        }
    }
}
