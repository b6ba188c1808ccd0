//! For each API, the requests that show how it is authorized. An advertised API without a probe fails the comparison.

use std::collections::{BTreeMap, BTreeSet};

use weir_protocol::messages::*;
use weir_protocol::records::{BatchBuilder, Codec};
use weir_protocol::wire::Uuid;
use weir_testkit::wait_until;

use super::batch::{idempotent, with_header};
use super::value::{Aliases, Value};
use crate::support::Client;

/// The topics that the authorization tests use. The last one does not exist.
pub(crate) const TOPICS: [&str; 4] = ["a", "ab", "b", "absent"];
/// The group ids that the authorization tests use, which also serve as transactional ids.
pub(crate) const GROUPS: [&str; 4] = TOPICS;

/// A connection to one broker, and the responses that it has received.
pub(crate) struct Side {
    pub(crate) client: Client,
    pub(crate) version: i16,
    pub(crate) responses: Vec<Value>,
    pub(crate) aliases: Aliases,
    ids: BTreeMap<String, Uuid>,
}

impl Side {
    pub(crate) fn new(client: Client) -> Self {
        Side { client, version: 0, responses: Vec::new(), aliases: Aliases::default(), ids: BTreeMap::new() }
    }

    pub(crate) fn set_ids(&mut self, ids: BTreeMap<String, Uuid>) {
        ids.iter().for_each(|(name, id)| self.aliases.add(id.to_string(), format!("<{name}>")));
        self.ids = ids;
    }

    pub(crate) fn id(&self, topic: &str) -> Uuid {
        self.ids.get(topic).copied().unwrap_or(Uuid::from_halves(7, 7))
    }
}

/// Builds a struct, with defaults for the fields that are not given.
macro_rules! new {
    ($type:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => { $type { $($field $(: $value)?,)* ..Default::default() } };
}

/// Builds a list with one struct for each name, with defaults for the fields that are not given.
macro_rules! each {
    ($names:expr, |$name:ident| $type:ident $fields:tt) => { $names.iter().map(|&$name| new!($type $fields)).collect::<Vec<_>>() };
}

/// Sends a request in the API version chosen for this connection, and keeps the response.
macro_rules! ask {
    ($side:ident, $response:ident, $type:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink};
        struct Probe($type);
        impl $crate::support::Call for Probe {
            type Response = $response;
            const API: ApiKey = $type::API_KEY;
            fn write(&self, w: &mut dyn Sink, version: i16) -> Result<(), EncodeError> {
                self.0.encode(w, version)
            }
            fn read(r: &mut Reader<'_>, version: i16) -> Result<$response, DecodeError> {
                $response::decode(r, version)
            }
        }
        let request = Probe($type { $($field $(: $value)?,)* ..Default::default() });
        let response = $side.client.call_or_reason(&request, $side.version);
        let response = response.unwrap_or_else(|reason| panic!("the broker {reason}: v{} {:?}", $side.version, request.0));
        $side.responses.push($crate::beside_kafka::value::Value::of(&response));
        response
    }};
}
pub(crate) use {ask, each, new};

/// The id of an open transaction and of a consumer group with a member.
pub(crate) fn in_use(name: &str) -> String {
    format!("{name}-in-use")
}

/// A member's first heartbeat, still without a subscription.
pub(crate) fn join(group_id: String) -> ConsumerGroupHeartbeatRequest {
    new!(ConsumerGroupHeartbeatRequest {
        group_id,
        member_id: "member".into(),
        rebalance_timeout_ms: 600_000,
        topic_partitions: Some(Vec::new())
    })
}

pub(crate) fn all_acls() -> DeleteAclsFilter {
    let (resource_name_filter, principal_filter, host_filter) = (None, None, None);
    new!(DeleteAclsFilter {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        resource_name_filter,
        principal_filter,
        host_filter
    })
}

pub(crate) fn describe_acls(it: &DeleteAclsFilter) -> DescribeAclsRequest {
    let DeleteAclsFilter {
        resource_type_filter,
        resource_name_filter,
        pattern_type_filter,
        principal_filter,
        ..
    } = it.clone();
    new!(DescribeAclsRequest {
        resource_type_filter,
        resource_name_filter,
        pattern_type_filter,
        principal_filter,
        host_filter: it.host_filter.clone(),
        operation: it.operation,
        permission_type: it.permission_type
    })
}

