//! A follower's log: appends of the leader's bytes, truncation, and the checkpoints around both.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use weir_storage::disk::{Disk, Op};
use weir_storage::faults::EIO;
use weir_storage::{
    Claim, Isolation, Log, LogConfig, LogManager, LogManagerConfig, Scrubber, StorageError, TopicPartition,
};

use crate::common::{Batch, Home, NOW, read_all};

/// Returns the bytes of `count` consecutive batches of two records each, starting at `offset`.
fn batches(offset: i64, count: i64, epoch: i32, value_bytes: usize) -> Vec<u8> {
    (0..count).flat_map(|n| Batch::new(2, value_bytes, NOW).stored(offset + 2 * n, epoch)).collect()
}

fn append(log: &Log, bytes: &[u8]) {
    assert_eq!(log.append_replicated(bytes, i32::MAX, NOW).unwrap().size_bytes, bytes.len());
}

fn epochs(log: &Log) -> Vec<(i32, i64)> {
    log.leader_epochs().entries().iter().map(|entry| (entry.epoch, entry.start_offset)).collect()
}

fn member(root: &Path, max_producer_ids: usize) -> (LogManager, Arc<Log>) {
    let config = LogManagerConfig { max_producer_ids, ..LogManagerConfig::default() };
    let manager = LogManager::lock(&Disk::new(), &[root.to_owned()], &config).unwrap();
    manager.enable_replication();
    let claim = |_: &TopicPartition| Claim::Open { config: Arc::default(), topic_id: None };
    manager.load(&claim, NOW, &|_, _| {}).unwrap();
    let log = manager.get_or_create(&TopicPartition::new("t", 0), None, None, Arc::default(), NOW).unwrap();
    (manager, log)
}

#[test]
fn a_follower_stores_the_same_files_however_the_bytes_are_divided() {
    let mut random = weir_testkit::rng();
    let (leader_home, follower_home) = (Home::small_segments(3000), Home::small_segments(3000));
    let (leader, follower) = (leader_home.open(false), follower_home.open(false));
    for n in 0..200 {
        let batch = match random.u64(..4) {
            0 => Batch::transactional(2, n, 0, 0),
            1 => Batch::marker(n - 1, 0, random.u64(..2) == 0, 0),
            _ => Batch::new(1 + random.usize(..3), random.usize(..200), NOW + n),
        };
        batch.append_at(&leader, NOW, n as i32 / 30).unwrap();
    }
    let bytes = read_all(&leader, 0).unwrap();
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let window = &rest[..rest.len().min(random.usize(..5000))];
        rest = &rest[follower.append_replicated(window, 6, NOW).unwrap().size_bytes..];
    }
    assert_eq!(follower.last_stable_offset(), leader.last_stable_offset());
    for log in [leader, follower] {
        log.close(NOW, true).unwrap();
    }
    assert_eq!(
        leader_home.dir().read_dir().unwrap().count(),
        follower_home.dir().read_dir().unwrap().count()
    );
    for entry in leader_home.dir().read_dir().unwrap().map(Result::unwrap) {
        let copy = std::fs::read(follower_home.dir().join(entry.file_name())).unwrap();
        assert!(std::fs::read(entry.path()).unwrap() == copy, "{:?}", entry.file_name());
    }
}

#[test]
fn many_small_batches_take_one_write() {
    let home = Home::default();
    let log = home.open(false);
    append(&log, &batches(0, 1, 0, 10));
    append(&log, &batches(2, 1, 0, 10));
    let before = home.faults.count(Op::Write);
    append(&log, &batches(4, 30, 0, 10));
    assert_eq!((home.faults.count(Op::Write) - before, log.log_end_offset().get()), (1, 64));
}

