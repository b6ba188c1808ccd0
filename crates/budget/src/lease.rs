//! Memory budgets and their leases. A lease is granted completely or not at all, in the order of the requests, and is
//! released when it is dropped.

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::account::Accounted;
use crate::credit::{Credits, Place};
use crate::error::BudgetError;
use crate::holders::Holders;
use crate::ledger::{Account, Cell, Ledger, Lifetime, Outcome, Waiter};
use crate::lock::lock;
use crate::purge::purge_allocator;
use crate::report::{BudgetReport, Holder, HolderReport};
use crate::shard::count_shared_lock;

/// A named share of memory with a hard limit. Cloning gives another handle on the same budget.
#[derive(Clone)]
pub struct Budget(pub(crate) Arc<Node>);

pub(crate) struct Node {
    name: String,
    /// A copy of the budget's limit that can be read without locking the accounting state (`Ledger`).
    limit: AtomicU64,
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    /// The index of this budget's entry in the accounting state that all budgets of a pool share.
    index: usize,
    credits: Arc<Credits>,
    children: Mutex<Vec<Budget>>,
}

/// After memory was released, grants the waiting requests that now fit, unlocks the accounting state and wakes their tasks.
pub(crate) fn grant(mut ledger: MutexGuard<'_, Ledger>) {
    let wakers = ledger.grant();
    drop(ledger);
    wakers.into_iter().for_each(Waker::wake);
}

/// Makes the allocator return its free pages to the kernel, and records how many bytes stay resident because of
/// fragmentation.
pub(crate) fn purge(ledger: &Mutex<Ledger>) {
    let overhead = purge_allocator();
    let mut ledger = lock(ledger);
    ledger.fragmented = overhead.saturating_sub(ledger.allowed_overhead);
    ledger.recall_if_scarce();
    grant(ledger);
}

impl Budget {
    /// Creates the root of a tree of budgets. Its children share `limit` bytes.
    pub fn root(name: &str, limit: u64) -> Self {
        Budget::open(&Arc::default(), name, Lifetime::Transient, limit, limit, false)
    }

    pub(crate) fn open(
        ledger: &Arc<Mutex<Ledger>>,
        name: &str,
        lifetime: Lifetime,
        reserve: u64,
        limit: u64,
        has_credits: bool,
    ) -> Self {
        let Ledger { accounts, shards, .. } = &mut *lock(ledger);
        let credits = Arc::new(Credits::new(if has_credits { *shards } else { 0 }, limit));
        accounts.push(Account {
            lifetime,
            reserve,
            limit,
            credits: Arc::clone(&credits),
            ..Account::default()
        });
        let (ledger, index) = (Arc::clone(ledger), accounts.len() - 1);
        let limit = AtomicU64::new(limit);
        Budget(Arc::new(Node {
            name: name.to_string(),
            limit,
            ledger,
            index,
            credits,
            children: Mutex::default(),
        }))
    }

    /// Creates a child budget with its own limit. Fails when the memory guaranteed to all children together would exceed
    /// this budget's limit.
    pub fn child(&self, name: &str, limit: u64) -> Result<Budget, BudgetError> {
        self.add_child(name, Budget::root(&format!("{}/{name}", self.0.name), limit))
    }

    /// Adds `child`, a budget that borrows from a memory pool, to this budget's reports, and returns it. It fails in the
    /// same cases as [`Budget::child`].
    pub fn adopt(&self, child: &Budget) -> Result<Budget, BudgetError> {
        self.add_child(child.name(), child.clone())
    }

    fn add_child(&self, name: &str, child: Budget) -> Result<Budget, BudgetError> {
        let mut children = lock(&self.0.children);
        let (given, bytes) = (children.iter().map(Budget::reserve).sum(), child.reserve());
        if bytes > self.limit() - given {
            let (child, parent) = (name.to_string(), self.0.name.clone());
            return Err(BudgetError::OverCommitted { child, bytes, parent, given, limit: self.limit() });
        }
        children.push(child.clone());
        Ok(child)
    }

    /// The budget's name: the path of names from the root.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The budget's hard limit, in bytes.
    pub fn limit(&self) -> u64 {
        self.0.limit.load(Ordering::Relaxed)
    }

    /// Raises the limit to `limit` bytes, and grants the requests that then fit. A lower value changes nothing.
    pub fn raise_limit(&self, limit: u64) {
        let mut ledger = self.ledger();
        let has_pool = ledger.pool_bytes > 0;
        let account = &mut ledger.accounts[self.0.index];
        account.limit = account.limit.max(limit);
        if !has_pool {
            account.reserve = account.limit;
        }
        self.0.limit.store(account.limit, Ordering::Relaxed);
        grant(ledger);
    }

