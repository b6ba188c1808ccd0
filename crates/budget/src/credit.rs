//! Credits: released bytes that a thread keeps for its next leases on the same budget, which then need no lock of the pool.
//!
//! The ledger counts a credit as leased, so the bound stays exact. It recalls all credits before a request waits, is refused or
//! drops a cache, and opens none while memory is short. So no request fares worse because of a credit.
//!
//! The functions that lock a credit are never inlined, so that a profile tells that lock from the ledger's.
//!
//! Lock order: the ledger, then one credit.

use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard};

use crate::holders::{Held, Holders};
use crate::lock::lock;
use crate::report::Holder;
use crate::shard::{Padded, own_shard};

const MAX_CREDIT_BYTES: u64 = 256 << 10;
/// The most leases that one shard lists, which bounds its table. Further ones go through the ledger.
const MAX_HOLDERS: usize = 64;

/// Where a lease's holder is listed.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    /// The shard that has the table, or `None` if the ledger has it.
    pub(crate) shard: Option<u8>,
    pub(crate) slot: u32,
}

/// One budget's credits.
#[derive(Default)]
pub(crate) struct Credits {
    shards: Box<[Padded<Mutex<Credit>>]>,
    /// The most bytes of one credit.
    pub(crate) max_bytes: u64,
    /// A copy of the bytes that the ledger counts for the budget, including these credits.
    pub(crate) charged: AtomicU64,
}

#[derive(Default)]
pub(crate) struct Credit {
    /// `None` while the credit is closed.
    pub(crate) bytes: Option<u64>,
    pub(crate) holders: Holders,
}

impl Credits {
    /// Together, the credits take at most a quarter of the budget's `limit`.
    pub(crate) fn new(shards: usize, limit: u64) -> Self {
        Self {
            shards: (0..shards).map(|_| Padded::default()).collect(),
            max_bytes: MAX_CREDIT_BYTES.min(limit / 4 / shards.max(1) as u64),
            charged: AtomicU64::new(0),
        }
    }

