//! The test environment for consumer groups: a coordinator shard with its log, its topics and a clock.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex};

use weir_coordinator::*;
use weir_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatRequestTopicPartitions, ConsumerProtocolAssignment,
    ConsumerProtocolAssignmentTopicPartition, ConsumerProtocolSubscription,
    ConsumerProtocolSubscriptionTopicPartition, ErrorCode,
};
use weir_protocol::wire::{Reader, Uuid};

pub(crate) const GROUP: &str = "g";
pub(crate) const SESSION_MS: i32 = 45_000;
pub(crate) const REBALANCE_MS: i32 = 20_000;

pub(crate) type Partitions = Vec<(Uuid, i32)>;
pub(crate) type Outcome = Result<ConsumerHeartbeatReply, ConsumerError>;

#[derive(Debug, Clone, Default)]
pub(crate) struct Topics {
    version: i64,
    pub(crate) by_name: BTreeMap<String, (Uuid, i32)>,
}

impl TopicCatalog for Topics {
    fn version(&self) -> i64 {
        self.version
    }

    fn by_name(&self, name: &str) -> Option<(Uuid, i32)> {
        self.by_name.get(name).copied()
    }

    fn name_of(&self, id: Uuid) -> Option<&str> {
        self.by_name.iter().find(|(_, topic)| topic.0 == id).map(|(name, _)| name.as_str())
    }
}

#[derive(Debug)]
struct Environment(ConsumerSettings<'static>, Mutex<Topics>);

impl ConsumerEnvironment for Environment {
    fn settings(&self, _: &str) -> ConsumerSettings<'_> {
        self.0
    }

    fn topics(&self) -> Box<dyn TopicCatalog> {
        Box::new(self.1.lock().unwrap().clone())
    }
}

pub(crate) struct World {
    pub(crate) shard: Shard,
    pub(crate) now_ms: i64,
    pub(crate) log: Vec<CoordinatorRecord>,
    pub(crate) appends: VecDeque<Append>,
    pub(crate) replies: HashMap<Token, Reply>,
    pub(crate) notices: Vec<Notice>,
    /// It applies from the next restart on.
    pub(crate) memory: Option<Arc<dyn GroupMemory>>,
    config: Arc<GroupConfig>,
    limits: Arc<Limits>,
    environment: Arc<Environment>,
    tokens: u64,
}

/// Kafka's default consumer group settings, except that every change gets a new assignment at once.
pub(crate) fn settings() -> ConsumerSettings<'static> {
    ConsumerSettings { assignment_interval_ms: 0, ..ConsumerSettings::default() }
}

impl World {
    pub(crate) fn new(settings: ConsumerSettings<'static>) -> World {
        World::with(settings, 1_000_000, Limits::default())
    }

    pub(crate) fn with(
        settings: ConsumerSettings<'static>,
        max_append_bytes: usize,
        limits: Limits,
    ) -> World {
        let config =
            GroupConfig { initial_rebalance_delay_ms: 0, max_append_bytes, ..GroupConfig::default() };
        let mut world = World {
            shard: Shard::new(Arc::default(), Arc::default(), Arc::default()),
            now_ms: 1_000_000,
            log: Vec::new(),
            appends: VecDeque::new(),
            replies: HashMap::new(),
            notices: Vec::new(),
            memory: None,
            config: Arc::new(config),
            limits: Arc::new(limits),
            environment: Arc::new(Environment(settings, Mutex::default())),
            tokens: 0,
        };
        world.restart();
        world
    }

    pub(crate) fn topics(&self) -> Topics {
        self.environment.1.lock().unwrap().clone()
    }

    /// Creates a topic or sets its partition count. A count of 0 deletes the topic.
    pub(crate) fn set_topic(&self, name: &str, partitions: i32) -> Uuid {
        let mut topics = self.environment.1.lock().unwrap();
        topics.version += 1;
        let id = topics.by_name.remove(name).map_or(Uuid::from_halves(1, topics.version as u64), |it| it.0);
        if partitions > 0 {
            topics.by_name.insert(name.to_owned(), (id, partitions));
        }
        id
    }

    pub(crate) fn replayed(&self, log: &[CoordinatorRecord]) -> (Shard, Effects) {
        let usage = self.memory.clone().map(Usage::with_memory).unwrap_or_default();
        let shard = Shard::new(self.config.clone(), self.limits.clone(), Arc::new(usage));
        let mut shard = shard.with_consumer_groups(self.environment.clone());
        for record in log {
            assert_eq!(shard.replay(&record.key, record.value.as_deref()), Ok(Replayed::Applied));
        }
        let effects = shard.loaded(self.now_ms);
        (shard, effects)
    }

