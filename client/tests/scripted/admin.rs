//! The admin client's routing and retries on several brokers, and its behavior with Kafka 2.1.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use weir_client::{
    Admin, ClientConfig, Codec, ConfigChange, ConfigResource, Error, IsolationLevel, NewTopic, OffsetSpec,
    SeenLog, TopicPartition,
};
use weir_protocol::messages::*;

use crate::broker::{Action, Cluster, Request, batch, wait_until};
use crate::producer::advance;

async fn connect(cluster: &Cluster) -> Admin {
    Admin::connect(ClientConfig::new(cluster.bootstrap()).retry_backoff(Duration::from_millis(1)))
        .await
        .unwrap()
}

fn nodes(cluster: &Cluster, key: ApiKey) -> Vec<i32> {
    cluster.requests(key).iter().map(|request| request.node).collect()
}

fn created(request: &Request, error_code: ErrorCode) -> Action {
    let topics = vec![CreatableTopicResult { name: "t".into(), error_code, ..Default::default() }];
    request.respond(&CreateTopicsResponse { topics, ..Default::default() })
}

#[tokio::test]
async fn topic_changes_follow_the_controller() {
    let cluster = Cluster::start(3);
    cluster.advertise_kafka_2_1();
    let admin = connect(&cluster).await;
    // Successive Metadata responses name as the controller: broker 1, which has resigned; then no broker; then broker 2.
    let controller = Arc::new(AtomicI32::new(1));
    let named = controller.clone();
    cluster.intercept(ApiKey::Metadata, move |request| {
        let id = named.compare_exchange(-1, 2, Ordering::SeqCst, Ordering::SeqCst).unwrap_or_else(|id| id);
        request.edit(move |response: &mut MetadataResponse| response.controller_id = id)
    });
    let handle = cluster.handle();
    cluster.intercept(ApiKey::CreateTopics, move |request| {
        if request.node != 2 {
            controller.store(-1, Ordering::SeqCst);
            return created(request, ErrorCode::NOT_CONTROLLER);
        }
        handle.create_topic("t", 1);
        created(request, ErrorCode::NONE)
    });
    // Spawning also proves that the future is Send.
    let topic = NewTopic::new("t").partitions(1).replication_factor(1);
    tokio::spawn(async move { admin.create_topic(topic).await }).await.unwrap().unwrap();
    assert_eq!(nodes(&cluster, ApiKey::CreateTopics), [1, 2]);
}

#[tokio::test]
async fn creating_a_topic_waits_for_a_broker_that_lags() {
    let cluster = Cluster::start(2);
    let admin = connect(&cluster).await;
    cluster.create_topic("t", 1);
    cluster.intercept(ApiKey::CreateTopics, |request| created(request, ErrorCode::NONE));
    let asks = |request: &Request| {
        request.node == 1 && request.decode::<MetadataRequest>().topics != Some(Vec::new())
    };
    cluster.intercept_once(ApiKey::Metadata, move |request| {
        if !asks(request) {
            return Action::Pass;
        }
        request.edit(|response: &mut MetadataResponse| response.topics[0].partitions.clear())
    });
    admin.create_topic(NewTopic::new("t")).await.unwrap();
    assert_eq!(cluster.requests(ApiKey::Metadata).iter().filter(|request| asks(request)).count(), 2);
}

#[tokio::test]
async fn a_creation_that_is_still_in_progress_is_not_repeated() {
    let cluster = Cluster::start(1);
    cluster.intercept(ApiKey::CreateTopics, |request| created(request, ErrorCode::REQUEST_TIMED_OUT));
    let error = connect(&cluster).await.create_topic(NewTopic::new("t")).await.unwrap_err();
    assert_eq!((error.code(), cluster.count(ApiKey::CreateTopics)), (Some(ErrorCode::REQUEST_TIMED_OUT), 1));
}

