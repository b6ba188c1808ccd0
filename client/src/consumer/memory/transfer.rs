//! Watches one buffer arrive from a broker, so that a slow connection cannot fill a shared memory limit.

use tokio::time::{Instant, timeout};

use super::Account;
use super::limit::{FAR_RETRY, Loan};
use super::policy::{CHECK_INTERVAL, Link, Progress};

#[derive(Debug)]
pub(in crate::consumer) struct Transfer<'a> {
    account: &'a Account,
    loan: &'a Loan,
    bytes: usize,
    progress: Progress,
    /// Its number among the slow transfers, if it is one.
    number: Option<u64>,
    /// Whether the account counts its bytes as arriving slowly.
    is_counted: bool,
    pub(in crate::consumer) check_at: Instant,
}

impl<'a> Transfer<'a> {
    /// Returns `None` unless the consumer shares a limit.
    pub(in crate::consumer) fn new(account: &'a Account, bytes: usize) -> Option<Self> {
        let (loan, progress) = (account.loan(), Progress::new(bytes));
        account.shares_limit().then(|| Self {
            account,
            loan,
            bytes,
            progress,
            number: None,
            is_counted: false,
            check_at: Instant::now(),
        })
    }

    /// Waits for a slot if `link` is slow. Returns false as soon as `is_wanted` does.
    pub(in crate::consumer) async fn wait_for_slot(
        &mut self,
        link: &Link,
        is_wanted: impl Fn() -> bool,
    ) -> bool {
        while link.is_slow() && !self.loan.with_slow_transfers(|all| all.claim(&mut self.number, self.bytes))
        {
            if !is_wanted() {
                return false;
            }
            self.loan.warn_if_too_low();
            let _ = timeout(FAR_RETRY, self.account.pool.changed()).await;
        }
        true
    }

    /// Starts the time until the next check. The buffer must have been charged.
    pub(in crate::consumer) fn proceed(&mut self) {
        self.check_at = Instant::now() + CHECK_INTERVAL;
        if self.number.is_some() && !std::mem::replace(&mut self.is_counted, true) {
            self.account.count_slow(|bytes| *bytes += self.bytes);
        }
    }

    pub(in crate::consumer) fn advance(&mut self, bytes: usize) {
        self.progress.advance(bytes);
    }

    /// Makes the check that is due at `check_at`, and returns whether the response has to be abandoned.
    pub(in crate::consumer) fn must_yield(&mut self) -> bool {
        let has_slot = || self.loan.with_slow_transfers(|all| all.claim(&mut self.number, self.bytes));
        let must_yield = self.progress.must_yield(self.loan.is_contended(), has_slot);
        self.proceed();
        must_yield
    }

    pub(in crate::consumer) fn end(self, link: &mut Link) {
        link.record(&self.progress);
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.loan.with_slow_transfers(|all| all.remove(number));
        }
        if self.is_counted {
            self.account.count_slow(|bytes| *bytes -= self.bytes);
        }
    }
}
