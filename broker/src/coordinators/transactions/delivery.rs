//! Drives decided transactions to completion: sends their markers, and retries until every partition has one.

use std::sync::Arc;
use std::time::Duration;

use weir_coordinator::transaction::Partitions;

use super::{TransactionCoordinator, Transactions};
use crate::coordinators::runtime::Slot;

/// How soon markers that could not be written are tried again.
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// Markers taken from a shard. Its drop reports the result, so a cancelled request loses none.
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
    /// Makes one attempt at the id's markers, if it has any. Returns whether some were all written.
    pub(super) async fn deliver(&self, slot: &Slot<TransactionCoordinator>, id: &str) -> bool {
        let Some(markers) = self.with_shard(slot, |shard| shard.take_markers(id)) else { return false };
        let mut delivery =
            Delivery { transactions: self, slot, id, remaining: Arc::clone(&markers.partitions) };
        delivery.remaining = Arc::new(self.coordinator.channel.send(&markers, slot.epoch()).await);
        !markers.partitions.is_empty() && delivery.remaining.is_empty()
    }

    /// Delivers the markers that no request does, for ever.
    pub(crate) async fn deliver_all(&self) {
        loop {
            for slot in self.all() {
                let mut after: Option<Arc<str>> = None;
                while let Some(id) = self.look(&slot, |shard| shard.next_unfinished(after.as_deref())) {
                    if !self.deliver(&slot, &id).await {
                        after = Some(id);
                    }
                    tokio::task::yield_now().await;
                }
            }
            self.abort_orphans().await;
            let _woken = tokio::time::timeout(RETRY_EVERY, self.coordinator.has_markers.notified()).await;
        }
    }
}