pub(crate) fn list_offsets(side: &mut Side) -> ListOffsetsResponse {
    let topics = each!(TOPICS, |t| ListOffsetsTopic {
        name: t.into(),
        partitions: vec![new!(ListOffsetsPartition { timestamp: -1 })]
    });
    ask!(side, ListOffsetsResponse, ListOffsetsRequest { replica_id: -1, topics })
}

pub(crate) fn commit(side: &mut Side, group: &str) -> OffsetCommitResponse {
    let topics = each!(TOPICS, |t| OffsetCommitRequestTopic {
        name: t.into(),
        topic_id: side.id(t),
        partitions: vec![Default::default()]
    });
    ask!(side, OffsetCommitResponse, OffsetCommitRequest { group_id: group.into(), topics })
}

/// Sends the authorization test requests for `api`. Returns how many of the responses are compared in full. The others
/// depend on timing or on features, so only their authorization errors are compared.
pub(crate) fn probe(side: &mut Side, api: ApiKey, set: usize, random: &mut fastrand::Rng) -> usize {
    let is_stable =
        data(side, api, set) || groups(side, api) || topics(side, api, random) || cluster(side, api, random);
    match api {
        ApiKey::Metadata => 2 + usize::from(side.version >= 12),
        ApiKey::FindCoordinator => GROUPS.len(),
        // The SASL APIs need no test request, because every connection has already used them to authenticate.
        ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => 0,
        _ if is_stable || transactions_and_consumers(side, api, set) => usize::MAX,
        _ if super::typed_probes::probe(side, api) => 0,
        _ => panic!("{api} is advertised and has no authorization probe; add one to {}", file!()),
    }
}

