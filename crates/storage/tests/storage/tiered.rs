//! The local part of a tiered log: its start, its retention and the segments that it hands out.

use std::path::Path;
use std::sync::Arc;

use weir_storage::disk::Disk;
use weir_storage::producer_snapshot::{self as snapshot, SnapshotEntry};
use weir_storage::{
    Claim, FileHandle, FileRange, Isolation, Log, LogConfig, LogManager, LogManagerConfig, LogTopics,
    RemoteStart, StorageError, Tiering, TopicPartition,
};

use crate::common::{Batch, NOW};

const KEEP_NOTHING: Tiering = Tiering::Copying { local_retention_ms: -1, local_retention_bytes: 0 };

struct Tiered;

impl LogTopics for Tiered {
    fn claim(&self, _: &TopicPartition) -> Claim {
        Claim::Open { config: Arc::default(), topic_id: None }
    }

    fn is_tiered(&self, _: &TopicPartition) -> bool {
        true
    }
}

fn open(root: &Path) -> (LogManager, Arc<Log>) {
    let manager =
        LogManager::lock(&Disk::new(), &[root.to_path_buf()], &LogManagerConfig::default()).unwrap();
    manager.load(&Tiered, NOW, &|_, _| {}).unwrap();
    let log = manager.get_or_create(&TopicPartition::new("t", 0), None, None, Arc::default(), NOW).unwrap();
    (manager, log)
}

/// Closed segments at 0, 10 and 20, each in its own leader epoch, and an active one with offsets 30 to 39.
fn fill(log: &Log) {
    for epoch in 0..4 {
        log.roll(NOW).unwrap();
        Batch::new(10, 10, NOW).append_at(log, NOW, epoch).unwrap();
    }
}

fn starts(log: &Log) -> (i64, i64) {
    (log.log_start_offset().get(), log.local_start_offset())
}

#[test]
fn local_retention_deletes_only_what_is_copied_and_keeps_the_log_start() {
    let root = tempfile::tempdir().unwrap();
    let (_manager, log) = open(root.path());
    fill(&log);
    log.set_tiering(KEEP_NOTHING);
    for (copied_end, local_start, segments) in [(0, 0, 4), (19, 10, 3), (30, 30, 2), (40, 40, 1)] {
        log.set_copied_end(copied_end);
        log.apply_retention(NOW).unwrap();
        assert_eq!((starts(&log), log.segment_count()), ((0, local_start), segments), "{copied_end}");
    }
    assert!(matches!(log.read(39, 100, true, Isolation::LogEnd), Err(StorageError::OffsetOutOfRange { .. })));
    log.set_tiering(Tiering::Off);
    assert_eq!(starts(&log), (40, 40));
}

#[test]
fn the_log_start_and_the_epochs_of_the_remote_part_survive_a_shutdown_and_a_crash() {
    for is_clean in [true, false] {
        let root = tempfile::tempdir().unwrap();
        let (manager, log) = open(root.path());
        fill(&log);
        log.set_tiering(KEEP_NOTHING);
        // Move the log start offset to a segment's base offset. Only a tiered log needs a checkpoint to remember such a log
        // start.
        log.delete_records(10).unwrap();
        log.apply_retention(NOW).unwrap();
        log.segment_to_copy(20, NOW).unwrap().unwrap();
        log.set_copied_end(30);
        log.apply_retention(NOW).unwrap();
        manager.checkpoint().unwrap();
        if is_clean {
            manager.close(0, NOW).unwrap();
        }
        manager.dirs()[0].unlock();
        let (_manager, log) = open(root.path());
        assert_eq!(
            (starts(&log), log.epoch_for_offset(10), log.epoch_for_offset(9)),
            ((10, 30), Some(1), None)
        );
        log.apply_retention(i64::MAX).unwrap();
        assert_eq!(starts(&log), (10, 30), "nothing is known to be copied yet");
    }
}

