//! Spreads threads over the shards of a structure, so that they seldom write the same cache line.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The most shards of one structure. Their number is always a power of two.
pub(crate) const MAX_SHARDS: usize = 64;

/// A value on cache lines of its own. Processors fetch lines of 64 bytes in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Padded<T>(pub(crate) T);

thread_local! {
    /// Threads are numbered from 1 when they first need a shard.
    pub(crate) static NUMBER: Cell<usize> = const { Cell::new(0) };
}

/// The index of the current thread's shard among `count`. Without shards, it is some index that is out of range.
///
/// The allocator calls this, so it must not allocate.
#[inline]
pub fn own_shard(count: usize) -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(1);
    #[cfg(test)]
    NUMBER.set(crate::schedules::thread_number().unwrap_or(NUMBER.get()));
    if NUMBER.get() == 0 {
        NUMBER.set(NEXT.fetch_add(1, Ordering::Relaxed));
    }
    NUMBER.get() & count.wrapping_sub(1)
}

/// Counts one acquisition of a lock that all requests share, in builds with debug assertions. The tests of request costs read
/// the count from outside the process.
#[inline]
pub fn count_shared_lock() {
    #[cfg(debug_assertions)]
    {
        // SAFETY: nothing else defines this symbol.
        #[allow(unsafe_code, reason = "the tests find the counter by its symbol")]
        #[unsafe(export_name = "weir_shared_locks")]
        static SHARED_LOCKS: AtomicUsize = AtomicUsize::new(0);
        SHARED_LOCKS.fetch_add(1, Ordering::Relaxed);
    }
}
