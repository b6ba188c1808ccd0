//! A process-wide count of bytes that many threads change.

use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicI64};

use crate::shard::{MAX_SHARDS, Padded, own_shard};

/// A shard passes its changes on when they add up to this many bytes.
const BATCH_BYTES: u64 = 128 << 10;

static IS_BATCHED: Padded<AtomicBool> = Padded(AtomicBool::new(false));

/// Lets each thread collect small changes of the allocated and the leased bytes, instead of writing the process's counters
/// for every one. The current values still include them, but a peak can be off by 128 KiB for each thread.
pub fn batch_counts() {
    IS_BATCHED.0.store(true, Relaxed);
}

pub(crate) struct Tally {
    total: Padded<AtomicI64>,
    pending: [Padded<AtomicI64>; MAX_SHARDS],
}

impl Tally {
    pub(crate) const fn new() -> Self {
        Self { total: Padded(AtomicI64::new(0)), pending: [const { Padded(AtomicI64::new(0)) }; _] }
    }

    /// Adds `bytes`, which may be negative. Returns the new [`Tally::estimate`], or `None` if this thread has only collected
    /// the change.
    pub(crate) fn add(&self, mut bytes: i64) -> Option<i64> {
        if IS_BATCHED.0.load(Relaxed) {
            let pending = &self.pending[own_shard(MAX_SHARDS)].0;
            if pending.load(Relaxed).wrapping_add(bytes).unsigned_abs() < BATCH_BYTES {
                pending.fetch_add(bytes, Relaxed);
                return None;
            }
            bytes = bytes.wrapping_add(pending.swap(0, Relaxed));
        }
        Some(self.total.0.fetch_add(bytes, Relaxed).wrapping_add(bytes))
    }

    /// The count without the changes that threads are still collecting.
    pub(crate) fn estimate(&self) -> i64 {
        self.total.0.load(Acquire)
    }

    pub(crate) fn sum(&self) -> i64 {
        let shards = if IS_BATCHED.0.load(Relaxed) { &self.pending[..] } else { &[] };
        shards.iter().fold(self.estimate(), |sum, pending| sum.wrapping_add(pending.0.load(Acquire)))
    }
}
