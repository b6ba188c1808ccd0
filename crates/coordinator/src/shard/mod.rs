//! The coordinator of all groups in one partition of `__consumer_offsets`.
//!
//! A [`Shard`] is a pure state machine: time, random bits and the results of appends come in, responses and
//! batches to append go out. Two kinds of state live in it. Durable state (offsets, the deletion of a group)
//! changes when the log has the record, by the same step that a replay takes. Volatile state (who is joining,
//! whose heartbeat is due) changes at once; after a restart every stable group is back with its members and
//! each has a fresh session.
//!
//! The lifecycle of a shard: [`Shard::new`], [`Shard::replay`] of every record of the partition,
//! [`Shard::loaded`]; then [`Shard::handle`] for requests, [`Shard::append_done`] for each append it asked
//! for, [`Shard::tick`] at [`Shard::next_deadline_ms`], [`Shard::cancel`] for connections that vanish; at
//! last [`Shard::unload`].
//!
//! A request that one of the limits refuses changes nothing but its sender's session. Every handler therefore passes all of
//! its checks before its first change, and a conversion of a group works on a draft until then.
//!
//! `now_ms` everywhere is a monotonic clock ([`Usage::set_wall_ahead_ms`] relates it to the wall clock).
//!
//! The holder of the shard's lock appends the effects of a call before it releases the lock, or queues them
//! in that order: the order of appends in the log must be the order in which the shard issued them. Their
//! results may come later and in any order.

mod absence;
mod append;
mod commit;
mod committed;
mod consumer;
mod delete;
mod inspect;
mod join;
mod lost_records;
mod membership;
mod rebalance;
mod reclaim;
mod transactional;
mod turn;
mod typed;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use weir_protocol::messages::group_records::GroupMetadataValue;
use weir_protocol::wire::Uuid;

pub use self::inspect::{GroupFilter, GroupView, ListedGroup, MemberView, OffsetsView, ShardStats};

use self::absence::{Absences, UNKNOWN_MEMBERS_BYTES};
use self::append::{AppendQueue, FollowUp, Op, PendingAppend, with_error};
use self::committed::UncommittedTail;
use self::transactional::PendingOffsets;
use self::turn::Turn;
use crate::command::{
    AppendId, Command, Effects, JoinGroupReply, Notice, OffsetTopicReply, Reply, SyncGroupReply, Token,
};
use crate::config::{GroupConfig, Growth, Limits, Usage};
use crate::consumer_group::ConsumerEnvironment;
use crate::error::{AppendError, GroupError, ReplayError};
use crate::group::{Footprint, Group};
use crate::member::{Member, Protocol};
use crate::records::{self, Decoded, MAX_STRING_BYTES};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Loading,
    Active,
    Unloaded,
}

/// The shard's cumulative counters for metrics.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) offset_commits: u64,
    pub(crate) offset_expirations: u64,
    pub(crate) offset_deletions: u64,
    pub(crate) completed_rebalances: u64,
    pub(crate) consumer_rebalances: u64,
}

/// The outcome of replaying a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replayed {
    /// The record was applied to the group coordinator shard's state.
    Applied,
    /// The record belongs to a group type that this shard does not support.
    Ignored {
        /// The record type that the ignored record's key states.
        key_type: i16,
    },
}

/// The coordinator of one partition's groups. The module documentation describes its lifecycle.
#[derive(Debug)]
pub struct Shard {
    config: Arc<GroupConfig>,
    limits: Arc<Limits>,
    usage: Arc<Usage>,
    consumers: Option<Arc<dyn ConsumerEnvironment>>,
    phase: Phase,
    /// What a loading shard knows about the records above the high watermark. It is set only while such a shard serves reads
    /// of its committed state.
    tail: Option<UncommittedTail>,
    /// The shard's groups by id. They are boxed to keep the hash map's empty slots small.
    groups: HashMap<Arc<str>, Box<Group>>,
    /// The times at which groups must be checked for expired timers: one per group, no later than its earliest deadline.
    /// Heartbeats only postpone timers and leave this set unchanged.
    wakes: BTreeSet<(i64, Arc<str>)>,
    parked: HashMap<Token, Arc<str>>,
    queue: AppendQueue,
    pending_offsets: PendingOffsets,
    absences: Absences,
    /// The time that the caller passed to the shard's latest step.
    now_ms: i64,
    /// When [`Shard::reclaim`] was last called.
    reclaimed_ms: i64,
    next_expiry_check_ms: i64,
    /// The names of deleted topics whose offsets may remain, with the times of their deletions. The time is `None` if only the
    /// offsets' topic ids reveal the deletion.
    deleted_topics: BTreeMap<String, Option<i64>>,
    is_sweeping: bool,
    resume_sweep_ms: i64,
    counters: Counters,
    /// The bytes that this shard's groups contribute to the usage counters shared by all shards.
    group_bytes: usize,
    /// The bytes that this shard's pending appends and pending transactional offsets contribute to the usage counters shared
    /// by all shards.
    accounted_queue_bytes: usize,
}