    /// The bytes that are currently leased from this budget, excluding leases from its child budgets.
    pub fn used(&self) -> u64 {
        let mut ledger = self.ledger();
        ledger.recall(self.0.index);
        ledger.accounts[self.0.index].used
    }

    /// Whether [`Budget::used`] plus `more` is at most `bytes`. It takes no lock while the use is well below that.
    pub fn stays_within(&self, more: u64, bytes: u64) -> bool {
        bytes
            .checked_sub(more)
            .is_some_and(|most| self.0.credits.charged.load(Ordering::Relaxed) <= most || self.used() <= most)
    }

    /// This budget's reserve: the bytes that no other budget can take. For a budget outside a pool, the reserve equals the
    /// limit.
    pub fn reserve(&self) -> u64 {
        self.ledger().accounts[self.0.index].reserve
    }

    /// The bytes that a new lease could get now, without regard to the requests that are waiting for memory.
    pub fn available(&self) -> u64 {
        let mut ledger = self.ledger();
        ledger.recall_all();
        ledger.available(self.0.index, 0, true)
    }

    /// Whether [`Budget::available`] is at least `bytes`. Unlike that call, it slows no other thread while memory is plentiful.
    pub fn has_available(&self, bytes: u64) -> bool {
        let least = self.ledger().available(self.0.index, 0, true);
        bytes <= least || bytes <= self.available()
    }

    /// The most bytes that this budget can hold as long as the other budgets of its memory pool keep their long-lived memory
    /// ([`Lifetime::State`]).
    pub fn attainable(&self) -> u64 {
        self.ledger().attainable(self.0.index)
    }

    /// Whether any request for memory is currently waiting in this budget's queue.
    pub fn has_waiters(&self) -> bool {
        !self.ledger().accounts[self.0.index].queue.is_empty()
    }

    /// Whether this budget's memory is in demand: a request is waiting for the budget, or the budget borrows from a shared
    /// pool that is short of memory.
    pub fn is_contended(&self) -> bool {
        if self.0.credits.is_open() {
            return false;
        }
        let ledger = self.ledger();
        let account = &ledger.accounts[self.0.index];
        !account.queue.is_empty() || (account.borrowed() > 0 && ledger.is_short())
    }

    /// Creates a lease of 0 bytes, which its holder can later grow and shrink.
    pub fn empty_lease(&self, holder: Holder) -> Lease {
        let place = self.0.credits.try_hold(holder, 0);
        self.lease_of(0, place.unwrap_or_else(|| self.ledger().hold(self.0.index, holder, 0)))
    }

    /// Leases `bytes` at once or not at all. It may overtake queued requests, but each of them at most `MAX_PASSES` times.
    pub fn try_lease(&self, bytes: u64, holder: Holder) -> Result<Lease, BudgetError> {
        let place = match self.0.credits.try_hold(holder, bytes) {
            Some(place) => place,
            None => self.admit(0, bytes)?.hold(self.0.index, holder, bytes),
        };
        Ok(self.lease_of(bytes, place))
    }

    /// Leases `bytes`, waiting in arrival order until they are available. Grants all or nothing; dropping the future gives
    /// up the place in the queue. Fails at once when the request exceeds the budget's limit.
    ///
    /// In a pool it fails with [`BudgetError::Exhausted`] when only other budgets hold the missing bytes. A request within
    /// the reserve never fails.
    pub fn lease(&self, bytes: u64, holder: Holder) -> LeaseFuture {
        LeaseFuture { budget: self.clone(), bytes, holder, waiter: None }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        count_shared_lock();
        lock(&self.0.ledger)
    }

