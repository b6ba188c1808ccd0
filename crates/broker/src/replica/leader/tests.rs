//! Broker 1 leads one topic, and the test fetches as its follower 2.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::Notify;
use weir_budget::{Budget, Holder};
use weir_coordinator::transaction::{Marker, Producer};
use weir_metadata::properties::{BrokerConfig, PropertySet, TopicConfig};
use weir_protocol::records::{BatchBuilder, Codec};
use weir_protocol::wire::Uuid;
use weir_replication::leader::Follower;
use weir_storage::disk::{Attempt, Disk, FaultHook, Op, Verdict};
use weir_storage::{LogManager, LogManagerConfig, TopicPartition};

use super::fetch::{FIRST_RESULTS, FollowerFetch, Leaders};
use super::*;
use crate::plan::{PARTITION_BYTES, REPLICA_BYTES};
use crate::replica::fetch_sessions::{Cached, Context, FetchSessions, SessionRequest, TopicKey, Wanted};
use crate::replica::read::{FetchParams, FetchPlan, Sources};
use crate::replica::throttle::ReplicationThrottles;
use crate::replica::{Topic, Topics, Watch};
use crate::telemetry::Telemetry;

const TOPIC_ID: Uuid = Uuid([1; 16]);
const PARTITIONS: i32 = 40;

struct Fixture {
    _root: tempfile::TempDir,
    logs: LogManager,
    topics: Topics,
    leaders: Leaders,
    throttles: ReplicationThrottles,
    session_epoch: i32,
    /// A fixed time for all fetches in a test. Because time does not advance, only the first fetch checks all partitions.
    now: Instant,
}

fn elect(partition: &Partition, is_leader: bool, epoch: i32) {
    let (replicas, is_recovering) = (&[1, 2], false);
    let state = PartitionState {
        leader_epoch: epoch,
        partition_epoch: epoch,
        replicas,
        isr: replicas,
        is_recovering,
    };
    partition.apply(1, Leadership { is_leader, epoch }, state, 2);
}

impl Fixture {
    /// Creates a leader with a fetch session of all partitions, whose follower knows their offsets. `budget_bytes` is the
    /// memory for responses.
    fn new(budget_bytes: u64) -> Self {
        let root = tempfile::tempdir().unwrap();
        let logs =
            LogManager::lock(&Disk::new(), &[root.path().into()], &LogManagerConfig::default()).unwrap();
        let config = BrokerConfig::from_properties(&PropertySet::embedded()).unwrap().config;
        let topic =
            Topic::new("t".into(), TOPIC_ID, false, TopicConfig::resolve(&config, &Default::default()));
        for index in 0..PARTITIONS {
            let log =
                logs.get_or_create(&TopicPartition::new("t", index), None, None, Arc::default(), 0).unwrap();
            let partition = Partition::test_replica(log);
            elect(&partition, true, 0);
            topic.put(index as usize, Some(partition));
        }
        let (topics, unlimited) = (Topics::default(), Budget::root("test", u64::MAX));
        topics.put(Arc::new(topic));
        let leaders = Leaders {
            budget: Budget::root("replication", budget_bytes),
            sessions: FetchSessions::new(1, usize::MAX, &unlimited),
            max_lag: Duration::from_secs(30),
            selects_by_rack: false,
            proposed: Notify::new(),
        };
        let throttles = ReplicationThrottles::new(&config, &unlimited);
        let mut fixture =
            Fixture { _root: root, logs, topics, leaders, throttles, session_epoch: 0, now: Instant::now() };
        assert_eq!(
            fixture.fetch((0..PARTITIONS).map(|index| (index, 0))).0.results.len(),
            PARTITIONS as usize
        );
        assert!(fixture.fetch([]).0.results.is_empty());
        fixture
    }

    fn partition(&self, index: i32) -> Arc<Partition> {
        self.topics.by_id(TOPIC_ID).unwrap().partition(index).unwrap()
    }

    fn append(&self, index: i32) {
        let mut batch = BatchBuilder::new(Codec::None);
        batch.append(0, None, Some(b"value"), &[]).unwrap();
        self.partition(index).append_built(batch.build(), None, -1, 0).unwrap();
    }

