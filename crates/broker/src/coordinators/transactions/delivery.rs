//! Drives decided transactions to completion: sends their markers, and retries until every partition has one.

use std::sync::Arc;
use std::time::Duration;

use weir_budget::Holder;
use weir_coordinator::transaction::{Markers, Partitions};

use super::{TransactionCoordinator, Transactions};
use crate::coordinators::runtime::Slot;
use crate::runtime::scheduling::yield_now;

/// How soon markers that could not be written are tried again.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// The retry interval in a cluster, where markers fail with every leader change.
const RETRY_IN_CLUSTER_EVERY: Duration = Duration::from_millis(200);
/// The memory for a task that delivers markers, with one write in progress.
const TASK_BYTES: u64 = 4096;

/// Transaction markers taken from a coordinator shard for delivery. Dropping this value reports the result to the shard, so
/// a cancelled request loses no marker.
struct Delivery<'a> {
    transactions: &'a Transactions,
    slot: &'a Slot<TransactionCoordinator>,
    id: &'a str,
    remaining: Arc<Partitions>,
}

impl Drop for Delivery<'_> {
    fn drop(&mut self) {
        let remaining = Arc::clone(&self.remaining);
        self.transactions.update(self.slot, |shard, now_ms| shard.markers_done(now_ms, self.id, remaining));
    }
}

impl Transactions {
    /// Makes one attempt to write the pending transaction markers of the transactional id `id`. Returns true if there were
    /// markers and all were written.
    ///
    /// In a cluster it only begins the attempt, so that an unreachable leader delays neither a response nor other
    /// transactions.
    pub(super) async fn deliver(
        self: &Arc<Self>,
        slot: &Arc<Slot<TransactionCoordinator>>,
        id: &str,
    ) -> bool {
        let taken =
            self.with_shard(slot, |shard| Some((shard.take_markers(id)?, shard.is_retrying_markers(id))));
        let Some((markers, is_retry)) = taken else { return false };
        if self.coordinator.remote.is_some() {
            self.begin_delivery(slot, id, markers, is_retry);
            return false;
        }
        let mut delivery =
            Delivery { transactions: self, slot, id, remaining: Arc::clone(&markers.partitions) };
        delivery.remaining = Arc::new(Box::pin(self.coordinator.local.send(&markers, slot.epoch())).await);
        !markers.partitions.is_empty() && delivery.remaining.is_empty()
    }

    fn begin_delivery(
        self: &Arc<Self>,
        slot: &Arc<Slot<TransactionCoordinator>>,
        id: &str,
        markers: Markers,
        is_retry: bool,
    ) {
        let Some(lease) =
            self.coordinator.remote.as_ref().and_then(|it| it.lease_delivery(id, &markers.partitions))
        else {
            return drop(Delivery { transactions: self, slot, id, remaining: markers.partitions });
        };
        let (transactions, slot, id) = (Arc::clone(self), Arc::clone(slot), id.to_owned());
        tokio::spawn(async move {
            let TransactionCoordinator { local, remote: Some(remote), .. } = &transactions.coordinator else {
                return;
            };
            let remaining = Arc::clone(&markers.partitions);
            let mut delivery = Delivery { transactions: &transactions, slot: &slot, id: &id, remaining };
            delivery.remaining = Arc::new(remote.send_markers(local, &markers, slot.epoch(), is_retry).await);
            drop((delivery, lease));
        });
    }

    /// Delivers a standalone server's markers in a task, so that the sync of a slow disk delays no other transaction. Returns
    /// false if there is no memory to spare for that.
    fn spawn_local_delivery(
        self: &Arc<Self>,
        slot: &Arc<Slot<TransactionCoordinator>>,
        id: &Arc<str>,
    ) -> bool {
        let work = &self.services.work;
        if self.coordinator.remote.is_some() || !work.stays_within(TASK_BYTES, work.limit() / 4) {
            return false;
        }
        let Ok(lease) = work.try_lease(TASK_BYTES, Holder::new("transaction", 0)) else { return false };
        let (transactions, slot, id) = (Arc::clone(self), Arc::clone(slot), Arc::clone(id));
        tokio::spawn(async move {
            while transactions.deliver(&slot, &id).await {}
            drop(lease);
        });
        true
    }

    /// Delivers the markers that no request is delivering. Never returns.
    pub(crate) async fn deliver_all(self: &Arc<Self>) {
        let pause = if self.coordinator.remote.is_some() { RETRY_IN_CLUSTER_EVERY } else { RETRY_EVERY };
        loop {
            for slot in self.all() {
                let mut after: Option<Arc<str>> = None;
                while let Some(id) = self.look(&slot, |shard| shard.next_unfinished(after.as_deref())) {
                    if self.spawn_local_delivery(&slot, &id) || !self.deliver(&slot, &id).await {
                        after = Some(id);
                    }
                    yield_now().await;
                }
            }
            self.abort_orphans().await;
            let _woken = tokio::time::timeout(pause, self.coordinator.has_markers.notified()).await;
        }
    }
}