fn data(side: &mut Side, api: ApiKey, set: usize) -> bool {
    let version = side.version;
    match api {
        ApiKey::Produce => {
            let mut batch = BatchBuilder::new(Codec::None);
            batch.append(1 << 41, None, Some(b"value"), &[]).unwrap();
            let partitions = vec![new!(PartitionProduceData { records: Some(batch.build().unwrap()) })];
            let topic_data = each!(TOPICS, |t| TopicProduceData {
                name: t.into(),
                topic_id: side.id(t),
                partition_data: partitions.clone()
            });
            ask!(
                side,
                ProduceResponse,
                ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data: topic_data.clone() }
            );
            let batch = with_header(&idempotent((1 << 40, 0), 0, 1), |header| header.set_transactional(true));
            for id in ["a", "b"] {
                let mut topic_data = topic_data.clone();
                topic_data.iter_mut().for_each(|topic| topic.partition_data[0].records = Some(batch.clone()));
                let transactional_id = Some(id.into());
                ask!(
                    side,
                    ProduceResponse,
                    ProduceRequest { transactional_id, acks: -1, timeout_ms: 30_000, topic_data }
                );
            }
        }
        ApiKey::Fetch => {
            let partitions = vec![new!(FetchPartition { partition_max_bytes: 1 })];
            let topics = each!(TOPICS, |t| FetchTopic {
                topic: t.into(),
                topic_id: side.id(t),
                partitions: partitions.clone()
            });
            ask!(side, FetchResponse, FetchRequest { topics: topics.clone() });
            // A follower's fetch that passes authorization gets an error for an unknown partition.
            let topics = each!([TOPICS[3]], |t| FetchTopic {
                topic: t.into(),
                topic_id: side.id(t),
                partitions: partitions.clone()
            });
            let (replica_id, state_id) = if version < 15 { (9, -1) } else { (-1, 9) };
            ask!(
                side,
                FetchResponse,
                FetchRequest {
                    topics,
                    replica_id,
                    replica_state: new!(FetchRequestReplicaState { replica_id: state_id })
                }
            );
        }
        ApiKey::ListOffsets => drop(list_offsets(side)),
        ApiKey::Metadata => {
            let new = [format!("a-new-{set}"), format!("b-new-{set}")];
            let named =
                |names: &[&str]| Some(each!(names, |t| MetadataRequestTopic { name: Some(t.into()) }));
            let by_id = Some(each!(TOPICS, |t| MetadataRequestTopic { name: None, topic_id: side.id(t) }));
            // Before version 4, every Metadata request may create topics automatically.
            let mut asked = vec![
                ((version == 0).then(Vec::new), version < 4),
                (named(&TOPICS[..3 + usize::from(version >= 4)]), version < 4),
            ];
            asked.extend((version >= 12).then_some((by_id, false)));
            asked.push((named(&[&new[0], &new[1]]), true));
            for (index, (topics, allow_auto_topic_creation)) in asked.into_iter().enumerate() {
                ask!(
                    side,
                    MetadataResponse,
                    MetadataRequest {
                        topics,
                        allow_auto_topic_creation,
                        include_cluster_authorized_operations: (8..=10).contains(&version),
                        include_topic_authorized_operations: version >= 8
                    }
                );
                // Only weir has the partitions of a new topic in the response that creates it.
                if allow_auto_topic_creation && index >= 2 {
                    side.responses
                        .last_mut()
                        .unwrap()
                        .at("topics[].partitions", &mut |it| *it = Value::List(Vec::new()));
                }
            }
        }
        ApiKey::DeleteRecords => {
            let topics = each!(TOPICS, |t| DeleteRecordsTopic {
                name: t.into(),
                partitions: vec![Default::default()]
            });
            ask!(side, DeleteRecordsResponse, DeleteRecordsRequest { topics, timeout_ms: 30_000 });
        }
        ApiKey::InitProducerId => {
            for transactional_id in [None, Some("a".into()), Some("b".into())] {
                ask!(
                    side,
                    InitProducerIdResponse,
                    InitProducerIdRequest { transactional_id, transaction_timeout_ms: 60_000 }
                );
                // Kafka loads its first block of producer ids in the background.
                side.responses.last_mut().unwrap().at("error_code", &mut |it| {
                    if *it == Value::Text(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS.to_string()) {
                        *it = Value::Text(ErrorCode::NONE.to_string());
                    }
                });
            }
        }
        ApiKey::OffsetForLeaderEpoch => {
            let topics = each!(TOPICS, |t| OffsetForLeaderTopic {
                topic: t.into(),
                partitions: vec![Default::default()]
            });
            ask!(side, OffsetForLeaderEpochResponse, OffsetForLeaderEpochRequest { topics });
        }
        ApiKey::DescribeProducers => {
            let topics = each!(TOPICS, |t| DescribeProducersRequestTopicRequest {
                name: t.into(),
                partition_indexes: vec![0]
            });
            ask!(side, DescribeProducersResponse, DescribeProducersRequest { topics });
        }
        _ => return false,
    }
    true
}

fn groups(side: &mut Side, api: ApiKey) -> bool {
    let version = side.version;
    let all = || GROUPS.map(String::from).to_vec();
    match api {
        ApiKey::DescribeGroups => drop(ask!(
            side,
            DescribeGroupsResponse,
            DescribeGroupsRequest { groups: all(), include_authorized_operations: version >= 3 }
        )),
        ApiKey::ListGroups => drop(ask!(side, ListGroupsResponse, ListGroupsRequest {})),
        ApiKey::DeleteGroups => {
            drop(ask!(side, DeleteGroupsResponse, DeleteGroupsRequest { groups_names: all() }))
        }
        ApiKey::OffsetCommit => GROUPS[..3].iter().for_each(|group| drop(commit(side, group))),
        ApiKey::FindCoordinator => {
            for (key_type, key) in
                (0..=i8::from(version >= 1)).flat_map(|kind| all().into_iter().map(move |key| (kind, key)))
            {
                let (key, coordinator_keys) =
                    if version < 4 { (key, vec![]) } else { (String::new(), vec![key]) };
                ask!(
                    side,
                    FindCoordinatorResponse,
                    FindCoordinatorRequest { key, key_type, coordinator_keys }
                );
            }
        }
        _ => return all().into_iter().all(|group_id| one_group(side, api, group_id)),
    }
    true
}

