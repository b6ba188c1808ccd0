//! Lets a test that reads the allocation counters of its process count only its own work.
//!
//! Other tests are kept away by a process of its own. The harness remains in that process, and allocates on the main thread
//! at any time after it has started the test, so the allocator leaves that thread out.
#![allow(
    unsafe_code,
    reason = "GlobalAlloc can only be implemented by unsafe code; every call is forwarded as it came"
)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// Whether any thread has allocated. The main thread is the first, because it allocates to start another.
static HAS_ALLOCATED: AtomicBool = AtomicBool::new(false);
/// Until the test begins, the main thread is counted too, because the test's thread frees some of its memory.
static HAS_BEGUN: AtomicBool = AtomicBool::new(false);
/// Whether the main thread is inside the counting allocator.
static IS_MAIN_COUNTING: AtomicBool = AtomicBool::new(false);

thread_local! {
    static IS_MAIN: Cell<bool> = const { Cell::new(false) };
}

/// The global allocator of a test binary that counts allocations. `A` counts them, and must forward them to [`System`].
#[derive(Debug)]
pub struct WithoutHarness<A>(pub A);

impl<A: GlobalAlloc> WithoutHarness<A> {
    fn forward<R>(&self, call: impl FnOnce(&dyn GlobalAlloc) -> R) -> R {
        if !HAS_ALLOCATED.load(SeqCst) {
            HAS_ALLOCATED.store(true, SeqCst);
            IS_MAIN.set(true);
        }
        if !IS_MAIN.get() {
            return call(&self.0);
        }
        IS_MAIN_COUNTING.store(true, SeqCst);
        let result = if HAS_BEGUN.load(SeqCst) { call(&System) } else { call(&self.0) };
        IS_MAIN_COUNTING.store(false, SeqCst);
        result
    }
}

// SAFETY: every call reaches `System` unchanged, directly or through `A`.
unsafe impl<A: GlobalAlloc> GlobalAlloc for WithoutHarness<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `alloc`.
        self.forward(|it| unsafe { it.alloc(layout) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `alloc_zeroed`.
        self.forward(|it| unsafe { it.alloc_zeroed(layout) })
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `dealloc`.
        self.forward(|it| unsafe { it.dealloc(pointer, layout) });
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `realloc`.
        self.forward(|it| unsafe { it.realloc(pointer, layout, new_size) })
    }
}

/// Begins a test that counts allocations, in a binary whose allocator is [`WithoutHarness`]. If the process may run other
/// tests, this runs the test in a child process instead, and returns from it.
#[macro_export]
macro_rules! count_own_allocations {
    () => {
        if !$crate::begin_counting() {
            return;
        }
    };
}

/// Returns false if a child process has run the calling test.
pub fn begin_counting() -> bool {
    assert!(HAS_ALLOCATED.load(SeqCst), "the global allocator is not WithoutHarness");
    let thread = std::thread::current();
    let name = thread.name().expect("the harness names a test's thread");
    let (flags, filters): (Vec<_>, Vec<_>) = std::env::args().skip(1).partition(|it| it.starts_with('-'));
    if filters == [name] && flags.iter().any(|it| it == "--exact") {
        HAS_BEGUN.store(true, SeqCst);
        while IS_MAIN_COUNTING.load(SeqCst) {
            std::thread::yield_now();
        }
        return true;
    }
    let mut child = Command::new(std::env::current_exe().expect("the path of the test binary"));
    let output =
        child.args(["--exact", name, "--include-ignored", "--nocapture"]).output().expect("a child process");
    let text = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned()).concat();
    print!("{text}");
    assert!(
        output.status.success() && text.contains(" 1 passed;"),
        "the test's process failed: {}",
        output.status
    );
    false
}
