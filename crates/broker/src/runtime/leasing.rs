//! Waits for memory with a timeout where an unbounded wait could deadlock.
//!
//! A request queues without a timeout only behind holders of the same budget, and takes budgets in one order. Produce
//! takes `streams`, `receive` and `replies`. Other requests take `small` or `control`, then `work`, then `replies` or
//! `fetch`. Delayed fetches and lookups hold a lease of `waiting`, for which no request waits. No request waits for
//! `windows` either: a connection without a read window uses its own buffer of 1 KiB.
//!
//! [`weir_queue::Wait`] has the order of all other waits, and the place of memory among them.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use weir_budget::{Budget, BudgetError, Holder, Lease};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A request that holds this many bytes of memory counts as a large holder, which gives up sooner when it waits for more. A
/// Produce response of this size has about 2,000 partitions.
const LARGE_HOLDER_BYTES: u64 = 64 << 10;
const LARGE_HOLDER_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_EVERY: Duration = Duration::from_millis(50);

/// Leases memory from a budget. If the budget itself is full, it waits without a time limit; if other budgets hold the
/// shared pool's memory, it retries for about [`TIMEOUT`].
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

/// Leases with a timeout, for a request that may already hold part of the budget. Without the timeout, such requests could
/// wait for each other forever.
pub(crate) fn lease_with_timeout(
    budget: &Budget,
    bytes: u64,
    holder: Holder,
) -> impl Future<Output = Result<Lease, BudgetError>> {
    lease_while_holding(budget, 0, bytes, holder)
}

/// Leases more memory like [`lease_with_timeout`], for a request that already holds `held_bytes` of the budget. A request
/// that holds much gives up soon while others wait, because each timeout ends only one of the requests that block each
/// other.
pub(crate) async fn lease_while_holding(
    budget: &Budget,
    held_bytes: u64,
    bytes: u64,
    holder: Holder,
) -> Result<Lease, BudgetError> {
    match budget.try_lease(bytes, holder) {
        Err(error) if error.is_retriable() => {}
        done => return done,
    }
    // The wait for memory is boxed, to keep its timers out of the future of every request.
    Box::pin(async move {
        let others_wait = async {
            sleep(LARGE_HOLDER_TIMEOUT).await;
            while budget.report(0).iter().all(|it| it.waiters <= 1) {
                sleep(LARGE_HOLDER_TIMEOUT).await;
            }
        };
        let waited = tokio::select! {
            biased;
            waited = timeout(TIMEOUT, lease_or_retry(budget, bytes, holder)) => waited.ok(),
            () = others_wait, if held_bytes >= LARGE_HOLDER_BYTES => None,
        };
        waited.unwrap_or_else(|| budget.try_lease(bytes, holder))
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use weir_budget::{Lifetime, Pool};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_large_holder_beside_other_waiters_gives_up_early() {
        let (budget, holder) =
            (Pool::new(0, 0).budget("test", Lifetime::Transient, 1 << 20, 1 << 20), Holder::new("test", 0));
        let large = LARGE_HOLDER_BYTES;
        for (bytes, others, limit) in
            [(large, 1, LARGE_HOLDER_TIMEOUT), (large, 0, TIMEOUT), (large - 1, 1, TIMEOUT)]
        {
            let (_held, began) = (budget.try_lease(bytes, holder).unwrap(), Instant::now());
            let mut other = std::pin::pin!(budget.lease(1 << 20, holder));
            assert!(others == 0 || timeout(Duration::ZERO, &mut other).await.is_err());
            assert!(lease_while_holding(&budget, bytes, 1 << 20, holder).await.is_err());
            assert_eq!(began.elapsed(), limit);
        }
    }
}
