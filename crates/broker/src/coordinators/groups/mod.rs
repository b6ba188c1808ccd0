//! The group coordinator in the coordinator runtime: one shard per partition of `__consumer_offsets`.

mod abandoned;
mod configs;
mod consumer;
mod log;
mod transactional;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use weir_coordinator::{
    AppendError, AppendId, Command, ConsumerError, Effects, GroupConfig, Limits, Notice, ReplayError,
    Replayed, Reply, Shard, Token, UncommittedIds, Usage,
};
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::{BatchHeader, ControlRecordType, HEADER_SIZE_BYTES};
use weir_protocol::wire::Uuid;

pub(crate) use self::consumer::Consumers;
use super::charge::StateCharge;
use super::errors::Refusal;
use super::runtime::{self, BatchKind, Coordinator, Runtime, Step, Submitted};
use crate::replica::{Partition, Topics};
use crate::telemetry::Telemetry;

/// The topic that holds groups and their offsets.
pub(crate) const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The longest string that a waiting request keeps, in bytes.
const MAX_KEPT_BYTES: usize = 256;
/// The assumed upper bound on the bytes that a batch takes besides its keys and values, for its header and its records'
/// framing.
const MAX_BATCH_OVERHEAD_BYTES: usize = 16 * 1024;

/// All group shards of the server.
pub(crate) type Groups = Runtime<GroupCoordinator>;
/// One partition of the offsets topic and the groups in it.
pub(crate) type Slot = runtime::Slot<GroupCoordinator>;

/// The state that all shards of the group coordinator share.
pub(crate) struct GroupCoordinator {
    config: Arc<GroupConfig>,
    limits: Arc<Limits>,
    pub(super) usage: Arc<Usage>,
    pub(super) charge: Arc<StateCharge>,
    consumers: Arc<Consumers>,
    topics: Arc<Topics>,
    telemetry: Arc<Telemetry>,
    /// Whether a limit has refused a group request since the empty groups were last logged.
    has_refused: AtomicBool,
    log: log::GroupLog,
    /// The partitions of the offsets topic that were loaded since startup.
    loaded_once: Mutex<BTreeSet<i32>>,
}

impl GroupCoordinator {
    pub(crate) fn new(
        config: GroupConfig,
        limits: Limits,
        consumers: Consumers,
        charge: Arc<StateCharge>,
        topics: Arc<Topics>,
        telemetry: Arc<Telemetry>,
    ) -> Self {
        let usage = Arc::new(Usage::with_memory(charge.clone()));
        GroupCoordinator {
            config: Arc::new(config),
            limits: Arc::new(limits),
            usage,
            charge,
            consumers: Arc::new(consumers),
            topics,
            telemetry,
            has_refused: AtomicBool::new(false),
            log: log::GroupLog::new(),
            loaded_once: Mutex::default(),
        }
    }

    /// The maximum bytes of keys and values in one batch, according to the offsets topic's current
    /// `max.message.bytes`.
    fn max_append_bytes(&self) -> usize {
        let limit =
            self.topics.by_name(OFFSETS_TOPIC).map(|topic| topic.settings.load().config.max_message_bytes);
        let limit = limit.map_or(usize::MAX, |bytes| bytes.max(0) as usize).min(self.config.max_append_bytes);
        limit.saturating_sub((HEADER_SIZE_BYTES + limit / 8).min(MAX_BATCH_OVERHEAD_BYTES))
    }
}

impl Coordinator for GroupCoordinator {
    type Shard = Shard;
    type Effects = Effects;
    type Response = Reply;
    const TOPIC: &'static str = OFFSETS_TOPIC;

    fn usage(&self) -> &Usage {
        &self.usage
    }

    fn settle(&self) {
        self.charge.settle(&self.usage);
    }

    fn new_shard(&self) -> Shard {
        Shard::new(Arc::clone(&self.config), Arc::clone(&self.limits), Arc::clone(&self.usage))
            .with_consumer_groups(self.consumers.clone())
    }

