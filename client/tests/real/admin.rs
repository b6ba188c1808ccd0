//! The admin client against a real broker.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_client::{
    Admin, ConfigChange, ConfigResource, ConfigSource, Consumer, ConsumerConfig, Error, ErrorCode,
    GroupProtocol, IsolationLevel, NewPartitions, NewTopic, OffsetAndMetadata, OffsetSpec, Offsets,
    ProducerRecord, Result, TopicPartition,
};

use crate::support::{admin, bootstrap, create_topic, create_topic_with, produce, unique, wait_until};

/// Returns the Kafka error code of a failed call, which must not have been retried until its timeout.
#[track_caller]
fn code<T: std::fmt::Debug>(outcome: Result<T>) -> ErrorCode {
    match outcome {
        Err(Error::Broker { code, .. }) => code,
        other => panic!("expected a broker's error, got {other:?}"),
    }
}

/// The value of each partition, or the first error.
fn all<T>(results: BTreeMap<TopicPartition, Result<T>>) -> Result<Vec<T>> {
    results.into_values().collect()
}

async fn wait_for_config(admin: &Admin, resource: &ConfigResource, name: &str, own_value: Option<&str>) {
    wait_until(&format!("{name} of {resource} is {own_value:?}"), async || {
        let configs = admin.describe_config(resource).await.unwrap();
        let own = configs.get(name).filter(|entry| entry.source == resource.own_source());
        own.and_then(|entry| entry.value.as_deref()) == own_value
    })
    .await;
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_topic_is_created_extended_and_deleted() {
    let (admin, name) = (admin().await, unique("admin"));
    let cluster = admin.describe_cluster().await.unwrap();
    assert!(cluster.cluster_id.is_some() && cluster.controller_id.is_some(), "{cluster:?}");
    let port = |port: i32| bootstrap().contains(&format!(":{port}"));
    let broker = cluster.brokers.iter().find(|broker| port(broker.port)).unwrap().id;

    admin.create_topic(NewTopic::new(&name).partitions(2).replication_factor(1)).await.unwrap();
    assert_eq!(code(admin.create_topic(NewTopic::new(&name)).await), ErrorCode::TOPIC_ALREADY_EXISTS);
    admin.create_partitions(&name, NewPartitions::increase_to(9).validate_only(true)).await.unwrap();
    admin
        .create_partitions(&name, NewPartitions::increase_to(3).replica_assignment([vec![broker]]))
        .await
        .unwrap();
    let fewer = admin.create_partitions(&name, NewPartitions::increase_to(1)).await;
    assert_eq!(code(fewer), ErrorCode::INVALID_PARTITIONS);

    wait_until("the topic has three partitions", async || {
        admin.describe_topic(&name).await.unwrap().partitions.len() == 3
    })
    .await;
    let topic = admin.describe_topic(&name).await.unwrap();
    assert!(topic.id.is_some() && !topic.is_internal, "{topic:?}");
    let last = &topic.partitions[2];
    assert_eq!(
        (last.partition, last.leader, &*last.replicas, &*last.isr),
        (2, Some(broker), &[broker][..], &[broker][..])
    );
    assert!(admin.list_topics().await.unwrap().contains(&topic));

    admin.delete_topic(&name).await.unwrap();
    wait_until("the topic is gone", async || admin.describe_topic(&name).await.is_err()).await;
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(code(admin.describe_topic(&name).await), unknown);
    assert_eq!(code(admin.delete_topic(&name).await), unknown);
    assert_eq!(code(admin.create_partitions(&name, NewPartitions::increase_to(4)).await), unknown);
    assert_eq!(code(admin.describe_config(&ConfigResource::topic(&name)).await), unknown);
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_rejected_or_validated_topic_is_not_created() {
    let (admin, name) = (admin().await, unique("admin"));
    let topic = || NewTopic::new(&name);
    for (topic, expected) in [
        (NewTopic::new("no spaces"), ErrorCode::INVALID_TOPIC_EXCEPTION),
        (topic().partitions(0), ErrorCode::INVALID_PARTITIONS),
        (topic().replication_factor(99), ErrorCode::INVALID_REPLICATION_FACTOR),
        (topic().replica_assignment([vec![4711]]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (topic().config("retention.ms", "soon"), ErrorCode::INVALID_CONFIG),
        (topic().config("no.such.config", "1"), ErrorCode::INVALID_CONFIG),
    ] {
        assert_eq!(code(admin.create_topic(topic.clone()).await), expected, "{topic:?}");
    }
    admin.create_topic(topic().validate_only(true)).await.unwrap();
    assert!(admin.list_topics().await.unwrap().iter().all(|topic| topic.name != name));
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn changing_a_topic_config_keeps_the_others() {
    let admin = admin().await;
    let topic = ConfigResource::topic(create_topic_with("admin", 1, &[("retention.ms", "86400000")]).await);
    let changes =
        [ConfigChange::set("max.message.bytes", "4711"), ConfigChange::append("cleanup.policy", "compact")];
    admin.alter_config(&topic, changes).await.unwrap();
    wait_for_config(&admin, &topic, "cleanup.policy", Some("delete,compact")).await;
    wait_for_config(&admin, &topic, "max.message.bytes", Some("4711")).await;

    let half_valid = [ConfigChange::set("retention.ms", "1"), ConfigChange::set("segment.ms", "never")];
    assert_eq!(code(admin.alter_config(&topic, half_valid).await), ErrorCode::INVALID_CONFIG);
    let changes =
        [ConfigChange::delete("max.message.bytes"), ConfigChange::subtract("cleanup.policy", "delete")];
    admin.alter_config(&topic, changes).await.unwrap();
    wait_for_config(&admin, &topic, "cleanup.policy", Some("compact")).await;
    wait_for_config(&admin, &topic, "max.message.bytes", None).await;

    // Describe more config resources than fit in one request. Each error must affect only its own resource.
    let mut resources: Vec<_> = (0..150).map(|_| ConfigResource::topic(unique("absent"))).collect();
    resources.push(topic.clone());
    let mut described = admin.describe_configs(&resources).await.unwrap();
    let retention = &described.remove(&topic).unwrap().unwrap()["retention.ms"];
    assert_eq!(
        (retention.value.as_deref(), retention.source),
        (Some("86400000"), ConfigSource::DynamicTopic)
    );
    assert_eq!(retention.synonyms[0].name, "retention.ms");
    assert_eq!(
        described.into_values().map(code).collect::<Vec<_>>(),
        [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION; 150]
    );
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn broker_configs_and_defaults_are_changed_separately() {
    // This broker config is safe to change, because no other test depends on it.
    const NAME: &str = "log.segment.delete.delay.ms";
    let admin = admin().await;
    let broker = ConfigResource::Broker(admin.describe_cluster().await.unwrap().brokers[0].id);
    for (resource, value) in [(&ConfigResource::BrokerDefaults, "60001"), (&broker, "60002")] {
        admin.alter_config(resource, [ConfigChange::set(NAME, value)]).await.unwrap();
        wait_for_config(&admin, resource, NAME, Some(value)).await;
    }
    wait_for_config(&admin, &ConfigResource::BrokerDefaults, NAME, Some("60001")).await;
    for resource in [&broker, &ConfigResource::BrokerDefaults] {
        admin.alter_config(resource, [ConfigChange::delete(NAME)]).await.unwrap();
        wait_for_config(&admin, resource, NAME, None).await;
    }
    assert_eq!(
        code(admin.describe_config(&ConfigResource::Broker(4711)).await),
        ErrorCode::BROKER_NOT_AVAILABLE
    );
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_groups_offsets_are_altered_and_deleted() {
    let (admin, group, topic) = (admin().await, unique("admin"), create_topic("admin", 2).await);
    let partition = |index| TopicPartition::new(&*topic, index);
    assert_eq!(code(admin.describe_group(&group).await), ErrorCode::GROUP_ID_NOT_FOUND);
    assert_eq!(code(admin.delete_group(&group).await), ErrorCode::GROUP_ID_NOT_FOUND);
    assert_eq!(admin.group_offsets(&group).await.unwrap(), Offsets::new());

    let mut annotated = OffsetAndMetadata::new(7);
    annotated.metadata = "checkpoint".to_owned();
    let mut offsets = Offsets::from([(partition(0), OffsetAndMetadata::new(5)), (partition(1), annotated)]);
    admin.alter_group_offsets(&group, &offsets).await.and_then(all).unwrap();
    let beyond = Offsets::from([0, 2].map(|index| (partition(index), OffsetAndMetadata::new(9))));
    assert_eq!(code(admin.alter_group_offsets(&group, &beyond).await), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(admin.group_offsets(&group).await.unwrap(), offsets);

    let described = admin.describe_group(&group).await.unwrap();
    assert_eq!((&*described.state, &*described.group_type, described.members.len()), ("Empty", "classic", 0));
    assert!(described.coordinator_id.is_some());
    let listed =
        admin.list_groups().await.unwrap().into_iter().find(|listed| listed.group_id == group).unwrap();
    assert_eq!(listed.state.as_deref(), Some("Empty"));

    all(admin.delete_group_offsets(&group, &[partition(0)]).await).unwrap();
    offsets.remove(&partition(0));
    assert_eq!(admin.group_offsets(&group).await.unwrap(), offsets);
    admin.delete_group(&group).await.unwrap();
    assert_eq!(admin.group_offsets(&group).await.unwrap(), Offsets::new());
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn offsets_of_an_unknown_partition_fail_at_once() {
    let (admin, topic) = (admin().await, create_topic("admin", 1).await);
    for partition in [
        TopicPartition::new(&*topic, 1),
        TopicPartition::new(&*topic, -1),
        TopicPartition::new(unique("absent"), 0),
    ] {
        let listed =
            admin.list_offsets(&[(partition.clone(), OffsetSpec::Latest)], IsolationLevel::default()).await;
        assert_eq!(code(listed), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        assert_eq!(
            code(admin.delete_records(&[(partition, 0)]).await),
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        );
    }
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn deleting_records_moves_the_earliest_offset() {
    let (admin, topic) = (admin().await, create_topic_with("admin", 1, &[("retention.ms", "-1")]).await);
    produce((0..10).map(|index| ProducerRecord::new(&topic).value("x").timestamp_ms(1000 + index * 10)))
        .await;
    let partition = TopicPartition::new(&*topic, 0);
    let offset = async |spec| {
        let listed =
            admin.list_offsets(&[(partition.clone(), spec)], IsolationLevel::default()).await.unwrap();
        listed.get(&partition).map(|listed| listed.offset)
    };
    assert_eq!(offset(OffsetSpec::Timestamp(1061)).await, Some(7));
    assert_eq!(offset(OffsetSpec::Timestamp(2000)).await, None);
    assert_eq!(
        code(admin.delete_records(&[(partition.clone(), 11)]).await.and_then(all)),
        ErrorCode::OFFSET_OUT_OF_RANGE
    );
    assert_eq!(admin.delete_records(&[(partition.clone(), 4)]).await.and_then(all).unwrap(), [4]);
    assert_eq!((offset(OffsetSpec::Earliest).await, offset(OffsetSpec::Latest).await), (Some(4), Some(10)));
}

async fn an_active_group_is_described_and_protected(protocol: GroupProtocol, group_type: &str) {
    let (admin, group, topic) = (admin().await, unique("admin"), create_topic("admin", 2).await);
    let partitions = [0, 1].map(|index| TopicPartition::new(&*topic, index));
    let mut config = ConsumerConfig::new(bootstrap()).group_id(&group).group_protocol(protocol);
    config.set("client.id", "billing").unwrap();
    let mut consumer = Consumer::connect(config).await.unwrap();
    consumer.subscribe([&*topic]).unwrap();
    wait_until("the member owns both partitions", async || {
        consumer.poll(Duration::from_millis(50)).await.unwrap();
        consumer.assignment().len() == 2 && admin.describe_group(&group).await.unwrap().state == "Stable"
    })
    .await;

    let described = admin.describe_group(&group).await.unwrap();
    let [member] = &described.members[..] else { panic!("{described:?}") };
    assert_eq!(
        (&*described.group_type, &*member.client_id, &*member.assignment),
        (group_type, "billing", &partitions[..])
    );
    assert_eq!(member.epoch.is_some(), group_type == "consumer");
    let offsets = Offsets::from([(partitions[0].clone(), OffsetAndMetadata::new(0))]);
    assert_eq!(
        code(admin.alter_group_offsets(&group, &offsets).await.and_then(all)),
        ErrorCode::UNKNOWN_MEMBER_ID
    );
    assert_eq!(
        code(all(admin.delete_group_offsets(&group, &partitions).await)),
        ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC
    );
    assert_eq!(code(admin.delete_group(&group).await), ErrorCode::NON_EMPTY_GROUP);
    consumer.close().await.unwrap();
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn an_active_classic_group_is_described_and_protected() {
    an_active_group_is_described_and_protected(GroupProtocol::Classic, "classic").await;
}

mod kip848 {
    #[tokio::test]
    #[ignore = "run by tests/pytest.sh tests/client"]
    async fn an_active_group_is_described_and_protected() {
        super::an_active_group_is_described_and_protected(super::GroupProtocol::Consumer, "consumer").await;
    }
}