#[tokio::test]
async fn kafka_2_1_gets_its_own_defaults_and_no_lossy_config_change() {
    let cluster = Cluster::start(1);
    cluster.advertise_kafka_2_1();
    cluster.intercept(ApiKey::DescribeConfigs, |request| {
        let configs = [("num.partitions", "4"), ("default.replication.factor", "3")].map(|(name, value)| {
            DescribeConfigsResourceResult {
                name: name.into(),
                value: Some(value.into()),
                ..Default::default()
            }
        });
        let result = DescribeConfigsResult {
            resource_type: 4,
            resource_name: "0".into(),
            configs: configs.into(),
            ..Default::default()
        };
        request.respond(&DescribeConfigsResponse { results: vec![result], ..Default::default() })
    });
    let handle = cluster.handle();
    cluster.intercept(ApiKey::CreateTopics, move |request| {
        let topic = request.decode::<CreateTopicsRequest>().topics.remove(0);
        if topic.replication_factor < 1 {
            return created(request, ErrorCode::INVALID_REPLICATION_FACTOR);
        }
        handle.create_topic("t", topic.num_partitions);
        created(request, ErrorCode::NONE)
    });
    let admin = connect(&cluster).await;
    admin.create_topic(NewTopic::new("t").partitions(2)).await.unwrap();
    let sent = cluster.requests(ApiKey::CreateTopics).pop().unwrap().decode::<CreateTopicsRequest>();
    assert_eq!((sent.topics[0].num_partitions, sent.topics[0].replication_factor), (2, 3));

    let error = admin
        .alter_config(&ConfigResource::topic("t"), [ConfigChange::set("retention.ms", "1")])
        .await
        .unwrap_err();
    assert!(matches!(&error, Error::Unsupported(reason) if reason.contains("Kafka 2.3")), "{error}");
    let mut results = admin.delete_group_offsets("g", &[TopicPartition::new("t", 0)]).await;
    let error = results.pop_first().unwrap().1.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error}");
}

#[tokio::test]
async fn a_brokers_configs_go_to_that_broker() {
    let cluster = Cluster::start(3);
    cluster.intercept(ApiKey::IncrementalAlterConfigs, |request| {
        request.respond(&IncrementalAlterConfigsResponse {
            responses: vec![Default::default()],
            ..Default::default()
        })
    });
    let admin = connect(&cluster).await;
    let change = ConfigChange::set("ssl.key.password", "secret");
    assert!(!format!("{change:?}").contains("secret"));
    for id in [2, 0, 1] {
        admin.alter_config(&ConfigResource::Broker(id), [change.clone()]).await.unwrap();
    }
    assert_eq!(nodes(&cluster, ApiKey::IncrementalAlterConfigs), [2, 0, 1]);
}

#[tokio::test]
async fn groups_are_listed_from_every_broker_or_not_at_all() {
    let cluster = Cluster::start(3);
    cluster.advertise_kafka_2_1();
    let loading = |request: &Request| {
        let error_code = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
        if request.node == 1 {
            request.respond(&ListGroupsResponse { error_code, ..Default::default() })
        } else {
            Action::Pass
        }
    };
    let listing = |request: &Request| {
        let groups = [format!("g{}", request.node), "moving".into()]
            .map(|group_id| ListedGroup { group_id, ..Default::default() });
        request.respond(&ListGroupsResponse { groups: groups.into(), ..Default::default() })
    };
    cluster.intercept_once(ApiKey::ListGroups, loading);
    cluster.intercept(ApiKey::ListGroups, listing);
    let groups = connect(&cluster).await.list_groups().await.unwrap();
    assert_eq!(groups.iter().map(|group| &*group.group_id).collect::<Vec<_>>(), ["g0", "g1", "g2", "moving"]);
    assert_eq!((&groups[0].state, &*groups[0].group_type), (&None, "classic"));

    cluster.clear_hooks();
    cluster.intercept(ApiKey::ListGroups, move |request| {
        if request.node == 1 { loading(request) } else { listing(request) }
    });
    let timeout = Duration::from_secs(100);
    let admin = Admin::connect(ClientConfig::new(cluster.bootstrap()).api_timeout(timeout)).await.unwrap();
    let before = cluster.count(ApiKey::ListGroups);
    let expire = async {
        wait_until("the listing is retried", || cluster.count(ApiKey::ListGroups) > before + 3).await;
        advance(timeout).await;
    };
    let (outcome, ()) = tokio::join!(admin.list_groups(), expire);
    assert!(matches!(outcome, Err(Error::Timeout { .. })), "{outcome:?}");
}

