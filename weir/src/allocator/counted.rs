//! jemalloc with a count of its allocations, for builds with assertions. The tests of each request's cost read the count
//! from the process's memory, because a request for it would allocate too.
#![allow(
    unsafe_code,
    reason = "GlobalAlloc can only be implemented by unsafe code; every call is forwarded as it came"
)]

use std::alloc::{GlobalAlloc, Layout};
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of allocations and reallocations since startup.
// SAFETY: nothing else defines a symbol of this name.
#[unsafe(export_name = "weir_allocations")]
#[used]
static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Jemalloc;

fn counted() -> tikv_jemallocator::Jemalloc {
    ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
    tikv_jemallocator::Jemalloc
}

// SAFETY: every call goes to jemalloc unchanged.
unsafe impl GlobalAlloc for Jemalloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `alloc` for `layout`.
        unsafe { counted().alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `alloc_zeroed` for `layout`.
        unsafe { counted().alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller hands back what this allocator gave for `layout`.
        unsafe { tikv_jemallocator::Jemalloc.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `realloc`.
        unsafe { counted().realloc(pointer, layout, new_size) }
    }
}
