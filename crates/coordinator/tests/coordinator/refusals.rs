//! Clients of all four group protocols compete for a few group ids, while every limit is small and memory runs out at random
//! points. A request that a limit refuses must change nothing but timers, write nothing, and respond to nobody else.

use std::collections::BTreeSet;
use std::sync::Arc;

use fastrand::Rng;
use weir_coordinator::*;
use weir_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ShareGroupHeartbeatRequest, StreamsGroupHeartbeatRequest,
};

use crate::consumer_groups::world::{self, World};
use crate::scarce_memory::ScarceMemory;
use crate::typed_groups::streams_join;

const GROUPS: [&str; 3] = ["g", "h", "i"];
const MAX_APPEND_BYTES: usize = 2_500;
/// The fields that only say when something is due. A refused request shows that its sender is alive.
const TIMERS: [&str; 5] =
    ["now_ms", "session_deadline_ms", "wake_ms", "registered_wake_ms", "next_assignment_ms"];
/// What a heartbeat derives from the topics after a restart.
const CACHES: [&str; 2] = ["topics_version", "lacks_state"];

/// All fields of the shard except for its timers and caches, in an order that does not depend on its hash maps.
fn fields(debug: &str) -> Vec<&str> {
    let (before, rest) = debug.split_once(" wakes: ").unwrap();
    let fields = [before, rest.split_once(" parked: ").unwrap().1]
        .into_iter()
        .flat_map(|it| it.split([',', '{', '}']));
    let is_ignored = |name: &str| TIMERS.contains(&name) || CACHES.contains(&name);
    let mut fields = Vec::from_iter(
        fields.filter(|it| !it.split_once(':').is_some_and(|(name, _)| is_ignored(name.trim()))),
    );
    fields.sort_unstable();
    fields
}

