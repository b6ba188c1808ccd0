//! The logs of a cluster member: topic ids, deferred logs, failed directories, and gaps that followers skip.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use weir_protocol::wire::Uuid;
use weir_storage::disk::{Disk, Op};
use weir_storage::faults::{EIO, Faults};
use weir_storage::partition_metadata::PARTITION_METADATA;
use weir_storage::{
    Claim, Isolation, Log, LogManager, LogManagerConfig, LogTopics, StartSummary, StorageError,
    TopicPartition,
};

use crate::common::{Batch, Home, NOW};

const TOPIC_ID: Uuid = Uuid([9; 16]);

#[derive(Default)]
struct Topics {
    adopts: bool,
    defers: bool,
}

impl LogTopics for Topics {
    fn claim(&self, _: &TopicPartition) -> Claim {
        Claim::Open { config: Arc::default(), topic_id: Some(TOPIC_ID) }
    }

    fn adopts_without_id(&self, _: &TopicPartition) -> bool {
        self.adopts
    }

    fn is_deferred(&self, _: &TopicPartition) -> bool {
        self.defers
    }
}

fn start(disk: &Disk, root: &Path, topics: &Topics) -> (LogManager, StartSummary) {
    let manager =
        LogManager::lock(disk, &[root.join("a"), root.join("b")], &LogManagerConfig::default()).unwrap();
    manager.enable_replication();
    let summary = manager.load(topics, NOW, &|_, _| {}).unwrap();
    (manager, summary)
}

fn open(manager: &LogManager, topic_id: Uuid) -> Arc<Log> {
    manager.get_or_create(&TopicPartition::new("t", 0), Some(topic_id), None, Arc::default(), NOW).unwrap()
}

/// Creates a log with log start offset 1, high watermark 3 and log end offset 5.
fn fill(root: &Path, is_clean: bool) {
    let (manager, _) = start(&Disk::new(), root, &Topics::default());
    let log = open(&manager, TOPIC_ID);
    Batch::new(5, 10, NOW).append(&log).unwrap();
    log.advance_high_watermark(3);
    log.delete_records(1).unwrap();
    if is_clean { manager.close(1, NOW) } else { manager.checkpoint() }.unwrap();
}

fn offsets(log: &Log) -> [i64; 3] {
    [log.log_start_offset().get(), log.high_watermark().get(), log.log_end_offset().get()]
}

#[test]
fn no_record_is_appended_before_the_topic_id_is_synced() {
    let (root, faults) = (tempfile::tempdir().unwrap(), Faults::new());
    let (manager, _) = start(&Disk::with_hook(Arc::new(faults.clone())), root.path(), &Topics::default());
    let log = open(&manager, TOPIC_ID);
    faults.fail(&[Op::Sync], PARTITION_METADATA, EIO, 0);
    Batch::new(1, 10, NOW).append(&log).unwrap_err();
    assert_eq!(log.size_bytes(), 0);
    faults.lift();
    manager.tick(NOW + 10_000);
    Batch::new(1, 10, NOW).append_at(&log, NOW + 10_000, 0).unwrap();
    let syncs = faults.count(Op::Sync);
    Batch::new(1, 10, NOW).append_at(&log, NOW + 10_000, 0).unwrap();
    assert_eq!(faults.count(Op::Sync), syncs);
}

#[test]
fn a_shutdown_that_syncs_the_file_system_first_rewrites_a_topic_id_whose_sync_has_failed() {
    let (root, faults) = (tempfile::tempdir().unwrap(), Faults::new());
    let (manager, _) = start(&Disk::with_hook(Arc::new(faults.clone())), root.path(), &Topics::default());
    let log = open(&manager, TOPIC_ID);
    faults.fail(&[Op::Sync, Op::Write], PARTITION_METADATA, EIO, 0);
    Batch::new(1, 10, NOW).append(&log).unwrap_err();
    faults.lift();
    faults.fail(&[Op::Write], PARTITION_METADATA, EIO, 0);
    log.close(NOW, false).unwrap_err();
    faults.lift();
    log.close(NOW, false).unwrap();
}

