//! The counters of a consumer's memory pool, and the freed buffers that the pool keeps for reuse.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use memmap2::MmapMut;

use super::PoolMetrics;
use super::limit::Loan;
use super::policy::{Allowance, Purpose, Usage};

/// What the bytes that are charged to a consumer's memory pool are used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    Prefetched,
    Decoding,
    /// The bytes belong to a buffer from which records were delivered to the application. The value is the buffer's key in
    /// [`Ledger::held`].
    Held(u64),
    /// The bytes belong to a detached copy of a record, which shows in the metrics but does not count toward
    /// `buffer.memory`.
    Detached,
}

#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) limit: usize,
    loan: Option<Arc<Loan>>,
    /// The most bytes that one consumer may prefetch, however much memory is free.
    pub(super) max_allowance: usize,
    pub(super) used: usize,
    peak: usize,
    pub(super) prefetched: usize,
    held_bytes: usize,
    /// For each buffer that the application holds records of, when its first record was delivered, oldest first.
    held: BTreeMap<u64, Instant>,
    detached: usize,
    next_id: u64,
    /// The idle buffers by size, least recently used first.
    idle: BTreeMap<usize, VecDeque<(MmapMut, Instant)>>,
    idle_bytes: usize,
    /// The memory counters of each open consumer of this memory pool, by the consumer's account id.
    pub(super) accounts: BTreeMap<u64, Balance>,
    /// The memory that blocked consumers wait for, as (account id, bytes), oldest first. Prefetching leaves that much free.
    pub(super) demands: Vec<(u64, usize)>,
    waiters: usize,
    depleted_since: Instant,
    depleted: Duration,
    pub(super) discarded_bytes: u64,
    /// Whether the last batch that asked for memory is compressed.
    pub(super) is_compressed: bool,
}

/// The counters of one consumer's use of a memory pool.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Balance {
    pub(super) prefetched: usize,
    /// The part of `prefetched` that is still arriving over slow connections.
    pub(super) slow: usize,
    /// The `max_bytes` of fetches in flight, less what they have received.
    pub(super) granted: usize,
    pub(super) is_decoder_waiting: bool,
    /// Whether the application is polling this consumer. Only then do other consumers leave free the memory that it waits
    /// for.
    pub(super) is_active: bool,
    /// Whether this consumer has read all its partitions to their ends or paused them, and has received no batch since.
    pub(super) is_caught_up: bool,
}

impl Balance {
    /// The prefetched bytes that count toward the allowance. A slow broker must not use up that of the others.
    pub(super) fn queued(&self) -> usize {
        self.prefetched.saturating_sub(self.slow)
    }
}

