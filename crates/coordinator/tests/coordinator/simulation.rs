//! Random runs of a coordinator: members join, leave, crash, come back and commit, appends are slow or fail, the
//! coordinator dies and replays its log. The invariants are checked after every step; a failing run prints its seed.
//!
//! Injected: slow appends, results out of order, failed appends, crashes before and after the log has a batch, vanished
//! connections (noticed or not), deletions of offsets, groups and topics. Not injected: torn or corrupt records.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_coordinator::{
    AppendError, Command, GroupConfig, GroupError, GroupState, JoinGroup, Limits, OffsetCommit, Reply, Shard,
    SyncGroup, Token, Usage,
};
use weir_testkit::Rng;

use crate::copies::Copies;
use crate::harness::{Broker, config, subscription};

const SESSION_MS: i32 = 6_000;
const MAX_REBALANCE_MS: i64 = 20_000;
/// How long appends may take before the simulation finishes them.
const MAX_APPEND_MS: i64 = 3_000;
const TOPICS: [&str; 2] = ["orders", "payments"];
const GROUPS: [&str; 2] = ["alpha", "beta"];
const STEPS: usize = 600;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    Outside,
    Joining(Token),
    Syncing(Token),
    Member,
}

#[derive(Debug)]
struct Client {
    name: String,
    group: &'static str,
    instance: Option<String>,
    api_version: i16,
    rebalance_ms: i32,
    phase: Phase,
    member_id: String,
    generation: i32,
    /// When the simulated client sent the request for whose response it is waiting.
    since_ms: i64,
    last_heartbeat_ms: i64,
    /// Whether the simulated client hangs, and so sends no requests.
    hangs: bool,
}

struct World {
    broker: Broker,
    random: Rng,
    clients: Vec<Client>,
    /// The member id of each generation's group leader. The key is the group id, the group's incarnation and the generation.
    leaders: BTreeMap<(&'static str, u32, i32), String>,
    incarnations: BTreeMap<&'static str, u32>,
    /// The offsets whose commits were acknowledged, and which therefore must not be lost.
    acknowledged: BTreeMap<(&'static str, &'static str), i64>,
    issued: i64,
    /// The group, topic and offset of each offset commit that has no response yet.
    commits: BTreeMap<Token, (&'static str, &'static str, i64)>,
    held_since_ms: i64,
    faults: bool,
}

/// Strips the random suffix from a static member's id, because that suffix may change within a generation. Other member ids
/// are returned unchanged.
fn identity(member_id: &str) -> &str {
    if member_id.starts_with("static") { &member_id[..member_id.len() - 37] } else { member_id }
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = Rng::with_seed(seed);
        // Sometimes limit groups to four members. Four live clients plus the member ids of crashed ones can exceed that
        // limit.
        let max_size = if random.u8(..100) < 30 { 4 } else { 100 };
        let config = GroupConfig {
            initial_rebalance_delay_ms: random.choice([0, 500, 3_000]).unwrap(),
            group_max_size: max_size,
            ..config()
        };
        let mut broker = Broker::new(config, Limits::default());
        broker.writes_at_once = random.bool();
        let clients = (0..2 + random.u64(..6)).map(|index| Client {
            name: format!("c{index}"),
            group: GROUPS[index as usize % 2],
            instance: (random.u8(..100) < 35).then(|| format!("static{index}")),
            api_version: random.choice([3, 5, 8, 9]).unwrap(),
            rebalance_ms: random.choice([5_000, 12_000, 20_000]).unwrap(),
            phase: Phase::Outside,
            member_id: String::new(),
            generation: -1,
            since_ms: 0,
            last_heartbeat_ms: 0,
            hangs: false,
        });
        let clients = clients.collect();
        World {
            broker,
            random,
            clients,
            leaders: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            issued: 0,
            commits: BTreeMap::new(),
            held_since_ms: 0,
            faults: true,
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            self.step();
            self.handle_responses();
            self.check();
        }
        self.settle();
    }

    fn step(&mut self) {
        match self.random.u64(..100) {
            0..25 => self.pass_time(),
            25..70 => self.client_acts(),
            70..80 => self.finish_some_append(),
            80..86 => self.client_faults(),
            86..91 => self.administrator_acts(),
            91..93 => self.restart(),
            _ => self.pass_time(),
        }
    }

