//! The group coordinator: committed offsets, and classic groups of one member. A member that joins replaces the last.

use std::collections::BTreeMap;

use weir_protocol::messages::*;

use super::{Request, State};

#[derive(Default)]
pub(crate) struct Group {
    pub(crate) generation: i32,
    /// The id of the group's only member. A test clears it to expel that member.
    pub(crate) member_id: Option<String>,
    /// Whether the group is rebalancing. A test sets it to make the member join again.
    pub(crate) is_rebalancing: bool,
    /// The committed offsets by topic and partition.
    pub(crate) offsets: BTreeMap<(String, i32), OffsetCommitRequestPartition>,
}

impl Group {
    pub(crate) fn committed(&self, topic: &str, partition: i32) -> Option<i64> {
        self.offsets.get(&(topic.to_owned(), partition)).map(|commit| commit.committed_offset)
    }

    pub(crate) fn commit(&mut self, topic: &str, partition_index: i32, committed_offset: i64) {
        let commit = OffsetCommitRequestPartition { partition_index, committed_offset, ..Default::default() };
        self.offsets.insert((topic.to_owned(), partition_index), commit);
    }

    fn check(&mut self, member_id: &str, generation: i32) -> Result<&mut Self, ErrorCode> {
        if self.member_id.as_deref() != Some(member_id) {
            Err(ErrorCode::UNKNOWN_MEMBER_ID)
        } else if generation != self.generation {
            Err(ErrorCode::ILLEGAL_GENERATION)
        } else {
            Ok(self)
        }
    }

    fn check_stable(&mut self, member_id: &str, generation: i32) -> Result<(), ErrorCode> {
        if self.check(member_id, generation)?.is_rebalancing {
            Err(ErrorCode::REBALANCE_IN_PROGRESS)
        } else {
            Ok(())
        }
    }
}

fn group<'a>(state: &'a mut State, from: &Request, id: &str) -> Result<&'a mut Group, ErrorCode> {
    if from.node != state.coordinator {
        return Err(ErrorCode::NOT_COORDINATOR);
    }
    Ok(state.groups.entry(id.to_owned()).or_default())
}

fn code<T>(result: &Result<T, ErrorCode>) -> ErrorCode {
    result.as_ref().err().copied().unwrap_or(ErrorCode::NONE)
}

