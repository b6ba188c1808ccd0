//! When a partition's high watermark waits for its disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use weir_metadata::image::MetadataImage;
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::{BatchBuilder, Codec};
use weir_replication::leader::PartitionState;
use weir_storage::disk::{Disk, Op};
use weir_storage::faults::{EIO, Faults};
use weir_storage::{LogConfig, LogManager, LogManagerConfig, TopicPartition};

use crate::replica::disk::DiskQueues;
use crate::replica::{Leadership, Partition};
use crate::runtime::task::Task;
use crate::telemetry::Telemetry;

const LEADER: Leadership = Leadership { is_leader: true, epoch: 0 };

/// Partitions of one log directory. No sync runs before [`Directory::start_syncs`].
struct Directory {
    logs: LogManager,
    disk: Arc<DiskQueues>,
    faults: Faults,
    _root: tempfile::TempDir,
}

impl Directory {
    fn new() -> Self {
        let (root, faults) = (tempfile::tempdir().unwrap(), Faults::new());
        let disk = Disk::with_hook(Arc::new(faults.clone()));
        let limits = LogManagerConfig { probe_interval_ms: 0, ..LogManagerConfig::default() };
        let logs = LogManager::lock(&disk, &[root.path().into()], &limits).unwrap();
        Self { disk: DiskQueues::for_test(&logs.dirs()[0]), logs, faults, _root: root }
    }

    /// A standalone partition, or broker 1's replica with this ISR.
    fn partition(&self, flush_messages: Option<i64>, isr: Option<&[i32]>) -> Arc<Partition> {
        let name = TopicPartition::new("t", self.logs.log_count() as i32);
        let log = self.logs.get_or_create(&name, None, None, config(flush_messages), 0).unwrap();
        let disk = Arc::clone(&self.disk);
        let Some(isr) = isr else { return Partition::new(log, disk, Arc::default(), LEADER) };
        let partition = Partition::replica(log, disk, Arc::default());
        set_isr(&partition, 0, isr);
        partition
    }

    fn start_syncs(&self) -> Task {
        Task::spawn(Arc::clone(&self.disk.requested_syncs).run(Arc::new(Telemetry::new([], 1))))
    }

    fn flushes(&self) -> u64 {
        self.logs.counters().flushes.load(Ordering::Relaxed)
    }
}

fn config(flush_messages: Option<i64>) -> Arc<LogConfig> {
    Arc::new(LogConfig { flush_messages, ..LogConfig::default() })
}

fn set_isr(partition: &Partition, partition_epoch: i32, isr: &[i32]) {
    let state =
        PartitionState { leader_epoch: 0, partition_epoch, replicas: &[1, 2], isr, is_recovering: false };
    partition.apply(1, LEADER, state, 1);
}

fn append(partition: &Partition) -> i64 {
    let mut batch = BatchBuilder::new(Codec::None);
    batch.append(0, None, Some(b"value"), &[]).unwrap();
    partition.append_built(batch.build(), None, -1, 0).unwrap().last_offset
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_of_a_batch_is_committed_only_by_a_successful_sync() {
    for (flush_messages, isr) in [None, Some(1)].into_iter().flat_map(|it| [(it, None), (it, Some(&[1][..]))])
    {
        let dir = Directory::new();
        let (partition, _syncs) = (dir.partition(flush_messages, isr), dir.start_syncs());
        dir.faults.fail(&[Op::Sync], ".log", EIO, 0);
        assert_eq!(partition.committed(append(&partition), 0).await, Err(ErrorCode::KAFKA_STORAGE_ERROR));
        assert_eq!(partition.high_watermark().get(), 0);

        dir.faults.lift();
        assert_eq!(partition.committed(append(&partition), 0).await, Ok(()));
        assert_eq!((partition.high_watermark().get(), partition.log().recovery_point().get()), (2, 2));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_sync_of_each_partition_covers_all_that_has_arrived() {
    let dir = Directory::new();
    // These are more than the disk queue admits at once.
    let partitions: Vec<_> = (0..10).map(|_| dir.partition(None, None)).collect();
    (0..16).for_each(|_| partitions.iter().for_each(|it| _ = append(it)));
    assert!(partitions.iter().all(|it| it.high_watermark().get() == 0));
    let _syncs = dir.start_syncs();
    for partition in &partitions {
        partition.committed(15, 0).await.unwrap();
    }
    assert_eq!(dir.flushes(), 10);
}

#[test]
fn a_small_sync_does_not_queue_behind_large_ones() {
    let dir = Directory::new();
    for value_bytes in [1 << 19, 1 << 19, 100] {
        let mut batch = BatchBuilder::new(Codec::None);
        batch.append(0, None, Some(&vec![0; value_bytes]), &[]).unwrap();
        dir.partition(None, None).append_built(batch.build(), None, -1, 0).unwrap();
    }
    let syncs = &dir.disk.requested_syncs;
    assert_eq!([&syncs.small, &syncs.large].map(|it| it.waiting.lock().len()), [1, 2]);
}

#[test]
fn an_explicit_flush_messages_or_a_second_replica_in_sync_requests_no_sync() {
    let dir = Directory::new();
    for (flush_messages, isr) in [(Some(i64::MAX), None), (Some(2), Some(&[1][..])), (None, Some(&[1, 2]))] {
        let partition = dir.partition(flush_messages, isr);
        append(&partition);
        assert_eq!(partition.log().acknowledgeable_end(), 1);
    }
    assert!(dir.disk.requested_syncs.small.waiting.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_flush_messages_applies_to_the_records_in_the_log() {
    let dir = Directory::new();
    let (switched_off, switched_on) = (dir.partition(None, None), dir.partition(Some(i64::MAX), None));
    for (partition, flush_messages) in [(&switched_off, Some(i64::MAX)), (&switched_on, None)] {
        append(partition);
        partition.set_config(config(flush_messages));
        assert_eq!(partition.high_watermark().get(), 1);
    }
    let _syncs = dir.start_syncs();
    weir_testkit::wait_until("the sync", || !switched_on.has_unsynced_commits());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_syncs_before_it_shrinks_the_isr_to_itself_and_when_it_finds_itself_alone() {
    for is_own_proposal in [true, false] {
        let dir = Directory::new();
        let partition = dir.partition(None, Some(&[1, 2]));
        append(&partition);
        partition.fetch_for_test(2, 1);
        assert!(partition.has_unsynced_commits());
        if is_own_proposal {
            append(&partition);
            assert!(partition.check_lag(&MetadataImage::default(), -1));
            // The follower may be out of the controller's ISR at any time from now on, so its fetch commits nothing.
            partition.fetch_for_test(2, 2);
            assert_eq!((partition.isr_proposal(), partition.high_watermark().get()), (None, 1));
        } else {
            set_isr(&partition, 1, &[1]);
        }
        let _syncs = dir.start_syncs();
        weir_testkit::wait_until("the sync", || !partition.has_unsynced_commits());
        assert_eq!(partition.isr_proposal().is_some(), is_own_proposal);
    }
}
