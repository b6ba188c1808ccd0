//! What an observer applies, truncates and keeps.

use std::io::IoSlice;
use std::path::Path;

use weir_budget::Budget;
use weir_protocol::messages::{
    AbortTransactionRecord, BeginTransactionRecord, EndTransactionRecord, RemoveTopicRecord,
    SnapshotHeaderRecord, TopicRecord, VotersRecord, VotersRecordVoter,
};
use weir_protocol::records::{BatchBuilder, BatchHeader, Codec, ControlRecordType, HEADER_SIZE_BYTES};
use weir_storage::{FileHandles, LogConfig, ProducerIdQuota};

use super::*;

fn charge(image_bytes: u64) -> ImageCharge {
    ImageCharge::new(&Budget::root("metadata", image_bytes), &Budget::root("controller", 8 << 20), |_| false)
}

fn open(dir: &Path) -> (ObservedLog, ImageCharge) {
    let disk = Disk::new();
    let shared = LogShared::new(FileHandles::new(disk.clone(), 16), ProducerIdQuota::new(16));
    let config = Arc::new(LogConfig { retention_bytes: -1, retention_ms: -1, ..LogConfig::default() });
    let options = OpenOptions { node_id: 1, config, clean: false, now_ms: 1 };
    let (log_dir, mut charge) = (Arc::new(LogDir::lock(&disk, dir).unwrap()), charge(8 << 20));
    (ObservedLog::open(Arc::new(shared), log_dir, &options, false, &mut charge).unwrap(), charge)
}

fn id(number: u64) -> Uuid {
    Uuid::from_halves(1, number)
}

fn topic(number: u64) -> MetadataRecord {
    TopicRecord { name: format!("t{number}"), topic_id: id(number), ..Default::default() }.into()
}

fn append(log: &ObservedLog, epoch: i32, record: MetadataRecord) {
    let mut batch = BatchBuilder::new(Codec::None).base_offset(log.end().0).partition_leader_epoch(epoch);
    batch.append(1, None, Some(&record.at_level(21).to_bytes().unwrap()), &[]).unwrap();
    let bytes = batch.build().unwrap();
    let (head, body) = bytes.split_first_chunk::<HEADER_SIZE_BYTES>().unwrap();
    log.log().append_as_is(&BatchHeader::parse(head).unwrap(), &[IoSlice::new(body)], 1).unwrap();
}

fn names(log: &ObservedLog) -> Vec<&str> {
    log.image().topics().iter().map(|topic| topic.name()).collect()
}

#[test]
fn only_committed_records_are_applied_and_only_uncommitted_ones_are_truncated() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, mut charge) = open(dir.path());
    for (number, epoch) in [1, 1, 1, 3].into_iter().enumerate() {
        append(&log, epoch, topic(number as u64));
    }
    log.apply(2, &mut charge, |_, _| {}).unwrap();
    assert_eq!((names(&log), log.end()), (vec!["t0", "t1"], (4, 3)));
    // The quorum leader reports a divergence at epoch 2, which the observer's log does not contain.
    log.truncate(2, 9, 1).unwrap();
    assert_eq!(log.end(), (3, 1));
    log.truncate(1, 2, 1).unwrap();
    append(&log, 2, topic(7));
    log.apply(3, &mut charge, |_, _| {}).unwrap();
    assert_eq!(names(&log), ["t0", "t1", "t7"]);
    assert!(matches!(log.truncate(1, 1, 1), Err(MetadataLogError::Diverged { offset: 1, committed: 3, .. })));
    drop(log);
    let (log, _) = open(dir.path());
    assert_eq!((names(&log), log.end()), (vec![], (3, 2)));
}

#[test]
fn a_metadata_transaction_is_visible_at_its_end_and_in_no_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, mut charge) = open(dir.path());
    let begin = || BeginTransactionRecord::default().into();
    let (abort, end) = (AbortTransactionRecord::default().into(), EndTransactionRecord::default().into());
    for record in [begin(), topic(1), abort, begin(), topic(2), end] {
        append(&log, 1, record);
    }
    for high_watermark in [2, 5] {
        log.apply(high_watermark, &mut charge, |_, _| {}).unwrap();
        assert_eq!((names(&log), log.bytes_since_snapshot()), (vec![], 0));
    }
    append(&log, 1, RemoveTopicRecord { topic_id: id(2), ..Default::default() }.into());
    log.apply(6, &mut charge, |_, _| unreachable!()).unwrap();
    assert_eq!(names(&log), ["t2"]);
    let mut removed = Vec::new();
    log.apply(7, &mut charge, |offset, id| removed.push((offset, id))).unwrap();
    assert_eq!(removed, [(6, id(2))]);
}

