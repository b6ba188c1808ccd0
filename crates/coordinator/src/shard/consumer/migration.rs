//! Converts a classic group into a consumer group and back, with its members and their partitions.

use std::sync::Arc;

use weir_protocol::messages::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolAssignmentTopicPartition, ConsumerProtocolSubscription,
};
use weir_protocol::wire::{DecodeError, Reader, put_i16};

use super::queue_records;
use super::target::Scratch;
use crate::command::{JoinGroupReply, SyncGroupReply};
use crate::consumer_group::member::{Classic, Current, Member, Metadata, TopicNames};
use crate::consumer_group::{
    Assignment, ConsumerError, ConsumerGroup, ConsumerGroupState, Context, FIRST_EPOCH, TopicCatalog,
    TopicPartition, records as consumer_records,
};
use crate::error::GroupError;
use crate::group::{Group, GroupState};
use crate::member::{Member as ClassicMember, Protocol};
use crate::records;
use crate::roster::Part;
use crate::shard::turn::Turn;

/// The protocol type of consumers.
pub(super) const PROTOCOL_TYPE: &str = "consumer";
/// The newest known version of the consumer protocol that is embedded in JoinGroup and SyncGroup. Later versions only add
/// fields at the end.
const EMBEDDED_VERSION: i16 = ConsumerProtocolSubscription::MAX_VERSION;
/// The bytes that decoding an embedded consumer protocol message may allocate per input byte.
pub(super) const DECODE_FACTOR: usize = 16;

fn decode_embedded<T>(bytes: &[u8], decode: fn(&mut Reader<'_>, i16) -> Result<T, DecodeError>) -> Option<T> {
    let mut reader = Reader::new(bytes, DECODE_FACTOR * bytes.len() + 1024);
    let version = reader.i16().ok()?;
    decode(&mut reader, version.min(EMBEDDED_VERSION)).ok()
}

/// Reads the metadata that a classic member joined with. Input is untrusted.
pub(super) fn decode_subscription(bytes: &[u8]) -> Option<ConsumerProtocolSubscription> {
    decode_embedded(bytes, ConsumerProtocolSubscription::decode)
}

/// Resolves topic names to ids, and omits the partitions of unknown topics.
pub(super) fn to_partitions<'a>(
    named: impl Iterator<Item = (&'a str, &'a [i32])>,
    topics: &dyn TopicCatalog,
) -> impl Iterator<Item = TopicPartition> {
    let known = named.filter_map(|(name, indexes)| Some((topics.by_name(name)?.0, indexes)));
    known.flat_map(|(id, indexes)| indexes.iter().map(move |index| (id, *index)))
}

/// A classic member's current assignment, in the version of its subscription.
pub(super) fn encode_assignment(member: &Member, topics: &dyn TopicCatalog) -> Arc<[u8]> {
    let protocol = member.metadata.classic.as_ref().and_then(|classic| classic.protocols.first());
    let version =
        protocol.and_then(|it| it.metadata.first_chunk()).map_or(0, |bytes| i16::from_be_bytes(*bytes));
    let version = version.clamp(0, EMBEDDED_VERSION);
    let assigned = member.current.assigned.partitions.by_topic().filter_map(|(id, partitions)| {
        Some(ConsumerProtocolAssignmentTopicPartition {
            topic: topics.name_of(id)?.to_owned(),
            partitions: partitions.iter().map(|(_, index)| *index).collect(),
        })
    });
    let assignment =
        ConsumerProtocolAssignment { assigned_partitions: assigned.collect(), ..Default::default() };
    let mut bytes = Vec::new();
    put_i16(&mut bytes, version);
    assignment.encode(&mut bytes, version).expect("topic names are short");
    bytes.into()
}

/// The first protocol in `candidates` that every classic member of the group supports.
pub(super) fn common_protocol<'a>(
    candidates: &'a [Protocol],
    consumer: &ConsumerGroup,
) -> Option<&'a Protocol> {
    candidates.iter().find(|candidate| {
        let mut classic = consumer.members().filter_map(|member| member.metadata.classic.as_ref());
        classic.all(|classic| classic.protocols.iter().any(|protocol| protocol.name == candidate.name))
    })
}

