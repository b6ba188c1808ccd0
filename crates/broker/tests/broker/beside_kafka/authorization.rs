//! Generated sets of ACLs on both brokers: every advertised API must give a user the same error codes and filtered lists.
//!
//! `WEIR_ACL_ALLOW_EVERYONE=true` sets `allow.everyone.if.no.acl.found`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use weir_protocol::messages::*;
use weir_testkit::wait_until;

use super::kafka::Kafka;
use super::pair::{Both, features, has_level, upgrade};
use super::probes::{self, GROUPS, Side, TOPICS, ask};
use super::value::{Value, differences};
use crate::support::{Client, Running};

/// The controller's listener is plaintext, so Kafka's broker is `ANONYMOUS` to its controller.
const SECURITY: &str = r#"
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_PLAINTEXT
inter.broker.listener.name=PLAINTEXT
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
listener.name.plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
  username="admin" password="secret" user_admin="secret" user_alice="secret";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:admin;User:ANONYMOUS
num.partitions=1
transaction.state.log.num.partitions=1
group.consumer.assignment.interval.ms=0
group.consumer.assignor.offload.enable=false
group.consumer.max.session.timeout.ms=600000
group.consumer.session.timeout.ms=600000
share.coordinator.state.topic.num.partitions=1
"#;

fn log_in(address: SocketAddr, user: &str) -> Side {
    let mut side = Side::new(Client::connect(address));
    side.version = 1;
    ask!(side, SaslHandshakeResponse, SaslHandshakeRequest { mechanism: "PLAIN".into() });
    let token = format!("\0{user}\0secret").into_bytes();
    assert!(
        ask!(side, SaslAuthenticateResponse, SaslAuthenticateRequest { auth_bytes: token })
            .error_code
            .is_ok()
    );
    side
}

fn pick<T: Copy>(random: &mut fastrand::Rng, values: &[T]) -> T {
    values[random.usize(..values.len())]
}

fn acl(
    (resource_type, name, pattern): (i8, &str, i8),
    principal: &str,
    operation: i8,
    permission: i8,
) -> AclCreation {
    AclCreation {
        resource_type,
        resource_name: name.into(),
        resource_pattern_type: pattern,
        principal: principal.into(),
        host: "*".into(),
        operation,
        permission_type: permission,
        ..Default::default()
    }
}

/// The first set of ACLs is empty and the second allows everything, so that each API is tested both denied and allowed.
fn generate(random: &mut fastrand::Rng, set: usize) -> Vec<AclCreation> {
    if set < 2 {
        return (2..=5)
            .map(|kind| acl((kind, if kind == 4 { "kafka-cluster" } else { "*" }, 3), "User:alice", 2, 3))
            .take(4 * set)
            .collect();
    }
    let patterns =
        [("*", 3), ("a", 3), ("ab", 3), ("b", 3), ("absent", 3), ("a", 4), ("ab", 4), ("b", 4), ("*", 4)];
    let mut acls = Vec::new();
    for _ in 0..random.usize(4..40) {
        let kind = pick(random, &[2, 2, 2, 3, 3, 4, 5]);
        let (name, pattern) = if kind == 4 { ("kafka-cluster", 3) } else { pick(random, &patterns) };
        let principal =
            pick(random, &["User:alice", "User:alice", "User:alice", "User:*", "User:bob", "Group:alice"]);
        let mut acl = acl((kind, name, pattern), principal, random.i8(2..=12), pick(random, &[2, 3, 3, 3]));
        acl.host = pick(random, &["*", "*", "*", "127.0.0.1", "127.0.0.2"]).into();
        acls.push(acl);
    }
    acls
}

/// Replaces all ACLs, and returns once Kafka's broker and controller both enforce them.
fn set_acls(admin: &mut Side, acls: &[AclCreation], set: usize) {
    let all = DeleteAclsRequest { filters: vec![probes::all_acls()], ..Default::default() };
    assert!(admin.client.call(&all, 3).filter_results[0].error_code.is_ok());
    // Kafka's broker and controller each apply the metadata log in order, so once a later change is visible, the earlier ACL
    // change is too.
    for (step, acls) in [acls, &[]].into_iter().enumerate() {
        let marker = format!("marker-{set}-{step}");
        let creations = [acls, &[acl((7, &marker, 3), "User:nobody", 13, 3)]].concat();
        let created = admin.client.call(&CreateAclsRequest { creations, ..Default::default() }, 3);
        assert!(created.results.iter().all(|result| result.error_code.is_ok()), "{created:?}");
        let listed = probes::describe_acls(&probes::all_acls());
        wait_until("the ACLs", || {
            admin.client.call(&listed, 3).resources.iter().any(|it| it.resource_name == marker)
        });
    }
}

fn topic_ids(admin: &mut Side) -> BTreeMap<String, weir_protocol::wire::Uuid> {
    let topics = admin.client.call(&MetadataRequest { topics: None, ..Default::default() }, 12).topics;
    topics.into_iter().map(|topic| (topic.name.unwrap(), topic.topic_id)).collect()
}

