//! Consumer groups (KIP-848) in a shard: loading, timers, reading, and appending their records.

mod classic;
mod heartbeat;
mod membership;
mod migration;
mod target;

use std::sync::Arc;

use super::Shard;
use super::append::{FollowUp, with_error};
use super::turn::Turn;
use crate::command::{
    CoordinatorRecord, Effects, JoinGroupReply, OffsetCommit, Reply, SyncGroupReply, Token,
};
use crate::consumer_group::records::{self, Change};
use crate::consumer_group::{
    ConsumerEnvironment, ConsumerError, ConsumerGroup, ConsumerGroupView, Context, FIRST_EPOCH,
};
use crate::error::{GroupError, ReplayError, Unavailable};
use crate::group::{Group, GroupState};

/// The delay before a failed append is retried.
const RETRY_AFTER_MS: i32 = 1_000;

impl Shard {
    /// Enables consumer groups (KIP-848) in a new shard. Otherwise the replay skips their records as
    /// [`crate::Replayed::Ignored`].
    #[must_use]
    pub fn with_consumer_groups(mut self, environment: Arc<dyn ConsumerEnvironment>) -> Shard {
        self.consumers = Some(environment);
        self
    }

    /// Looks up a consumer group.
    ///
    /// # Errors
    /// The shard is not serving, or GROUP_ID_NOT_FOUND, also for a classic group.
    pub fn consumer_group(&self, group_id: &str) -> Result<ConsumerGroupView<'_>, ConsumerError> {
        self.check_readable()?;
        match self.groups.get(group_id).map(|group| group.consumer.as_deref()) {
            Some(Some(group)) => Ok(ConsumerGroupView { group }),
            Some(None) => Err(ConsumerError::not_a_consumer_group(group_id)),
            None => Err(ConsumerError::not_found(format!("Group {group_id} not found."))),
        }
    }

    /// Looks up a consumer group. Returns `None` if there is no such consumer group or the shard is not serving requests.
    pub fn find_consumer_group(&self, group_id: &str) -> Option<ConsumerGroupView<'_>> {
        let group = self.groups.get(group_id)?.consumer.as_deref().filter(|_| self.is_active())?;
        Some(ConsumerGroupView { group })
    }

    /// Iterates over the shard's consumer groups. It yields nothing while the shard cannot serve reads.
    pub fn consumer_groups(&self) -> impl Iterator<Item = ConsumerGroupView<'_>> {
        let groups = self.groups.values().filter(|_| self.check_readable().is_ok());
        groups.filter_map(|group| group.consumer.as_deref()).map(|group| ConsumerGroupView { group })
    }

    /// Call this when replication has stalled. It fails the responses that wait for the records of consumer
    /// groups, which would otherwise pile up with every heartbeat. The records are still written.
    pub fn fail_held_responses(&mut self) -> Effects {
        let (mut effects, error) = (Effects::default(), GroupError::unavailable(Unavailable::LogNotWritable));
        let mut changed = Vec::new();
        for group in self.groups.values_mut() {
            if let Some(outbox) = &mut group.outbox {
                let waiting = outbox.take_waiting();
                effects.replies.extend(waiting.map(|(token, response)| (token, failed(response, &error))));
                changed.push(Arc::clone(&group.id));
            }
        }
        changed.iter().for_each(|id| self.settle(id));
        effects
    }

    /// The number of target assignments computed so far.
    pub fn consumer_rebalances(&self) -> u64 {
        self.counters.consumer_rebalances
    }

    /// Replays a record that is neither an offset nor a classic group; false if it is of an unknown type.
    pub(super) fn replay_consumer_record(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<bool, ReplayError> {
        let decoded = if self.consumers.is_some() { records::decode(key, value)? } else { None };
        let Some((group_id, change)) = decoded else { return Ok(false) };
        if change.has_value() {
            let new = || Box::new(Group::new(Arc::clone(&group_id), 0));
            let group = self.groups.entry(Arc::clone(&group_id)).or_insert_with(new);
            if group.consumer.is_none() {
                group.become_simple(0);
                group.consumer = Some(Box::new(ConsumerGroup::new(Arc::clone(&group.id), FIRST_EPOCH)));
                group.has_records = true;
            }
        }
        if let Some(group) = self.groups.get_mut(&group_id)
            && let Some(consumer) = &mut group.consumer
        {
            if let Change::Epoch(None) = change {
                group.consumer = None;
                group.has_records = !group.offsets.is_empty();
            } else {
                consumer.replay(change);
            }
        }
        self.settle(&group_id);
        Ok(true)
    }
}

/// Refuses a change to a group that is being deleted, or whose earlier records cannot be written to the log.
pub(super) fn check_writable(group: &Group) -> Result<(), GroupError> {
    if group.is_in(GroupState::Dead) {
        return Err(GroupError::unavailable(Unavailable::GroupIsBeingDeleted));
    }
    if group.outbox.as_ref().is_some_and(|outbox| outbox.is_failing()) {
        return Err(GroupError::unavailable(Unavailable::LogNotWritable));
    }
    Ok(())
}