#[tokio::test]
async fn a_group_is_described_by_its_new_coordinator_despite_malformed_assignments() {
    let mut random = weir_testkit::rng();
    // This assignment has an unknown future version, with extra bytes after the known fields.
    let valid =
        [&[0, 9, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 2, 0, 0, 0, 5, 0, 0, 0, 3][..], &[0xff; 4], b"more"]
            .concat();
    let mut assignments = vec![valid.clone(), Vec::new(), vec![0, 0, 0x7f, 0xff, 0xff, 0xff]];
    assignments.extend((0..500).map(|_| {
        let mut bytes = valid[..random.usize(1..=valid.len())].to_vec();
        let index = random.usize(..bytes.len());
        bytes[index] = random.u8(..);
        bytes
    }));
    let members: Vec<_> = (assignments.into_iter().enumerate())
        .map(|(index, member_assignment)| DescribedGroupMember {
            member_id: format!("{index:04}"),
            member_assignment,
            ..Default::default()
        })
        .collect();
    let cluster = Cluster::start(2);
    cluster.advertise_kafka_2_1();
    let handle = cluster.handle();
    cluster.intercept(ApiKey::DescribeGroups, move |request| {
        let mut group =
            DescribeGroupsResponseDescribedGroup { protocol_type: "consumer".into(), ..Default::default() };
        if request.node == 0 {
            handle.state(|state| state.coordinator = 1);
            group.error_code = ErrorCode::NOT_COORDINATOR;
        } else if request.decode::<DescribeGroupsRequest>().groups == ["g"] {
            (group.group_state, group.members) = ("Stable".into(), members.clone());
        } else {
            group.group_state = "Dead".into();
        }
        request.respond(&DescribeGroupsResponse { groups: vec![group], ..Default::default() })
    });
    let admin = connect(&cluster).await;
    let group = admin.describe_group("g").await.unwrap();
    assert_eq!((group.coordinator_id, group.members.len()), (Some(1), 503));
    assert_eq!(group.members[0].assignment, [3, 5].map(|index| TopicPartition::new("t", index)));
    assert!(group.members[1].assignment.is_empty() && group.members[2].assignment.is_empty());
    assert_eq!(admin.describe_group("other").await.unwrap_err().code(), Some(ErrorCode::GROUP_ID_NOT_FOUND));
}

#[tokio::test]
async fn records_are_deleted_at_each_partitions_current_leader() {
    let cluster = Cluster::start(3);
    cluster.create_topic("t", 2);
    let handle = cluster.handle();
    cluster.intercept(ApiKey::DeleteRecords, move |request| {
        handle.move_leader("t", 1, 2);
        let result = |wanted: &DeleteRecordsPartition| DeleteRecordsPartitionResult {
            partition_index: wanted.partition_index,
            low_watermark: wanted.offset,
            error_code: if request.node == wanted.partition_index * 2 {
                ErrorCode::NONE
            } else {
                ErrorCode::NOT_LEADER_OR_FOLLOWER
            },
            ..Default::default()
        };
        let partitions =
            request.decode::<DeleteRecordsRequest>().topics[0].partitions.iter().map(result).collect();
        let topics = vec![DeleteRecordsTopicResult { name: "t".into(), partitions, ..Default::default() }];
        request.respond(&DeleteRecordsResponse { topics, ..Default::default() })
    });
    let admin = connect(&cluster).await;
    let partition = |index| TopicPartition::new("t", index);
    for invalid in [[(partition(0), 1), (partition(1), -1)], [(partition(0), 1), (partition(0), 2)]] {
        assert!(matches!(admin.delete_records(&invalid).await, Err(Error::Usage(_))));
    }
    assert_eq!(cluster.count(ApiKey::DeleteRecords), 0);
    let before = [(partition(0), 5), (partition(1), 7)];
    let results = admin.delete_records(&before).await.unwrap();
    assert_eq!(
        Vec::from_iter(results.into_iter().map(|(partition, start)| (partition, start.unwrap()))),
        before
    );
}

#[tokio::test]
async fn a_deletion_of_seen_records_waits_for_the_high_watermark_of_a_new_leader() {
    let cluster = Cluster::start(2);
    cluster.create_topic("t", 1);
    cluster.append("t", 0, Arc::new(batch(Codec::None, [vec![1], vec![2]])));
    cluster.move_leader("t", 0, 1);
    let attempts = AtomicI32::new(0);
    cluster.intercept(ApiKey::DeleteRecords, move |request| {
        let lags = attempts.fetch_add(1, Ordering::Relaxed) < 2;
        let error_code = if lags { ErrorCode::OFFSET_OUT_OF_RANGE } else { ErrorCode::NONE };
        let partitions =
            vec![DeleteRecordsPartitionResult { low_watermark: 2, error_code, ..Default::default() }];
        let topics = vec![DeleteRecordsTopicResult { name: "t".into(), partitions, ..Default::default() }];
        request.respond(&DeleteRecordsResponse { topics, ..Default::default() })
    });
    let seen = SeenLog { topic_id: None, leader_epoch: Some(0) };
    let deletions = [(TopicPartition::new("t", 0), (2, seen))].into();
    let outcomes = connect(&cluster).await.delete_seen_records(&deletions).await.unwrap();
    assert_eq!(Vec::from_iter(outcomes.into_values().map(Result::unwrap)), [2]);
    assert_eq!(cluster.count(ApiKey::OffsetForLeaderEpoch), 3, "each attempt checks the log");
}

