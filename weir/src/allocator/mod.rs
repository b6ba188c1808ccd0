//! Configures the allocator, and when it returns freed memory to the system.

use std::ffi::CStr;
use std::path::Path;

use tikv_jemalloc_ctl::arenas;
#[cfg(not(debug_assertions))]
pub(crate) use tikv_jemallocator::Jemalloc;

#[cfg(debug_assertions)]
pub(crate) use self::counted::Jemalloc;

mod controls;
#[cfg(debug_assertions)]
mod counted;
#[cfg(feature = "broker")]
pub(crate) mod idle_caches;

/// Whether jemalloc is built with 64 KiB pages, which is its default on aarch64 whatever the kernel uses.
#[cfg(target_os = "linux")]
const HAS_LARGE_PAGES: bool = match option_env!("JEMALLOC_SYS_WITH_LG_PAGE") {
    Some(exponent) => matches!(exponent.as_bytes(), b"16"),
    None => cfg!(target_arch = "aarch64"),
};

/// jemalloc's options, which the memory plan assumes: idle memory goes back within a second, from the two threads that the
/// plan charges. Arenas are few and thread caches small, because an idle thread's cache pins whole pages.
#[cfg(target_os = "linux")]
const OPTIONS: &CStr = if HAS_LARGE_PAGES {
    // Use one jemalloc arena and small slabs, because each arena keeps a slab for every size class, and a slab has up to
    // seven pages by default.
    c"background_thread:true,max_background_threads:2,dirty_decay_ms:1000,muzzy_decay_ms:0,\
    narenas:1,tcache_ncached_max:1-4096:20,tcache_max:4096,slab_sizes:1-16384:1"
} else {
    c"background_thread:true,max_background_threads:2,dirty_decay_ms:1000,muzzy_decay_ms:0,\
    narenas:4,tcache_ncached_max:1-4096:20,tcache_max:4096"
};
/// jemalloc has no background threads on macOS, and warns if it is asked for them.
#[cfg(not(target_os = "linux"))]
const OPTIONS: &CStr =
    c"dirty_decay_ms:1000,muzzy_decay_ms:0,narenas:4,tcache_ncached_max:1-4096:20,tcache_max:4096";

/// jemalloc's `malloc_conf`, under tikv-jemallocator's prefix. As a symbol, it holds however the binary is built.
// SAFETY: jemalloc declares the symbol as a weak `const char *`. This is a thin pointer to a static, NUL-terminated string.
#[allow(unsafe_code, reason = "jemalloc reads its options from a symbol, before `main`")]
#[unsafe(export_name = "_rjem_malloc_conf")]
#[used]
static MALLOC_CONF: Option<&[u8; OPTIONS.count_bytes() + 1]> = OPTIONS.to_bytes_with_nul().first_chunk();

/// Disables transparent huge pages for this process. If `transparent_hugepage/enabled` is `always`, each
/// stack and the start of each heap would take 2 MiB, which the memory plan does not count.
#[cfg(target_os = "linux")]
extern "C" fn hold_no_huge_pages() {
    // Ignore a failure to disable transparent huge pages: a kernel without them rejects the call.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// jemalloc touches its first pages in a constructor, before `main`. A constructor with a priority runs before that one.
// SAFETY: the section holds pointers to C functions. This one makes one system call, and needs nothing to be initialized.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "it must run before the allocator starts")]
#[unsafe(link_section = ".init_array.00101")]
#[used]
static BEFORE_THE_ALLOCATOR: extern "C" fn() = hold_no_huge_pages;

/// Raises the number of arenas to `count`. Returns a function that gives the calling thread the next arena in turn.
#[cfg(feature = "broker")]
pub(crate) fn spread_over_arenas(count: usize) -> impl Fn() + Send + Sync {
    use std::sync::atomic::{AtomicUsize, Ordering};

    // jemalloc itself assigns threads only to the arenas of its options.
    let automatic = tikv_jemalloc_ctl::opt::narenas::read().unwrap_or(1);
    let created = (automatic as usize..count).filter_map(|_| controls::create_arena().ok());
    let (all, next): (Vec<u32>, _) = ((0..automatic).chain(created).collect(), AtomicUsize::new(0));
    move || {
        if all.len() > automatic as usize {
            // After a failure, the thread keeps the arena that it has.
            let _ = controls::enter_arena(all[next.fetch_add(1, Ordering::Relaxed) % all.len()]);
        }
    }
}

/// Makes the allocator return freed memory to the kernel at once. This is for commands that build and drop
/// large structures: the memory that the allocator retains for a second, which suits a server, can exceed the
/// memory in use.
pub(crate) fn return_memory_immediately() {
    // If the option cannot be set, memory is only returned later, which is no reason to fail.
    let _ = controls::set_decay_ms(None, 0);
    set_decay_ms(0);
}

/// Returns the allocator's free pages to the kernel now, and reports the bytes that stay resident without being allocated.
pub(crate) fn purge() -> u64 {
    // Setting a jemalloc arena's decay time to 0 makes it return its free pages to the kernel at once.
    if let Ok(decay_ms) = controls::decay_ms(None) {
        set_decay_ms(0);
        set_decay_ms(decay_ms);
    }
    anonymous_bytes("/proc/self/status").unwrap_or(0).saturating_sub(weir_budget::allocated_bytes())
}

/// Reads the resident anonymous memory (`RssAnon`) from a process's status file.
pub(crate) fn anonymous_bytes(status: impl AsRef<Path>) -> Option<u64> {
    let status = std::fs::read_to_string(status).ok()?;
    let (_, rest) = status.split_once("RssAnon:")?;
    Some(rest.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

fn set_decay_ms(decay_ms: isize) {
    for arena in 0..arenas::narenas::read().unwrap_or(0) {
        // Unused jemalloc arenas cannot be configured yet. They take their decay time from `arenas.dirty_decay_ms` when
        // first used.
        let _ = controls::set_decay_ms(Some(arena), decay_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn huge_pages_are_off() {
        // Querying the transparent huge page setting can fail on a kernel without huge pages.
        if let Ok(disabled) = rustix::thread::transparent_huge_pages_are_disabled() {
            assert!(disabled);
        }
    }

    #[cfg(feature = "broker")]
    #[test]
    fn threads_get_as_many_arenas_as_the_plan_allows() {
        let enter = spread_over_arenas(9);
        let arena = |_| -> u32 {
            enter();
            controls::enter_arena(0).unwrap()
        };
        let used: std::collections::BTreeSet<u32> = (0..30).map(arena).collect();
        assert_eq!(used.len(), 9);
        assert!(used.last() < Some(&arenas::narenas::read().unwrap()), "a purge reaches them all");
    }

    #[test]
    fn arenas_that_are_in_use_and_those_to_come_keep_nothing() {
        return_memory_immediately();
        assert_eq!([None, Some(0)].map(controls::decay_ms), [Ok(0), Ok(0)]);
    }

    /// jemalloc silently ignores the options that it has removed.
    #[test]
    fn thread_caches_are_small() {
        assert_eq!([8, 512, 4096, 5120].map(controls::max_cached), [20, 20, 20, 0].map(Ok));
    }
}
