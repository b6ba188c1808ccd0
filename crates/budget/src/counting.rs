//! An allocator that counts live bytes, their peak, and the peak of live bytes that no budget covers.
//!
//! It wraps another allocator and costs a few relaxed atomic operations per call, so a server can always run on it and report
//! whether the contract ("live bytes ≤ leased + base") holds.
#![allow(
    unsafe_code,
    reason = "GlobalAlloc can only be implemented by unsafe code; every call is forwarded as it came"
)]

use std::alloc::{GlobalAlloc, Layout};
use std::sync::atomic::{AtomicI64, Ordering};

use crate::account::{ACCOUNTED, RELEASED, accounted_bytes};
use crate::tally::Tally;

static LIVE: Tally = Tally::new();
static PEAK: AtomicI64 = AtomicI64::new(0);
static PEAK_UNACCOUNTED: AtomicI64 = AtomicI64::new(0);

/// Counts the allocations that it forwards to the allocator `A`.
#[derive(Debug)]
pub struct CountingAllocator<A>(A);

impl<A> CountingAllocator<A> {
    /// Creates a counting allocator that wraps the allocator `inner`.
    pub const fn new(inner: A) -> Self {
        CountingAllocator(inner)
    }
}

fn grew(bytes: usize) {
    let Some(live) = LIVE.add(bytes as i64) else { return };
    if live > PEAK.load(Ordering::Relaxed) {
        PEAK.fetch_max(live, Ordering::Relaxed);
    }
    if live - ACCOUNTED.estimate() > PEAK_UNACCOUNTED.load(Ordering::Relaxed) {
        PEAK_UNACCOUNTED.fetch_max(unaccounted_now(), Ordering::Relaxed);
    }
}

/// The live bytes that no lease covers. Another thread may free memory and its lease between the loads of the two counters,
/// so the leases that were released meanwhile still count.
#[cold]
fn unaccounted_now() -> i64 {
    let released_before = RELEASED.sum();
    let difference = LIVE.sum() - accounted_bytes() as i64;
    difference - RELEASED.sum().wrapping_sub(released_before)
}

fn shrank(bytes: usize) {
    LIVE.add(-(bytes as i64));
}

// SAFETY: every call goes to the wrapped allocator unchanged; the counters touch no memory that is handed out.
unsafe impl<A: GlobalAlloc> GlobalAlloc for CountingAllocator<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `alloc` for `layout`.
        let pointer = unsafe { self.0.alloc(layout) };
        if !pointer.is_null() {
            grew(layout.size());
        }
        pointer
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `alloc_zeroed` for `layout`.
        let pointer = unsafe { self.0.alloc_zeroed(layout) };
        if !pointer.is_null() {
            grew(layout.size());
        }
        pointer
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        shrank(layout.size());
        // SAFETY: the caller hands back what this allocator gave for `layout`.
        unsafe { self.0.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `realloc`.
        let moved = unsafe { self.0.realloc(pointer, layout, new_size) };
        if !moved.is_null() {
            if new_size >= layout.size() {
                grew(new_size - layout.size());
            } else {
                shrank(layout.size() - new_size);
            }
        }
        moved
    }
}

/// Bytes allocated now through a [`CountingAllocator`]; 0 where none is installed.
pub fn allocated_bytes() -> u64 {
    LIVE.sum().max(0) as u64
}

/// Most bytes allocated at any instant since startup or [`reset_peaks`].
pub fn peak_allocated_bytes() -> u64 {
    let live = LIVE.sum();
    PEAK.fetch_max(live, Ordering::Relaxed).max(live).max(0) as u64
}

/// The peak number of bytes that were allocated without a lease. The memory plan's fixed overhead must cover them.
pub fn peak_unaccounted_bytes() -> u64 {
    PEAK_UNACCOUNTED.load(Ordering::Relaxed).max(0) as u64
}

/// Resets the peak of allocated bytes and the peak of unaccounted bytes to their current values.
pub fn reset_peaks() {
    let live = LIVE.sum();
    PEAK.store(live, Ordering::Relaxed);
    PEAK_UNACCOUNTED.store(unaccounted_now(), Ordering::Relaxed);
}
