//! SyncGroup, Heartbeat and LeaveGroup in a formed generation, and closed connections.

use std::collections::HashMap;
use std::sync::Arc;

use crate::command::{
    Effects, Heartbeat, LeaveGroup, LeaveGroupMemberReply, LeavingMember, Reply, SyncGroup, SyncGroupReply,
    Token,
};
use crate::error::{GroupError, Unavailable};
use crate::group::{Group, GroupState};
use crate::shard::Shard;
use crate::shard::append::FollowUp;
use crate::shard::join::reason_text;
use crate::shard::turn::Turn;

impl Shard {
    pub(crate) fn sync_group(
        &mut self,
        now_ms: i64,
        token: Token,
        request: SyncGroup,
        effects: &mut Effects,
    ) {
        let (groups, mut turn) = self.turn(now_ms, effects);
        if request.group_id.is_empty() {
            return turn.refuse_sync(token, GroupError::InvalidGroupId);
        }
        let Some(group) = groups.get_mut(request.group_id.as_str()) else {
            return turn.refuse_sync(token, GroupError::UnknownMemberId);
        };
        turn.sync(group, token, request);
        let group_id = Arc::clone(&group.id);
        self.settle(&group_id);
    }

    pub(crate) fn heartbeat(&mut self, now_ms: i64, token: Token, request: Heartbeat, effects: &mut Effects) {
        let (groups, mut turn) = self.turn(now_ms, effects);
        if request.group_id.is_empty() {
            return turn.respond_now(token, Reply::Heartbeat(Err(GroupError::InvalidGroupId)));
        }
        let Some(group) = groups.get_mut(request.group_id.as_str()) else {
            return turn.respond_now(token, Reply::Heartbeat(Err(GroupError::UnknownMemberId)));
        };
        let result = turn.beat(group, &request);
        turn.respond_now(token, Reply::Heartbeat(result));
        if group.wake_ms < group.registered_wake_ms {
            let group_id = Arc::clone(&group.id);
            self.settle(&group_id);
        }
    }

    pub(crate) fn leave_group(
        &mut self,
        now_ms: i64,
        token: Token,
        request: LeaveGroup,
        effects: &mut Effects,
    ) {
        let (groups, mut turn) = self.turn(now_ms, effects);
        if request.group_id.is_empty() {
            return turn.respond_now(token, Reply::LeaveGroup(Err(GroupError::InvalidGroupId)));
        }
        let Some(group) = groups.get_mut(request.group_id.as_str()) else {
            let all = request
                .members
                .into_iter()
                .map(|member| member_response(member, Some(GroupError::UnknownMemberId)));
            return turn.respond_now(token, Reply::LeaveGroup(Ok(all.collect())));
        };
        turn.leave(group, token, request.members);
        let group_id = Arc::clone(&group.id);
        self.settle(&group_id);
    }

    /// Cancels a waiting request whose connection has closed. Nothing happens if the token is not waiting.
    ///
    /// A member that never learnt its id leaves the group with its connection. Others keep their place for
    /// one session timeout, in which the client can come back.
    pub fn cancel(&mut self, now_ms: i64, token: Token) -> Effects {
        let mut effects = Effects::default();
        let (groups, mut turn) = self.turn(now_ms, &mut effects);
        let Some(group_id) = turn.parked.remove(&token) else { return effects };
        let Some(group) = groups.get_mut(&group_id) else { return effects };
        let waits = |waiting: Option<Token>| waiting == Some(token);
        let found = group.members().find(|member| waits(member.awaiting_join) || waits(member.awaiting_sync));
        if let Some(member) = found {
            let id = Arc::clone(&member.id);
            if waits(member.awaiting_sync) {
                group.take_sync(&id);
                turn.touch(group, &id);
            } else if member.is_anonymous && !member.is_static() {
                group.take_join(&id);
                turn.remove_member(
                    group,
                    &id,
                    &format!("member {id} disconnected before it received its member id"),
                );
            } else {
                group.take_join(&id);
                turn.touch(group, &id);
            }
        }
        self.settle(&group_id);
        effects
    }
}

/// Describes for the log why the member `id` is removed by this entry of a LeaveGroup request.
pub(super) fn leave_reason(id: &str, leaving: &LeavingMember) -> String {
    let what = if leaving.member_id.is_empty() { "was removed by its instance id" } else { "left" };
    format!("member {id} {what}; client reason: {}", reason_text(leaving.reason.as_deref()))
}

fn member_response(member: LeavingMember, error: Option<GroupError>) -> LeaveGroupMemberReply {
    LeaveGroupMemberReply { member_id: member.member_id, group_instance_id: member.group_instance_id, error }
}

