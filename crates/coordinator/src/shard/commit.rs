//! OffsetCommit and OffsetDelete.

use std::collections::HashSet;
use std::sync::Arc;

use weir_protocol::wire::Uuid;

use crate::command::{Effects, OffsetCommit, OffsetDelete, OffsetTopicReply, Reply, Token};
use crate::config::{Growth, Usage};
use crate::error::{GroupError, Unavailable};
use crate::group::{Group, GroupState};
use crate::offsets::{CommittedOffset, topic_charge_bytes};
use crate::records;
use crate::shard::Shard;
use crate::shard::append::{FollowUp, Op};
use crate::shard::turn::Turn;
use crate::typed_group::TypedGroup;

/// From this OffsetCommit version on, the error for an unknown group is GROUP_ID_NOT_FOUND.
const GROUP_ID_NOT_FOUND_VERSION: i16 = 9;

fn refused(request: OffsetCommit, error: &GroupError) -> Reply {
    let topics = request.topics.into_iter().map(|topic| OffsetTopicReply {
        topic: topic.topic,
        partitions: topic
            .partitions
            .iter()
            .map(|partition| (partition.partition, Some(error.clone())))
            .collect(),
    });
    Reply::OffsetCommit(topics.collect())
}

impl Shard {
    /// Whether the group has this member, and the member commits with an epoch instead of a classic generation.
    pub fn commits_with_epoch(&self, group_id: &str, member_id: &str) -> bool {
        let Some(group) = self.groups.get(group_id).filter(|_| self.is_active()) else { return false };
        match (&group.consumer, group.typed.as_deref()) {
            (Some(consumer), _) => consumer.member(member_id).is_some_and(|it| !it.is_classic()),
            (_, Some(TypedGroup::Streams(streams))) => streams.roster.get(member_id).is_some(),
            _ => false,
        }
    }

    pub(crate) fn offset_commit(
        &mut self,
        now_ms: i64,
        token: Token,
        (request, topic_ids): (OffsetCommit, &[Uuid]),
        producer_id: Option<i64>,
        effects: &mut Effects,
    ) {
        let (groups, mut turn) = self.turn(now_ms, effects);
        let group = match groups.get_mut(request.group_id.as_str()) {
            Some(group) => group,
            // A commit by an administrator, or by a consumer without group membership, creates a simple
            // group.
            None if request.generation_id < 0 => {
                let id: Arc<str> = Arc::from(request.group_id.as_str());
                if let Err(error) = turn.admit_group(&id) {
                    return turn.respond_now(token, refused(request, &error));
                }
                groups.entry(Arc::clone(&id)).or_insert(Box::new(Group::new(id, turn.wall_ms())))
            }
            None => {
                let error = if request.api_version >= GROUP_ID_NOT_FOUND_VERSION {
                    GroupError::GroupIdNotFound { group_id: request.group_id.clone() }
                } else {
                    GroupError::IllegalGeneration { given: request.generation_id, current: -1 }
                };
                return turn.respond_now(token, refused(request, &error));
            }
        };
        turn.commit(group, token, (request, topic_ids), producer_id);
        let group_id = Arc::clone(&group.id);
        self.settle(&group_id);
    }

    pub(crate) fn offset_delete(
        &mut self,
        now_ms: i64,
        token: Token,
        request: OffsetDelete,
        effects: &mut Effects,
    ) {
        let (groups, mut turn) = self.turn(now_ms, effects);
        if request.group_id.is_empty() {
            return turn.respond_now(token, Reply::OffsetDelete(Err(GroupError::InvalidGroupId)));
        }
        let Some(group) = groups.get_mut(request.group_id.as_str()) else {
            let error = GroupError::GroupIdNotFound { group_id: request.group_id };
            return turn.respond_now(token, Reply::OffsetDelete(Err(error)));
        };
        turn.delete_offsets(group, token, request);
        let group_id = Arc::clone(&group.id);
        self.settle(&group_id);
    }
}

fn validate_commit(group: &Group, request: &OffsetCommit, is_transactional: bool) -> Result<(), GroupError> {
    let generation = request.generation_id;
    if group.is_in(GroupState::Dead) {
        return Err(GroupError::unavailable(Unavailable::GroupIsBeingDeleted));
    }
    if generation < 0 && group.is_in(GroupState::Empty) {
        return Ok(());
    }
    if generation >= 0 || !request.member_id.is_empty() || request.group_instance_id.is_some() {
        group.validate_member(&request.member_id, request.group_instance_id.as_deref())?;
        if generation != group.generation {
            return Err(GroupError::IllegalGeneration { given: generation, current: group.generation });
        }
    } else if !is_transactional {
        // Only members may commit offsets of a group that has members. Transactional commits are exempt, because producers
        // before KIP-447 send no member id.
        return Err(GroupError::UnknownMemberId);
    }
    // Refuse a commit while the group waits for its assignment: the member cannot have consumed anything in the new
    // generation.
    if !is_transactional && group.is_in(GroupState::CompletingRebalance) {
        return Err(GroupError::RebalanceInProgress);
    }
    Ok(())
}