    /// Sends a follower's fetch for these partitions and offsets, and returns the plan for the response.
    fn fetch(&mut self, offsets: impl IntoIterator<Item = (i32, i64)>) -> (FetchPlan, Context) {
        let wanted = offsets.into_iter().map(|(partition, fetch_offset)| Wanted {
            topic: TopicKey::Id(TOPIC_ID),
            partition,
            current_leader_epoch: 0,
            fetch_offset,
            last_fetched_epoch: if fetch_offset > 0 { 0 } else { -1 },
            max_bytes: 1 << 20,
            log_start_offset: 0,
        });
        let request = SessionRequest {
            session_id: 1,
            epoch: self.session_epoch,
            uses_topic_ids: true,
            wanted: wanted.map(Cached::new).collect(),
            forgotten: Vec::new(),
            own_names: 0,
            owner: 0,
        };
        self.session_epoch += 1;
        let context = self.leaders.sessions.begin(request, self.now, || 1).unwrap().0;
        let fetch = FollowerFetch {
            leaders: &self.leaders,
            sources: Sources {
                remote: None,
                topics: &self.topics,
                telemetry: &Telemetry::new([], 1),
                files: &self.logs.shared().handles,
                memory: &Budget::root("work", 1 << 20),
            },
            image: &ArcSwap::from_pointee(MetadataImage::empty()),
            throttle: &self.throttles.leader,
            replica_id: 2,
            broker_epoch: -1,
            result_bytes: 300,
        };
        let params = FetchParams {
            connection: 0,
            version: 17,
            read_committed: false,
            min_bytes: 1,
            max_bytes: 1 << 20,
            deadline: self.now,
            reads_followers: true,
        };
        let lease = self.leaders.budget.empty_lease(Holder::new("test", 0));
        let plan = fetch.plan(&context, &params, lease, Some(self.now)).0;
        for it in &plan.results {
            context.session().lock().note_sent(
                &it.topic,
                it.partition,
                Some((it.high_watermark, it.log_start_offset)),
            );
        }
        (plan, context)
    }
}

#[test]
fn between_sweeps_a_fetch_looks_only_at_what_has_changed() {
    let mut fixture = Fixture::new(1 << 20);
    // Take partition 5 offline, so that a fetch that looked at it would return an error.
    fixture.topics.by_id(TOPIC_ID).unwrap().put(5, None);
    fixture.append(7);
    let reported = |plan: FetchPlan| -> Vec<_> {
        plan.results.iter().map(|it| (it.partition, it.high_watermark, it.records.is_some())).collect()
    };
    assert_eq!(reported(fixture.fetch([]).0), [(7, 0, true)]);
    assert_eq!(reported(fixture.fetch([(7, 1)]).0), [(7, 1, false)]);
    assert_eq!(reported(fixture.fetch([]).0), []);
    fixture.now += Duration::from_secs(1);
    assert_eq!(reported(fixture.fetch([]).0), [(5, -1, false)]);
}

#[test]
fn without_memory_for_a_large_response_all_partitions_are_served_in_turns() {
    let mut fixture = Fixture::new(0);
    (0..PARTITIONS).for_each(|index| fixture.append(index));
    let mut replicated = Vec::new();
    for _ in 0..2 * PARTITIONS as usize / FIRST_RESULTS + 1 {
        let plan = fixture.fetch(std::mem::take(&mut replicated)).0;
        assert!(plan.results.len() <= FIRST_RESULTS);
        replicated.extend(plan.results.iter().filter(|it| it.records.is_some()).map(|it| (it.partition, 1)));
    }
    assert!((0..PARTITIONS).all(|index| fixture.partition(index).is_committed(0, 0)));
}

#[test]
fn in_sync_partitions_are_served_before_those_that_catch_up_but_do_not_starve_them() {
    let (mut fixture, last) = (Fixture::new(0), PARTITIONS - 1);
    let set_isr = |fixture: &Fixture, indexes: std::ops::Range<i32>, partition_epoch, isr| {
        let state =
            PartitionState { leader_epoch: 0, partition_epoch, replicas: &[1, 2], isr, is_recovering: false };
        indexes.for_each(|it| {
            fixture.partition(it).apply(1, Leadership { is_leader: true, epoch: 0 }, state, 2)
        });
    };
    // The follower appends nothing, so every partition always has records. The first responses show which ones catch up.
    let later_responses = |fixture: &mut Fixture| -> Vec<Vec<i32>> {
        let served = |_| {
            fixture.fetch([]).0.results.iter().filter(|it| it.has_records()).map(|it| it.partition).collect()
        };
        (0..PARTITIONS + 10).map(served).collect::<Vec<_>>().split_off(PARTITIONS as usize)
    };
    set_isr(&fixture, 0..last, 1, &[1]);
    (0..PARTITIONS).for_each(|index| fixture.append(index));
    let served = later_responses(&mut fixture);
    assert!(served.iter().all(|it| it[0] == last && it.len() == 2), "{served:?}");
    assert!(served.windows(2).all(|pair| pair[0] != pair[1]), "{served:?}");
    set_isr(&fixture, 7..8, 2, &[1, 2]);
    let (plan, _) = fixture.fetch([]);
    assert!(
        plan.is_urgent && plan.results.iter().any(|it| it.partition == 7 && it.has_records()),
        "it has rejoined"
    );
    drop(plan);
    set_isr(&fixture, 1..last, 2, &[1, 2]);
    let served = later_responses(&mut fixture);
    assert_eq!(served.iter().filter(|it| it[0] == 0).count(), 5, "{served:?}");
}

