//! ConsumerGroupHeartbeat: members join, report what they own, learn their assignment, and leave.

use std::sync::Arc;

use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k68_consumer_group_heartbeat::ConsumerGroupHeartbeatRequest as Request;

use super::check_writable;
use super::membership::{Update, new_member_id};
use super::target::Scratch;
use crate::command::{Effects, Missed, Reply, Token};
use crate::consumer_group::heartbeat::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use crate::consumer_group::member::{Member, MemberState, Metadata, TopicNames};
use crate::consumer_group::outbox::record_charge_bytes;
use crate::consumer_group::{
    Assignment, ConsumerError, ConsumerGroup, ConsumerHeartbeat, ConsumerHeartbeatReply, Context,
    ResolvedRegex,
};
use crate::error::GroupError;
use crate::group::Group;
use crate::shard::Shard;
use crate::shard::turn::Turn;

/// The minimum interval between two matches of a subscribed regular expression against changed topics.
const RESOLVE_INTERVAL_MS: i64 = 1_000;

type Outcome = Result<ConsumerHeartbeatReply, ConsumerError>;

impl Shard {
    /// The member's regular expression, if the caller must match it against the topics of `topics_version`
    /// before the heartbeat ([`ConsumerHeartbeat::resolved_regex`]). Matching is slow and needs
    /// authorization, so the shard leaves it to the caller.
    pub fn regex_to_resolve(&self, now_ms: i64, request: &Request, topics_version: i64) -> Option<Arc<str>> {
        let consumer = self.groups.get(request.group_id.as_str()).and_then(|group| group.consumer.as_deref());
        let regex = match &request.subscribed_topic_regex {
            Some(regex) => Arc::from(regex.as_str()),
            None => consumer?.member(&request.member_id)?.metadata.regex.clone()?,
        };
        let is_fresh = |known: &ResolvedRegex| {
            known.version == topics_version || now_ms < known.resolved_ms.saturating_add(RESOLVE_INTERVAL_MS)
        };
        let is_known = consumer.and_then(|consumer| consumer.resolved(&regex)).is_some_and(is_fresh);
        (request.member_epoch >= JOIN_EPOCH && !regex.is_empty() && !is_known).then_some(regex)
    }

    /// Handles a ConsumerGroupHeartbeat. The broker may send the returned outcome only once `token` gets
    /// [`Reply::Heartbeat`] without an error, in the effects of this call or of a later one. If that response has an error,
    /// the broker sends the error instead.
    pub fn consumer_heartbeat(
        &mut self,
        now_ms: i64,
        token: Token,
        heartbeat: ConsumerHeartbeat,
    ) -> (Outcome, Effects) {
        let mut effects = Effects::default();
        let group_id = match self.group_for(now_ms, &heartbeat, &mut effects) {
            Ok(group_id) => group_id,
            Err(error) => {
                effects.replies.push((token, Reply::Heartbeat(Ok(()))));
                return (Err(error), effects);
            }
        };
        let (groups, mut turn) = self.turn(now_ms, &mut effects);
        let wall_ms = turn.wall_ms();
        let group = groups
            .entry(Arc::clone(&group_id))
            .or_insert_with(|| Box::new(Group::new(Arc::clone(&group_id), wall_ms)));
        let outcome = turn.consumer_heartbeat(group, heartbeat);
        if outcome.is_ok() {
            turn.respond(group, token, Reply::Heartbeat(Ok(())));
        } else {
            turn.publish(group);
            turn.respond_now(token, Reply::Heartbeat(Ok(())));
        }
        self.settle(&group_id);
        (outcome, effects)
    }

    /// Restarts the session of a member whose heartbeat the broker refuses, and changes nothing else.
    pub fn keep_consumer_alive(&mut self, now_ms: i64, token: Token, request: &Request) -> Effects {
        let mut effects = Effects::default();
        let (groups, mut turn) = self.turn(now_ms, &mut effects);
        if let Some(group) = groups.get_mut(request.group_id.as_str())
            && let Some(context) = turn.context(&group.id)
            && let Some(consumer) = &mut group.consumer
        {
            consumer.touch(&request.member_id, now_ms, context.settings.session_timeout_ms);
        }
        turn.respond_now(token, Reply::Heartbeat(Ok(())));
        effects
    }

