//! Classic groups and commits, under failures that a real coordinator does not produce on demand.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use weir_client::{
    ConsumerConfig, Error, ErrorCode, MemberState, OffsetAndMetadata, Offsets, TopicPartition,
};
use weir_protocol::messages::*;
use weir_protocol::records::Codec;
use weir_protocol::wire::Reader;

use crate::broker::{Action, Cluster, Gate, Request, batch, wait_until};
use crate::member::Event::{Assigned, Lost, Revoked};
use crate::member::{Member, configure};

const COOPERATIVE: &str = "partition.assignment.strategy=cooperative-sticky";
const SHORT_SESSION: &str = "session.timeout.ms=1500";

/// Starts a cluster of two brokers with the topic `t`, which has two partitions of two records each.
pub(crate) fn cluster() -> Cluster {
    let cluster = Cluster::start(2);
    cluster.create_topic("t", 2);
    for partition in 0..2 {
        cluster.append("t", partition, batch(Codec::None, [b"a", b"b"]));
    }
    cluster
}

pub(crate) fn config(cluster: &Cluster, properties: &[&str]) -> ConsumerConfig {
    // A heartbeat times out after at most a third of the session.
    let defaults = ["session.timeout.ms=180000", "heartbeat.interval.ms=30", "retry.backoff.ms=10"];
    let config = configure(&cluster.bootstrap(), "g", &defaults);
    crate::member::with(config, properties)
}

/// Creates a group member that subscribes to the topic `t`, and waits until it has read all of that topic's records.
async fn joined(cluster: &Cluster, properties: &[&str]) -> Member {
    let mut member = Member::subscribe(config(cluster, properties), &["t"]).await;
    member.until("it has all records", |member| member.records.len() == 4).await;
    member
}

fn offsets(offset: i64) -> Offsets {
    [(TopicPartition::new("t", 0), OffsetAndMetadata::new(offset))].into()
}

fn committed(cluster: &Cluster) -> Option<i64> {
    cluster.group("g", |group| group.committed("t", 0))
}

fn refuse_heartbeat(error_code: ErrorCode) -> impl Fn(&Request) -> Action {
    move |request| request.respond(&HeartbeatResponse { error_code, ..Default::default() })
}

fn refuse_join(error_code: ErrorCode) -> impl Fn(&Request) -> Action {
    move |request| request.respond(&JoinGroupResponse { error_code, ..Default::default() })
}

pub(crate) fn commit_result(error_code: ErrorCode) -> impl Fn(&Request) -> Action {
    move |request| {
        let partitions = vec![OffsetCommitResponsePartition { error_code, ..Default::default() }];
        let topics =
            vec![OffsetCommitResponseTopic { name: "t".to_owned(), partitions, ..Default::default() }];
        request.respond(&OffsetCommitResponse { topics, ..Default::default() })
    }
}

/// Polls until the coordinator has seen several more heartbeats, which gives the member time to misbehave.
async fn heartbeats(cluster: &Cluster, member: &mut Member) {
    let count = cluster.count(ApiKey::Heartbeat);
    member.until("more heartbeats arrive", |_| cluster.count(ApiKey::Heartbeat) >= count + 5).await;
}

#[tokio::test]
async fn a_member_joins_commits_and_leaves_on_kafka_2_1_and_4_4() {
    for is_old in [true, false] {
        let cluster = cluster();
        if is_old {
            cluster.advertise_kafka_2_1();
        }
        let events = joined(&cluster, &[]).await.close().await;
        assert_eq!(events, [(Assigned, 2), (Revoked, 2)]);
        assert_eq!(committed(&cluster), Some(2));
        assert_eq!(cluster.group("g", |group| group.member_id.clone()), None);
        let joins = cluster.requests(ApiKey::JoinGroup);
        assert_eq!(joins.len(), if is_old { 1 } else { 2 }, "MEMBER_ID_REQUIRED takes a second request");
        let names: Vec<_> =
            joins[0].decode::<JoinGroupRequest>().protocols.into_iter().map(|p| p.name).collect();
        assert_eq!(names, ["range", "cooperative-sticky"]);
        assert_eq!(
            cluster.requests(ApiKey::OffsetFetch)[0].decode::<OffsetFetchRequest>().require_stable,
            !is_old
        );
    }
}

