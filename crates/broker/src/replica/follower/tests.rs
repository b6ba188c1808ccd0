//! Tests of the follower: scripted Fetch responses are applied to a real log, and the requests of its fetch session are
//! checked.

use std::io::Write;
use std::time::Instant;

use weir_budget::{ChunkPool, Lifetime, Pool};
use weir_net::{ConnectionState, Frame, Receiver, Transport, WINDOW_BYTES};
use weir_protocol::messages::{
    ErrorCode, FetchRequest, FetchResponse, FetchResponseEpochEndOffset, FetchResponsePartitionData,
    FetchableTopicResponse,
};
use weir_protocol::records::{BatchBuilder, Codec};
use weir_protocol::wire::Reader;
use weir_replication::fetch_offset::Cause;
use weir_rpc::fetch::{ResponseStream, SessionEpoch, Watchdog};
use weir_storage::disk::Disk;
use weir_storage::{LogConfig, LogManager, LogManagerConfig, TopicPartition};

use super::fetcher::{Outcome, apply};
use super::records::{Failure, StopReason, Target};
use super::request::{Changes, ReplicaFetch};
use super::session::{Session, State};
use super::*;
use crate::net::peer::PeerRequest;
use crate::replica::Leadership;

const EPOCH: i32 = 5;
const MIB: usize = 1 << 20;
const NO_THROTTLE: Option<fn(&Assignment) -> bool> = None;

struct Follower {
    logs: LogManager,
    budget: Budget,
    intake: Intake,
    _dir: tempfile::TempDir,
}

impl Follower {
    fn new(budget_bytes: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let logs =
            LogManager::lock(&Disk::new(), &[dir.path().to_owned()], &LogManagerConfig::default()).unwrap();
        let (pool, budget) = (Pool::new(0, 0), Budget::root("replication", budget_bytes as u64));
        let intake = Intake::new(&budget, (&pool, &pool.budget("cache", Lifetime::Cache, 0, 0)));
        Self { logs, budget, intake, _dir: dir }
    }

    fn follow(&self, index: i32) -> Assignment {
        let log =
            self.logs.get_or_create(&TopicPartition::new("t", index), None, None, Arc::default(), 0).unwrap();
        let partition = Partition::test_replica(log);
        partition.set_leadership(Leadership { is_leader: false, epoch: EPOCH });
        Assignment { partition, leader: 1, leader_epoch: EPOCH, is_electable: false }
    }

    /// Applies a Fetch response that arrives in random pieces and contains the partition `data` twice. The second copy is
    /// skipped.
    async fn receive(&self, assignment: &Assignment, data: FetchResponsePartitionData) -> Outcome {
        let topic = FetchableTopicResponse { partitions: vec![data.clone(), data], ..Default::default() };
        let mut bytes = Vec::new();
        FetchResponse { responses: vec![topic], ..Default::default() }.encode(&mut bytes, 18).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, address) = listener.accept().await.unwrap();
        let (size, piece_bytes) = (bytes.len(), fastrand::usize(1000..300_000));
        let leader =
            std::thread::spawn(move || bytes.chunks(piece_bytes).try_for_each(|it| peer.write_all(it)));
        let state = Arc::new(ConnectionState::new(0, address, 0));
        let mut receiver = Receiver::new(
            Transport::plaintext(socket),
            state,
            self.budget.clone(),
            ChunkPool::of(WINDOW_BYTES),
        );
        let (mut frame, watchdog) = (Frame::new(&mut receiver, size), Watchdog::default());
        let mut stream = ResponseStream::begin(&mut frame, 18).await.unwrap();
        let header = stream.next_partition(&mut frame, 0).await.unwrap().unwrap();
        let target = Target { assignment, log_end: assignment.partition.log_end_offset().get() };
        let (outcome, _) =
            apply(&self.intake, (&mut frame, &stream, &watchdog), &header, target).await.unwrap();
        assert!(stream.next_partition(&mut frame, 0).await.unwrap().is_some());
        stream.end_partition(&mut frame, &watchdog).await.unwrap();
        assert!(stream.next_partition(&mut frame, 0).await.unwrap().is_none());
        leader.join().unwrap().unwrap();
        assert_eq!(self.budget.used(), 0);
        outcome
    }
}

/// A batch of one record.
fn batch(offset: i64, epoch: i32, value_bytes: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Codec::None);
    let pattern: Vec<u8> = (0..251).map(|_| fastrand::u8(..)).collect();
    builder.append(0, None, Some(&pattern.repeat(value_bytes / 251 + 1)[..value_bytes]), &[]).unwrap();
    let mut bytes = builder.build().unwrap();
    bytes[..8].copy_from_slice(&offset.to_be_bytes());
    bytes[12..16].copy_from_slice(&epoch.to_be_bytes());
    bytes
}

