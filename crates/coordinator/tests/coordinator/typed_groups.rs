//! Tests share and streams groups with members that join and leave at random, and with coordinator restarts from a compacted
//! log.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weir_coordinator::share::{Acquisition, DeliverySettings, SharePartition, ShareState};
use weir_coordinator::{
    Assignment, Command, ConsumerEnvironment, ConsumerSettings, CoordinatorRecord, Effects,
    OffsetCommitPartition, OffsetCommitTopic, Shard, StreamsSettings, Token, TopicCatalog,
};
use weir_protocol::messages::*;
use weir_protocol::wire::Uuid;

const PARTITIONS: usize = 7;

thread_local! {
    /// The number of partitions that the running test has added to the topic `wide`.
    static ADDED: Cell<i32> = const { Cell::new(0) };
}

/// The topics `t` and `wide`. The second has more partitions than one heartbeat initializes.
#[derive(Debug)]
struct Cluster;

impl TopicCatalog for Cluster {
    fn version(&self) -> i64 {
        ADDED.get().into()
    }

    fn by_name(&self, name: &str) -> Option<(Uuid, i32)> {
        match name {
            "t" => Some((Uuid([1; 16]), PARTITIONS as i32)),
            "wide" => Some((Uuid([2; 16]), 2_500 + ADDED.get())),
            _ => None,
        }
    }

    fn name_of(&self, id: Uuid) -> Option<&str> {
        Some(if id == Uuid([2; 16]) { "wide" } else { "t" })
    }
}

impl ConsumerEnvironment for Cluster {
    fn settings(&self, _: &str) -> ConsumerSettings<'_> {
        ConsumerSettings::default()
    }

    fn topics(&self) -> Box<dyn TopicCatalog> {
        Box::new(Cluster)
    }

    fn streams_settings(&self, _: &str) -> StreamsSettings {
        StreamsSettings { standby_replicas: 1, ..StreamsSettings::default() }
    }
}

struct World {
    shard: Shard,
    log: Vec<CoordinatorRecord>,
    now_ms: i64,
}

impl World {
    fn load(log: Vec<CoordinatorRecord>, now_ms: i64) -> World {
        let mut shard = Shard::new(Arc::default(), Arc::default(), Arc::default())
            .with_consumer_groups(Arc::new(Cluster));
        for record in &log {
            shard.replay(&record.key, record.value.as_deref()).unwrap();
        }
        assert!(shard.loaded(now_ms).is_empty());
        World { shard, log, now_ms }
    }

    fn run<R>(&mut self, call: impl FnOnce(&mut Shard, i64) -> (R, Effects)) -> R {
        self.now_ms += 1_000;
        let (result, mut effects) = call(&mut self.shard, self.now_ms);
        while let Some(append) = effects.appends.pop() {
            for record in append.records {
                self.log.retain(|earlier| earlier.key != record.key);
                self.log.push(record);
            }
            effects.appends.extend(self.shard.append_done(self.now_ms, append.id, Ok(0)).appends);
        }
        assert!(self.shard.is_consistent());
        result
    }

    fn restart(&mut self) {
        let describe = |it: &World| {
            it.shard
                .find_typed_group("g")
                .map(|it| (it.describe_share(&Cluster), it.describe_streams(&Cluster)))
        };
        let before = describe(self);
        *self = World::load(self.log.clone(), self.now_ms);
        assert_eq!(describe(self), before);
    }

    fn expire_sessions(&mut self) {
        self.run(|shard, now_ms| ((), shard.tick(now_ms + 45_000)));
        assert_eq!(self.shard.find_typed_group("g").map_or(0, |it| it.member_count()), 0);
    }
}

#[test]
fn share_members_cover_all_partitions() {
    let (mut rng, mut world, mut members) =
        (weir_testkit::rng(), World::load(Vec::new(), 0), BTreeSet::new());
    for _ in 0..60 {
        let mut beat = |member: u8, member_epoch| {
            let (member_id, subscribed_topic_names) = (member.to_string(), Some(vec!["t".into()]));
            let request = ShareGroupHeartbeatRequest {
                group_id: "g".into(),
                member_id,
                member_epoch,
                subscribed_topic_names,
                ..Default::default()
            };
            let (reply, change) = world
                .run(|shard, now_ms| shard.share_heartbeat(now_ms, Token(0), &request, ("c", "h")))
                .unwrap();
            if let Some(change) = change {
                world
                    .run(|shard, now_ms| {
                        shard.share_state_initialized(now_ms, Token(0), "g", &change.partitions)
                    })
                    .unwrap();
            }
            reply.assignment.unwrap_or_default().to_vec()
        };
        let member = rng.u8(..20);
        beat(member, if members.insert(member) { 0 } else { -i32::from(members.remove(&member)) });
        let shares: Vec<_> = members.iter().map(|member| beat(*member, 0)).collect();
        assert!(shares.iter().all(|share| !share.is_empty()));
        assert!(members.is_empty() || BTreeSet::from_iter(shares.concat()).len() == PARTITIONS);
        world.restart();
    }
    world.expire_sessions();
}

