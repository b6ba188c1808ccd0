//! Keeps transactional ids within their part of the memory, by evicting the oldest idle ones of all shards.
//!
//! Ids may hold 2/3 of what the groups leave of the `groups` budget, and at least 1/16 of it unless other
//! state has filled the pool.
//!
//! After a takeover or a failover, or with a smaller budget, a log may hold more ids than fit. The broker
//! then evicts the oldest evictable ids while it loads the log, and groups may also take the last 1/16. A
//! partition that is loading or cannot replicate writes no tombstones for those ids, so a later load with
//! more memory finds them again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weir_coordinator::ReplayError;
use weir_coordinator::transaction::TransactionShard;

use super::{TransactionCoordinator, Transactions};
use crate::coordinators::runtime::Slot;
use crate::telemetry::advice::SET_BUDGET;

/// The number of transactional ids per shard that one eviction step compares by age.
const CANDIDATES: usize = 32;
/// The most bytes of transactional ids that one round evicts, which bounds its duration and the memory of its tombstones.
const MAX_ROUND_BYTES: u64 = 2 << 20;
/// How long a loading shard or a new id waits for tombstones to be committed.
const TOMBSTONE_WAIT: Duration = Duration::from_secs(1);
const TOMBSTONE_POLL: Duration = Duration::from_millis(5);
const LOG_EVERY: Duration = Duration::from_secs(60);

type Slots = [Arc<Slot<TransactionCoordinator>>];

/// Why transactional ids are evicted. The reason decides which shards evict them, and whether they write tombstones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EvictionReason {
    /// There are too many transactional ids. Only shards that can write tombstones evict them.
    Routine,
    /// A coordinator shard that is loading needs the memory. Shards that cannot write tombstones drop transactional ids too.
    Load,
    /// A coordinator shard that is loading needs the memory, but tombstones are not being replicated. All shards drop
    /// transactional ids without them.
    StalledLoad,
}

/// The memory use of transactional ids above which idle ones are evicted, given the memory that groups leave available. With
/// its safety margin, their memory lease is then 3/4 of the available memory.
pub(crate) fn eviction_threshold_bytes(available_bytes: u64) -> u64 {
    available_bytes / 3 * 2
}

impl TransactionCoordinator {
    fn excess_bytes(&self, need: EvictionReason) -> u64 {
        let kept = if need == EvictionReason::Routine { self.charge.kept_bytes() } else { 0 };
        let threshold = eviction_threshold_bytes(self.charge.available_bytes()).max(kept);
        (self.usage.bytes() as u64).saturating_sub(threshold)
    }

    /// Checks the memory of transactional ids before each replayed record. A log may hold more ids than fit, if Kafka wrote
    /// it or this broker inherits it.
    ///
    /// # Errors
    /// `StateFull` shortly before the budget is full, so that the loader frees memory. The loader's retry always passes this
    /// check.
    pub(super) fn limit_replay(&self) -> Result<(), ReplayError> {
        let (bytes, floor) = (self.usage.bytes() as u64, self.charge.floor_bytes());
        let limit = (self.charge.available_bytes() / 8 * 7).max(floor);
        if bytes <= limit {
            self.next_replay_check_bytes.store(0, Ordering::Relaxed);
        } else if bytes > self.next_replay_check_bytes.load(Ordering::Relaxed) {
            self.next_replay_check_bytes.store(bytes + floor / 4, Ordering::Relaxed);
            return Err(ReplayError::StateFull { used: bytes as usize, limit: limit as usize });
        }
        Ok(())
    }
}

impl Transactions {
    /// Evicts idle transactional ids if they take too much memory, unless another thread is already evicting.
    pub(crate) fn evict_idle(&self) {
        if self.coordinator.excess_bytes(EvictionReason::Routine) > 0
            && let Some(mut logged) = self.coordinator.evicting.try_lock()
        {
            self.evict_round(EvictionReason::Routine, &mut logged);
        }
    }

    /// Evicts idle transactional ids, as [`Transactions::evict_idle`] does, before a new one is added. A standalone server
    /// then waits for the tombstones, which free the memory. In a cluster they need replication, and a refused client
    /// retries.
    pub(super) async fn evict_for_new_id(&self) {
        if self.coordinator.remote.is_some() || self.coordinator.excess_bytes(EvictionReason::Routine) == 0 {
            return self.evict_idle();
        }
        self.evict_round(EvictionReason::Routine, &mut self.coordinator.evicting.lock());
        let written = async {
            for slot in self.all() {
                slot.wait_for_writes(|shard| shard.evicting_bytes() == 0).await;
            }
        };
        let _ = Box::pin(tokio::time::timeout(TOMBSTONE_WAIT, written)).await;
    }

    /// For a shard that is loading: evicts the oldest idle ids of all shards, and blocks until their memory is free.
    /// Returns whether any memory was freed.
    pub(crate) fn evict_for_load(&self) -> bool {
        let has_freed =
            self.evict_and_wait(EvictionReason::Load) || self.evict_and_wait(EvictionReason::StalledLoad);
        if has_freed {
            self.coordinator.charge.settle(self.usage());
        }
        has_freed
    }

