//! Tests of logs with many aborted transactions, and of logs that have lost a transaction index.

use weir_storage::disk::Op;
use weir_storage::{Isolation, Log};

use crate::common::{Batch, Home, NOW, bytes_of, headers};

/// Appends `count` transactions of producer 1, each with one record, and aborts them.
fn abort(log: &Log, count: i32) {
    let marker = Batch::marker(1, 0, false, 0);
    let first = log.active_producer(1).map_or(0, |it| it.last_sequence + 1);
    for sequence in first..first + count {
        Batch::transactional(1, 1, 0, sequence).append(log).unwrap();
        marker.append(log).unwrap();
    }
}

#[test]
fn a_read_with_too_many_aborts_ends_where_its_list_does() {
    let home = Home::default();
    let log = home.open(false);
    // This transaction overlaps all others, and comes last in the index.
    Batch::transactional(1, 2, 0, 0).append(&log).unwrap();
    abort(&log, 1000);
    Batch::marker(2, 0, false, 0).append(&log).unwrap();
    let (mut offset, mut reads) = (0, 0);
    while offset < log.log_end_offset().get() {
        let read = log
            .read_checked(
                offset,
                (1 << 20, true),
                (weir_storage::Isolation::Committed, 300),
                &crate::common::NoResources,
            )
            .unwrap();
        let range = read.range.unwrap();
        assert_eq!(range.position + u64::from(range.length + read.withheld_bytes), log.size_bytes());
        let end = headers(&bytes_of(&range)).last().unwrap().next_offset();
        assert_eq!(read.aborted, log.aborted_transactions(offset, end).unwrap());
        assert!(read.aborted.len() <= 301 && read.aborted.last().unwrap().producer_id == 2);
        (offset, reads) = (end, reads + 1);
    }
    assert_eq!(reads, 4);
}

#[test]
fn a_lookup_reads_neither_the_start_of_its_index_nor_later_segments() {
    let home = Home::default();
    let log = home.open(false);
    abort(&log, 5000);
    for _ in 0..50 {
        log.roll(0).unwrap();
        Batch::new(1, 1, 0).append(&log).unwrap();
    }
    let calls = || home.faults.count(Op::OpenRead) + home.faults.count(Op::Read);
    for (from, expected) in [(9998, 1), (10_000, 0)] {
        let before = calls();
        assert_eq!(log.aborted_transactions(from, 10_001).unwrap().len(), expected);
        assert!(calls() - before < 12, "{} calls", calls() - before);
    }
}

#[test]
fn a_lost_index_is_rebuilt_before_any_of_its_aborted_batches_is_read() {
    for (kept_entries, is_lost_while_open) in
        [(None, false), (Some(0), false), (Some(1), false), (None, true), (Some(1), true)]
    {
        let home = Home::default();
        let mut log = home.open(false);
        Batch::transactional(1, 2, 0, 0).append(&log).unwrap();
        // The marker is in a later segment, and further away than a check reads in any case.
        for _ in 0..3 {
            Batch::new(1, 600_000, NOW).append(&log).unwrap();
        }
        log.roll(NOW).unwrap();
        abort(&log, 1);
        Batch::marker(2, 0, false, 0).append(&log).unwrap();
        let (path, good) = (home.file(4, ".txnindex"), std::fs::read(home.file(4, ".txnindex")).unwrap());
        let lose = || {
            kept_entries
                .map_or_else(|| std::fs::remove_file(&path), |n| std::fs::write(&path, &good[..34 * n]))
        };
        if !is_lost_while_open {
            log.close(NOW, true).unwrap();
            drop(log);
            lose().unwrap();
            log = home.open(true);
        } else {
            lose().unwrap();
        }
        let aborted = log.read(0, 1, true, Isolation::Committed).unwrap().aborted;
        assert_eq!(Vec::from_iter(aborted.iter().map(|it| (it.producer_id, it.last_offset))), [(2, 6)]);
        assert_eq!(std::fs::read(&path).unwrap(), good);
    }
}

