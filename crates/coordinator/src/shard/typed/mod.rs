//! Share and streams groups in a shard: loading, timers, and the steps that the requests of both have in common.

mod share;
mod streams;

use std::sync::Arc;

use weir_protocol::messages::ErrorCode;

use super::consumer::{check_writable, queue_records};
use super::turn::Turn;
use super::{Shard, refusal};
use crate::command::{Command, Effects, Notice, Reply, Token};
use crate::consumer_group::outbox::record_charge_bytes;
use crate::consumer_group::{ConsumerEnvironment, ConsumerError};
use crate::error::{GroupError, ReplayError, Unavailable};
use crate::group::{Group, GroupState};
use crate::records::{self, MAX_STRING_BYTES};
use crate::roster::{GroupProtocol, Member, Part, Roster};
use crate::typed_group::{Kind, MembershipSettings, TypedGroup, TypedGroupView, TypedRecord};

/// The heartbeat interval of a member that waits for its first assignment.
const WAITING_INTERVAL_MS: i32 = 500;

/// The group that a request is for.
struct RequestTarget<'a> {
    kind: Kind,
    group_id: &'a str,
    /// The id of the group member that sent the request; empty for an admin request.
    member_id: &'a str,
    creates: bool,
}

impl Shard {
    /// Lists the shard's share groups and streams groups. The list is empty while the shard does not serve reads.
    pub fn typed_groups(&self) -> impl Iterator<Item = TypedGroupView<'_>> {
        let groups = self.groups.values().filter(|_| self.check_readable().is_ok());
        groups.filter_map(|group| group.typed.as_deref()).map(TypedGroupView)
    }

    /// Looks up a share or streams group. Returns `None` if there is no such group or the shard is not serving requests.
    pub fn find_typed_group(&self, group_id: &str) -> Option<TypedGroupView<'_>> {
        self.groups.get(group_id)?.typed.as_deref().filter(|_| self.is_active()).map(TypedGroupView)
    }

    fn typed_group(&self, kind: Kind, group_id: &str) -> Result<TypedGroupView<'_>, ConsumerError> {
        self.check_readable()?;
        let group = self.groups.get(group_id).ok_or_else(|| not_found(group_id))?;
        group
            .typed
            .as_deref()
            .filter(|it| it.kind() == kind)
            .map(TypedGroupView)
            .ok_or_else(|| kind.mismatch(group_id))
    }

    /// Replays a record of a share or streams group; false if it is of another type.
    pub(super) fn replay_typed_record(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<bool, ReplayError> {
        let record = if self.consumers.is_some() { TypedRecord::parse(key, value)? } else { None };
        let Some(record) = record else { return Ok(false) };
        let id = &record.group_id;
        if let Some(group) = self.groups.get_mut(id)
            && let Some(typed) = group.typed.as_mut().filter(|it| it.kind() == record.kind)
        {
            if record.deletes_group() {
                (group.typed, group.has_records) = (None, !group.offsets.is_empty());
            } else {
                typed.replay(&record)?;
            }
        } else if value.is_some() {
            let group = self.groups.get(id).map_or(id, |group| &group.id);
            let mut typed = TypedGroup::new(record.kind, group);
            typed.replay(&record)?;
            let group =
                self.groups.entry(Arc::clone(id)).or_insert_with(|| Box::new(Group::new(Arc::clone(id), 0)));
            group.become_simple(0);
            (group.typed, group.has_records) = (Some(typed), true);
        }
        self.settle(id);
        Ok(true)
    }

    /// Refuses a classic member of a share or streams group, unless it joins an empty streams group. The classic protocol's
    /// handler then converts that group.
    pub(super) fn route_typed(
        &mut self,
        now_ms: i64,
        token: Token,
        command: Command,
        effects: &mut Effects,
    ) -> Option<Command> {
        let (group_id, error) = match &command {
            Command::JoinGroup(request) => (&request.group_id, GroupError::InconsistentGroupProtocol),
            Command::LeaveGroup(request) => (&request.group_id, GroupError::UnknownMemberId),
            // Pass other commands on to the classic protocol's handlers, which refuse them because the group has no classic
            // members.
            _ => return Some(command),
        };
        let (groups, mut turn) = self.turn(now_ms, effects);
        let Some(group) = groups.get(group_id.as_str()) else { return Some(command) };
        let Some(typed) = &group.typed else { return Some(command) };
        let allowed = match &command {
            Command::JoinGroup(request) if typed.kind() == Kind::Streams && typed.member_count() == 0 => {
                if request.member_id.is_empty() {
                    check_writable(group)
                } else {
                    Err(GroupError::UnknownMemberId)
                }
            }
            _ => Err(error),
        };
        let Err(error) = allowed else { return Some(command) };
        turn.respond_now(token, refusal(command, error));
        None
    }

    /// Runs a request against a share or streams group. `token` gets a [`Reply::Heartbeat`] once the log has every record
    /// that the result depends on.
    fn change_typed<R>(
        &mut self,
        (now_ms, token): (i64, Token),
        to: Result<RequestTarget<'_>, ConsumerError>,
        change: impl FnOnce(&mut Turn<'_>, &mut TypedGroup, &dyn ConsumerEnvironment) -> Result<R, ConsumerError>,
    ) -> (Result<R, ConsumerError>, Effects) {
        let mut effects = Effects::default();
        let result = to.and_then(|to| {
            self.check_serving()?;
            if to.kind == Kind::Share && self.pending_offsets.has_group(&to.group_id.into()) {
                return Err(to.kind.mismatch(to.group_id));
            }
            let (groups, mut turn) = self.turn(now_ms, &mut effects);
            let id = match groups.get(to.group_id) {
                Some(group) => Arc::clone(&group.id),
                None if to.creates => turn.admit_typed_group(to.group_id)?,
                None => return Err(not_found(to.group_id)),
            };
            let group = groups
                .entry(Arc::clone(&id))
                .or_insert_with(|| Box::new(Group::new(Arc::clone(&id), turn.wall_ms())));
            let result = turn.change_typed(group, &to, change);
            match result {
                Ok(_) => turn.respond(group, token, Reply::Heartbeat(Ok(()))),
                Err(_) => turn.publish(group),
            }
            self.settle(&id);
            result
        });
        if result.is_err() {
            effects.replies.push((token, Reply::Heartbeat(Ok(()))));
        }
        (result, effects)
    }
}

impl Turn<'_> {
    fn admit_typed_group(&mut self, group_id: &str) -> Result<Arc<str>, GroupError> {
        check_key_size(group_id)?;
        let id = Arc::from(group_id);
        self.admit_group(&id).map(|()| id)
    }

    fn change_typed<R>(
        &mut self,
        group: &mut Group,
        to: &RequestTarget<'_>,
        change: impl FnOnce(&mut Turn<'_>, &mut TypedGroup, &dyn ConsumerEnvironment) -> Result<R, ConsumerError>,
    ) -> Result<R, ConsumerError> {
        let environment = self.consumers.ok_or(GroupError::NotCoordinator)?;
        let writable = check_writable(group);
        if let Some(typed) = group.typed.as_mut().filter(|it| it.kind() == to.kind) {
            // Renew the member's session first: the member is alive even if its request is refused for lack of memory or of
            // a writable log.
            typed.touch(to.member_id, self.after(session_timeout_ms(environment, typed)));
            writable?;
            return change(self, typed, environment);
        }
        writable?;
        // A streams group takes over an empty classic group and its offsets.
        let is_empty_classic =
            group.consumer.is_none() && group.typed.is_none() && group.is_in(GroupState::Empty);
        if !(to.creates && is_empty_classic && (to.kind == Kind::Streams || group.is_vacant())) {
            return Err(to.kind.mismatch(to.group_id));
        }
        // Write a classic group tombstone before creating a share group: Kafka's replay creates a classic group even for
        // aborted offset commits, and then fails on a share group of the same name.
        let tombstone = (group.has_records || to.kind == Kind::Share)
            .then(|| records::group_tombstone(&group.id))
            .transpose()?;
        let mut typed = TypedGroup::new(to.kind, &group.id);
        let _for_group = self.scratch(&group.id, typed.charge_bytes())?;
        let result = change(self, &mut typed, environment)?;
        queue_records(group, tombstone);
        group.become_simple(self.wall_ms());
        (group.typed, group.has_records) = (Some(typed), true);
        Ok(result)
    }

    /// Restarts the session timeout of every member of a share or streams group once its coordinator shard is loaded.
    pub(super) fn typed_group_loaded(&mut self, group: &mut Group) {
        let (Some(typed), Some(environment)) = (&mut group.typed, self.consumers) else { return };
        let deadline_ms = self.after(session_timeout_ms(environment, typed));
        match &mut **typed {
            TypedGroup::Share(share) => share.roster.touch_all(deadline_ms),
            TypedGroup::Streams(streams) => {
                streams.roster.touch_all(deadline_ms);
                let ids: Vec<Arc<str>> = streams.roster.members().map(|(id, _)| Arc::clone(id)).collect();
                ids.iter().for_each(|id| streams.reset_revocation_timer(id, self.now_ms));
            }
        }
        self.publish(group);
    }

    pub(super) fn fire_typed_group(&mut self, group: &mut Group) {
        let expired = group
            .typed
            .as_mut()
            .map(|typed| typed.expire_members(self.now_ms, self.wall_ms()))
            .unwrap_or_default();
        expired.iter().for_each(|(id, missed)| self.expired(group, id, *missed));
    }

    /// Checks the coordinator's limits for a member that joins or changes its metadata, and returns the memory in bytes that
    /// the change needs. `before` is the member's previous state, if any.
    fn typed_member_bytes<P: GroupProtocol>(
        &mut self,
        roster: &Roster<P>,
        (id, metadata): (&str, &P::Metadata),
        before: Option<&Member<P>>,
        settings: &MembershipSettings,
    ) -> Result<usize, GroupError> {
        if before.is_none() && roster.len() >= settings.max_size {
            return Err(GroupError::GroupMaxSizeReached { limit: settings.max_size });
        } else if before.is_none() && self.usage.members() >= self.limits.members {
            return Err(self.limit(&roster.id, Unavailable::Members { limit: self.limits.members }));
        }
        check_key_size(id)?;
        let record_bytes = roster.id.len() + id.len() + metadata.record_bytes();
        self.check_record_size(record_bytes)?;
        let size_bytes = Member::<P>::base_charge_bytes(&roster.id, id) + metadata.charge_bytes();
        if size_bytes > self.limits.member_bytes {
            return Err(GroupError::MessageTooLarge { size_bytes, limit_bytes: self.limits.member_bytes });
        }
        Ok(size_bytes + 4 * record_charge_bytes(record_bytes))
    }

    /// Installs a new target assignment. Without memory, the members keep the old one and a later heartbeat tries again.
    fn set_typed_targets<P: GroupProtocol>(
        &mut self,
        roster: &mut Roster<P>,
        targets: Vec<P::Target>,
        settings: &MembershipSettings,
    ) -> Result<(), GroupError> {
        roster.next_assignment_ms = self.after(settings.assignment_interval_ms);
        let mut more_bytes = 0;
        for ((id, member), target) in
            roster.members().zip(&targets).filter(|((_, it), target)| it.target != **target)
        {
            // Allow three times the size of the target assignment for a member's current-assignment record, which also holds
            // epochs and revoked tasks.
            let record_bytes = 32 + roster.id.len() + id.len() + 3 * target.record_bytes();
            if let Err(error) = self.check_record_size(record_bytes) {
                return roster.postpone_or_refuse(error);
            }
            more_bytes += 2
                * (record_charge_bytes(record_bytes)
                    + target.charge_bytes().saturating_sub(member.target.charge_bytes()));
        }
        if self.admit_bytes(&roster.id, more_bytes).is_ok() {
            roster.set_targets(targets, self.wall_ms());
            let (group_id, generation_id, members) = (Arc::clone(&roster.id), roster.epoch, roster.len());
            self.effects.notices.push(Notice::GenerationFormed { group_id, generation_id, members });
        }
        Ok(())
    }
}

fn session_timeout_ms(environment: &dyn ConsumerEnvironment, group: &TypedGroup) -> i32 {
    match group.kind() {
        Kind::Share => environment.share_settings(group.id()).membership.session_timeout_ms,
        Kind::Streams => environment.streams_settings(group.id()).membership.session_timeout_ms,
    }
}

fn check_key_size(id: &str) -> Result<(), GroupError> {
    match id.len() {
        ..=MAX_STRING_BYTES => Ok(()),
        size_bytes => Err(GroupError::MessageTooLarge { size_bytes, limit_bytes: MAX_STRING_BYTES }),
    }
}

fn not_found(group_id: &str) -> ConsumerError {
    ConsumerError::not_found(format!("Group {group_id} not found."))
}

fn is_blank(text: &str) -> bool {
    text.trim().is_empty()
}

/// Fails with INVALID_REQUEST and the message of the first violated rule. Each rule is a flag that says whether it is
/// violated, and a message.
fn check_rules(rules: &[(bool, &str)]) -> Result<(), ConsumerError> {
    let violated = rules.iter().find(|(is_violated, _)| *is_violated);
    violated.map_or(Ok(()), |(_, message)| Err(ConsumerError::new(ErrorCode::INVALID_REQUEST, *message)))
}

fn fenced(epoch: i32, current: i32) -> ConsumerError {
    let message =
        format!("The member epoch {epoch} is not the current epoch {current}. The member must rejoin.");
    ConsumerError::new(ErrorCode::FENCED_MEMBER_EPOCH, message)
}
