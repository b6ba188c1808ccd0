//! A streams group: its topology, and the reconciliation of each member's tasks with its target.

mod assignor;
mod member;
mod responses;
mod topology;

use std::sync::Arc;

use weir_protocol::messages::StreamsSubtopology;
use weir_protocol::messages::streams_group_records::{
    LastAssignmentConfig, StreamsGroupMetadataValue as EpochValue,
};

pub(crate) use self::member::{Current, MemberState, Metadata, ROLES, Role, Task, Tasks};
pub use self::responses::StreamsHeartbeatReply;
use self::topology::inputs;
pub use self::topology::topology_topics;
pub(crate) use self::topology::{Problem, Status, Topology, task_count};
use super::{StreamsSettings, TypedRecord, metadata_hash, strings_charge_bytes};
use crate::command::{Missed, OffsetCommit};
use crate::consumer_group::TopicCatalog;
use crate::consumer_group::records::{read, record};
use crate::error::{GroupError, ReplayError};
use crate::roster::{GroupProtocol, Member, Roster};

pub(super) const EPOCH: i16 = 17;
pub(super) const METADATA: i16 = 19;
pub(super) const TARGET: i16 = 21;
pub(super) const CURRENT: i16 = 22;
pub(super) const TOPOLOGY: i16 = 23;

#[derive(Debug, Default)]
pub(crate) struct Streams;

impl GroupProtocol for Streams {
    type Metadata = Metadata;
    type Target = Tasks;
    type Current = Current;

    const METADATA: i16 = METADATA;
    const TARGET: i16 = TARGET;
    const CURRENT: i16 = CURRENT;
    const TARGET_EPOCH: i16 = 20;
}

#[derive(Debug)]
pub(crate) struct StreamsGroup {
    pub(crate) roster: Roster<Streams>,
    pub(crate) topology: Option<Topology>,
    /// The problem that the last check of the topology against the topics found.
    pub(crate) problem: Option<(Status, String)>,
    /// The id of the member that asked all other members of the streams group to shut down.
    pub(crate) shutdown_by: Option<String>,
    /// An epoch that changes whenever the tasks of a member with an interactive query endpoint change.
    pub(crate) endpoint_epoch: i32,
    /// The time in milliseconds at which the streams group's initial rebalance delay ends.
    pub(crate) delayed_until_ms: i64,
    /// The stored inputs of the current group epoch, such as the topics' hash and the assignor's settings.
    stored: EpochValue,
}

impl StreamsGroup {
    pub(super) fn new(id: Arc<str>) -> Self {
        StreamsGroup {
            roster: Roster::new(id),
            topology: None,
            problem: None,
            shutdown_by: None,
            endpoint_epoch: 0,
            delayed_until_ms: i64::MIN,
            stored: EpochValue::default(),
        }
    }

    pub(super) fn charge_bytes(&self) -> usize {
        let configs = self.stored.last_assignment_configs.as_deref().unwrap_or_default();
        let strings = (configs.iter().flat_map(|it| [&it.key, &it.value]))
            .chain(self.problem.iter().map(|(_, detail)| detail))
            .chain(&self.shutdown_by);
        let topology_bytes = self.topology.as_ref().map_or(0, |it| it.charge_bytes);
        self.roster.charge_bytes()
            + topology_bytes
            + 2 * (size_of_val(configs) + strings_charge_bytes(strings))
    }

    fn subtopologies(&self) -> &[StreamsSubtopology] {
        self.topology.as_ref().map_or(&[], |it| &it.value.subtopologies)
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.problem.is_none()
            && self.topology.as_ref().is_some_and(|it| it.value.epoch == self.stored.validated_topology_epoch)
    }

    fn is_reconciled(&self, current: &Current) -> bool {
        current.state == MemberState::Stable && current.epoch == self.roster.assignment_epoch
    }

