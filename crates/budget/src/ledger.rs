//! The accounting of memory budgets: who holds what, who may borrow how much, and which request is granted next.
//!
//! All budgets of a pool share one `Ledger` and one lock. Each budget has a FIFO queue, in which smaller requests may
//! overtake a larger one [`MAX_PASSES`] times. The thread that releases memory also grants it to the queue, so a new request
//! never sees freed bytes first.
//!
//! Invariants: the borrowed bytes never exceed the pool, and a request waits only while its own budget has bytes leased. No
//! credit is open while a request waits.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::{Duration, Instant};

use crate::credit::{Credits, Place};
use crate::holders::{Held, Holders};
use crate::lock::lock;
use crate::report::Holder;

/// How many times smaller memory requests may overtake one larger request in a budget's queue.
pub(crate) const MAX_PASSES: u32 = 32;
/// A pool counts as contended for this long after a request failed for lack of its memory.
const SHORTAGE_LASTS: Duration = Duration::from_secs(1);

/// How long a budget's leases are held. This decides how much the budget may borrow from its memory pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lifetime {
    /// Memory that is released when a request ends. Such a budget may borrow from the pool only while the pool's free memory
    /// stays at least as large as what the budget has already borrowed. Many requests together therefore take half of the
    /// free memory, but a single request can take all of it.
    #[default]
    Transient,
    /// The budget is for long-lived state, whose memory is held indefinitely. The shared pool has one limit for all budgets
    /// of this kind together.
    State,
    /// Cached data, which is dropped whenever another budget needs the memory.
    Cache,
}

pub(crate) type Reclaimer = Arc<dyn Fn() + Send + Sync>;

#[derive(Default)]
pub(crate) struct Ledger {
    pub(crate) accounts: Vec<Account>,
    pub(crate) pool_bytes: u64,
    pub(crate) state_limit: u64,
    /// The bytes borrowed from the pool, indexed by [`Lifetime`].
    borrowed: [u64; 3],
    pub(crate) peak_borrowed: u64,
    /// The bytes that were returned to the memory pool, but that the allocator may not have returned to the kernel yet.
    unpurged: u64,
    /// The bytes of allocator overhead (resident but not allocated) that the application has budgeted outside the pool.
    pub(crate) allowed_overhead: u64,
    /// The allocator overhead (bytes that are resident but not allocated) in excess of `allowed_overhead`. It is measured
    /// when free pages are returned to the kernel, and the memory pool lends that much less.
    pub(crate) fragmented: u64,
    /// The number of waiting requests in all queues.
    pub(crate) waiters: usize,
    /// The last time at which a request for a lease failed because the shared memory pool had too little free memory.
    pub(crate) last_shortage: Option<Instant>,
    pub(crate) reclaimers: Vec<Reclaimer>,
    /// The number of credits of a new budget that has any.
    pub(crate) shards: usize,
    /// The most bytes that the open credits can have.
    most_credited: u64,
}

#[derive(Default)]
pub(crate) struct Account {
    pub(crate) lifetime: Lifetime,
    pub(crate) reserve: u64,
    pub(crate) limit: u64,
    /// The bytes of leases and credits.
    pub(crate) used: u64,
    pub(crate) peak: u64,
    pub(crate) queue: VecDeque<Arc<Waiter>>,
    /// A lower bound on the size of the queued requests: none can be granted while fewer bytes are free.
    pub(crate) least_wanted: u64,
    pub(crate) holders: Holders,
    pub(crate) credits: Arc<Credits>,
    /// One bit for each shard whose credit is open.
    pub(crate) open_credits: u64,
    pub(crate) dry_since: Option<Instant>,
    pub(crate) dry: Duration,
    pub(crate) waited: u64,
}

pub(crate) struct Waiter {
    pub(crate) bytes: u64,
    pub(crate) holder: Holder,
    pub(crate) since: Instant,
    pub(crate) cell: Mutex<Cell>,
}

#[derive(Default)]
pub(crate) struct Cell {
    pub(crate) passes: u32,
    pub(crate) outcome: Option<Outcome>,
    pub(crate) waker: Option<Waker>,
}

pub(crate) enum Outcome {
    /// The memory request was granted.
    Granted(Place),
    /// The memory request was denied: it does not fit although its budget has nothing leased.
    Denied,
}

impl Waiter {
    fn finish(&self, outcome: Outcome) -> Option<Waker> {
        let mut cell = lock(&self.cell);
        cell.outcome = Some(outcome);
        cell.waker.take()
    }
}

impl Account {
    pub(crate) fn borrowed(&self) -> u64 {
        self.used.saturating_sub(self.reserve)
    }

    /// Whether a new or waiting request for `bytes`, at `position` in the budget's queue, may be granted now.
    pub(crate) fn admits(&self, available: u64, bytes: u64, position: usize) -> bool {
        if bytes > available {
            return false;
        }
        self.queue
            .iter()
            .take(position)
            .all(|ahead| ahead.bytes > bytes && lock(&ahead.cell).passes < MAX_PASSES)
    }