    /// Restarts the coordinator from its log. Pending appends are lost, and waiting requests get an error.
    pub(crate) fn restart(&mut self) {
        self.replies.extend(self.shard.unload().replies);
        self.appends.clear();
        let (shard, effects) = self.replayed(&self.log);
        self.shard = shard;
        self.absorb(effects);
    }

    /// Returns the log with its first `count` records compacted to the last record of each key, with or without the
    /// tombstones.
    pub(crate) fn compacted(&self, count: usize, keeps_tombstones: bool) -> Vec<CoordinatorRecord> {
        let (head, tail) = self.log.split_at(count);
        let mut seen = HashSet::new();
        let last =
            head.iter().rev().filter(|it| seen.insert(&it.key) && (keeps_tombstones || it.value.is_some()));
        let last: Vec<&CoordinatorRecord> = last.collect();
        last.into_iter().rev().chain(tail).cloned().collect()
    }

    pub(crate) fn absorb(&mut self, effects: Effects) {
        self.notices.extend(effects.notices);
        assert!(self.shard.is_consistent());
        for append in &effects.appends {
            assert!(
                append.records.iter().map(CoordinatorRecord::size_bytes).sum::<usize>()
                    <= self.config.max_append_bytes
            );
        }
        self.appends.extend(effects.appends);
        for (token, reply) in effects.replies {
            assert!(self.replies.insert(token, reply).is_none(), "two responses");
        }
    }

    /// Completes the oldest pending append. Returns false if there is none.
    pub(crate) fn write(&mut self, result: Result<i64, AppendError>) -> bool {
        let Some(append) = self.appends.pop_front() else { return false };
        if result.is_ok() {
            self.log.extend(append.records);
        }
        let effects = self.shard.append_done(self.now_ms, append.id, result);
        self.absorb(effects);
        true
    }

    pub(crate) fn write_all(&mut self) {
        while self.write(Ok(0)) {}
    }

    pub(crate) fn advance(&mut self, milliseconds: i32) {
        self.now_ms += i64::from(milliseconds);
        let effects = self.shard.tick(self.now_ms);
        self.absorb(effects);
    }

    pub(crate) fn token(&mut self) -> Token {
        self.tokens += 1;
        Token(self.tokens)
    }

    pub(crate) fn send(&mut self, mut command: Command) -> Token {
        let token = self.token();
        if let Command::JoinGroup(request) = &mut command {
            request.fresh_id = token.0.into();
        }
        let effects = self.shard.handle(self.now_ms, token, command, &[]);
        self.absorb(effects);
        token
    }

    pub(crate) fn call(&mut self, command: Command) -> Reply {
        let token = self.send(command);
        self.advance(0);
        self.write_all();
        self.replies.remove(&token).expect("a response")
    }

    pub(crate) fn send_heartbeat(&mut self, request: ConsumerGroupHeartbeatRequest) -> (Token, Outcome) {
        let (token, topics) = (self.token(), self.topics());
        let heartbeat = ConsumerHeartbeat {
            resolved_regex: self.shard.regex_to_resolve(self.now_ms, &request, topics.version).map(|regex| {
                let pattern = TopicPattern::compile(&regex).unwrap();
                let matching = topics.by_name.keys().filter(|name| pattern.matches(name)).cloned();
                (regex.to_string(), ResolvedRegex::new(matching.collect(), topics.version))
            }),
            request,
            ..ConsumerHeartbeat::default()
        };
        let (outcome, effects) = self.shard.consumer_heartbeat(self.now_ms, token, heartbeat);
        self.absorb(effects);
        (token, outcome)
    }

    pub(crate) fn heartbeat(&mut self, request: ConsumerGroupHeartbeatRequest) -> Outcome {
        let (token, outcome) = self.send_heartbeat(request);
        self.write_all();
        assert_eq!(self.replies.remove(&token), Some(Reply::Heartbeat(Ok(()))));
        outcome
    }

    /// What the broker does with a heartbeat that it refuses.
    pub(crate) fn keep_alive(&mut self, request: &ConsumerGroupHeartbeatRequest) {
        let token = self.token();
        let effects = self.shard.keep_consumer_alive(self.now_ms, token, request);
        self.absorb(effects);
    }

    pub(crate) fn group(&self) -> ConsumerGroupView<'_> {
        self.shard.consumer_group(GROUP).unwrap()
    }
}

