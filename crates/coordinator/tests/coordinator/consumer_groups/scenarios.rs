//! One test for each rule of the consumer group protocol (KIP-848).

use weir_coordinator::*;
use weir_protocol::messages::{ConsumerGroupHeartbeatRequest as Request, ErrorCode};

use super::world::*;
use crate::copies::Copies;

/// Sends a heartbeat, and returns the member epoch and the assigned partitions from its response.
fn step(world: &mut World, request: Request) -> (i32, Partitions) {
    let reply = world.heartbeat(request).unwrap();
    (reply.member_epoch, reply.assignment.unwrap().to_vec())
}

/// Sets up a group in which member `a` owns the four partitions of the topic `t` at epoch 2.
fn with_a(settings: ConsumerSettings<'static>) -> (World, Partitions) {
    let mut world = World::new(settings);
    let topic = world.set_topic("t", 4);
    let all: Partitions = (0..4).map(|index| (topic, index)).collect();
    assert_eq!(step(&mut world, beat("a", 0, &[])), (2, all.clone()));
    (world, all)
}

fn commit(world: &mut World, member_id: &str, epoch: i32, partition: i32) -> Option<GroupError> {
    let partitions = vec![OffsetCommitPartition { partition, offset: 7, leader_epoch: -1, metadata: None }];
    let reply = world.call(Command::OffsetCommit(OffsetCommit {
        api_version: 9,
        group_id: GROUP.to_owned(),
        generation_id: epoch,
        member_id: member_id.to_owned(),
        group_instance_id: None,
        retention_time_ms: -1,
        topics: vec![OffsetCommitTopic { topic: "t".to_owned(), partitions }],
    }));
    let Reply::OffsetCommit(topics) = reply else { panic!("{reply:?}") };
    topics[0].partitions[0].1.clone()
}

/// Joins a classic member with JoinGroup and SyncGroup, and returns its member id, generation and partitions.
fn rejoin(world: &mut World, command: Command) -> (String, i32, Vec<i32>) {
    let Reply::JoinGroup(joined) = world.call(command) else { panic!() };
    let Reply::SyncGroup(synced) = world.call(sync(&joined, 4)) else { panic!() };
    assert_eq!((&joined.error, &synced.error), (&None, &None));
    (joined.member_id.to_string(), joined.generation_id, assigned(&synced.assignment))
}

const REJOIN: Reply = Reply::Heartbeat(Err(GroupError::RebalanceInProgress));

#[test]
fn a_partition_moves_only_after_its_owner_has_revoked_it() {
    let (mut world, all) = with_a(settings());
    assert_eq!(step(&mut world, beat("b", 0, &[])), (3, vec![]));
    assert_eq!(step(&mut world, beat("a", 2, &all)), (2, all[..2].to_vec()));
    assert_eq!(step(&mut world, beat("b", 3, &[])), (3, vec![]));
    assert_eq!(world.group().state(), ConsumerGroupState::Reconciling);
    assert_eq!(step(&mut world, beat("a", 2, &all[..2])), (3, all[..2].to_vec()));
    assert_eq!(step(&mut world, beat("b", 3, &[])), (3, all[2..].to_vec()));
    assert_eq!(world.group().state(), ConsumerGroupState::Stable);

    assert!(world.heartbeat(beat("a", 2, &all[..2])).is_ok(), "it missed a response");
    assert_eq!(code(world.heartbeat(beat("a", 2, &all))), ErrorCode::FENCED_MEMBER_EPOCH);
    assert_eq!(code(world.heartbeat(beat("a", 4, &[]))), ErrorCode::FENCED_MEMBER_EPOCH);
    assert_eq!(commit(&mut world, "a", 2, 0), None, "it has owned the partition since that epoch");
    assert_eq!(commit(&mut world, "a", 2, 3), Some(GroupError::IllegalGeneration { given: 2, current: 3 }));
    assert_eq!(commit(&mut world, "", -1, 0), Some(GroupError::UnknownMemberId));
    assert!(
        world.group().validate_fetch(Some("a"), 2).is_err() && world.group().validate_fetch(None, -1).is_ok()
    );
}