    pub(super) fn state(&self) -> &'static str {
        if self.roster.is_empty() {
            "Empty"
        } else if !self.is_ready() {
            "NotReady"
        } else if self.roster.epoch != self.roster.assignment_epoch {
            "Assigning"
        } else if self.roster.members().all(|(_, member)| self.is_reconciled(&member.current)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    pub(crate) fn subscribed_names(&self) -> impl Iterator<Item = &str> {
        self.subtopologies().iter().filter(|_| !self.roster.is_empty()).flat_map(inputs)
    }

    pub(crate) fn static_member(&self, instance_id: &str) -> Option<(&Arc<str>, &Member<Streams>)> {
        self.roster
            .members()
            .find(|(_, member)| member.metadata.stored.instance_id.as_deref() == Some(instance_id))
    }

    pub(crate) fn bump_epoch(&mut self) {
        self.stored.epoch = self.roster.next_epoch();
        self.roster.journal.push(record(EPOCH, &[&self.roster.id], |sink| self.stored.encode(sink, 0)));
    }

    pub(crate) fn endpoints_changed(&mut self) {
        self.endpoint_epoch = self.endpoint_epoch.checked_add(1).unwrap_or(1);
    }

    pub(crate) fn remove_members<'a>(&mut self, ids: impl IntoIterator<Item = &'a str>, wall_ms: i64) {
        self.bump_epoch();
        for id in ids {
            self.roster.topics_version = None;
            if self.roster.remove(id).is_some_and(|member| member.metadata.stored.user_endpoint.is_some()) {
                self.endpoints_changed();
            }
        }
        if self.roster.is_empty() {
            self.shutdown_by = None;
            self.roster.set_targets(Vec::new(), wall_ms);
        }
    }

    pub(crate) fn set_topology(&mut self, topology: Topology) {
        self.roster.journal.push(record(TOPOLOGY, &[&self.roster.id], |sink| topology.value.encode(sink, 0)));
        (self.topology, self.roster.topics_version) = (Some(topology), None);
    }

    /// Checks the streams topology against the current topics, and returns whether the tasks must be assigned again.
    pub(crate) fn refresh_topics(&mut self, topics: &dyn TopicCatalog) -> bool {
        let Some(topology) = &self.topology else { return false };
        self.roster.topics_version = Some(topics.version());
        self.problem = topology.check(topics).err().map(|problem| match problem {
            Problem::Topics(status, detail) => (status, detail),
            // A topology can turn out to be invalid after it was accepted, if missing source topics hid the problem at that
            // time.
            Problem::Invalid(error) => (Status::IncorrectlyPartitionedTopics, error.to_string()),
        });
        let known = topology_topics(&topology.value).filter_map(|name| topics.by_name(name));
        let hash = metadata_hash(known.flat_map(|(id, count)| id.0.into_iter().chain(count.to_be_bytes())));
        let now = (hash, if self.problem.is_none() { topology.value.epoch } else { -1 });
        let has_changed = now != (self.stored.metadata_hash, self.stored.validated_topology_epoch);
        (self.stored.metadata_hash, self.stored.validated_topology_epoch) = now;
        has_changed
    }

    /// Notes the assignor's settings, and returns whether they have changed.
    pub(crate) fn refresh_settings(&mut self, settings: &StreamsSettings) -> bool {
        let config =
            |key: &str, value| LastAssignmentConfig { key: key.to_owned(), value, ..Default::default() };
        let mut configs = vec![config("num.standby.replicas", settings.standby_replicas.to_string())];
        if !settings.rack_aware_tags.is_empty() {
            configs.push(config("rack.aware.assignment.tags", settings.rack_aware_tags.join(",")));
        }
        self.stored.last_assignment_configs.replace(configs) != self.stored.last_assignment_configs
    }

