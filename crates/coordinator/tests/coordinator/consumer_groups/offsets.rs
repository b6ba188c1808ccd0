//! Offsets in a shard that knows the cluster's topics: their topic ids, and their retention in consumer groups.

use weir_coordinator::*;
use weir_protocol::messages::ConsumerGroupHeartbeatRequest;
use weir_protocol::wire::Uuid;

use super::world::*;

const DAY_MS: i32 = 24 * 3_600_000;

pub(crate) fn request(partition: i32) -> OffsetCommit {
    let partitions = vec![OffsetCommitPartition { partition, offset: 7, leader_epoch: -1, metadata: None }];
    OffsetCommit {
        api_version: 9,
        group_id: GROUP.to_owned(),
        generation_id: -1,
        member_id: String::new(),
        group_instance_id: None,
        retention_time_ms: -1,
        topics: vec![OffsetCommitTopic { topic: "t".to_owned(), partitions }],
    }
}

fn commit(world: &mut World, partition: i32) {
    world.call(Command::OffsetCommit(request(partition)));
}

fn recreate(world: &World) -> Uuid {
    world.set_topic("t", 0);
    world.set_topic("t", 4)
}

fn stored(world: &World) -> Vec<i32> {
    world.shard.offsets(GROUP).unwrap().iter().map(|(_, partition, _)| partition).collect()
}

fn run(world: &mut World, call: impl FnOnce(&mut Shard, i64) -> Effects) {
    let effects = call(&mut world.shard, world.now_ms);
    world.absorb(effects);
    world.write_all();
    assert!(world.shard.is_consistent());
}

#[test]
fn a_loaded_shard_hides_and_then_deletes_only_the_offsets_of_an_earlier_topic() {
    let mut world = World::new(settings());
    // Without a known topic, the record is that of earlier releases.
    commit(&mut world, 0);
    world.set_topic("t", 4);
    commit(&mut world, 1);
    let id = recreate(&world);
    commit(&mut world, 2);
    assert_eq!(Vec::from_iter(world.log.iter().map(|it| it.value.as_ref().unwrap()[1])), [3, 4, 4]);
    world.restart();
    let offsets = world.shard.offsets(GROUP).unwrap();
    // The record without an id precedes one of the earlier topic, so it cannot belong to the later topic.
    assert_eq!([0, 1, 2].map(|it| offsets.get_current("t", id, it).is_some()), [false, false, true]);
    run(&mut world, |shard, now_ms| shard.retain_topics(now_ms, |_| true));
    assert_eq!(stored(&world), [2]);
    world.restart();
    assert_eq!(stored(&world), [2]);
}

#[test]
fn an_offset_without_an_id_stays_valid_alone_and_beside_those_of_the_current_topic() {
    let mut world = World::new(settings());
    commit(&mut world, 0);
    world.set_topic("t", 4);
    let id = recreate(&world);
    for expected in [vec![0], vec![0, 1]] {
        world.restart();
        assert!(world.shard.offsets(GROUP).unwrap().get_current("t", id, 0).is_some());
        run(&mut world, |shard, now_ms| shard.retain_topics(now_ms, |_| true));
        assert_eq!(stored(&world), expected);
        commit(&mut world, 1);
    }
}

#[test]
fn a_late_report_of_a_deletion_spares_the_offsets_of_the_new_topic() {
    let mut world = World::new(settings());
    world.set_topic("t", 4);
    commit(&mut world, 0);
    recreate(&world);
    commit(&mut world, 1);
    run(&mut world, |shard, now_ms| shard.topics_deleted(now_ms, ["t".to_owned()]));
    assert_eq!(stored(&world), [1]);
}

#[test]
fn an_open_transaction_commits_no_offset_of_an_earlier_topic() {
    let mut world = World::new(settings());
    world.set_topic("t", 4);
    run(&mut world, |shard, now_ms| shard.commit_in_transaction(now_ms, Token(100), 7, (request(0), &[])));
    recreate(&world);
    run(&mut world, |shard, now_ms| shard.commit_in_transaction(now_ms, Token(101), 7, (request(1), &[])));
    run(&mut world, |shard, now_ms| shard.retain_topics(now_ms, |_| true));
    run(&mut world, |shard, _| shard.end_transaction(Token(102), 7, true));
    assert_eq!(stored(&world), [1]);
}

