//! The runtime with a shard that counts its records, on a partition whose high watermark the test moves.

use std::sync::mpsc;

use weir_coordinator::CoordinatorRecord;
use weir_coordinator::transaction::{Marker, Producer};
use weir_replication::leader::PartitionState;
use weir_storage::disk::Disk;
use weir_storage::{LogManager, LogManagerConfig, TopicPartition};

use super::*;
use crate::replica::{COMMIT_TIMEOUT, Leadership};

struct Counting(Usage);

impl Coordinator for Counting {
    type Shard = u64;
    type Effects = Step<u64>;
    type Response = u64;
    const TOPIC: &'static str = "counts";

    fn usage(&self) -> &Usage {
        &self.0
    }
    fn settle(&self) {}
    fn new_shard(&self) -> u64 {
        0
    }
    fn replay(
        &self,
        shard: &mut u64,
        _: i64,
        _: &BatchHeader,
        _: &[u8],
        _: Option<&[u8]>,
    ) -> Result<bool, ReplayError> {
        *shard += 1;
        Ok(true)
    }
    fn serve_committed(_: &mut u64, _: UncommittedIds) {}
    fn loaded(&self, _: &mut u64, _: &Partition, _: i64) -> Vec<Step<u64>> {
        Vec::new()
    }
    fn append_done(shard: &mut u64, _: i64, id: AppendId, result: Result<i64, AppendError>) -> Step<u64> {
        *shard += u64::from(result.is_ok());
        Step { replies: vec![(Token(id.0), *shard)], ..nothing() }
    }
    fn tick(&self, _: &mut u64, _: i64) -> Step<u64> {
        nothing()
    }
    fn next_deadline_ms(_: &u64) -> Option<i64> {
        None
    }
    fn cancel(_: &mut u64, _: i64, _: Token) -> Step<u64> {
        nothing()
    }
    fn unload(_: &mut u64) -> Step<u64> {
        nothing()
    }
    fn step(&self, effects: Step<u64>, _: i32) -> Step<u64> {
        effects
    }
}

fn nothing() -> Step<u64> {
    Step { replies: Vec::new(), appends: Vec::new() }
}

fn count(_: &mut u64, _: i64, token: Token) -> Step<u64> {
    let records = vec![CoordinatorRecord { key: vec![0], value: None }];
    Step { appends: vec![Append { id: AppendId(token.0), records }], ..nothing() }
}

const ONE_ACTIVE: PartitionCounts = PartitionCounts { active: 1, loading: 0, failed: 0 };

async fn written(runtime: &Runtime<Counting>) {
    while runtime.is_writing() {
        crate::runtime::scheduling::yield_now().await;
    }
}