fn one_group(side: &mut Side, api: ApiKey, group_id: String) -> bool {
    let (version, member_id) = (side.version, "nobody".to_owned());
    match api {
        // Send an invalid session timeout, so that no member actually joins the group.
        ApiKey::JoinGroup => drop(ask!(
            side,
            JoinGroupResponse,
            JoinGroupRequest { group_id, protocol_type: "consumer".into() }
        )),
        ApiKey::Heartbeat => drop(ask!(side, HeartbeatResponse, HeartbeatRequest { group_id, member_id })),
        ApiKey::LeaveGroup if version < 3 => {
            drop(ask!(side, LeaveGroupResponse, LeaveGroupRequest { group_id, member_id }))
        }
        ApiKey::LeaveGroup => drop(ask!(
            side,
            LeaveGroupResponse,
            LeaveGroupRequest { group_id, members: vec![new!(MemberIdentity { member_id })] }
        )),
        ApiKey::SyncGroup => drop(ask!(
            side,
            SyncGroupResponse,
            SyncGroupRequest {
                group_id,
                member_id,
                protocol_type: Some("consumer".into()),
                protocol_name: Some("range".into())
            }
        )),
        ApiKey::OffsetDelete => {
            let topics = each!(TOPICS, |t| OffsetDeleteRequestTopic {
                name: t.into(),
                partitions: vec![Default::default()]
            });
            ask!(side, OffsetDeleteResponse, OffsetDeleteRequest { group_id, topics });
        }
        ApiKey::OffsetFetch if version < 8 => {
            let named = Some(each!(TOPICS, |t| OffsetFetchRequestTopic {
                name: t.into(),
                partition_indexes: vec![0]
            }));
            for topics in [named, None].into_iter().filter(|topics| version >= 2 || topics.is_some()) {
                ask!(side, OffsetFetchResponse, OffsetFetchRequest { group_id: group_id.clone(), topics });
            }
        }
        ApiKey::OffsetFetch => {
            let named = each!(TOPICS, |t| OffsetFetchRequestTopics {
                name: t.into(),
                topic_id: side.id(t),
                partition_indexes: vec![0]
            });
            for topics in [Some(named), None] {
                let groups = vec![new!(OffsetFetchRequestGroup { group_id: group_id.clone(), topics })];
                ask!(side, OffsetFetchResponse, OffsetFetchRequest { groups });
            }
        }
        _ => return false,
    }
    true
}

