//! The memory of the simulations, which runs out at a chosen point of a request.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::{GroupMemory, Growth};

pub(crate) struct ScarceMemory {
    grants: AtomicUsize,
}

impl ScarceMemory {
    pub(crate) fn new() -> Self {
        Self { grants: AtomicUsize::new(usize::MAX) }
    }

    /// Runs `request`, and refuses all of its reservations after the first `grants`.
    pub(crate) fn granting<R>(&self, grants: usize, request: impl FnOnce() -> R) -> R {
        self.grants.store(grants, Relaxed);
        let result = request();
        self.grants.store(usize::MAX, Relaxed);
        result
    }
}

impl GroupMemory for ScarceMemory {
    fn reserve(&self, _: usize, _: Growth) -> Result<(), usize> {
        self.grants.try_update(Relaxed, Relaxed, |it| it.checked_sub(1)).map(drop)
    }
}

/// It omits the count, because the simulations compare the `Debug` output of a shard before and after a request.
impl fmt::Debug for ScarceMemory {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ScarceMemory")
    }
}