    /// Validates the request; returns the id of its group, which exists or may be created.
    fn group_for(
        &mut self,
        now_ms: i64,
        heartbeat: &ConsumerHeartbeat,
        effects: &mut Effects,
    ) -> Result<Arc<str>, ConsumerError> {
        self.check_serving()?;
        let request = &heartbeat.request;
        let group_id = request.group_id.as_str();
        let environment = self.consumers.as_ref().ok_or(GroupError::NotCoordinator)?;
        heartbeat.validate(environment.settings(group_id).assignors)?;
        match self.groups.get(group_id) {
            Some(group) if group.typed.is_some() => Err(ConsumerError::not_a_consumer_group(group_id)),
            Some(group) => Ok(Arc::clone(&group.id)),
            None if request.member_epoch == JOIN_EPOCH => {
                let group_id = Arc::from(group_id);
                self.turn(now_ms, effects).1.admit_group(&group_id)?;
                Ok(group_id)
            }
            None if request.member_epoch < 0 => {
                Err(ConsumerError::not_found(format!("Group {group_id} not found.")))
            }
            None => Err(ConsumerError::not_found(format!("Consumer group {group_id} not found."))),
        }
    }
}

impl<'a> Turn<'a> {
    fn consumer_heartbeat(&mut self, group: &mut Group, heartbeat: ConsumerHeartbeat) -> Outcome {
        let context = self.context(&group.id).ok_or(GroupError::NotCoordinator)?;
        let request = &heartbeat.request;
        if let Err(error) = check_writable(group) {
            // Restart the member's session timer although its heartbeat is refused. The member is alive, and keeps its
            // partitions until the log can be written again.
            if let Some(consumer) = &mut group.consumer {
                consumer.touch(&request.member_id, self.now_ms, context.settings.session_timeout_ms);
            }
            return Err(error.into());
        }
        if group.consumer.is_none() && request.member_epoch == JOIN_EPOCH {
            let (mut consumer, _for_upgrade) = self.draft_upgrade(group, &context)?;
            let reply = self.member_heartbeat(&mut consumer, heartbeat, &context)?;
            self.upgrade(group, consumer);
            return Ok(reply);
        }
        let consumer =
            group.consumer.as_mut().ok_or_else(|| ConsumerError::not_a_consumer_group(&request.group_id))?;
        if request.member_epoch >= JOIN_EPOCH {
            return self.member_heartbeat(consumer, heartbeat, &context);
        }
        let member = identify(consumer, request)?;
        let id = Arc::clone(&member.id);
        if request.member_epoch == STATIC_LEAVE_EPOCH {
            // The static member's partitions stay reserved for it until its session expires.
            consumer.set_current(&id, member.current.inherited(STATIC_LEAVE_EPOCH));
            consumer.expect(&id, self.now_ms, None);
        } else {
            self.note_rebalance(&consumer.roster.id, consumer.roster.epoch, format!("member {id} left"));
            self.remove_consumers(group, &[id], &context);
        }
        let Request { member_id, member_epoch, .. } = heartbeat.request;
        Ok(ConsumerHeartbeatReply { member_id, member_epoch, heartbeat_interval_ms: 0, assignment: None })
    }

