//! Charges a coordinator's state to the pool.
//!
//! The lease includes a margin, which no other use can take. A new group or transactional id is admitted only with the
//! whole margin, so existing ones can still grow when the pool is full. Groups without members leave three quarters of it, so
//! they never lock out a member. The others leave half of it for the next startup's replay, and a quarter if members come back.
//!
//! Groups come first: transactional ids get a part of what the groups leave, so they never lock out a new group. New
//! groups leave the ids a small part. In a cluster, state that exists already may also use the `failover` budget, so a
//! broker can inherit more than it would admit.
//!
//! The eviction lock is taken before the lock of any shard.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use weir_budget::{Budget, Holder, Lease};
use weir_coordinator::{GroupMemory, Growth, Usage};
use weir_storage::ProducerIdQuota;

use crate::runtime::now_ms;

/// The memory lease for coordinator state grows and shrinks in steps of this many bytes.
const STEP_BYTES: u64 = 64 * 1024;

/// The memory lease for the state of all shards of a coordinator.
#[derive(Debug)]
pub(crate) struct StateCharge {
    budget: Budget,
    leases: Mutex<Leases>,
    /// The total bytes leased for this coordinator's state. A coordinator of lower priority reads it to learn how much
    /// memory is left.
    leased_bytes: AtomicU64,
    /// The part of `leased_bytes` that is not from the `failover` budget.
    own_bytes: AtomicU64,
    yields_to: Option<Arc<StateCharge>>,
    producers: Arc<ProducerIdQuota>,
}

#[derive(Debug)]
struct Leases {
    own: Lease,
    /// A second memory lease, for shard state that the coordinator's own lease could not cover.
    failover: Lease,
}

impl Leases {
    fn bytes(&self) -> u64 {
        self.own.bytes() + self.failover.bytes()
    }

    fn cover(&mut self, bytes: u64, growth: Growth) -> bool {
        if growth == Growth::NewGroup {
            return self.own.try_cover(bytes).is_ok();
        }
        if self.bytes() >= bytes || self.own.try_cover(bytes - self.failover.bytes()).is_ok() {
            return true;
        }
        let rest = self.own.budget().available().min(bytes - self.bytes());
        // Ignore a failure to grow either lease. It can happen if another budget has taken the pool's free memory meanwhile,
        // and the result below then reports it.
        let _ = self.failover.try_grow(bytes - self.bytes() - rest).and_then(|()| self.own.try_grow(rest));
        self.bytes() >= bytes
    }
}

impl StateCharge {
    /// Creates the memory charges for group state and for transactional ids, which share `budget`.
    pub(crate) fn pair(
        budget: &Budget,
        failover: &Budget,
        producers: &Arc<ProducerIdQuota>,
    ) -> [Arc<Self>; 2] {
        let new = |name, yields_to| {
            let [own, failover] = [budget, failover].map(|it| it.empty_lease(Holder::new(name, 0)));
            Arc::new(StateCharge {
                budget: budget.clone(),
                leases: Mutex::new(Leases { own, failover }),
                leased_bytes: AtomicU64::new(0),
                own_bytes: AtomicU64::new(0),
                yields_to,
                producers: Arc::clone(producers),
            })
        };
        let groups = new("group state", None);
        [Arc::clone(&groups), new("transaction state", Some(groups))]
    }

    /// Resizes the memory lease to what the coordinator's shards currently use.
    pub(super) fn settle(&self, usage: &Usage) {
        let wanted = with_margin(usage.bytes() + usage.reserved_bytes(), Growth::NewGroup);
        if [&self.own_bytes, &self.leased_bytes].iter().all(|it| it.load(Ordering::Relaxed) == wanted) {
            return;
        }
        let mut leases = self.leases();
        let bytes = usage.bytes() + usage.reserved_bytes();
        let wanted = with_margin(bytes, Growth::NewGroup);
        leases.own.shrink_to(wanted);
        // Try to restore the memory lease's safety margin. While existing groups use that margin, new groups are refused.
        if wanted > leases.own.bytes() && wanted <= self.ceiling(Growth::ExistingGroup) {
            let _ = leases.own.try_cover(wanted);
        }
        let rest = with_margin(bytes, Growth::ExistingGroup).saturating_sub(leases.own.bytes());
        leases.failover.shrink_to(rest);
        self.publish(&leases);
    }

    /// The most memory that this coordinator's state could get now. It changes with the use of the shared pool.
    pub(super) fn available_bytes(&self) -> u64 {
        let first = self.yields_to.as_ref().map_or(0, |it| it.leased_bytes.load(Ordering::Relaxed));
        self.budget.attainable().saturating_sub(first)
    }

    /// Recently used transactional ids may keep this many bytes, however full the shared memory pool is.
    pub(super) fn floor_bytes(&self) -> u64 {
        self.budget.limit() / 16
    }

