//! A process-wide count of bytes that many threads change.

use std::cell::Cell;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicI64};

use crate::shard::{MAX_SHARDS, Padded, own_shard};

/// A shard passes its changes on when they add up to this many bytes.
const BATCH_BYTES: i64 = 128 << 10;

static IS_BATCHED: Padded<AtomicBool> = Padded(AtomicBool::new(false));

thread_local! {
    /// The shard in which this thread collects changes. It is out of range until the thread has seen [`IS_BATCHED`].
    static SHARD: Cell<usize> = const { Cell::new(MAX_SHARDS) };
}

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

    /// Adds `bytes`, which may be negative.
    #[inline]
    pub(crate) fn add(&self, bytes: i64) {
        if !self.try_collect(bytes) {
            self.pass_on(bytes);
        }
    }

    /// Adds `bytes` to the changes that this thread is collecting, unless it is time for [`Tally::pass_on`].
    #[inline]
    pub(crate) fn try_collect(&self, bytes: i64) -> bool {
        let Some(Padded(pending)) = self.pending.get(SHARD.get()) else { return false };
        let fits = (1 - BATCH_BYTES..BATCH_BYTES).contains(&pending.load(Relaxed).wrapping_add(bytes));
        if fits {
            pending.fetch_add(bytes, Relaxed);
        }
        fits
    }

    /// Adds `bytes` and this thread's collected changes to [`Tally::estimate`], and returns that.
    #[cold]
    #[inline(never)]
    pub(crate) fn pass_on(&self, mut bytes: i64) -> i64 {
        if IS_BATCHED.0.load(Relaxed) {
            SHARD.set(own_shard(MAX_SHARDS));
            bytes = bytes.wrapping_add(self.pending[SHARD.get()].0.swap(0, Relaxed));
        }
        self.total.0.fetch_add(bytes, Relaxed).wrapping_add(bytes)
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