#[test]
fn appends_stop_at_a_wrong_crc_a_later_epoch_and_offsets_that_go_back() {
    let mut corrupt = batches(2, 1, 3, 10);
    *corrupt.last_mut().unwrap() ^= 1;
    let overflowing = batches(i64::MAX - 1, 1, 3, 10);
    for bad in [corrupt, batches(2, 1, 4, 10), batches(1, 1, 3, 10), overflowing, vec![0; 12]] {
        let home = Home::default();
        let (log, good) = (home.open(false), batches(0, 1, 3, 10));
        assert_eq!(
            log.append_replicated(&[&good[..], &bad].concat(), 3, NOW).unwrap().size_bytes,
            good.len()
        );
        let error = log.append_replicated(&bad, 3, NOW).unwrap_err();
        assert!(matches!(error, StorageError::InvalidBatch { .. } | StorageError::UnexpectedOffset { .. }));
        assert_eq!(read_all(&log, 0).unwrap(), good);
    }
}

#[test]
fn gaps_empty_batches_and_old_messages_are_kept_across_a_restart() {
    let root = tempfile::tempdir().unwrap();
    let (manager, log) = member(root.path(), 10);
    let mut empty = Batch::idempotent(3, 7, 0, 0);
    (empty.body, empty.header.record_count, empty.header.batch_length) = (Vec::new(), 0, 49);
    empty.renew_crc();
    let old = crate::legacy::message(4, 1);
    let bytes = [old, batches(10, 1, 0, 10), empty.stored(20, 0), batches(1 << 33, 1, 1, 10)].concat();
    append(&log, &bytes);
    manager.checkpoint().unwrap();
    drop((manager, log));
    let (_manager, log) = member(root.path(), 10);
    assert_eq!((log.log_end_offset().get(), log.size_bytes()), ((1 << 33) + 2, bytes.len() as u64));
    assert_eq!(log.read(12, 1, true, Isolation::LogEnd).unwrap().base_offset, 20);
    assert_eq!(log.active_producer(7).unwrap().last_sequence, 2);
}

#[test]
fn an_empty_log_takes_a_batch_that_begins_before_its_start() {
    let home = Home::default();
    let log = home.open(false);
    log.truncate_fully_and_start_at(11, NOW).unwrap();
    append(&log, &batches(10, 2, 0, 10));
    assert_eq!((log.log_start_offset().get(), log.log_end_offset().get()), (10, 14));
}

#[test]
fn producers_above_the_cap_are_evicted_and_no_batch_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let (_manager, log) = member(root.path(), 5);
    append(&log, &(0..50).flat_map(|id| Batch::idempotent(1, id, 0, 0).stored(id, 0)).collect::<Vec<_>>());
    assert_eq!((log.log_end_offset().get(), log.producer_count()), (50, 5));
}

#[test]
fn the_high_watermark_and_the_last_stable_offset_come_back_from_the_checkpoint() {
    let root = tempfile::tempdir().unwrap();
    let (manager, log) = member(root.path(), 10);
    let transaction =
        [Batch::transactional(2, 7, 0, 0).stored(2, 0), Batch::marker(7, 0, true, 0).stored(4, 0)];
    append(&log, &[batches(0, 1, 0, 10), transaction.concat()].concat());
    assert_eq!(log.high_watermark().get(), 0);
    log.advance_high_watermark(4);
    manager.checkpoint().unwrap();
    drop((manager, log));
    let (manager, log) = member(root.path(), 10);
    assert_eq!((log.last_stable_offset().get(), log.high_watermark().get()), (2, 4));
    drop((manager, log));
    std::fs::remove_file(root.path().join("replication-offset-checkpoint")).unwrap();
    assert_eq!(member(root.path(), 10).1.high_watermark().get(), 0);
}

#[test]
fn a_crash_after_a_truncation_trusts_no_checkpoint_from_before_it() {
    let root = tempfile::tempdir().unwrap();
    let (manager, log) = member(root.path(), 10);
    append(&log, &batches(0, 10, 1, 10));
    log.advance_high_watermark(20);
    log.flush(NOW).unwrap();
    manager.checkpoint().unwrap();
    assert_eq!(log.truncate_to(7, NOW).unwrap(), 6);
    append(&log, &batches(6, 10, 2, 10));
    drop((manager, log));
    let (_manager, log) = member(root.path(), 10);
    assert_eq!((log.recovery_point().get(), log.high_watermark().get()), (6, 6));
    assert_eq!(epochs(&log), [(1, 0), (2, 6)]);
}