#[test]
fn only_added_partitions_start_at_0_however_often_the_coordinator_moves_between_attempts() {
    let (mut world, mut initialized) = (World::load(Vec::new(), 0), 0);
    let request = ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "a".into(),
        subscribed_topic_names: Some(vec!["t".into(), "wide".into()]),
        ..Default::default()
    };
    while let (_, Some(change)) =
        world.run(|shard, now_ms| shard.share_heartbeat(now_ms, Token(0), &request, ("c", "h"))).unwrap()
    {
        for partition in change.partitions.iter() {
            let expected = if partition.1 < 2_500 { -1 } else { 0 };
            assert_eq!(change.start_offset(*partition), expected, "{partition:?}");
        }
        // The first attempt to initialize share state fails for every partition, and the topic grows before the next
        // attempt.
        let is_first = ADDED.replace(3) == 0;
        let done: Assignment = change.partitions.iter().copied().step_by(2).filter(|_| !is_first).collect();
        world.run(|shard, now_ms| shard.share_state_initialized(now_ms, Token(0), "g", &done)).unwrap();
        initialized += done.len();
        world.restart();
    }
    assert_eq!(initialized, 2_503 + PARTITIONS);
    assert_eq!(ADDED.replace(0), 3);
}

#[test]
fn the_batch_size_divides_acquired_records_but_withholds_none() {
    let batches = [(0, 1, false), (2, 3, false), (4, 6, false), (7, 7, false)];
    for (batch_size, max_ranges, is_strict, expected) in [
        (3, 9, false, vec![(0, 3), (4, 6), (7, 7)]),
        (1, 2, false, vec![(0, 1), (2, 7)]),
        (0, 9, false, vec![(0, 7)]),
        (1, 9, true, vec![(0, 7)]),
    ] {
        let mut fetch = Acquisition::default();
        (fetch.batch_size, fetch.max_ranges) = (batch_size, max_ranges);
        (fetch.max_records, fetch.is_strict) = (100, is_strict);
        let mut partition = SharePartition::new(&ShareState::default(), 0);
        let ranges = partition.acquire(
            0,
            0,
            batches.map(|(first, last, is_aborted)| {
                weir_coordinator::share::FetchedBatch::new(first, last, is_aborted)
            }),
            &fetch,
            &DeliverySettings::default(),
            &mut |_| true,
        );
        assert_eq!(Vec::from_iter(ranges.iter().map(|it| (it.first_offset, it.last_offset))), expected);
    }
}

pub(crate) fn streams_join(member: u8) -> StreamsGroupHeartbeatRequest {
    let state_changelog_topics = vec![StreamsTopicInfo { name: "t".into(), ..Default::default() }];
    let subtopologies = vec![StreamsSubtopology {
        source_topics: vec!["t".into()],
        state_changelog_topics,
        ..Default::default()
    }];
    StreamsGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: member.to_string(),
        process_id: Some((member / 2).to_string()),
        rebalance_timeout_ms: 60_000,
        topology: Some(StreamsTopology { subtopologies, ..Default::default() }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    }
}

/// Sends a member's heartbeat request, and updates the request from the response so that it can be sent as the member's next
/// one.
fn streams_beat(world: &mut World, request: &mut StreamsGroupHeartbeatRequest) {
    let reply = world
        .run(|shard, now_ms| shard.streams_heartbeat(now_ms, Token(0), (request, 1), ("c", "h")))
        .unwrap();
    let Some(response) = world.shard.streams_group("g").unwrap().complete(reply, &Cluster) else { return };
    (request.member_epoch, request.topology) = (response.member_epoch, None);
    for (owned, sent) in [
        (&mut request.active_tasks, response.active_tasks),
        (&mut request.standby_tasks, response.standby_tasks),
    ] {
        if let Some(sent) = sent {
            *owned = Some(
                sent.into_iter()
                    .map(|it| StreamsTaskIds { partitions: it.partitions, ..Default::default() })
                    .collect(),
            );
        }
    }
}