    fn member_heartbeat(
        &mut self,
        consumer: &mut ConsumerGroup,
        mut heartbeat: ConsumerHeartbeat,
        context: &Context<'_>,
    ) -> Outcome {
        let request = &heartbeat.request;
        let sent_epoch = request.member_epoch;
        let reported: Option<Assignment> = request.topic_partitions.as_ref().map(|topics| {
            topics
                .iter()
                .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index)))
                .collect()
        });
        // A heartbeat with every field gets the assignment again, because clients send such a heartbeat after an error or a
        // lost response.
        let is_full = request.rebalance_timeout_ms != -1
            && (request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some())
            && reported.is_some();
        let (id, replaces) = if sent_epoch == JOIN_EPOCH {
            resolve_joining_member(consumer, &heartbeat)?
        } else {
            let member = identify(consumer, request)?;
            check_epoch(member, sent_epoch, reported.as_ref())?;
            (Arc::clone(&member.id), None)
        };
        // Restart the session even if the member's update is refused.
        consumer.touch(&id, self.now_ms, context.settings.session_timeout_ms);
        let before = consumer.member(replaces.as_ref().unwrap_or(&id));
        let assigned_before = before.map(|member| member.current.assigned.partitions.clone());
        let resolved = heartbeat.resolved_regex.take();
        let metadata = updated(before.map(|member| member.metadata.clone()).unwrap_or_default(), heartbeat);
        let resolved =
            resolved.and_then(|(text, it)| Some((metadata.regex.clone().filter(|own| **own == *text)?, it)));
        let update = Update { id: Arc::clone(&id), metadata, replaces };
        let _for_member = self.admit_consumer(consumer, &update, context)?;
        let admitted = resolved.as_ref().map(|(regex, it)| self.admit_regex(consumer, regex, it)).transpose();
        let (_for_regex, resolved) = match admitted {
            Ok(scratch) => (scratch, resolved),
            // While memory is short, a member keeps the topics that its regular expression matched before.
            Err(error)
                if error.is_retriable()
                    && resolved.as_ref().is_some_and(|(regex, _)| consumer.resolved(regex).is_some()) =>
            {
                (None, None)
            }
            Err(error) => return Err(error.into()),
        };

        let is_resubscribed = self.update_consumer(consumer, update, context);
        if let Some((regex, resolved)) = resolved {
            if !is_resubscribed
                && consumer.resolved(&regex).is_none_or(|known| known.topics != resolved.topics)
            {
                self.bump_epoch(
                    consumer,
                    format!("the topics that match the regular expression of member {id} changed"),
                );
            }
            consumer.set_regex(regex, ResolvedRegex { resolved_ms: self.now_ms, ..resolved }, self.wall_ms());
        }
        self.update_target(consumer, context)?;
        let is_settled = consumer
            .member(&id)
            .is_some_and(|it| it.current.is_reconciled_to(consumer.roster.assignment_epoch));
        if (is_resubscribed || !is_settled) && consumer.reconcile(&id, reported.as_ref(), &*context.topics) {
            let is_revoking =
                consumer.member(&id).is_some_and(|it| it.current.state == MemberState::UnrevokedPartitions);
            consumer.expect(&id, self.now_ms, is_revoking.then_some(Missed::Rejoin));
        }
        let current = &consumer.member(&id).ok_or(GroupError::UnknownMemberId)?.current;
        let assignment = &current.assigned.partitions;
        let must_send = sent_epoch == JOIN_EPOCH || is_full || assigned_before.as_ref() != Some(assignment);
        Ok(ConsumerHeartbeatReply {
            member_id: id.to_string(),
            member_epoch: current.epoch,
            heartbeat_interval_ms: context.settings.heartbeat_interval_ms,
            assignment: must_send.then(|| assignment.clone()),
        })
    }

    fn admit_regex(
        &mut self,
        consumer: &ConsumerGroup,
        regex: &str,
        resolved: &ResolvedRegex,
    ) -> Result<Option<Scratch<'a>>, GroupError> {
        if consumer.resolved(regex).is_some_and(|known| known.topics == resolved.topics) {
            return Ok(None);
        }
        let record_bytes = 32 + consumer.roster.id.len() + regex.len() + resolved.topics.record_bytes();
        self.check_record_size(record_bytes)?;
        let bytes = resolved.charge_bytes(&consumer.roster.id, regex) + 2 * record_charge_bytes(record_bytes);
        self.scratch(&consumer.roster.id, bytes).map(Some)
    }
}