fn topics(side: &mut Side, api: ApiKey, random: &mut fastrand::Rng) -> bool {
    let (version, validate_only, timeout_ms) = (side.version, true, 30_000);
    let configured = [
        (2, "a"),
        (2, "ab"),
        (2, "b"),
        (2, "absent"),
        (4, "7"),
        (4, ""),
        (16, "metrics"),
        (32, "a"),
        (32, "b"),
    ];
    match api {
        ApiKey::CreateTopics => {
            let topics = each!(["a", "absent", "aa", "bb", "c"], |t| CreatableTopic {
                name: t.into(),
                num_partitions: 1,
                replication_factor: 1
            });
            ask!(side, CreateTopicsResponse, CreateTopicsRequest { topics, validate_only });
            side.responses.last_mut().unwrap().at("topics[].topic_id", &mut Value::mask);
        }
        ApiKey::DeleteTopics if version < 6 => drop(ask!(
            side,
            DeleteTopicsResponse,
            DeleteTopicsRequest { topic_names: TOPICS.map(String::from).into(), timeout_ms }
        )),
        ApiKey::DeleteTopics => {
            let by_id = each!(TOPICS, |t| DeleteTopicState { topic_id: side.id(t) });
            let topics = if random.bool() {
                by_id
            } else {
                each!(TOPICS, |t| DeleteTopicState { name: Some(t.into()) })
            };
            ask!(side, DeleteTopicsResponse, DeleteTopicsRequest { topics, timeout_ms });
        }
        ApiKey::CreatePartitions => {
            let topics =
                each!(TOPICS, |t| CreatePartitionsTopic { name: t.into(), count: 2, assignments: None });
            ask!(
                side,
                CreatePartitionsResponse,
                CreatePartitionsRequest { topics, timeout_ms, validate_only }
            );
        }
        ApiKey::DescribeTopicPartitions => {
            for topics in
                [Vec::new(), each!(TOPICS, |t| DescribeTopicPartitionsRequestTopicRequest { name: t.into() })]
            {
                ask!(side, DescribeTopicPartitionsResponse, DescribeTopicPartitionsRequest { topics });
            }
        }
        ApiKey::DescribeConfigs => {
            let resources = each!([&configured[..], &[(8, "7")]].concat(), |it| DescribeConfigsResource {
                resource_type: it.0,
                resource_name: it.1.into(),
                configuration_keys: Some(vec!["retention.ms".into()])
            });
            ask!(side, DescribeConfigsResponse, DescribeConfigsRequest { resources });
        }
        ApiKey::AlterConfigs => {
            let resources = each!(configured, |it| AlterConfigsResource {
                resource_type: it.0,
                resource_name: it.1.into()
            });
            ask!(side, AlterConfigsResponse, AlterConfigsRequest { resources, validate_only });
        }
        ApiKey::IncrementalAlterConfigs => {
            let resources = each!(configured, |it| IncrementalAlterConfigsRequestAlterConfigsResource {
                resource_type: it.0,
                resource_name: it.1.into()
            });
            ask!(
                side,
                IncrementalAlterConfigsResponse,
                IncrementalAlterConfigsRequest { resources, validate_only }
            );
        }
        _ => return false,
    }
    true
}