pub(super) fn join(state: &mut State, from: &Request, request: JoinGroupRequest) -> JoinGroupResponse {
    let refuse = |error_code, member_id| JoinGroupResponse { error_code, member_id, ..Default::default() };
    let new_id = format!("member-{}", state.next_id());
    let group = match group(state, from, &request.group_id) {
        Ok(group) => group,
        Err(error_code) => return refuse(error_code, String::new()),
    };
    let mut member_id = request.member_id;
    if member_id.is_empty() {
        member_id = new_id;
        group.member_id = Some(member_id.clone());
        if from.version >= 4 && request.group_instance_id.is_none() {
            return refuse(ErrorCode::MEMBER_ID_REQUIRED, member_id);
        }
    } else if group.member_id.as_ref() != Some(&member_id) {
        return refuse(ErrorCode::UNKNOWN_MEMBER_ID, String::new());
    }
    group.generation += 1;
    group.is_rebalancing = false;
    let protocol = request.protocols.into_iter().next().expect("a member supports a protocol");
    JoinGroupResponse {
        generation_id: group.generation,
        protocol_type: Some(request.protocol_type),
        protocol_name: Some(protocol.name),
        leader: member_id.clone(),
        member_id: member_id.clone(),
        members: vec![JoinGroupResponseMember {
            member_id,
            group_instance_id: request.group_instance_id,
            metadata: protocol.metadata,
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub(super) fn sync(state: &mut State, from: &Request, request: SyncGroupRequest) -> SyncGroupResponse {
    let checked = group(state, from, &request.group_id)
        .and_then(|group| group.check_stable(&request.member_id, request.generation_id));
    let own =
        request.assignments.into_iter().find(|entry| checked.is_ok() && entry.member_id == request.member_id);
    SyncGroupResponse {
        error_code: code(&checked),
        protocol_type: request.protocol_type,
        protocol_name: request.protocol_name,
        assignment: own.map(|entry| entry.assignment).unwrap_or_default(),
        ..Default::default()
    }
}

pub(super) fn heartbeat(state: &mut State, from: &Request, request: HeartbeatRequest) -> HeartbeatResponse {
    let checked = group(state, from, &request.group_id)
        .and_then(|group| group.check_stable(&request.member_id, request.generation_id));
    HeartbeatResponse { error_code: code(&checked), ..Default::default() }
}

pub(super) fn leave(state: &mut State, from: &Request, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let leaving = request.members.first().map_or(&request.member_id, |member| &member.member_id);
    let left = group(state, from, &request.group_id)
        .and_then(|group| group.member_id.take_if(|id| id == leaving).ok_or(ErrorCode::UNKNOWN_MEMBER_ID));
    LeaveGroupResponse { error_code: code(&left), ..Default::default() }
}

pub(super) fn commit(
    state: &mut State,
    from: &Request,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let generation = request.generation_id_or_member_epoch;
    let mut group = group(state, from, &request.group_id).and_then(|group| match group.member_id {
        None if generation < 0 => Ok(group),
        _ => group.check(&request.member_id, generation),
    });
    let mut store = |topic: &str, commit: &OffsetCommitRequestPartition| {
        let partition_index = commit.partition_index;
        if let Ok(group) = &mut group {
            group.offsets.insert((topic.to_owned(), partition_index), commit.clone());
        }
        OffsetCommitResponsePartition { partition_index, error_code: code(&group), ..Default::default() }
    };
    let topics = request.topics.iter().map(|topic| OffsetCommitResponseTopic {
        name: topic.name.clone(),
        partitions: topic.partitions.iter().map(|commit| store(&topic.name, commit)).collect(),
        ..Default::default()
    });
    OffsetCommitResponse { topics: topics.collect(), ..Default::default() }
}

pub(super) fn committed(
    state: &mut State,
    from: &Request,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    // OffsetFetch version 8 moved the same fields into a list of groups, so a macro handles both forms.
    macro_rules! lookup {
        ($request:expr, $topic:ident, $partition:ident) => {{
            let group = group(state, from, &$request.group_id);
            let topics = group.iter().flat_map(|group| {
                let keys: Vec<_> = match &$request.topics {
                    Some(topics) => topics
                        .iter()
                        .flat_map(|topic| {
                            topic.partition_indexes.iter().map(|index| (topic.name.clone(), *index))
                        })
                        .collect(),
                    None => group.offsets.keys().cloned().collect(),
                };
                let partition = |key: &(String, i32)| {
                    let commit = group.offsets.get(key);
                    $partition {
                        partition_index: key.1,
                        committed_offset: commit.map_or(-1, |commit| commit.committed_offset),
                        committed_leader_epoch: commit.map_or(-1, |commit| commit.committed_leader_epoch),
                        metadata: commit
                            .map_or(Some(String::new()), |commit| commit.committed_metadata.clone()),
                        ..Default::default()
                    }
                };
                let topic = |keys: &[(String, i32)]| $topic {
                    name: keys[0].0.clone(),
                    partitions: keys.iter().map(partition).collect(),
                    ..Default::default()
                };
                keys.chunk_by(|a, b| a.0 == b.0).map(topic).collect::<Vec<_>>()
            });
            (topics.collect(), code(&group))
        }};
    }
    if from.version < 8 {
        let (topics, error_code) = lookup!(request, OffsetFetchResponseTopic, OffsetFetchResponsePartition);
        return OffsetFetchResponse { topics, error_code, ..Default::default() };
    }
    let groups = request.groups.iter().map(|query| {
        let (topics, error_code) = lookup!(query, OffsetFetchResponseTopics, OffsetFetchResponsePartitions);
        OffsetFetchResponseGroup {
            group_id: query.group_id.clone(),
            topics,
            error_code,
            ..Default::default()
        }
    });
    OffsetFetchResponse { groups: groups.collect(), ..Default::default() }
}
