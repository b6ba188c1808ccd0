//! The controls of jemalloc that tikv-jemalloc-ctl has no safe function for. Each has the type that jemalloc's manual gives it.
#![expect(unsafe_code, reason = "the library cannot check the type of a control")]

use tikv_jemalloc_ctl::{Result, raw};

/// Creates an arena, and returns its index.
#[cfg(feature = "broker")]
pub(super) fn create_arena() -> Result<u32> {
    // SAFETY: the value is an `unsigned`.
    unsafe { raw::read(b"arenas.create\0") }
}

/// Gives the calling thread this arena, and returns its previous one.
#[cfg(feature = "broker")]
pub(super) fn enter_arena(arena: u32) -> Result<u32> {
    // SAFETY: the value is an `unsigned`, and no arena is ever reset or destroyed.
    unsafe { raw::update(b"thread.arena\0", arena) }
}

/// Empties the calling thread's cache, by disabling and enabling it.
#[cfg(feature = "broker")]
pub(super) fn empty_cache() {
    use tikv_jemalloc_ctl::thread::tcache_enabled;

    if tcache_enabled::read() == Ok(true) {
        // SAFETY: the cache was enabled, and the callers are tasks of the runtime, not destructors of thread-local values.
        let _ = unsafe { tcache_enabled::write(false).and_then(|()| tcache_enabled::write(true)) };
    }
}

/// The time for which an arena keeps free pages. Without `arena`, it is the time that unused arenas will get.
pub(super) fn decay_ms(arena: Option<u32>) -> Result<isize> {
    // SAFETY: the value is an `ssize_t`.
    unsafe { raw::read(decay_name(arena).as_bytes()) }
}

pub(super) fn set_decay_ms(arena: Option<u32>, decay_ms: isize) -> Result<()> {
    // SAFETY: the value is an `ssize_t`.
    unsafe { raw::write(decay_name(arena).as_bytes(), decay_ms) }
}

fn decay_name(arena: Option<u32>) -> String {
    arena.map_or_else(|| "arenas.dirty_decay_ms\0".into(), |it| format!("arena.{it}.dirty_decay_ms\0"))
}

/// The most objects of this size that the calling thread's cache keeps.
#[cfg(test)]
pub(super) fn max_cached(size_bytes: usize) -> Result<usize> {
    // SAFETY: both the argument and the result are a `size_t`.
    unsafe { raw::update(b"thread.tcache.ncached_max.read_sizeclass\0", size_bytes) }
}