    /// Returns the member's next step towards its target assignment, if it can take one. It first revokes the tasks that it
    /// loses, and only then enters the target's epoch and gets the tasks that other members have released. A task that only
    /// changes its role is never closed in between, so the member keeps the task's state.
    pub(crate) fn reconcile(&self, member: &Member<Streams>, reported: Option<&Tasks>) -> Option<Current> {
        let current = &member.current;
        let in_role = |role, task: &Task| (role, Arc::clone(&task.1), task.2);
        // A member that has not yet promoted a standby task to active still runs the standby. It must revoke that too,
        // unless the standby is in the set `allowed`.
        let may_run = |tasks: &Tasks, allowed: &Tasks| {
            tasks.0.keys().any(|task| {
                let standby = in_role(Role::Standby, task);
                reported.is_none_or(|it| it.has(task) || (it.has(&standby) && !allowed.has(&standby)))
            })
        };
        if self.is_reconciled(current) || may_run(&current.revoking, &current.assigned) {
            return None;
        }
        let is_kept =
            |task: &Task| member.target.has(task) || member.target.has(&in_role(Role::Active, task));
        let (kept, lost) = current.assigned.0.clone().into_iter().partition(|(task, _)| is_kept(task));
        let mut next = Current { previous_epoch: current.epoch, assigned: Tasks(kept), ..Current::default() };
        let revoking = Tasks(lost);
        if may_run(&revoking, &member.target) {
            let demoted = revoking.0.keys().map(|task| in_role(Role::Standby, task));
            next.assigned.0.extend(demoted.filter(|task| member.target.has(task)).map(|task| (task, 0)));
            let epoch = current.epoch.saturating_add((current.state == MemberState::UnrevokedTasks).into());
            return Some(Current { epoch, state: MemberState::UnrevokedTasks, revoking, ..next });
        }
        next.epoch = self.roster.assignment_epoch;
        for task in member.target.0.keys().filter(|task| !current.assigned.has(task)) {
            if self.is_unreleased(task, member) {
                next.state = MemberState::UnreleasedTasks;
            } else {
                for role in ROLES {
                    next.assigned.0.remove(&in_role(role, task));
                }
                next.assigned.0.insert(task.clone(), if task.0 == Role::Active { next.epoch } else { 0 });
            }
        }
        Some(next)
    }

    /// Whether another member still blocks `task`. A task has at most one active owner, and at most one owner
    /// per process, because the owner locks its state directory.
    fn is_unreleased(&self, task: &Task, member: &Member<Streams>) -> bool {
        let copies = ROLES.map(|role| (role, Arc::clone(&task.1), task.2));
        self.roster.members().filter(|(_, other)| !std::ptr::eq(*other, member)).any(|(_, other)| {
            let holds = |task: &Task| other.current.assignment_epoch_of(task).is_some();
            (task.0 == Role::Active && holds(task))
                || (other.metadata.stored.process_id == member.metadata.stored.process_id
                    && copies.iter().any(holds))
        })
    }

    /// Starts the member's rebalance timeout if it has tasks to revoke, and otherwise cancels it.
    pub(crate) fn reset_revocation_timer(&mut self, id: &str, now_ms: i64) {
        let revoking = self.roster.get(id).filter(|member| !member.current.revoking.0.is_empty());
        let deadline_ms =
            revoking.map(|it| now_ms.saturating_add(it.metadata.stored.rebalance_timeout_ms.max(0).into()));
        self.roster.set_rebalance_deadline(id, deadline_ms.map(|it| (it, Missed::Rejoin)));
    }

    /// Checks an offset commit. A member may use an earlier epoch for the tasks that it has owned since that
    /// epoch (KIP-1251).
    pub(super) fn validate_commit(&self, request: &OffsetCommit) -> Result<(), GroupError> {
        let epoch = request.generation_id;
        if epoch < 0 && self.roster.is_empty() {
            return Ok(());
        }
        let current = &self.roster.get(&request.member_id).ok_or(GroupError::UnknownMemberId)?.current;
        let owns_all = || {
            request.topics.iter().all(|topic| {
                let reading =
                    self.subtopologies().iter().rfind(|it| inputs(it).any(|name| name == topic.topic));
                let Some(id) = reading.map(|it| Arc::from(it.subtopology_id.as_str())) else { return false };
                let since =
                    |partition| current.assignment_epoch_of(&(Role::Active, Arc::clone(&id), partition));
                topic.partitions.iter().all(|it| since(it.partition).is_some_and(|since| since <= epoch))
            })
        };
        if epoch == current.epoch || (epoch < current.epoch && owns_all()) {
            return Ok(());
        }
        Err(GroupError::IllegalGeneration { given: epoch, current: current.epoch })
    }

    pub(super) fn replay(&mut self, record: &TypedRecord<'_>) -> Result<(), ReplayError> {
        match record.key_type {
            EPOCH => {
                self.stored = read(record.value, EpochValue::NAME, EpochValue::decode)?.unwrap_or_default();
                self.roster.epoch = self.stored.epoch;
            }
            TOPOLOGY => self.topology = read(record.value, "StreamsGroupTopologyValue", Topology::decode)?,
            _ => record.replay_into(&mut self.roster)?,
        }
        Ok(())
    }
}