    fn replay(
        &self,
        shard: &mut Shard,
        _: i64,
        batch: &BatchHeader,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<bool, ReplayError> {
        if batch.is_control() {
            if let Ok(kind @ (ControlRecordType::Commit | ControlRecordType::Abort)) =
                ControlRecordType::parse_key(key)
            {
                shard.replay_marker(batch.producer_id, batch.base_offset, kind == ControlRecordType::Commit);
            }
            return Ok(true);
        }
        let replayed = match batch.is_transactional() {
            true => shard.replay_in_transaction(batch.producer_id, batch.base_offset, key, value),
            false => shard.replay(key, value),
        };
        Ok(replayed? == Replayed::Applied)
    }

    fn serve_committed(shard: &mut Shard, uncommitted: UncommittedIds) {
        shard.serve_committed(uncommitted);
    }

    fn replication_stalled(shard: &mut Shard) {
        shard.replication_stalled();
    }

    fn loaded(&self, shard: &mut Shard, partition: &Partition, now_ms: i64) -> Vec<Effects> {
        shard.set_max_append_bytes(self.max_append_bytes());
        shard.retain_open_transactions(|id| {
            partition.active_producer(id).is_some_and(|it| it.current_txn_start_offset >= 0)
        });
        // After loading, delete the offsets of topics that were deleted while this partition had no coordinator.
        let mut effects = vec![
            shard.loaded(now_ms),
            shard.retain_topics(now_ms, |topic| self.topics.by_name(topic).is_some()),
        ];
        // Later offsets, and in a cluster all of them, may have been committed since this broker recovered its logs.
        if !partition.is_replicated() && self.loaded_once.lock().insert(partition.index()) {
            effects.push(shard.forget_lost(now_ms, |name, index| {
                let topic = self.topics.by_name(name)?;
                Some((topic.id, topic.partition(index)?.recovered_end()?))
            }));
        }
        effects
    }

    fn append_done(
        shard: &mut Shard,
        now_ms: i64,
        id: AppendId,
        result: Result<i64, AppendError>,
    ) -> Effects {
        shard.append_done(now_ms, id, result)
    }

    fn tick(&self, shard: &mut Shard, now_ms: i64) -> Effects {
        shard.tick(now_ms)
    }

    fn next_deadline_ms(shard: &Shard) -> Option<i64> {
        shard.next_deadline_ms()
    }

    fn cancel(shard: &mut Shard, now_ms: i64, token: Token) -> Effects {
        shard.cancel(now_ms, token)
    }

    fn fail_held_responses(shard: &mut Shard) -> Option<Effects> {
        Some(shard.fail_held_responses())
    }

    fn unload(shard: &mut Shard) -> Effects {
        shard.unload()
    }

    fn step(&self, effects: Effects, partition: i32) -> Step<Reply> {
        effects.notices.iter().for_each(|notice| self.log.note(&self.telemetry, notice, partition));
        if effects.notices.iter().any(|notice| matches!(notice, Notice::LimitReached { .. })) {
            self.has_refused.store(true, Ordering::Relaxed);
        }
        Step { replies: effects.replies, appends: effects.appends }
    }
}

impl Groups {
    /// The memory for writing records whose names and metadata strings total `names_bytes`: the records, the batch
    /// builder's growing buffer, and the batch. Records that exceed the maximum batch size are refused before a
    /// batch is built.
    pub(crate) fn records_bytes(&self, names_bytes: usize) -> usize {
        // The limit only lowers the result, and looking it up takes a lock that all commits would share.
        const FEW_BYTES: usize = 4096;
        let most = if names_bytes <= FEW_BYTES { FEW_BYTES } else { self.coordinator.max_append_bytes() };
        if names_bytes > most { most } else { 3 * names_bytes }
    }

    /// Finds a group's shard as [`Groups::home`] does, for requests in which the group id must not be empty.
    pub(crate) fn home_of_named(&self, group_id: &str) -> Result<Arc<Slot>, ErrorCode> {
        if group_id.is_empty() {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        self.home(group_id)
    }

    /// Runs a command on a group coordinator shard and returns its response, or a handle to wait for it. The memory of a
    /// waiting request ([`weir_coordinator::WAITING_REQUEST_BYTES`]) is included in what is charged for each member.
    pub(crate) fn submit<'a>(
        &'a self,
        slot: &'a Slot,
        command: Command,
        topic_ids: &[Uuid],
    ) -> Submitted<'a, GroupCoordinator> {
        self.submit_with(slot, |shard, now_ms, token| shard.handle(now_ms, token, command, topic_ids))
    }