    /// Records that a request overtakes the first `position` waiters. Returns whether they may be overtaken again.
    pub(crate) fn count_pass(&mut self, position: usize) -> bool {
        let mut may_pass = true;
        for ahead in self.queue.iter().take(position) {
            let mut cell = lock(&ahead.cell);
            cell.passes += 1;
            may_pass &= cell.passes < MAX_PASSES;
        }
        may_pass
    }

    fn wait(&mut self, waiter: Arc<Waiter>) {
        self.waited += 1;
        self.dry_since.get_or_insert(waiter.since);
        let least = if self.queue.is_empty() { u64::MAX } else { self.least_wanted };
        self.least_wanted = least.min(waiter.bytes);
        self.queue.push_back(waiter);
    }
}

impl Ledger {
    pub(crate) fn new(pool_bytes: u64, state_limit: u64) -> Self {
        Ledger { pool_bytes, state_limit, ..Ledger::default() }
    }

    pub(crate) fn borrowed(&self) -> u64 {
        self.borrowed.iter().sum()
    }

    pub(crate) fn borrowed_for(&self, lifetime: Lifetime) -> u64 {
        self.borrowed[lifetime as usize]
    }

    fn free(&self) -> u64 {
        (self.pool_bytes - self.borrowed()).saturating_sub(self.fragmented)
    }

    /// The bytes of the memory pool that do not become free by waiting: long-lived leases, and memory lost to allocator
    /// fragmentation.
    fn pinned(&self) -> u64 {
        self.borrowed_for(Lifetime::State) + self.fragmented
    }

    /// The bytes of the pool that are free or hold caches.
    fn reclaimable(&self) -> u64 {
        self.pool_bytes.saturating_sub(self.pinned() + self.borrowed_for(Lifetime::Transient))
    }

    /// The bytes by which a lease of `held` bytes on the budget `index` can grow now. With `without_caches`, the memory that
    /// dropping the caches would free is included.
    pub(crate) fn available(&self, index: usize, held: u64, without_caches: bool) -> u64 {
        let account = &self.accounts[index];
        let free = self.free();
        let reclaimable = self.reclaimable();
        let allowed = match account.lifetime {
            Lifetime::Transient => reclaimable.saturating_sub(account.borrowed().saturating_sub(held)),
            Lifetime::State => self.state_limit.saturating_sub(self.pinned()),
            Lifetime::Cache => free,
        };
        let from_pool = allowed.min(if without_caches { reclaimable } else { free });
        (account.reserve.saturating_sub(account.used) + from_pool).min(account.limit - account.used)
    }

    /// The most bytes that a budget can hold as long as the other budgets of its memory pool keep their long-lived memory.
    pub(crate) fn attainable(&self, index: usize) -> u64 {
        let account = &self.accounts[index];
        let ceiling = match account.lifetime {
            Lifetime::State => self.state_limit + account.borrowed(),
            _ => self.pool_bytes,
        };
        (account.reserve + ceiling.saturating_sub(self.pinned())).min(account.limit)
    }

    /// Whether a request waits, or has recently failed for lack of the pool's memory.
    pub(crate) fn is_short(&self) -> bool {
        self.waiters > 0 || self.last_shortage.is_some_and(|at| at.elapsed() < SHORTAGE_LASTS)
    }

    /// Records a new lease.
    pub(crate) fn hold(&mut self, index: usize, holder: Holder, bytes: u64) -> Place {
        let (account, held) = (&mut self.accounts[index], Held::now(holder, bytes));
        let listed = if self.waiters == 0 { account.credits.list(held) } else { None };
        let place = listed.unwrap_or_else(|| Place { shard: None, slot: account.holders.add(held) });
        self.resize(index, place, 0, Some(bytes));
        place
    }

    /// Resizes a lease, or ends it if `after` is `None`. If the lease grows, the caller must have checked that the budget has
    /// the additional bytes.
    pub(crate) fn resize(&mut self, index: usize, place: Place, before: u64, after: Option<u64>) {
        let bytes = after.unwrap_or(0);
        let Some(shard) = place.shard else {
            self.accounts[index].holders.set(place.slot, after);
            self.charge(index, before, bytes);
            return self.recall_if_scarce();
        };
        let max_bytes = self.accounts[index].credits.max_bytes;
        let may_open = !self.is_short() && self.is_plentiful(self.most_credited + max_bytes);
        let account = &mut self.accounts[index];
        let mut credit = account.credits.lock(shard);
        if may_open && credit.bytes.is_none() {
            credit.bytes = Some(0);
            account.open_credits |= 1 << shard;
            self.most_credited += max_bytes;
        }
        credit.holders.set(place.slot, after);
        let charged = before + credit.bytes.unwrap_or(0);
        credit.bytes = credit.bytes.map(|_| charged.saturating_sub(bytes).min(max_bytes));
        let kept = credit.bytes.unwrap_or(0);
        drop(credit);
        self.charge(index, charged, bytes + kept);
        self.recall_if_scarce();
    }

