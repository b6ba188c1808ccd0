//! Producer state under a budget and under a cap: eviction, reclaim and recovery.

use weir_budget::Holder;
use weir_storage::{AppendInfo, Log, ProducerIdQuota, StorageError};

use crate::budgeted::{Budgeted, log, produce};
use crate::common::{Batch, NOW};

const DAY_MS: i64 = 86_400_000;

const RETRY_MS: i64 = ProducerIdQuota::RETRY_MS;

fn lacks_memory(result: &Result<AppendInfo, StorageError>) -> bool {
    matches!(result, Err(StorageError::TooManyProducerIds { limit: None, .. }))
}

#[test]
fn concurrent_floods_evict_no_producer_that_may_retry() {
    let home = Budgeted::new(300, 100);
    let manager = home.start(NOW).unwrap();
    let steady = log(&manager, 9);
    produce(&steady, 1, 0, NOW).unwrap();
    let open = Batch::transactional(1, 3, 0, 0);
    open.append(&steady).unwrap();
    std::thread::scope(|scope| {
        for partition in 0..4 {
            let log = log(&manager, partition);
            scope.spawn(move || {
                let results: Vec<_> = (0..1000).map(|id| produce(&log, id, 0, NOW + RETRY_MS - 1)).collect();
                assert!(
                    results.iter().all(|it| it.is_ok() || lacks_memory(it)) && lacks_memory(&results[999])
                );
            });
        }
    });
    let quota = &manager.shared().producer_ids;
    assert!((282..304).contains(&quota.used()) && quota.evictions() == 0, "{quota:?}");
    assert!(produce(&steady, 1, 0, NOW).unwrap().duplicate && open.append(&steady).unwrap().duplicate);
    assert!(!produce(&steady, 1, 1, NOW).unwrap().duplicate, "an existing producer goes on");

    for id in 1000..1281 {
        produce(&steady, id, 0, NOW + 2 * RETRY_MS).unwrap();
    }
    assert!(lacks_memory(&produce(&steady, 1281, 0, NOW + 2 * RETRY_MS)));
    assert!(open.append(&steady).unwrap().duplicate, "an open transaction stays");
    assert!(!produce(&steady, 1, 2, NOW + 3 * RETRY_MS).unwrap().duplicate, "an evicted producer continues");
}

#[test]
fn a_producer_reaches_further_partitions_while_new_ones_are_refused() {
    let home = Budgeted::new(160, 0);
    let manager = home.start(NOW).unwrap();
    assert_eq!((0..200).filter(|id| produce(&log(&manager, 0), *id, 0, NOW).is_ok()).count(), 150);
    assert_eq!((1..20).filter(|index| produce(&log(&manager, *index), 7, 0, NOW).is_ok()).count(), 10);
}

#[test]
fn the_retry_of_a_producer_that_had_to_be_dropped_is_refused() {
    let home = Budgeted::new(100, 0);
    let manager = home.start(NOW).unwrap();
    let (log, quota) = (log(&manager, 0), &manager.shared().producer_ids);
    produce(&log, 7, 0, NOW).unwrap();
    assert_eq!(quota.reclaim(u64::MAX, 0, NOW), ProducerIdQuota::ENTRY_BYTES);
    assert!(lacks_memory(&produce(&log, 7, 0, NOW)));
    produce(&log, 8, 0, NOW).expect("a newer producer");
    produce(&log, 6, 0, NOW + 1).expect("a newer batch");
    produce(&log, 7, 1, NOW + RETRY_MS).expect("a batch after the time for retries");
}

#[test]
fn a_recovered_producer_with_old_timestamps_is_not_stored_twice() {
    let home = Budgeted::new(100, 0);
    let manager = home.start(NOW).unwrap();
    let replayed = Batch::idempotent(1, 7, 0, 0);
    let restart_ms = NOW + DAY_MS / 2;
    let append = |log: &Log| replayed.append_at(log, restart_ms, 0);
    append(&log(&manager, 0)).unwrap();
    drop(manager);
    let manager = home.start(restart_ms).unwrap();
    let log = log(&manager, 0);
    assert_eq!(manager.shared().producer_ids.reclaim(u64::MAX, RETRY_MS, restart_ms), 0);
    assert_eq!((100..300).filter(|id| produce(&log, *id, 0, restart_ms).is_ok()).count(), 94);
    assert!(lacks_memory(&append(&log)));

    let bounds = manager.shared().producer_ids.forgotten(restart_ms).unwrap();
    produce(&log, 100, 1, restart_ms).unwrap();
    manager.close(0, restart_ms).unwrap();
    drop((log, manager));
    let manager = home.start(restart_ms).unwrap();
    manager.shared().producer_ids.restore_forgotten(bounds, restart_ms);
    assert!(lacks_memory(&append(&crate::budgeted::log(&manager, 0))), "after another restart");
}

#[test]
fn state_follows_the_available_memory_and_reclaim_respects_the_idle_time() {
    let home = Budgeted::new(100, 0);
    let manager = home.start(NOW).unwrap();
    let (log, quota) = (log(&manager, 0), &manager.shared().producer_ids);
    let other = home.producers.try_lease(home.producers.limit(), Holder::default()).unwrap();
    assert!(lacks_memory(&Batch::transactional(1, 99, 0, 0).append(&log)));
    assert!(lacks_memory(&produce(&log, 0, 0, NOW)));
    drop(other);
    (9..50).for_each(|id| {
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
                Err(StorageError::TooManyProducerIds { limit: Some(3), .. })
            ));
        }
    }
}
