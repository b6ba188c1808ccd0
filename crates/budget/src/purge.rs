//! Makes the allocator return freed pages before a pool lends their bytes again.
//!
//! An allocator keeps freed pages for a while and may not reuse them for another size or thread. Without a purge, memory that
//! moves from one use to another would be resident twice. Pages that fragmentation keeps resident are withheld from the pool.

use std::sync::OnceLock;

static PURGE: OnceLock<fn() -> u64> = OnceLock::new();

/// Registers the function that returns the global allocator's free pages to the kernel. It returns the bytes that are
/// still resident but not allocated. Only the first call has an effect.
pub fn set_allocator_purge(purge: fn() -> u64) {
    PURGE.get_or_init(|| purge);
}

pub(crate) fn purge_allocator() -> u64 {
    PURGE.get().map_or(0, |purge| purge())
}