#[test]
fn snapshots_bound_the_directory_and_replace_the_image_of_another_observer() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut log, mut charge) = open(dir.path());
    for number in 0..9 {
        append(&log, 2, topic(number));
        log.apply(log.end().0, &mut charge, |_, _| {}).unwrap();
        log.snapshot(&mut charge, 1).unwrap();
    }
    let files = snapshot::list(&Disk::new(), &log.dir).unwrap();
    assert_eq!(files.iter().map(|it| it.end_offset).collect::<Vec<_>>(), [8, 9]);
    assert_eq!(log.log().segment_count(), 2);

    let (mut other, mut charge) = open(other_dir.path());
    append(&other, 1, topic(77));
    other.apply(1, &mut charge, |_, _| {}).unwrap();
    other
        .download(SnapshotId { end_offset: 9, epoch: 2 }, |out| {
            out.write_all(&std::fs::read(&files[1].path)?)
        })
        .unwrap();
    other.install(SnapshotId { end_offset: 9, epoch: 2 }, &mut charge, 1).unwrap();
    assert_eq!((names(&other), other.end()), (names(&log), (9, 2)));

    drop(log);
    std::fs::write(&files[1].path, b"corrupt").unwrap();
    let (mut log, mut charge) = open(dir.path());
    log.apply(9, &mut charge, |_, _| {}).unwrap();
    assert_eq!(names(&log), names(&other));
}

#[test]
fn an_image_beyond_its_budget_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    (0..1000).for_each(|number| append(&log, 1, topic(number)));
    let error = log.apply(1000, &mut charge(1 << 20), |_, _| {}).unwrap_err().to_string();
    assert!(error.contains("memory.budget.bytes") && (100..1000).contains(&names(&log).len()), "{error}");
}

#[test]
fn a_standalone_server_and_a_member_refuse_each_others_log() {
    let dir = tempfile::tempdir().unwrap();
    super::super::tests::open(dir.path()).unwrap().lead(1, None, 1).unwrap();
    let refused = ObservedLog::check_is_observers(&LogDir::lock(&Disk::new(), dir.path()).unwrap(), 1);
    assert!(matches!(refused, Err(MetadataLogError::OwnQuorum { .. })));

    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).0.store_leader(101, 3, &[]).unwrap();
    assert!(matches!(super::super::tests::open(dir.path()), Err(MetadataLogError::SharedQuorum(_))));
}

#[test]
fn the_image_borrows_from_the_controllers_budget_while_its_own_is_exhausted() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    let (state, transient) = (Budget::root("metadata", 8 << 20), Budget::root("controller", 8 << 20));
    let mut charge = ImageCharge::new(&state, &transient, |_| false);
    let others = state.try_lease(state.limit(), Default::default()).unwrap();
    (0..1000).for_each(|number| append(&log, 1, topic(number)));
    log.apply(1000, &mut charge, |_, _| {}).unwrap();
    assert!(transient.used() > 1 << 20);
    drop(others);
    charge.release_buffers();
    log.settle(&mut charge);
    assert!(state.used() > 1 << 20 && transient.used() == 0);
}

#[test]
fn a_copy_stays_a_copy_when_a_controller_has_the_brokers_id() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).0.store_leader(1, 3, &[]).unwrap();
    ObservedLog::check_is_observers(&LogDir::lock(&Disk::new(), dir.path()).unwrap(), 1).unwrap();
    assert!(matches!(super::super::tests::open(dir.path()), Err(MetadataLogError::SharedQuorum(_))));
}

/// Whether startup and the plan refuse `dir` to the broker `node_id`.
fn is_refused(dir: &Path, node_id: i32) -> [bool; 2] {
    let startup = ObservedLog::check_is_observers(&LogDir::lock(&Disk::new(), dir).unwrap(), node_id).err();
    [startup, super::super::inspect(dir, node_id).unwrap().cannot_observe]
        .map(|error| matches!(error, Some(MetadataLogError::OwnQuorum { .. })))
}

#[test]
fn the_log_of_a_static_voter_that_does_not_lead_is_not_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    let log_dir = open(dir.path()).0.dir.clone();
    for (leader_id, is_observer) in [(2, false), (-1, false), (2, true)] {
        state::write(&Disk::new(), &log_dir, (leader_id, 3), &[1, 2, 3], 0, is_observer).unwrap();
        assert_eq!(is_refused(dir.path(), 1), [!is_observer; 2]);
        assert_eq!(is_refused(dir.path(), 4), [false; 2]);
    }
}

#[test]
fn the_log_of_a_dynamic_voter_that_no_snapshot_names_is_not_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path());
    let voters = [1, 2].map(|voter_id| VotersRecordVoter { voter_id, ..Default::default() }).to_vec();
    let (mut value, mut batch) = (Vec::new(), BatchBuilder::new(Codec::None).partition_leader_epoch(1));
    VotersRecord { voters, ..Default::default() }.encode(&mut value, 0).unwrap();
    batch.append_control(1, ControlRecordType::KRaftVoters, &value).unwrap();
    std::fs::write(log.dir.join(format!("{:020}.log", 0)), batch.build().unwrap()).unwrap();
    state::write(&Disk::new(), &log.dir, (2, 3), &[], 1, false).unwrap();
    drop(log);
    assert_eq!(is_refused(dir.path(), 1), [true; 2]);
    assert_eq!(is_refused(dir.path(), 4), [false; 2]);
}

