//! Tests of the remote log metadata: its records, its partitioner and the table of remote segments.

use weir_budget::{Budget, Holder};
use weir_storage::leader_epoch::EpochEntry;

use super::record::{Change, RecordError, decode, encode};
use super::*;

fn chain(pairs: &[(i32, i64)]) -> Vec<EpochEntry> {
    pairs.iter().map(|&(epoch, start_offset)| EpochEntry { epoch, start_offset }).collect()
}

fn table_on(budget: &Budget) -> SegmentTable {
    SegmentTable::new(budget.try_lease(0, Holder::new("test", 0)).unwrap())
}

fn table() -> SegmentTable {
    table_on(&Budget::root("test", 1 << 30))
}

/// A segment of 10 bytes whose largest timestamp equals its last offset.
fn segment(id: u64, offsets: RangeInclusive<i64>) -> RemoteSegment {
    RemoteSegment::new(Uuid::from_halves(0, id), offsets.clone(), *offsets.end(), 10, true)
}

fn finish(table: &mut SegmentTable, id: u64, offsets: RangeInclusive<i64>, epochs: &[(i32, i64)]) {
    table.add(segment(id, offsets), &chain(epochs)).unwrap();
    assert!(table.advance(Uuid::from_halves(0, id), SegmentState::CopyFinished));
}

#[test]
fn the_partitioner_agrees_with_kafka() {
    for (id, partition, expected) in [
        ("UyOmXdhNQm-dAlMjFnnRfA", 0, 0),
        ("UyOmXdhNQm-dAlMjFnnRfA", 1, 13),
        ("qp1SzJRYTNacB4UvJH-uSQ", 0, 33),
    ] {
        assert_eq!(
            metadata_partition(&PartitionId::new("t".into(), id.parse().unwrap(), partition), 50),
            expected
        );
    }
}

#[test]
fn records_read_back_and_no_mutation_of_them_panics() {
    let partition = PartitionId::new("t".into(), Uuid([7; 16]), 2);
    let added = Change::Added(segment(1, 5..=9), chain(&[(1, 5), (4, 7)]));
    let mut random = weir_testkit::rng();
    for (kind, change) in [(0, added), (1, Change::Moved(Uuid([3; 16]), SegmentState::DeleteStarted))] {
        let bytes = encode(&partition, &change, 1, 99).unwrap();
        assert_eq!(bytes[..3], [1, kind, 0]);
        let record = decode(&bytes).unwrap().unwrap();
        assert_eq!(
            (&record.partition, record.change, record.has_custom_metadata),
            (&partition, change, false)
        );
        for _ in 0..5000 {
            let mut mutated = bytes.clone();
            mutated[random.usize(..bytes.len())] = random.u8(..);
            crate::fuzz::fuzz_metadata_record(&mutated);
            crate::fuzz::fuzz_metadata_record(&mutated[..random.usize(..bytes.len())]);
        }
    }
}

#[test]
fn foreign_bytes_are_skipped_and_unusable_records_are_errors() {
    assert!(decode(b"hello").unwrap().is_none());
    assert!(matches!(decode(&[1, 0, 9]), Err(RecordError::Unsupported(0, 9))));
    let escaping = PartitionId::new("../t".into(), Uuid([7; 16]), 0);
    let bytes = encode(&escaping, &Change::Added(segment(1, 0..=0), Vec::new()), 1, 0).unwrap();
    assert!(matches!(decode(&bytes), Err(RecordError::Impossible(_))));
}

#[test]
fn only_a_finished_segment_is_read_and_illegal_transitions_are_dropped() {
    let (mut table, id) = (table(), Uuid::from_halves(0, 1));
    table.add(segment(1, 0..=9), &[]).unwrap();
    assert_eq!(table.unfinished_copy(&segment(2, 0..=9), &[]).map(|it| it.id), Some(id));
    assert_eq!(table.unfinished_copy(&segment(2, 0..=8), &[]), None);
    for (state, is_legal, is_read) in [
        (SegmentState::DeleteFinished, false, false),
        (SegmentState::CopyFinished, true, true),
        (SegmentState::CopyStarted, false, true),
        (SegmentState::DeleteStarted, true, false),
        (SegmentState::CopyFinished, false, false),
        (SegmentState::DeleteFinished, true, false),
    ] {
        assert_eq!(
            (table.advance(id, state), table.find(5, &[]).is_some()),
            (is_legal, is_read),
            "{state:?}"
        );
    }
    assert!(table.is_empty());
}

