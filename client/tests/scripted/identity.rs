//! Tests of the clients when a new topic takes over a topic's name, or another cluster takes over a broker's address.

use weir_client::{Consumer, Producer, ProducerConfig, ProducerRecord, TopicPartition};
use weir_protocol::messages::ApiKey;
use weir_protocol::records::Codec;

use crate::broker::{Cluster, Partition, batch, wait_until};
use crate::groups::{cluster, config};
use crate::member::Member;
use crate::producer::{offset, within};
use crate::warnings::{logged, record};

/// Replaces the topic `t` in one step by a new topic of that name, which has one partition for each given batch.
pub(crate) fn create_again(cluster: &Cluster, batches: impl IntoIterator<Item = Vec<u8>>) {
    let partition = |batch| {
        let mut partition = Partition::new(0);
        partition.append(batch);
        partition
    };
    let partitions = batches.into_iter().map(partition).collect();
    cluster.state(|state| state.topics.insert("t".to_owned(), partitions));
}

fn pass_to_another_cluster(cluster: &Cluster, node: i32) {
    cluster.state(|state| state.brokers[node as usize].cluster_id = "other".to_owned());
    cluster.disconnect(node);
}

#[tokio::test]
async fn a_topic_that_is_replaced_between_two_fetches_is_read_from_its_beginning() {
    record();
    let cluster = cluster();
    cluster.advertise(ApiKey::Fetch, 4..=13);
    let mut consumer = Consumer::connect(config(&cluster, &[])).await.unwrap();
    consumer.assign([TopicPartition::new("t", 0)]).unwrap();
    for expected in 0..2 {
        assert_eq!(within(consumer.recv()).await.unwrap().offset(), expected);
    }
    create_again(&cluster, [batch(Codec::None, [b"new"; 5])]);
    for expected in 0..5 {
        assert_eq!(within(consumer.recv()).await.unwrap().offset(), expected);
    }
    logged(&["created again", "t-0"]).await;
}

#[tokio::test]
async fn a_position_in_a_deleted_topic_is_not_committed_automatically() {
    let cluster = cluster();
    cluster.advertise(ApiKey::Fetch, 4..=13);
    let mut member = Member::connect(config(&cluster, &["auto.commit.interval.ms=600000"])).await;
    member.consumer.assign([TopicPartition::new("t", 0)]).unwrap();
    member.until("it has the records", |member| member.records.len() == 2).await;
    cluster.state(|state| state.topics.clear());
    member.until("the topic is missing", |member| member.consumer.status().error.is_some()).await;
    member.close().await;
    assert_eq!(cluster.count(ApiKey::OffsetCommit), 0);
}

#[tokio::test]
async fn a_broker_of_another_cluster_is_neither_read_nor_written() {
    record();
    let cluster = cluster();
    let producer = Producer::connect(ProducerConfig::new(cluster.bootstrap())).await.unwrap();
    let send = async || producer.send(ProducerRecord::new("t").partition(0)).await.unwrap();
    offset(send().await).await;
    let mut member = Member::connect(config(&cluster, &["enable.auto.commit=false"])).await;
    member.consumer.assign([TopicPartition::new("t", 0)]).unwrap();
    member.until("it has the records", |member| member.records.len() == 3).await;

    pass_to_another_cluster(&cluster, 0);
    wait_until("the connections are closed", || {
        cluster.state(|state| state.brokers[0].open_connections == 0)
    })
    .await;
    cluster.take_requests();
    let delivery = send().await;
    let is_named = |error: weir_client::Error| error.to_string().contains("belongs to cluster \"other\"");
    member.until("it fails", |member| member.consumer.status().error.is_some_and(is_named)).await;
    wait_until("the producer has tried", || cluster.count(ApiKey::ApiVersions) >= 10).await;
    assert_eq!((cluster.count(ApiKey::Produce), cluster.count(ApiKey::Fetch)), (0, 0));
    logged(&[&cluster.state(|state| state.brokers[0].address.to_string()), "belongs to cluster"]).await;

    cluster.move_leader("t", 0, 1);
    assert_eq!(offset(delivery).await, 3);
    member.until("it has the record", |member| member.records.len() == 4).await;
}

#[tokio::test]
async fn a_client_follows_only_when_all_bootstrap_servers_belong_to_one_other_cluster() {
    record();
    let cluster = cluster();
    let own = cluster.state(|state| state.brokers[0].cluster_id.clone());
    let mut member = Member::connect(config(&cluster, &["enable.auto.commit=false"])).await;
    member.consumer.assign([TopicPartition::new("t", 0)]).unwrap();
    member.until("it has the records", |member| member.records.len() == 2).await;

    cluster.set_down(1, true);
    pass_to_another_cluster(&cluster, 0);
    member.until("it fails", |member| member.consumer.status().error.is_some()).await;
    create_again(&cluster, [batch(Codec::None, [b"new"; 5])]);
    let attempts = cluster.count(ApiKey::ApiVersions);
    member.until("it has tried again", |_| cluster.count(ApiKey::ApiVersions) >= attempts + 6).await;
    assert_eq!(member.records.len(), 2);

    pass_to_another_cluster(&cluster, 1);
    cluster.set_down(1, false);
    member.until("it has the other cluster's records", |member| member.records.len() == 7).await;
    assert_eq!(member.records[2].1, 0);
    logged(&[&own, "continuing there"]).await;
}
