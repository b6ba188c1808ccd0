//! One memory limit that several consumers' pools share. It connects the pure [`Policy`] to the clock and to the consumers.
//!
//! Lock order: a consumer's state, its pool's `Ledger`, then the limit's `Book`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::Notify;

use super::ledger::Ledger;
use super::policy::{Allowance, Need, Policy, Purpose, SlowTransfers, Usage};
use super::{Inner, MIN_LIMIT_BYTES, MemoryPool, Reclaim};
use crate::Result;
use crate::config::at_least;

const MIB: f64 = (1 << 20) as f64;
/// How often a memory pool that waits for memory from the shared limit asks again: one interval for pools near the head of
/// the wait queue, and one for those further back.
const NEAR_RETRY: Duration = Duration::from_millis(10);
pub(super) const FAR_RETRY: Duration = Duration::from_millis(100);

/// One hard limit for many consumers, each of which keeps a [`MemoryPool`] and a `buffer.memory` of its own.
///
/// The consumers that have something to read divide the limit. If it cannot hold a batch for each, they take turns, and a
/// warning names a sufficient limit. A consumer that stays paused or is no longer polled gives back what others need, and
/// fetches it again later. Clones refer to the same limit.
///
/// ```
/// # use weir_client::{ConsumerConfig, MemoryLimit};
/// let limit = MemoryLimit::new(32 << 20)?;
/// let orders = ConsumerConfig::new("localhost:9092").memory_pool(limit.pool(32 << 20)?);
/// let audit = ConsumerConfig::new("localhost:9092").memory_pool(limit.pool(4 << 20)?);
/// # Ok::<(), weir_client::Error>(())
/// ```
#[derive(Debug, Clone)]
pub struct MemoryLimit(Arc<Mutex<Book>>);

/// The state of a [`MemoryLimit`] at one instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LimitMetrics {
    /// The shared memory limit, in bytes.
    pub limit_bytes: usize,
    /// The bytes that all memory pools under this limit use or keep in idle buffers.
    pub used_bytes: usize,
    /// The most bytes that the memory pools under this limit have held at one time.
    pub peak_bytes: usize,
    /// The number of memory pools under this limit that have an open consumer.
    pub pools: usize,
    /// The number of those pools whose consumers have something to read. One that has reached the end of all its partitions
    /// stops counting within a second.
    pub reading_pools: usize,
    /// The number of memory pools that wait for memory which other pools are using.
    pub waiters: usize,
    /// A limit under which the consumers that are reading would not wait for each other, judging by their batches so far.
    pub sufficient_bytes: usize,
}

#[derive(Debug)]
struct Book {
    policy: Policy,
    /// The limit as the user has set it. A binding keeps a part of that for itself.
    configured_bytes: usize,
    /// Each pool, and what wakes its waiting tasks.
    pools: BTreeMap<u64, (Weak<Inner>, Arc<Notify>)>,
}

impl MemoryLimit {
    /// A limit of `limit_bytes`, which are allocated on demand.
    ///
    /// # Errors
    /// [`Error::Config`](crate::Error::Config) for less than 1 MiB.
    pub fn new(limit_bytes: usize) -> Result<Self> {
        Self::part_of(limit_bytes, limit_bytes)
    }

    pub(in crate::consumer) fn part_of(configured_bytes: usize, limit_bytes: usize) -> Result<Self> {
        at_least("the memory limit", limit_bytes, MIN_LIMIT_BYTES)?;
        let policy = Policy::new(limit_bytes, Instant::now());
        Ok(Self(Arc::new(Mutex::new(Book { policy, configured_bytes, pools: BTreeMap::new() }))))
    }

    /// A pool for one consumer, with a `buffer.memory` of `limit_bytes` or of this limit, whichever is lower.
    ///
    /// # Errors
    /// [`Error::Config`](crate::Error::Config) for less than 1 MiB.
    pub fn pool(&self, limit_bytes: usize) -> Result<MemoryPool> {
        self.named_pool(limit_bytes, "the memory limit")
    }

    /// The pool's errors call this limit by the `name` of the user's setting.
    pub(in crate::consumer) fn named_pool(&self, own_bytes: usize, name: &'static str) -> Result<MemoryPool> {
        at_least("buffer.memory", own_bytes, MIN_LIMIT_BYTES)?;
        Ok(self.join(own_bytes, Some(name)))
    }

