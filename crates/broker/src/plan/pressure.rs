//! How close long-lived state is to being refused: the figure that the memory alerts watch.
//!
//! Requests do not count, because they wait instead of being refused. Caches do not count, because they are dropped on
//! demand. Producer entries and fetch sessions count only after eviction has failed to free enough of them.
//! Transactional ids do not count while they can be evicted.

use std::sync::atomic::Ordering;

use weir_budget::{Budget, Lifetime};

use super::{Layout, Memory};

fn borrowed(budget: &Budget) -> u64 {
    budget.used().saturating_sub(budget.reserve())
}

impl Memory {
    /// The bytes of long-lived state in the shared memory pool that could be freed by eviction.
    fn evictable_bytes(&self) -> u64 {
        let ids = self.evictable_id_lease_bytes().min(borrowed(&self.groups));
        match self.eviction_is_exhausted.load(Ordering::Relaxed) {
            true => ids,
            false => ids + borrowed(&self.producers) + borrowed(&self.sessions),
        }
    }

    /// The leased bytes that evicting the idle transactional ids would free. This is an eighth more than their size, because
    /// the coordinators lease that much more than they use.
    fn evictable_id_lease_bytes(&self) -> u64 {
        self.evictable_id_bytes.load(Ordering::Relaxed) / 8 * 9
    }

    /// The most memory that groups and transactional ids could hold after a failover, assuming that all other state keeps
    /// its memory.
    pub(crate) fn coordinator_capacity_bytes(&self) -> u64 {
        let pool = self.pool.report();
        let own = borrowed(&self.groups) + borrowed(&self.failover);
        let others = (pool.state_used + pool.fragmented).saturating_sub(own);
        let attainable = self.groups.reserve() + pool.state_limit.saturating_sub(others);
        attainable.min(self.groups.limit() + self.failover.limit())
    }

    /// The bytes of the shared memory pool that are freed on demand when something else needs them.
    pub(crate) fn reclaimable_bytes(&self) -> u64 {
        borrowed(&self.cache) + self.evictable_bytes()
    }

    /// Returns the used fraction of each memory limit at which the broker refuses new state. The shared memory pool comes
    /// first under the name `all`, followed by the individual budgets.
    pub(crate) fn pressure(&self, layout: &Layout) -> Vec<(&'static str, f64)> {
        let ratio = |used: u64, limit: u64| used as f64 / limit.max(1) as f64;
        let pool = self.pool.report();
        let pinned = (pool.state_used + pool.fragmented).saturating_sub(self.evictable_bytes());
        // Reaching the limit on producer entries or on fetch sessions refuses no request: entries are evicted, or no session
        // is created.
        let is_evictable = |it: &Budget| [self.producers.name(), self.sessions.name()].contains(&it.name());
        let own = layout
            .uses()
            .zip(&self.uses)
            .filter(|(plan, budget)| plan.lifetime == Lifetime::State && !is_evictable(budget))
            .map(|(plan, budget)| {
                let ids =
                    if budget.name() == self.groups.name() { self.evictable_id_lease_bytes() } else { 0 };
                (plan.name, ratio(budget.used().saturating_sub(ids), budget.limit()))
            });
        std::iter::once(("all", ratio(pinned, pool.state_limit))).chain(own).collect()
    }
}

#[cfg(test)]
mod tests {
    use weir_budget::Holder;

    use super::super::tests::inputs;
    use super::*;

    #[test]
    fn only_state_that_cannot_be_reclaimed_is_pressure_and_a_refusal_comes_at_one() {
        let layout = Layout::new(&inputs(64 << 20), &[]).unwrap();
        let memory = layout.memory().unwrap();
        let of = |name| memory.pressure(&layout).into_iter().find(|(it, _)| *it == name).unwrap().1;
        let fill = |budget: &Budget| budget.try_lease(budget.available(), Holder::new("test", 0)).unwrap();
        let reclaimable = [&memory.cache, &memory.producers, &memory.sessions].map(fill);
        let request = memory.receive.try_lease(4 << 20, Holder::new("test", 0)).unwrap();
        assert_eq!(of("all"), 0.0);
        assert!(memory.reclaimable_bytes() > memory.pool.report().bytes / 2);
        memory.eviction_is_exhausted.store(true, Ordering::Relaxed);
        assert!(of("all") > 0.4);
        drop((reclaimable, request));
        let _groups = fill(&memory.groups);
        assert!(of("groups") == 1.0 && of("all") < 0.8);
        memory.evictable_id_bytes.store(memory.groups.used() / 9 * 4, Ordering::Relaxed);
        assert!((0.49..0.51).contains(&of("groups")));
        memory.evictable_id_bytes.store(0, Ordering::Relaxed);
        let _connections = fill(&memory.connections);
        assert!(of("all") == 1.0 && of("connections") < 0.5);
    }
}