/// Waits until Kafka has created and deleted the same topics as weir.
fn settle(admins: &mut Both<Side>) {
    let names = |admin: &mut Side| -> Vec<_> {
        topic_ids(admin).into_keys().filter(|it| !it.starts_with("__")).collect()
    };
    let expected = names(&mut admins.weir);
    wait_until(&format!("Kafka to have the topics {expected:?}"), || names(&mut admins.kafka) == expected);
}

/// Recreates the topics and groups that the test requests deleted under the previous set of ACLs.
fn restore(admin: &mut Side) {
    let existing = topic_ids(admin);
    let missing = TOPICS[..3].iter().filter(|name| !existing.contains_key(**name));
    admin.client.create(&missing.map(|name| (*name, 1, &[][..])).collect::<Vec<_>>());
    wait_until("the topics and their leaders", || {
        admin.version = 7;
        let offsets = probes::list_offsets(admin).topics;
        offsets.iter().filter(|topic| topic.partitions[0].error_code.is_ok()).count() == 3
    });
    let ids = topic_ids(admin);
    admin.set_ids(ids);
    for group in &GROUPS[..3] {
        wait_until("a commit", || {
            admin.client.call(&FindCoordinatorRequest { key: (*group).into(), ..Default::default() }, 3);
            admin.version = 8;
            let topics = probes::commit(admin, group).topics;
            topics.iter().filter(|topic| topic.partitions[0].error_code.is_ok()).count() == 3
        });
    }
}

/// Creates state for the authorization test requests to describe: open transactions on all topics, and consumer groups with
/// one topic each.
fn populate(admin: &mut Side) {
    for name in &GROUPS[..3] {
        let id = probes::in_use(name);
        let find = FindCoordinatorRequest { key: id.clone(), key_type: 1, ..Default::default() };
        let transactional_id = Some(id.clone());
        let init =
            InitProducerIdRequest { transactional_id, transaction_timeout_ms: 600_000, ..Default::default() };
        let topic = |name: &&str| AddPartitionsToTxnTopic {
            name: (*name).into(),
            partitions: vec![0],
            ..Default::default()
        };
        wait_until("an open transaction", || {
            admin.client.call(&find, 3);
            let producer = admin.client.call(&init, 4);
            let add = AddPartitionsToTxnRequest {
                v3_and_below_transactional_id: id.clone(),
                v3_and_below_producer_id: producer.producer_id,
                v3_and_below_producer_epoch: producer.producer_epoch,
                v3_and_below_topics: TOPICS[..3].iter().map(topic).collect(),
                ..Default::default()
            };
            let added = admin.client.call(&add, 3).results_by_topic_v3_and_below;
            added.iter().all(|topic| topic.results_by_partition[0].partition_error_code.is_ok())
        });
        let join = ConsumerGroupHeartbeatRequest {
            subscribed_topic_names: Some(vec![(*name).into()]),
            ..probes::join(id)
        };
        let topic_id = admin.id(name);
        wait_until("an assignment", || {
            let assignment = admin.client.call(&join, 1).assignment;
            assignment.is_some_and(|it| it.topic_partitions.iter().any(|it| it.topic_id == topic_id))
        });
    }
}

/// Reduces a response to the parts that authorization decides: error codes, authorized operations, and which resources are
/// listed.
fn reduce(value: &mut Value, only_denials: bool) {
    const KEPT: &str = "name topic topic_name topic_id group_id key resource_name resource_type pattern_type principal operation \
                        permission_type transactional_id entity_type entity_name value user";
    const DROPPED: &str = "configs brokers api_keys supported_features finalized_features nodes current_voters observers \
                           active_producers records aborted_transactions node_endpoints";
    let is_in = |list: &str, name: &str| list.split(' ').any(|listed| listed == name);
    match value {
        Value::Text(_) => {}
        Value::List(values) => {
            // Kafka creates its other internal topics at unpredictable times, so they are not compared.
            values.retain(|value| {
                !["__transaction_state", "__share_group_state"]
                    .iter()
                    .any(|it| format!("{value:?}").contains(it))
            });
            values.iter_mut().for_each(|value| reduce(value, only_denials));
            values.sort();
        }
        Value::Struct(fields) => fields.retain_mut(|(name, value)| match value {
            Value::Text(code) if name.ends_with("error_code") => {
                if only_denials && !code.contains("AUTHORIZATION_FAILED") {
                    *code = "not denied".into();
                }
                true
            }
            Value::Text(_) => !only_denials && (is_in(KEPT, name) || name.ends_with("authorized_operations")),
            _ => {
                reduce(value, only_denials);
                !(is_in(DROPPED, name) || only_denials && *value == Value::List(Vec::new()))
            }
        }),
    }
}

fn versions(client: &mut Client) -> BTreeMap<i16, (i16, i16)> {
    let rows = client.call(&ApiVersionsRequest::default(), 0).api_keys;
    rows.iter().map(|row| (row.api_key, (row.min_version, row.max_version))).collect()
}