    fn pass_time(&mut self) {
        let milliseconds = self.random.choice([0, 1, 50, 400, 2_000]).unwrap();
        self.broker.wait(milliseconds);
        if self.broker.held.is_empty() {
            self.held_since_ms = self.broker.now_ms;
        }
        while !self.broker.held.is_empty() && self.broker.now_ms - self.held_since_ms >= MAX_APPEND_MS {
            self.broker.finish_append(0, Ok(()));
        }
    }

    /// Completes one of the pending appends. The log is written in order, so a successful append also completes those before
    /// it; a failed one was never written.
    fn finish_some_append(&mut self) {
        if self.broker.held.is_empty() {
            return;
        }
        let last = self.random.usize(..self.broker.held.len());
        if self.random.u8(..100) < 15 {
            let error = self.random.choice([AppendError::NotAvailable, AppendError::Other]).unwrap();
            return self.broker.finish_append(last, Err(error));
        }
        // Write the appends to the log in order, but report their results in reverse order.
        let mut written: Vec<_> = self.broker.held.drain(..=last).collect();
        for append in &written {
            self.broker.log.extend(append.records.iter().cloned());
        }
        while let Some(append) = written.pop() {
            let effects = self.broker.shard.append_done(self.broker.now_ms, append.id, Ok(0));
            self.broker.absorb(effects);
        }
        self.held_since_ms = self.broker.now_ms;
    }

    fn client_acts(&mut self) {
        let index = self.random.usize(..self.clients.len());
        if self.clients[index].hangs {
            if self.random.u8(..100) < 10 {
                self.clients[index].hangs = false;
            }
            return;
        }
        match self.clients[index].phase {
            Phase::Outside => self.send_join(index),
            Phase::Joining(_) | Phase::Syncing(_) => {}
            Phase::Member => match self.random.u64(..10) {
                0..5 => self.send_heartbeat(index),
                5..9 => self.send_commit(index),
                _ if self.random.u8(..100) < 20 => self.send_leave(index),
                // Rejoin, as a leader does to get a new assignment, or a follower that has missed a response.
                _ => self.send_join(index),
            },
        }
    }

    fn send_join(&mut self, index: usize) {
        let client = &self.clients[index];
        let fresh_id = self.random.u128(..);
        let mut topics = TOPICS.to_vec();
        if self.random.u8(..100) < 10 {
            topics.pop();
        }
        let mut protocols =
            vec![("range".to_owned(), subscription(&topics)), ("sticky".to_owned(), vec![7; 20])];
        if self.random.u8(..100) < 15 {
            protocols.reverse();
        }
        let request = JoinGroup {
            api_version: client.api_version,
            group_id: client.group.to_owned(),
            member_id: client.member_id.clone(),
            group_instance_id: client.instance.clone(),
            client_id: client.name.clone(),
            client_host: "/10.0.0.1".to_owned(),
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: client.rebalance_ms,
            protocol_type: "consumer".to_owned(),
            protocols,
            reason: Some("simulated".to_owned()),
            fresh_id,
        };
        let token = self.broker.send(Command::JoinGroup(request));
        let client = &mut self.clients[index];
        client.phase = Phase::Joining(token);
        client.since_ms = self.broker.now_ms;
    }

    fn send_heartbeat(&mut self, index: usize) {
        let client = &self.clients[index];
        let (group, id, generation) = (client.group, client.member_id.clone(), client.generation);
        let instance = client.instance.clone();
        let result = self.broker.heartbeat_as(group, &id, instance.as_deref(), generation);
        let client = &mut self.clients[index];
        client.last_heartbeat_ms = self.broker.now_ms;
        match result {
            Ok(()) => {}
            Err(GroupError::RebalanceInProgress) => client.phase = Phase::Outside,
            Err(
                GroupError::UnknownMemberId
                | GroupError::IllegalGeneration { .. }
                | GroupError::FencedInstanceId,
            ) => forget(client),
            Err(GroupError::CoordinatorNotAvailable { .. }) => {}
            Err(other) => panic!("heartbeat: {other}"),
        }
    }