    pub(crate) fn lock(&self, shard: u8) -> MutexGuard<'_, Credit> {
        lock(&self.shards[usize::from(shard)].0)
    }

    fn own(&self) -> Option<(u8, MutexGuard<'_, Credit>)> {
        let shard = own_shard(self.shards.len());
        Some((shard as u8, lock(&self.shards.get(shard)?.0)))
    }

    /// Whether the current thread's credit is open, which shows that the pool is not short of memory.
    pub(crate) fn is_open(&self) -> bool {
        self.own().is_some_and(|(_, credit)| credit.bytes.is_some())
    }

    /// Takes a new lease from the current thread's credit, if that suffices.
    #[inline(never)]
    pub(crate) fn try_hold(&self, holder: Holder, bytes: u64) -> Option<Place> {
        let (shard, mut credit) = self.own().filter(|(_, it)| it.holders.len() < MAX_HOLDERS)?;
        credit.bytes = Some(credit.bytes?.checked_sub(bytes)?);
        Some(Place { shard: Some(shard), slot: credit.holders.add(Held::now(holder, bytes)) })
    }

    /// Lists a new lease in the current thread's shard, unless it is too large to become a credit.
    pub(crate) fn list(&self, held: Held) -> Option<Place> {
        if held.bytes > self.max_bytes {
            return None;
        }
        let (shard, mut credit) = self.own().filter(|(_, it)| it.holders.len() < MAX_HOLDERS)?;
        Some(Place { shard: Some(shard), slot: credit.holders.add(held) })
    }

    /// Resizes a lease, or ends it if `after` is `None`. Returns false if its credit cannot give or take the difference.
    #[inline(never)]
    pub(crate) fn try_resize(&self, place: Place, before: u64, after: Option<u64>) -> bool {
        let Some(mut credit) = place.shard.map(|shard| self.lock(shard)) else { return false };
        let left = credit.bytes.and_then(|bytes| (bytes + before).checked_sub(after.unwrap_or(0)));
        let fits = left.is_some_and(|left| left <= self.max_bytes);
        if fits {
            credit.bytes = left;
            credit.holders.set(place.slot, after);
        }
        fits
    }

    pub(crate) fn collect_oldest(&self, oldest: &mut Vec<Held>, count: usize) {
        self.shards.iter().for_each(|shard| lock(&shard.0).holders.collect_oldest(oldest, count));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::{Lease, Lifetime, Pool};

    /// What seeded calls on four budgets of `pool` return, each made on any shard, and how often a credit had bytes.
    fn history(pool: &Pool, seed: u64) -> (Vec<u64>, usize) {
        let lifetimes = [Lifetime::Transient, Lifetime::Transient, Lifetime::State];
        let mut budgets = lifetimes.map(|lifetime| pool.budget("use", lifetime, 50, 800)).to_vec();
        budgets.push(pool.request_state_budget("use", 50, 800));
        let (mut rng, mut results, mut credited) = (weir_testkit::rng(), Vec::new(), 0);
        rng.seed(seed);
        let mut leases: [Vec<Lease>; 4] = Default::default();
        for _ in 0..10_000 {
            crate::shard::NUMBER.set(rng.usize(1..=4));
            let index = rng.usize(..4);
            let (budget, leases) = (&budgets[index], &mut leases[index]);
            let bytes = if rng.u8(..6) == 0 { rng.u64(..900) } else { rng.u64(..40) };
            rng.shuffle(leases);
            match (rng.u8(..20), &mut leases[..]) {
                (0..6, _) => leases.extend(budget.try_lease(bytes, Holder::default())),
                (6..9, [lease, ..]) => drop(lease.try_resize(bytes)),
                (9, [one, other, ..]) => one.absorb(other.split(bytes)),
                (10, _) => results
                    .extend([budget.has_available(bytes), budget.stays_within(1, bytes)].map(u64::from)),
                (11, _) => results
                    .extend([budget.used(), budget.report(99)[0].oldest.iter().map(|it| it.bytes).sum()]),
                _ => drop(leases.pop()),
            }
            let (leased, mut ledger) = (leases.iter().map(Lease::bytes).sum(), lock(&budget.0.ledger));
            credited += usize::from(ledger.accounts[index].credits.charged.load(Relaxed) > leased);
            results.extend([leased, ledger.last_shortage.take().is_some().into()]);
        }
        drop(leases);
        assert!(pool.report().used == 0 && pool.report().peak <= pool.report().bytes);
        (results, credited)
    }

    #[test]
    fn credits_change_no_result() {
        for seed in weir_testkit::seeds(3) {
            let (results, credited) = history(&Pool::new(1200, 500).for_threads(4), seed);
            weir_testkit::assert_on_fixed_seeds!(credited > 100, "{credited}");
            assert!((results, 0) == history(&Pool::new(1200, 500), seed));
        }
    }

    #[test]
    fn a_credit_serves_leases_up_to_its_limits_while_the_ledger_is_locked() {
        let budget = Pool::new(64 << 20, 0).for_threads(4).budget("use", Lifetime::Transient, 0, 64 << 20);
        let lease = |bytes| budget.try_lease(bytes, Holder::default()).unwrap();
        drop([lease(MAX_CREDIT_BYTES), lease(1)]);
        let ledger = lock(&budget.0.ledger);
        assert_eq!(ledger.accounts[0].used, MAX_CREDIT_BYTES);
        let mut leases = Vec::from_iter((0..MAX_HOLDERS).map(|_| lease(1000)));
        leases[0].try_grow(1000).unwrap();
        assert!(!budget.is_contended() && budget.stays_within(0, MAX_CREDIT_BYTES));
        assert!(ledger.accounts[0].credits.try_hold(Holder::default(), 1).is_none());
        drop(ledger);
        leases.push(lease(1));
        assert_eq!(budget.used(), leases.iter().map(Lease::bytes).sum());
    }
}