struct Simulation {
    world: World,
    rng: Rng,
    /// The group and the response of each classic member's last completed JoinGroup.
    joined: Vec<(&'static str, JoinGroupReply)>,
    joining: Vec<(&'static str, Token)>,
    /// The group, member id and epoch of the last heartbeat responses.
    epochs: Vec<(&'static str, String, i32)>,
}

impl Simulation {
    /// Sends a random request. Returns its name and its token, and the error that it has returned besides its response.
    fn request(&mut self, group: &'static str) -> (&'static str, Token, Option<ConsumerError>) {
        let (rng, world, group_id) = (&mut self.rng, &mut self.world, group.to_owned());
        let (token, now_ms, client) = (world.token(), world.now_ms, ("c", "h"));
        // Some requests are too large for a member, and some for a record.
        let padding = "x".repeat(rng.choice([1, 1, 1, 1, 1, 1, 1, 1, 2_000, 3_000]).unwrap());
        let known = rng.choice(Vec::from_iter(self.epochs.iter().filter(|it| it.0 == group))).cloned();
        let (member_id, member_epoch) = match known.filter(|_| rng.u8(..4) > 0) {
            Some((_, id, epoch)) => (id, if rng.u8(..3) == 0 { -1 } else { epoch }),
            None => (rng.u8(..3).to_string(), 0),
        };
        let classic =
            rng.choice(Vec::from_iter(self.joined.iter().filter(|it| it.0 == group))).map(|it| &it.1);
        let topic = rng.choice(["t", "t", "t", "wide"]).unwrap();
        let topics = Some(vec![topic.to_owned()]);
        let mut heard = |epoch: Result<i32, ConsumerError>| {
            self.epochs.retain(|it| epoch.is_err() || (it.0, &it.1) != (group, &member_id));
            self.epochs.extend(epoch.iter().filter(|it| **it > 0).map(|it| (group, member_id.clone(), *it)));
            epoch.err()
        };
        let (name, error, effects) = match (rng.u8(..20), classic) {
            (0..4, _) => {
                let request = ConsumerGroupHeartbeatRequest {
                    group_id,
                    rack_id: Some(padding),
                    subscribed_topic_names: topics,
                    subscribed_topic_regex: rng.bool().then(|| "t".to_owned()),
                    ..world::beat(&member_id, member_epoch, &[])
                };
                let (token, outcome) = world.send_heartbeat(request);
                return ("ConsumerGroupHeartbeat", token, heard(outcome.map(|it| it.member_epoch)));
            }
            (4..8, _) => {
                let join = streams_join(0);
                let mut topology = join.topology.clone().filter(|_| member_epoch == 0);
                for it in topology.iter_mut().flat_map(|it| &mut it.subtopologies) {
                    it.source_topics = vec![topic.to_owned()];
                    it.state_changelog_topics.clear();
                }
                let (member_id, rack_id) = (member_id.clone(), Some(padding));
                let request = StreamsGroupHeartbeatRequest {
                    group_id,
                    member_id,
                    member_epoch,
                    rack_id,
                    topology,
                    ..join
                };
                let (outcome, effects) = world.shard.streams_heartbeat(now_ms, token, (&request, 1), client);
                let view = world.shard.find_typed_group(group);
                let completed = outcome.map(|it| view.and_then(|view| view.complete(it, &world.topics())));
                (
                    "StreamsGroupHeartbeat",
                    heard(completed.map(|it| it.map_or(-1, |it| it.member_epoch))),
                    effects,
                )
            }
            // A share group keeps its id for good, so it gets only one of them.
            (8..11, _) if group == GROUPS[0] => {
                let request = ShareGroupHeartbeatRequest {
                    group_id,
                    member_id: member_id.clone(),
                    member_epoch,
                    rack_id: Some(padding),
                    subscribed_topic_names: topics,
                    ..Default::default()
                };
                let (outcome, effects) = world.shard.share_heartbeat(now_ms, token, &request, client);
                ("ShareGroupHeartbeat", heard(outcome.map(|it| it.0.member_epoch)), effects)
            }
            (11, _) if group == GROUPS[0] => {
                let (id, count) = world.topics().by_name[topic];
                let partitions = (0..count).map(|index| (id, index)).collect();
                let (outcome, effects) = world.shard.reset_share_state(now_ms, token, group, partitions);
                ("AlterShareGroupOffsets", outcome.err(), effects)
            }
            (12..14, _) => {
                let commit =
                    OffsetCommit { group_id, ..crate::consumer_groups::offsets::request(rng.i32(0..8)) };
                match rng.bool() {
                    true => (
                        "OffsetCommit",
                        None,
                        world.shard.handle(now_ms, token, Command::OffsetCommit(commit), &[]),
                    ),
                    false if group == GROUPS[0] => return ("nothing", token, None),
                    false => (
                        "TxnOffsetCommit",
                        None,
                        world.shard.commit_in_transaction(now_ms, token, 7, (commit, &[])),
                    ),
                }
            }
            (14..17, Some(joined)) => {
                let Command::SyncGroup(sync) = world::sync(joined, 4) else { unreachable!() };
                (
                    "SyncGroup",
                    None,
                    world.shard.handle(
                        now_ms,
                        token,
                        Command::SyncGroup(SyncGroup { group_id, ..sync }),
                        &[],
                    ),
                )
            }
            _ => {
                let member_id = classic.filter(|_| rng.bool()).map_or("", |it| &it.member_id);
                let instance_id = (rng.u8(..5) == 0).then_some("static");
                let Command::JoinGroup(join) = world::join(member_id, instance_id, &[]) else {
                    unreachable!()
                };
                let (api_version, fresh_id) = (rng.choice([3, 3, 9]).unwrap(), token.0.into());
                let join = JoinGroup { group_id, api_version, client_id: padding, fresh_id, ..join };
                self.joining.push((group, token));
                ("JoinGroup", None, world.shard.handle(now_ms, token, Command::JoinGroup(join), &[]))
            }
        };
        world.absorb(effects);
        (name, token, error)
    }

    fn collect_responses(&mut self) {
        self.joining.retain(|(group, token)| {
            let Some(Reply::JoinGroup(reply)) = self.world.replies.remove(token) else { return true };
            if reply.error.is_none() {
                self.joined.retain(|it| it.0 != *group || it.1.generation_id == reply.generation_id);
                self.joined.push((group, reply));
            }
            false
        });
        self.world.replies.clear();
    }
}

/// The name of weir's limit that has refused a request, if one has.
fn limit(error: Option<ConsumerError>, reply: Option<&Reply>) -> Option<&'static str> {
    let error = match (error, reply?) {
        (Some(ConsumerError::Group(error)), _) => error,
        (_, Reply::JoinGroup(it)) => it.error.clone()?,
        (_, Reply::SyncGroup(it)) => it.error.clone()?,
        (_, Reply::OffsetCommit(topics)) => topics[0].partitions[0].1.clone()?,
        _ => return None,
    };
    match error {
        GroupError::MessageTooLarge { .. } => Some("size"),
        GroupError::CoordinatorNotAvailable { reason } => match reason {
            Unavailable::Groups { .. } => Some("groups"),
            Unavailable::Members { .. } => Some("members"),
            Unavailable::PendingMembers { .. } => Some("pending members"),
            Unavailable::Offsets { .. } => Some("offsets"),
            Unavailable::StateBytes { .. } => Some("memory"),
            Unavailable::LogNotWritable => Some("log"),
            Unavailable::GroupIsBeingDeleted => None,
        },
        _ => None,
    }
}

/// Returns each kind of request with the limits that have refused it.
fn simulate(seed: u64) -> BTreeSet<(&'static str, &'static str)> {
    let mut rng = Rng::with_seed(seed);
    let limits = Limits {
        groups: rng.usize(2..4),
        members: rng.usize(1..6),
        pending_members: 1,
        offsets: rng.usize(1..8),
        member_bytes: rng.choice([3_000, 1 << 20]).unwrap(),
        ..Limits::default()
    };
    let (mut world, memory) =
        (World::with(world::settings(), MAX_APPEND_BYTES, limits), Arc::new(ScarceMemory::new()));
    world.memory = Some(memory.clone());
    world.restart();
    world.set_topic("t", 4);
    world.set_topic("wide", 700);
    let mut it = Simulation { world, rng, joined: Vec::new(), joining: Vec::new(), epochs: Vec::new() };
    let mut refused = BTreeSet::new();
    for step in 0..200 {
        match it.rng.u8(..40) {
            0 => it.world.restart(),
            1..3 => it.world.advance(world::SESSION_MS),
            3..12 => it.world.advance(it.rng.i32(0..4_000)),
            _ => {}
        }
        if it.rng.u8(..8) > 0 {
            it.world.write_all();
        }
        it.collect_responses();
        let (group, grants) = (it.rng.choice(GROUPS).unwrap(), it.rng.usize(..12));
        let (before, appends) = (format!("{:?}", it.world.shard), it.world.appends.len());
        let (name, token, error) = memory.granting(grants, || it.request(group));
        let Some(limit) = limit(error, it.world.replies.get(&token)) else { continue };
        let what = format!("step {step}: the limit on {limit} has refused {name} for group {group}");
        assert_eq!((it.world.appends.len(), it.world.replies.len()), (appends, 1), "{what}");
        let after = format!("{:?}", it.world.shard);
        assert!(fields(&before) == fields(&after), "{what}\n{before}\n{after}");
        refused.insert((name, limit));
    }
    refused
}

#[test]
fn a_request_that_a_limit_refuses_changes_no_state() {
    let refused = BTreeSet::from_iter(weir_testkit::seeds(30).flat_map(simulate));
    let joins = ["JoinGroup", "ConsumerGroupHeartbeat", "StreamsGroupHeartbeat", "ShareGroupHeartbeat"];
    let of_joins =
        joins.into_iter().flat_map(|name| ["groups", "members", "memory", "size"].map(|limit| (name, limit)));
    let commits = ["OffsetCommit", "TxnOffsetCommit"];
    let of_commits =
        commits.into_iter().flat_map(|name| ["groups", "offsets", "memory"].map(|limit| (name, limit)));
    let others = [
        ("JoinGroup", "pending members"),
        ("SyncGroup", "memory"),
        ("AlterShareGroupOffsets", "memory"),
        ("AlterShareGroupOffsets", "size"),
    ];
    let missed = Vec::from_iter(of_joins.chain(of_commits).chain(others).filter(|it| !refused.contains(it)));
    weir_testkit::assert_on_fixed_seeds!(missed.is_empty(), "these refusals never occurred: {missed:?}");
}
