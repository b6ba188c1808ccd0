//! A member of a streams group, its tasks, and their records.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_protocol::messages::StreamsTaskOffset;
use weir_protocol::messages::streams_group_records::{
    CurrentTaskIds, StreamsGroupCurrentMemberAssignmentValue as CurrentValue,
    StreamsGroupMemberMetadataValue as MetadataValue, StreamsGroupTargetAssignmentMemberValue as TargetValue,
    TargetTaskIds,
};
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink};

use crate::charge;
use crate::roster::Part;
use crate::typed_group::strings_charge_bytes;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Active,
    Standby,
    /// The role of a warm-up task. No assignor creates such tasks yet, in weir or in Kafka.
    Warmup,
}

pub(crate) const ROLES: [Role; 3] = [Role::Active, Role::Standby, Role::Warmup];

/// A streams task in one role: the role (active, standby or warm-up), the subtopology id and the partition.
pub(crate) type Task = (Role, Arc<str>, i32);

/// A set of streams tasks. An active task of a current assignment maps to the member epoch in which it was assigned; any
/// other task maps to 0.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Tasks(pub(crate) BTreeMap<Task, i32>);

impl Tasks {
    pub(crate) const ENTRY_BYTES: usize = charge::tree_entry(size_of::<(Task, i32)>());

    pub(crate) fn has(&self, task: &Task) -> bool {
        self.0.contains_key(task)
    }

    pub(crate) fn add(
        &mut self,
        role: Role,
        subtopology: &str,
        partitions: impl Iterator<Item = (i32, i32)>,
    ) {
        let subtopology: Arc<str> = subtopology.into();
        self.0.extend(
            partitions.map(|(partition, epoch)| ((role, Arc::clone(&subtopology), partition), epoch)),
        );
    }

    /// Converts a set of tasks into three lists: active, standby and warm-up. `make` builds one entry from a subtopology's
    /// id, partitions and assignment epochs.
    pub(super) fn lists<T>(&self, make: impl Fn(String, Vec<i32>, Vec<i32>) -> T) -> [Vec<T>; 3] {
        let mut lists = [Vec::new(), Vec::new(), Vec::new()];
        let mut tasks = self.0.iter().peekable();
        while let Some(&((role, id, _), _)) = tasks.peek() {
            let same = std::iter::from_fn(|| tasks.next_if(|(task, _)| task.0 == *role && task.1 == *id));
            let (partitions, epochs) = same.map(|(task, epoch)| (task.2, *epoch)).unzip();
            lists[*role as usize].push(make(id.to_string(), partitions, epochs));
        }
        lists
    }
}

impl Part for Tasks {
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError> {
        let (value, mut tasks) = (TargetValue::decode(reader, version)?, Tasks::default());
        for (role, list) in
            ROLES.into_iter().zip([value.active_tasks, value.standby_tasks, value.warmup_tasks])
        {
            for ids in list {
                tasks.add(role, &ids.subtopology_id, ids.partitions.iter().map(|partition| (*partition, 0)));
            }
        }
        Ok(tasks)
    }

    fn encode(&self, sink: &mut dyn Sink) -> Result<(), EncodeError> {
        let [active_tasks, standby_tasks, warmup_tasks] = self.lists(|subtopology_id, partitions, _| {
            TargetTaskIds { subtopology_id, partitions, ..Default::default() }
        });
        TargetValue { active_tasks, standby_tasks, warmup_tasks, ..Default::default() }.encode(sink, 0)
    }