    /// Locks the budgets' accounting state before a lease of `held` bytes grows by `more`. If the allocator may still keep
    /// those bytes resident from an earlier use, it is first made to return its free pages to the kernel.
    fn purged_ledger(&self, held: u64, more: u64) -> MutexGuard<'_, Ledger> {
        let recalled = || {
            let mut ledger = self.ledger();
            ledger.recall_for(self.0.index, held, more);
            ledger
        };
        let mut ledger = recalled();
        if !ledger.take_purge_due(more) {
            return ledger;
        }
        drop(ledger);
        purge(&self.0.ledger);
        recalled()
    }

    fn lease_of(&self, bytes: u64, place: Place) -> Lease {
        Lease { budget: self.clone(), bytes, place, accounted: Accounted::new(bytes) }
    }

    /// Checks that a lease of `held` bytes may grow by `more` bytes, dropping caches if that helps, and returns the locked
    /// accounting state.
    fn admit(&self, held: u64, more: u64) -> Result<MutexGuard<'_, Ledger>, BudgetError> {
        let Node { ref name, index, .. } = *self.0;
        let limit = self.limit();
        let total = held.saturating_add(more);
        if total > limit {
            return Err(BudgetError::NeverFits { budget: name.clone(), bytes: total, limit });
        }
        let mut ledger = self.purged_ledger(held, more);
        if more > ledger.available(index, held, false) && more <= ledger.available(index, held, true) {
            let reclaimers = ledger.reclaimers.clone();
            drop(ledger);
            reclaimers.iter().for_each(|reclaim| reclaim());
            ledger = self.purged_ledger(held, more);
        }
        let available = ledger.available(index, held, false);
        let account = &mut ledger.accounts[index];
        let (position, used) = (account.queue.len(), account.used);
        if account.admits(available, more, position) {
            account.count_pass(position);
            return Ok(ledger);
        }
        if account.lifetime != Lifetime::Cache && more <= account.limit - used {
            ledger.recall_all();
            ledger.last_shortage = Some(Instant::now());
        }
        Err(BudgetError::Exhausted { budget: name.clone(), bytes: more, used, limit })
    }

    /// Reports this budget and all its descendants, parents first, each with up to `oldest` of its oldest holders.
    pub fn report(&self, oldest: usize) -> Vec<BudgetReport> {
        let children = lock(&self.0.children).clone();
        let mut own = {
            let mut holders = Vec::with_capacity(oldest);
            self.0.credits.collect_oldest(&mut holders, oldest);
            let mut ledger = self.ledger();
            ledger.recall(self.0.index);
            let state = &ledger.accounts[self.0.index];
            state.holders.collect_oldest(&mut holders, oldest);
            BudgetReport {
                name: self.0.name.clone(),
                limit: self.limit(),
                used: state.used,
                peak: state.peak,
                waiters: state.queue.len(),
                waited: state.waited,
                dry: state.dry + state.dry_since.map_or(Duration::ZERO, |since| since.elapsed()),
                oldest: holders
                    .iter()
                    .map(|held| HolderReport {
                        holder: held.holder,
                        bytes: held.bytes,
                        age: held.since.elapsed(),
                    })
                    .collect(),
            }
        };
        let depth = own.name.matches('/').count() + 1;
        let below: Vec<BudgetReport> = children.iter().flat_map(|child| child.report(oldest)).collect();
        own.used +=
            below.iter().filter(|r| r.name.matches('/').count() == depth).map(|r| r.used).sum::<u64>();
        // The combined peak of the child budgets is not tracked, so report the largest of their peaks as a lower bound.
        own.peak = below.iter().map(|r| r.peak).fold(own.peak.max(own.used), u64::max);
        let mut all = vec![own];
        all.extend(below);
        all
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Budget({}: {} of {})", self.0.name, self.used(), self.limit())
    }
}

/// A move-only claim on bytes of a [`Budget`]; dropping it gives them back.
pub struct Lease {
    budget: Budget,
    bytes: u64,
    place: Place,
    accounted: Accounted,
}

impl Lease {
    /// The number of bytes that the lease holds.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The budget from which the bytes are leased.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Shrinks the lease to `bytes`. A larger value changes nothing.
    pub fn shrink_to(&mut self, bytes: u64) {
        if bytes < self.bytes {
            self.release(Some(bytes));
        }
    }

    /// Moves `bytes` into a new lease, or all of this lease if it holds less.
    pub fn split(&mut self, bytes: u64) -> Lease {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        let place = Place { slot: self.with_holders(|it| it.split(self.place.slot, bytes)), ..self.place };
        Lease { budget: self.budget.clone(), bytes, place, accounted: self.accounted.split(bytes) }
    }

    /// Takes over the bytes of `other`, a lease on the same budget.
    ///
    /// # Panics
    /// When the budgets differ: a programming error, since bytes would be given back to the wrong one.
    pub fn absorb(&mut self, mut other: Lease) {
        assert!(Arc::ptr_eq(&self.budget.0, &other.budget.0), "{other:?} is not of {}", self.budget.0.name);
        self.set_bytes(self.bytes + other.bytes);
        other.set_bytes(0);
        self.with_holders(|holders| holders.set(self.place.slot, Some(self.bytes)));
    }

