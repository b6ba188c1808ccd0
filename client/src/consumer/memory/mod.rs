//! The consumer's memory: one hard limit over prefetched batches, decompression and delivered records.
//!
//! Invariants:
//! - Bytes are charged before they are allocated and released after they are freed. Charged and idle bytes together never
//!   exceed the limit.
//! - Prefetch takes at most half of what decompression and the application leave, except for one batch at a time.
//!   The batches of paused partitions may fill three quarters of the pool.
//! - Prefetched data can be fetched again, so it is evicted when decompression needs its memory. Only the application can
//!   block progress.
//!
//! Lock order: a consumer's state, then the ledger.
//!
//! Every pool is a member of a limit, whose `Policy::next_release` decides what is taken back. A lone pool is the only member of
//! its limit, and so has no need to borrow from it.
//!
//! Buffers above 4 KiB are anonymous mappings, so the bound does not depend on the application's allocator. Freed buffers
//! are reused for one to two seconds, within the limit, and then returned to the system.

mod account;
mod block;
mod ledger;
mod limit;
mod policy;
mod transfer;

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

pub(super) use self::account::{Account, Grant, Reclaim, Shortage};
pub(super) use self::block::{Block, Charge};
use self::ledger::Ledger;
use self::limit::Loan;
pub use self::limit::{LimitMetrics, MemoryLimit};
pub(super) use self::policy::{
    CHUNK_BYTES, History, Holding, Link, Load, Need, Paused, QUANTUM_BYTES, Receipt, Release, SHORT_PAUSE,
    SMALL_FETCH_BYTES, Shares,
};
pub(super) use self::transfer::Transfer;
use crate::Result;
use crate::config::at_least;

/// The smallest `buffer.memory`. It is enough for a few batches of a default Java producer and any codec's state for them.
const MIN_LIMIT_BYTES: usize = 1 << 20;

/// The `buffer.memory` of one or more consumers. Clones refer to the same pool, which outlives its consumers while records
/// exist.
#[derive(Debug, Clone)]
pub struct MemoryPool(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    limit: usize,
    ledger: Mutex<Ledger>,
    /// Wakes the tasks that wait for memory whenever they may be able to proceed.
    changed: Arc<Notify>,
    /// This memory pool's registration with its [`MemoryLimit`].
    loan: Arc<Loan>,
    consumers: Mutex<Vec<(u64, Weak<dyn Reclaim>)>>,
}

/// The state of a [`MemoryPool`] at one instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolMetrics {
    /// The pool's limit, `buffer.memory`.
    pub limit_bytes: usize,
    /// The bytes in use: prefetched batches, decompression state and the buffers of delivered records (`held_bytes`).
    pub used_bytes: usize,
    /// The most bytes that this memory pool has had in use at one time.
    pub peak_bytes: usize,
    /// The bytes of received batches from which no record has been delivered.
    pub prefetched_bytes: usize,
    /// The bytes of the buffers from which records have been delivered. One live record keeps its whole buffer.
    pub held_bytes: usize,
    /// The number of buffers that delivered records keep alive.
    pub held_buffers: usize,
    /// Freed buffers kept for reuse, for about a second. They count toward the limit, but not toward `used_bytes`.
    pub idle_bytes: usize,
    /// Live copies made by [`Record::detach`](super::Record::detach), which are outside the limit.
    pub detached_bytes: usize,
    /// The number of fetches and decompressions that are waiting for memory.
    pub waiters: usize,
    /// The total time during which a fetch or a decompression waited for memory (KIP-81's
    /// `memory-pool-depleted-time-total`).
    pub depleted: Duration,
    /// The total bytes of batches that were received and then dropped unread: to free memory, or after a seek, a revocation or
    /// a leader change. If it grows steadily, the same batches are fetched repeatedly and the limit is too low.
    pub discarded_bytes: u64,
}

impl MemoryPool {
    /// A pool that allocates up to `limit_bytes` on demand.
    ///
    /// # Errors
    /// [`Error::Config`](crate::Error::Config) for less than 1 MiB.
    pub fn new(limit_bytes: usize) -> Result<Self> {
        at_least("buffer.memory", limit_bytes, MIN_LIMIT_BYTES)?;
        Ok(MemoryLimit::new(limit_bytes)?.join(limit_bytes, None))
    }

    /// The current metrics of this memory pool.
    pub fn metrics(&self) -> PoolMetrics {
        self.0.ledger.lock().metrics()
    }

    pub(super) fn limit(&self) -> usize {
        self.0.limit
    }

    /// Returns a future that completes when the tasks that wait for this memory pool are next woken, as they are when memory
    /// is freed.
    pub(super) fn changed(&self) -> impl Future<Output = ()> {
        self.0.changed.notified()
    }

    pub(super) async fn wait_until(&self, condition: impl Fn(&PoolMetrics) -> bool) {
        loop {
            let changed = self.changed();
            if condition(&self.metrics()) {
                return;
            }
            changed.await;
        }
    }

    /// Wakes all tasks that wait for this memory pool, so that they check again whether they can proceed.
    pub(super) fn wake(&self) {
        self.0.changed.notify_waiters();
    }

    pub(super) fn count_discarded(&self, bytes: usize) {
        self.0.ledger.lock().discarded_bytes += bytes as u64;
    }

    /// Frees the buffers that have been idle for `age`.
    pub(super) fn trim(&self, age: Duration) {
        self.0.ledger.lock().trim(age);
    }
}