fn records(bytes: Vec<u8>, high_watermark: i64) -> FetchResponsePartitionData {
    FetchResponsePartitionData { high_watermark, records: Some(bytes), ..Default::default() }
}

/// Returns the partition's log start offset, high watermark and log end offset.
fn offsets(Assignment { partition, .. }: &Assignment) -> [i64; 3] {
    [partition.log_start_offset().get(), partition.high_watermark().get(), partition.log_end_offset().get()]
}

#[tokio::test]
async fn batches_of_every_size_arrive_whole_with_any_amount_of_memory() {
    fastrand::seed(weir_testkit::seed());
    for budget_bytes in [0, WINDOW_BYTES, 400 << 10, 8 * MIB] {
        let follower = Follower::new(budget_bytes);
        let (assignment, mut expected) = (follower.follow(0), Vec::new());
        let mut sizes =
            [[0, 900, 20_000, 70_000].repeat(5), vec![200_000, 300_000, MIB, 5 * MIB / 4]].concat();
        fastrand::shuffle(&mut sizes);
        for (round, sizes) in (0..).zip(sizes.chunks(8)) {
            let end = round * 8 + 8;
            let whole: Vec<u8> =
                (end - 8..).zip(sizes).flat_map(|(at, size)| batch(at, EPOCH, *size)).collect();
            let partial = &batch(end, EPOCH, 5000)[..[5, 30, 4000][round as usize]];
            let outcome = follower.receive(&assignment, records([&whole, partial].concat(), 100)).await;
            assert!(matches!(outcome, Outcome::Followed(lag) if lag == 100 - end as u64), "{outcome:?}");
            assert_eq!(offsets(&assignment), [0, end, end]);
            expected.extend(whole);
        }
        let stored = std::fs::read(assignment.partition.log().dir().join(format!("{:020}.log", 0))).unwrap();
        assert!(stored == expected, "with {budget_bytes} bytes");
    }
}

#[tokio::test]
async fn a_corrupt_batch_or_one_of_a_later_epoch_ends_the_partitions_response() {
    let follower = Follower::new(8 * MIB);
    for (index, (epoch, value_bytes)) in (0..).zip([(5, 10), (6, 10), (5, 2 * MIB), (6, 2 * MIB)]) {
        let (assignment, mut bad) = (follower.follow(index), batch(1, epoch, value_bytes));
        bad[70] ^= u8::from(epoch == EPOCH);
        let data = records([batch(0, 4, 10), bad, batch(2, EPOCH, 10)].concat(), 3);
        let outcome = follower.receive(&assignment, data).await;
        assert!(matches!(outcome, Outcome::Failed(Failure::Halted(StopReason::Storage(_)))), "{outcome:?}");
        assert_eq!(offsets(&assignment), [0, 0, 1]);
    }
}

#[tokio::test]
async fn a_response_under_an_old_epoch_changes_nothing() {
    let follower = Follower::new(MIB);
    let assignment = follower.follow(0);
    assignment.partition.set_leadership(Leadership { is_leader: false, epoch: EPOCH + 1 });
    let outcome = follower.receive(&assignment, records(batch(0, EPOCH, 10), 1)).await;
    assert!(matches!(outcome, Outcome::Failed(Failure::Halted(StopReason::Stale))), "{outcome:?}");
    assert_eq!(offsets(&assignment), [0, 0, 0]);
}

#[tokio::test]
async fn a_divergence_truncates_to_the_common_end_and_leaves_the_high_watermark() {
    let follower = Follower::new(MIB);
    let assignment = follower.follow(0);
    let batches =
        (0..).zip([1, 1, 1, 1, 3, 3]).flat_map(|(offset, epoch)| batch(offset, epoch, 10)).collect();
    follower
        .receive(&assignment, FetchResponsePartitionData { log_start_offset: 1, ..records(batches, 2) })
        .await;
    // The last test case follows an unclean leader election.
    for (epoch, end_offset, expected) in [(2, 9, [1, 2, 4]), (1, 3, [1, 2, 3]), (1, 1, [1, 1, 1])] {
        let diverging_epoch = FetchResponseEpochEndOffset { epoch, end_offset, ..Default::default() };
        let data = FetchResponsePartitionData { diverging_epoch, ..records(Vec::new(), 9) };
        assert!(matches!(follower.receive(&assignment, data).await, Outcome::Truncated));
        assert_eq!(offsets(&assignment), expected);
    }
    for offset in [0, 70] {
        reset::truncate(assignment.partition.log(), offset, "").unwrap();
        assert_eq!(offsets(&assignment), [offset; 3]);
    }
}