impl Shard {
    /// Creates an empty group coordinator shard in the loading state. All shards share the counters in `usage`, and `limits`
    /// applies to their total.
    pub fn new(config: Arc<GroupConfig>, limits: Arc<Limits>, usage: Arc<Usage>) -> Shard {
        Shard {
            config,
            limits,
            usage,
            consumers: None,
            phase: Phase::Loading,
            tail: None,
            groups: HashMap::new(),
            wakes: BTreeSet::new(),
            parked: HashMap::new(),
            queue: AppendQueue::default(),
            pending_offsets: PendingOffsets::default(),
            absences: Absences::default(),
            now_ms: 0,
            reclaimed_ms: i64::MIN,
            next_expiry_check_ms: i64::MAX,
            deleted_topics: BTreeMap::new(),
            is_sweeping: false,
            resume_sweep_ms: i64::MAX,
            counters: Counters::default(),
            group_bytes: 0,
            accounted_queue_bytes: 0,
        }
    }

    /// Replays one record of the partition, in the order of the log. Input is untrusted. Only while loading.
    ///
    /// Records of transactional batches go to [`Shard::replay_in_transaction`].
    ///
    /// # Errors
    /// A record that cannot be decoded changes nothing; the caller decides whether to go on. [`ReplayError::StateFull`]
    /// means that the shard cannot be served within the limits.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<Replayed, ReplayError> {
        if self.phase != Phase::Loading {
            return Err(ReplayError::NotLoading);
        }
        let (decoded, topic_id) = records::decode_with_topic_id(key, value)?;
        match decoded {
            Decoded::Other(key_type) => {
                if !self.replay_consumer_record(key, value)? && !self.replay_typed_record(key, value)? {
                    return Ok(Replayed::Ignored { key_type });
                }
            }
            Decoded::Offset { group, topic, partition, value } => {
                self.apply(Op::Offset { group, topic, topic_id, partition, value }, 0);
            }
            Decoded::Group { group, value: None } => self.apply(Op::DeleteGroup { group }, 0),
            Decoded::Group { group, value: Some(value) } => self.restore_group(group, value),
        }
        let admitted = self.usage.admit(0, self.limits.state_bytes, Growth::Replay);
        admitted.map_err(|limit| ReplayError::StateFull { used: self.usage.bytes(), limit })?;
        Ok(Replayed::Applied)
    }

    /// Ends the replay of the shard's log. Each member's session timeout restarts, and the shard starts serving requests.
    pub fn loaded(&mut self, now_ms: i64) -> Effects {
        let mut effects = Effects::default();
        if self.phase != Phase::Loading {
            return effects;
        }
        self.phase = Phase::Active;
        self.tail = None;
        self.account_queue();
        self.next_expiry_check_ms =
            now_ms.saturating_add(self.config.offsets_retention_check_interval_ms.max(1));
        let ids: Vec<Arc<str>> = self.groups.keys().cloned().collect();
        for id in ids {
            let (groups, mut turn) = self.turn(now_ms, &mut effects);
            if let Some(group) = groups.get_mut(&id) {
                turn.consumer_group_loaded(group);
                turn.typed_group_loaded(group);
                for member in group.member_ids() {
                    turn.touch(group, &member);
                }
                if group.member_count() > turn.config.group_max_size {
                    turn.prepare_rebalance(
                        group,
                        "the group was loaded with more members than group.max.size",
                    );
                }
            }
            self.settle(&id);
            // Reserve memory for the return of members to a loaded group that has no members or offsets. Its members may
            // have just left, and only this reservation keeps the group from being deleted.
            if let Some(Footprint { members: 0, offsets: 0, bytes, .. }) =
                self.groups.get(&id).map(|it| it.settled)
            {
                let sizes = (bytes + UNKNOWN_MEMBERS_BYTES, bytes);
                self.absences.begin((&self.usage, &self.limits), &id, sizes, (now_ms, 0));
            }
        }
        effects
    }

    /// Handles a request. Its response is in the effects of this call or of a later one, exactly once.
    /// `topic_ids` has the id for which the caller has accepted each topic of an OffsetCommit.
    pub fn handle(&mut self, now_ms: i64, token: Token, command: Command, topic_ids: &[Uuid]) -> Effects {
        let mut effects = Effects::default();
        if let Err(error) = self.check(&command) {
            effects.replies.push((token, refusal(command, error)));
            return effects;
        }
        let Some(command) = self.route_typed(now_ms, token, command, &mut effects) else { return effects };
        let Some(command) = self.route_classic(now_ms, token, command, &mut effects) else { return effects };
        match command {
            Command::JoinGroup(request) => self.join_group(now_ms, token, request, &mut effects),
            Command::SyncGroup(request) => self.sync_group(now_ms, token, request, &mut effects),
            Command::Heartbeat(request) => self.heartbeat(now_ms, token, request, &mut effects),
            Command::LeaveGroup(request) => self.leave_group(now_ms, token, request, &mut effects),
            Command::OffsetCommit(request) => {
                self.offset_commit(now_ms, token, (request, topic_ids), None, &mut effects)
            }
            Command::OffsetDelete(request) => self.offset_delete(now_ms, token, request, &mut effects),
            Command::DeleteGroups(request) => self.delete_groups(token, request, &mut effects),
        }
        effects
    }

    fn check(&self, command: &Command) -> Result<(), GroupError> {
        self.check_serving()?;
        let size_bytes = longest_string(command);
        if size_bytes > MAX_STRING_BYTES {
            return Err(GroupError::MessageTooLarge { size_bytes, limit_bytes: MAX_STRING_BYTES });
        }
        if let Command::JoinGroup(request) = command { self.check_join(request) } else { Ok(()) }
    }

    /// Tells the shard the result of an append: its base offset, or why it is not in the log. Results may come in any order,
    /// and unknown ids are ignored. Successful appends are applied in the order in which they were issued, and a failed one
    /// at once.
    pub fn append_done(&mut self, now_ms: i64, id: AppendId, result: Result<i64, AppendError>) -> Effects {
        let mut effects = Effects::default();
        self.queue.set_result(id, result);
        while let Some(append) = self.queue.pop_done() {
            self.account_queue();
            self.finish(now_ms, append, &mut effects);
        }
        self.sweep(&mut effects);
        effects
    }

    /// Fires the expired timers: sessions, rebalances and retention.
    pub fn tick(&mut self, now_ms: i64) -> Effects {
        let mut effects = Effects::default();
        if self.phase != Phase::Active {
            return effects;
        }
        while let Some((wake_ms, group_id)) = self.wakes.first().cloned() {
            if wake_ms > now_ms {
                break;
            }
            let (groups, mut turn) = self.turn(now_ms, &mut effects);
            if let Some(group) = groups.get_mut(&group_id) {
                turn.fire(group);
                self.settle(&group_id);
            } else {
                self.wakes.remove(&(wake_ms, group_id));
            }
        }
        if now_ms >= self.resume_sweep_ms {
            self.resume_sweep_ms = i64::MAX;
            self.sweep(&mut effects);
        }
        if now_ms >= self.next_expiry_check_ms {
            self.expire(now_ms, &mut effects);
        }
        effects
    }

    /// When [`Shard::tick`] must be called at the latest; `None` if there is nothing to wait for.
    pub fn next_deadline_ms(&self) -> Option<i64> {
        if self.phase != Phase::Active {
            return None;
        }
        let wake_ms = self.wakes.first().map_or(i64::MAX, |(wake_ms, _)| *wake_ms);
        Some(wake_ms.min(self.next_expiry_check_ms).min(self.resume_sweep_ms))
            .filter(|next_ms| *next_ms != i64::MAX)
    }

    /// Unloads the shard when this broker stops leading the partition. Every waiting request gets
    /// NOT_COORDINATOR, and all state is dropped.
    pub fn unload(&mut self) -> Effects {
        let mut effects = Effects::default();
        self.phase = Phase::Unloaded;
        for group in self.groups.values_mut() {
            effects.replies.extend(consumer::fail_waiting(group, i64::MAX, &GroupError::NotCoordinator));
            for member in group.members() {
                if let Some(token) = member.awaiting_join {
                    let response =
                        JoinGroupReply::refused(Arc::clone(&member.id), GroupError::NotCoordinator);
                    effects.replies.push((token, Reply::JoinGroup(response)));
                }
                if let Some(token) = member.awaiting_sync {
                    let response = Reply::SyncGroup(SyncGroupReply::refused(GroupError::NotCoordinator));
                    effects.replies.push((token, response));
                }
            }
        }
        for append in self.queue.drain() {
            if let Some((token, response)) = append.response {
                effects.replies.push((token, with_error(response, &GroupError::NotCoordinator)));
            }
            if let FollowUp::Delete(job) = append.then
                && let Some(token) = job.token
            {
                let response = with_error(Reply::DeleteGroups(job.results), &GroupError::NotCoordinator);
                effects.replies.push((token, response));
            }
        }
        self.account_queue();
        self.drop_groups();
        effects
    }

    /// Changes [`GroupConfig::max_append_bytes`], after `max.message.bytes` of the offsets topic has changed.
    pub fn set_max_append_bytes(&mut self, bytes: usize) {
        if self.config.max_append_bytes != bytes {
            Arc::make_mut(&mut self.config).max_append_bytes = bytes;
        }
    }

    /// Bytes of state that this shard holds, appends under way included.
    pub fn memory_bytes(&self) -> usize {
        self.group_bytes + self.accounted_queue_bytes
    }

    /// Recomputes the shard's memory use from its state, in linear time. Tests use it to check [`Shard::memory_bytes`],
    /// which must equal the result after every call.
    pub fn recount_memory_bytes(&self) -> usize {
        self.groups.values().map(|group| group.recount().bytes).sum::<usize>()
            + self.queue.bytes()
            + self.pending_offsets.bytes()
            + self.tail_bytes()
    }

    /// Whether all of the shard's cached counts agree with a recount of its state. For tests and checks.
    pub fn is_consistent(&self) -> bool {
        let parked: usize = self
            .groups
            .values()
            .flat_map(|group| group.members())
            .map(|member| {
                usize::from(member.awaiting_join.is_some()) + usize::from(member.awaiting_sync.is_some())
            })
            .sum();
        self.groups.values().all(|group| group.is_consistent() && group.settled == group.footprint())
            && self.groups.values().all(|group| {
                group.registered_wake_ms == i64::MAX
                    || self.wakes.contains(&(group.registered_wake_ms, Arc::clone(&group.id)))
            })
            && parked == self.parked.len()
            && self.memory_bytes() == self.recount_memory_bytes()
    }

    fn is_active(&self) -> bool {
        self.phase == Phase::Active
    }

    fn check_serving(&self) -> Result<(), GroupError> {
        match self.phase {
            Phase::Active => Ok(()),
            Phase::Loading => Err(GroupError::CoordinatorLoadInProgress),
            Phase::Unloaded => Err(GroupError::NotCoordinator),
        }
    }

    /// Borrows the shard as two parts: its map of groups, and the context (time, configuration and effects) needed to change
    /// a group.
    fn turn<'a>(
        &'a mut self,
        now_ms: i64,
        effects: &'a mut Effects,
    ) -> (&'a mut HashMap<Arc<str>, Box<Group>>, Turn<'a>) {
        self.now_ms = now_ms;
        let turn = Turn {
            now_ms,
            absences: &self.absences,
            config: &self.config,
            limits: &self.limits,
            usage: &self.usage,
            consumers: self.consumers.as_deref(),
            queue: &mut self.queue,
            parked: &mut self.parked,
            counters: &mut self.counters,
            effects,
        };
        (&mut self.groups, turn)
    }

    /// Updates the timers of a group that may have changed, and the usage counters that all shards share. Drops the group if
    /// nothing is left of it. Call it after every change to a group.
    fn settle(&mut self, group_id: &Arc<str>) {
        self.account_queue();
        let Some(group) = self.groups.get_mut(group_id) else { return };
        let is_vacant = group.is_vacant();
        let now = if is_vacant { Footprint::default() } else { group.footprint() };
        let before = std::mem::replace(&mut group.settled, now);
        if is_vacant {
            self.absences.forget(&self.usage, group_id);
        } else if self.phase == Phase::Active {
            if before.members == 0 && now.members > 0 {
                group.working_since_ms = self.now_ms;
            }
            let sizes = (before.bytes_without_offsets(), now.bytes_without_offsets());
            if now.members < before.members {
                let times = (self.now_ms, self.now_ms.saturating_sub(group.working_since_ms));
                self.absences.begin((&self.usage, &self.limits), group_id, sizes, times);
            } else if sizes.0 != sizes.1 {
                self.absences.follow(&self.usage, group_id, sizes.1);
            }
        }
        let wake_ms = if is_vacant { i64::MAX } else { group.wake_ms };
        let registered_ms = std::mem::replace(&mut group.registered_wake_ms, wake_ms);
        if registered_ms != wake_ms {
            if registered_ms != i64::MAX {
                self.wakes.remove(&(registered_ms, Arc::clone(group_id)));
            }
            if wake_ms != i64::MAX {
                self.wakes.insert((wake_ms, Arc::clone(group_id)));
            }
        }
        if is_vacant {
            self.groups.remove(group_id);
            shrink_if_sparse(&mut self.groups);
        }
        shrink_if_sparse(&mut self.parked);
        self.account(before, now);
    }

    fn account(&mut self, before: Footprint, now: Footprint) {
        self.group_bytes = self.group_bytes + now.bytes - before.bytes;
        Usage::shift(&self.usage.bytes, before.bytes, now.bytes);
        Usage::shift(&self.usage.members, before.members, now.members);
        Usage::shift(&self.usage.pending_members, before.pending_members, now.pending_members);
        Usage::shift(&self.usage.offsets, before.offsets, now.offsets);
        // A group exists exactly when the memory accounted for it is above zero.
        Usage::shift(&self.usage.groups, usize::from(before.bytes > 0), usize::from(now.bytes > 0));
    }

    fn account_queue(&mut self) {
        let bytes = self.queue.bytes() + self.pending_offsets.bytes() + self.tail_bytes();
        let before = std::mem::replace(&mut self.accounted_queue_bytes, bytes);
        Usage::shift(&self.usage.bytes, before, self.accounted_queue_bytes);
    }

    fn drop_groups(&mut self) {
        let settled: Vec<Footprint> = self.groups.drain().map(|(_, group)| group.settled).collect();
        for before in settled {
            self.account(before, Footprint::default());
        }
        self.absences.clear(&self.usage);
        self.tail = None;
        self.wakes.clear();
        self.parked.clear();
        self.deleted_topics.clear();
        self.pending_offsets = PendingOffsets::default();
        self.account_queue();
    }

    /// Applies one record's change, and settles its group.
    fn apply(&mut self, op: Op, wall_ms: i64) {
        let group_id = Arc::clone(op.group());
        self.apply_unsettled(op, wall_ms);
        self.settle(&group_id);
    }

    /// This is the only step that changes durable state.
    fn apply_unsettled(&mut self, op: Op, wall_ms: i64) {
        self.pending_offsets.supersede(&op);
        match op {
            Op::Offset { group, topic, topic_id, partition, value: Some(value) } => {
                let group = self
                    .groups
                    .entry(Arc::clone(&group))
                    .or_insert_with(|| Box::new(Group::new(group, wall_ms)));
                group.has_records = true;
                group.offsets.put(&topic, topic_id, partition, value);
            }
            Op::Offset { group, topic, partition, value: None, .. } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.offsets.remove(&topic, partition);
                }
            }
            Op::DeleteGroup { group } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.become_simple(wall_ms);
                    group.has_records = !group.offsets.is_empty();
                }
            }
        }
    }

    /// The bytes charged for a classic group restored from this record, without its offsets.
    pub(crate) fn restored_bytes(group_id: Arc<str>, value: GroupMetadataValue) -> usize {
        let mut shard = Shard::new(Arc::default(), Arc::default(), Arc::default());
        shard.restore_group(group_id, value);
        shard.memory_bytes()
    }

    fn restore_group(&mut self, group_id: Arc<str>, value: GroupMetadataValue) {
        let group = self
            .groups
            .entry(Arc::clone(&group_id))
            .or_insert_with(|| Box::new(Group::new(Arc::clone(&group_id), 0)));
        let protocol_name: Option<Arc<str>> = value.protocol.map(Arc::from);
        let state_since_ms = (value.current_state_timestamp != -1).then_some(value.current_state_timestamp);
        group.restore(
            value.generation,
            Some(value.protocol_type).filter(|name| !name.is_empty()).map(Arc::from),
            protocol_name.clone(),
            state_since_ms,
            !value.members.is_empty(),
        );
        for member in value.members {
            let name = protocol_name.clone().unwrap_or_else(|| Arc::from(""));
            let protocol = Protocol { name, metadata: Arc::from(member.subscription) };
            let id: Arc<str> = Arc::from(member.member_id);
            let instance_id: Option<Arc<str>> = member.group_instance_id.map(Arc::from);
            // Skip a member that the group's record lists twice. Only a corrupt record does that, and it must not make the
            // group's counts wrong.
            let is_known = group.has_member(&id)
                || instance_id.as_deref().is_some_and(|instance| group.static_member_id(instance).is_some());
            if is_known {
                continue;
            }
            group.add_member(Member {
                id,
                instance_id,
                client_id: Arc::from(member.client_id),
                client_host: Arc::from(member.client_host),
                rebalance_timeout_ms: if member.rebalance_timeout == -1 {
                    member.session_timeout
                } else {
                    member.rebalance_timeout
                },
                session_timeout_ms: member.session_timeout,
                protocols: vec![protocol],
                assignment: Arc::from(member.assignment),
                awaiting_join: None,
                awaiting_sync: None,
                is_new: false,
                is_anonymous: false,
                pending_sync: false,
                session_deadline_ms: None,
            });
        }
        group.restore_leader(value.leader.map(Arc::from));
        self.settle(&group_id);
    }

    /// Completes a written or failed append: applies its changes, responds, and runs its follow-up step.
    fn finish(&mut self, now_ms: i64, append: PendingAppend, effects: &mut Effects) {
        let error = append.result.and_then(Result::err);
        if let Some(error) = error {
            effects.notices.push(Notice::AppendFailed { id: append.id, error });
        }
        for group_id in &append.groups {
            if let Some(group) = self.groups.get_mut(group_id) {
                group.appends_in_flight = group.appends_in_flight.saturating_sub(1);
            }
        }
        if error.is_none() {
            for op in append.ops {
                if matches!(op, Op::Offset { value: Some(_), .. }) {
                    self.counters.offset_commits += 1;
                    // The group is settled below, once for all offsets of the commit.
                    debug_assert!(append.groups.contains(op.group()));
                    self.apply_unsettled(op, self.usage.wall_ms(now_ms));
                } else {
                    self.apply(op, self.usage.wall_ms(now_ms));
                }
            }
        }
        match append.then {
            FollowUp::Nothing => {}
            FollowUp::HoldOffsets { .. } | FollowUp::EndTransaction { .. } if error.is_some() => {}
            FollowUp::HoldOffsets { producer_id, ops } => self.hold_offsets(producer_id, ops),
            FollowUp::EndTransaction { producer_id, commit } => {
                self.counters.offset_commits +=
                    self.release_offsets(producer_id, i64::MAX, commit, self.usage.wall_ms(now_ms));
            }
            FollowUp::Delete(job) => self.deletion_done(job, error, effects),
            FollowUp::Sweep => self.sweep_done(now_ms, error.is_some(), effects),
            FollowUp::Assign { group, generation, assignments } => {
                let (groups, mut turn) = self.turn(now_ms, effects);
                if let Some(group) = groups.get_mut(&group) {
                    let error = error.map(AppendError::to_group_error);
                    turn.assignment_written(group, generation, assignments, error);
                }
            }
            FollowUp::Outbox(group) => {
                let (groups, mut turn) = self.turn(now_ms, effects);
                if let Some(group) = groups.get_mut(&group) {
                    turn.outbox_written(group, error.map(AppendError::to_group_error));
                }
            }
            FollowUp::Replaced(replaced) => {
                let (groups, mut turn) = self.turn(now_ms, effects);
                if let Some(group) = groups.get_mut(&replaced.group) {
                    let error = error.map(AppendError::to_group_error);
                    turn.static_member_replaced(group, *replaced, error);
                }
            }
        }
        for group_id in &append.groups {
            self.settle(group_id);
        }
        if let Some((token, response)) = append.response {
            let response = match error {
                Some(error) => with_error(response, &error.to_group_error()),
                None => response,
            };
            effects.replies.push((token, response));
        }
    }
}