impl Turn<'_> {
    fn commit(
        &mut self,
        group: &mut Group,
        token: Token,
        (request, topic_ids): (OffsetCommit, &[Uuid]),
        producer_id: Option<i64>,
    ) {
        let is_anonymous =
            request.generation_id < 0 && request.member_id.is_empty() && request.group_instance_id.is_none();
        let validated = if producer_id.is_some() && is_anonymous && !group.is_share_group() {
            None
        } else {
            self.validate_consumer_commit(group, &request)
        };
        if let Err(error) =
            validated.unwrap_or_else(|| validate_commit(group, &request, producer_id.is_some()))
        {
            return self.respond_now(token, refused(request, &error));
        }
        if producer_id.is_none()
            && matches!(group.state(), GroupState::Stable | GroupState::PreparingRebalance)
        {
            self.touch(group, &request.member_id);
        }
        let expire_timestamp_ms = match request.retention_time_ms {
            -1 => -1,
            retention_ms => self.wall_ms().saturating_add(retention_ms),
        };
        let mut records = Vec::new();
        let mut ops = Vec::new();
        let mut responses = Vec::with_capacity(request.topics.len());
        let mut size_bytes = 0;
        let mut allowance = self.allowance(group);
        let catalog = self.consumers.map(|it| it.topics());
        for (position, topic) in request.topics.into_iter().enumerate() {
            let current_id = catalog.as_ref().and_then(|it| it.by_name(&topic.topic)).map(|(id, _)| id);
            if topic_ids.get(position).is_some_and(|id| Some(*id) != current_id) {
                // The topic was deleted after the caller had accepted it. The commit counts as earlier than that deletion,
                // which has taken its offsets along. A new topic with the same name must not get them.
                let partitions = topic.partitions.iter().map(|it| (it.partition, None)).collect();
                responses.push(OffsetTopicReply { topic: topic.topic, partitions });
                continue;
            }
            // The record of an offset with its own retention has no field for the topic id.
            let topic_id = current_id.filter(|_| expire_timestamp_ms < 0).unwrap_or(Uuid::ZERO);
            let name =
                group.offsets.topic_name(&topic.topic).unwrap_or_else(|| Arc::from(topic.topic.as_str()));
            let mut results = Vec::with_capacity(topic.partitions.len());
            for partition in topic.partitions {
                let index = partition.partition;
                let value = CommittedOffset {
                    offset: partition.offset,
                    leader_epoch: partition.leader_epoch,
                    commit_timestamp_ms: self.wall_ms(),
                    expire_timestamp_ms,
                    metadata: partition.metadata.unwrap_or_default().into(),
                };
                let record = self
                    .check_metadata(&value)
                    .and_then(|()| allowance.take(self.usage, group, &name, index, &value))
                    .and_then(|()| records::offset_commit(&group.id, (&name, topic_id), index, &value));
                let record = match record {
                    Ok(record) => record,
                    Err(error) => {
                        results.push((index, Some(error)));
                        continue;
                    }
                };
                size_bytes += record.size_bytes();
                if size_bytes > self.config.max_append_bytes {
                    // Stop building records once they exceed the batch size limit: the whole request will be refused, and
                    // every record repeats the group and topic names.
                    records = Vec::new();
                    ops = Vec::new();
                    results.push((index, None));
                    continue;
                }
                records.push(record);
                let group = Arc::clone(&group.id);
                ops.push(Op::Offset {
                    group,
                    topic: Arc::clone(&name),
                    topic_id,
                    partition: index,
                    value: Some(value),
                });
                results.push((index, None));
            }
            responses.push(OffsetTopicReply { topic: topic.topic, partitions: results });
        }
        if let Some(limit) = allowance.reached {
            self.limit(&group.id, limit);
        }
        let limit_bytes = self.config.max_append_bytes;
        if size_bytes > limit_bytes {
            let error = GroupError::InvalidCommitOffsetSize { size_bytes, limit_bytes };
            let response = super::append::with_error(Reply::OffsetCommit(responses), &error);
            return self.respond_now(token, response);
        }
        if records.is_empty() {
            return self.respond_now(token, Reply::OffsetCommit(responses));
        }
        let id = match producer_id {
            None => self.append(group, records, ops, FollowUp::Nothing),
            Some(producer_id) => {
                self.append(group, records, Vec::new(), FollowUp::HoldOffsets { producer_id, ops })
            }
        };
        self.queue.attach_response(id, token, Reply::OffsetCommit(responses));
    }

    fn check_metadata(&self, value: &CommittedOffset) -> Result<(), GroupError> {
        let limit = self.config.offset_metadata_max_bytes;
        // A string never has more UTF-16 units than UTF-8 bytes, so metadata whose byte length is within the limit needs no
        // counting.
        if value.metadata.len() <= limit {
            return Ok(());
        }
        let length = value.metadata.encode_utf16().count();
        if length > limit { Err(GroupError::OffsetMetadataTooLarge { length, limit }) } else { Ok(()) }
    }

    fn allowance(&self, group: &Group) -> Allowance {
        // Offsets in pending appends are not yet in the shared usage counters, so subtract them from the remaining capacity
        // separately.
        let offsets = self.usage.offsets().saturating_sub(group.settled.offsets) + group.offsets.count();
        Allowance {
            offsets_limit: self.limits.offsets,
            offsets: self.limits.offsets.saturating_sub(offsets + self.queue.offset_ops()),
            bytes_limit: self.limits.state_bytes,
            taken_bytes: 0,
            reached: None,
        }
    }

    fn delete_offsets(&mut self, group: &mut Group, token: Token, request: OffsetDelete) {
        let is_live = !matches!(group.state(), GroupState::Empty | GroupState::Dead);
        let refusal = match group.state() {
            state if state == GroupState::Dead || group.is_share_group() => {
                Some(GroupError::GroupIdNotFound { group_id: request.group_id })
            }
            _ if is_live && !group.uses_consumer_protocol() => Some(GroupError::NonEmptyGroup),
            _ => None,
        };
        if let Some(error) = refusal {
            return self.respond_now(token, Reply::OffsetDelete(Err(error)));
        }
        let mut records = Vec::new();
        let mut ops = Vec::new();
        let mut responses = Vec::new();
        // An offset whose commit is still being appended must be deleted as well.
        let is_appending = group.appends_in_flight > 0;
        let asked_for: HashSet<&str> = request.topics.iter().map(|(topic, _)| topic.as_str()).collect();
        let subscribed = group.subscribed_topics(|topic| asked_for.contains(topic));
        let limit_bytes = self.config.max_append_bytes;
        let mut size_bytes = 0;
        for (topic, partitions) in request.topics {
            let is_subscribed = subscribed.contains(&topic);
            let name: Arc<str> =
                group.offsets.topic_name(&topic).unwrap_or_else(|| Arc::from(topic.as_str()));
            let results = partitions.into_iter().map(|partition| {
                if is_subscribed {
                    return (partition, Some(GroupError::GroupSubscribedToTopic));
                }
                if is_appending || group.offsets.get(&topic, partition).is_some() {
                    let record = match records::offset_tombstone(&group.id, &name, partition) {
                        Ok(record) => record,
                        Err(error) => return (partition, Some(error)),
                    };
                    size_bytes += record.size_bytes();
                    if size_bytes > limit_bytes {
                        // Stop building tombstones once they exceed the batch size limit: the whole request will be refused,
                        // and it may repeat a partition many times.
                        records = Vec::new();
                        ops = Vec::new();
                        return (partition, None);
                    }
                    records.push(record);
                    ops.push(Op::remove_offset(&group.id, &name, partition));
                }
                (partition, None)
            });
            let partitions = results.collect();
            responses.push(OffsetTopicReply { topic, partitions });
        }
        if size_bytes > limit_bytes {
            return self.respond_now(token, Reply::OffsetDelete(Err(GroupError::UnknownServerError)));
        }
        let response = Reply::OffsetDelete(Ok(responses));
        if records.is_empty() {
            return self.respond_now(token, response);
        }
        self.counters.offset_deletions += ops.len() as u64;
        let id = self.append(group, records, ops, FollowUp::Nothing);
        self.queue.attach_response(id, token, response);
    }
}