#[tokio::test]
async fn a_failing_leader_hides_no_result_of_the_others() {
    let cluster = Cluster::start(2);
    cluster.create_topic("t", 3);
    [0, 1, 0].into_iter().zip(0..).for_each(|(node, index)| cluster.move_leader("t", index, node));
    cluster.intercept(ApiKey::DeleteRecords, |request| {
        let result = |wanted: &DeleteRecordsPartition| DeleteRecordsPartitionResult {
            partition_index: wanted.partition_index,
            low_watermark: wanted.offset,
            error_code: if wanted.offset > 10 { ErrorCode::OFFSET_OUT_OF_RANGE } else { ErrorCode::NONE },
            ..Default::default()
        };
        let partitions =
            request.decode::<DeleteRecordsRequest>().topics[0].partitions.iter().map(result).collect();
        let topics = vec![DeleteRecordsTopicResult { name: "t".into(), partitions, ..Default::default() }];
        match request.node {
            0 => request.respond(&DeleteRecordsResponse { topics, ..Default::default() }),
            _ => Action::Close,
        }
    });
    let timeout = Duration::from_secs(100);
    let admin = Admin::connect(ClientConfig::new(cluster.bootstrap()).api_timeout(timeout)).await.unwrap();
    let before = [(0, 5), (1, 5), (2, 99)].map(|(index, offset)| (TopicPartition::new("t", index), offset));
    let expire = async {
        wait_until("the deletion is retried", || cluster.count(ApiKey::DeleteRecords) > 3).await;
        advance(timeout).await;
    };
    let (outcomes, ()) = tokio::join!(admin.delete_records(&before), expire);
    let outcomes = Vec::from_iter(outcomes.unwrap().into_values());
    let is_expected = matches!(
        outcomes[..],
        [Ok(5), Err(Error::Timeout { .. }), Err(Error::Broker { code: ErrorCode::OFFSET_OUT_OF_RANGE, .. })]
    );
    assert!(is_expected, "{outcomes:?}");
    assert_eq!(nodes(&cluster, ApiKey::DeleteRecords).iter().filter(|node| **node == 0).count(), 1);
}

#[tokio::test]
async fn a_response_without_the_requested_item_is_an_error() {
    let cluster = Cluster::start(1);
    cluster.intercept(ApiKey::CreateTopics, |request| request.respond(&CreateTopicsResponse::default()));
    let error = connect(&cluster).await.create_topic(NewTopic::new("t")).await.unwrap_err();
    assert!(error.to_string().contains("no result"), "{error}");
}

#[tokio::test]
async fn calls_survive_the_loss_of_a_broker_and_can_be_spawned() {
    let cluster = Cluster::start(3);
    cluster.create_topic("t", 1);
    let admin = connect(&cluster).await;
    cluster.set_down(0, true);
    cluster.move_leader("t", 0, 1);
    cluster.state(|state| state.coordinator = 2);
    let calls = async move {
        let partition = TopicPartition::new("t", 0);
        let listed =
            admin.list_offsets(&[(partition.clone(), OffsetSpec::Latest)], IsolationLevel::default()).await?;
        let offsets =
            [(partition.clone(), weir_client::OffsetAndMetadata::new(listed[&partition].offset))].into();
        admin.alter_group_offsets("g", &offsets).await?.remove(&partition).unwrap()?;
        assert_eq!(admin.group_offsets("g").await?, offsets);
        assert_eq!(admin.describe_topic("t").await?.partitions[0].leader, Some(1));
        admin.describe_cluster().await
    };
    assert_eq!(tokio::spawn(calls).await.unwrap().unwrap().brokers.len(), 2);
}

/// This compiles only if the futures of the remaining admin calls are `Send`, so that they can be spawned too.
fn _calls_are_send(admin: &Admin, resource: &ConfigResource) -> impl Send {
    (
        (
            admin.list_topics(),
            admin.delete_topic("t"),
            admin.create_partitions("t", weir_client::NewPartitions::increase_to(2)),
        ),
        (admin.describe_config(resource), admin.describe_configs(&[]), admin.alter_config(resource, [])),
        (admin.list_groups(), admin.describe_group("g"), admin.delete_group("g")),
        (admin.delete_records(&[]), admin.delete_group_offsets("g", &[]), admin.delete_acls(&[])),
    )
}

#[tokio::test]
async fn a_lazy_admin_waits_for_the_cluster_in_its_first_call() {
    let cluster = Cluster::start(1);
    cluster.set_down(0, true);
    let admin = Admin::connect_lazy(ClientConfig::new(cluster.bootstrap())).unwrap();
    let start = async {
        crate::warnings::logged(&[&cluster.bootstrap()]).await;
        cluster.set_down(0, false);
    };
    crate::warnings::record();
    assert_eq!(tokio::join!(admin.describe_cluster(), start).0.unwrap().brokers.len(), 1);
}
