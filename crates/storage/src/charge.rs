//! A memory lease whose size follows a changing number of equally sized items.

use weir_budget::{Budget, Holder, Lease};

#[derive(Debug)]
pub(crate) struct Charge {
    /// The budget to lease from, or `None` if memory is not limited.
    budget: Option<Budget>,
    lease: Option<Lease>,
    what: &'static str,
    item_bytes: u64,
}

impl Charge {
    pub(crate) fn new(budget: Option<&Budget>, what: &'static str, item_bytes: u64) -> Self {
        Self { budget: budget.cloned(), lease: None, what, item_bytes }
    }

    pub(crate) fn limit_bytes(&self) -> u64 {
        self.budget.as_ref().map_or(u64::MAX, Budget::limit)
    }

    /// Grows the memory lease so that it covers the given number of `items`. Returns false, and changes nothing, if the
    /// memory budget refuses.
    pub(crate) fn cover(&mut self, items: usize) -> bool {
        let Some(budget) = &self.budget else { return true };
        let bytes = items as u64 * self.item_bytes;
        match &mut self.lease {
            Some(lease) => bytes <= lease.bytes() || lease.try_grow(bytes - lease.bytes()).is_ok(),
            None if bytes == 0 => true,
            None => {
                self.lease = budget.try_lease(bytes, Holder::new(self.what, 0)).ok();
                self.lease.is_some()
            }
        }
    }

    /// Shrinks the memory lease to `items` times the size of one item, and drops the lease if `items` is 0.
    pub(crate) fn shrink_to(&mut self, items: usize) {
        match &mut self.lease {
            Some(lease) if items > 0 => lease.shrink_to(items as u64 * self.item_bytes),
            _ => self.lease = None,
        }
    }
}