#[tokio::test]
async fn a_static_member_on_kafka_2_1_gets_a_clear_error() {
    let cluster = cluster();
    cluster.advertise_kafka_2_1();
    let mut member = Member::subscribe(config(&cluster, &["group.instance.id=i"]), &["t"]).await;
    assert!(member.error().await.to_string().contains("group.instance.id needs Kafka 2.3"));
}

#[tokio::test]
async fn temporary_errors_while_joining_are_retried() {
    let cluster = cluster();
    cluster.intercept_once(ApiKey::FindCoordinator, |request| {
        let error_code = ErrorCode::COORDINATOR_NOT_AVAILABLE;
        request.respond(&FindCoordinatorResponse { error_code, ..Default::default() })
    });
    cluster.intercept_once(ApiKey::JoinGroup, refuse_join(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    cluster.intercept_once(ApiKey::JoinGroup, refuse_join(ErrorCode::NOT_COORDINATOR));
    cluster.intercept_once(ApiKey::JoinGroup, |_| Action::DropResponse);
    for error_code in
        [ErrorCode::REBALANCE_IN_PROGRESS, ErrorCode::ILLEGAL_GENERATION, ErrorCode::UNKNOWN_MEMBER_ID]
    {
        cluster.intercept_once(ApiKey::SyncGroup, move |request| {
            request.respond(&SyncGroupResponse { error_code, ..Default::default() })
        });
    }
    cluster.intercept_once(ApiKey::OffsetFetch, |request| {
        request.edit(|response: &mut OffsetFetchResponse| {
            response.topics[0].partitions[0].error_code = ErrorCode::UNSTABLE_OFFSET_COMMIT;
            response.topics[0].partitions[0].committed_offset = 2;
        })
    });
    assert_eq!(joined(&cluster, &[]).await.events(), [(Assigned, 2)]);
}

#[tokio::test]
async fn a_coordinator_that_moves_or_dies_causes_no_rebalance() {
    let cluster = cluster();
    let mut member = joined(&cluster, &[]).await;
    cluster.state(|state| state.coordinator = 1);
    member.consumer.commit_offsets(&offsets(1)).await.unwrap();
    heartbeats(&cluster, &mut member).await;
    cluster.state(|state| (state.coordinator, state.brokers[1].is_down) = (0, true));
    heartbeats(&cluster, &mut member).await;
    assert_eq!(cluster.requests(ApiKey::Heartbeat).last().unwrap().node, 0);
    assert_eq!(member.events(), [(Assigned, 2)]);
}

#[tokio::test]
async fn a_coordinator_that_hangs_during_a_join_is_replaced() {
    let cluster = cluster();
    let handle = cluster.handle();
    for key in [ApiKey::JoinGroup, ApiKey::Heartbeat] {
        let handle = handle.clone();
        cluster.intercept(key, move |request| {
            handle.state(|state| state.coordinator = 1);
            if request.node == 0 { Action::Stall } else { Action::Pass }
        });
    }
    // The member must notice the silent coordinator within its session timeout. The JoinGroup alone would time out only
    // after five minutes.
    joined(&cluster, &[SHORT_SESSION]).await;
}

#[tokio::test]
async fn a_member_keeps_reading_while_its_coordinator_is_silent() {
    for is_rebalancing in [false, true] {
        let cluster = cluster();
        let mut member = joined(&cluster, &[SHORT_SESSION, COOPERATIVE]).await;
        cluster.intercept(ApiKey::JoinGroup, |_| Action::Close);
        match is_rebalancing {
            true => cluster.group("g", |group| group.is_rebalancing = true),
            false => cluster.intercept(ApiKey::Heartbeat, |_| Action::Stall),
        }
        member.poll_for(Duration::from_secs(4)).await;
        cluster.append("t", 0, batch(Codec::None, [b"c"]));
        member.until("it reads the new record", |member| member.records.len() == 5).await;
        assert_eq!(member.events(), [(Assigned, 2)]);
    }
}

#[tokio::test]
async fn a_member_keeps_reading_while_its_group_has_no_coordinator() {
    for is_rebalancing in [false, true] {
        let cluster = cluster();
        let mut member = joined(&cluster, &[SHORT_SESSION, COOPERATIVE]).await;
        if is_rebalancing {
            cluster.intercept(ApiKey::JoinGroup, |_| Action::Close);
            let joins = cluster.count(ApiKey::JoinGroup);
            cluster.group("g", |group| group.is_rebalancing = true);
            member.until("it joins again", |_| cluster.count(ApiKey::JoinGroup) > joins).await;
        }
        cluster.state(|state| state.coordinator = 9);
        member.poll_for(Duration::from_secs(4)).await;
        cluster.append("t", 0, batch(Codec::None, [b"c"]));
        member.until("it reads the new record", |member| member.records.len() == 5).await;
        assert_eq!(member.events(), [(Assigned, 2)]);
    }
}

#[tokio::test]
async fn an_expelled_member_loses_its_partitions_and_claims_none() {
    for (code, keeps_id) in [(ErrorCode::UNKNOWN_MEMBER_ID, false), (ErrorCode::ILLEGAL_GENERATION, true)] {
        let cluster = cluster();
        let mut member = joined(&cluster, &[COOPERATIVE]).await;
        let before = member.consumer.group_metadata().unwrap();
        cluster.intercept_once(ApiKey::Heartbeat, refuse_heartbeat(code));
        member.until("it is back", |member| member.events().len() == 3).await;
        assert_eq!(member.events(), [(Assigned, 2), (Lost, 2), (Assigned, 2)]);
        assert_eq!(member.consumer.group_metadata().unwrap().member_id == before.member_id, keeps_id);
        let subscription = last_subscription(&cluster);
        assert_eq!((subscription.owned_partitions.len(), subscription.generation_id), (0, -1));
    }
}

#[tokio::test]
async fn a_commit_without_a_response_ends_with_the_membership() {
    let cluster = cluster();
    let member = joined(&cluster, &["enable.auto.commit=false"]).await;
    cluster.intercept(ApiKey::OffsetCommit, |_| Action::Stall);
    let expel = async {
        wait_until("the commit is sent", || cluster.count(ApiKey::OffsetCommit) == 1).await;
        cluster.intercept_once(ApiKey::Heartbeat, refuse_heartbeat(ErrorCode::UNKNOWN_MEMBER_ID));
    };
    let offsets = offsets(1);
    let (result, ()) = tokio::join!(member.consumer.commit_offsets(&offsets), expel);
    assert!(matches!(result, Err(Error::CommitFailed { code: None, .. })), "{result:?}");
    assert_eq!(cluster.count(ApiKey::OffsetCommit), 1);
}

fn last_subscription(cluster: &Cluster) -> ConsumerProtocolSubscription {
    let join: JoinGroupRequest = cluster.requests(ApiKey::JoinGroup).last().unwrap().decode();
    ConsumerProtocolSubscription::decode(&mut Reader::new(&join.protocols[0].metadata[2..], 1 << 20), 3)
        .unwrap()
}

#[tokio::test]
async fn a_fenced_static_member_reports_once_and_waits_for_subscribe() {
    let cluster = cluster();
    let mut member = joined(&cluster, &["group.instance.id=i"]).await;
    cluster.intercept_once(ApiKey::Heartbeat, refuse_heartbeat(ErrorCode::FENCED_INSTANCE_ID));
    assert_eq!(member.error().await.code(), Some(ErrorCode::FENCED_INSTANCE_ID));
    member.until("the partitions are lost", |member| member.events().last() == Some(&(Lost, 2))).await;
    member.poll_for(Duration::from_millis(500)).await;
    assert_eq!(cluster.count(ApiKey::JoinGroup), 1);
    let status = member.consumer.status();
    assert!(status.membership == MemberState::Fenced && status.error.is_some(), "{status:?}");
    member.consumer.subscribe(["t"]).unwrap();
    member.until("it is back", |member| member.consumer.assignment().len() == 2).await;
    assert_eq!(member.consumer.status().membership, MemberState::Joined);
}

#[tokio::test]
async fn a_permanent_error_is_reported_once_and_retried_slowly() {
    let cluster = cluster();
    for _ in 0..2 {
        cluster.intercept_once(ApiKey::JoinGroup, refuse_join(ErrorCode::GROUP_AUTHORIZATION_FAILED));
    }
    let mut member = Member::subscribe(config(&cluster, &[]), &["t"]).await;
    assert_eq!(member.error().await.code(), Some(ErrorCode::GROUP_AUTHORIZATION_FAILED));
    member.until("it recovers", |member| member.records.len() == 4).await;
    let joins = cluster.requests(ApiKey::JoinGroup);
    assert!(joins[1].received - joins[0].received >= Duration::from_secs(4));
}

#[tokio::test]
async fn a_malformed_assignment_is_an_error() {
    let cluster = cluster();
    cluster.intercept(ApiKey::SyncGroup, |request| {
        request
            .edit(|response: &mut SyncGroupResponse| response.assignment = b"\0\0\x7f\xff\xff\xff".to_vec())
    });
    let mut member = Member::subscribe(config(&cluster, &[]), &["t"]).await;
    assert!(member.error().await.to_string().contains("assignment is malformed"));
}

#[tokio::test]
async fn the_leader_tolerates_a_broken_member_and_watches_the_topics_of_the_others() {
    let cluster = cluster();
    cluster.create_topic("theirs", 1);
    cluster.intercept(ApiKey::JoinGroup, |request| {
        request.edit(|response: &mut JoinGroupResponse| {
            let theirs = b"\0\0\0\0\0\x01\0\x06theirs\xff\xff\xff\xff";
            for (id, metadata) in [("broken", &b"\0\x03junk"[..]), ("other", theirs)] {
                let (member_id, metadata) = (id.to_owned(), metadata.to_vec());
                response.members.push(JoinGroupResponseMember { member_id, metadata, ..Default::default() });
            }
        })
    });
    let mut member = joined(&cluster, &["metadata.max.age.ms=50"]).await;
    heartbeats(&cluster, &mut member).await;
    assert_eq!(cluster.count(ApiKey::SyncGroup), 1);
    cluster.create_topic("theirs", 3);
    member.until("it rebalances", |_| cluster.count(ApiKey::SyncGroup) == 2).await;
    let sync: SyncGroupRequest = cluster.requests(ApiKey::SyncGroup)[1].decode();
    let indexes = |index: usize| {
        let mut reader = Reader::new(&sync.assignments[index].assignment[2..], 1 << 20);
        let topics = ConsumerProtocolAssignment::decode(&mut reader, 3).unwrap().assigned_partitions;
        topics.into_iter().flat_map(|topic| topic.partitions).collect::<Vec<_>>()
    };
    assert_eq!([0, 1, 2].map(indexes), [vec![0, 1], vec![], vec![0, 1, 2]]);
}

#[tokio::test]
async fn a_missing_topic_is_found_and_a_forbidden_one_is_reported_once() {
    let cluster = cluster();
    cluster.intercept(ApiKey::Metadata, |request| {
        request.edit(|response: &mut MetadataResponse| {
            for topic in response.topics.iter_mut().filter(|topic| topic.name.as_deref() == Some("secret")) {
                topic.error_code = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
            }
        })
    });
    let mut member = Member::subscribe(config(&cluster, &[]), &["t", "later", "secret"]).await;
    assert_eq!(member.error().await.code(), Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
    member.until("it has t", |member| member.consumer.assignment().len() == 2).await;
    cluster.create_topic("later", 1);
    member.until("it has the new topic", |member| member.consumer.assignment().len() == 3).await;
}

#[tokio::test]
async fn a_pattern_excludes_internal_topics() {
    let cluster = cluster();
    cluster.create_topic("__consumer_offsets", 1);
    cluster.intercept(ApiKey::Metadata, |request| {
        request.edit(|response: &mut MetadataResponse| {
            response
                .topics
                .iter_mut()
                .for_each(|topic| topic.is_internal = topic.name.as_deref() != Some("t"));
        })
    });
    let mut member = Member::connect(config(&cluster, &[])).await;
    member.consumer.subscribe_pattern(".*").unwrap();
    member.until("it has all records", |member| member.records.len() == 4).await;
    assert_eq!(last_subscription(&cluster).topics, ["t"]);
}

#[tokio::test]
async fn heartbeats_continue_while_a_listener_runs_and_a_panic_is_reported() {
    let cluster = cluster();
    let mut member = Member::subscribe(config(&cluster, &[]), &["t"]).await;
    let handle = cluster.handle();
    member.listen(move |_, _, _| {
        let handle = handle.clone();
        async move {
            let count = handle.count(ApiKey::Heartbeat);
            wait_until("heartbeats arrive", || handle.count(ApiKey::Heartbeat) >= count + 5).await;
            panic!("the listener fails on purpose");
        }
    });
    assert!(member.error().await.to_string().contains("listener panicked"));
    assert!(cluster.count(ApiKey::Heartbeat) >= 5);
    member.until("it has all records", |member| member.records.len() == 4).await;
}

#[tokio::test]
async fn a_cancelled_commit_cannot_overtake_a_later_one() {
    let cluster = cluster();
    let member = joined(&cluster, &["enable.auto.commit=false"]).await;
    let (gate, older, newer) = (Gate::default(), offsets(1), offsets(2));
    let held = gate.clone();
    cluster.intercept_once(ApiKey::OffsetCommit, move |_| Action::Hold(held.clone()));
    tokio::select! {
        _ = member.consumer.commit_offsets(&older) => panic!("the commit was not held"),
        () = wait_until("it arrives", || cluster.count(ApiKey::OffsetCommit) == 1) => {}
    }
    let release = async {
        sleep(Duration::from_millis(200)).await;
        assert_eq!(cluster.count(ApiKey::OffsetCommit), 1);
        gate.open();
    };
    tokio::join!(member.consumer.commit_offsets(&newer), release).0.unwrap();
    assert_eq!(committed(&cluster), Some(2));
}

#[tokio::test]
async fn auto_commit_does_not_move_a_manual_commit_back() {
    let cluster = cluster();
    let mut member = joined(&cluster, &["auto.commit.interval.ms=10"]).await;
    cluster.append("t", 0, batch(Codec::None, [b"c"]));
    member.until("it has the record", |member| member.records.len() == 5).await;
    member.consumer.commit_offsets(&offsets(3)).await.unwrap();
    let count = cluster.count(ApiKey::OffsetCommit);
    wait_until("the other partition is auto-committed", || cluster.count(ApiKey::OffsetCommit) >= count + 3)
        .await;
    assert_eq!(committed(&cluster), Some(3));
    cluster.append("t", 0, batch(Codec::None, [b"d"]));
    member.until("auto commit resumes", |_| committed(&cluster) == Some(4)).await;
}

#[tokio::test]
async fn a_commit_during_a_cooperative_rebalance_is_repeated_in_the_new_generation() {
    let cluster = cluster();
    let member = joined(&cluster, &[COOPERATIVE, "enable.auto.commit=false"]).await;
    let gate = Gate::default();
    let held = gate.clone();
    cluster.intercept_once(ApiKey::JoinGroup, move |_| Action::StallAfter(0, held.clone()));
    cluster.group("g", |group| group.is_rebalancing = true);
    wait_until("the generation advances", || cluster.group("g", |group| group.generation) == 2).await;
    let subscription = last_subscription(&cluster);
    assert_eq!(
        (&subscription.owned_partitions[0].partitions[..], subscription.generation_id),
        (&[0, 1][..], 1)
    );
    let release = async {
        wait_until("the commit arrives", || cluster.count(ApiKey::OffsetCommit) == 1).await;
        gate.open();
    };
    let offsets = offsets(1);
    tokio::join!(member.consumer.commit_offsets(&offsets), release).0.unwrap();
    assert_eq!((committed(&cluster), cluster.count(ApiKey::OffsetCommit)), (Some(1), 2));
    assert_eq!(member.events(), [(Assigned, 2)]);
}

#[tokio::test]
async fn commit_errors_are_retried_returned_or_reported_once() {
    let cluster = cluster();
    let member = joined(&cluster, &["enable.auto.commit=false"]).await;
    cluster.intercept_once(ApiKey::OffsetCommit, |_| Action::Close);
    cluster.intercept_once(ApiKey::OffsetCommit, commit_result(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    member.consumer.commit_offsets(&offsets(0)).await.unwrap();
    for code in [ErrorCode::OFFSET_METADATA_TOO_LARGE, ErrorCode::ILLEGAL_GENERATION] {
        cluster.intercept_once(ApiKey::OffsetCommit, commit_result(code));
        assert_eq!(member.consumer.commit_offsets(&offsets(1)).await.unwrap_err().code(), Some(code));
    }
    assert!(matches!(member.consumer.commit_offsets(&offsets(-1)).await, Err(Error::Usage(_))));
    member.close().await;

    let mut member = joined(&cluster, &["auto.commit.interval.ms=10"]).await;
    cluster.intercept(ApiKey::OffsetCommit, commit_result(ErrorCode::GROUP_AUTHORIZATION_FAILED));
    assert_eq!(member.error().await.code(), Some(ErrorCode::GROUP_AUTHORIZATION_FAILED));
    let count = cluster.count(ApiKey::OffsetCommit);
    member.until("more commits fail", |_| cluster.count(ApiKey::OffsetCommit) >= count + 3).await;
    assert!(member.consumer.close().await.is_err());
    assert_eq!(
        cluster.group("g", |group| group.member_id.clone()),
        None,
        "it leaves although the commit failed"
    );
}

#[tokio::test]
async fn close_interrupts_a_join_and_is_bounded_without_a_coordinator() {
    let cluster = cluster();
    cluster.intercept(ApiKey::JoinGroup, |request| {
        match request.decode::<JoinGroupRequest>().member_id.as_str() {
            "" => Action::Pass,
            _ => Action::Stall,
        }
    });
    let mut member = Member::subscribe(config(&cluster, &[]), &["t"]).await;
    member.until("it joins", |_| cluster.count(ApiKey::JoinGroup) == 2).await;
    assert_eq!(member.close().await, []);
    assert_eq!(cluster.count(ApiKey::LeaveGroup), 1);

    cluster.clear_hooks();
    let member = joined(&cluster, &["request.timeout.ms=1000", "fetch.max.wait.ms=100"]).await;
    (0..2).for_each(|node| cluster.set_down(node, true));
    let closed = timeout(crate::broker::TIMEOUT, member.consumer.close()).await.unwrap();
    assert!(matches!(closed, Err(Error::Timeout { .. })), "{closed:?}");
}

#[tokio::test]
async fn dropping_a_consumer_leaves_without_committing_and_closes_its_connections() {
    let cluster = cluster();
    drop(joined(&cluster, &["auto.commit.interval.ms=600000"]).await);
    let is_idle = || cluster.state(|state| state.brokers.iter().all(|broker| broker.open_connections == 0));
    wait_until("it has left", || cluster.count(ApiKey::LeaveGroup) == 1 && is_idle()).await;
    assert_eq!(committed(&cluster), None);
}

#[test]
fn a_member_leaves_when_its_runtime_ends_without_close() {
    use tokio::runtime::Builder;
    for (mut builder, is_in_task) in [
        (Builder::new_current_thread(), false),
        (Builder::new_multi_thread(), false),
        (Builder::new_multi_thread(), true),
    ] {
        let cluster = cluster();
        builder.enable_all().build().unwrap().block_on(async {
            let mut member = joined(&cluster, &["auto.commit.interval.ms=600000"]).await;
            if is_in_task {
                tokio::spawn(async move { member.consumer.recv().await });
            }
        });
        assert_eq!(cluster.group("g", |group| group.member_id.clone()), None);
        assert_eq!(committed(&cluster), None);
    }
}

#[test]
fn a_close_that_timed_out_does_not_delay_the_runtimes_end() {
    let cluster = cluster();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let member = joined(&cluster, &[]).await;
        cluster.intercept(ApiKey::OffsetCommit, |_| Action::Stall);
        member.consumer.close_within(Duration::from_millis(50)).await.unwrap_err();
    });
    assert_eq!(cluster.count(ApiKey::LeaveGroup), 0);
}

#[tokio::test]
async fn a_seek_is_not_committed_automatically_before_the_next_poll() {
    let cluster = cluster();
    let mut member = Member::connect(config(&cluster, &["auto.commit.interval.ms=10"])).await;
    let ids = [0, 1].map(|index| TopicPartition::new("t", index));
    member.consumer.assign(ids.clone()).unwrap();
    member.consumer.pause(&ids[1..]).unwrap();
    member.until("it has a poll's records", |member| member.records.len() == 2).await;
    // Record 0 is still being processed. Commits continue for the other partition.
    member.consumer.seek(&ids[0], 1).unwrap();
    let count = cluster.count(ApiKey::OffsetCommit);
    wait_until("more commits arrive", || cluster.count(ApiKey::OffsetCommit) >= count + 3).await;
    assert!(matches!(committed(&cluster), None | Some(0)), "{:?}", committed(&cluster));
    member.consumer.pause(&ids).unwrap();
    member.until("the seek is committed", |_| committed(&cluster) == Some(1)).await;
}