impl Turn<'_> {
    fn sync(&mut self, group: &mut Group, token: Token, request: SyncGroup) {
        match group.state() {
            GroupState::Empty => return self.refuse_sync(token, GroupError::UnknownMemberId),
            GroupState::Dead => {
                return self.refuse_sync(token, GroupError::unavailable(Unavailable::GroupIsBeingDeleted));
            }
            _ => {}
        }
        if let Err(error) = validate_sync(group, &request) {
            return self.refuse_sync(token, error);
        }
        let member_id = &request.member_id;
        match group.state() {
            GroupState::PreparingRebalance => self.refuse_sync(token, GroupError::RebalanceInProgress),
            GroupState::CompletingRebalance => {
                self.park_sync(group, member_id, token);
                // If the leader repeats SyncGroup while its assignment is being appended, the new request only waits for
                // that append.
                if group.is_leader(member_id) && group.sync_in_flight != Some(group.generation) {
                    self.store_assignment(group, request.assignments);
                } else {
                    group.clear_pending_sync(member_id);
                }
            }
            _ => {
                group.clear_pending_sync(member_id);
                let response = self.current_assignment(group, member_id);
                self.respond_now(token, Reply::SyncGroup(response));
            }
        }
    }

    /// Appends the leader's assignment. Members that it omits get an empty assignment, and unknown member ids
    /// are ignored.
    fn store_assignment(&mut self, group: &mut Group, assignments: Vec<(String, Vec<u8>)>) {
        let generation = group.generation;
        let mut by_member: HashMap<String, Vec<u8>> =
            assignments.into_iter().filter(|(id, _)| group.has_member(id)).collect();
        let assignments: Vec<(Arc<str>, Arc<[u8]>)> = group
            .members()
            .map(|member| {
                (Arc::clone(&member.id), Arc::from(by_member.remove(&*member.id).unwrap_or_default()))
            })
            .collect();
        let size_bytes: usize = assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        let leader = group.leader_or_empty();
        if let Err(error) = self.admit_bytes(&group.id, size_bytes) {
            // The generation stays, and the other members wait on. The leader must send its assignment again before the deadline.
            self.release_sync(group, &leader, SyncGroupReply::refused(error));
            return self.touch(group, &leader);
        }
        group.clear_pending_sync(&leader);
        let of: HashMap<&str, &Arc<[u8]>> = assignments.iter().map(|(id, bytes)| (&**id, bytes)).collect();
        let record = self.group_record(group, size_bytes, |member| {
            of.get(&*member.id).map_or_else(|| Arc::from([]), |bytes| Arc::clone(bytes))
        });
        let record = match record {
            Ok(record) => record,
            Err(error) => return self.assignment_written(group, generation, Vec::new(), Some(error)),
        };
        group.sync_in_flight = Some(generation);
        let then = FollowUp::Assign { group: Arc::clone(&group.id), generation, assignments };
        self.append(group, vec![record], Vec::new(), then);
    }

    fn beat(&mut self, group: &mut Group, request: &Heartbeat) -> Result<(), GroupError> {
        if group.is_in(GroupState::Dead) {
            return Err(GroupError::unavailable(Unavailable::GroupIsBeingDeleted));
        }
        group.validate_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != group.generation {
            return Err(GroupError::IllegalGeneration {
                given: request.generation_id,
                current: group.generation,
            });
        }
        self.touch(group, &request.member_id);
        match group.state() {
            GroupState::PreparingRebalance => Err(GroupError::RebalanceInProgress),
            GroupState::CompletingRebalance | GroupState::Stable => Ok(()),
            GroupState::Empty | GroupState::Dead => Err(GroupError::UnknownMemberId),
        }
    }

    fn leave(&mut self, group: &mut Group, token: Token, members: Vec<LeavingMember>) {
        if group.is_in(GroupState::Dead) {
            let error = GroupError::unavailable(Unavailable::GroupIsBeingDeleted);
            return self.respond_now(token, Reply::LeaveGroup(Err(error)));
        }
        let mut results = Vec::new();
        let mut why = None;
        for member in members {
            let error = match self.leave_one(group, &member) {
                Ok(id) => {
                    if let Some(earlier) = why.replace(leave_reason(&id, &member)) {
                        self.note_rebalance(&group.id, group.generation, earlier);
                    }
                    None
                }
                Err(error) => Some(error),
            };
            results.push(member_response(member, error));
        }
        let append = why.and_then(|reason| self.after_removal(group, &reason));
        let response = Reply::LeaveGroup(Ok(results));
        match append {
            Some(id) => {
                // Hold the LeaveGroup response until the record of the now empty group is in the log.
                self.queue.attach_response(id, token, response);
            }
            None => self.respond_now(token, response),
        }
    }

    /// Removes a member, and returns its id.
    fn leave_one(&mut self, group: &mut Group, member: &LeavingMember) -> Result<Arc<str>, GroupError> {
        if member.member_id.is_empty() {
            // An administrator names a static member by its instance id alone.
            let instance = member.group_instance_id.as_deref().ok_or(GroupError::UnknownMemberId)?;
            let id = group.static_member_id(instance).cloned().ok_or(GroupError::UnknownMemberId)?;
            self.drop_member(group, &id);
            return Ok(id);
        }
        if !group.remove_pending_member(&member.member_id) {
            group.validate_member(&member.member_id, member.group_instance_id.as_deref())?;
            self.drop_member(group, &member.member_id);
        }
        Ok(member.member_id.as_str().into())
    }
}

fn validate_sync(group: &Group, request: &SyncGroup) -> Result<(), GroupError> {
    group.validate_member(&request.member_id, request.group_instance_id.as_deref())?;
    if request.generation_id != group.generation {
        return Err(GroupError::IllegalGeneration {
            given: request.generation_id,
            current: group.generation,
        });
    }
    let differs = |given: Option<&str>, known: Option<&Arc<str>>| match (given, known) {
        (Some(given), Some(known)) => *given != **known,
        _ => false,
    };
    if differs(request.protocol_type.as_deref(), group.protocol_type())
        || differs(request.protocol_name.as_deref(), group.protocol_name())
    {
        return Err(GroupError::InconsistentGroupProtocol);
    }
    Ok(())
}
