//! The consumer group protocol (KIP-848) against a coordinator whose every response the test chooses.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weir_client::{Error, ErrorCode};
use weir_protocol::messages::*;
use weir_protocol::records::Codec;
use weir_protocol::wire::Uuid;

use crate::broker::{Action, Cluster, batch, wait_until};
use crate::groups::{cluster, commit_result, config};
use crate::identity::create_again;
use crate::member::Event::{Assigned, Lost, Revoked};
use crate::member::Member;
use crate::producer::advance;

const KIP_848: &str = "group.protocol=consumer";
const MANUAL: &str = "enable.auto.commit=false";

/// The response that the scripted coordinator gives to every heartbeat, until the test changes it.
#[derive(Clone, Default)]
struct Coordinator(Arc<Mutex<ConsumerGroupHeartbeatResponse>>);

impl Coordinator {
    fn start(cluster: &Cluster) -> Self {
        let coordinator = Self::default();
        coordinator.0.lock().heartbeat_interval_ms = 50;
        coordinator.assign(topic_id(cluster, "t"), &[0, 1]);
        let response = coordinator.0.clone();
        cluster.intercept(ApiKey::ConsumerGroupHeartbeat, move |request| {
            let mut response = response.lock();
            let action = request.respond(&*response);
            response.error_code = ErrorCode::NONE;
            action
        });
        coordinator
    }

    fn assign(&self, topic_id: Uuid, partitions: &[i32]) {
        let topic = ConsumerGroupHeartbeatResponseTopicPartitions {
            topic_id,
            partitions: partitions.to_vec(),
            ..Default::default()
        };
        let mut response = self.0.lock();
        response.member_epoch += 1;
        response.assignment = Some(ConsumerGroupHeartbeatResponseAssignment {
            topic_partitions: vec![topic],
            ..Default::default()
        });
    }

    fn fail_once(&self, code: ErrorCode) {
        self.0.lock().error_code = code;
    }
}

fn topic_id(cluster: &Cluster, topic: &str) -> Uuid {
    Uuid::from_halves(1, cluster.partition(topic, 0, |partition| partition.id))
}

fn heartbeats(cluster: &Cluster) -> Vec<ConsumerGroupHeartbeatRequest> {
    cluster.requests(ApiKey::ConsumerGroupHeartbeat).iter().map(|request| request.decode()).collect()
}

fn acknowledged(cluster: &Cluster) -> Vec<i32> {
    let last = heartbeats(cluster).pop().and_then(|request| request.topic_partitions);
    last.into_iter().flatten().flat_map(|topic| topic.partitions).collect()
}

async fn joined(cluster: &Cluster, properties: &[&str]) -> Member {
    let mut member =
        Member::subscribe(config(cluster, &[&[KIP_848, MANUAL], properties].concat()), &["t"]).await;
    member
        .until("it has all records", |member| member.records.len() == 4 && acknowledged(cluster) == [0, 1])
        .await;
    member
}

#[tokio::test]
async fn both_versions_join_with_all_fields_then_send_changes_and_leave() {
    for (version, instance, leave_epoch) in [(0, "group.instance.id=i", -2), (1, "client.id=dynamic", -1)] {
        let cluster = cluster();
        cluster.advertise(ApiKey::ConsumerGroupHeartbeat, 0..=version);
        Coordinator::start(&cluster);
        let member = joined(&cluster, &[instance, "group.remote.assignor=range", "client.rack=r"]).await;
        assert_eq!(member.close().await, [(Assigned, 2), (Revoked, 2)]);
        let sent = heartbeats(&cluster);
        let (first, second, last) = (&sent[0], &sent[1], sent.last().unwrap());
        assert_eq!((first.member_epoch, second.member_epoch, last.member_epoch), (0, 1, leave_epoch));
        assert_eq!((first.server_assignor.as_deref(), first.rack_id.as_deref()), (Some("range"), Some("r")));
        assert_eq!((first.rebalance_timeout_ms, first.topic_partitions.as_deref()), (300_000, Some(&[][..])));
        assert_eq!(
            (&first.subscribed_topic_names, &second.subscribed_topic_names),
            (&Some(vec!["t".into()]), &None)
        );
        assert!(!first.member_id.is_empty() && first.member_id == last.member_id);
    }
}