/// Describes all readable state of the consumer group as text, for comparisons.
pub(crate) fn describe(shard: &Shard) -> Option<String> {
    let group = shard.find_consumer_group(GROUP)?;
    let members = group.members().map(|it| {
        let topics: Vec<&str> = it.topics().collect();
        format!(
            "{:?}\n",
            (
                it.member_id,
                it.instance_id,
                it.member_epoch,
                topics,
                it.regex,
                it.assignment,
                it.target,
                it.is_classic
            )
        )
    });
    Some(format!("{} {}\n{}", group.group_epoch(), group.assignment_epoch(), members.collect::<String>()))
}

pub(crate) fn code(outcome: Outcome) -> ErrorCode {
    match outcome {
        Err(ConsumerError::Protocol { code, .. }) => code,
        other => panic!("{other:?}"),
    }
}

/// Builds a heartbeat request that sets every field and subscribes to the topic `t`.
pub(crate) fn beat(
    member_id: &str,
    member_epoch: i32,
    owned: &[(Uuid, i32)],
) -> ConsumerGroupHeartbeatRequest {
    let topic = |(topic_id, index): &(Uuid, i32)| ConsumerGroupHeartbeatRequestTopicPartitions {
        topic_id: *topic_id,
        partitions: vec![*index],
        ..Default::default()
    };
    ConsumerGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: member_id.to_owned(),
        member_epoch,
        rebalance_timeout_ms: REBALANCE_MS,
        subscribed_topic_names: Some(vec!["t".to_owned()]),
        topic_partitions: Some(owned.iter().map(topic).collect()),
        ..Default::default()
    }
}

/// The JoinGroup request of a classic consumer that subscribes to the topic `t` and still owns the given partitions.
pub(crate) fn join(member_id: &str, instance_id: Option<&str>, owned: &[i32]) -> Command {
    let owned =
        ConsumerProtocolSubscriptionTopicPartition { topic: "t".to_owned(), partitions: owned.to_vec() };
    let subscription = ConsumerProtocolSubscription {
        topics: vec!["t".to_owned()],
        owned_partitions: vec![owned],
        ..Default::default()
    };
    let mut metadata = vec![0, 1];
    subscription.encode(&mut metadata, 1).unwrap();
    Command::JoinGroup(JoinGroup {
        api_version: 3,
        group_id: GROUP.to_owned(),
        member_id: member_id.to_owned(),
        group_instance_id: instance_id.map(str::to_owned),
        client_id: "classic".to_owned(),
        client_host: String::new(),
        session_timeout_ms: SESSION_MS,
        rebalance_timeout_ms: REBALANCE_MS,
        protocol_type: "consumer".to_owned(),
        protocols: vec![("range".to_owned(), metadata)],
        reason: None,
        fresh_id: 0,
    })
}

/// The SyncGroup request that follows the JoinGroup response `joined`. A leader assigns the partitions of the topic `t`
/// round-robin.
pub(crate) fn sync(joined: &JoinGroupReply, partitions: i32) -> Command {
    let assignments = joined.members.iter().enumerate().map(|(turn, member)| {
        let partitions = (0..partitions).skip(turn).step_by(joined.members.len()).collect();
        let topic = ConsumerProtocolAssignmentTopicPartition { topic: "t".to_owned(), partitions };
        let mut bytes = vec![0, 0];
        ConsumerProtocolAssignment { assigned_partitions: vec![topic], ..Default::default() }
            .encode(&mut bytes, 0)
            .unwrap();
        (member.member_id.to_string(), bytes)
    });
    Command::SyncGroup(SyncGroup {
        group_id: GROUP.to_owned(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.to_string(),
        group_instance_id: None,
        protocol_type: None,
        protocol_name: None,
        assignments: assignments.collect(),
    })
}

/// Decodes an assignment of the classic consumer protocol, and returns its partition indexes.
pub(crate) fn assigned(bytes: &[u8]) -> Vec<i32> {
    let decoded = bytes
        .get(2..)
        .map(|body| ConsumerProtocolAssignment::decode(&mut Reader::new(body, 1 << 20), 0).unwrap());
    decoded.into_iter().flat_map(|it| it.assigned_partitions).flat_map(|topic| topic.partitions).collect()
}

pub(crate) fn classic_beat(member_id: &str, generation_id: i32) -> Command {
    let (group_id, member_id) = (GROUP.to_owned(), member_id.to_owned());
    Command::Heartbeat(Heartbeat { group_id, generation_id, member_id, group_instance_id: None })
}