fn cluster(side: &mut Side, api: ApiKey, random: &mut fastrand::Rng) -> bool {
    match api {
        ApiKey::ApiVersions => drop(ask!(
            side,
            ApiVersionsResponse,
            ApiVersionsRequest { client_software_name: "a".into(), client_software_version: "1".into() }
        )),
        ApiKey::DescribeCluster => drop(ask!(
            side,
            DescribeClusterResponse,
            DescribeClusterRequest { include_cluster_authorized_operations: true }
        )),
        ApiKey::DescribeAcls => {
            for _ in 0..8 {
                let resource_name_filter =
                    [None, Some("ab".into()), Some("*".into())][random.usize(..3)].clone();
                let principal_filter = random.bool().then(|| "User:alice".into());
                ask!(
                    side,
                    DescribeAclsResponse,
                    DescribeAclsRequest {
                        resource_name_filter,
                        principal_filter,
                        host_filter: None,
                        resource_type_filter: random.i8(1..=3),
                        pattern_type_filter: random.i8(1..=4),
                        operation: 1,
                        permission_type: random.i8(1..=3)
                    }
                );
            }
        }
        // The ACLs to create are invalid, or concern a resource type that no other test request uses.
        ApiKey::CreateAcls => {
            let acls = [
                (4, "other", "User:x", "*"),
                (2, "", "User:x", "*"),
                (2, "t", "x", "*"),
                (2, "t", "User:x", ""),
                (2, "t", "User:x", "10.0.0.0/8"),
                (6, "token", "User:x", "*"),
                (6, "token", "User:x", "*"),
            ];
            let creations = each!(acls, |it| AclCreation {
                resource_type: it.0,
                resource_name: it.1.into(),
                principal: it.2.into(),
                host: it.3.into(),
                operation: 8,
                permission_type: 3
            });
            ask!(side, CreateAclsResponse, CreateAclsRequest { creations });
        }
        ApiKey::DeleteAcls => drop(ask!(
            side,
            DeleteAclsResponse,
            DeleteAclsRequest {
                filters: vec![DeleteAclsFilter { resource_type_filter: 6, ..all_acls() }; 2]
            }
        )),
        ApiKey::AlterReplicaLogDirs => drop(ask!(
            side,
            AlterReplicaLogDirsResponse,
            AlterReplicaLogDirsRequest { dirs: vec![super::cluster::absent_log_dir("a", &[0])] }
        )),
        ApiKey::DescribeLogDirs => drop(ask!(
            side,
            DescribeLogDirsResponse,
            DescribeLogDirsRequest {
                topics: Some(each!(TOPICS, |t| DescribableLogDirTopic {
                    topic: t.into(),
                    partitions: vec![0]
                }))
            }
        )),
        ApiKey::ElectLeaders => drop(ask!(
            side,
            ElectLeadersResponse,
            ElectLeadersRequest {
                topic_partitions: Some(each!(TOPICS, |t| ElectLeadersRequestTopicPartitions {
                    topic: t.into(),
                    partitions: vec![0]
                }))
            }
        )),
        ApiKey::AlterPartitionReassignments => drop(ask!(
            side,
            AlterPartitionReassignmentsResponse,
            AlterPartitionReassignmentsRequest {
                topics: each!(TOPICS, |t| ReassignableTopic {
                    name: t.into(),
                    partitions: vec![Default::default()]
                })
            }
        )),
        ApiKey::ListPartitionReassignments => {
            drop(ask!(side, ListPartitionReassignmentsResponse, ListPartitionReassignmentsRequest {}))
        }
        ApiKey::DescribeClientQuotas => {
            drop(ask!(side, DescribeClientQuotasResponse, DescribeClientQuotasRequest {}))
        }
        ApiKey::AlterClientQuotas => {
            let entity = vec![new!(AlterClientQuotasRequestEntityData {
                entity_type: "user".into(),
                entity_name: None
            })];
            let ops = vec![new!(OpData { key: "producer_byte_rate".into(), value: 1.0 })];
            ask!(
                side,
                AlterClientQuotasResponse,
                AlterClientQuotasRequest {
                    entries: vec![new!(AlterClientQuotasRequestEntryData { entity, ops })],
                    validate_only: true
                }
            );
        }
        ApiKey::DescribeUserScramCredentials => drop(ask!(
            side,
            DescribeUserScramCredentialsResponse,
            DescribeUserScramCredentialsRequest {
                users: Some(vec![new!(UserName { name: "carol".into() })])
            }
        )),
        ApiKey::AlterUserScramCredentials => drop(ask!(
            side,
            AlterUserScramCredentialsResponse,
            AlterUserScramCredentialsRequest {
                deletions: vec![new!(ScramCredentialDeletion { name: "carol".into(), mechanism: 1 })]
            }
        )),
        ApiKey::DescribeQuorum => drop(ask!(
            side,
            DescribeQuorumResponse,
            DescribeQuorumRequest {
                topics: vec![new!(DescribeQuorumRequestTopicData {
                    topic_name: "__cluster_metadata".into(),
                    partitions: vec![Default::default()]
                })]
            }
        )),
        ApiKey::UpdateFeatures => drop(ask!(
            side,
            UpdateFeaturesResponse,
            UpdateFeaturesRequest {
                feature_updates: vec![new!(FeatureUpdateKey {
                    feature: "no.such.feature".into(),
                    max_version_level: 1
                })]
            }
        )),
        ApiKey::UnregisterBroker => {
            drop(ask!(side, UnregisterBrokerResponse, UnregisterBrokerRequest { broker_id: 99 }))
        }
        ApiKey::ListConfigResources => {
            drop(ask!(side, ListConfigResourcesResponse, ListConfigResourcesRequest {}))
        }
        _ => return false,
    }
    true
}

/// Subscribes to all test topics with a regular expression, and checks that the topics that the user may describe are
/// assigned.
fn subscribe_by_regex(side: &mut Side, group_id: String) {
    let listed = side.client.call(&new!(MetadataRequest { topics: None }), 12).topics;
    let matching = listed.iter().filter(|topic| TOPICS.contains(&topic.name.as_deref().unwrap()));
    let expected: BTreeSet<_> = matching.map(|topic| topic.topic_id).collect();
    let mut request =
        ConsumerGroupHeartbeatRequest { subscribed_topic_regex: Some(TOPICS.join("|")), ..join(group_id) };
    let mut response = side.client.call(&request, 1);
    side.responses.push(Value::Text(response.error_code.to_string()));
    if !response.error_code.is_ok() {
        return;
    }
    // Kafka resolves a subscription's regular expression in the background.
    wait_until("the topics of an expression", || {
        let topics = response.assignment.iter().flat_map(|it| &it.topic_partitions);
        let assigned: BTreeSet<_> = topics.map(|topic| topic.topic_id).collect();
        assert!(response.error_code.is_ok() && assigned.is_subset(&expected), "{response:?}");
        request.member_epoch = response.member_epoch;
        response = side.client.call(&request, 1);
        assigned == expected
    });
}