pub(crate) fn compare(libs: &str, properties: &str) {
    let seed = weir_testkit::seed();
    let mut random = fastrand::Rng::with_seed(seed);
    let everyone = std::env::var("WEIR_ACL_ALLOW_EVERYONE").unwrap_or_else(|_| "false".into());
    let properties = format!("{properties}{SECURITY}allow.everyone.if.no.acl.found={everyone}\n");
    let kafka = Kafka::start(libs, "3.9", &properties);
    let weir = Running::start(&format!(
        "{properties}controller.quorum.voters=7@127.0.0.1:9093\nlog.dirs.format.release=3.9"
    ));
    let addresses = Both { kafka: kafka.address(), weir: weir.address() };
    let mut admins = addresses.map(|address| log_in(*address, "admin"));
    let mut users = addresses.map(|address| log_in(*address, "alice"));
    for admin in [&mut admins.kafka, &mut admins.weir] {
        for (feature, level) in
            [("group.version", 1), ("transaction.version", 2), ("share.version", 1), ("streams.version", 1)]
        {
            assert!(admin.client.call(&upgrade(feature, level), 2).error_code.is_ok());
            wait_until(feature, || has_level(&admin.client.call(&features(), 4), feature, level));
        }
    }
    let (ours, theirs) = (versions(&mut admins.weir.client), versions(&mut admins.kafka.client));
    let mut apis: Vec<_> = ours.keys().map(|code| ApiKey::from_code(*code).unwrap()).collect();
    apis.sort_by_key(|api| matches!(api, ApiKey::OffsetDelete | ApiKey::DeleteGroups | ApiKey::DeleteTopics));
    let (mut found, mut denied, mut compared) = (BTreeMap::new(), BTreeSet::new(), 0);
    for set in 0..weir_testkit::rounds(12) as usize {
        let acls = generate(&mut random, set);
        for (admin, user) in [(&mut admins.kafka, &mut users.kafka), (&mut admins.weir, &mut users.weir)] {
            set_acls(admin, &acls, set);
            restore(admin);
            populate(admin);
            user.set_ids(topic_ids(admin));
        }
        for api in &apis {
            // Kafka does not list the APIs of features that its metadata version lacks.
            let Some(range) = theirs.get(&api.code()) else { continue };
            let (min, max) = (ours[&api.code()].0.max(range.0), ours[&api.code()].1.min(range.1));
            let min = if *api == ApiKey::Produce { 3 } else { min };
            let (version, case) = (if set % 3 == 2 { max } else { random.i16(min..=max) }, random.u64(..));
            let mut responses = Vec::new();
            for user in [&mut users.kafka, &mut users.weir] {
                user.version = version;
                let only_denials = probes::probe(user, *api, set, &mut fastrand::Rng::with_seed(case));
                let mut all = Value::List(std::mem::take(&mut user.responses));
                all.replace(&user.aliases);
                let Value::List(mut all) = all else { unreachable!() };
                all.iter_mut().enumerate().for_each(|(index, it)| reduce(it, index >= only_denials));
                responses.push(all);
            }
            for (index, (kafka, weir)) in responses[0].iter().zip(&responses[1]).enumerate() {
                compared += 1;
                denied.extend(format!("{kafka:?}").contains("AUTHORIZATION_FAILED").then_some(api.code()));
                for difference in differences(kafka, weir) {
                    let (place, kafka, weir) = (difference.place, difference.kafka, difference.weir);
                    let text = format!(
                        "{api} v{version}, set {set}, request {index}: {place}\n  kafka {kafka}\n  weir  {weir}"
                    );
                    found.entry((api.code(), difference.path)).or_insert(text);
                }
            }
            if matches!(api, ApiKey::Metadata | ApiKey::DeleteTopics) {
                settle(&mut admins);
                users.kafka.set_ids(topic_ids(&mut admins.kafka));
                users.weir.set_ids(topic_ids(&mut admins.weir));
            }
        }
    }
    println!("{compared} responses compared; {} of {} APIs were seen denied", denied.len(), apis.len());
    assert!(found.is_empty(), "{}", found.into_values().collect::<Vec<_>>().join("\n"));
    {
        use ApiKey::*;
        for api in [
            InitProducerId,
            AddPartitionsToTxn,
            AddOffsetsToTxn,
            EndTxn,
            WriteTxnMarkers,
            TxnOffsetCommit,
            DescribeTransactions,
            ConsumerGroupHeartbeat,
            ConsumerGroupDescribe,
            CreateDelegationToken,
            ShareGroupHeartbeat,
            ShareGroupDescribe,
            ShareFetch,
            ShareAcknowledge,
            WriteShareGroupState,
            StreamsGroupHeartbeat,
            StreamsGroupDescribe,
            DescribeShareGroupOffsets,
            AlterShareGroupOffsets,
            DeleteShareGroupOffsets,
        ] {
            weir_testkit::assert_on_fixed_seeds!(denied.contains(&api.code()), "{api} was never denied");
        }
    }
    weir_testkit::assert_on_fixed_seeds!(denied.len() >= 30, "the probes reach too few denials: {denied:?}");
}