#[test]
fn members_that_miss_the_rebalance_or_the_session_timeout_are_removed() {
    let (mut world, all) = with_a(settings());
    step(&mut world, beat("b", 0, &[]));
    step(&mut world, beat("a", 2, &all));
    world.advance(REBALANCE_MS - 1);
    step(&mut world, beat("a", 2, &all));
    world.advance(1);
    assert_eq!(code(world.heartbeat(beat("a", 2, &all))), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(step(&mut world, beat("b", 3, &[])), (4, all));
    world.restart();
    world.advance(SESSION_MS - 1);
    assert_eq!(world.group().members().len(), 1);
    world.advance(1);
    assert_eq!(world.group().state(), ConsumerGroupState::Empty);
}

#[test]
fn a_heartbeat_that_the_broker_refuses_only_restarts_its_session() {
    let (mut world, all) = with_a(settings());
    for _ in 0..3 {
        world.advance(SESSION_MS - 1);
        world.keep_alive(&beat("a", -1, &[]));
        world.keep_alive(&beat("b", 0, &[]));
    }
    assert_eq!(world.group().members().len(), 1);
    assert_eq!(step(&mut world, beat("a", 2, &all)).0, 2);
}

#[test]
fn assignments_wait_for_their_interval() {
    let (mut world, _) = with_a(ConsumerSettings::default());
    assert_eq!(step(&mut world, beat("b", 0, &[])).0, 2);
    assert_eq!(world.group().state(), ConsumerGroupState::Assigning);
    world.advance(1_000);
    assert_eq!(step(&mut world, beat("b", 2, &[])).0, 3);
}

#[test]
fn a_static_member_gets_its_partitions_back_without_a_rebalance() {
    let mut world = World::new(settings());
    world.set_topic("t", 4);
    let of = |id, epoch| Request { instance_id: Some("i".to_owned()), ..beat(id, epoch, &[]) };
    let before = step(&mut world, of("a", 0));
    assert_eq!(code(world.heartbeat(of("b", 0))), ErrorCode::UNRELEASED_INSTANCE_ID);
    assert_eq!(world.heartbeat(of("a", -2)).unwrap().member_epoch, -2);
    world.restart();
    assert_eq!(step(&mut world, of("b", 0)), before);
    assert_eq!(code(world.heartbeat(of("a", 2))), ErrorCode::FENCED_INSTANCE_ID);
}

#[test]
fn an_expression_follows_topics_that_are_created_grow_and_are_deleted() {
    let mut world = World::new(settings());
    world.set_topic("other", 1);
    let request = Request {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some("t.*".to_owned()),
        ..beat("a", 0, &[])
    };
    let (mut epoch, owned) = step(&mut world, request);
    assert!(owned.is_empty());
    for (topic, partitions, expected) in [("t1", 2, 2), ("t2", 1, 3), ("t1", 5, 6), ("t1", 0, 1)] {
        world.set_topic(topic, partitions);
        world.advance(1_000);
        let request = Request { subscribed_topic_names: None, ..beat("a", epoch, &[]) };
        let (next, owned) = step(&mut world, request);
        assert_eq!((next, owned.len()), (epoch + 1, expected));
        epoch = next;
    }
}

#[test]
fn a_classic_group_is_upgraded_and_downgraded_while_it_consumes() {
    let mut world = World::new(settings());
    let topic = world.set_topic("t", 4);
    let (old, generation, owned) = rejoin(&mut world, join("", None, &[]));
    assert_eq!((generation, owned.len(), commit(&mut world, &old, 1, 0)), (1, 4, None));
    assert_eq!(step(&mut world, beat("new", 0, &[])), (2, vec![]));
    assert_eq!(world.call(classic_beat(&old, 1)), REJOIN);
    // The classic member rebalances cooperatively: it rejoins with all of its partitions, revokes those that it lost, and
    // rejoins again.
    assert_eq!(rejoin(&mut world, join(&old, None, &owned)), (old.clone(), 1, vec![0, 1]));
    assert_eq!(step(&mut world, beat("new", 2, &[])), (2, vec![]));
    assert_eq!(rejoin(&mut world, join(&old, None, &[0, 1])), (old.clone(), 2, vec![0, 1]));
    assert_eq!(step(&mut world, beat("new", 2, &[])), (2, vec![(topic, 2), (topic, 3)]));
    assert_eq!(world.shard.list_groups(&[], &[]), Ok(vec![]));
    assert_eq!(commit(&mut world, &old, 1, 0), None, "a commit that was retried across the rejoin");
    assert_eq!(commit(&mut world, &old, 1, 2), Some(GroupError::IllegalGeneration { given: 1, current: 2 }));
    assert_eq!(commit(&mut world, &old, 3, 0), Some(GroupError::IllegalGeneration { given: 3, current: 2 }));

    world.heartbeat(beat("new", -1, &[])).unwrap();
    assert_eq!(world.shard.list_groups(&[], &[]).unwrap().len(), 1);
    assert_eq!(world.call(classic_beat(&old, 2)), REJOIN);
    assert_eq!(rejoin(&mut world, join(&old, None, &[0, 1])), (old, 3, owned));
    world.restart();
    assert_eq!(world.shard.offsets(GROUP).unwrap().len(), 1);
}

#[test]
fn the_migration_policy_is_obeyed() {
    let mut disabled = settings();
    (disabled.allows_upgrade, disabled.allows_downgrade) = (false, false);
    let mut world = World::new(disabled);
    rejoin(&mut world, join("", None, &[]));
    assert_eq!(code(world.heartbeat(beat("new", 0, &[]))), ErrorCode::GROUP_ID_NOT_FOUND);

    let (mut world, _) = with_a(disabled);
    let Reply::JoinGroup(refused) = world.call(join("", Some("i"), &[])) else { panic!("not a JoinGroup") };
    assert_eq!(refused.error, Some(GroupError::InconsistentGroupProtocol));

    let mut upgrade_only = settings();
    upgrade_only.allows_downgrade = false;
    let (mut world, _) = with_a(upgrade_only);
    let (old, generation, _) = rejoin(&mut world, join("", None, &[]));
    world.heartbeat(beat("a", -1, &[])).unwrap();
    assert_eq!(world.call(classic_beat(&old, generation)), REJOIN);
    assert_eq!(rejoin(&mut world, join(&old, None, &[])).2.len(), 4);
    assert_eq!(world.group().state(), ConsumerGroupState::Stable);
}

#[test]
fn a_static_member_changes_its_protocol_in_both_directions() {
    let mut world = World::new(settings());
    world.set_topic("t", 4);
    rejoin(&mut world, join("", Some("i"), &[]));
    let request = Request { instance_id: Some("i".to_owned()), ..beat("new", 0, &[]) };
    assert_eq!(step(&mut world, request).1.len(), 4);
    assert_eq!(rejoin(&mut world, join("", Some("i"), &[])).2.len(), 4);
    assert_eq!(world.shard.describe_group(GROUP, 5).unwrap().state, GroupState::Stable);
}

#[test]
fn deletion_and_expiry_leave_no_record_and_no_memory() {
    for expires in [false, true] {
        let (mut world, _) = with_a(settings());
        world
            .heartbeat(Request { subscribed_topic_regex: Some(".*".to_owned()), ..beat("a", 0, &[]) })
            .unwrap();
        assert_eq!(commit(&mut world, "a", 3, 0), None);
        let delete = || Command::DeleteGroups(DeleteGroups { group_ids: vec![GROUP.to_owned()] });
        assert_eq!(
            world.call(delete()),
            Reply::DeleteGroups(vec![(GROUP.to_owned(), Err(GroupError::NonEmptyGroup))])
        );
        let request = OffsetDelete { group_id: GROUP.to_owned(), topics: vec![("t".to_owned(), vec![0])] };
        let Reply::OffsetDelete(Ok(topics)) = world.call(Command::OffsetDelete(request)) else { panic!() };
        assert_eq!(topics[0].partitions, [(0, Some(GroupError::GroupSubscribedToTopic))]);
        world.heartbeat(beat("a", -1, &[])).unwrap();
        if expires {
            world.advance(8 * 86_400_000);
            world.write_all();
        } else {
            world.call(delete());
        }
        assert_eq!((world.compacted(world.log.len(), false), world.shard.memory_bytes()), (vec![], 0));
        assert_eq!(world.replayed(&world.log).0.memory_bytes(), 0);
    }
}

#[test]
fn no_response_precedes_its_records_and_a_failed_append_is_repeated() {
    let (mut world, all) = with_a(settings());
    let (token, _) = world.send_heartbeat(beat("b", 0, &[]));
    assert!(world.replies.is_empty());
    world.write(Err(AppendError::NotAvailable));
    assert!(
        matches!(world.replies.remove(&token), Some(Reply::Heartbeat(Err(error))) if error.is_retriable())
    );
    assert!(
        matches!(world.heartbeat(beat("a", 2, &all)), Err(ConsumerError::Group(error)) if error.is_retriable())
    );
    world.advance(1_000);
    world.write_all();
    assert_eq!(describe(&world.replayed(&world.log).0), describe(&world.shard));
    assert_eq!(step(&mut world, beat("b", 0, &[])), (3, vec![]));
}

#[test]
fn every_limit_refuses_growth_and_spares_the_members() {
    let refusal = |world: &mut World, request| match world.heartbeat(request) {
        Err(ConsumerError::Group(error)) => error,
        other => panic!("{other:?}"),
    };
    let mut small = settings();
    small.max_size = 1;
    assert_eq!(
        refusal(&mut with_a(small).0, beat("b", 0, &[])),
        GroupError::GroupMaxSizeReached { limit: 1 }
    );

    let mut world =
        World::with(settings(), 2_000, Limits { members: 1, state_bytes: 100_000, ..Limits::default() });
    world.set_topic("t", 4);
    let (epoch, owned) = step(&mut world, beat("a", 0, &[]));
    let reason = Unavailable::Members { limit: 1 };
    assert_eq!(refusal(&mut world, beat("b", 0, &[])), GroupError::CoordinatorNotAvailable { reason });
    let long = Request { subscribed_topic_names: Some(vec!["x".repeat(2_000)]), ..beat("a", epoch, &owned) };
    assert!(matches!(refusal(&mut world, long), GroupError::MessageTooLarge { .. }));
    world.set_topic("t", 300);
    assert!(matches!(refusal(&mut world, beat("a", epoch, &owned)), GroupError::MessageTooLarge { .. }));
    world.set_topic("t", 1_000_000);
    assert_eq!(step(&mut world, beat("a", epoch, &owned)), (epoch, owned), "no memory for a new assignment");
}

#[test]
fn a_member_whose_assignment_exceeds_a_record_learns_that_from_its_second_heartbeat() {
    let mut world = World::with(settings(), 2_000, Limits::default());
    world.set_topic("t", 300);
    let (epoch, owned) = step(&mut world, beat("a", 0, &[]));
    assert!(owned.is_empty());
    let refused = world.heartbeat(beat("a", epoch, &[]));
    assert!(matches!(refused, Err(ConsumerError::Group(GroupError::MessageTooLarge { .. }))), "{refused:?}");
}

#[test]
fn an_expression_keeps_its_topics_while_more_do_not_fit_in_memory() {
    let mut world = World::with(settings(), 1_000_000, Limits { state_bytes: 30_000, ..Limits::default() });
    world.set_topic("t", 4);
    let of = |epoch| Request { subscribed_topic_regex: Some("t.*".to_owned()), ..beat("a", epoch, &[]) };
    let before = step(&mut world, of(0));
    for number in 0..200 {
        world.set_topic(&format!("t{number:0200}"), 1);
    }
    world.advance(1_000);
    assert_eq!(step(&mut world, of(before.0)), before);
}

#[test]
fn each_member_that_leaves_is_logged_with_its_reason() {
    let (mut world, _) = with_a(settings());
    let leaving = ["b", "c"].map(|id| {
        world.heartbeat(beat(id, 0, &[])).unwrap();
        LeavingMember {
            member_id: id.to_owned(),
            group_instance_id: None,
            reason: Some(format!("retire {id}")),
        }
    });
    world.call(Command::LeaveGroup(LeaveGroup { group_id: GROUP.to_owned(), members: leaving.into() }));
    world.heartbeat(beat("a", -1, &[])).unwrap();
    for reason in ["member a left", "b left; client reason: retire b", "c left; client reason: retire c"] {
        assert!(world.notices.iter().any(|it| it.to_string().ends_with(reason)), "{reason}");
    }
}