#[test]
fn the_first_read_after_startup_checks_only_its_surroundings_and_only_once() {
    let (home, batch) = (Home::default(), Batch::new(1, 100_000, NOW));
    let log = home.open(false);
    for _ in 0..100 {
        batch.append(&log).unwrap();
    }
    log.close(NOW, true).unwrap();
    drop(log);
    let log = home.open(true);
    let reads_of = |isolation| {
        let before = home.faults.count(Op::Read);
        log.read(20, 1, true, isolation).unwrap();
        home.faults.count(Op::Read) - before
    };
    let [plain, first, second] =
        [Isolation::HighWatermark, Isolation::Committed, Isolation::Committed].map(reads_of);
    assert!((plain + 10..plain + 40).contains(&first) && second < plain + 10, "{plain}, {first}, {second}");
}

#[test]
fn recovery_reports_an_open_transaction_whose_abort_marker_is_lost() {
    let home = Home::default();
    let log = home.open(false);
    for producer_id in [1, 2] {
        Batch::transactional(1, producer_id, 0, 0).append(&log).unwrap();
    }
    let synced = std::fs::read(home.file(0, ".log")).unwrap();
    Batch::marker(2, 0, false, 0).append(&log).unwrap();
    drop(log);
    home.write_segment(0, &synced);
    let log = home.open(false);
    assert_eq!([0, 1].map(|first_offset| log.has_lost_abort_marker(first_offset)), [false, true]);
}

#[test]
fn a_corrupt_commit_marker_does_not_make_its_transaction_part_of_a_later_abort() {
    // The marker's magic byte, which hides the batch, and its type.
    for (position, value) in [(16, 9), (69, 0)] {
        let home = Home::small_segments(1 << 20);
        let log = home.open(false);
        Batch::transactional(1, 1, 0, 0).append(&log).unwrap();
        let marker_position = log.size_bytes() as usize;
        Batch::marker(1, 0, true, 0).append(&log).unwrap();
        for _ in 0..3 {
            Batch::new(1, 300, NOW).append(&log).unwrap();
        }
        abort(&log, 1);
        log.roll(NOW).and_then(|()| log.close(NOW, true)).unwrap();
        drop(log);
        let [mut bytes, index] = [".log", ".txnindex"].map(|it| std::fs::read(home.file(0, it)).unwrap());
        assert_ne!(std::mem::replace(&mut bytes[marker_position + position], value), value);
        home.write_segment(0, &bytes);
        let log = home.open(true);
        assert_eq!(log.aborted_transactions(0, 1).unwrap(), []);
        weir_storage::Scrubber::new().step_over(std::slice::from_ref(&log.log), u64::MAX).unwrap();
        assert_eq!(std::fs::read(home.file(0, ".txnindex")).unwrap(), index);
    }
}

#[test]
fn reads_after_startup_share_the_walk_to_a_distant_marker() {
    let (home, batch) = (Home::default(), Batch::new(1, 1 << 20, NOW));
    let log = home.open(false);
    Batch::transactional(1, 1, 0, 0).append(&log).unwrap();
    for _ in 0..20 {
        batch.append(&log).unwrap();
    }
    Batch::marker(1, 0, false, 0).append(&log).unwrap();
    log.close(NOW, true).unwrap();
    drop(log);
    let log = home.open(true);
    let [first, second] = [(); 2].map(|()| log.read(0, 1, true, Isolation::Committed).unwrap());
    assert!(first.range.is_none() && first.withheld_bytes > 0);
    assert!(second.range.is_some() && second.aborted.len() == 1);
}

#[test]
fn a_truncation_after_the_last_abort_keeps_an_index_that_nobody_has_read() {
    let home = Home::default();
    let log = home.open(false);
    abort(&log, 1);
    Batch::new(1, 1, NOW).append(&log).unwrap();
    drop(log);
    let log = home.open(false);
    log.truncate_to(2, NOW).unwrap();
    assert_eq!(log.aborted_transactions(0, 2).unwrap().len(), 1);
}