    /// The size in bytes below which transactional ids are not evicted for new groups. It equals their guaranteed minimum,
    /// unless other state has filled the memory pool.
    pub(super) fn kept_bytes(&self) -> u64 {
        self.floor_bytes().min(self.budget.attainable() / 8)
    }

    /// The largest size in bytes that the coordinator's memory lease may reach for the given kind of state growth.
    fn ceiling(&self, growth: Growth) -> u64 {
        let sixteenths = match growth {
            // New groups must leave free 1.5 times the minimum memory that is kept for transactional ids. The extra half
            // covers the margin of the transactional ids' lease, and new ids that arrive while older ones are being evicted.
            Growth::NewGroup if self.yields_to.is_none() => {
                return self
                    .available_bytes()
                    .saturating_sub(self.kept_bytes() / 2 * 3 / STEP_BYTES * STEP_BYTES);
            }
            _ if self.yields_to.is_none() => return u64::MAX,
            Growth::Replay => return u64::MAX,
            Growth::NewGroup => 13,
            _ => 14,
        };
        self.available_bytes().max(2 * self.floor_bytes()) / 16 * sixteenths
    }

    fn publish(&self, leases: &Leases) {
        self.own_bytes.store(leases.own.bytes(), Ordering::Relaxed);
        self.leased_bytes.store(leases.bytes(), Ordering::Relaxed);
    }

    fn leases(&self) -> MutexGuard<'_, Leases> {
        weir_budget::count_shared_lock();
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl GroupMemory for StateCharge {
    fn reserve(&self, total_bytes: usize, growth: Growth) -> Result<(), usize> {
        let bytes = with_margin(total_bytes, growth);
        if growth != Growth::NewGroup && bytes <= self.leased_bytes.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut leases = self.leases();
        let is_allowed =
            (growth != Growth::NewGroup && bytes <= leases.bytes()) || bytes <= self.ceiling(growth);
        let mut is_covered = is_allowed && leases.cover(bytes, growth);
        if !is_covered && growth == Growth::Replay && self.budget.attainable() < self.budget.limit() {
            // Evict entries of the logs' producer state to free memory for replaying the coordinator's log. Log recovery
            // runs first, and may have reloaded entries that were evicted before the restart.
            self.producers.reclaim(bytes - leases.bytes() + STEP_BYTES, 0, now_ms());
            is_covered = leases.cover(bytes, growth);
        }
        self.publish(&leases);
        if is_covered { Ok(()) } else { Err(leases.bytes() as usize) }
    }

    fn capacity_bytes(&self) -> usize {
        self.available_bytes() as usize
    }
}

fn with_margin(state_bytes: usize, growth: Growth) -> u64 {
    let margin = match growth {
        Growth::NewGroup => state_bytes / 8,
        Growth::Offsets => state_bytes / 32 * 3,
        Growth::Return => state_bytes / 32,
        Growth::Replay => 0,
        _ => state_bytes / 16,
    };
    ((state_bytes + margin) as u64).next_multiple_of(STEP_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn most(charge: &StateCharge, growth: Growth) -> usize {
        (1..).map(|it| it * MIB / 8).take_while(|it| charge.reserve(*it, growth).is_ok()).last().unwrap_or(0)
    }

    fn pair(failover_bytes: u64) -> [Arc<StateCharge>; 2] {
        let (groups, failover) = (Budget::root("groups", 32 << 20), Budget::root("failover", failover_bytes));
        StateCharge::pair(&groups, &failover, &ProducerIdQuota::new(usize::MAX))
    }

    #[test]
    fn transactions_leave_memory_for_new_groups_however_they_grow() {
        let [groups, transactions] = pair(0);
        assert_eq!(most(&transactions, Growth::NewGroup) / MIB, 23);
        assert_eq!(most(&transactions, Growth::ExistingGroup) / MIB, 26);
        assert_eq!(most(&groups, Growth::NewGroup) / MIB, 3);
        assert!(transactions.reserve(26 * MIB, Growth::ExistingGroup).is_ok(), "it keeps what it has");
    }

    #[test]
    fn new_groups_leave_the_floor_to_transactions() {
        let [groups, transactions] = pair(0);
        most(&groups, Growth::NewGroup);
        assert!(most(&transactions, Growth::NewGroup) as u64 > transactions.floor_bytes());
    }

    #[test]
    fn only_existing_state_uses_the_failover_budget_and_it_is_returned() {
        let [groups, _] = pair(8 << 20);
        assert_eq!(most(&groups, Growth::NewGroup) / MIB, 25);
        assert_eq!(most(&groups, Growth::Replay), 40 * MIB);
        assert!(groups.reserve(29 * MIB, Growth::NewGroup).is_err());
        groups.settle(&Usage::default());
        assert_eq!(groups.leases().bytes(), 0);
    }
}