impl<'a> Turn<'a> {
    /// Builds the consumer group that a new, empty or classic group would become. The result holds the memory for the
    /// conversion until the group's usage is updated.
    pub(super) fn draft_upgrade(
        &mut self,
        group: &Group,
        context: &Context<'_>,
    ) -> Result<(ConsumerGroup, Vec<Scratch<'a>>), ConsumerError> {
        let group_id = Arc::clone(&group.id);
        let refuse = |why: &str| {
            ConsumerError::not_found(format!(
                "Cannot upgrade classic group {group_id} to consumer group because {why}."
            ))
        };
        let has_members = group.member_count() > 0;
        if has_members && !context.settings.allows_upgrade {
            return Err(refuse("online upgrade is disabled"));
        } else if has_members && !group.uses_consumer_protocol() {
            return Err(refuse("the group does not use the consumer embedded protocol"));
        } else if group.member_count() > context.settings.max_size {
            return Err(refuse("the group size exceeds the consumer group maximum size"));
        }
        let epoch = if has_members { group.generation.max(FIRST_EPOCH) } else { FIRST_EPOCH };
        let mut held = vec![self.scratch(&group_id, ConsumerGroup::CHARGE_BYTES)?];
        let mut consumer = ConsumerGroup::new(Arc::clone(&group_id), epoch);
        if group.has_records {
            consumer.roster.journal.push(records::group_tombstone(&group_id)?);
        }
        consumer.create();
        for classic in group.members() {
            let embedded_bytes = classic.protocols.iter().map(|it| it.metadata.len()).max().unwrap_or(0);
            let _for_decoding =
                self.scratch(&group_id, DECODE_FACTOR * (embedded_bytes + classic.assignment.len()))?;
            let mut member = upgraded(classic, group, &consumer, &*context.topics).map_err(refuse)?;
            member.session_deadline_ms = self.after(classic.session_timeout_ms);
            let record_bytes =
                member.metadata.record_bytes().max(consumer_records::assignment_bytes(&member.target));
            self.check_record_size(group_id.len() + member.id.len() + record_bytes)?;
            held.push(self.scratch(&group_id, member.charge_bytes(&group_id) + 2 * record_bytes)?);
            consumer.add_member(member);
        }
        Ok((consumer, held))
    }

    /// Replaces the group with its draft, once that has accepted the joining member.
    pub(super) fn upgrade(&mut self, group: &mut Group, consumer: ConsumerGroup) {
        for id in group.member_ids() {
            self.release_join(
                group,
                &id,
                JoinGroupReply::refused(Arc::clone(&id), GroupError::RebalanceInProgress),
            );
            self.release_sync(group, &id, SyncGroupReply::refused(GroupError::RebalanceInProgress));
        }
        group.become_simple(self.wall_ms());
        group.consumer = Some(Box::new(consumer));
    }

    /// Replaces an empty consumer or streams group with an empty classic group. That has a protocol type and a record, so the
    /// retention of its offsets starts now, even if no member completes its join. A classic group stays as it is.
    pub(in crate::shard) fn replace_with_classic(&mut self, group: &mut Group) {
        match (&mut group.consumer, &group.typed) {
            (Some(consumer), _) => consumer.dissolve(),
            (_, Some(typed)) => group.outbox.get_or_insert_default().extend(typed.tombstones().into()),
            (None, None) => return,
        }
        queue_records(group, None);
        group.restore(0, Some(PROTOCOL_TYPE.into()), None, Some(self.wall_ms()), false);
        let record = self.group_record(group, 0, |it| Arc::clone(&it.assignment));
        queue_records(group, record.ok());
        self.publish(group);
    }

    /// Converts a consumer group that has only classic members into a classic group in `generation`, if the
    /// migration policy, the memory and the record size allow it. Otherwise the consumer group keeps serving
    /// those members.
    pub(super) fn maybe_downgrade(&mut self, group: &mut Group, generation: i32, context: &Context<'_>) {
        let Some(consumer) = &mut group.consumer else { return };
        let is_allowed = context.settings.allows_downgrade
            && consumer.member_count() <= self.config.group_max_size
            && consumer.members().all(Member::is_classic);
        let first = consumer
            .members()
            .next()
            .and_then(|member| member.metadata.classic.as_ref())
            .filter(|_| is_allowed);
        let Some(protocol) = first.and_then(|classic| common_protocol(&classic.protocols, consumer)) else {
            return;
        };
        let protocol_name = Arc::clone(&protocol.name);
        // Bound the topic names in a member's assignment by the size of its subscription, because an assignment names no
        // other topics.
        let member_bytes =
            |it: &Member| it.id.len() + 2 * it.metadata.record_bytes() + 4 * it.current.partition_count();
        let record_bytes =
            1024 + consumer.roster.id.len() + consumer.members().map(member_bytes).sum::<usize>();
        let Ok(_for_conversion) =
            self.scratch(&consumer.roster.id, 3 * record_bytes + 1024 * consumer.member_count())
        else {
            return;
        };
        let fill = |classic: &mut Group, members: Vec<ClassicMember>, wall_ms| {
            classic.restore(
                generation,
                Some(PROTOCOL_TYPE.into()),
                Some(Arc::clone(&protocol_name)),
                Some(wall_ms),
                true,
            );
            members.into_iter().for_each(|member| classic.add_member(member));
        };
        let mut draft = Group::new(Arc::clone(&consumer.roster.id), self.wall_ms());
        fill(
            &mut draft,
            consumer.members().filter_map(|it| downgraded(it, &*context.topics)).collect(),
            self.wall_ms(),
        );
        let assignments_bytes = draft.members().map(|member| member.assignment.len()).sum();
        let Ok(record) = self.group_record(&draft, assignments_bytes, |it| Arc::clone(&it.assignment)) else {
            return;
        };

        let is_stable = consumer.state() == ConsumerGroupState::Stable;
        consumer.dissolve();
        queue_records(group, Some(record));
        fill(group, draft.members().cloned().collect(), self.wall_ms());
        if !is_stable {
            self.prepare_rebalance(group, "its last member that used the consumer protocol left");
        }
    }
}