/// Moves the records of the consumer group's recent changes, followed by `more`, to the group's queue of records to append.
pub(super) fn queue_records(group: &mut Group, more: Option<CoordinatorRecord>) {
    let mut records = group.consumer.as_mut().map(|consumer| consumer.take_journal()).unwrap_or_default();
    records.extend(group.typed.iter_mut().flat_map(|typed| typed.take_journal()));
    records.extend(more);
    if !records.is_empty() {
        group.outbox.get_or_insert_default().extend(records);
    }
}

fn failed(response: Reply, error: &GroupError) -> Reply {
    match response {
        Reply::JoinGroup(response) => {
            Reply::JoinGroup(JoinGroupReply::refused(response.member_id, error.clone()))
        }
        Reply::SyncGroup(_) => Reply::SyncGroup(SyncGroupReply::refused(error.clone())),
        other => with_error(other, error),
    }
}

/// Takes the responses that wait for the group's records to be written, and turns each into `error`.
pub(super) fn fail_waiting(group: &mut Group, retry_ms: i64, error: &GroupError) -> Vec<(Token, Reply)> {
    let waiting = group.outbox.iter_mut().flat_map(|outbox| outbox.failed(retry_ms));
    waiting.map(|(token, response)| (token, failed(response, error))).collect()
}

impl<'a> Turn<'a> {
    fn context(&self, group_id: &str) -> Option<Context<'a>> {
        self.consumers.map(|environment| Context::of(environment, group_id))
    }

    /// Queues the group's changes for the log and registers its timers. Call it after every change.
    pub(super) fn publish(&mut self, group: &mut Group) {
        queue_records(group, None);
        if let Some(wake_ms) = group.consumer.as_ref().map(|consumer| consumer.roster.wake_ms) {
            group.note_deadline(wake_ms);
        }
        if let Some(wake_ms) = group.typed.as_ref().map(|typed| typed.wake_ms()) {
            group.note_deadline(wake_ms);
        }
        let Some(outbox) = &mut group.outbox else { return };
        if let Some(records) = outbox.next_batch(self.now_ms, self.config.max_append_bytes) {
            self.append(group, records, Vec::new(), FollowUp::Outbox(Arc::clone(&group.id)));
        } else if let Some(retry_ms) = outbox.retry_ms() {
            group.note_deadline(retry_ms);
        }
    }

    /// Queues the group's changes for the log, and sends the response once the log has every record that it may depend on.
    pub(super) fn respond(&mut self, group: &mut Group, token: Token, response: Reply) {
        self.publish(group);
        match &mut group.outbox {
            Some(outbox) => outbox.hold(token, response),
            None => self.respond_now(token, response),
        }
    }

    /// Handles the result of appending a batch of the group's queued records.
    pub(super) fn outbox_written(&mut self, group: &mut Group, error: Option<GroupError>) {
        if let Some(error) = error {
            let retry_ms = self.after(RETRY_AFTER_MS);
            self.effects.replies.extend(fail_waiting(group, retry_ms, &error));
        } else if let Some(outbox) = &mut group.outbox {
            self.effects.replies.extend(outbox.written());
            group.outbox.take_if(|outbox| outbox.is_empty());
        }
        self.publish(group);
        if group.consumer.is_none() && group.typed.is_none() && group.outbox.is_none() {
            // Resume a classic group's timers, which were suspended until the records of its conversion were written.
            group.note_deadline(self.now_ms);
        }
    }

    /// Starts a fresh session for every member once the shard is loaded.
    pub(super) fn consumer_group_loaded(&mut self, group: &mut Group) {
        if let Some(consumer) = &mut group.consumer
            && let Some(environment) = self.consumers
        {
            consumer.loaded(self.now_ms, environment.settings(&group.id).session_timeout_ms);
            self.publish(group);
        }
    }

    /// Fires the expired timers of a consumer, share or streams group, or of a classic group whose conversion
    /// is not in the log yet. Returns false for any other group.
    pub(super) fn fire_consumer_group(&mut self, group: &mut Group) -> bool {
        if group.consumer.is_none() && group.typed.is_none() && group.outbox.is_none() {
            return false;
        }
        group.wake_ms = i64::MAX;
        self.fire_typed_group(group);
        let expired =
            group.consumer.as_mut().map(|it| it.roster.take_expired(self.now_ms)).unwrap_or_default();
        if !expired.is_empty()
            && let Some(context) = self.context(&group.id)
        {
            expired.iter().for_each(|(id, missed)| self.expired(group, id, *missed));
            let ids: Vec<Arc<str>> = expired.into_iter().map(|(id, _)| id).collect();
            self.remove_consumers(group, &ids, &context);
        }
        self.publish(group);
        true
    }

    /// Whether a member of a consumer group may commit; `None` for a classic group. A stale member epoch is
    /// [`GroupError::IllegalGeneration`].
    pub(crate) fn validate_consumer_commit(
        &self,
        group: &Group,
        request: &OffsetCommit,
    ) -> Option<Result<(), GroupError>> {
        if let Some(typed) = group.typed.as_ref().filter(|_| !group.is_in(GroupState::Dead)) {
            return Some(typed.validate_commit(request));
        }
        let consumer = group.consumer.as_ref().filter(|_| !group.is_in(GroupState::Dead))?;
        let topics = self.consumers?.topics();
        let partitions = request
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (topic.topic.as_str(), it.partition)));
        Some(consumer.validate_commit(&request.member_id, request.generation_id, partitions, &*topics))
    }
}