impl Drop for Shard {
    fn drop(&mut self) {
        self.queue.drain().for_each(drop);
        self.account_queue();
        self.drop_groups();
    }
}

/// Shrinks a nearly empty hash map, because the memory accounting assumes that a map's capacity is close to its length.
fn shrink_if_sparse<K: Eq + Hash, V>(table: &mut HashMap<K, V>) {
    if table.capacity() > 64 && table.len() < table.capacity() / 4 {
        table.shrink_to(table.len() * 2);
    }
}

/// The response to a request that is refused.
fn refusal(command: Command, error: GroupError) -> Reply {
    match command {
        Command::JoinGroup(request) => Reply::JoinGroup(JoinGroupReply::refused(request.member_id, error)),
        Command::SyncGroup(_) => Reply::SyncGroup(SyncGroupReply::refused(error)),
        // A heartbeat succeeds while the coordinator is loading, so that the member does not give up its membership.
        Command::Heartbeat(_) if error == GroupError::CoordinatorLoadInProgress => Reply::Heartbeat(Ok(())),
        Command::Heartbeat(_) => Reply::Heartbeat(Err(error)),
        Command::LeaveGroup(_) => Reply::LeaveGroup(Err(error)),
        Command::OffsetCommit(request) => {
            let topics = request.topics.into_iter().map(|topic| OffsetTopicReply {
                topic: topic.topic,
                partitions: topic.partitions.iter().map(|it| (it.partition, Some(error.clone()))).collect(),
            });
            Reply::OffsetCommit(topics.collect())
        }
        Command::OffsetDelete(_) => Reply::OffsetDelete(Err(error)),
        Command::DeleteGroups(request) => {
            Reply::DeleteGroups(request.group_ids.into_iter().map(|id| (id, Err(error.clone()))).collect())
        }
    }
}

/// The length in bytes of the longest string that this request would put into a record of `__consumer_offsets`.
fn longest_string(command: &Command) -> usize {
    let optional = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    match command {
        Command::JoinGroup(request) => [
            request.group_id.len(),
            request.member_id.len(),
            optional(&request.group_instance_id),
            request.client_id.len(),
            request.client_host.len(),
            request.protocol_type.len(),
        ]
        .into_iter()
        .chain(request.protocols.iter().map(|(name, _)| name.len()))
        .max()
        .unwrap_or(0),
        Command::OffsetCommit(request) => {
            let topics = request.topics.iter().flat_map(|topic| {
                let metadata = topic.partitions.iter().map(|partition| optional(&partition.metadata));
                metadata.chain([topic.topic.len()])
            });
            topics.chain([request.group_id.len()]).max().unwrap_or(0)
        }
        Command::OffsetDelete(request) => {
            request.topics.iter().map(|(topic, _)| topic.len()).max().unwrap_or(0)
        }
        Command::SyncGroup(_) | Command::Heartbeat(_) | Command::LeaveGroup(_) | Command::DeleteGroups(_) => {
            0
        }
    }
}