    /// Takes `more` bytes in addition, at once or not at all. It never waits: growing while others hold parts too
    /// would be hold-and-wait.
    pub fn try_grow(&mut self, more: u64) -> Result<(), BudgetError> {
        let after = Some(self.bytes.saturating_add(more));
        if !self.budget.0.credits.try_resize(self.place, self.bytes, after) {
            self.budget.admit(self.bytes, more)?.resize(self.budget.0.index, self.place, self.bytes, after);
        }
        self.set_bytes(self.bytes + more);
        Ok(())
    }

    /// Grows to at least `bytes`, like [`Lease::try_grow`].
    pub fn try_cover(&mut self, bytes: u64) -> Result<(), BudgetError> {
        if bytes > self.bytes { self.try_grow(bytes - self.bytes) } else { Ok(()) }
    }

    /// Grows or shrinks this lease to exactly `bytes`. Shrinking never fails.
    pub fn try_resize(&mut self, bytes: u64) -> Result<(), BudgetError> {
        self.shrink_to(bytes);
        self.try_cover(bytes)
    }

    /// Shrinks the lease, or ends it if `after` is `None`.
    fn release(&mut self, after: Option<u64>) {
        let before = self.bytes;
        self.set_bytes(after.unwrap_or(0));
        if !self.budget.0.credits.try_resize(self.place, before, after) {
            let mut ledger = self.budget.ledger();
            ledger.resize(self.budget.0.index, self.place, before, after);
            grant(ledger);
        }
    }

    fn with_holders<T>(&self, change: impl FnOnce(&mut Holders) -> T) -> T {
        match self.place.shard {
            Some(shard) => change(&mut self.budget.0.credits.lock(shard).holders),
            None => change(&mut self.budget.ledger().accounts[self.budget.0.index].holders),
        }
    }

    fn set_bytes(&mut self, bytes: u64) {
        self.bytes = bytes;
        self.accounted.set(bytes);
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.release(None);
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lease({} bytes of {})", self.bytes, self.budget.0.name)
    }
}

/// A place in a budget's queue. It is cancel-safe: dropping it before it is ready leaves the queue and releases any grant
/// that was made but not yet polled.
#[must_use = "a lease is only taken when the future is awaited"]
pub struct LeaseFuture {
    budget: Budget,
    bytes: u64,
    holder: Holder,
    waiter: Option<Arc<Waiter>>,
}

impl Future for LeaseFuture {
    type Output = Result<Lease, BudgetError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(waiter) = &self.waiter {
            let mut cell = lock(&waiter.cell);
            let Some(outcome) = cell.outcome.take() else {
                cell.waker = Some(context.waker().clone());
                return Poll::Pending;
            };
            drop(cell);
            self.waiter = None;
            return Poll::Ready(match outcome {
                Outcome::Granted(place) => {
                    drop(self.budget.purged_ledger(0, 0));
                    Ok(self.budget.lease_of(self.bytes, place))
                }
                // The queued request was denied, but one more attempt may succeed, because it can drop caches.
                Outcome::Denied => self.budget.try_lease(self.bytes, self.holder),
            });
        }
        match self.budget.try_lease(self.bytes, self.holder) {
            Err(BudgetError::Exhausted { .. }) if self.bytes <= self.budget.attainable() => {}
            done => return Poll::Ready(done),
        }
        let waiter = Arc::new(Waiter {
            bytes: self.bytes,
            holder: self.holder,
            since: Instant::now(),
            cell: Mutex::new(Cell { waker: Some(context.waker().clone()), ..Cell::default() }),
        });
        self.waiter = Some(Arc::clone(&waiter));
        let mut ledger = self.budget.ledger();
        ledger.enqueue(self.budget.0.index, waiter);
        // Grant queued requests now: another holder may have released memory since this request was refused, and the queue
        // must not wait while bytes are free.
        grant(ledger);
        Poll::Pending
    }
}

impl Drop for LeaseFuture {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter.take() else { return };
        let (mut ledger, index) = (self.budget.ledger(), self.budget.0.index);
        if let Some(position) =
            ledger.accounts[index].queue.iter().position(|queued| Arc::ptr_eq(queued, &waiter))
        {
            ledger.dequeue(index, position);
        }
        // A large request that leaves the queue may have blocked later requests, which can be granted now.
        grant(ledger);
        let outcome = lock(&waiter.cell).outcome.take();
        if let Some(Outcome::Granted(place)) = outcome {
            drop(self.budget.lease_of(waiter.bytes, place));
        }
    }
}