/// Finds the member that sent a heartbeat other than a join.
fn identify<'a>(consumer: &'a ConsumerGroup, request: &Request) -> Result<&'a Member, ConsumerError> {
    let member_id = &request.member_id;
    let Some(instance_id) = &request.instance_id else {
        return consumer
            .member(member_id)
            .ok_or_else(|| ConsumerError::unknown_member(&consumer.roster.id, member_id));
    };
    match consumer.static_member(instance_id) {
        Some(member) if *member.id == **member_id => Ok(member),
        Some(member) => Err(ConsumerError::new(
            ErrorCode::FENCED_INSTANCE_ID,
            format!(
                "Static member {member_id} with instance id {instance_id} was fenced by member {}.",
                member.id
            ),
        )),
        None => Err(ConsumerError::new(
            ErrorCode::UNKNOWN_MEMBER_ID,
            format!("Instance id {instance_id} is unknown."),
        )),
    }
}

/// Returns the id of a joining member, and the id of the static member that it replaces, if any.
fn resolve_joining_member(
    consumer: &ConsumerGroup,
    heartbeat: &ConsumerHeartbeat,
) -> Result<(Arc<str>, Option<Arc<str>>), ConsumerError> {
    let request = &heartbeat.request;
    let id = if request.member_id.is_empty() {
        new_member_id(heartbeat.fresh_id)
    } else {
        request.member_id.as_str().into()
    };
    let Some(instance_id) = &request.instance_id else { return Ok((id, None)) };
    match consumer.static_member(instance_id) {
        None => Ok((id, None)),
        // The member that holds the instance id may be replaced if it has left, is the same member, or uses the classic
        // protocol, in which static members do not report leaving.
        Some(holder)
            if holder.current.epoch == STATIC_LEAVE_EPOCH || holder.is_classic() || holder.id == id =>
        {
            Ok((id, Some(Arc::clone(&holder.id))))
        }
        Some(holder) => Err(ConsumerError::new(
            ErrorCode::UNRELEASED_INSTANCE_ID,
            format!(
                "Static member {id} with instance id {instance_id} cannot join the group because the instance id is owned by {} \
                 member.",
                holder.id
            ),
        )),
    }
}

/// Checks the member epoch in a heartbeat. A member that missed a response may send its previous epoch, if it reports owning
/// only partitions that are assigned to it.
fn check_epoch(member: &Member, epoch: i32, reported: Option<&Assignment>) -> Result<(), ConsumerError> {
    let current = &member.current;
    let is_within = |reported: &Assignment| reported.iter().all(|it| current.assigned.partitions.has(it));
    if epoch == current.epoch || (epoch == current.previous_epoch && reported.is_some_and(is_within)) {
        return Ok(());
    }
    let relation = if epoch > current.epoch { "greater" } else { "smaller" };
    Err(ConsumerError::new(
        ErrorCode::FENCED_MEMBER_EPOCH,
        format!(
            "The consumer group member has a {relation} member epoch ({epoch}) than the one known by the group coordinator ({}). \
             The member must abandon all its partitions and rejoin.",
            current.epoch
        ),
    ))
}

/// Merges a heartbeat into the member's metadata. An omitted field is unchanged, but a join states the whole
/// subscription.
fn updated(before: Metadata, heartbeat: ConsumerHeartbeat) -> Metadata {
    let request = heartbeat.request;
    let (topics, regex) = match request.member_epoch {
        JOIN_EPOCH => Default::default(),
        _ => (before.topics, before.regex),
    };
    Metadata {
        instance_id: request.instance_id.map(Arc::from).or(before.instance_id),
        rack_id: request.rack_id.map(Arc::from).or(before.rack_id),
        client_id: heartbeat.client_id.into(),
        client_host: heartbeat.client_host.into(),
        topics: request.subscribed_topic_names.map_or(topics, TopicNames::new),
        regex: request.subscribed_topic_regex.map(Arc::from).or(regex).filter(|regex| !regex.is_empty()),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => before.rebalance_timeout_ms,
            timeout_ms => timeout_ms,
        },
        assignor: request.server_assignor.map(Arc::from).or(before.assignor),
        classic: None,
    }
}