    /// The limit of a lone pool has no `name`.
    pub(super) fn join(&self, own_bytes: usize, name: Option<&'static str>) -> MemoryPool {
        MemoryPool(Arc::new_cyclic(|this| {
            let (mut book, changed) = (self.0.lock(), Arc::<Notify>::default());
            let (id, limit) = (book.policy.join(Instant::now()), own_bytes.min(book.policy.limit));
            book.pools.insert(id, (this.clone(), changed.clone()));
            let has_ticket = AtomicBool::new(false);
            let loan = Arc::new(Loan { limit: self.clone(), id, name, own_bytes, has_ticket });
            let ledger = Mutex::new(Ledger::new(limit, loan.is_shared().then(|| loan.clone())));
            Inner { limit, ledger, changed, loan, consumers: Mutex::default() }
        }))
    }

    /// The current metrics of this shared memory limit.
    pub fn metrics(&self) -> LimitMetrics {
        let policy = &mut self.0.lock().policy;
        policy.advance(Instant::now());
        LimitMetrics {
            limit_bytes: policy.limit,
            used_bytes: policy.used(),
            peak_bytes: policy.peak,
            pools: policy.open,
            reading_pools: policy.reading,
            waiters: policy.waiters(),
            sufficient_bytes: policy.sufficient_bytes(),
        }
    }
}

impl Book {
    /// The setting that leaves `bytes` to the pools.
    fn sufficient_mib(&self, bytes: usize) -> f64 {
        (self.configured_bytes as f64 / MIB * bytes as f64 / self.policy.limit as f64).ceil()
    }

    fn wake(&mut self, now: Instant) {
        self.policy.advance(now);
        self.policy.due(now).for_each(|id| self.pools[&id].1.notify_waiters());
    }
}

/// One pool's registration with a shared memory limit, through which it borrows memory.
#[derive(Debug)]
pub(super) struct Loan {
    limit: MemoryLimit,
    id: u64,
    /// What the user calls the limit, unless the pool is alone, and the pool's own `buffer.memory`.
    name: Option<&'static str>,
    own_bytes: usize,
    /// Whether this memory pool may have a ticket for the wait queue. When it has none, a poll need not take the shared limit's
    /// lock.
    has_ticket: AtomicBool,
}

impl Loan {
    /// Borrows `bytes` from the shared limit and returns true, or else queues for them and returns false.
    pub(super) fn borrow(&self, purpose: Purpose, bytes: usize) -> bool {
        let (mut book, now) = (self.limit.0.lock(), Instant::now());
        let waiters = book.policy.waiters();
        let is_lent = book.policy.borrow(self.id, purpose, bytes, now);
        if !is_lent {
            self.has_ticket.store(true, Ordering::Relaxed);
        } else if book.policy.waiters() < waiters {
            book.wake(now);
        }
        is_lent
    }

    /// Reports the pool's current usage, which is at most what it has borrowed from the shared limit.
    pub(super) fn report(&self, usage: Usage) {
        let (mut book, now) = (self.limit.0.lock(), Instant::now());
        if book.policy.report(self.id, usage, now) {
            book.wake(now);
        }
    }

