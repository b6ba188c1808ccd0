//! A memory pool that several budgets borrow from once they have used up their own reserved bytes.

use std::fmt;
use std::sync::{Arc, Mutex};

use crate::lease::{Budget, grant, purge};
use crate::ledger::{Ledger, Lifetime};
use crate::lock::lock;
use crate::shard::MAX_SHARDS;

/// A memory pool that several budgets share. Together they never hold more than the bytes reserved for each of them plus the
/// pool's size. Clones refer to the same pool.
#[derive(Clone)]
pub struct Pool(Arc<Mutex<Ledger>>);

/// A snapshot of a memory pool's use, in bytes. It excludes the memory that is reserved for individual budgets.
#[derive(Clone, Copy, Debug)]
pub struct PoolReport {
    /// The size of the memory pool in bytes.
    pub bytes: u64,
    /// The bytes that budgets currently borrow from the memory pool.
    pub used: u64,
    /// The most bytes borrowed at once.
    pub peak: u64,
    /// The bytes borrowed from the pool for long-lived state ([`Lifetime::State`]).
    pub state_used: u64,
    /// The most bytes that may be borrowed from the pool for long-lived state.
    pub state_limit: u64,
    /// The bytes that the pool does not lend, because the allocator cannot return them to the kernel.
    pub fragmented: u64,
}

impl Pool {
    /// Creates a memory pool of `bytes`, of which long-lived leases ([`Lifetime::State`]) may take at most `state_limit`.
    pub fn new(bytes: u64, state_limit: u64) -> Self {
        Pool(Arc::new(Mutex::new(Ledger::new(bytes, state_limit.min(bytes)))))
    }

    /// Prepares the pool for `threads` that lease at the same time. In the transient budgets and cached chunk pools that are
    /// created afterwards, each thread keeps a little of what it releases, and reuses that without the pool's lock. This memory
    /// is taken back whenever a request needs it. Only the reported peaks include it.
    #[must_use]
    pub fn for_threads(self, threads: usize) -> Self {
        lock(&self.0).shards = threads.min(MAX_SHARDS).next_power_of_two();
        self
    }

    pub(crate) fn shards(&self) -> usize {
        lock(&self.0).shards
    }

    /// Creates a budget that has `reserve` bytes of its own, and borrows further memory from this pool until it holds
    /// `limit` bytes in total.
    pub fn budget(&self, name: &str, lifetime: Lifetime, reserve: u64, limit: u64) -> Budget {
        Budget::open(&self.0, name, lifetime, reserve.min(limit), limit, lifetime == Lifetime::Transient)
    }

    /// Like [`Pool::budget`] with [`Lifetime::State`], for leases that come and go with requests. Threads keep a little of
    /// it as they do of a transient budget ([`Pool::for_threads`]), which [`Budget::attainable`] counts as long-lived.
    pub fn request_state_budget(&self, name: &str, reserve: u64, limit: u64) -> Budget {
        Budget::open(&self.0, name, Lifetime::State, reserve.min(limit), limit, true)
    }

    /// Raises the memory pool's size and its limit for long-lived leases, and grants the waiting requests that then fit.
    /// Lower values change nothing.
    pub fn enlarge(&self, bytes: u64, state_limit: u64) {
        let mut ledger = lock(&self.0);
        ledger.pool_bytes = ledger.pool_bytes.max(bytes);
        ledger.state_limit = ledger.state_limit.max(state_limit.min(ledger.pool_bytes));
        grant(ledger);
    }

    /// Registers a callback that frees [`Lifetime::Cache`] memory when the pool runs short. It runs while another budget
    /// requests memory, so never hold a lock that it takes while leasing from such a budget. The pool keeps the callback for
    /// its whole life, so the callback should capture a `Weak`.
    pub fn on_pressure(&self, reclaim: impl Fn() + Send + Sync + 'static) {
        lock(&self.0).reclaimers.push(Arc::new(reclaim));
    }

    /// Declares how much allocator overhead (resident but unallocated memory) is budgeted outside the pool. Any overhead
    /// beyond that reduces what the pool lends.
    pub fn allow_overhead(&self, bytes: u64) {
        lock(&self.0).allowed_overhead = bytes;
    }

    /// Makes the allocator return its free pages, and measures fragmentation again. Call it periodically while fragmentation
    /// reduces what the pool lends.
    pub fn purge(&self) {
        purge(&self.0);
    }

    /// Takes a snapshot of the pool's use.
    pub fn report(&self) -> PoolReport {
        let mut ledger = lock(&self.0);
        ledger.recall_all();
        PoolReport {
            bytes: ledger.pool_bytes,
            used: ledger.borrowed(),
            peak: ledger.peak_borrowed,
            state_used: ledger.borrowed_for(Lifetime::State),
            state_limit: ledger.state_limit,
            fragmented: ledger.fragmented,
        }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report().fmt(f)
    }
}
