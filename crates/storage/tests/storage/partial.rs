//! A follower's batch that is written in parts is stored whole or not at all.

use weir_storage::disk::Op;
use weir_storage::faults::{EIO, ENOSPC};
use weir_storage::{Log, PartialBatch, StorageError};

use crate::common::{Batch, Home, NOW, read_all};

const PART_BYTES: usize = 40_000;

fn at(offset: i64, mut batch: Batch) -> Batch {
    (batch.header.base_offset, batch.header.partition_leader_epoch) = (offset, 0);
    batch
}

fn large(offset: i64) -> Batch {
    at(offset, Batch::new(1, 150_000, NOW))
}

fn append(batch: &Batch, log: &Log, part_bytes: usize) -> Result<(), StorageError> {
    let mut partial = log.begin_partial(&batch.header, 0, NOW)?;
    for part in batch.body.chunks(part_bytes) {
        assert!(log.write_part(&mut partial, part, NOW)?);
    }
    assert_eq!(log.finish_partial(partial, NOW)?.unwrap().size_bytes, batch.header.size_bytes());
    Ok(())
}

fn begin(batch: &Batch, log: &Log) -> PartialBatch {
    let mut partial = log.begin_partial(&batch.header, 0, NOW).unwrap();
    assert!(log.write_part(&mut partial, &batch.body[..PART_BYTES], NOW).unwrap());
    partial
}

fn file_bytes(home: &Home, log: &Log) -> u64 {
    log.segments().iter().map(|(base, _)| home.file(*base, ".log").metadata().unwrap().len()).sum()
}

#[test]
fn batches_are_stored_as_they_are_and_end_transactions_across_rolls() {
    let home = Home::small_segments(200_000);
    let log = home.open(false);
    let batches =
        [at(0, Batch::transactional(1, 7, 0, 0)), large(1), large(2), at(3, Batch::marker(7, 0, false, 0))];
    for (batch, part_bytes) in batches.iter().zip([3, PART_BYTES, PART_BYTES, 3]) {
        append(batch, &log, part_bytes).unwrap();
    }
    assert_eq!(log.segment_count(), 2);
    assert_eq!(log.active_producer(7).unwrap().current_txn_start_offset, -1);
    assert!(home.file(2, ".txnindex").exists());
    drop(log);
    let expected: Vec<_> = batches.iter().flat_map(|it| it.stored(it.header.base_offset, 0)).collect();
    assert!(read_all(&home.open(false), 0).unwrap() == expected);
}

#[test]
fn any_other_change_of_the_log_end_removes_the_parts_and_stops_the_batch() {
    let changes: [fn(&Home, &Log); 7] = [
        |_, log| log.begin_leader_epoch(1).unwrap(),
        |_, log| assert_eq!(Batch::new(1, 10, NOW).append(log).unwrap().first_offset, 1),
        |_, log| append(&large(1), log, PART_BYTES).unwrap(),
        |_, log| log.roll(NOW).unwrap(),
        |_, log| assert_eq!(log.truncate_to(0, NOW).unwrap(), 0),
        |_, log| log.truncate_fully_and_start_at(0, NOW).unwrap(),
        |home, log| {
            home.faults.fail(&[Op::Sync], ".log", EIO, 0);
            log.flush(NOW).unwrap_err();
            home.faults.lift();
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (home, batch) = (Home::default(), large(1));
        let log = home.open(false);
        append(&large(0), &log, PART_BYTES).unwrap();
        let mut partial = begin(&batch, &log);
        assert!(read_all(&log, 0).unwrap() == large(0).stored(0, 0));
        change(&home, &log);
        assert!(!log.write_part(&mut partial, &batch.body[PART_BYTES..], NOW).unwrap(), "{number}");
        assert_eq!(log.finish_partial(partial, NOW).unwrap(), None, "{number}");
        assert_eq!(file_bytes(&home, &log), log.size_bytes(), "{number}");
    }
}

#[test]
fn retention_truncates_the_parts_only_once_they_are_abandoned() {
    let home = Home::default();
    let log = home.open(false);
    let partial = begin(&large(0), &log);
    log.apply_retention(NOW + 3_600_000).unwrap();
    assert!(file_bytes(&home, &log) > PART_BYTES as u64);
    drop(partial);
    log.apply_retention(NOW).unwrap();
    assert_eq!(file_bytes(&home, &log), 0);
}

#[test]
fn the_log_continues_at_its_end_if_a_batch_after_a_gap_is_abandoned_in_a_new_segment() {
    let home = Home::small_segments(200_000);
    let log = home.open(false);
    append(&large(0), &log, PART_BYTES).unwrap();
    drop(begin(&large(100), &log));
    assert_eq!(large(0).append(&log).unwrap().first_offset, 1);
    drop(begin(&large(1 << 33), &log));
    assert_eq!(large(0).append(&log).unwrap().first_offset, 2);
    append(&large(1 << 33), &log, PART_BYTES).unwrap();
    assert_eq!(log.segments().iter().map(|it| it.0).collect::<Vec<_>>(), [0, 1, 2, 1 << 33]);
}

#[test]
fn an_invalid_batch_or_a_full_disk_leaves_nothing() {
    let faults: [fn(&Home, &mut Batch); 5] = [
        |_, batch| batch.body[100_000] ^= 1,
        |_, batch| batch.body.truncate(100_000),
        |_, batch| batch.body.push(0),
        |_, batch| batch.header.partition_leader_epoch = 1,
        |home, _| home.faults.fail(&[Op::Write], ".log", ENOSPC, 30),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let (home, mut batch) = (Home::default(), large(0));
        let log = home.open(false);
        fault(&home, &mut batch);
        let error = append(&batch, &log, PART_BYTES).unwrap_err();
        assert_eq!((error.is_disk_failure(), log.is_read_only()), (number == 4, number == 4));
        home.faults.lift();
        append(&large(0), &log, PART_BYTES).unwrap();
        assert!(std::fs::read(home.file(0, ".log")).unwrap() == large(0).stored(0, 0), "{number}");
    }
}

#[test]
fn a_crash_at_any_step_or_a_shutdown_leaves_the_whole_batch_or_nothing() {
    let batch = large(0);
    for step in 0.. {
        let home = Home::default();
        let log = home.open(false);
        home.faults.crash_at(step, 40);
        let expected = append(&batch, &log, PART_BYTES).map_or(Vec::new(), |()| batch.stored(0, 0));
        let crashed = home.faults.has_crashed();
        drop(log);
        home.faults.lift();
        assert!(read_all(&home.open(false), 0).unwrap() == expected, "step {step}");
        if !crashed {
            break;
        }
    }
    let home = Home::default();
    let log = home.open(false);
    let mut partial = begin(&batch, &log);
    log.close(NOW, true).unwrap();
    assert!(matches!(log.write_part(&mut partial, &[0], NOW), Err(StorageError::Closed { .. })));
    assert_eq!(file_bytes(&home, &log), 0);
}
