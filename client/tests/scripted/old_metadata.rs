//! Clients follow the cluster while brokers respond with old metadata.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weir_client::{Codec, Consumer, ConsumerConfig, OffsetReset, Producer, TopicPartition};
use weir_protocol::messages::*;

use crate::broker::{Action, Cluster, batch, wait_until};
use crate::member::Member;
use crate::producer::{offset, send, setup, within};

/// Makes the `stale` brokers repeat the first metadata of topic `t` that they send from now on, to which `age` is applied.
fn freeze(cluster: &Cluster, stale: &'static [i32], age: fn(&mut MetadataResponse)) {
    let frozen = Arc::new(Mutex::new(None));
    cluster.intercept(ApiKey::Metadata, move |request| {
        let frozen = frozen.clone();
        if !stale.contains(&request.node) {
            return Action::Pass;
        }
        request.edit(move |response: &mut MetadataResponse| {
            if !response.topics.is_empty() {
                *response = frozen.lock().get_or_insert_with(|| response.clone()).clone();
                age(response);
            }
        })
    });
}

async fn reader(cluster: &Cluster, max_age: Duration) -> Consumer {
    let client = weir_client::ClientConfig::new(cluster.bootstrap())
        .metadata_max_age(max_age)
        .retry_backoff(Duration::from_millis(5));
    let mut consumer =
        Consumer::connect(ConsumerConfig::from(client).auto_offset_reset(OffsetReset::Earliest))
            .await
            .unwrap();
    consumer.assign([TopicPartition::new("t", 0)]).unwrap();
    consumer
}

/// Writes and reads a record at broker 0, moves the partition to broker 2, and writes and reads another.
async fn follow_a_move(cluster: &Cluster, producer: Producer) {
    let mut consumer = reader(cluster, Duration::MAX).await;
    for number in 0..2 {
        assert_eq!(offset(send(&producer, number).await).await, number);
        assert_eq!(within(consumer.recv()).await.unwrap().offset(), number);
        cluster.move_leader("t", 0, 2);
    }
}

#[tokio::test]
async fn after_an_error_another_broker_is_asked_for_the_leader() {
    let (cluster, config) = setup(3, 1);
    freeze(&cluster, &[0, 1], |_| {});
    follow_a_move(&cluster, Producer::connect(config).await.unwrap()).await;
}

#[tokio::test]
async fn the_leader_that_a_response_names_is_used_although_no_metadata_has_it() {
    let (cluster, config) = setup(3, 1);
    cluster.advertise(ApiKey::Fetch, 4..=17);
    freeze(&cluster, &[0, 1, 2], |response| response.brokers.truncate(2));
    let (node_id, port) = (2, cluster.state(|state| state.brokers[2].address.port()).into());
    let handle = cluster.handle();
    cluster.intercept(ApiKey::Produce, move |request| {
        let leader_epoch = handle.partition("t", 0, |it| it.epoch);
        request.edit(move |response: &mut ProduceResponse| {
            let result = &mut response.responses[0].partition_responses[0];
            if result.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                (result.current_leader.leader_id, result.current_leader.leader_epoch) =
                    (node_id, leader_epoch);
                response.node_endpoints.push(Default::default());
                let node = &mut response.node_endpoints[0];
                (node.node_id, node.host, node.port) = (node_id, "127.0.0.1".to_owned(), port);
            }
        })
    });
    let handle = cluster.handle();
    cluster.intercept(ApiKey::Fetch, move |request| {
        assert_eq!(request.version, 16);
        let handle = handle.clone();
        request.edit(move |response: &mut FetchResponse| {
            let mut results = response.responses.iter_mut().flat_map(|topic| &mut topic.partitions);
            if let Some(result) = results.find(|it| it.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER) {
                (result.current_leader.leader_id, result.current_leader.leader_epoch) =
                    (node_id, handle.partition("t", 0, |it| it.epoch));
                response.node_endpoints.push(Default::default());
                let node = &mut response.node_endpoints[0];
                (node.node_id, node.host, node.port) = (node_id, "127.0.0.1".to_owned(), port);
            }
        })
    });
    follow_a_move(&cluster, Producer::connect(config).await.unwrap()).await;
}

