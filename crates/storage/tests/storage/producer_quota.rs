//! Producer state under a budget and under a cap: eviction, reclaim and recovery.

use weir_budget::Holder;
use weir_storage::{ProducerIdQuota, StorageError};

use crate::budgeted::{Budgeted, log, produce};
use crate::common::{Batch, NOW};

const DAY_MS: i64 = 86_400_000;

#[test]
fn concurrent_floods_evict_neither_a_repeating_producer_nor_an_open_transaction() {
    let home = Budgeted::new(300, 100);
    let manager = home.start(NOW).unwrap();
    let steady = log(&manager, 9);
    for (id, sequence) in [(1, 0), (1, 1), (2, 0)] {
        produce(&steady, id, sequence, NOW).unwrap();
    }
    let open = Batch::transactional(1, 3, 0, 0);
    open.append(&steady).unwrap();
    std::thread::scope(|scope| {
        for partition in 0..4 {
            let log = log(&manager, partition);
            scope.spawn(move || {
                for id in 0..1000 {
                    produce(&log, id, 0, NOW).unwrap();
                    if id % 200 == 199 {
                        log.roll(NOW).unwrap();
                    }
                }
            });
        }
    });
    let quota = &manager.shared().producer_ids;
    assert_eq!((quota.used(), quota.evictions()), (300, 3703));
    assert!(produce(&steady, 1, 1, NOW).unwrap().duplicate && open.append(&steady).unwrap().duplicate);
    assert_eq!(steady.producer_count(), 2);
    assert!(!produce(&steady, 2, 1, NOW).unwrap().duplicate, "an evicted producer continues");
    for partition in 0..4 {
        let path = log(&manager, partition).dir().join("00000000000000000800.snapshot");
        weir_storage::producer_snapshot::parse(&std::fs::read(&path).unwrap(), &path).unwrap();
    }
}

#[test]
fn a_new_producer_outlives_half_a_table_of_successors_even_if_the_clock_goes_back() {
    for (earlier_batches, later_batches) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let home = Budgeted::new(100, 0);
        let manager = home.start(NOW).unwrap();
        let log = log(&manager, 0);
        for id in 0..400 {
            for sequence in 0..if id < 200 { earlier_batches } else { later_batches } {
                produce(&log, id, sequence, NOW - id).unwrap();
            }
            assert!(produce(&log, (id - 49).max(0), 0, NOW).unwrap().duplicate, "{id}");
        }
    }
}

#[test]
fn state_follows_the_available_memory_and_reclaim_respects_the_idle_time() {
    let home = Budgeted::new(100, 0);
    let manager = home.start(NOW).unwrap();
    let (log, quota) = (log(&manager, 0), &manager.shared().producer_ids);
    let other = home.producers.try_lease(home.producers.limit(), Holder::default()).unwrap();
    assert!(matches!(
        Batch::transactional(1, 99, 0, 0).append(&log),
        Err(StorageError::TooManyProducerIds { .. })
    ));
    (0..10).for_each(|id| {
        produce(&log, id, 0, NOW + id).unwrap();
    });
    assert_eq!(quota.used(), 1);
    drop(other);
    (10..50).for_each(|id| {
        produce(&log, id, 0, NOW + id).unwrap();
    });
    assert_eq!(quota.reclaim(1, 0, NOW + 50), ProducerIdQuota::ENTRY_BYTES);
    assert_eq!(quota.reclaim(u64::MAX, 21, NOW + 50), 20 * ProducerIdQuota::ENTRY_BYTES);
    assert_eq!(
        (home.producers.used(), quota.last_evicted_idle_ms()),
        (20 * ProducerIdQuota::ENTRY_BYTES, Some(21))
    );
    manager.tick(NOW + 2 * DAY_MS);
    assert_eq!(home.producers.used(), 0);
}

#[test]
fn recovery_keeps_the_newest_producers_of_all_logs() {
    for clean in [false, true] {
        let mut home = Budgeted::new(1000, 0);
        let manager = home.start(NOW).unwrap();
        for age in (0..900).rev() {
            produce(&log(&manager, age as i32 % 3), age, 0, NOW - age).unwrap();
        }
        if clean {
            manager.close(0, NOW).unwrap();
        }
        drop(manager);
        home.producers = Budgeted::new(30, 0).producers;
        let manager = home.start(NOW).unwrap();
        let mut kept: Vec<i64> = manager
            .logs()
            .iter()
            .flat_map(|log| log.active_producers(usize::MAX))
            .map(|producer| producer.producer_id)
            .collect();
        kept.sort_unstable();
        assert_eq!(kept, (0..30).collect::<Vec<_>>());
    }
}

#[test]
fn the_cap_refuses_but_expired_ids_do_not_count_even_after_a_crash() {
    let mut home = Budgeted::new(100, 0);
    home.config.max_producer_ids = 3;
    for days in [0..2, 2..4] {
        let manager = home.start(NOW + days.start * DAY_MS).unwrap();
        for day in days {
            let (log, now_ms) = (log(&manager, day as i32), NOW + day * DAY_MS);
            (0..3).for_each(|id| {
                produce(&log, id, 0, now_ms).unwrap();
            });
            assert!(matches!(
                produce(&log, 3, 0, now_ms),
                Err(StorageError::TooManyProducerIds { limit: 3, .. })
            ));
        }
    }
}
