//! Classic members in a consumer group: JoinGroup, SyncGroup, Heartbeat and LeaveGroup in terms of KIP-848.
//!
//! The member's epoch is its generation. JoinGroup reports what it owns and reconciles it, SyncGroup hands out the result,
//! and Heartbeat makes it rejoin whenever it has a step to take. No member is the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::check_writable;
use super::membership::{Update, new_member_id};
use super::migration::{
    DECODE_FACTOR, PROTOCOL_TYPE, common_protocol, decode_subscription, encode_assignment, to_partitions,
};
use crate::command::{
    Command, Effects, Heartbeat, JoinGroup, JoinGroupReply, LeaveGroup, LeaveGroupMemberReply, Missed, Reply,
    SyncGroup, SyncGroupReply, Token,
};
use crate::consumer_group::member::{Classic, Member, MemberState, Metadata, TopicNames};
use crate::consumer_group::{ConsumerGroup, Context};
use crate::error::{GroupError, Unavailable};
use crate::group::Group;
use crate::member::Protocol;
use crate::shard::join::KNOWN_MEMBER_ID_VERSION;
use crate::shard::membership::leave_reason;
use crate::shard::turn::Turn;
use crate::shard::{Shard, refusal};

impl Shard {
    /// Handles a command of the classic protocol if its group is a consumer group; otherwise returns the
    /// command.
    pub(in crate::shard) fn route_classic(
        &mut self,
        now_ms: i64,
        token: Token,
        command: Command,
        effects: &mut Effects,
    ) -> Option<Command> {
        let group_id = match &command {
            Command::JoinGroup(request) => Some(&request.group_id),
            Command::SyncGroup(request) => Some(&request.group_id),
            Command::Heartbeat(request) => Some(&request.group_id),
            Command::LeaveGroup(request) => Some(&request.group_id),
            _ => None,
        };
        let (groups, mut turn) = self.turn(now_ms, effects);
        let group = group_id.and_then(|id| groups.get_mut(id.as_str()));
        let Some(group) = group.filter(|group| group.consumer.is_some() || group.outbox.is_some()) else {
            return Some(command);
        };
        let rest = turn.route_classic(group, token, command);
        let group_id = Arc::clone(&group.id);
        self.settle(&group_id);
        rest
    }
}

