//! The allocator's counters are those of the process, so this test has a binary of its own.

use std::alloc::System;
use std::hint::black_box;

use weir_budget::{CountingAllocator, Holder, Lifetime, Pool, peak_unaccounted_bytes, reset_peaks};

#[global_allocator]
static ALLOCATOR: CountingAllocator<System> = CountingAllocator::new(System);

#[test]
fn only_memory_without_a_lease_is_unaccounted_while_other_threads_split_and_drop_leases() {
    const BYTES: u64 = 4 << 20;
    let budget = Pool::new(BYTES, 0).budget("test", Lifetime::Transient, 0, BYTES);
    let allocate = |bytes| black_box(Vec::<u8>::with_capacity(bytes as usize));
    reset_peaks();
    std::thread::scope(|scope| {
        let leasing = scope.spawn(|| {
            for _ in 0..200_000 {
                let mut lease = budget.try_lease(BYTES, Holder::new("test", 0)).unwrap();
                drop((allocate(BYTES), lease.split(BYTES)));
            }
        });
        while !leasing.is_finished() {
            allocate(8);
        }
    });
    assert!(peak_unaccounted_bytes() < BYTES / 2, "{}", peak_unaccounted_bytes());
    allocate(BYTES);
    assert!(peak_unaccounted_bytes() >= BYTES);
}