    fn charge_bytes(&self) -> usize {
        let entries = self.0.keys().map(|(_, id, _)| Tasks::ENTRY_BYTES + charge::shared(id.len()));
        entries.sum::<usize>()
            + if self.0.is_empty() { 0 } else { charge::tree_node(size_of::<(Task, i32)>()) }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Metadata {
    pub(crate) stored: MetadataValue,
    /// The changelog offsets and end offsets that the member reported last. They are not stored in the log.
    pub(crate) offsets: [Vec<StreamsTaskOffset>; 2],
}

/// Two members' metadata is equal if the parts stored in the log are equal. The reported changelog offsets are ignored.
impl PartialEq for Metadata {
    fn eq(&self, other: &Self) -> bool {
        self.stored == other.stored
    }
}

impl Metadata {
    pub(crate) fn tag(&self, key: &str) -> Option<&str> {
        self.stored.client_tags.iter().find(|tag| tag.key == key).map(|tag| tag.value.as_str())
    }
}

impl Part for Metadata {
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError> {
        Ok(Metadata { stored: MetadataValue::decode(reader, version)?, ..Default::default() })
    }

    fn encode(&self, sink: &mut dyn Sink) -> Result<(), EncodeError> {
        self.stored.encode(sink, 0)
    }

    fn charge_bytes(&self) -> usize {
        let it = &self.stored;
        let strings = ([&it.client_id, &it.client_host, &it.process_id].into_iter())
            .chain(it.instance_id.iter().chain(&it.rack_id))
            .chain(it.user_endpoint.iter().map(|endpoint| &endpoint.host))
            .chain(it.client_tags.iter().flat_map(|tag| [&tag.key, &tag.value]))
            .chain(self.offsets.iter().flatten().map(|offset| &offset.subtopology_id));
        let lists =
            [size_of_val(&*it.client_tags), size_of_val(&*self.offsets[0]), size_of_val(&*self.offsets[1])];
        strings_charge_bytes(strings) + lists.into_iter().map(charge::block).sum::<usize>()
    }
}

/// A member's reconciliation state. The discriminants are the values stored in the record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum MemberState {
    #[default]
    Stable = 1,
    UnrevokedTasks = 2,
    UnreleasedTasks = 3,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Current {
    pub(crate) epoch: i32,
    pub(crate) previous_epoch: i32,
    pub(crate) state: MemberState,
    pub(crate) assigned: Tasks,
    pub(crate) revoking: Tasks,
}

impl Current {
    /// The epoch since which the member may be running the task.
    pub(super) fn assignment_epoch_of(&self, task: &Task) -> Option<i32> {
        self.assigned.0.get(task).or_else(|| self.revoking.0.get(task)).copied()
    }

    /// The assignment that a static member inherits when it rejoins.
    pub(crate) fn inherited(&self, epoch: i32) -> Current {
        let assigned = Tasks(self.assigned.0.keys().map(|task| (task.clone(), 0)).collect());
        Current { epoch, previous_epoch: 0, state: self.state, assigned, revoking: Tasks::default() }
    }
}

impl Part for Current {
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError> {
        let value = CurrentValue::decode(reader, version)?;
        let tasks = |lists: [Vec<CurrentTaskIds>; 3]| {
            let mut tasks = Tasks::default();
            for (role, list) in ROLES.into_iter().zip(lists) {
                let fallback = if role == Role::Active { value.member_epoch.max(0) } else { 0 };
                for ids in list {
                    let epochs =
                        ids.assignment_epochs.into_iter().flatten().chain(std::iter::repeat(fallback));
                    tasks.add(role, &ids.subtopology_id, ids.partitions.into_iter().zip(epochs));
                }
            }
            tasks
        };
        Ok(Current {
            epoch: value.member_epoch,
            previous_epoch: value.previous_member_epoch,
            state: match value.state {
                1 => MemberState::Stable,
                2 => MemberState::UnrevokedTasks,
                _ => MemberState::UnreleasedTasks,
            },
            assigned: tasks([value.active_tasks, value.standby_tasks, value.warmup_tasks]),
            revoking: tasks([
                value.active_tasks_pending_revocation,
                value.standby_tasks_pending_revocation,
                value.warmup_tasks_pending_revocation,
            ]),
        })
    }

    fn encode(&self, sink: &mut dyn Sink) -> Result<(), EncodeError> {
        let ids = |subtopology_id, partitions, epochs| CurrentTaskIds {
            subtopology_id,
            partitions,
            assignment_epochs: Some(epochs),
            ..Default::default()
        };
        let mut value = CurrentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: self.state as i8,
            ..Default::default()
        };
        [value.active_tasks, value.standby_tasks, value.warmup_tasks] = self.assigned.lists(ids);
        [
            value.active_tasks_pending_revocation,
            value.standby_tasks_pending_revocation,
            value.warmup_tasks_pending_revocation,
        ] = self.revoking.lists(ids);
        value.encode(sink, 0)
    }

    fn charge_bytes(&self) -> usize {
        self.assigned.charge_bytes() + self.revoking.charge_bytes()
    }
}