#[test]
fn a_log_without_a_topic_id_is_set_aside_unless_it_is_adopted() {
    for (adopts, content) in [(false, None), (false, Some("")), (false, Some("version: 0\n")), (true, None)] {
        let root = tempfile::tempdir().unwrap();
        fill(root.path(), true);
        let file = root.path().join("a/t-0").join(PARTITION_METADATA);
        content.map_or_else(|| fs::remove_file(&file), |content| fs::write(&file, content)).unwrap();
        let (manager, summary) = start(&Disk::new(), root.path(), &Topics { adopts, defers: false });
        assert_eq!((summary.strays.len(), summary.gone.len()), (usize::from(!adopts), 0));
        assert_eq!(offsets(&open(&manager, TOPIC_ID)), if adopts { [1, 3, 5] } else { [0; 3] });
    }
}

#[test]
fn a_deferred_log_keeps_its_offsets_and_its_need_for_recovery() {
    for is_clean in [true, false] {
        let root = tempfile::tempdir().unwrap();
        fill(root.path(), is_clean);
        let topics = Topics { adopts: false, defers: true };
        let (manager, summary) = start(&Disk::new(), root.path(), &topics);
        assert_eq!((summary.opened, summary.failed.len(), summary.gone.len()), (0, 0, 0));
        manager.close(2, NOW).unwrap();
        let (manager, _) = start(&Disk::new(), root.path(), &topics);
        assert_eq!(manager.dirs()[0].had_clean_shutdown(), is_clean);
        assert_eq!(offsets(&open(&manager, TOPIC_ID)), [1, 3, 5]);
    }
}

#[test]
fn a_deleted_partition_in_a_failed_directory_does_not_block_its_successor() {
    let root = tempfile::tempdir().unwrap();
    fill(root.path(), true);
    let (manager, _) = start(&Disk::new(), root.path(), &Topics::default());
    fs::rename(root.path().join("a"), root.path().join("unmounted")).unwrap();
    manager.tick(NOW);
    manager.delete(&TopicPartition::new("t", 0), Instant::now()).unwrap();
    let log = open(&manager, Uuid([8; 16]));
    assert_eq!((log.dir(), offsets(&log)), (&*root.path().join("b/t-0"), [0; 3]));
}

#[test]
fn only_followers_read_past_missing_segments() {
    let home = Home::small_segments(100);
    let log = home.open(false);
    for _ in 0..5 {
        Batch::new(1, 20, NOW).append(&log).unwrap();
    }
    log.close(NOW, true).unwrap();
    drop(log);
    fs::remove_file(home.file(1, ".log")).unwrap();
    fs::remove_file(home.file(2, ".log")).unwrap();
    let log = home.open(true);
    for offset in [1, 2] {
        let refused = log.read(offset, 1000, true, Isolation::HighWatermark);
        assert!(matches!(refused, Err(StorageError::SegmentGap { next: 3, .. })), "{refused:?}");
        let read = log.read_for_follower(offset, 1000, true).unwrap();
        assert_eq!((read.base_offset, read.range.is_some()), (3, true));
    }
}

#[test]
fn a_log_that_is_truncated_into_a_gap_keeps_its_end_across_a_restart() {
    // The gaps are before the first batch, between two batches, and between two segments.
    for (end, is_clean) in [2, 7, 15].into_iter().flat_map(|end| [(end, true), (end, false)]) {
        let mut home = Home { compacted: true, ..Home::default() };
        let batch = Batch::new(1, 20, NOW);
        home.write_segment(0, &[batch.stored(4, 0), batch.stored(10, 0)].concat());
        home.write_segment(20, &batch.stored(20, 0));
        let log = home.open(false);
        assert_eq!(log.truncate_to(end, NOW).unwrap(), end);
        log.read(0, 1000, true, Isolation::LogEnd).unwrap();
        if is_clean {
            log.close(NOW, true).unwrap();
        }
        drop(log);
        home.recovery_point = end;
        assert_eq!(batch.append(&home.open(is_clean)).unwrap().first_offset, end);
    }
}