    fn send_commit(&mut self, index: usize) {
        let client = &self.clients[index];
        let topic = self.random.choice(TOPICS).unwrap();
        self.issued += 1;
        let request = self.broker.commit_request(
            client.group,
            &client.member_id,
            client.generation,
            topic,
            self.issued,
        );
        let request = OffsetCommit { group_instance_id: client.instance.clone(), ..request };
        let group = client.group;
        let token = self.broker.send(Command::OffsetCommit(request));
        self.commits.insert(token, (group, topic, self.issued));
    }

    fn send_leave(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let (group, id, instance) = (client.group, client.member_id.clone(), client.instance.clone());
        forget(client);
        self.broker.leave(group, &[(&id, instance.as_deref())]);
    }

    fn client_faults(&mut self) {
        let index = self.random.usize(..self.clients.len());
        let noticed = self.random.bool();
        let forgets = self.random.bool();
        let client = &mut self.clients[index];
        let token = match client.phase {
            Phase::Joining(token) | Phase::Syncing(token) => Some(token),
            _ => None,
        };
        if forgets {
            forget(client);
        } else {
            client.phase = Phase::Outside;
            client.hangs = self.random.u8(..100) < 30;
        }
        if let Some(token) = token.filter(|token| noticed && self.broker.is_waiting(*token)) {
            self.broker.cancel(token);
        }
    }

    fn administrator_acts(&mut self) {
        let group = self.random.choice(GROUPS).unwrap();
        let topic = self.random.choice(TOPICS).unwrap();
        match self.random.u64(..4) {
            0 => {
                self.may_be_deleted(|of, _| of == group);
                self.broker.delete_groups(&[group, "unknown"]);
            }
            1 => {
                self.may_be_deleted(|of, about| of == group && about == topic);
                self.broker.delete_offset(group, topic);
            }
            2 => {
                self.may_be_deleted(|_, about| about == topic);
                let effects = self.broker.shard.topics_deleted(self.broker.now_ms, [topic.to_owned()]);
                self.broker.absorb(effects);
                self.broker.wait(1);
            }
            _ => {
                self.issued += 1;
                let token = self.broker.commit(group, "", -1, topic, self.issued);
                self.commits.insert(token, (group, topic, self.issued));
            }
        }
    }

    /// Offsets that were committed before a deletion was requested may be gone afterwards.
    fn may_be_deleted(&mut self, concerns: impl Fn(&str, &str) -> bool) {
        self.acknowledged.retain(|(group, topic), _| !concerns(group, topic));
        self.commits.retain(|_, (group, topic, _)| !concerns(group, topic));
    }

    /// Simulates a coordinator crash. The oldest of the pending appends may have reached the log.
    fn restart(&mut self) {
        let written = self.random.usize(..=self.broker.held.len());
        for append in self.broker.held.drain(..written) {
            self.broker.log.extend(append.records);
        }
        self.broker.restart();
        self.commits.clear();
        for client in &mut self.clients {
            if matches!(client.phase, Phase::Joining(_) | Phase::Syncing(_)) {
                client.phase = Phase::Outside;
            }
        }
        // After a crash, a generation that was formed but not written to the log is formed again, perhaps with another
        // leader.
        for group in GROUPS {
            *self.incarnations.entry(group).or_default() += 1;
        }
    }

    fn handle_responses(&mut self) {
        // A client that handles a response sends its next request, which may be answered at once, so repeat until the
        // client's phase stops changing.
        for index in 0..self.clients.len() {
            loop {
                let before = self.clients[index].phase;
                match before {
                    Phase::Joining(token) => self.look_at_join(index, token),
                    Phase::Syncing(token) => self.look_at_sync(index, token),
                    Phase::Outside | Phase::Member => {}
                }
                if self.clients[index].phase == before {
                    break;
                }
            }
        }
        let completed: Vec<Token> =
            self.commits.keys().filter(|token| !self.broker.is_waiting(**token)).copied().collect();
        for token in completed {
            let (group, topic, offset) = self.commits.remove(&token).unwrap();
            if self.broker.commit_error(token).is_none() {
                self.acknowledged.insert((group, topic), offset);
            }
        }
        let waiting_for: Vec<Token> = self
            .clients
            .iter()
            .filter_map(|client| match client.phase {
                Phase::Joining(token) | Phase::Syncing(token) => Some(token),
                Phase::Outside | Phase::Member => None,
            })
            .collect();
        self.broker.replies.retain(|token, _| waiting_for.contains(token));
    }

