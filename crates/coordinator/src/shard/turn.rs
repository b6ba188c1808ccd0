//! The context that is passed along during one step of the group state machine. It holds the current time, the
//! configuration, and the responses, appends and log events that the step produces.

use std::collections::HashMap;
use std::sync::Arc;

use crate::command::{
    AppendId, CoordinatorRecord, Effects, JoinGroupReply, Missed, NO_REBALANCE, Notice, Reply,
    SyncGroupReply, Token,
};
use crate::config::{GroupConfig, Growth, Limits, Usage};
use crate::consumer_group::ConsumerEnvironment;
use crate::error::{GroupError, Unavailable};
use crate::group::Group;
use crate::member::Member;
use crate::records;
use crate::shard::Counters;
use crate::shard::absence::Absences;
use crate::shard::append::{AppendQueue, FollowUp, Op};

pub(crate) struct Turn<'a> {
    pub(crate) now_ms: i64,
    pub(crate) config: &'a GroupConfig,
    pub(crate) limits: &'a Limits,
    pub(crate) usage: &'a Usage,
    pub(crate) absences: &'a Absences,
    pub(crate) consumers: Option<&'a dyn ConsumerEnvironment>,
    pub(crate) queue: &'a mut AppendQueue,
    /// Maps each waiting JoinGroup or SyncGroup request to the id of its group.
    pub(crate) parked: &'a mut HashMap<Token, Arc<str>>,
    pub(crate) counters: &'a mut Counters,
    pub(crate) effects: &'a mut Effects,
}

impl Turn<'_> {
    /// The wall clock time, for stored timestamps.
    pub(crate) fn wall_ms(&self) -> i64 {
        self.usage.wall_ms(self.now_ms)
    }

    pub(crate) fn after(&self, milliseconds: i32) -> i64 {
        self.now_ms.saturating_add(i64::from(milliseconds.max(0)))
    }

    pub(crate) fn respond_now(&mut self, token: Token, response: Reply) {
        self.parked.remove(&token);
        self.effects.replies.push((token, response));
    }

    pub(crate) fn respond_to_join(&mut self, token: Token, response: JoinGroupReply) {
        self.respond_now(token, Reply::JoinGroup(response));
    }

    pub(crate) fn refuse_sync(&mut self, token: Token, error: GroupError) {
        self.respond_now(token, Reply::SyncGroup(SyncGroupReply::refused(error)));
    }

    /// Makes a JoinGroup request wait. An older waiting request of the same member gets REBALANCE_IN_PROGRESS, so that it
    /// does not wait forever.
    pub(crate) fn park_join(&mut self, group: &mut Group, member_id: &str, token: Token) {
        self.parked.insert(token, Arc::clone(&group.id));
        if let Some(replaced) = group.park_join(member_id, token) {
            self.respond_to_join(
                replaced,
                JoinGroupReply::refused(member_id, GroupError::RebalanceInProgress),
            );
        }
    }

    /// Holds a SyncGroup request until the assignment is ready, as [`Turn::park_join`] does for JoinGroup.
    pub(crate) fn park_sync(&mut self, group: &mut Group, member_id: &str, token: Token) {
        self.parked.insert(token, Arc::clone(&group.id));
        if let Some(replaced) = group.park_sync(member_id, token) {
            self.refuse_sync(replaced, GroupError::RebalanceInProgress);
        }
    }

    /// Responds to the JoinGroup that the member waits in, if there is one.
    pub(crate) fn release_join(&mut self, group: &mut Group, member_id: &str, response: JoinGroupReply) {
        if let Some(token) = group.take_join(member_id) {
            self.respond_to_join(token, response);
        }
    }

    /// Responds to the SyncGroup that the member waits in, if there is one.
    pub(crate) fn release_sync(
        &mut self,
        group: &mut Group,
        member_id: &str,
        response: SyncGroupReply,
    ) -> bool {
        match group.take_sync(member_id) {
            Some(token) => {
                self.respond_now(token, Reply::SyncGroup(response));
                true
            }
            None => false,
        }
    }

    /// Restarts the member's session.
    pub(crate) fn touch(&mut self, group: &mut Group, member_id: &str) {
        if let Some(timeout) = group.member(member_id).map(|member| member.session_timeout_ms) {
            let deadline = self.after(timeout);
            group.set_session_deadline(member_id, Some(deadline));
        }
    }

    /// Logs a reason for the rebalance that ends the generation or epoch `generation_id`.
    pub(crate) fn note_rebalance(&mut self, group_id: &Arc<str>, generation_id: i32, reason: String) {
        let group_id = Arc::clone(group_id);
        self.effects.notices.push(Notice::PreparingRebalance { group_id, generation_id, reason });
    }

    /// Logs that a static member has taken the place of the member `old_id`.
    pub(crate) fn note_replacement(&mut self, group_id: &Arc<str>, old_id: &str, new_id: &str) {
        self.note_rebalance(group_id, NO_REBALANCE, format!("static member {new_id} replaced {old_id}"));
    }

    pub(crate) fn expired(&mut self, group: &Group, member_id: &Arc<str>, missed: Missed) {
        self.effects.notices.push(Notice::MemberExpired {
            group_id: Arc::clone(&group.id),
            member_id: Arc::clone(member_id),
            missed,
        });
    }

    /// Reports a reached limit to the operator, and returns the error for the client.
    pub(crate) fn limit(&mut self, group_id: &Arc<str>, limit: Unavailable) -> GroupError {
        self.effects.notices.push(Notice::LimitReached { group_id: Arc::clone(group_id), limit });
        GroupError::unavailable(limit)
    }

    /// Checks that the group's state may grow by `more` bytes.
    pub(crate) fn admit_bytes(&mut self, group_id: &Arc<str>, more: usize) -> Result<(), GroupError> {
        let growth =
            if self.absences.covers(group_id, more) { Growth::Return } else { Growth::ExistingGroup };
        self.admit_growth(group_id, more, growth)
    }

    pub(crate) fn admit_growth(
        &mut self,
        group_id: &Arc<str>,
        more: usize,
        growth: Growth,
    ) -> Result<(), GroupError> {
        let admitted = self.usage.admit(more, self.limits.state_bytes, growth);
        admitted.map_err(|limit| self.limit(group_id, Unavailable::StateBytes { limit }))
    }

    /// Encodes a classic group's record, or fails if the record would exceed the batch size limit.
    pub(crate) fn group_record(
        &self,
        group: &Group,
        assignments_bytes: usize,
        assignment_of: impl Fn(&Member) -> Arc<[u8]>,
    ) -> Result<CoordinatorRecord, GroupError> {
        if records::group_metadata_size(group) + assignments_bytes > self.config.max_append_bytes {
            return Err(GroupError::UnknownServerError);
        }
        records::group_metadata(group, assignment_of)
    }

    /// Queues a batch of one group's records for appending to `__consumer_offsets`, and returns the id of that append.
    pub(crate) fn append(
        &mut self,
        group: &mut Group,
        records: Vec<CoordinatorRecord>,
        ops: Vec<Op>,
        then: FollowUp,
    ) -> AppendId {
        group.appends_in_flight += 1;
        group.has_records = true;
        let groups = vec![Arc::clone(&group.id)];
        self.queue.push(records, ops, then, groups, self.effects)
    }
}