#[tokio::test]
async fn a_follower_does_not_fetch_until_a_failed_write_of_its_log_start_is_repeated() {
    let follower = Follower::new(MIB);
    let assignment = follower.follow(0);
    let checkpoint = assignment.partition.log().dir().with_file_name("log-start-offset-checkpoint");
    let _ = std::fs::remove_file(&checkpoint);
    std::fs::create_dir(&checkpoint).unwrap();
    let batches = [batch(0, EPOCH, 10), batch(1, EPOCH, 10)].concat();
    let data = FetchResponsePartitionData { log_start_offset: 1, ..records(batches, 2) };
    assert!(matches!(follower.receive(&assignment, data).await, Outcome::Failed(_)));
    assert!(log_start::persist(&assignment.partition).is_err());
    assert!(matches!(assignment.reset_cause(), Some(Cause::Unsynced)));
    std::fs::remove_dir(&checkpoint).unwrap();
    log_start::persist(&assignment.partition).unwrap();
    assert!(assignment.reset_cause().is_none());
    assert!(std::fs::read_to_string(&checkpoint).unwrap().ends_with("t 0 1\n"));
}

#[test]
fn an_empty_log_is_compared_with_the_leaders_start_unless_its_replica_is_electable() {
    let follower = Follower::new(0);
    let mut assignment = follower.follow(0);
    let log = Arc::clone(assignment.partition.log());
    assert!(assignment.reset_cause().is_none(), "nothing lies below offset 0");
    log.append_replicated(&[batch(0, 2, 10), batch(1, 2, 10)].concat(), EPOCH, 0).unwrap();
    log.advance_high_watermark(2);
    log.delete_records(1).unwrap();
    assert!(assignment.reset_cause().is_none(), "the leader checks the last epoch");
    log.delete_records(2).unwrap();
    assert!(matches!(assignment.reset_cause(), Some(Cause::Empty)));
    reset::truncate(&log, 70, "").unwrap();
    assert!(matches!(assignment.reset_cause(), Some(Cause::Empty)));
    assignment.is_electable = true;
    assert!(assignment.reset_cause().is_none());
}

/// The request as the leader decodes it: the session's epoch, the wanted partitions and the forgotten ones.
fn decoded(changes: Option<Changes>) -> (i32, Vec<i32>, Vec<i32>) {
    let settings = &Settings::new(&BrokerConfig::embedded().unwrap().config);
    let mut bytes = Vec::new();
    let request =
        ReplicaFetch { settings, broker_epoch: 77, max_wait: settings.max_wait, changes: changes.unwrap() };
    request.write(&mut bytes, 17).unwrap();
    let request = FetchRequest::decode(&mut Reader::new(&bytes, usize::MAX), 17).unwrap();
    let mut again = Vec::new();
    request.encode(&mut again, 17).unwrap();
    assert_eq!(again, bytes);
    assert_eq!(
        (request.replica_state.replica_id, request.replica_state.replica_epoch),
        (settings.node_id, 77)
    );
    let wanted = request.topics.iter().flat_map(|it| &it.partitions).map(|it| it.partition).collect();
    (
        request.session_epoch,
        wanted,
        request.forgotten_topics_data.into_iter().flat_map(|it| it.partitions).collect(),
    )
}

fn key(index: i32) -> Key {
    (Uuid([1 + index as u8 / 2; 16]), index)
}

fn session_of(follower: &Follower, partitions: i32) -> Session {
    let mut session = Session::default();
    (0..partitions).for_each(|index| session.assign(key(index), Some(follower.follow(index))));
    assert_eq!(decoded(session.plan(Instant::now(), NO_THROTTLE)), (0, (0..partitions).collect(), vec![]));
    session.epoch.advance(ErrorCode::NONE, 9);
    session
}

#[test]
fn requests_name_only_what_changed_and_a_full_one_serves_the_neglected_first() {
    let follower = Follower::new(0);
    let (mut session, now) = (session_of(&follower, 4), Instant::now());
    assert_eq!(decoded(session.plan(now, NO_THROTTLE)), (1, vec![], vec![]));
    let served = session.get(key(0)).unwrap();
    served.served = 1;
    served.assignment.partition.log().append_replicated(&batch(0, 2, 10), EPOCH, 0).unwrap();
    session.set_state(key(0), State::Fetching);
    assert!(session.requested(key(0)).is_none(), "a response that lists it twice");
    session.set_state(key(1), State::DelayedUntil(now + TICK));
    session.assign(key(2), None);
    assert_eq!(decoded(session.plan(now, NO_THROTTLE)), (1, vec![0], vec![2, 1]));
    assert_eq!(session.requested(key(0)).map(|(_, it)| (it.offset, it.last_epoch)), Some((1, 2)));
    assert_eq!(decoded(session.plan(now + TICK, NO_THROTTLE)), (1, vec![1], vec![]));
    session.epoch = SessionEpoch::default();
    assert_eq!(decoded(session.plan(now + TICK, NO_THROTTLE)), (0, vec![1, 3, 0], vec![]));
}