#[test]
fn streams_tasks_never_have_two_owners_and_end_up_even() {
    let (mut rng, mut world) = (weir_testkit::rng(), World::load(Vec::new(), 0));
    let mut members: BTreeMap<u8, StreamsGroupHeartbeatRequest> = BTreeMap::new();
    let tasks = |list: &Option<Vec<StreamsTaskIds>>| {
        list.iter().flatten().flat_map(|it| it.partitions.clone()).collect::<Vec<_>>()
    };
    for _ in 0..60 {
        let member = rng.u8(..8);
        match members.remove(&member) {
            Some(request) => {
                streams_beat(&mut world, &mut StreamsGroupHeartbeatRequest { member_epoch: -1, ..request })
            }
            None => streams_beat(&mut world, members.entry(member).or_insert(streams_join(member))),
        }
        let rounds = if rng.bool() { 1 } else { 6 };
        for member in Vec::from_iter(members.keys().copied()).repeat(rounds) {
            streams_beat(&mut world, members.get_mut(&member).unwrap());
            let (mut active, mut in_process) = (BTreeSet::new(), BTreeSet::new());
            for (member, it) in &members {
                assert!(
                    tasks(&it.active_tasks)
                        .into_iter()
                        .all(|task| active.insert(task) && in_process.insert((member / 2, task)))
                );
                assert!(
                    tasks(&it.standby_tasks).into_iter().all(|task| in_process.insert((member / 2, task)))
                );
            }
        }
        world.restart();
        if rounds > 1 && !members.is_empty() {
            assert_eq!(world.shard.streams_group("g").unwrap().state(), "Stable");
            let loads: Vec<usize> = members.values().map(|it| tasks(&it.active_tasks).len()).collect();
            assert!(
                loads.iter().sum::<usize>() == PARTITIONS
                    && loads.iter().all(|it| it - PARTITIONS / loads.len() <= 1),
                "{loads:?}"
            );
            let processes = BTreeSet::from_iter(members.keys().map(|member| member / 2)).len();
            let standby: usize = members.values().map(|it| tasks(&it.standby_tasks).len()).sum();
            assert_eq!(standby, if processes > 1 { PARTITIONS } else { 0 });
        }
    }
    world.expire_sessions();
}

#[test]
fn a_streams_member_gets_its_tasks_again_after_a_lost_response() {
    let (mut world, mut members) = (World::load(Vec::new(), 0), Vec::new());
    for member in [0, 2] {
        members.push(streams_join(member));
        for index in (0..members.len()).cycle().take(10) {
            let mut informed = members[index].clone();
            streams_beat(&mut world, &mut informed);
            // The repeated heartbeat arrives at the same time, so no timer changes the assignment in between.
            world.now_ms -= 1_000;
            streams_beat(&mut world, &mut members[index]);
            assert_eq!(members[index], informed);
        }
        assert_eq!(world.shard.streams_group("g").unwrap().state(), "Stable");
    }
}

#[test]
fn a_leaving_streams_member_is_logged_and_starts_the_retention_of_offsets() {
    // Neither a classic client's invalid JoinGroup nor one that gets MEMBER_ID_REQUIRED shortens it.
    [3_000, 10_000].into_iter().for_each(leave_and_let_a_classic_client_try);
}

fn leave_and_let_a_classic_client_try(session_timeout_ms: i32) {
    const DAY_MS: i64 = 24 * 3_600_000;
    let mut world = World::load(Vec::new(), 0);
    let partitions =
        vec![OffsetCommitPartition { partition: 0, offset: 7, leader_epoch: -1, metadata: None }];
    let commit = weir_coordinator::OffsetCommit {
        api_version: 9,
        group_id: "g".into(),
        generation_id: -1,
        member_id: String::new(),
        group_instance_id: None,
        retention_time_ms: -1,
        topics: vec![OffsetCommitTopic { topic: "t".into(), partitions }],
    };
    world.run(|shard, now_ms| ((), shard.handle(now_ms, Token(0), Command::OffsetCommit(commit), &[])));
    world.now_ms += 8 * DAY_MS;
    let leave = StreamsGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "1".into(),
        member_epoch: -1,
        ..Default::default()
    };
    let [_, notices] = [streams_join(1), leave].map(|request| {
        world.run(|shard, now_ms| {
            let (result, effects) = shard.streams_heartbeat(now_ms, Token(0), (&request, 1), ("c", "h"));
            result.unwrap();
            (effects.notices.clone(), effects)
        })
    });
    assert!(notices.iter().any(|it| it.to_string().ends_with("member 1 left")), "{notices:?}");
    let join = weir_coordinator::JoinGroup {
        session_timeout_ms,
        ..crate::harness::Broker::default().join_request("g", "")
    };
    world.run(|shard, now_ms| ((), shard.handle(now_ms, Token(0), Command::JoinGroup(join), &[])));
    world.restart();
    for (days, expected) in [(6, 1), (2, 0)] {
        world.now_ms += days * DAY_MS;
        world.run(|shard, now_ms| ((), shard.tick(now_ms)));
        assert_eq!(world.shard.offsets("g").unwrap().len(), expected);
    }
}
