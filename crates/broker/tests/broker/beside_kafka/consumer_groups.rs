//! Consumer groups (KIP-848): the feature level, reconciliation, static and classic members, offsets, administration.

use weir_protocol::messages::*;
use weir_protocol::wire::Uuid;

use super::group_offsets::commit_as;
use super::groups::member;
use super::pair::{Both, Pair, Release};

/// The topic for which [`commit_as`] commits offsets.
const TOPIC: &str = "committed";

type Heartbeat = ConsumerGroupHeartbeatRequest;

/// One consumer group under test, with the API version used for its heartbeats and descriptions.
struct Scene<'a> {
    pair: &'a mut Pair,
    version: i16,
    group: String,
    topic: Both<Uuid>,
}

impl Scene<'_> {
    /// Builds a ConsumerGroupHeartbeat request with every field set, modified by `change`.
    fn beat(
        &mut self,
        scene: &str,
        (id, epoch): (&str, i32),
        owned: &[i32],
        change: impl Fn(&mut Heartbeat),
    ) {
        self.pair.on(0).scene(scene);
        let requests = self.topic.map(|topic_id| {
            let topic = ConsumerGroupHeartbeatRequestTopicPartitions {
                topic_id: *topic_id,
                partitions: owned.to_vec(),
                ..Default::default()
            };
            let mut request = Heartbeat {
                group_id: self.group.clone(),
                member_id: id.to_string(),
                member_epoch: epoch,
                rebalance_timeout_ms: 60_000,
                subscribed_topic_names: Some(vec![TOPIC.to_string()]),
                // Kafka's and weir's uniform assignors may assign different partitions to a member.
                server_assignor: Some("range".to_string()),
                topic_partitions: Some(if owned.is_empty() { Vec::new() } else { vec![topic] }),
                ..Default::default()
            };
            change(&mut request);
            request
        });
        self.pair.ask_each(self.version, &requests);
    }

    /// Sends a consumer group heartbeat, then compares how Kafka and weir describe the group.
    fn step(&mut self, scene: &str, member: (&str, i32), owned: &[i32]) {
        self.beat(scene, member, owned, |_| {});
        self.describe();
    }

    fn describe(&mut self) {
        let request = ConsumerGroupDescribeRequest {
            group_ids: vec![self.group.clone()],
            include_authorized_operations: self.version > 0,
            ..Default::default()
        };
        self.pair.ask(self.version, &request);
        let types_filter = vec!["Consumer".to_string()];
        self.pair.ask(5, &ListGroupsRequest { types_filter, ..Default::default() });
    }

    fn offsets(&mut self, scene: &str, id: &str, epoch: i32) {
        self.pair.scene(format!("offsets {scene}"));
        let mut who = member(0, &self.group);
        (who.ids, who.generation) = (Both::same(id.to_string()), epoch);
        commit_as(self.pair, 9, &who);
        let group = OffsetFetchRequestGroup {
            group_id: self.group.clone(),
            member_id: (!id.is_empty()).then(|| id.to_string()),
            member_epoch: epoch,
            topics: None,
            ..Default::default()
        };
        self.pair.ask(9, &OffsetFetchRequest { groups: vec![group], ..Default::default() });
    }

    fn delete(&mut self, scene: &str) {
        self.pair.scene(format!("delete {scene}"));
        let partitions = vec![OffsetDeleteRequestPartition::default()];
        let topics =
            vec![OffsetDeleteRequestTopic { name: TOPIC.to_string(), partitions, ..Default::default() }];
        self.pair.ask(0, &OffsetDeleteRequest { group_id: self.group.clone(), topics, ..Default::default() });
        self.pair
            .ask(2, &DeleteGroupsRequest { groups_names: vec![self.group.clone()], ..Default::default() });
    }
}

