//! Checks with a counting allocator that the memory charged for logs is an upper bound, and that all other memory is buffers
//! of fixed size.

#[path = "storage/budgeted.rs"]
mod budgeted;
#[expect(dead_code, reason = "shared with the main test binary")]
#[path = "storage/common.rs"]
mod common;

use std::alloc::System;
use std::io::IoSlice;
use std::sync::Arc;

use weir_budget::{Budget, CountingAllocator};
use weir_storage::disk::{Disk, Op};
use weir_storage::faults::{EIO, Faults};
use weir_storage::{
    CleanerConfig, Isolation, LogConfig, LogManager, ProducerIdQuota, Scrubber, StorageError,
};
use weir_testkit::WithoutHarness;

use budgeted::{Budgeted, log, log_with, produce};
use common::{Batch, NOW};

#[global_allocator]
static ALLOCATOR: WithoutHarness<CountingAllocator<System>> = WithoutHarness(CountingAllocator::new(System));

/// The allowance for memory that is not leased: the buffers of two recovery threads or the scrubber, the open files and the
/// logs themselves.
const WINDOWS_BYTES: u64 = 192 << 10;

/// All memory checks run in one test, because the allocator's counters are global.
#[test]
fn memory_stays_within_the_leases_and_fixed_windows() {
    weir_testkit::count_own_allocations!();
    let batch = Batch::new(1, 20 << 20, NOW);
    let scenarios: [(&str, &dyn Fn()); 4] = [
        ("producers", &producers),
        ("aborts", &aborts),
        ("segments", &segments),
        ("large batch", &|| large_batch(&batch)),
    ];
    for (name, scenario) in scenarios {
        let before = weir_budget::allocated_bytes();
        weir_budget::reset_peaks();
        scenario();
        let unleased = weir_budget::peak_unaccounted_bytes() - before;
        println!("{name}: at most {unleased} bytes without a lease");
        assert!(unleased <= WINDOWS_BYTES, "{name}");
    }
}

/// Returns a closure that asserts that all memory allocated from now on is leased from a budget. It allows 8 KiB more, for
/// open files and the root nodes of trees.
fn meter(home: &Budgeted) -> impl Fn(usize) {
    let before = weir_budget::allocated_bytes();
    move |items| {
        let (live, leased) = (
            weir_budget::allocated_bytes().saturating_sub(before),
            home.producers.used() + home.segments.used(),
        );
        println!("{items} items: {live} bytes live, {leased} leased");
        assert!(live <= leased + 8192);
    }
}

fn scrub(manager: &LogManager) {
    let report = Scrubber::new().step(manager, u64::MAX / 2).unwrap();
    assert!(report.pass_finished && report.damaged == 0);
}

fn producers() {
    let (home, mut random) = (Budgeted::new(20_000, 100), weir_testkit::rng());
    let manager = home.start(NOW).unwrap();
    let (first, check) = (log(&manager, 0), meter(&home));
    Batch::transactional(1, 0, 0, 0).append(&first).unwrap();
    Batch::marker(0, 0, false, 0).append(&first).unwrap();
    // A wave evicts the one before it, whose producers can no longer retry.
    let wave_ms = |wave: i64| NOW + wave * 2 * ProducerIdQuota::RETRY_MS;
    for id in 1..54_000 {
        produce(&first, id, 0, wave_ms(id / 18_000) + random.i64(0..8)).unwrap();
    }
    // New producers leave a sixteenth of the memory free.
    const HELD: usize = 20_000 - 20_000 / 16;
    assert_eq!(first.producer_count(), HELD);
    first.roll(NOW).unwrap();
    // Expire a random eighth of the producers at a time, which leaves the B-trees sparse.
    for step in -1..8 {
        manager.tick(wave_ms(2) + 86_400_000 + step);
        check(first.producer_count());
    }
    scrub(&manager);
    drop((first, manager));
    // Start twice: the first startup rebuilds the producers from the log, and the second loads them from the roll's snapshot.
    for expected in [20_000, HELD] {
        let manager = home.start(NOW).unwrap();
        assert_eq!(manager.shared().producer_ids.used(), expected);
        manager.close(0, NOW).unwrap();
    }
}

fn aborts() {
    const COUNT: i32 = 20_000;
    let mut home = Budgeted::new(10, 100);
    let manager = home.start(NOW).unwrap();
    let (first, marker) = (log(&manager, 0), Batch::marker(1, 0, false, 0));
    // One transaction stays open beside all others.
    Batch::transactional(1, 2, 0, 0).append(&first).unwrap();
    for sequence in 0..COUNT {
        Batch::transactional(1, 1, 0, sequence).append(&first).unwrap();
        marker.append(&first).unwrap();
    }
    scrub(&manager);
    let index = first.dir().join("00000000000000000000.txnindex");
    drop((first, manager));
    // Recovery rebuilds the index, with a high watermark of 0.
    std::fs::write(&index, b"corrupt").unwrap();
    home.is_replicated = true;
    let manager = home.start(NOW).unwrap();
    let log = log(&manager, 0);
    assert_eq!(std::fs::metadata(&index).unwrap().len(), 34 * COUNT as u64);
    log.truncate_to(i64::from(2 * COUNT - 1), NOW).unwrap();
    Batch::marker(2, 0, true, 0).append(&log).unwrap();
    log.roll(NOW).and_then(|()| log.flush(NOW)).unwrap();
    log.advance_high_watermark(i64::MAX);
    let cleaned =
        log.clean(&CleanerConfig::default(), &Budget::root("cleaner", 1 << 20), NOW, &mut |_| true).unwrap();
    assert!(cleaned.retained_bytes < cleaned.read_bytes);
}

fn segments() {
    let home = Budgeted::new(0, 3000);
    let manager = home.start(NOW).unwrap();
    let log = log_with(
        &manager,
        0,
        LogConfig { segment_bytes: 150, index_interval_bytes: 1, ..LogConfig::default() },
    );
    let check = meter(&home);
    // Create one segment more than a power of two, where the lists of segments have the most spare capacity.
    for _ in 0..2 * 2049 {
        Batch::new(1, 1, NOW).append(&log).unwrap();
    }
    check(log.segment_count());
    scrub(&manager);
    drop((log, manager));
    let manager = home.start(NOW).unwrap();
    check(manager.shared().segments.used());
    assert_eq!(manager.apply_retention(i64::MAX, &|_| true).deleted_segments, 2049);
    check(1);
}

fn large_batch(batch: &Batch) {
    let (mut home, faults) = (Budgeted::new(0, 0), Faults::new());
    home.disk = Disk::with_hook(Arc::new(faults.clone()));
    let manager = home.start(NOW).unwrap();
    let log = log(&manager, 0);
    let mut spool = log.spool().unwrap();
    spool.write(&[IoSlice::new(&batch.body)]).unwrap();
    log.append_spooled_as_is(&batch.header, &spool, NOW).unwrap();
    faults.fail(&[Op::Sync], ".log", EIO, 0);
    log.flush(NOW).unwrap_err();
    faults.lift();
    log.flush(NOW + 5000).unwrap();
    let mut lengths = vec![log.read(0, 1, true, Isolation::Committed).unwrap().range.unwrap().length];
    log.offset_for_timestamp(NOW, |found| {
        lengths.push(found.range.length);
        Ok::<_, StorageError>(None)
    })
    .unwrap();
    assert_eq!(lengths, [batch.header.size_bytes() as u32; 2]);
    scrub(&manager);
    drop((log, manager));
    assert_eq!(home.start(NOW).unwrap().logs()[0].log_end_offset().get(), 1);
}