#[test]
fn a_read_only_remote_log_moves_its_start_with_retention() {
    let root = tempfile::tempdir().unwrap();
    let (_manager, log) = open(root.path());
    fill(&log);
    log.set_tiering(Tiering::ReadOnly);
    log.set_config(Arc::new(LogConfig { retention_bytes: 1, ..LogConfig::default() }));
    log.apply_retention(NOW).unwrap();
    assert_eq!(starts(&log), (30, 30));
}

#[test]
fn a_segment_is_handed_out_synced_and_only_below_the_last_stable_offset() {
    let root = tempfile::tempdir().unwrap();
    let (_manager, log) = open(root.path());
    Batch::transactional(3, 7, 0, 0).append(&log).unwrap();
    log.roll(NOW).unwrap();
    assert!(log.segment_to_copy(0, NOW).unwrap().is_none(), "the transaction is open");
    Batch::marker(7, 0, false, 0).append_at(&log, NOW, 1).unwrap();
    assert!(log.segment_to_copy(3, NOW).unwrap().is_none(), "the segment is active");
    log.roll(NOW).unwrap();
    let snapshot = log.dir().join(format!("{:020}.snapshot", 3));
    let lost = std::fs::read(&snapshot).unwrap();
    std::fs::write(&snapshot, []).unwrap();
    for (offset, next, epochs, has_aborts) in [(1, 3, 1, false), (3, 4, 2, true)] {
        let sealed = log.segment_to_copy(offset, NOW).unwrap().unwrap();
        assert_eq!((sealed.next_offset, sealed.leader_epochs.entries().len()), (next, epochs));
        assert_eq!(sealed.transaction_index.is_some(), has_aborts);
        assert!(log.recovery_point().get() >= next);
    }
    assert_eq!(std::fs::read(&snapshot).unwrap(), lost, "the snapshot is rebuilt");
}

#[test]
fn a_follower_starts_after_a_remote_segment_with_its_epochs_and_producers() {
    let (leader_root, root) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (_leader_manager, leader) = open(leader_root.path());
    fill(&leader);
    let sealed = leader.segment_to_copy(20, NOW).unwrap().unwrap();
    let producer = SnapshotEntry {
        producer_id: 7,
        producer_epoch: 0,
        last_sequence: 4,
        last_offset: 14,
        offset_delta: 4,
        timestamp: NOW,
        coordinator_epoch: 0,
        current_txn_first_offset: 10,
    };
    let start = |bytes: &[u8]| {
        let path = leader_root.path().join("snapshot");
        std::fs::write(&path, bytes).unwrap();
        let file = Arc::new(FileHandle::adopt(std::fs::File::open(&path).unwrap(), path));
        let snapshot = FileRange { file, position: 0, length: bytes.len() as u32 };
        RemoteStart::new(5..sealed.next_offset, sealed.leader_epochs.clone(), snapshot)
    };
    let (manager, log) = open(root.path());
    log.set_tiering(KEEP_NOTHING);
    Batch::new(3, 10, NOW).append_at(&log, NOW, 9).unwrap();
    let snapshot = snapshot::format(&[producer]);
    let truncated = log.start_after_remote(start(&snapshot[..20]), NOW);
    assert!(matches!(truncated, Err(StorageError::CorruptFile { .. })), "{truncated:?}");
    assert_eq!(log.log_end_offset().get(), 5, "the next fetch is below the leader's local start again");
    log.start_after_remote(start(&snapshot), NOW).unwrap();
    let check = |log: &Log| {
        assert_eq!(
            (starts(log), log.log_end_offset().get(), log.last_stable_offset().get()),
            ((5, 30), 30, 10)
        );
        assert_eq!(
            [4, 5, 10, 29].map(|offset| log.epoch_for_offset(offset)),
            [None, Some(0), Some(1), Some(2)]
        );
        assert!(log.active_producer(7).is_some());
    };
    check(&log);
    manager.dirs()[0].unlock();
    check(&open(root.path()).1);
}
