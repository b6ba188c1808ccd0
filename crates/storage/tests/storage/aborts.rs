//! Tests of logs with many aborted transactions, and of logs that have lost a transaction index.

use weir_storage::Log;
use weir_storage::disk::Op;

use crate::common::{Batch, Home, bytes_of, headers};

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
        let read = log.read_committed(offset, 1 << 20, true, 300).unwrap();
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
