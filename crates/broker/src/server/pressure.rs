//! Frees memory before it runs out, by evicting idle state from the shared memory pool.
//!
//! Once state passes 3/4 of its limit, fetch sessions that have been idle for 2 minutes and producer entries that have
//! been idle for 10 minutes are evicted.
//!
//! Apart from the groups' own members and offsets, no one kind of state can take the memory for new groups:
//!
//! - Open transactions and idle transactional ids may together hold 7/8 of what groups leave of their budget.
//! - Producer entries may hold 1/4 of the pool.
//! - Fetch sessions and quota meters may hold 1/8 of the pool. Beyond that, the clients of one user share a meter.
//! - There may be 10,000 member ids that nobody has joined with, and 16 in each group beyond that.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weir_storage::ProducerIdQuota;

use crate::broker::Broker;
use crate::runtime::now_ms;
use crate::runtime::task::block_in_place;

const EVICT_IDS_EVERY: Duration = Duration::from_millis(250);
/// Reclaiming group memory visits all groups, so it then pauses for this multiple of the time that it took.
const RECLAIM_GROUPS_EVERY: (Duration, u32) = (Duration::from_secs(2), 50);
const REPORT_GROUPS_EVERY: Duration = Duration::from_secs(60);

/// Evicts idle fetch sessions and producers while less than a quarter of the memory that long-lived state may use is free.
pub(super) fn reclaim_idle_state(broker: &Broker) {
    let pool = broker.memory.budgets.pool.report();
    if pool.fragmented > 0 {
        broker.memory.budgets.pool.purge();
    }
    let excess = (pool.state_used + pool.fragmented).saturating_sub(pool.state_limit / 4 * 3);
    let mut released = 0;
    if excess > 0 {
        broker.replicas.fetch_sessions.evict_idle(Instant::now());
        released = pool.state_used.saturating_sub(broker.memory.budgets.pool.report().state_used);
        released +=
            broker.replicas.logs.shared().producer_ids.reclaim(excess, ProducerIdQuota::RETRY_MS, now_ms());
    }
    broker.memory.budgets.eviction_is_exhausted.store(released < excess, Ordering::Relaxed);
}

/// Evicts idle transactional ids as groups and other state grow. While new groups are close to being refused, also
/// frees unused member ids and groups that hold nothing. Runs until it is aborted.
pub(super) async fn reclaim_coordinator_state(broker: Arc<Broker>) {
    let (budgets, mut due, mut report_due) = (&broker.memory.budgets, Instant::now(), Instant::now());
    loop {
        tokio::time::sleep(EVICT_IDS_EVERY).await;
        broker.coordinators.transactions.evict_idle();
        budgets
            .evictable_id_bytes
            .store(broker.coordinators.transactions.evictable_bytes(), Ordering::Relaxed);
        let is_short = budgets.groups.available() < budgets.groups.limit() / 8
            || broker.coordinators.groups.are_near_caps();
        let began = Instant::now();
        if is_short && began >= due {
            block_in_place(|| broker.coordinators.groups.reclaim());
            let (least, factor) = RECLAIM_GROUPS_EVERY;
            due = began + least.max(factor * began.elapsed());
        }
        broker.coordinators.groups.report_suppressed();
        if began >= report_due && broker.coordinators.groups.take_refusal() {
            block_in_place(|| broker.coordinators.groups.report_abandoned());
            report_due = began + REPORT_GROUPS_EVERY;
        }
    }
}