/// How many more offsets, and bytes of memory, an OffsetCommit request may add before it reaches the coordinator's limits.
struct Allowance {
    offsets_limit: usize,
    offsets: usize,
    bytes_limit: usize,
    taken_bytes: usize,
    reached: Option<Unavailable>,
}

impl Allowance {
    fn take(
        &mut self,
        usage: &Usage,
        group: &Group,
        topic: &str,
        partition: i32,
        value: &CommittedOffset,
    ) -> Result<(), GroupError> {
        let previous = group.offsets.get(topic, partition);
        let is_new = previous.is_none();
        if is_new && self.offsets == 0 {
            return Err(self.refuse(Unavailable::Offsets { limit: self.offsets_limit }));
        }
        // While an offset commit is being appended, memory is needed for the old value, the new value and the names at once.
        let more = match previous {
            Some(previous) => value.charge_bytes().saturating_sub(previous.charge_bytes()),
            None => value.charge_bytes() + topic_charge_bytes(topic),
        };
        let growth = if group.settled.members > 0 { Growth::ExistingGroup } else { Growth::Offsets };
        if more > 0
            && let Err(limit) = usage.admit(self.taken_bytes + more, self.bytes_limit, growth)
        {
            return Err(self.refuse(Unavailable::StateBytes { limit }));
        }
        self.offsets -= usize::from(is_new);
        self.taken_bytes += more;
        Ok(())
    }

    fn refuse(&mut self, limit: Unavailable) -> GroupError {
        self.reached = Some(limit);
        GroupError::unavailable(limit)
    }
}