/// Converts a classic member into a member of `consumer`, or returns why that is impossible.
fn upgraded(
    classic: &ClassicMember,
    group: &Group,
    consumer: &ConsumerGroup,
    topics: &dyn TopicCatalog,
) -> Result<Member, &'static str> {
    const MALFORMED: &str = "the embedded consumer protocol is malformed";
    let mut protocols = classic.protocols.clone();
    // Put the classic group's chosen protocol first, because a consumer group uses each member's first protocol.
    protocols.sort_by_key(|protocol| Some(&protocol.name) != group.protocol_name());
    let subscription = protocols.first().and_then(|it| decode_subscription(&it.metadata)).ok_or(MALFORMED)?;
    let assignment = match classic.assignment.is_empty() {
        true => ConsumerProtocolAssignment::default(),
        false => decode_embedded(&classic.assignment, ConsumerProtocolAssignment::decode).ok_or(MALFORMED)?,
    };
    if assignment.user_data.is_some_and(|data| !data.is_empty()) {
        return Err(
            "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default \
                    assignor before re-attempting the upgrade",
        );
    }
    let assigned = assignment.assigned_partitions.iter().map(|it| (it.topic.as_str(), &it.partitions[..]));
    // During a rebalance, a member that uses cooperative rebalancing still consumes the partitions that its JoinGroup
    // reported as owned.
    let reported = subscription.owned_partitions.iter().filter(|_| !group.is_in(GroupState::Stable));
    let named = assigned.chain(reported.map(|it| (it.topic.as_str(), &it.partitions[..])));
    let target: Assignment = to_partitions(named, topics).filter(|it| !consumer.is_owned(it)).collect();
    let epoch = group.generation;
    let assigned = target.iter().map(|partition| (*partition, epoch)).collect();
    Ok(Member {
        id: Arc::clone(&classic.id),
        metadata: Metadata {
            instance_id: classic.instance_id.clone(),
            rack_id: subscription.rack_id.filter(|rack| !rack.is_empty()).map(Arc::from),
            client_id: Arc::clone(&classic.client_id),
            client_host: Arc::clone(&classic.client_host),
            topics: TopicNames::new(subscription.topics),
            rebalance_timeout_ms: classic.rebalance_timeout_ms,
            classic: Some(Classic { session_timeout_ms: classic.session_timeout_ms, protocols }),
            ..Metadata::default()
        },
        target,
        current: Current { epoch, previous_epoch: epoch, assigned, ..Current::default() },
        ..Member::default()
    })
}

fn downgraded(member: &Member, topics: &dyn TopicCatalog) -> Option<ClassicMember> {
    let metadata = &member.metadata;
    let classic = metadata.classic.as_ref()?;
    Some(ClassicMember {
        id: Arc::clone(&member.id),
        instance_id: metadata.instance_id.clone(),
        client_id: Arc::clone(&metadata.client_id),
        client_host: Arc::clone(&metadata.client_host),
        rebalance_timeout_ms: metadata.rebalance_timeout_ms,
        session_timeout_ms: classic.session_timeout_ms,
        protocols: classic.protocols.clone(),
        assignment: encode_assignment(member, topics),
        awaiting_join: None,
        awaiting_sync: None,
        is_new: false,
        is_anonymous: false,
        pending_sync: false,
        session_deadline_ms: Some(member.session_deadline_ms),
    })
}