#[tokio::test]
async fn a_named_leader_of_an_earlier_topic_does_not_hold_the_producer() {
    let (cluster, config) = setup(2, 1);
    cluster.intercept_once(ApiKey::Produce, |request| {
        let mut refusal = crate::producer::refusal(request, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let named = &mut refusal.responses[0].partition_responses[0].current_leader;
        (named.leader_id, named.leader_epoch) = (1, 99);
        request.respond(&refusal)
    });
    let producer = Producer::connect(config).await.unwrap();
    assert_eq!(offset(send(&producer, 0).await).await, 0);
    assert!(cluster.requests(ApiKey::Produce).iter().any(|request| request.node == 1));
}

#[tokio::test]
async fn another_broker_is_asked_for_a_coordinator_that_has_moved() {
    let (cluster, config) = setup(3, 1);
    cluster.append("t", 0, batch(Codec::None, [b"a"]));
    let port = cluster.state(|state| {
        state.coordinator = 2;
        state.brokers[0].address.port()
    });
    cluster.intercept(ApiKey::FindCoordinator, move |request| match request.node {
        0 => request.edit(move |response: &mut FindCoordinatorResponse| {
            (response.node_id, response.port) = (0, port.into())
        }),
        _ => Action::Pass,
    });
    within(Producer::connect(config.transactional_id("id"))).await.unwrap();
    let mut member = Member::subscribe(crate::groups::config(&cluster, &[]), &["t"]).await;
    member.until("it has the record", |member| member.records.len() == 1).await;
}

#[tokio::test]
async fn a_broker_that_has_yet_to_learn_of_a_topic_neither_hides_nor_restarts_it() {
    let ages: [fn(&mut MetadataResponse); 2] = [
        |response| response.topics[0].topic_id = weir_protocol::wire::Uuid::from_halves(7, 7),
        |response| {
            response.topics[0].error_code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
            response.topics[0].partitions.clear();
        },
    ];
    for age in ages {
        let (cluster, _) = setup(2, 1);
        cluster.append("t", 0, batch(Codec::None, [b"a"]));
        freeze(&cluster, &[1], age);
        let mut consumer = reader(&cluster, Duration::from_millis(10)).await;
        assert_eq!(within(consumer.recv()).await.unwrap().offset(), 0);
        let asked = || cluster.requests(ApiKey::Metadata).iter().filter(|it| it.node == 1).count();
        wait_until("periodic refreshes have reached the other broker", || asked() >= 4).await;
        assert_eq!(consumer.partitions_for("t").await.unwrap().len(), 1);
        cluster.append("t", 0, batch(Codec::None, [b"b"]));
        assert_eq!(within(consumer.recv()).await.unwrap().offset(), 1);
    }
}

#[tokio::test]
async fn a_leader_with_old_metadata_does_not_hide_that_its_topic_is_deleted() {
    let (cluster, _) = setup(3, 1);
    cluster.append("t", 0, batch(Codec::None, [b"a"]));
    freeze(&cluster, &[0], |_| {});
    let mut consumer = reader(&cluster, Duration::from_secs(300)).await;
    within(consumer.recv()).await.unwrap();
    cluster.state(|state| state.topics.remove("t"));
    within(async {
        while consumer.partitions_for("t").await.is_ok_and(|partitions| !partitions.is_empty()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_periodic_refresh_finds_added_partitions_and_old_metadata_does_not_remove_them() {
    let (cluster, _) = setup(2, 1);
    freeze(&cluster, &[0], |_| {});
    let config = crate::groups::config(&cluster, &["metadata.max.age.ms=20"]);
    let mut member = Member::subscribe(config, &["t"]).await;
    member.until("it has joined", |member| member.owned() == 1).await;
    cluster.create_topic("t", 2);
    member.until("it has both partitions", |member| member.owned() == 2).await;
    cluster.take_requests();
    member.until("both brokers were asked again", |_| cluster.count(ApiKey::Metadata) >= 20).await;
    assert_eq!((member.owned(), cluster.count(ApiKey::JoinGroup)), (2, 0));
}