async fn active(runtime: &Runtime<Counting>) -> Arc<Slot<Counting>> {
    runtime.start_loading();
    while runtime.partitions_by_state() != ONE_ACTIVE {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    runtime.slot(0).unwrap()
}

#[tokio::test]
async fn responses_wait_for_the_high_watermark_and_a_shard_ends_with_its_leader_epoch() {
    let root = tempfile::tempdir().unwrap();
    let logs =
        LogManager::lock(&Disk::new(), &[root.path().to_path_buf()], &LogManagerConfig::default()).unwrap();
    let log = logs.get_or_create(&TopicPartition::new("counts", 0), None, None, Arc::default(), 0).unwrap();
    let partition = Partition::test_replica(Arc::clone(&log));
    let elect = |is_leader, epoch| {
        let (replicas, is_recovering) = (&[1, 2], false);
        let state = PartitionState {
            leader_epoch: epoch,
            partition_epoch: epoch,
            replicas,
            isr: replicas,
            is_recovering,
        };
        partition.apply(1, Leadership { is_leader, epoch }, state, 1);
    };
    elect(true, 0);
    let replicate = || {
        log.advance_high_watermark(i64::MAX);
        partition.wake();
    };
    let memory = Budget::root("test", 16 << 20);
    let services = Services {
        failure: Arc::default(),
        work: memory.clone(),
        receive: memory,
        image: Arc::new(ArcSwap::from_pointee(MetadataImage::empty())),
        telemetry: Arc::new(Telemetry::new([], 1)),
        skips_corrupt_batches: false,
        free_memory: Arc::default(),
        codec: weir_protocol::records::Codec::None,
    };
    let runtime = Runtime::new(Counting(Usage::default()), services);
    let ticking = Arc::clone(&runtime);
    tokio::spawn(async move { ticking.tick().await });
    tokio::spawn(Arc::clone(&runtime).load_all());
    runtime.follow(&partition);

    let slot = active(&runtime).await;
    let waiting = runtime.request(&slot, BatchKind::Plain, count).expect_err("it is not committed");
    written(&runtime).await;
    assert_eq!((log.log_end_offset().get(), runtime.look(&slot, |shard| *shard)), (1, 0));
    replicate();
    assert_eq!(waiting.response().await, Ok(1));

    let waiting = runtime.request(&slot, BatchKind::Plain, count).expect_err("it is not committed");
    written(&runtime).await;
    elect(false, 1);
    replicate();
    assert!(!partition.is_committed(1, 0), "a follower's high watermark confirms nothing");
    runtime.follow(&partition);
    assert_eq!(waiting.response().await, Err(ErrorCode::NOT_COORDINATOR));
    assert!(runtime.slot(0).is_err());

    elect(true, 2);
    runtime.follow(&partition);
    let marker = Marker { producer: Producer { id: 1, epoch: 0 }, commit: true, bumps_epoch: false };
    let refused = runtime.request(&slot, BatchKind::Marker { marker, coordinator_epoch: 0 }, count);
    assert_eq!(response(refused).await, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    let slot = active(&runtime).await;
    assert_eq!((slot.epoch(), runtime.look(&slot, |shard| *shard)), (2, 2));

    // A request times out, but its append stays and takes effect when it is committed.
    let waiting = runtime.request(&slot, BatchKind::Plain, count).expect_err("it is not committed");
    written(&runtime).await;
    runtime.commit(&slot, &mut slot.lock(), runtime.now_ms() + COMMIT_TIMEOUT.as_millis() as i64);
    assert_eq!(waiting.response().await, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    assert_eq!((runtime.partitions_by_state(), runtime.look(&slot, |shard| *shard)), (ONE_ACTIVE, 2));
    let waiting = runtime.request(&slot, BatchKind::Plain, count).expect_err("it is not committed");
    written(&runtime).await;
    replicate();
    assert_eq!(waiting.response().await, Ok(4));

    // In a new leader epoch, the shard replays the committed records at once, and each later record when it is committed.
    for _ in 0..2 {
        drop(runtime.request(&slot, BatchKind::Plain, count));
    }
    written(&runtime).await;
    // An append that is still queued is dropped when the leader epoch changes.
    drop(runtime.request(&slot, BatchKind::Plain, count));
    elect(true, 3);
    runtime.follow(&partition);
    runtime.start_loading();
    let slot = runtime.slot(0).unwrap();
    for committed in [4, 5] {
        log.advance_high_watermark(committed);
        while runtime.look(&slot, |shard| *shard) < committed as u64
            || !matches!(slot.lock().load, Load::Paused(_))
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(runtime.look(&slot, |shard| *shard), committed as u64);
    }
    replicate();
    assert_eq!(runtime.look(&*active(&runtime).await, |shard| *shard), 6);
    assert_eq!(runtime.stuck(), None);
}

#[test]
fn a_log_is_replayed_if_a_power_failure_lost_the_records_before_its_empty_segment() {
    use weir_protocol::records::{BatchBuilder, Codec};
    use weir_storage::{Claim, LogConfig, LogTopics};

    struct Compacted;
    impl LogTopics for Compacted {
        fn claim(&self, _: &TopicPartition) -> Claim {
            Claim::Open {
                config: Arc::new(LogConfig { compact: true, ..LogConfig::default() }),
                topic_id: None,
            }
        }
    }

    let (root, mut batch) = (tempfile::tempdir().unwrap(), BatchBuilder::new(Codec::None));
    let dir = root.path().join("counts-0");
    batch.append(0, Some(b"key"), None, &[]).unwrap();
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join(format!("{:020}.log", 0)), batch.build().unwrap()).unwrap();
    std::fs::write(dir.join(format!("{:020}.log", 5)), b"").unwrap();
    let logs =
        LogManager::lock(&Disk::new(), &[root.path().to_path_buf()], &LogManagerConfig::default()).unwrap();
    logs.load(&Compacted, 0, &|_, _| {}).unwrap();
    let mut offsets = Vec::new();
    let replayed: Result<(), crate::replica::replay::ReplayError> =
        Partition::test_replica(logs.logs().remove(0)).replay(
            0,
            |_| Ok(()),
            |batch| {
                offsets.push(batch.header.base_offset);
                Ok(())
            },
        );
    replayed.unwrap();
    assert_eq!(offsets, [0]);
}

#[test]
fn while_a_request_waits_for_a_shard_the_other_tasks_of_its_thread_go_on() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let shard = Arc::new(Mutex::new(()));
    let (release, released) = mpsc::channel();
    let (hold, held) = mpsc::channel();
    let holder = Arc::clone(&shard);
    let syncing = std::thread::spawn(move || {
        let _guard = holder.lock();
        hold.send(()).unwrap();
        released.recv().unwrap();
    });
    held.recv().unwrap();
    let waiting = runtime.spawn(async move { drop(lock(&shard)) });
    // The first task occupies the thread. This second task stands for a request that must be served
    // meanwhile.
    let other = runtime.spawn(async move { release.send(()).unwrap() });
    runtime.block_on(async { (waiting.await, other.await) }).0.unwrap();
    syncing.join().unwrap();
}
