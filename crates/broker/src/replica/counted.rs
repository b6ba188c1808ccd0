//! Counts something in a gauge for as long as it lasts.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A guard that adds an amount to a gauge, and subtracts it again when it is dropped.
pub(super) struct Counted<'a> {
    gauge: &'a AtomicU64,
    amount: u64,
}

impl<'a> Counted<'a> {
    pub(super) fn new(gauge: &'a AtomicU64, amount: u64) -> Self {
        gauge.fetch_add(amount, Relaxed);
        Self { gauge, amount }
    }

    /// Counts `more` too, and returns the guard's new amount.
    pub(super) fn add(&mut self, more: u64) -> u64 {
        self.gauge.fetch_add(more, Relaxed);
        self.amount += more;
        self.amount
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.gauge.fetch_sub(self.amount, Relaxed);
    }
}