    fn policy(&self) -> MappedMutexGuard<'_, Policy> {
        MutexGuard::map(self.limit.0.lock(), |book| &mut book.policy)
    }

    pub(super) fn is_shared(&self) -> bool {
        self.name.is_some()
    }

    pub(super) fn reserve(&self) -> usize {
        self.policy().reserve()
    }

    pub(super) fn allowance(&self) -> Allowance {
        self.policy().allowance(self.id, Instant::now())
    }

    pub(super) fn delays_fetch(&self) -> bool {
        self.policy().delays_fetch(self.id, Instant::now())
    }

    pub(super) fn is_contended(&self) -> bool {
        self.policy().waiters() > 0
    }

    pub(super) fn was_refused(&self) -> bool {
        self.has_ticket.load(Ordering::Relaxed)
    }

    pub(super) fn is_hoarding(&self) -> bool {
        self.policy().is_hoarding(self.id)
    }

    pub(super) fn with_slow_transfers<T>(&self, call: impl FnOnce(&mut SlowTransfers) -> T) -> T {
        let mut policy = self.policy();
        policy.advance(Instant::now());
        call(&mut policy.slow_transfers)
    }

    /// Records that the consumer has delivered a record, so that it goes to the end of the wait queue when it next waits for
    /// memory.
    pub(super) fn progressed(&self) {
        if self.has_ticket.load(Ordering::Relaxed) {
            let mut policy = self.policy();
            self.has_ticket.store(!policy.progressed(self.id), Ordering::Relaxed);
        }
    }

    pub(super) fn withdraw_decoding(&self) {
        self.policy().withdraw_decoding(self.id);
    }

    /// How long to wait before asking for memory again without a wakeup. Other pools' memory becomes reclaimable as time
    /// passes.
    pub(super) fn retry_after(&self) -> Duration {
        if self.policy().is_near_head(self.id, Instant::now()) { NEAR_RETRY } else { FAR_RETRY }
    }

    /// The name of the setting that limits the pool.
    pub(super) fn setting(&self) -> &'static str {
        self.name.filter(|_| self.policy().limit <= self.own_bytes).unwrap_or("buffer.memory")
    }

    /// Names each setting that keeps the pool below `needed_bytes`.
    pub(super) fn advice(&self, needed_bytes: usize) -> String {
        let (book, own_bytes) = (self.limit.0.lock(), self.own_bytes);
        let Book { policy: Policy { limit, .. }, configured_bytes, .. } = &*book;
        let Some(name) = self.name.filter(|_| *limit < needed_bytes) else {
            return format!("buffer.memory is {own_bytes}; raise it");
        };
        let mut advice = format!("{name} is {configured_bytes}");
        if limit < configured_bytes {
            advice += &format!(", of which batches get {limit}");
        }
        advice += &format!("; raise it to {}MiB", book.sufficient_mib(needed_bytes));
        if own_bytes < needed_bytes {
            advice += &format!(" and buffer.memory to {}MiB,", needed_bytes.div_ceil(1 << 20));
        }
        advice
    }

    pub(super) fn warn_if_too_low(&self) {
        let mut book = self.limit.0.lock();
        let Some(bytes) = book.policy.take_advice() else { return };
        let (readers, limit_mib) = (book.policy.reading, book.configured_bytes as f64 / MIB);
        let sufficient_mib = book.sufficient_mib(bytes);
        drop(book);
        let who = if readers > 1 { format!("{readers} consumers") } else { "a consumer's partitions".into() };
        tracing::warn!(
            "{who} take turns, because their memory limit of {limit_mib:.0} MiB is too low for their \
             batches; a limit of {sufficient_mib} MiB would suffice"
        );
    }

    /// Frees what the policy chooses for a `waiter` of this `pool`, and returns whether the other pools have now left enough.
    /// The caller must hold no lock.
    pub(super) fn make_room(&self, pool: &MemoryPool, waiter: Arc<dyn Reclaim>, need: Need) -> bool {
        self.warn_if_too_low();
        let mut holdings = vec![(self.id, waiter.holding(true))];
        let reaches_others =
            holdings[0].1.blocked_thread().is_some() || self.policy().is_near_head(self.id, Instant::now());
        let mut holders = vec![(pool.clone(), waiter.clone())];
        for (id, pool) in self.pools(reaches_others) {
            let consumers = Vec::from_iter(pool.0.consumers.lock().iter().filter_map(|(_, it)| it.upgrade()));
            for consumer in consumers.into_iter().filter(|it| !Arc::ptr_eq(it, &waiter)) {
                // This thread may have many connections to serve, so it does not wait for other pools.
                holdings.push((id, consumer.holding(id == self.id)));
                holders.push((pool.clone(), consumer));
            }
        }
        // The loop is bounded, because the others keep running and may take memory again.
        for _ in 0..2 * holders.len() {
            let next = self.policy().next_release(need, &holdings, Instant::now());
            let Some((index, release)) = next else { break };
            let (pool, consumer) = &holders[index];
            consumer.release(release);
            pool.trim(Duration::ZERO);
            if holdings[index].0 == self.id {
                // That has woken the waiter, whose need may have changed.
                break;
            }
            holdings[index].1 = consumer.holding(false);
            if self.policy().is_satisfiable(self.id, Instant::now()) {
                return true;
            }
        }
        false
    }

    /// This pool, and if `with_others` those that have memory.
    fn pools(&self, with_others: bool) -> Vec<(u64, MemoryPool)> {
        let book = self.limit.0.lock();
        let others = book.policy.holders().filter(|id| with_others && *id != self.id);
        let pool = |id| Some((id, MemoryPool(book.pools[&id].0.upgrade()?)));
        others.chain([self.id]).filter_map(pool).collect()
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let (mut book, now) = (self.limit.0.lock(), Instant::now());
        book.policy.leave(self.id, now);
        book.pools.remove(&self.id);
        book.wake(now);
    }
}