#[test]
fn an_epoch_that_was_led_without_an_append_gives_way_to_older_batches() {
    let home = Home::default();
    let log = home.open(false);
    append(&log, &batches(0, 1, 3, 10));
    drop(log);
    std::fs::write(home.dir().join("leader-epoch-checkpoint"), "0\n2\n3 0\n5 2\n").unwrap();
    append(&home.open(false), &batches(2, 2, 4, 10));
    let log = home.open(false);
    assert_eq!(epochs(&log), [(3, 0), (4, 2)]);
    log.begin_leader_epoch(7).unwrap();
    assert_eq!((log.truncate_to(9, NOW).unwrap(), log.latest_epoch()), (6, Some(4)));
}

#[test]
fn recovery_drops_a_truncated_epoch_that_begins_in_a_gap() {
    let home = Home::new(LogConfig { compact: true, ..LogConfig::default() });
    let log = home.open(false);
    append(&log, &[batches(0, 2, 1, 10), batches(6, 2, 1, 10)].concat());
    let checkpoint = log.dir().join("leader-epoch-checkpoint");
    drop(log);
    std::fs::write(checkpoint, "0\n2\n1 0\n2 4\n").unwrap();
    assert_eq!(epochs(&home.open(false)), [(1, 0)]);
}

#[test]
fn a_truncation_that_fails_refuses_writes_until_it_is_finished() {
    for (op, suffix) in [(Op::Remove, ".log"), (Op::SetLength, ".log"), (Op::Rename, "checkpoint.tmp")] {
        let home = Home::small_segments(500);
        let log = home.open(false);
        append(&log, &[batches(0, 5, 1, 10), batches(10, 20, 2, 10)].concat());
        log.flush(NOW).unwrap();
        home.faults.fail(&[op], suffix, EIO, 0);
        assert!(log.truncate_to(5, NOW).is_err(), "{op:?}");
        assert!(log.settle_end(NOW).is_err() && log.is_end_unsettled(), "{op:?}");
        home.faults.lift();
        assert!(
            log.append_replicated(&batches(50, 1, 3, 10), 3, NOW).is_err() && log.close(NOW, true).is_err()
        );
        assert_eq!(log.truncate_to(5, NOW).unwrap(), 4);
        assert!(!log.is_end_unsettled());
        append(&log, &batches(4, 1, 3, 10));
        assert_eq!(read_all(&log, 0).unwrap(), [batches(0, 2, 1, 10), batches(4, 1, 3, 10)].concat());
    }
}

#[test]
fn lookups_flushes_and_the_scrub_beside_truncations_find_no_corruption() {
    let mut random = weir_testkit::rng();
    let home =
        Home::new(LogConfig { segment_bytes: 4000, index_interval_bytes: 100, ..LogConfig::default() });
    let (log, is_done) = (home.open(false), AtomicBool::new(false));
    let until_done =
        |step: &mut dyn FnMut(i64)| (0..).take_while(|_| !is_done.load(Ordering::Relaxed)).for_each(step);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            until_done(&mut |n| match log.read(n % 100, 1000, true, Isolation::LogEnd) {
                Ok(_) | Err(StorageError::OffsetOutOfRange { .. }) => {}
                Err(error) => panic!("{error}"),
            })
        });
        scope.spawn(|| until_done(&mut |_| assert!(log.flush(NOW).is_ok())));
        scope.spawn(|| {
            let mut scrubber = Scrubber::new();
            until_done(&mut |_| {
                assert_eq!(scrubber.step_over(std::slice::from_ref(&log.log), 300).unwrap().damaged, 0);
            })
        });
        let changes = scope.spawn(|| {
            for epoch in 0..100 {
                let end = log.truncate_to(random.i64(0..60), NOW).unwrap();
                assert!(log.recovery_point().get() <= end);
                append(&log, &batches(end, 20, epoch, random.usize(..100)));
            }
        });
        let outcome = changes.join();
        is_done.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
    assert_eq!((log.damages(), log.shared.counters.index_rebuilds.load(Ordering::Relaxed)), (vec![], 0));
}