impl Turn<'_> {
    fn route_classic(&mut self, group: &mut Group, token: Token, command: Command) -> Option<Command> {
        let Some(context) = self.context(&group.id) else { return Some(command) };
        let writable = check_writable(group);
        let Some(consumer) = &mut group.consumer else {
            // While the records that converted this group to a classic group are still queued, refuse requests other than
            // heartbeats, because a new record of the classic group must not reach the log before them.
            let has_backlog = group.outbox.as_ref().is_some_and(|outbox| outbox.has_backlog());
            if !has_backlog || matches!(command, Command::Heartbeat(_)) {
                return Some(command);
            }
            self.respond_now(token, refusal(command, GroupError::unavailable(Unavailable::LogNotWritable)));
            return None;
        };
        if let Err(error) = writable {
            if let Command::Heartbeat(request) = &command {
                consumer.touch(&request.member_id, self.now_ms, context.settings.session_timeout_ms);
            }
            self.respond_now(token, refusal(command, error));
            return None;
        }
        let response = match command {
            // The classic protocol's handler converts an empty group, once it has accepted the member.
            Command::JoinGroup(_) if consumer.member_count() == 0 => return Some(command),
            Command::JoinGroup(request) => {
                let joined = self.join_consumer_group(group, request, &context);
                Reply::JoinGroup(joined.unwrap_or_else(|error| JoinGroupReply::refused("", error)))
            }
            Command::SyncGroup(request) => Reply::SyncGroup(
                self.sync_consumer_group(consumer, request, &context).unwrap_or_else(SyncGroupReply::refused),
            ),
            Command::Heartbeat(request) => {
                Reply::Heartbeat(self.classic_heartbeat(consumer, &request, &context))
            }
            Command::LeaveGroup(request) => {
                let (ids, results) = resolve_leaving_members(self, consumer, request);
                self.remove_consumers(group, &ids, &context);
                Reply::LeaveGroup(Ok(results))
            }
            other => return Some(other),
        };
        self.respond(group, token, response);
        None
    }

    fn join_consumer_group(
        &mut self,
        group: &mut Group,
        request: JoinGroup,
        context: &Context<'_>,
    ) -> Result<JoinGroupReply, GroupError> {
        let consumer = group.consumer.as_mut().ok_or(GroupError::UnknownMemberId)?;
        if !context.settings.allows_upgrade && !context.settings.allows_downgrade {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        let mut names = BTreeSet::new();
        let distinct = request.protocols.iter().filter(|(name, _)| names.insert(name.as_str()));
        let protocols: Vec<Protocol> = distinct
            .map(|(name, bytes)| Protocol { name: name.as_str().into(), metadata: bytes[..].into() })
            .collect();
        let preferred = protocols.first().cloned().ok_or(GroupError::InconsistentGroupProtocol)?;
        if request.protocol_type != PROTOCOL_TYPE || common_protocol(&protocols, consumer).is_none() {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        let is_unknown = request.member_id.is_empty();
        let id = if is_unknown { new_member_id(request.fresh_id) } else { request.member_id.as_str().into() };
        let replaces = match request.group_instance_id.as_deref() {
            None if is_unknown && request.api_version >= KNOWN_MEMBER_ID_VERSION => {
                return Ok(JoinGroupReply::refused(id, GroupError::MemberIdRequired));
            }
            None => None,
            Some(instance_id) if is_unknown => {
                consumer.static_member(instance_id).map(|it| Arc::clone(&it.id))
            }
            instance_id => identify(consumer, &id, instance_id).map(|_| None)?,
        };
        let _for_decoding = self.scratch(&consumer.roster.id, DECODE_FACTOR * preferred.metadata.len())?;
        let subscription =
            decode_subscription(&preferred.metadata).ok_or(GroupError::InconsistentGroupProtocol)?;
        let owned = subscription.owned_partitions.iter().map(|it| (it.topic.as_str(), &it.partitions[..]));
        let reported = to_partitions(owned, &*context.topics).collect();
        let before = consumer.member(replaces.as_ref().unwrap_or(&id));
        let changes_protocol = before.is_some_and(|member| !member.is_classic());
        let metadata = Metadata {
            instance_id: request
                .group_instance_id
                .map(Arc::from)
                .or_else(|| before?.metadata.instance_id.clone()),
            rack_id: subscription.rack_id.filter(|rack| !rack.is_empty()).map(Arc::from),
            client_id: request.client_id.into(),
            client_host: request.client_host.into(),
            topics: TopicNames::new(subscription.topics),
            regex: None,
            rebalance_timeout_ms: match request.rebalance_timeout_ms {
                ..0 => request.session_timeout_ms,
                timeout_ms => timeout_ms,
            },
            assignor: before.and_then(|member| member.metadata.assignor.clone()),
            classic: Some(Classic { session_timeout_ms: request.session_timeout_ms, protocols }),
        };
        let update = Update { id: Arc::clone(&id), metadata, replaces };
        let _for_member = self.admit_consumer(consumer, &update, context)?;

        self.update_consumer(consumer, update, context);
        self.update_target(consumer, context)?;
        consumer.reconcile(&id, Some(&reported), &*context.topics);
        consumer.expect(&id, self.now_ms, Some(Missed::Sync));
        let generation_id = consumer.member(&id).map_or(-1, |member| member.current.epoch);
        if changes_protocol {
            self.maybe_downgrade(group, generation_id, context);
        }
        Ok(JoinGroupReply {
            error: None,
            generation_id,
            protocol_type: Some(PROTOCOL_TYPE.into()),
            protocol_name: group.protocol_name().cloned().or(Some(preferred.name)),
            leader: Arc::default(),
            skip_assignment: false,
            member_id: id,
            members: Vec::new(),
        })
    }

    fn sync_consumer_group(
        &mut self,
        consumer: &mut ConsumerGroup,
        request: SyncGroup,
        context: &Context<'_>,
    ) -> Result<SyncGroupReply, GroupError> {
        let id = &request.member_id;
        let (member, protocol) =
            in_generation(consumer, id, request.group_instance_id.as_deref(), request.generation_id)?;
        if request.protocol_type.as_deref().is_some_and(|given| given != PROTOCOL_TYPE)
            || request.protocol_name.as_deref().is_some_and(|given| *given != *protocol.name)
        {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        let current = &member.current;
        if current.epoch != consumer.roster.assignment_epoch
            && current.state != MemberState::UnrevokedPartitions
        {
            consumer.expect(id, self.now_ms, Some(Missed::Rejoin));
            return Err(GroupError::RebalanceInProgress);
        }
        let response = SyncGroupReply {
            error: None,
            protocol_type: Some(PROTOCOL_TYPE.into()),
            protocol_name: Some(Arc::clone(&protocol.name)),
            assignment: encode_assignment(member, &*context.topics),
        };
        consumer.expect(id, self.now_ms, None);
        consumer.touch(id, self.now_ms, context.settings.session_timeout_ms);
        Ok(response)
    }

    fn classic_heartbeat(
        &mut self,
        consumer: &mut ConsumerGroup,
        request: &Heartbeat,
        context: &Context<'_>,
    ) -> Result<(), GroupError> {
        let id = &request.member_id;
        in_generation(consumer, id, request.group_instance_id.as_deref(), request.generation_id)?;
        consumer.touch(id, self.now_ms, context.settings.session_timeout_ms);
        self.update_target(consumer, context)?;
        let Some(member) = consumer.member(id).filter(|member| consumer.can_advance(member)) else {
            return Ok(());
        };
        if member.rebalance_deadline.is_none() {
            consumer.expect(id, self.now_ms, Some(Missed::Rejoin));
        }
        Err(GroupError::RebalanceInProgress)
    }
}

fn identify<'a>(
    consumer: &'a ConsumerGroup,
    id: &str,
    instance_id: Option<&str>,
) -> Result<&'a Member, GroupError> {
    let member =
        instance_id.map_or_else(|| consumer.member(id), |instance_id| consumer.static_member(instance_id));
    let member = member.ok_or(GroupError::UnknownMemberId)?;
    if *member.id == *id { Ok(member) } else { Err(GroupError::FencedInstanceId) }
}