#[test]
fn a_commit_that_was_accepted_for_an_earlier_topic_does_not_reach_its_successor() {
    for (is_transactional, is_recreated) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = World::new(settings());
        let earlier = world.set_topic("t", 4);
        world.set_topic("t", 0);
        let current = is_recreated.then(|| world.set_topic("t", 4));
        for (partition, id) in [(0, earlier)].into_iter().chain(current.map(|id| (1, id))) {
            let (token, commit) = (world.token(), request(partition));
            run(&mut world, |shard, now_ms| match is_transactional {
                true => shard.commit_in_transaction(now_ms, token, 7, (commit, &[id])),
                false => shard.handle(now_ms, token, Command::OffsetCommit(commit), &[id]),
            });
            let result = OffsetTopicReply { topic: "t".to_owned(), partitions: vec![(partition, None)] };
            assert_eq!(world.replies[&token], Reply::OffsetCommit(vec![result]));
        }
        run(&mut world, |shard, _| shard.end_transaction(Token(100), 7, true));
        assert_eq!(stored(&world), Vec::from_iter(current.map(|_| 1)));
    }
}

#[test]
fn a_refused_join_with_the_consumer_protocol_does_not_shorten_the_retention() {
    let mut world = World::with(settings(), 1_000_000, Limits { members: 1, ..Limits::default() });
    world.set_topic("t", 4);
    commit(&mut world, 0);
    world.now_ms += i64::from(8 * DAY_MS);
    let Reply::JoinGroup(joined) = world.call(join("", None, &[])) else { unreachable!() };
    let leaving =
        LeavingMember { member_id: joined.member_id.to_string(), group_instance_id: None, reason: None };
    world.call(Command::LeaveGroup(LeaveGroup { group_id: GROUP.to_owned(), members: vec![leaving] }));
    world
        .heartbeat(ConsumerGroupHeartbeatRequest { group_id: "other".to_owned(), ..beat("a", 0, &[]) })
        .unwrap();
    assert!(world.heartbeat(beat("b", 0, &[])).is_err());
    for (days, expected) in [(6, 1), (2, 0)] {
        world.advance(days * DAY_MS);
        world.write_all();
        assert_eq!(stored(&world).len(), expected, "{days} more days");
    }
}

#[test]
fn retention_counts_from_when_the_group_became_empty_also_after_a_restart() {
    for (leaves, restarts) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut world = World::new(settings());
        world.set_topic("t", 4);
        commit(&mut world, 0);
        world.now_ms += i64::from(8 * DAY_MS);
        world.heartbeat(beat("a", 0, &[])).unwrap();
        if leaves {
            world.heartbeat(beat("a", -1, &[])).unwrap();
        }
        for day in 0..=8 {
            world.advance(if day == 0 { SESSION_MS } else { DAY_MS - 60_000 });
            world.write_all();
            assert_eq!(stored(&world).len(), usize::from(day < 8), "day {day}, {leaves}, {restarts}");
            if restarts {
                world.restart();
            }
        }
    }
}

#[test]
fn a_classic_client_that_never_completes_its_join_does_not_shorten_the_retention() {
    for restarts in [false, true] {
        let mut world = World::new(settings());
        world.set_topic("t", 4);
        commit(&mut world, 0);
        world.now_ms += i64::from(8 * DAY_MS);
        world.heartbeat(beat("a", 0, &[])).unwrap();
        world.heartbeat(beat("a", -1, &[])).unwrap();
        let Command::JoinGroup(request) = join("", None, &[]) else { unreachable!() };
        let reply = world.call(Command::JoinGroup(JoinGroup { api_version: 9, ..request }));
        assert!(format!("{reply:?}").contains("MemberIdRequired"), "{reply:?}");
        for (days, expected) in [(1, 1), (5, 1), (2, 0)] {
            world.advance(days * DAY_MS);
            world.write_all();
            assert_eq!(stored(&world).len(), expected, "{days} more days, {restarts}");
            if restarts {
                world.restart();
            }
        }
    }
}
