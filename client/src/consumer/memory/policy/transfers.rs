//! Confines the batches that arrive slowly to a part of the limit.
//!
//! Charging a batch byte by byte would not protect the fast connections: partial batches would fill the limit a little later,
//! and none could be finished. So a slow transfer needs a slot for its whole buffer. One that turns out to be slow and finds no
//! slot is abandoned, at the cost of the few bytes so far. A connection that is known to be slow waits for its slot.

use std::collections::BTreeMap;
use std::time::Duration;

use super::partitions::with_tolerance;

/// How often an unfinished transfer is checked.
pub(in crate::consumer::memory) const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A transfer is slow at this check, and a connection after this many slow transfers. One could be a pause of either process.
const SLOW_COUNT: u32 = 2;
/// A transfer that will finish within this many further checks is never abandoned.
const NEARLY_DONE_CHECKS: usize = 10;

/// The slow transfers that have a slot or wait for one, in the order of their arrival.
#[derive(Debug)]
pub(in crate::consumer::memory) struct SlowTransfers {
    pub(super) max_bytes: usize,
    next_number: u64,
    sizes: BTreeMap<u64, usize>,
}

impl SlowTransfers {
    pub(super) fn new(limit: usize) -> Self {
        Self { max_bytes: limit / 2, next_number: 0, sizes: BTreeMap::new() }
    }

    /// Whether a transfer has a slot. The first call queues it for one, and sets its `number`.
    pub(in crate::consumer::memory) fn claim(&mut self, number: &mut Option<u64>, bytes: usize) -> bool {
        let number = *number.get_or_insert_with(|| {
            self.next_number += 1;
            self.sizes.insert(self.next_number, bytes);
            self.next_number
        });
        self.has_slot(number)
    }

    pub(in crate::consumer::memory) fn remove(&mut self, number: u64) {
        self.sizes.remove(&number);
    }

    fn has_slot(&self, number: u64) -> bool {
        self.sizes.range(..=number).nth(1).is_none()
            || self.sizes.range(..=number).map(|(_, bytes)| bytes).sum::<usize>() <= self.max_bytes
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.has_slot(u64::MAX)
    }
}

/// How far one buffer has been received.
#[derive(Debug)]
pub(in crate::consumer::memory) struct Progress {
    left_bytes: usize,
    left_at_check: usize,
    checks: u32,
    had_slot: bool,
}

impl Progress {
    pub(in crate::consumer::memory) fn new(bytes: usize) -> Self {
        Self { left_bytes: bytes, left_at_check: bytes, checks: 0, had_slot: false }
    }

    pub(in crate::consumer::memory) fn advance(&mut self, bytes: usize) {
        self.left_bytes = self.left_bytes.saturating_sub(bytes);
    }

    /// Counts a check, and returns whether to abandon the transfer. One that has lost its slot to a change in demand has
    /// more to lose, so it continues while no pool waits.
    pub(in crate::consumer::memory) fn must_yield(
        &mut self,
        is_contended: bool,
        has_slot: impl FnOnce() -> bool,
    ) -> bool {
        self.checks += 1;
        let arrived = std::mem::replace(&mut self.left_at_check, self.left_bytes) - self.left_bytes;
        if !self.is_slow() {
            return false;
        }
        let has_slot = has_slot();
        self.had_slot |= has_slot;
        !has_slot && (is_contended || !self.had_slot) && self.left_bytes / NEARLY_DONE_CHECKS > arrived
    }

    fn is_slow(&self) -> bool {
        self.checks >= SLOW_COUNT
    }
}

/// What a consumer has learned from the responses of one broker.
#[derive(Debug, Default)]
pub(in crate::consumer) struct Link {
    slow_transfers: u32,
    /// The size of the last batch.
    pub(in crate::consumer) batch_bytes: usize,
    /// Whether the last response was abandoned.
    pub(in crate::consumer) is_abandoned: bool,
    /// The number of partitions with records in the last response that had any, if it skipped another whose batch would have
    /// fitted. Kafka 3.9 reads only one partition from its remote store for each fetch.
    pub(in crate::consumer) max_served: Option<usize>,
}

impl Link {
    pub(in crate::consumer::memory) fn is_slow(&self) -> bool {
        self.slow_transfers >= SLOW_COUNT
    }

    pub(in crate::consumer::memory) fn record(&mut self, transfer: &Progress) {
        self.slow_transfers = match transfer.is_slow() {
            true => SLOW_COUNT.min(self.slow_transfers + 1),
            false => self.slow_transfers.saturating_sub(1),
        };
    }

    /// The size that fills a response of `max_bytes` although the broker skips partitions, or else 0. It leaves a quarter, which
    /// shows when the broker serves more of them.
    pub(in crate::consumer) fn turn_bytes(&self, max_bytes: usize) -> usize {
        self.max_served.and_then(|count| (max_bytes / 4 * 3).checked_div(count)).unwrap_or(0)
    }

    /// Lowers a fetch's `max_bytes` to a little more than whole batches. A broker fills the rest with the start of another
    /// batch, which has to be fetched again.
    pub(in crate::consumer) fn whole_batches(&self, max_bytes: usize) -> usize {
        match max_bytes.checked_div(self.batch_bytes) {
            Some(count @ 1..8) => max_bytes.min(count * with_tolerance(self.batch_bytes)),
            _ => max_bytes,
        }
    }
}