#[test]
fn a_segment_of_a_deposed_leader_serves_only_the_shared_history() {
    let mut table = table();
    finish(&mut table, 1, 0..=99, &[(0, 0)]);
    finish(&mut table, 2, 60..=149, &[(0, 60), (2, 70)]);
    finish(&mut table, 3, 100..=199, &[(0, 100)]);
    let log = chain(&[(0, 0), (2, 70)]);
    let found = |offset| table.find(offset, &log).map(|it| (it.segment.id.0[15], it.end));
    assert_eq!(
        [found(0), found(69), found(120), found(150)],
        [Some((1, 70)), Some((2, 150)), Some((2, 150)), None]
    );
    assert_eq!(table.copied_end(0, &log), 150);
    assert_eq!(table.epochs_below(150, 2), log);
}

#[test]
fn retention_goes_oldest_first_by_time_or_by_whole_segments_of_excess() {
    let mut table = table();
    for index in 0..5 {
        finish(&mut table, index as u64, index * 10..=index * 10 + 9, &[(0, index * 10)]);
    }
    let start = |expired_ms, limit_bytes| table.retained_start(0, &[], expired_ms, limit_bytes, 5);
    assert_eq!([start(None, None), start(Some(18), None), start(Some(19), None)], [0, 10, 20]);
    assert_eq!([start(None, Some(46)), start(None, Some(45)), start(None, Some(0))], [0, 10, 50]);
}

#[test]
fn lookups_agree_with_a_linear_search_among_random_overlaps() {
    for seed in weir_testkit::seeds(200) {
        let mut random = fastrand::Rng::with_seed(seed);
        let log = chain(&[(0, 0), (2, random.i64(1..50)), (4, random.i64(50..100))]);
        let (mut table, mut all) = (table(), Vec::new());
        for id in 0..12 {
            let start = random.i64(0..100);
            let (end, epoch, change) =
                (start + random.i64(0..30), random.i32(0..3) * 2, start + random.i64(1..30));
            finish(&mut table, id, start..=end, &[(epoch, start), (epoch + 2, change)]);
            all.push((start, end, epoch, change));
        }
        let serves = |&(start, end, epoch, change): &(i64, i64, i32, i64), offset: i64| {
            let ours = log.iter().rfind(|entry| entry.start_offset <= offset).unwrap().epoch;
            (start..=end).contains(&offset) && ours == epoch + 2 * i32::from(offset >= change)
        };
        for offset in 0..140 {
            let found = table.find(offset, &log);
            assert_eq!(
                found.is_some(),
                all.iter().any(|it| serves(it, offset)),
                "seed {seed}, offset {offset}"
            );
            if let Some(found) = found {
                let it = &all[usize::from(found.segment.id.0[15])];
                assert!(
                    (offset..found.end).all(|at| serves(it, at)) && !serves(it, found.end),
                    "seed {seed}"
                );
            }
        }
    }
}

#[test]
fn memory_is_leased_refused_at_the_limit_and_given_back() {
    assert_eq!(size_of::<RemoteSegment>(), 64);
    let budget = Budget::root("test", 14 << 20);
    let mut table = table_on(&budget);
    let fitted = (0..).take_while(|id| table.add(segment(*id as u64, *id..=*id), &[]).is_ok()).count();
    assert!((100_000..200_000).contains(&fitted) && budget.used() >= fitted as u64 * 64, "{fitted}");
    for id in 0..fitted as u64 {
        table.remove(Uuid::from_halves(0, id));
    }
    assert_eq!(budget.used(), 1024);
}

#[test]
fn custom_metadata_survives_a_second_replay_and_is_charged() {
    let budget = weir_budget::Budget::root("test", 4096);
    let mut table = SegmentTable::with_annotations(budget.empty_lease(Default::default()));
    let partition = PartitionId::new("t".into(), Uuid([1; 16]), 0);
    let segment = RemoteSegment::new(Uuid([2; 16]), 0..=9, 5, 100, true);
    let annotation = |bytes: usize| Annotation::new(3, 77, Some(vec![9; bytes].into()));
    let stored = |change, bytes| {
        record::decode(&record::encode_annotated(&partition, &change, annotation(bytes)).unwrap())
            .unwrap()
            .unwrap()
    };
    let added = || stored(record::Change::Added(segment, Vec::new()), 0);
    let moved = |state, bytes| stored(record::Change::Moved(segment.id, state), bytes);
    table.apply(added()).unwrap();
    let before = budget.used();
    assert!(table.apply(moved(SegmentState::CopyFinished, 4096)).is_err());
    assert!(!table.get(0, segment.id).unwrap().is_finished());
    for record in [moved(SegmentState::CopyFinished, 128), added(), moved(SegmentState::DeleteStarted, 0)] {
        assert!(table.apply(record).unwrap());
        assert_eq!(table.describe(&partition, &segment).annotation, annotation(128));
        assert_eq!(budget.used(), before + 128);
    }
    table.apply(moved(SegmentState::DeleteFinished, 0)).unwrap();
    assert!(table.annotation(segment.id).is_none() && budget.used() < before);
}