impl Ledger {
    pub(super) fn new(limit: usize, loan: Option<Arc<Loan>>) -> Self {
        Self {
            limit,
            loan,
            max_allowance: usize::MAX,
            used: 0,
            peak: 0,
            prefetched: 0,
            held_bytes: 0,
            held: BTreeMap::new(),
            detached: 0,
            next_id: 0,
            idle: BTreeMap::new(),
            idle_bytes: 0,
            accounts: BTreeMap::new(),
            demands: Vec::new(),
            waiters: 0,
            depleted_since: Instant::now(),
            depleted: Duration::ZERO,
            discarded_bytes: 0,
            is_compressed: false,
        }
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    pub(super) fn free(&self) -> usize {
        self.limit - self.used
    }

    /// The most bytes that one consumer of this memory pool may prefetch.
    pub(super) fn allowance(&self) -> Allowance {
        let own_bytes = (self.free() + self.prefetched) / 2;
        let alone = Allowance { bytes: own_bytes, equal_bytes: own_bytes };
        let pool = self.loan.as_ref().map_or(alone, |loan| loan.allowance());
        let part = |bytes: usize| (bytes.min(own_bytes) / self.accounts.len().max(1)).min(self.max_allowance);
        Allowance { bytes: part(pool.bytes), equal_bytes: part(pool.equal_bytes) }
    }

    /// Reserves `bytes` in the limit that this memory pool shares with other pools, if there is one. The bytes must be free
    /// in this pool, and [`Self::add`] must charge them under the same lock.
    pub(super) fn borrow(&mut self, purpose: Purpose, bytes: usize) -> bool {
        let Some(loan) = self.loan.clone() else { return true };
        // Borrow only the memory pool's net growth from the shared limit. Its idle buffers already count as borrowed, and
        // `add` frees those that would exceed the pool's own limit.
        let growth = |ledger: &Self| bytes.min(ledger.free() - ledger.idle_bytes);
        if loan.borrow(purpose, growth(self)) {
            return true;
        }
        if purpose == Purpose::Prefetch || self.idle_bytes == 0 {
            return false;
        }
        self.trim(Duration::ZERO);
        loan.borrow(purpose, growth(self))
    }

    /// Reports the pool's current usage to the shared memory limit, if there is one.
    pub(super) fn report(&self) {
        if let Some(loan) = &self.loan {
            loan.report(Usage {
                decoding: self.used - self.prefetched - self.held_bytes,
                idle: self.idle_bytes,
                is_compressed: self.is_compressed,
                prefetched: self.prefetched,
                held: self.held_bytes,
                is_open: !self.accounts.is_empty(),
                is_reading: self.accounts.values().any(|balance| !balance.is_caught_up),
                is_active: self.accounts.values().any(|balance| balance.is_active),
            });
        }
    }

    /// Counts `bytes` as used in the memory pool, where they must be free, and frees the idle buffers that then no longer
    /// fit.
    pub(super) fn add(&mut self, account: u64, usage: Use, bytes: usize) {
        self.count(account, usage, |counter| *counter += bytes);
        debug_assert!(self.used <= self.limit);
        self.peak = self.peak.max(self.used);
        while self.idle_bytes > self.free() && self.free_oldest(Duration::ZERO) {}
        if usage != Use::Detached {
            self.report();
        }
    }

    pub(super) fn remove(&mut self, account: u64, usage: Use, bytes: usize) {
        self.count(account, usage, |counter| *counter -= bytes);
        if let Use::Held(key) = usage {
            self.held.remove(&key);
        }
    }

    fn count(&mut self, account: u64, usage: Use, change: impl Fn(&mut usize)) {
        match usage {
            Use::Detached => return change(&mut self.detached),
            Use::Prefetched => {
                change(&mut self.prefetched);
                if let Some(balance) = self.accounts.get_mut(&account) {
                    change(&mut balance.prefetched);
                }
            }
            Use::Held(_) => change(&mut self.held_bytes),
            Use::Decoding => {}
        }
        change(&mut self.used);
    }

    pub(super) fn begin_hold(&mut self) -> Use {
        let key = self.next_id();
        self.held.insert(key, Instant::now());
        Use::Held(key)
    }

    pub(super) fn oldest_hold(&self) -> Option<Duration> {
        self.held.values().next().map(Instant::elapsed)
    }

    pub(super) fn trim(&mut self, age: Duration) {
        while self.free_oldest(age) {}
        self.report();
    }

    fn free_oldest(&mut self, age: Duration) -> bool {
        let oldest = (self.idle.values_mut())
            .filter_map(|maps| Some((maps.front()?.1, maps)))
            .min_by_key(|(since, _)| *since)
            .filter(|(since, _)| since.elapsed() >= age);
        let Some((map, _)) = oldest.and_then(|(_, maps)| maps.pop_front()) else { return false };
        self.idle_bytes -= map.len();
        true
    }

    pub(super) fn take_idle(&mut self, size: usize) -> Option<MmapMut> {
        let (map, _) = self.idle.get_mut(&size)?.pop_back()?;
        self.idle_bytes -= size;
        self.report();
        Some(map)
    }

    /// Keeps a just-released buffer for reuse, unless memory is short under a limit shared with other memory pools, or this
    /// pool has no consumer left to free the buffer later.
    pub(super) fn keep_idle(&mut self, map: MmapMut) {
        if !self.accounts.is_empty() && !self.loan.as_ref().is_some_and(|loan| loan.is_contended()) {
            self.idle_bytes += map.len();
            self.idle.entry(map.len()).or_default().push_back((map, Instant::now()));
        }
    }

    pub(super) fn begin_wait(&mut self) {
        if self.waiters == 0 {
            self.depleted_since = Instant::now();
        }
        self.waiters += 1;
    }

    pub(super) fn end_wait(&mut self) {
        self.waiters -= 1;
        if self.waiters == 0 {
            self.depleted += self.depleted_since.elapsed();
        }
    }

    pub(super) fn metrics(&self) -> PoolMetrics {
        PoolMetrics {
            limit_bytes: self.limit,
            used_bytes: self.used,
            peak_bytes: self.peak,
            prefetched_bytes: self.prefetched,
            held_bytes: self.held_bytes,
            held_buffers: self.held.len(),
            idle_bytes: self.idle_bytes,
            detached_bytes: self.detached,
            waiters: self.waiters,
            discarded_bytes: self.discarded_bytes,
            depleted: self.depleted
                + if self.waiters > 0 { self.depleted_since.elapsed() } else { Duration::ZERO },
        }
    }
}
