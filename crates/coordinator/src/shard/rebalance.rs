//! The phases of a rebalance: members join, a generation forms, the leader assigns, and timers end the waiting.

use std::sync::Arc;

use crate::command::{AppendId, JoinGroupReply, Missed, Notice, SyncGroupReply};
use crate::error::GroupError;
use crate::group::{ExpiredTimer, Group, GroupState, JoinTimer};
use crate::records;
use crate::shard::append::FollowUp;
use crate::shard::turn::Turn;

/// The shortest delay between two checks of a group in which no member has rejoined.
const MIN_PAUSE_MS: i32 = 1_000;

impl Turn<'_> {
    pub(crate) fn rebalance_or_complete_join(&mut self, group: &mut Group, reason: &str) -> Option<AppendId> {
        if group.can_rebalance() {
            self.begin_rebalance(group, reason)
        } else {
            self.maybe_complete_join(group)
        }
    }

    pub(crate) fn prepare_rebalance(&mut self, group: &mut Group, reason: &str) {
        self.begin_rebalance(group, reason);
    }

    /// Starts a rebalance. Returns the append of the group's record if the group turned out to be empty.
    pub(crate) fn begin_rebalance(&mut self, group: &mut Group, reason: &str) -> Option<AppendId> {
        if group.is_in(GroupState::CompletingRebalance) {
            self.refuse_assignment(group, &GroupError::RebalanceInProgress);
        }
        group.clear_all_pending_sync();
        let is_initial = group.is_in(GroupState::Empty);
        if is_initial {
            let delay_ms = self.config.initial_rebalance_delay_ms.max(0);
            let remaining_ms = (group.rebalance_timeout_ms() - delay_ms).max(0);
            group.set_join_timer(JoinTimer {
                deadline_ms: self.after(delay_ms),
                initial: Some((delay_ms, remaining_ms)),
            });
        }
        group.transition_to(GroupState::PreparingRebalance, self.wall_ms());
        self.note_rebalance(&group.id, group.generation, reason.to_owned());
        if is_initial {
            return None;
        }
        if group.has_all_members_joined() {
            return self.complete_join(group);
        }
        self.start_join_timer(group);
        None
    }

    fn start_join_timer(&mut self, group: &mut Group) {
        let deadline_ms = self.after(group.rebalance_timeout_ms());
        group.set_join_timer(JoinTimer { deadline_ms, initial: None });
    }

    /// Ends the join phase if all members have joined. An empty group's first join phase ends only by its
    /// timer.
    pub(crate) fn maybe_complete_join(&mut self, group: &mut Group) -> Option<AppendId> {
        if !group.is_in(GroupState::PreparingRebalance)
            || group.is_initial_rebalance()
            || !group.has_all_members_joined()
        {
            return None;
        }
        self.complete_join(group)
    }

    /// Forms the group's next generation from the members that have rejoined. Static members stay in the group even if they
    /// have not rejoined.
    pub(crate) fn complete_join(&mut self, group: &mut Group) -> Option<AppendId> {
        group.cancel_join_timer();
        let absent: Vec<Arc<str>> = group
            .members()
            .filter(|member| member.awaiting_join.is_none() && !member.is_static())
            .map(|member| Arc::clone(&member.id))
            .collect();
        for id in absent {
            group.remove_member(&id);
            self.expired(group, &id, Missed::Rejoin);
        }
        if group.member_count() > 0 && !group.elect_joined_leader() {
            // Only static members that have not rejoined are left, so keep waiting until they rejoin or their sessions
            // expire. The minimum delay prevents a busy loop in a group whose rebalance timeout is zero.
            let deadline_ms = self.after(group.rebalance_timeout_ms().max(MIN_PAUSE_MS));
            group.set_join_timer(JoinTimer { deadline_ms, initial: None });
            return None;
        }
        group.init_next_generation(self.wall_ms());
        if group.is_in(GroupState::Empty) {
            self.effects
                .notices
                .push(Notice::Empty { group_id: Arc::clone(&group.id), generation_id: group.generation });
            // If the append of the now empty group's record fails, the log keeps the previous generation, whose members
            // would time out after a restart.
            let record = records::group_metadata(group, |member| Arc::clone(&member.assignment)).ok()?;
            return Some(self.append(group, vec![record], Vec::new(), FollowUp::Nothing));
        }
        self.effects.notices.push(Notice::GenerationFormed {
            group_id: Arc::clone(&group.id),
            generation_id: group.generation,
            members: group.member_count(),
        });
        for id in group.member_ids() {
            let response = self.current_generation(group, &id, group.is_leader(&id));
            self.release_join(group, &id, response);
            self.touch(group, &id);
            group.set_in_generation(&id);
        }
        let deadline_ms = self.after(group.rebalance_timeout_ms());
        group.set_sync_deadline(deadline_ms);
        None
    }

    /// Clears this generation's assignments, and responds to the waiting SyncGroup requests with `error`.
    pub(crate) fn refuse_assignment(&mut self, group: &mut Group, error: &GroupError) {
        for id in group.member_ids() {
            group.set_assignment(&id, Arc::from([]));
            if self.release_sync(group, &id, SyncGroupReply::refused(error.clone())) {
                self.touch(group, &id);
            }
        }
    }

    /// Handles the result of appending a generation's assignment. The result is ignored if the group has left
    /// that generation.
    pub(crate) fn assignment_written(
        &mut self,
        group: &mut Group,
        generation: i32,
        assignments: Vec<(Arc<str>, Arc<[u8]>)>,
        error: Option<GroupError>,
    ) {
        if group.sync_in_flight == Some(generation) {
            group.sync_in_flight = None;
        }
        if !group.is_in(GroupState::CompletingRebalance) || group.generation != generation {
            return;
        }
        if let Some(error) = error {
            self.refuse_assignment(group, &error);
            let reason = format!("the assignment could not be stored: {error}");
            self.rebalance_or_complete_join(group, &reason);
            return;
        }
        for (id, assignment) in assignments {
            group.set_assignment(&id, assignment);
        }
        for id in group.member_ids() {
            let response = self.current_assignment(group, &id);
            if self.release_sync(group, &id, response) {
                self.touch(group, &id);
            }
        }
        group.transition_to(GroupState::Stable, self.wall_ms());
        self.counters.completed_rebalances += 1;
        self.effects
            .notices
            .push(Notice::Stable { group_id: Arc::clone(&group.id), generation_id: group.generation });
    }

    pub(crate) fn current_assignment(&self, group: &Group, member_id: &str) -> SyncGroupReply {
        SyncGroupReply {
            error: None,
            protocol_type: group.protocol_type().cloned(),
            protocol_name: group.protocol_name().cloned(),
            assignment: group
                .member(member_id)
                .map_or_else(|| Arc::from([]), |member| Arc::clone(&member.assignment)),
        }
    }

    /// Removes a member and lets the group rebalance without it.
    pub(crate) fn remove_member(
        &mut self,
        group: &mut Group,
        member_id: &str,
        reason: &str,
    ) -> Option<AppendId> {
        self.drop_member(group, member_id);
        self.after_removal(group, reason)
    }

    /// Removes a member. Its waiting request gets an error that makes it start over.
    pub(crate) fn drop_member(&mut self, group: &mut Group, member_id: &str) {
        self.release_join(group, member_id, JoinGroupReply::refused("", GroupError::UnknownMemberId));
        if let Some(token) = group.take_sync(member_id) {
            self.refuse_sync(token, GroupError::UnknownMemberId);
        }
        group.remove_member(member_id);
        group.remove_pending_member(member_id);
    }

    pub(crate) fn after_removal(&mut self, group: &mut Group, reason: &str) -> Option<AppendId> {
        match group.state() {
            GroupState::Stable | GroupState::CompletingRebalance => {
                self.rebalance_or_complete_join(group, reason)
            }
            GroupState::PreparingRebalance => {
                self.note_rebalance(&group.id, group.generation, reason.to_owned());
                self.maybe_complete_join_or_empty(group)
            }
            GroupState::Empty | GroupState::Dead => None,
        }
    }

    /// Ends the join phase like [`Turn::maybe_complete_join`], but also ends a group's initial rebalance if no members are
    /// left to wait for.
    fn maybe_complete_join_or_empty(&mut self, group: &mut Group) -> Option<AppendId> {
        if group.is_initial_rebalance() && group.member_count() == 0 && group.has_all_members_joined() {
            return self.complete_join(group);
        }
        self.maybe_complete_join(group)
    }

    /// Fires the group's expired timers.
    pub(crate) fn fire(&mut self, group: &mut Group) {
        if self.fire_consumer_group(group) {
            return;
        }
        for due in group.take_due(self.now_ms) {
            if !group.is_still_due(&due, self.now_ms) {
                continue;
            }
            match due {
                ExpiredTimer::PendingMember(id) => {
                    group.remove_pending_member(&id);
                    self.expired(group, &id, Missed::JoinWithItsId);
                    self.maybe_complete_join(group);
                }
                ExpiredTimer::Session(id) => self.session_ended(group, &id),
                ExpiredTimer::Join => self.on_join_timeout(group),
                ExpiredTimer::Sync => self.on_sync_timeout(group),
            }
        }
    }

    fn session_ended(&mut self, group: &mut Group, id: &Arc<str>) {
        if group.member(id).is_some_and(|member| member.has_satisfied_heartbeat()) {
            // A member with a waiting request does not expire. Its session restarts when that request gets its response.
            return group.set_session_deadline(id, None);
        }
        self.expired(group, id, Missed::Heartbeat);
        self.remove_member(group, id, &format!("member {id} sent no heartbeat"));
    }

    fn on_join_timeout(&mut self, group: &mut Group) {
        let timer = group.join_timer;
        group.cancel_join_timer();
        match timer.and_then(|timer| timer.initial) {
            Some((delay_ms, remaining_ms)) if group.new_member_added && remaining_ms > 0 => {
                group.new_member_added = false;
                let next_delay_ms = self.config.initial_rebalance_delay_ms.max(0).min(remaining_ms);
                group.set_join_timer(JoinTimer {
                    deadline_ms: self.after(next_delay_ms),
                    initial: Some((next_delay_ms, (remaining_ms - delay_ms).max(0))),
                });
            }
            _ if group.is_in(GroupState::PreparingRebalance) => {
                self.complete_join(group);
            }
            _ => {}
        }
    }

    fn on_sync_timeout(&mut self, group: &mut Group) {
        group.sync_deadline_ms = None;
        if !matches!(group.state(), GroupState::CompletingRebalance | GroupState::Stable) {
            return;
        }
        let silent: Vec<Arc<str>> = group
            .members()
            .filter(|member| member.pending_sync)
            .map(|member| Arc::clone(&member.id))
            .collect();
        if silent.is_empty() {
            return;
        }
        for id in &silent {
            self.drop_member(group, id);
            self.expired(group, id, Missed::Sync);
        }
        self.prepare_rebalance(group, &format!("{} members sent no SyncGroup in time", silent.len()));
    }
}