/// A copy of the metadata log with one record after a snapshot at offset 3. The snapshot lacks weir's version stamp, and has
/// a topic `t9` in place of `t2`.
fn doubtful_copy() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, mut charge) = open(dir.path());
    [0, 1, 9].into_iter().for_each(|number| append(&log, 1, topic(number)));
    log.apply(3, &mut charge, |_, _| {}).unwrap();
    log.snapshot(&mut charge, 1).unwrap();
    append(&log, 1, removal(0));
    let path = snapshot::path_of(&log.dir, 3, 1);
    let stamped = std::fs::read(&path).unwrap();
    let header_bytes = BatchHeader::parse(stamped.first_chunk().unwrap()).unwrap().size_bytes();
    let (mut value, mut header) = (Vec::new(), BatchBuilder::new(Codec::None).partition_leader_epoch(1));
    SnapshotHeaderRecord::default().encode(&mut value, 0).unwrap();
    header.append_control(1, ControlRecordType::SnapshotHeader, &value).unwrap();
    std::fs::write(&path, [&header.build().unwrap()[..], &stamped[header_bytes..]].concat()).unwrap();
    dir
}

fn removal(number: u64) -> MetadataRecord {
    RemoveTopicRecord { topic_id: id(number), ..Default::default() }.into()
}

/// Applies the log up to `high_watermark`, as the metadata observer does after a fetch. Returns whether it has caught up,
/// and how many deletions were reported.
fn follow(log: &mut ObservedLog, charge: &mut ImageCharge, high_watermark: i64) -> (bool, usize) {
    let mut removed = 0;
    log.apply(high_watermark, charge, |_, _| removed += 1).unwrap();
    (log.catch_up(high_watermark, charge, 1).unwrap(), removed)
}

#[test]
fn a_snapshot_without_the_stamp_is_replaced_by_the_controllers_records_also_after_a_crash() {
    let dir = doubtful_copy();
    for is_interrupted in [true, false] {
        let (mut log, mut charge) = open(dir.path());
        assert_eq!(names(&log), ["t0", "t1", "t9"]);
        if !is_interrupted {
            append(&log, 1, removal(0));
        }
        assert_eq!(follow(&mut log, &mut charge, 5), (false, 1));
        assert_eq!(log.bytes_since_snapshot(), 0, "a wrong image must not get the stamp");
        assert_eq!((follow(&mut log, &mut charge, 4), log.end()), ((false, 0), (0, 0)));
        append(&log, 1, topic(0));
        assert_eq!(follow(&mut log, &mut charge, 4), (false, 0));
        if !is_interrupted {
            [topic(1), topic(2), removal(0)].into_iter().for_each(|record| append(&log, 1, record));
            assert_eq!(follow(&mut log, &mut charge, 4), (true, 0));
        }
    }
    let (mut log, mut charge) = open(dir.path());
    assert_eq!((follow(&mut log, &mut charge, 4), names(&log)), ((true, 0), vec!["t1", "t2"]));
    assert_eq!(snapshot::list(&Disk::new(), &log.dir).unwrap().len(), 1);
}

#[test]
fn controllers_that_have_lost_metadata_are_noticed_before_and_during_the_repair() {
    let dir = doubtful_copy();
    let (mut log, mut charge) = open(dir.path());
    assert!(matches!(log.truncate(1, 2, 1), Err(MetadataLogError::Diverged { committed: 3, .. })));
    follow(&mut log, &mut charge, 4);
    append(&log, 1, topic(0));
    log.apply(1, &mut charge, |_, _| {}).unwrap();
    assert!(matches!(log.catch_up(1, &mut charge, 1), Err(MetadataLogError::Diverged { committed: 4, .. })));
}

#[test]
fn a_snapshot_from_the_controller_ends_the_doubt_even_if_it_is_older() {
    let (dir, source) = (doubtful_copy(), doubtful_copy());
    let bytes = std::fs::read(snapshot::path_of(&source.path().join("__cluster_metadata-0"), 3, 1)).unwrap();
    let (mut log, mut charge) = open(dir.path());
    follow(&mut log, &mut charge, 4);
    log.download(SnapshotId { end_offset: 2, epoch: 1 }, |out| out.write_all(&bytes)).unwrap();
    log.install(SnapshotId { end_offset: 2, epoch: 1 }, &mut charge, 1).unwrap();
    [topic(2), removal(0)].into_iter().for_each(|record| append(&log, 1, record));
    assert_eq!(follow(&mut log, &mut charge, 4), (true, 0));
    let files = snapshot::list(&Disk::new(), &log.dir).unwrap();
    assert_eq!(files.iter().map(|it| it.end_offset).collect::<Vec<_>>(), [2, 4]);

    log.download(SnapshotId { end_offset: 9, epoch: 1 }, |out| out.write_all(&bytes)).unwrap();
    log.install(SnapshotId { end_offset: 9, epoch: 1 }, &mut charge, 1).unwrap();
    drop(log);
    let (mut log, mut charge) = open(dir.path());
    assert_eq!(follow(&mut log, &mut charge, 9), (true, 0));
}
