//! The allocator's counters are those of the process, so this test has a binary of its own.

use std::alloc::System;
use std::hint::black_box;

use weir_budget::{
    Budget, ChunkPool, CountingAllocator, Holder, Lifetime, Pool, allocated_bytes, batch_counts,
    peak_unaccounted_bytes, reset_peaks,
};
use weir_testkit::WithoutHarness;

#[global_allocator]
static ALLOCATOR: WithoutHarness<CountingAllocator<System>> = WithoutHarness(CountingAllocator::new(System));

const BYTES: u64 = 4 << 20;

#[test]
fn only_memory_without_a_lease_is_unaccounted_while_other_threads_split_and_drop_leases() {
    weir_testkit::count_own_allocations!();
    check_unaccounted_peak(&budget());
    check_freed_chunks(&budget());
    batch_counts();
    check_unaccounted_peak(&budget());
    let before = allocated_bytes();
    let small = black_box(vec![0_u8; 100]);
    assert_eq!(allocated_bytes() - before, 100);
    reset_peaks();
    black_box(vec![small; 10_000]);
    assert!(peak_unaccounted_bytes() > 1_000_000, "small allocations add up");
}

fn budget() -> Budget {
    Pool::new(BYTES, 0).budget("test", Lifetime::Transient, 0, BYTES)
}

fn check_unaccounted_peak(budget: &Budget) {
    let allocate = |bytes| black_box(Vec::<u8>::with_capacity(bytes as usize));
    reset_peaks();
    allocate_during(|| {
        for _ in 0..200_000 {
            let mut lease = budget.try_lease(BYTES, Holder::new("test", 0)).unwrap();
            drop((allocate(BYTES), lease.split(BYTES)));
        }
    });
    assert!(peak_unaccounted_bytes() < BYTES / 2, "{}", peak_unaccounted_bytes());
    allocate(BYTES);
    assert!(peak_unaccounted_bytes() >= BYTES);
}

/// Idle chunks stay accounted until they are freed.
fn check_freed_chunks(budget: &Budget) {
    let pool = ChunkPool::new();
    reset_peaks();
    allocate_during(|| {
        for _ in 0..200 {
            let lease = budget.try_lease(BYTES, Holder::new("test", 0)).unwrap();
            let chunks: Vec<_> = (0..BYTES / pool.chunk_bytes() as u64).map(|_| pool.take()).collect();
            drop((chunks, lease));
            (0..2).for_each(|_| pool.trim());
            assert_eq!(pool.idle_bytes(), 0);
        }
    });
    assert!(peak_unaccounted_bytes() < BYTES / 2, "{}", peak_unaccounted_bytes());
}

/// Runs `work` on another thread. Meanwhile, this thread's allocations update the peaks.
fn allocate_during(work: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while !working.is_finished() {
            black_box(Vec::<u8>::with_capacity(8));
        }
    });
}
