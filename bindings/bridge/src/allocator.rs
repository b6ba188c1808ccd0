//! The allocator of the bindings' native libraries. The application's own allocations do not pass through it.
//!
//! The C library keeps freed blocks in an arena for each thread, so a codec's state that moves among many polling threads
//! would stay resident in all of them. Large blocks are therefore mappings of their own, which end when they are freed.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr::null_mut;

const MIN_MAPPED_BYTES: usize = 64 << 10;
/// The alignment that a mapping has on every platform.
const PAGE_BYTES: usize = 4096;

/// An allocator that gives each large block its own memory mapping, and takes smaller blocks from the C library.
pub struct Allocator;

fn is_mapped(layout: Layout) -> bool {
    layout.size() >= MIN_MAPPED_BYTES && layout.align() <= PAGE_BYTES
}

// SAFETY: the layout alone decides where a block comes from, and a block is freed with the layout that allocated it.
#[expect(unsafe_code, reason = "an allocator is an unsafe trait")]
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if !is_mapped(layout) {
            // SAFETY: the caller of this allocator gives the same guarantees that the system allocator needs.
            return unsafe { System.alloc(layout) };
        }
        let (access, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: an anonymous mapping at an address of the kernel's choice affects no other memory.
        let block = unsafe { libc::mmap(null_mut(), layout.size(), access, flags, -1, 0) };
        if block == libc::MAP_FAILED { null_mut() } else { block.cast() }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees about the layout are passed on unchanged, and the kernel fills a new mapping with
        // zeros.
        unsafe { if is_mapped(layout) { self.alloc(layout) } else { System.alloc_zeroed(layout) } }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size is valid with the block's alignment.
        let new_layout = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
        match (is_mapped(layout), is_mapped(new_layout)) {
            // SAFETY: `System` allocated the block with this layout.
            (false, false) => unsafe { System.realloc(block, layout, new_size) },
            #[cfg(target_os = "linux")]
            (true, true) => {
                // SAFETY: `alloc` mapped exactly this range, and the caller uses only the returned address from now on.
                let moved =
                    unsafe { libc::mremap(block.cast(), layout.size(), new_size, libc::MREMAP_MAYMOVE) };
                if moved == libc::MAP_FAILED { null_mut() } else { moved.cast() }
            }
            // SAFETY: the blocks are distinct, each holds the copied bytes, and the old one is freed with its own layout.
            _ => unsafe {
                let moved = self.alloc(new_layout);
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, layout.size().min(new_size));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_mapped(layout) {
            // SAFETY: `alloc` mapped exactly this range, and the caller no longer uses it.
            unsafe { libc::munmap(block.cast(), layout.size()) };
        } else {
            // SAFETY: `System` allocated the block with this layout.
            unsafe { System.dealloc(block, layout) }
        }
    }
}