pub(crate) fn compare(pair: &mut Pair) {
    if pair.release == Release::Kafka3_9 {
        return;
    }
    let topics = vec![MetadataRequestTopic { name: Some(TOPIC.to_string()), ..Default::default() }];
    let metadata = MetadataRequest { topics: Some(topics), ..Default::default() };
    pair.on(0).settle(12, &Both::same(metadata.clone()), |response| response.topics[0].error_code.is_ok());
    pair.name_all_topics();
    let topic = pair.ask(12, &metadata).unwrap().map(|response| response.topics[0].topic_id);
    let find = FindCoordinatorRequest { key: "group".to_string(), ..Default::default() };
    pair.settle(0, &Both::same(find), |response| response.error_code.is_ok());
    Scene { pair, version: 1, group: "disabled".to_string(), topic }.beat("disabled", ("a", 0), &[], |_| {});

    pair.upgrade("group.version", 1);
    for version in pair.served(ApiKey::ConsumerGroupHeartbeat) {
        for (name, play) in
            [("dynamic", dynamic as fn(&mut Scene<'_>)), ("static", static_members), ("mixed", mixed)]
        {
            let group = format!("consumer-{name}-v{version}");
            assign_at_once(pair, &group);
            play(&mut Scene { pair, version, group, topic });
        }
    }
}

/// Configures the group to compute assignments without delay, so that its epochs do not depend on timing. Waits until the
/// group's coordinator is ready.
fn assign_at_once(pair: &mut Pair, group: &str) {
    pair.on(0).scene("group configs");
    let config = |name: &str, value: &str| IncrementalAlterConfigsRequestAlterableConfig {
        name: name.to_string(),
        value: Some(value.to_string()),
        ..Default::default()
    };
    let resource = IncrementalAlterConfigsRequestAlterConfigsResource {
        resource_type: 32,
        resource_name: group.to_string(),
        configs: vec![
            config("consumer.assignment.interval.ms", "0"),
            config("consumer.assignor.offload.enable", "false"),
            config("consumer.heartbeat.interval.ms", "7000"),
        ],
        ..Default::default()
    };
    pair.ask(1, &IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() });
    let probe = Heartbeat {
        group_id: group.to_string(),
        member_id: "probe".to_string(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(Vec::new()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    pair.settle(1, &Both::same(probe.clone()), |response| response.heartbeat_interval_ms == 7000);
    pair.ask(1, &Heartbeat { member_epoch: -1, ..probe });
    pair.ask(2, &DeleteGroupsRequest { groups_names: vec![group.to_string()], ..Default::default() });
}

fn dynamic(it: &mut Scene<'_>) {
    let invalid: [(&str, fn(&mut Heartbeat)); 9] = [
        ("no group", |r| r.group_id.clear()),
        ("no member", |r| (r.member_id, r.member_epoch) = (String::new(), 1)),
        ("a blank instance", |r| r.instance_id = Some(" ".to_string())),
        ("a blank rack", |r| r.rack_id = Some(String::new())),
        ("no timeout", |r| r.rebalance_timeout_ms = -1),
        ("no partitions", |r| r.topic_partitions = None),
        ("no subscription", |r| r.subscribed_topic_names = None),
        ("an unknown assignor", |r| r.server_assignor = Some("best".to_string())),
        ("no instance", |r| r.member_epoch = -2),
    ];
    for (scene, change) in invalid {
        it.beat(scene, ("a", 0), &[], change);
    }
    if it.version >= 1 {
        it.beat("a wrong expression", ("a", 0), &[], |r| r.subscribed_topic_regex = Some("[".to_string()));
    }
    for epoch in [-3, -1, 5] {
        it.step(&format!("epoch {epoch} in no group"), ("a", epoch), &[]);
    }
    it.step("the first member", ("a", 0), &[]);
    it.beat("nothing new", ("a", 2), &[], |r| (r.topic_partitions, r.subscribed_topic_names) = (None, None));
    it.step("a stranger", ("nobody", 2), &[]);
    it.step("a second member", ("b", 0), &[]);
    it.step("told to revoke", ("a", 2), &[0, 1, 2]);
    it.step("waiting", ("b", 3), &[]);
    it.step("revoked", ("a", 2), &[0, 1]);
    it.step("released", ("b", 3), &[]);
    it.step("a lost response", ("a", 2), &[0, 1]);
    it.step("an old epoch", ("a", 2), &[0, 1, 2]);
    it.step("a future epoch", ("a", 9), &[]);
    it.step("joining again", ("a", 0), &[]);
    for (id, epoch) in [("a", 3), ("a", 2), ("a", 1), ("a", 4), ("b", 2), ("nobody", 3), ("", -1)] {
        it.offsets(&format!("of {id:?} at {epoch}"), id, epoch);
    }
    for version in [5, 6] {
        it.pair.scene("described as classic");
        it.pair.ask(version, &DescribeGroupsRequest { groups: vec![it.group.clone()], ..Default::default() });
    }
    it.delete("a live group");
    it.beat("unsubscribing", ("b", 3), &[2], |r| r.subscribed_topic_names = Some(Vec::new()));
    it.step("leaving", ("b", -1), &[]);
    it.step("alone again", ("a", 3), &[0, 1]);
    it.step("the last leaves", ("a", -1), &[]);
    it.offsets("of an empty group", "", -1);
    it.delete("an empty group");
    it.describe();
}

fn static_members(it: &mut Scene<'_>) {
    for (scene, member) in [
        ("static: joining", ("a", 0)),
        ("static: unreleased", ("b", 0)),
        ("static: fenced", ("b", 2)),
        ("static: pausing", ("a", -2)),
        ("static: back", ("b", 0)),
        ("static: the former self", ("a", 2)),
        ("static: leaving", ("b", -1)),
        ("static: unknown", ("b", 2)),
    ] {
        it.beat(scene, member, &[], |r| r.instance_id = Some("i".to_string()));
        it.describe();
    }
}

fn mixed(it: &mut Scene<'_>) {
    let mut classic = member(1, &it.group);
    let mut subscription = vec![0, 0];
    let topics = vec![TOPIC.to_string()];
    ConsumerProtocolSubscription { topics, ..Default::default() }.encode(&mut subscription, 0).unwrap();
    classic.protocols = vec![("range", subscription)];
    it.pair.scene("mixed: a classic group");
    classic.join(it.pair, 5);
    classic.sync(it.pair, 3, &[]);
    it.describe();
    // The new member's id is chosen to sort after that of the classic member.
    it.step("mixed: upgrade", ("zz", 0), &[]);
    it.pair.scene("mixed: the classic member rejoins");
    classic.join(it.pair, 5);
    classic.sync(it.pair, 3, &[]);
    commit_as(it.pair, 8, &classic);
    it.step("mixed: stable", ("zz", 2), &[]);
    it.step("mixed: downgrade", ("zz", -1), &[]);
    it.pair.ask(5, &DescribeGroupsRequest { groups: vec![it.group.clone()], ..Default::default() });
}
