//! Charges a coordinator's state to the pool.
//!
//! The lease includes a margin, which no other use can take. A new group or transactional id is admitted only with the
//! whole margin, so existing ones can still grow when the pool is full. They leave half of it for the next
//! startup's replay.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use weir_budget::{Budget, Holder, Lease};
use weir_coordinator::{GroupMemory, Growth, Usage};
use weir_storage::ProducerIdQuota;

use crate::runtime::now_ms;

/// The lease follows the state in steps of this size.
const STEP_BYTES: u64 = 64 * 1024;

/// The lease for the state of all shards.
#[derive(Debug)]
pub(super) struct StateCharge {
    lease: Mutex<Lease>,
    producers: Arc<ProducerIdQuota>,
}

impl StateCharge {
    pub(super) fn new(budget: &Budget, name: &'static str, producers: Arc<ProducerIdQuota>) -> Self {
        StateCharge { lease: Mutex::new(budget.empty_lease(Holder::new(name, 0))), producers }
    }

    /// Resizes the lease to what the shards hold.
    pub(super) fn settle(&self, usage: &Usage) {
        let mut lease = self.lease();
        // Growth is refused while existing groups use the margin.
        let _ = lease.try_resize(with_margin(usage.bytes(), Growth::NewGroup));
    }

    fn lease(&self) -> MutexGuard<'_, Lease> {
        self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl GroupMemory for StateCharge {
    fn reserve(&self, total_bytes: usize, growth: Growth) -> Result<(), usize> {
        let mut lease = self.lease();
        let bytes = with_margin(total_bytes, growth);
        if growth == Growth::Replay && lease.try_cover(bytes).is_err_and(|error| error.is_retriable()) {
            // Recovery runs first and may have loaded producer entries that were evicted before the restart.
            self.producers.reclaim(bytes - lease.bytes() + STEP_BYTES, 0, now_ms());
        }
        lease.try_cover(bytes).map_err(|_| lease.bytes() as usize)
    }
}

fn with_margin(state_bytes: usize, growth: Growth) -> u64 {
    let margin = match growth {
        Growth::NewGroup => state_bytes / 8,
        Growth::Replay => 0,
        _ => state_bytes / 16,
    };
    ((state_bytes + margin) as u64).next_multiple_of(STEP_BYTES)
}