    /// Whether the command, if accepted, changes its group and then waits for the log or for other members.
    pub(crate) fn waits_for_its_change(&self, slot: &Slot, command: &Command) -> bool {
        match command {
            Command::Heartbeat(_) => false,
            Command::LeaveGroup(it) => {
                self.look(slot, |shard| shard.find_consumer_group(&it.group_id).is_some())
            }
            _ => true,
        }
    }

    /// Runs a request on a group coordinator shard like [`Groups::submit`], but takes a closure instead of a [`Command`].
    pub(crate) fn submit_with<'a>(
        &'a self,
        slot: &'a Slot,
        run: impl FnOnce(&mut Shard, i64, Token) -> Effects,
    ) -> Submitted<'a, GroupCoordinator> {
        self.request(slot, BatchKind::Plain, run)
    }

    /// Changes a share or streams group, and returns the result once the log has its records.
    pub(crate) async fn change<R>(
        &self,
        slot: &Slot,
        change: impl FnOnce(&mut Shard, i64, Token) -> (Result<R, ConsumerError>, Effects),
    ) -> Result<R, Refusal> {
        let mut outcome = None;
        let submitted = self.submit_with(slot, |shard, now_ms, token| {
            let (result, effects) = change(shard, now_ms, token);
            outcome = Some(result);
            effects
        });
        match (runtime::response(submitted).await?, outcome) {
            (Reply::Heartbeat(written), Some(outcome)) => {
                Ok(written.map_err(ConsumerError::from).and(outcome)?)
            }
            _ => Err(ErrorCode::UNKNOWN_SERVER_ERROR.into()),
        }
    }

    /// Waits briefly for the end of a change to an empty group's share state, during which the shard refuses another.
    pub(crate) async fn wait_for_share_state(&self, slot: &Slot, group_id: &str) {
        slot.wait_for_writes(|shard| !shard.is_share_state_busy(self.now_ms(), group_id)).await;
    }

    pub(crate) fn configs(&self) -> &configs::GroupConfigs {
        &self.coordinator.consumers.configs
    }

    pub(crate) fn consumers(&self) -> &Consumers {
        &self.coordinator.consumers
    }

    /// Deletes the committed offsets of deleted topics.
    pub(crate) fn topics_deleted(&self, topics: impl Iterator<Item = String>) {
        let topics: Vec<String> = topics.collect();
        for slot in self.all() {
            self.update(&slot, |shard, now_ms| shard.topics_deleted(now_ms, topics.iter().cloned()));
        }
    }

    /// Whether the number of groups has reached seven eighths of its limit, or the number of pending member ids exceeds half
    /// of its limit.
    pub(crate) fn are_near_caps(&self) -> bool {
        let (usage, limits) = (self.usage(), &self.coordinator.limits);
        usage.groups() >= limits.groups - limits.groups / 8
            || usage.pending_members() > limits.pending_members / 2
    }

    /// Frees unneeded group state before it would expire: see [`Shard::reclaim`].
    pub(crate) fn reclaim(&self) {
        for slot in self.all().iter().filter(|slot| slot.is_writable()) {
            self.update(slot, Shard::reclaim);
        }
    }

    /// Applies a change of the offsets topic's configuration.
    pub(crate) fn follow_topic_config(&self) {
        let bytes = self.coordinator.max_append_bytes();
        for slot in self.all() {
            self.with_shard(&slot, |shard| shard.set_max_append_bytes(bytes));
        }
    }
}

/// Copies `text` for a waiting request to keep. Returns `None` if it exceeds `MAX_KEPT_BYTES`; such strings are rare and can
/// be omitted.
pub(crate) fn kept(text: &str) -> Option<Box<str>> {
    (text.len() <= MAX_KEPT_BYTES).then(|| text.into())
}