    fn look_at_join(&mut self, index: usize, token: Token) {
        let Some(reply) = self.broker.replies.get(&token) else { return };
        let Reply::JoinGroup(reply) = reply.clone() else { panic!("{reply:?}") };
        let client = &mut self.clients[index];
        client.phase = Phase::Outside;
        match reply.error {
            None => {}
            Some(GroupError::MemberIdRequired) => {
                client.member_id = reply.member_id.to_string();
                return self.send_join(index);
            }
            Some(
                GroupError::UnknownMemberId
                | GroupError::FencedInstanceId
                | GroupError::GroupMaxSizeReached { .. },
            ) => return forget(client),
            Some(
                GroupError::RebalanceInProgress
                | GroupError::CoordinatorNotAvailable { .. }
                | GroupError::UnknownServerError,
            ) => return,
            Some(other) => panic!("join: {other}"),
        }
        client.member_id = reply.member_id.to_string();
        client.generation = reply.generation_id;
        client.last_heartbeat_ms = self.broker.now_ms;
        let group = client.group;
        let incarnation = self.incarnations.get(group).copied().unwrap_or_default();
        let key = (group, incarnation, reply.generation_id);
        let leader = identity(&reply.leader).to_owned();
        let known = self.leaders.entry(key).or_insert_with(|| leader.clone());
        assert_eq!(*known, leader, "two leaders in one generation {key:?}");
        let leads = reply.leader == reply.member_id;
        assert!(leads || reply.members.is_empty(), "a follower was shown the members");
        let plans = leads && !reply.skip_assignment;
        if plans {
            assert!(reply.members.iter().any(|member| member.member_id == reply.member_id));
        }
        let request = SyncGroup {
            group_id: group.to_owned(),
            generation_id: reply.generation_id,
            member_id: reply.member_id.to_string(),
            group_instance_id: self.clients[index].instance.clone(),
            protocol_type: Some("consumer".to_owned()),
            protocol_name: reply.protocol_name.as_deref().map(str::to_owned),
            assignments: if plans {
                let of = |id: &Arc<str>| format!("{}/{}", reply.generation_id, identity(id)).into_bytes();
                reply
                    .members
                    .iter()
                    .map(|member| (member.member_id.to_string(), of(&member.member_id)))
                    .collect()
            } else {
                Vec::new()
            },
        };
        // Occasionally skip the SyncGroup request, to simulate a member that is slow or dies after JoinGroup.
        if self.faults && self.random.u8(..100) < 10 {
            return;
        }
        let token = self.broker.send(Command::SyncGroup(request));
        let client = &mut self.clients[index];
        client.phase = Phase::Syncing(token);
        client.since_ms = self.broker.now_ms;
    }

    fn look_at_sync(&mut self, index: usize, token: Token) {
        let Some(reply) = self.broker.replies.get(&token) else { return };
        let Reply::SyncGroup(reply) = reply.clone() else { panic!("{reply:?}") };
        let client = &mut self.clients[index];
        client.phase = Phase::Outside;
        match reply.error {
            None => {
                let expected = format!("{}/{}", client.generation, identity(&client.member_id));
                assert!(
                    reply.assignment.is_empty() || *reply.assignment == *expected.as_bytes(),
                    "{} got {:?}, not {expected}",
                    client.name,
                    String::from_utf8_lossy(&reply.assignment)
                );
                client.phase = Phase::Member;
                client.last_heartbeat_ms = self.broker.now_ms;
            }
            Some(
                GroupError::RebalanceInProgress
                | GroupError::CoordinatorNotAvailable { .. }
                | GroupError::UnknownServerError,
            ) => {}
            Some(
                GroupError::UnknownMemberId
                | GroupError::IllegalGeneration { .. }
                | GroupError::FencedInstanceId,
            ) => forget(client),
            Some(GroupError::InconsistentGroupProtocol) => {
                panic!("the protocol of the generation was refused")
            }
            Some(other) => panic!("sync: {other}"),
        }
    }