/// Sends the test requests for transactions and consumer groups, mostly with unknown producer and member ids, so that no
/// state changes.
fn transactions_and_consumers(side: &mut Side, api: ApiKey, set: usize) -> bool {
    let (version, producer_id) = (side.version, 1 << 40);
    for (id, other) in GROUPS.into_iter().zip(["b", "a", "ab", "a"]) {
        let (transactional_id, group_id) = (id.to_owned(), other.to_owned());
        let topics = each!(TOPICS, |t| AddPartitionsToTxnTopic { name: t.into(), partitions: vec![0] });
        match api {
            ApiKey::AddPartitionsToTxn if version < 4 => drop(ask!(
                side,
                AddPartitionsToTxnResponse,
                AddPartitionsToTxnRequest {
                    v3_and_below_transactional_id: transactional_id,
                    v3_and_below_producer_id: producer_id,
                    v3_and_below_topics: topics
                }
            )),
            ApiKey::AddPartitionsToTxn => drop(ask!(
                side,
                AddPartitionsToTxnResponse,
                AddPartitionsToTxnRequest {
                    transactions: vec![new!(AddPartitionsToTxnTransaction {
                        transactional_id,
                        producer_id,
                        topics
                    })]
                }
            )),
            ApiKey::AddOffsetsToTxn => drop(ask!(
                side,
                AddOffsetsToTxnResponse,
                AddOffsetsToTxnRequest { transactional_id, producer_id, group_id }
            )),
            ApiKey::EndTxn => {
                drop(ask!(side, EndTxnResponse, EndTxnRequest { transactional_id, producer_id }))
            }
            ApiKey::TxnOffsetCommit => drop(ask!(
                side,
                TxnOffsetCommitResponse,
                TxnOffsetCommitRequest {
                    transactional_id,
                    producer_id,
                    group_id,
                    topics: each!(TOPICS, |t| TxnOffsetCommitRequestTopic {
                        name: t.into(),
                        topic_id: side.id(t),
                        partitions: vec![Default::default()]
                    })
                }
            )),
            ApiKey::WriteTxnMarkers => drop(ask!(
                side,
                WriteTxnMarkersResponse,
                WriteTxnMarkersRequest {
                    markers: vec![new!(WritableTxnMarker {
                        producer_id,
                        topics: vec![new!(WritableTxnMarkerTopic {
                            name: "absent".into(),
                            partition_indexes: vec![0]
                        })]
                    })]
                }
            )),
            ApiKey::DescribeTransactions => drop(ask!(
                side,
                DescribeTransactionsResponse,
                DescribeTransactionsRequest { transactional_ids: vec![transactional_id, in_use(id)] }
            )),
            ApiKey::ListTransactions => {
                drop(ask!(side, ListTransactionsResponse, ListTransactionsRequest {}))
            }
            ApiKey::ConsumerGroupHeartbeat => drop(ask!(
                side,
                ConsumerGroupHeartbeatResponse,
                ConsumerGroupHeartbeatRequest {
                    group_id,
                    member_id: "nobody".into(),
                    member_epoch: 5,
                    subscribed_topic_names: Some(vec![id.into()])
                }
            )),
            ApiKey::ConsumerGroupDescribe => drop(ask!(
                side,
                ConsumerGroupDescribeResponse,
                ConsumerGroupDescribeRequest {
                    group_ids: vec![group_id, in_use(id)],
                    include_authorized_operations: true
                }
            )),
            _ => return false,
        }
        if api == ApiKey::ConsumerGroupHeartbeat {
            subscribe_by_regex(side, format!("{id}-regex-{set}"));
        }
    }
    true
}