#[tokio::test]
async fn a_broker_without_the_protocol_gets_a_clear_error() {
    for is_advertised in [false, true] {
        let cluster = cluster();
        Coordinator::start(&cluster).fail_once(ErrorCode::UNSUPPORTED_VERSION);
        if !is_advertised {
            cluster.advertise_kafka_2_1();
        }
        let error = Member::subscribe(config(&cluster, &[KIP_848]), &["t"]).await.error().await;
        assert!(
            matches!(&error, Error::Unsupported(text) if text.contains("group.protocol=classic")),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_revocation_is_acknowledged_only_after_the_application_has_polled() {
    let cluster = cluster();
    let coordinator = Coordinator::start(&cluster);
    let mut member = joined(&cluster, &[]).await;
    coordinator.assign(topic_id(&cluster, "t"), &[1]);
    let count = heartbeats(&cluster).len();
    wait_until("heartbeats continue", || heartbeats(&cluster).len() >= count + 4).await;
    assert_eq!(acknowledged(&cluster), [0, 1]);
    member.until("it is acknowledged", |_| acknowledged(&cluster) == [1]).await;
    assert_eq!(member.events()[..2], [(Assigned, 2), (Revoked, 1)]);
}

#[tokio::test]
async fn a_fenced_member_loses_its_partitions_and_joins_with_epoch_zero() {
    for code in [ErrorCode::FENCED_MEMBER_EPOCH, ErrorCode::UNKNOWN_MEMBER_ID] {
        let cluster = cluster();
        let coordinator = Coordinator::start(&cluster);
        let mut member = joined(&cluster, &[]).await;
        coordinator.fail_once(code);
        member.until("it is back", |member| member.events().len() == 3).await;
        assert_eq!(member.events(), [(Assigned, 2), (Lost, 2), (Assigned, 2)]);
        let joins: Vec<_> =
            heartbeats(&cluster).into_iter().filter(|request| request.member_epoch == 0).collect();
        assert_eq!(joins, [joins[0].clone(), joins[0].clone()]);
    }
}

#[tokio::test]
async fn a_failed_heartbeat_is_followed_by_a_full_one_and_silence_loses_no_partition() {
    let cluster = cluster();
    let coordinator = Coordinator::start(&cluster);
    let mut member = joined(&cluster, &["session.timeout.ms=100000"]).await;
    coordinator.fail_once(ErrorCode::NOT_COORDINATOR);
    let is_resent = |request: &ConsumerGroupHeartbeatRequest| {
        request.member_epoch == 1 && request.subscribed_topic_names.is_some()
    };
    member.until("all fields are sent again", |_| heartbeats(&cluster).iter().any(is_resent)).await;
    assert_eq!(member.events(), [(Assigned, 2)]);
    cluster.clear_hooks();
    cluster.intercept(ApiKey::ConsumerGroupHeartbeat, |_| Action::Stall);
    for _ in 0..30 {
        advance(Duration::from_secs(5)).await;
        member.poll_for(Duration::ZERO).await;
    }
    assert_eq!(member.events(), [(Assigned, 2)]);
}

#[tokio::test]
async fn a_member_keeps_its_partitions_while_the_group_has_no_coordinator() {
    let cluster = cluster();
    let coordinator = Coordinator::start(&cluster);
    let mut member = joined(&cluster, &["session.timeout.ms=1500"]).await;
    cluster.state(|state| state.coordinator = 9);
    coordinator.fail_once(ErrorCode::NOT_COORDINATOR);
    member.poll_for(Duration::from_secs(4)).await;
    assert_eq!(member.events(), [(Assigned, 2)]);
}

#[tokio::test]
async fn a_topic_that_is_created_again_is_revoked_and_assigned_by_its_id() {
    let cluster = cluster();
    let coordinator = Coordinator::start(&cluster);
    let mut member = joined(&cluster, &[]).await;
    cluster.state(|state| state.topics.clear());
    cluster.create_topic("t", 2);
    let new_id = topic_id(&cluster, "t");
    coordinator.assign(new_id, &[0, 1]);
    member.until("it is assigned again", |member| member.events()[1..].contains(&(Assigned, 2))).await;
    assert_eq!(member.events()[1], (Revoked, 2));
    let has_new_id = |request: ConsumerGroupHeartbeatRequest| {
        request.topic_partitions.unwrap().iter().map(|topic| topic.topic_id).eq([new_id])
    };
    wait_until("it is acknowledged", || has_new_id(heartbeats(&cluster).pop().unwrap())).await;
}

#[tokio::test]
async fn a_commit_with_a_stale_epoch_is_repeated_with_the_new_one() {
    let cluster = cluster();
    let coordinator = Coordinator::start(&cluster);
    let member = joined(&cluster, &[]).await;
    cluster.intercept(ApiKey::OffsetCommit, move |request| {
        coordinator.0.lock().member_epoch = 2;
        let is_current = request.decode::<OffsetCommitRequest>().generation_id_or_member_epoch == 2;
        commit_result(if is_current { ErrorCode::NONE } else { ErrorCode::STALE_MEMBER_EPOCH })(request)
    });
    member.consumer.commit().await.unwrap();
    assert_eq!(cluster.count(ApiKey::OffsetCommit), 2);
}

#[tokio::test]
async fn no_record_of_a_topic_that_is_created_again_is_skipped() {
    // A paused partition is not fetched, so the consumer learns that its topic was created again only when the partition is
    // revoked.
    for (fetch_version, is_paused, stores) in
        [(13, false, false), (13, true, false), (13, true, true), (12, true, false)]
    {
        let cluster = cluster();
        cluster.advertise(ApiKey::Fetch, 4..=fetch_version);
        let coordinator = Coordinator::start(&cluster);
        cluster.intercept(ApiKey::OffsetCommit, {
            let cluster = cluster.handle();
            move |request| {
                for commit in &request.decode::<OffsetCommitRequest>().topics[0].partitions {
                    cluster.group("g", |group| {
                        group.commit("t", commit.partition_index, commit.committed_offset)
                    });
                }
                commit_result(ErrorCode::NONE)(request)
            }
        });
        let store = format!("enable.auto.offset.store={}", !stores);
        let mut member =
            joined(&cluster, &["enable.auto.commit=true", "auto.commit.interval.ms=20", &store]).await;
        if stores {
            member.consumer.store_offsets(&member.consumer.positions()).unwrap();
        }
        let is_committed =
            || cluster.group("g", |group| [0, 1].map(|index| group.committed("t", index))) == [Some(2); 2];
        member.until("it commits", |_| is_committed()).await;
        if is_paused {
            member.consumer.pause(&member.consumer.assignment()).unwrap();
        }
        // The group's offsets survive the topic's recreation, as if a commit had arrived before the consumer noticed the new
        // topic.
        create_again(&cluster, [(); 2].map(|()| batch(Codec::None, [b"new"; 5])));
        coordinator.assign(topic_id(&cluster, "t"), &[0, 1]);
        member.records.clear();
        member.until("it is assigned again", |member| member.events()[1..].contains(&(Assigned, 2))).await;
        member.consumer.resume(&member.consumer.paused()).unwrap();
        let has_all =
            |member: &Member| member.records.iter().collect::<std::collections::BTreeSet<_>>().len() == 10;
        member.until("it has every new record", has_all).await;
    }
}

#[test]
fn a_member_leaves_when_its_runtime_ends_without_close() {
    let cluster = cluster();
    Coordinator::start(&cluster);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { drop(joined(&cluster, &[]).await) });
    drop(runtime);
    assert!(heartbeats(&cluster).iter().any(|request| request.member_epoch == -1));
}