    fn check(&mut self) {
        let bound_ms = MAX_REBALANCE_MS + 2 * MAX_APPEND_MS;
        for client in &self.clients {
            if let Phase::Joining(token) | Phase::Syncing(token) = client.phase
                && self.broker.is_waiting(token)
            {
                let waited_ms = self.broker.now_ms - client.since_ms;
                assert!(waited_ms <= bound_ms, "{} waits for {waited_ms} ms: {client:?}", client.name);
            }
        }
        for group in GROUPS {
            if self.broker.state(group) == "Dead" {
                *self.incarnations.entry(group).or_default() += 1;
            }
        }
        for ((group, topic), offset) in &self.acknowledged {
            let found = self.broker.offset(group, topic);
            assert!(
                found.is_some_and(|found| (*offset..=self.issued).contains(&found)),
                "{group} {topic}: {offset} was acknowledged, {found:?} is there"
            );
        }
        assert_eq!(self.broker.usage.bytes(), self.broker.shard.memory_bytes());
        if self.broker.held.is_empty() {
            self.check_against_replay();
        }
    }

    /// When no append is pending, the shard's durable state must equal a replay of the log.
    fn check_against_replay(&self) {
        let broker = &self.broker;
        let usage = Arc::new(Usage::default());
        let mut replayed = Shard::new(Arc::clone(&broker.config), Arc::clone(&broker.limits), usage);
        for record in &broker.log {
            replayed.replay(&record.key, record.value.as_deref()).unwrap();
        }
        drop(replayed.loaded(broker.now_ms));
        for group in GROUPS {
            let live: Vec<_> = broker.shard.offsets(group).unwrap().iter().collect();
            let from_log: Vec<_> = replayed.offsets(group).unwrap().iter().collect();
            assert_eq!(live, from_log, "offsets of {group}");
            let mut live = broker.shard.describe_group(group, 6).unwrap();
            let mut from_log = replayed.describe_group(group, 6).unwrap();
            if live.state == GroupState::Stable && from_log.state == GroupState::Stable {
                live.members.sort_by(|a, b| a.member_id.cmp(&b.member_id));
                from_log.members.sort_by(|a, b| a.member_id.cmp(&b.member_id));
            }
            if live.state == GroupState::Stable {
                assert_eq!(live, from_log, "stable group {group}");
            }
        }
    }

    /// Once the faults stop, every group that has clients must become stable with all of them as members.
    fn settle(&mut self) {
        self.faults = false;
        self.broker.writes_at_once = true;
        while !self.broker.held.is_empty() {
            self.broker.finish_append(0, Ok(()));
        }
        for client in &mut self.clients {
            client.hangs = false;
        }
        for _ in 0..150 {
            self.broker.wait(1_000);
            self.handle_responses();
            for index in 0..self.clients.len() {
                match self.clients[index].phase {
                    Phase::Outside => self.send_join(index),
                    Phase::Member => self.send_heartbeat(index),
                    _ => {}
                }
                self.handle_responses();
            }
            self.check();
        }
        for group in GROUPS {
            let clients: Vec<&Client> = self.clients.iter().filter(|client| client.group == group).collect();
            let described = self.broker.shard.describe_group(group, 6).unwrap();
            if clients.is_empty() {
                continue;
            }
            assert_eq!(described.members.len(), clients.len(), "{group}: {described:?}\n{clients:#?}");
            assert_eq!(described.state, GroupState::Stable, "{group}");
            let generations: std::collections::BTreeSet<i32> =
                clients.iter().map(|client| client.generation).collect();
            assert_eq!(generations.len(), 1, "{group}: {clients:#?}");
        }
        drop(self.broker.shard.unload());
        assert_eq!(self.broker.usage.bytes(), 0, "everything is given back");
    }
}

fn forget(client: &mut Client) {
    client.phase = Phase::Outside;
    client.member_id.clear();
    client.generation = -1;
}

#[test]
fn the_invariants_hold_in_random_runs() {
    for seed in weir_testkit::seeds(30) {
        World::new(seed).run();
    }
}