#[test]
fn a_log_that_empties_before_the_leader_has_checked_it_is_not_fetched_without_a_reset() {
    let follower = Follower::new(0);
    let (mut session, now) = (Session::default(), Instant::now());
    let logs = [0, 1, 2].map(|index| {
        let assignment = Assignment { is_electable: index == 2, ..follower.follow(index) };
        let log = Arc::clone(assignment.partition.log());
        log.append_replicated(&[batch(0, 2, 10), batch(1, 2, 10)].concat(), EPOCH, 0).unwrap();
        log.advance_high_watermark(2);
        session.assign(key(index), Some(assignment));
        log
    });
    assert_eq!(decoded(session.plan(now, NO_THROTTLE)), (0, vec![0, 1, 2], vec![]));
    assert!(session.take_unchecked().is_empty());
    session.get(key(1)).unwrap().is_checked = true;

    session.epoch.restart();
    for log in &logs {
        log.delete_records(2).unwrap();
    }
    assert_eq!(decoded(session.plan(now, NO_THROTTLE)), (0, vec![1, 2], vec![]));
    assert_eq!(session.take_unchecked(), [key(0)]);
    assert!(session.requested(key(0)).is_none());

    // A comparison with the leader's log is valid for only one leader epoch.
    session.epoch.advance(ErrorCode::NONE, 9);
    let assignment = session.get(key(1)).unwrap().assignment.clone();
    session.assign(key(1), Some(Assignment { leader_epoch: EPOCH + 1, ..assignment }));
    session.get(key(0)).unwrap().is_checked = true;
    session.set_state(key(0), State::Fetching);
    assert_eq!(decoded(session.plan(now, NO_THROTTLE)), (1, vec![0], vec![1]));
    assert_eq!(session.take_unchecked(), [key(1)]);
}

#[test]
fn no_fetch_offset_passes_a_batch_that_needs_a_sync() {
    let follower = Follower::new(0);
    let (mut session, now) = (session_of(&follower, 2), Instant::now());
    let assignment = session.get(key(0)).unwrap().assignment.clone();
    let log = assignment.partition.log();
    log.set_config(Arc::new(LogConfig { flush_messages: Some(1), ..LogConfig::default() }));
    log.append_replicated(&batch(0, 2, 10), EPOCH, 0).unwrap();

    // The connection breaks between the append and its sync.
    session.epoch.restart();
    assert_eq!(decoded(session.plan(now, NO_THROTTLE)), (0, vec![1], vec![]));
    assert_eq!(session.take_unchecked(), [key(0)]);
    assert!(matches!(assignment.reset_cause(), Some(Cause::Unsynced)));

    // The pause after a failed sync ends.
    session.epoch.advance(ErrorCode::NONE, 9);
    session.set_state(key(0), State::DelayedUntil(now));
    assert_eq!(decoded(session.plan(now, NO_THROTTLE)), (1, vec![], vec![]));
    assert_eq!(session.take_unchecked(), [key(0)]);

    log.flush(0).unwrap();
    session.set_state(key(0), State::Fetching);
    assert_eq!(decoded(session.plan(now, NO_THROTTLE)), (1, vec![0], vec![]));
    assert_eq!(session.requested(key(0)).map(|(_, it)| it.offset), Some(1));
}

#[test]
fn an_exceeded_throttle_holds_back_only_throttled_partitions_that_lag() {
    let follower = Follower::new(0);
    let (mut session, now) = (session_of(&follower, 3), Instant::now());
    session.get(key(0)).unwrap().lag = Some(0);
    let throttle = Some(|it: &Assignment| it.partition.index() < 2);
    assert_eq!(decoded(session.plan(now, throttle)), (1, vec![], vec![1]));
    session.get(key(0)).unwrap().lag = Some(7);
    session.set_state(key(0), State::Fetching);
    assert_eq!((decoded(session.plan(now, throttle)), session.status()), ((1, vec![], vec![0]), (7, 0)));
    assert_eq!(decoded(session.plan(now + TICK, throttle)), (1, vec![], vec![]));
    session.assign(key(2), None);
    assert!(session.plan(now + TICK, throttle).is_none());
    assert_eq!(decoded(session.plan(now + 2 * TICK, NO_THROTTLE)), (0, vec![0, 1], vec![]));
}