    fn evict_and_wait(&self, need: EvictionReason) -> bool {
        let before = self.usage().bytes();
        let (mut least, mut since) = (before, Instant::now());
        while self.coordinator.excess_bytes(need) > 0
            && since.elapsed() < TOMBSTONE_WAIT
            && self.evict_round(need, &mut self.coordinator.evicting.lock())
        {
            match self.usage().bytes() {
                bytes if bytes < least => (least, since) = (bytes, Instant::now()),
                _ => std::thread::sleep(TOMBSTONE_POLL),
            }
        }
        least.min(self.usage().bytes()) < before
    }

    /// The bytes of transactional ids that would be evicted if loading a group coordinator shard needed their memory.
    pub(crate) fn evictable_bytes(&self) -> u64 {
        let (slots, now_ms) = (self.all(), self.now_ms());
        self.spare_single_use_bytes(&slots) + self.sum(&slots, |shard| shard.long_idle_bytes(now_ms))
    }

    fn writable_slots(&self) -> Vec<Arc<Slot<TransactionCoordinator>>> {
        self.all().into_iter().filter(|slot| slot.is_writable()).collect()
    }

    fn sum(&self, slots: &Slots, bytes: impl Fn(&TransactionShard) -> usize) -> u64 {
        slots.iter().map(|slot| self.look(slot, &bytes) as u64).sum()
    }

    fn spare_single_use_bytes(&self, slots: &Slots) -> u64 {
        let bytes = self.sum(slots, TransactionShard::single_use_bytes);
        bytes.saturating_sub(self.coordinator.charge.floor_bytes())
    }

    /// Runs one round of evicting transactional ids. Returns true if it has evicted any, or if earlier tombstones are still
    /// being replicated.
    fn evict_round(&self, need: EvictionReason, logged: &mut Option<Instant>) -> bool {
        let writable = if need == EvictionReason::StalledLoad { Vec::new() } else { self.writable_slots() };
        let slots = if need == EvictionReason::Routine { writable.clone() } else { self.all() };
        let evicting = self.sum(&writable, TransactionShard::evicting_bytes);
        let excess = self.coordinator.excess_bytes(need).saturating_sub(evicting);
        if excess == 0 || evicting >= MAX_ROUND_BYTES {
            return evicting > 0;
        }
        // Evict a little more than the excess, so that tombstones are written in batches.
        let bytes = self.usage().bytes() as u64;
        let mut wanted = (excess + bytes / 32).min(bytes / 4).clamp(1, MAX_ROUND_BYTES);
        let mut newest_ms = None;
        while wanted > 0
            && let Some((freed, update_ms)) = self.evict_oldest(&slots, &writable, wanted)
        {
            wanted = wanted.saturating_sub(freed);
            newest_ms = Some(update_ms);
        }
        if let Some(update_ms) = newest_ms.filter(|_| logged.is_none_or(|at| at.elapsed() >= LOG_EVERY)) {
            *logged = Some(Instant::now());
            tracing::warn!(
                "memory is short: evicting transactional ids that have been idle for {} s or more; to keep them \
                 longer, raise memory.budget.bytes{SET_BUDGET}, which needs no restart",
                crate::runtime::now_ms().saturating_sub(update_ms).max(0) / 1000
            );
        }
        newest_ms.is_some() || evicting > 0
    }

    /// Evicts about `wanted` bytes of the oldest transactional ids at most, writing tombstones only in the `writable`
    /// shards. Returns the bytes evicted, and the last update time of the newest evicted id.
    fn evict_oldest(&self, slots: &Slots, writable: &Slots, wanted: u64) -> Option<(u64, i64)> {
        let spare = self.spare_single_use_bytes(slots);
        let (takes_recent, now_ms) = (spare > 0, self.now_ms());
        let wanted = if takes_recent { wanted.min(spare) } else { wanted };
        let mut candidates = Vec::new();
        for (index, slot) in slots.iter().enumerate() {
            self.look(slot, |shard| {
                let oldest = shard.evictable(now_ms, takes_recent).take(CANDIDATES);
                candidates.extend(oldest.map(|(update_ms, bytes)| (update_ms, index, bytes as u64)));
            });
        }
        candidates.sort_unstable();
        let (mut counts, mut freed, mut newest_ms) = (vec![0; slots.len()], 0, None);
        for (update_ms, index, bytes) in candidates {
            (counts[index], freed, newest_ms) = (counts[index] + 1, freed + bytes, Some(update_ms));
            // Stop once all of one shard's eviction candidates are taken, because that shard's next transactional id may be
            // older than the other shards' remaining candidates.
            if freed >= wanted || counts[index] == CANDIDATES {
                break;
            }
        }
        for (slot, count) in slots.iter().zip(counts).filter(|(_, count)| *count > 0) {
            if writable.iter().any(|it| Arc::ptr_eq(it, slot)) {
                self.update(slot, |shard, now_ms| shard.evict(now_ms, takes_recent, count));
            } else {
                self.with_shard(slot, |shard| shard.drop_idle(now_ms, takes_recent, count));
            }
        }
        newest_ms.map(|newest_ms| (freed, newest_ms))
    }
}