#[tokio::test]
async fn a_deposed_leader_dismisses_its_followers_and_commits_nothing() {
    let mut fixture = Fixture::new(1 << 20);
    fixture.append(3);
    let inbox = Arc::clone(&fixture.fetch([]).1.session().lock().worklist().1.inbox);
    let partition = fixture.partition(3);
    assert_eq!(partition.with_follower_role(0, |_| ()), None);
    let depose = async { elect(&partition, false, 1) };
    let ((), committed, ()) =
        tokio::join!(biased; inbox.wait(Urgency::Urgent), partition.committed(0, 0), depose);
    assert_eq!(committed, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    assert_eq!(fixture.fetch([(3, 1)]).0.first_error(), Some(ErrorCode::FENCED_LEADER_EPOCH.0));
    assert_eq!(partition.high_watermark().get(), 0);
    assert_eq!([0, 1].map(|epoch| partition.with_follower_role(epoch, |_| ())), [None, Some(())]);
}

#[tokio::test]
async fn producers_are_released_when_the_successor_has_served_a_fetch() {
    let fixture = Fixture::new(1 << 20);
    let (partition, mut watch) = (fixture.partition(0), Watch::default());
    assert_eq!(partition.redirection_delay(), None);
    elect(&partition, false, 1);
    let is_pending = || partition.state().unwrap().succession.is_some();
    watch.add(Arc::clone(&partition));
    partition.confirm_leader(0);
    assert!(is_pending(), "a response of an earlier leader does not count");
    partition.confirm_leader(1);
    assert!(!is_pending());
    tokio::time::timeout(Duration::from_secs(60), watch.changed()).await.unwrap();
    elect(&partition, false, 2);
    assert!(!is_pending(), "only a former leader has producers to redirect");
}

/// A fault hook that, once armed, blocks the next disk write until the test has waited twice at the barrier.
struct StalledWrite(AtomicBool, Barrier);

impl FaultHook for StalledWrite {
    fn before(&self, attempt: &Attempt<'_>) -> Verdict {
        if attempt.op == Op::Write && self.0.swap(false, Ordering::AcqRel) {
            self.1.wait();
            self.1.wait();
        }
        Verdict::Proceed
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_last_stable_offset_that_moves_late_wakes_the_fetches() {
    let (root, stall) = (tempfile::tempdir().unwrap(), Arc::new(StalledWrite(false.into(), Barrier::new(2))));
    let disk = Disk::with_hook(Arc::clone(&stall) as Arc<dyn FaultHook>);
    let logs = LogManager::lock(&disk, &[root.path().into()], &LogManagerConfig::default()).unwrap();
    let log = logs.get_or_create(&TopicPartition::new("t", 0), None, None, Arc::default(), 0).unwrap();
    let partition = Partition::test_replica(log);
    elect(&partition, true, 0);
    let append = |partition: &Partition, mut batch: BatchBuilder| {
        batch.append(0, None, Some(b"value"), &[]).unwrap();
        partition.append_built(batch.build(), None, -1, 0).unwrap();
    };
    append(&partition, BatchBuilder::new(Codec::None).producer(7, 0, 0).transactional());
    let marker = Marker { producer: Producer { id: 7, epoch: 0 }, commit: true, bumps_epoch: false };
    partition.append_marker(marker, 0, -1, 0).unwrap();

    stall.0.store(true, Ordering::Release);
    let stalled = Arc::clone(&partition);
    let writer = std::thread::spawn(move || append(&stalled, BatchBuilder::new(Codec::None)));
    stall.1.wait();
    partition.log().advance_high_watermark(2);
    let mut watch = Watch::default();
    watch.add(Arc::clone(&partition));
    partition.wake_when_stable();
    assert_eq!(partition.last_stable_offset().get(), 0);
    stall.1.wait();
    writer.join().unwrap();
    tokio::time::timeout(Duration::from_secs(60), watch.changed()).await.unwrap();
    assert_eq!(partition.last_stable_offset().get(), 2);
}

#[test]
fn a_leader_of_five_replicas_fits_in_its_charge() {
    let bytes = size_of::<Replication>() + 4 * (size_of::<Follower>() + size_of::<Subscription>());
    assert!(bytes as u64 <= REPLICA_BYTES - PARTITION_BYTES, "{bytes}");
}