    /// Whether transient budgets could borrow `more` and still have no more than is free. Only then does a lease from a credit
    /// follow the rule of [`Lifetime::Transient`].
    fn is_plentiful(&self, more: u64) -> bool {
        self.borrowed_for(Lifetime::Transient) + 2 * more <= self.reclaimable()
    }

    pub(crate) fn recall_if_scarce(&mut self) {
        if self.most_credited > 0 && !self.is_plentiful(0) {
            self.recall_all();
        }
    }

    /// Closes one budget's credits, so that it counts only its leases.
    pub(crate) fn recall(&mut self, index: usize) {
        while self.accounts[index].open_credits != 0 {
            let account = &mut self.accounts[index];
            let shard = account.open_credits.trailing_zeros() as u8;
            account.open_credits &= !(1 << shard);
            self.most_credited -= account.credits.max_bytes;
            let bytes = account.credits.lock(shard).bytes.take();
            self.charge(index, bytes.unwrap_or(0), 0);
        }
    }

    pub(crate) fn recall_all(&mut self) {
        (0..self.accounts.len()).for_each(|index| self.recall(index));
    }

    /// Closes the credits that could keep a lease of `held` bytes from growing by `more`. Caches get no memory that way.
    pub(crate) fn recall_for(&mut self, index: usize, held: u64, more: u64) {
        if self.most_credited > 0 && more > self.available(index, held, false) {
            self.recall(index);
            let account = &self.accounts[index];
            if account.lifetime != Lifetime::Cache && more <= account.limit - account.used {
                self.recall_all();
            }
        }
    }

    fn charge(&mut self, index: usize, old_bytes: u64, new_bytes: u64) {
        let account = &mut self.accounts[index];
        let before = account.borrowed();
        account.used = account.used - old_bytes + new_bytes;
        account.credits.charged.store(account.used, Ordering::Relaxed);
        account.peak = account.peak.max(account.used);
        let (after, total) = (account.borrowed(), &mut self.borrowed[account.lifetime as usize]);
        *total = *total - before + after;
        self.unpurged = self.unpurged.saturating_add(before.saturating_sub(after));
        self.peak_borrowed = self.peak_borrowed.max(self.borrowed());
    }

    /// Whether lending `more` bytes from the memory pool would reuse freed bytes that the allocator may not have returned to
    /// the kernel yet.
    pub(crate) fn take_purge_due(&mut self, more: u64) -> bool {
        let is_due = self.unpurged > self.free().saturating_sub(more);
        if is_due {
            self.unpurged = 0;
        }
        is_due
    }

    /// Grants waiting memory requests as far as their order and the free bytes allow. Returns their tasks' wakers, which the
    /// caller calls after unlocking.
    pub(crate) fn grant(&mut self) -> Vec<Waker> {
        let mut wakers = Vec::new();
        for index in 0..self.accounts.len() {
            if self.waiters == 0 {
                break;
            }
            // A request must not wait for memory that only other budgets hold: their holders may be waiting for this budget,
            // which would deadlock.
            while self.accounts[index].used == 0 {
                let available = self.available(index, 0, false);
                if self.accounts[index].queue.front().is_none_or(|first| first.bytes <= available) {
                    break;
                }
                wakers.extend(self.dequeue(index, 0).and_then(|first| first.finish(Outcome::Denied)));
            }
            self.grant_queue(index, &mut wakers);
        }
        wakers
    }

    /// Grants the queued requests of one budget. Stops where no later request can be granted, so that thousands of equal
    /// requests are not scanned for each grant.
    fn grant_queue(&mut self, index: usize, wakers: &mut Vec<Waker>) {
        let mut position = 0;
        // Track the size of the smallest request skipped so far, and whether the skipped requests may still be overtaken.
        let (mut least_ahead, mut may_pass) = (u64::MAX, true);
        loop {
            let available = self.available(index, 0, false);
            let account = &mut self.accounts[index];
            let Some(waiter) = account.queue.get(position) else {
                account.least_wanted = least_ahead;
                return;
            };
            if !may_pass
                || account.least_wanted > available
                || (position > 0 && least_ahead <= account.least_wanted)
            {
                return;
            }
            if waiter.bytes < least_ahead && waiter.bytes <= available {
                may_pass = account.count_pass(position);
                let Some(waiter) = self.dequeue(index, position) else { return };
                wakers.extend(waiter.finish(Outcome::Granted(self.hold(index, waiter.holder, waiter.bytes))));
            } else {
                least_ahead = least_ahead.min(waiter.bytes);
                may_pass = lock(&waiter.cell).passes < MAX_PASSES;
                position += 1;
            }
        }
    }

    pub(crate) fn enqueue(&mut self, index: usize, waiter: Arc<Waiter>) {
        self.recall_all();
        self.waiters += 1;
        self.accounts[index].wait(waiter);
    }

    pub(crate) fn dequeue(&mut self, index: usize, position: usize) -> Option<Arc<Waiter>> {
        let account = &mut self.accounts[index];
        let waiter = account.queue.remove(position)?;
        self.waiters -= 1;
        if account.queue.is_empty() {
            account.dry += account.dry_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        }
        Some(waiter)
    }
}