/// Looks up a classic-protocol member of a consumer group, checks that its epoch equals `generation`, and returns it with
/// the protocol that it uses.
fn in_generation<'a>(
    consumer: &'a ConsumerGroup,
    id: &str,
    instance_id: Option<&str>,
    generation: i32,
) -> Result<(&'a Member, &'a Protocol), GroupError> {
    let member = identify(consumer, id, instance_id)?;
    let protocol = member.metadata.classic.as_ref().and_then(|classic| classic.protocols.first());
    let protocol = protocol.ok_or(GroupError::UnknownMemberId)?;
    if generation != member.current.epoch {
        return Err(GroupError::IllegalGeneration { given: generation, current: member.current.epoch });
    }
    Ok((member, protocol))
}

/// The members that a LeaveGroup removes, of either protocol, and its result for each entry. It logs their reasons.
fn resolve_leaving_members(
    turn: &mut Turn<'_>,
    consumer: &ConsumerGroup,
    request: LeaveGroup,
) -> (Vec<Arc<str>>, Vec<LeaveGroupMemberReply>) {
    let mut ids = BTreeSet::new();
    let results = request.members.into_iter().map(|leaving| {
        let member = match leaving.group_instance_id.as_deref() {
            // An administrator names a static member by its instance id alone.
            Some(instance_id) if leaving.member_id.is_empty() => {
                consumer.static_member(instance_id).ok_or(GroupError::UnknownMemberId)
            }
            instance_id => identify(consumer, &leaving.member_id, instance_id),
        };
        if let Ok(member) = &member
            && ids.insert(Arc::clone(&member.id))
        {
            turn.note_rebalance(
                &consumer.roster.id,
                consumer.roster.epoch,
                leave_reason(&member.id, &leaving),
            );
        }
        let error = member.err();
        LeaveGroupMemberReply {
            member_id: leaving.member_id,
            group_instance_id: leaving.group_instance_id,
            error,
        }
    });
    let results = results.collect();
    (ids.into_iter().collect(), results)
}
