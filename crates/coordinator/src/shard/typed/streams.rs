//! StreamsGroupHeartbeat: a member joins with its topology, reports its tasks, learns its assignment, or leaves.

use std::sync::Arc;

use weir_protocol::messages::streams_group_records::{
    MemberEndpoint, MemberKeyValue, StreamsGroupMemberMetadataValue as MetadataValue,
};
use weir_protocol::messages::{
    ErrorCode, StreamsGroupHeartbeatRequest as Request, StreamsGroupHeartbeatResponse as Response,
    StreamsResponseStatus, StreamsTaskOffset,
};
use weir_protocol::wire::{Reader, UnknownTags};

use super::{RequestTarget, WAITING_INTERVAL_MS, check_rules, fenced, is_blank};
use crate::command::{Effects, Token};
use crate::consumer_group::heartbeat::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use crate::consumer_group::{ConsumerError, TopicCatalog};
use crate::error::GroupError;
use crate::records::decode_budget;
use crate::roster::Part;
use crate::shard::Shard;
use crate::shard::turn::Turn;
use crate::typed_group::streams::{
    Metadata, Problem, ROLES, Role, Status, StreamsGroup, Tasks, Topology, task_count,
};
use crate::typed_group::{
    ClientInfo, Kind, StreamsHeartbeatReply, StreamsSettings, TypedGroup, TypedGroupView,
};

/// The first StreamsGroupHeartbeat version whose clients know the status MISSING_CLIENT_TAGS.
const FIRST_WITH_TAG_STATUS: i16 = 1;

struct Heartbeat<'a, 'b> {
    turn: &'a mut Turn<'b>,
    group: &'a mut StreamsGroup,
    request: &'a Request,
    topics: &'a dyn TopicCatalog,
    settings: StreamsSettings,
}

impl Shard {
    /// Looks up a streams group.
    ///
    /// # Errors
    /// The shard is not serving, or GROUP_ID_NOT_FOUND, also for a group of another type.
    pub fn streams_group(&self, group_id: &str) -> Result<TypedGroupView<'_>, ConsumerError> {
        self.typed_group(Kind::Streams, group_id)
    }

    /// Handles StreamsGroupHeartbeat. The result is valid only once `token` gets `Reply::Heartbeat(Ok(()))`.
    pub fn streams_heartbeat(
        &mut self,
        now_ms: i64,
        token: Token,
        (request, api_version): (&Request, i16),
        client: ClientInfo<'_>,
    ) -> (Result<StreamsHeartbeatReply, ConsumerError>, Effects) {
        let Request { group_id, member_id, member_epoch, .. } = request;
        let to =
            RequestTarget { kind: Kind::Streams, group_id, member_id, creates: *member_epoch == JOIN_EPOCH };
        self.change_typed((now_ms, token), validate(request).map(|()| to), |turn, typed, environment| {
            let TypedGroup::Streams(group) = typed else { return Err(Kind::Streams.mismatch(group_id)) };
            let (topics, settings) = (environment.topics(), environment.streams_settings(group_id));
            let mut heartbeat = Heartbeat { turn, group, request, topics: &*topics, settings };
            if *member_epoch < JOIN_EPOCH { heartbeat.leave() } else { heartbeat.beat(client, api_version) }
        })
    }
}

/// The longest subtopology id. Every comparison of tasks reads their ids, and Kafka Streams uses small
/// numbers as ids.
const MAX_SUBTOPOLOGY_ID_BYTES: usize = 255;

fn validate(request: &Request) -> Result<(), ConsumerError> {
    let (epoch, joins) = (request.member_epoch, request.member_epoch == JOIN_EPOCH);
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let [active, standby, warmup] = lists.map(|list| joins && !list.as_ref().is_some_and(Vec::is_empty));
    let subtopologies = || request.topology.iter().flat_map(|it| &it.subtopologies);
    let reported = lists.into_iter().flatten().flatten().map(|it| &it.subtopology_id);
    let mut ids = reported.chain(subtopologies().map(|it| &it.subtopology_id));
    let mut tags: Vec<_> = request.client_tags.iter().flatten().map(|it| &it.key).collect();
    tags.sort_unstable();
    check_rules(&[
        (
            subtopologies().any(|it| !it.source_topic_regex.is_empty()),
            "Regular expressions for source topics are not supported yet.",
        ),
        (is_blank(&request.member_id), "MemberId can't be empty."),
        (is_blank(&request.group_id), "GroupId can't be empty."),
        (request.instance_id.as_deref().is_some_and(is_blank), "InstanceId can't be empty."),
        (request.rack_id.as_deref().is_some_and(is_blank), "RackId can't be empty."),
        (
            joins && request.rebalance_timeout_ms == -1,
            "RebalanceTimeoutMs must be provided in first request.",
        ),
        (active, "ActiveTasks must be empty when (re-)joining."),
        (standby, "StandbyTasks must be empty when (re-)joining."),
        (warmup, "WarmupTasks must be empty when (re-)joining."),
        (joins && request.topology.is_none(), "Topology must be non-null when (re-)joining."),
        (epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none(), "InstanceId can't be null."),
        (epoch < STATIC_LEAVE_EPOCH, "MemberEpoch is invalid."),
        (
            lists.iter().any(|it| it.is_some() != lists[0].is_some()),
            "If one task-type is non-null, all must be non-null.",
        ),
        (!joins && request.topology.is_some(), "Topology can only be provided when (re-)joining."),
        (ids.any(|id| id.len() > MAX_SUBTOPOLOGY_ID_BYTES), "SubtopologyId is too long."),
        // Refuse duplicate client tags and a negative topology epoch, because Kafka's coordinator cannot load a partition
        // with such records.
        (tags.windows(2).any(|pair| pair[0] == pair[1]), "ClientTags must have distinct keys."),
        (request.topology.as_ref().is_some_and(|it| it.epoch < 0), "Topology epoch must be non-negative."),
    ])?;
    match subtopologies().flat_map(|it| &it.state_changelog_topics).find(|it| it.partitions != 0) {
        Some(topic) => {
            let message = format!("The changelog topic {} must not have a partition count.", topic.name);
            Err(ConsumerError::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, message))
        }
        None => Ok(()),
    }
}

impl Heartbeat<'_, '_> {
    /// The member id under which the group knows the heartbeat's sender. For a static member that rejoins, it is the id of
    /// the member that it replaces.
    fn identify(&self) -> Result<Arc<str>, ConsumerError> {
        let (id, joins) = (self.request.member_id.as_str(), self.request.member_epoch == JOIN_EPOCH);
        let Some(instance_id) = &self.request.instance_id else {
            return if joins { Ok(id.into()) } else { self.group.roster.member(id).map(|_| id.into()) };
        };
        match self.group.static_member(instance_id) {
            None if joins => Ok(id.into()),
            None => Err(ConsumerError::new(
                ErrorCode::UNKNOWN_MEMBER_ID,
                format!("Instance id {instance_id} is unknown."),
            )),
            Some((holder, it)) if **holder == *id || (joins && it.current.epoch == STATIC_LEAVE_EPOCH) => {
                Ok(Arc::clone(holder))
            }
            Some((holder, _)) => {
                let code =
                    if joins { ErrorCode::UNRELEASED_INSTANCE_ID } else { ErrorCode::FENCED_INSTANCE_ID };
                Err(ConsumerError::new(
                    code,
                    format!("The instance id {instance_id} belongs to member {holder}."),
                ))
            }
        }
    }

    fn note_shutdown(&mut self) {
        if self.request.shutdown_application {
            self.group.shutdown_by.get_or_insert_with(|| self.request.member_id.chars().take(256).collect());
        }
    }

    fn leave(&mut self) -> Result<StreamsHeartbeatReply, ConsumerError> {
        let (id, member_epoch) = (self.identify()?, self.request.member_epoch);
        self.note_shutdown();
        if member_epoch == STATIC_LEAVE_EPOCH {
            let current = self.group.roster.member(&id)?.current.inherited(member_epoch);
            self.group.roster.set_current(&id, current);
            self.group.reset_revocation_timer(&id, self.turn.now_ms);
        } else {
            self.turn.note_rebalance(
                &self.group.roster.id,
                self.group.roster.epoch,
                format!("member {id} left"),
            );
            self.group.remove_members([&*id], self.turn.wall_ms());
        }
        let response = Response { member_id: id.to_string(), member_epoch, ..Default::default() };
        Ok(StreamsHeartbeatReply { response, ..Default::default() })
    }

    fn beat(
        &mut self,
        client: ClientInfo<'_>,
        api_version: i16,
    ) -> Result<StreamsHeartbeatReply, ConsumerError> {
        let (request, group_id) = (self.request, Arc::clone(&self.group.roster.id));
        let (id, known_id, epoch) = (request.member_id.as_str(), self.identify()?, request.member_epoch);
        let before = self.group.roster.get(&known_id);
        let reported = reported_tasks(request);
        if let Some(current) =
            before.map(|it| &it.current).filter(|it| epoch != JOIN_EPOCH && epoch != it.epoch)
        {
            // A reported standby task is also accepted if it is now assigned as active, because the member may have missed
            // the response that promoted it.
            let is_within = |reported: &Tasks| {
                reported.0.keys().all(|task @ (_, id, partition)| {
                    current.assigned.has(task)
                        || current.assigned.has(&(Role::Active, Arc::clone(id), *partition))
                })
            };
            if epoch != current.previous_epoch || !reported.as_ref().is_some_and(is_within) {
                return Err(fenced(epoch, current.epoch));
            }
        }
        // A member that sends another epoch than its previous one has received the response with its last change.
        let may_have_missed_tasks = before.is_some_and(|it| it.current.previous_epoch == epoch);
        let topology = self.new_topology()?;
        self.check_tasks(reported.as_ref())?;
        let metadata = updated(before.map(|it| it.metadata.clone()).unwrap_or_default(), request, client);
        let is_unchanged =
            |known: &Metadata| *known == metadata && known.charge_bytes() >= metadata.charge_bytes();
        let mut _for_member = None;
        if epoch == JOIN_EPOCH || !before.is_some_and(|it| is_unchanged(&it.metadata)) {
            let bytes = self.turn.typed_member_bytes(
                &self.group.roster,
                (id, &metadata),
                before,
                &self.settings.membership,
            )?;
            _for_member = Some(
                self.turn
                    .scratch(&group_id, bytes + topology.as_ref().map_or(0, |it| 2 * it.charge_bytes))?,
            );
        }

        if self.group.roster.is_empty() {
            self.group.delayed_until_ms = self.turn.after(self.settings.initial_rebalance_delay_ms);
        }
        if let Some(topology) = topology {
            self.group.set_topology(topology);
        }
        let needs_assignment = self.update_member(&known_id, metadata);
        self.update_target(needs_assignment)?;
        self.note_shutdown();
        let has_changed = self.reconcile(reported.as_ref())?;
        // After an error the member sends all fields again, which shows whether it has missed its last assignment.
        let sends_tasks = has_changed
            || epoch == JOIN_EPOCH
            || (may_have_missed_tasks && reported.as_ref().is_some_and(|it| self.differs_from_assigned(it)));
        let sends_endpoints = request.endpoint_information_epoch != self.group.endpoint_epoch;
        Ok(StreamsHeartbeatReply { response: self.response(api_version)?, sends_tasks, sends_endpoints })
    }

    fn differs_from_assigned(&self, reported: &Tasks) -> bool {
        self.group
            .roster
            .get(&self.request.member_id)
            .is_some_and(|it| !it.current.assigned.0.keys().eq(reported.0.keys()))
    }

    /// Returns the topology in the heartbeat request if the group has no topology yet.
    fn new_topology(&self) -> Result<Option<Topology>, ConsumerError> {
        let Some(sent) = &self.request.topology else { return Ok(None) };
        // Copy the topology by encoding and decoding it, so that its accounted memory is the same as after a replay.
        let mut bytes = Vec::new();
        sent.encode(&mut bytes, 0).map_err(|_| GroupError::UnknownServerError)?;
        self.turn.check_record_size(8 + self.request.group_id.len() + bytes.len())?;
        let topology = Topology::decode(&mut Reader::new(&bytes, decode_budget(bytes.len())), 0);
        let topology = topology.map_err(|_| GroupError::UnknownServerError)?;
        match &self.group.topology {
            Some(known) if known.value.epoch > sent.epoch || *known == topology => Ok(None),
            Some(_) => {
                Err(ConsumerError::new(ErrorCode::INVALID_REQUEST, "Topology updates are not supported yet."))
            }
            None => match topology.check(self.topics) {
                Err(Problem::Invalid(error)) => Err(error),
                _ => Ok(Some(topology)),
            },
        }
    }

    /// Checks the tasks that a member reports: each must exist in the topology, unless the group has assigned it to that
    /// member.
    fn check_tasks(&self, reported: Option<&Tasks>) -> Result<(), ConsumerError> {
        let (Some(topology), Some(reported), true) = (&self.group.topology, reported, self.group.is_ready())
        else {
            return Ok(());
        };
        let current = self.group.roster.get(&self.request.member_id).map(|member| &member.current);
        let is_given = |task| current.is_some_and(|it| it.assigned.has(task) || it.revoking.has(task));
        for (_, id, partition) in reported.0.keys().filter(|task| !is_given(*task)) {
            if !topology
                .subtopology(id)
                .is_some_and(|it| (0..task_count(it, self.topics)).contains(partition))
            {
                let message = format!("The topology has no task {partition} in subtopology {id}.");
                return Err(ConsumerError::new(ErrorCode::INVALID_REQUEST, message));
            }
        }
        Ok(())
    }

    /// Updates the member's metadata, and returns whether the assignor's input has changed.
    fn update_member(&mut self, known_id: &str, metadata: Metadata) -> bool {
        let (id, roster) = (self.request.member_id.as_str(), &mut self.group.roster);
        let (before, now) = (roster.get(known_id).map(|it| &it.metadata.stored), &metadata.stored);
        let has_new_endpoint = before.and_then(|it| it.user_endpoint.as_ref()) != now.user_endpoint.as_ref();
        let mut needs_assignment = before.is_none_or(|it| {
            (&it.process_id, &it.rack_id, &it.client_tags, it.topology_epoch)
                != (&now.process_id, &now.rack_id, &now.client_tags, now.topology_epoch)
        });
        let predecessor = if known_id == id { None } else { roster.remove(known_id) };
        needs_assignment |= predecessor.is_some() && roster.remove(id).is_some();
        if predecessor.is_some() {
            self.turn.note_replacement(&roster.id, known_id, id);
            roster.topics_version = None;
        }
        let Metadata { stored, offsets } = metadata;
        roster.set_metadata(id, Metadata { stored, ..Default::default() });
        roster.edit(id, |member| member.metadata.offsets = offsets);
        if let Some(predecessor) = predecessor {
            roster.set_current(id, predecessor.current.inherited(JOIN_EPOCH));
            roster.set_target(id, predecessor.target);
        }
        roster.touch(id, self.turn.after(self.settings.membership.session_timeout_ms));
        if has_new_endpoint {
            self.group.endpoints_changed();
        }
        needs_assignment
    }

    /// Updates the streams group's target assignment. A step for which there is no memory is left to a later heartbeat.
    fn update_target(&mut self, mut needs_assignment: bool) -> Result<(), GroupError> {
        let (group, now_ms) = (&mut *self.group, self.turn.now_ms);
        if group.roster.topics_version != Some(self.topics.version())
            && let Ok(_for_counts) = self
                .turn
                .scratch(&group.roster.id, group.topology.as_ref().map_or(0, |it| 2 * it.charge_bytes))
        {
            needs_assignment |= group.refresh_topics(self.topics);
        }
        if group.refresh_settings(&self.settings) || needs_assignment {
            group.bump_epoch();
        }
        if group.roster.len() <= 1 && group.roster.epoch != group.roster.assignment_epoch {
            // The only member does not wait for the assignment interval.
            group.roster.next_assignment_ms = i64::MIN;
        }
        if now_ms >= group.delayed_until_ms
            && group.roster.is_assignment_due(now_ms)
            && let Ok(_for_assignor) =
                self.turn.scratch(&group.roster.id, group.assign_bytes(self.topics, &self.settings))
        {
            let targets = group.assign(self.topics, &self.settings);
            self.turn.set_typed_targets(&mut group.roster, targets, &self.settings.membership)?;
        }
        Ok(())
    }

    /// Moves the member's assignment towards its target assignment, and returns whether its assigned tasks have changed.
    fn reconcile(&mut self, reported: Option<&Tasks>) -> Result<bool, ConsumerError> {
        let id = self.request.member_id.as_str();
        let member = self.group.roster.member(id)?;
        let Some(next) = self.group.reconcile(member, reported) else { return Ok(false) };
        let has_changed = next.assigned != member.current.assigned;
        if has_changed && member.metadata.stored.user_endpoint.is_some() {
            self.group.endpoints_changed();
        }
        if self.group.roster.set_current(id, next) {
            self.group.reset_revocation_timer(id, self.turn.now_ms);
        }
        Ok(has_changed)
    }

    fn response(&self, api_version: i16) -> Result<Response, ConsumerError> {
        let (group, settings) = (&*self.group, &self.settings);
        let member = group.roster.member(&self.request.member_id)?;
        let mut statuses = Vec::new();
        let mut report = |status: Status, status_detail: String| {
            statuses.push(StreamsResponseStatus {
                status_code: status as i8,
                status_detail,
                ..Default::default()
            });
        };
        let own = member.metadata.stored.topology_epoch;
        if let Some(epoch) = group.topology.as_ref().map(|it| it.value.epoch).filter(|epoch| own < *epoch) {
            report(
                Status::StaleTopology,
                format!("The member has topology epoch {own}, and the group has {epoch}."),
            );
        }
        let is_delayed = group.roster.epoch != group.roster.assignment_epoch;
        if is_delayed {
            let cause = if self.turn.now_ms < group.delayed_until_ms {
                "initial rebalance delay"
            } else {
                "assignment interval"
            };
            report(Status::AssignmentDelayed, format!("Assignment delayed due to the configured {cause}."));
        }
        if let Some((status, detail)) = &group.problem {
            report(*status, detail.clone());
        }
        if let Some(id) = &group.shutdown_by {
            report(
                Status::ShutdownApplication,
                format!("Member {id} has requested the shutdown of the application."),
            );
        }
        if api_version >= FIRST_WITH_TAG_STATUS
            && let Some(key) = settings.rack_aware_tags.iter().find(|key| member.metadata.tag(key).is_none())
        {
            report(
                Status::MissingClientTags,
                format!("Rack-aware assignment needs the property client.tag.{key:.256}."),
            );
        }
        // Keep the configured heartbeat interval while source topics are missing, because a member gives up on them after
        // two intervals.
        let lacks_sources = matches!(group.problem, Some((Status::MissingSourceTopics, _)));
        let is_waiting = is_delayed && !lacks_sources && member.current.assigned.0.is_empty();
        Ok(Response {
            member_id: self.request.member_id.clone(),
            member_epoch: member.current.epoch,
            heartbeat_interval_ms: settings.membership.heartbeat_interval_ms.min(if is_waiting {
                WAITING_INTERVAL_MS
            } else {
                i32::MAX
            }),
            task_offset_interval_ms: settings.task_offset_interval_ms,
            acceptable_recovery_lag: settings.acceptable_recovery_lag,
            status: Some(statuses),
            endpoint_information_epoch: group.endpoint_epoch,
            ..Default::default()
        })
    }
}

fn reported_tasks(request: &Request) -> Option<Tasks> {
    let mut tasks = Tasks::default();
    for (role, list) in
        ROLES.into_iter().zip([&request.active_tasks, &request.standby_tasks, &request.warmup_tasks])
    {
        for ids in list.as_ref()? {
            tasks.add(role, &ids.subtopology_id, ids.partitions.iter().map(|partition| (*partition, 0)));
        }
    }
    Some(tasks)
}

/// The member's metadata after the request, in which null means unchanged.
fn updated(
    Metadata { stored, mut offsets }: Metadata,
    request: &Request,
    (client_id, client_host): ClientInfo<'_>,
) -> Metadata {
    for (kept, sent) in offsets.iter_mut().zip([&request.task_offsets, &request.task_end_offsets]) {
        if let Some(sent) = sent {
            *kept = sent
                .iter()
                .map(|it| StreamsTaskOffset { unknown_tags: UnknownTags::NONE, ..it.clone() })
                .collect();
        }
    }
    let joins = request.member_epoch == JOIN_EPOCH;
    let known = |text: Option<String>| text.filter(|text| !text.is_empty());
    let endpoint = request.user_endpoint.as_ref().map(|it| MemberEndpoint {
        host: it.host.clone(),
        port: it.port,
        ..Default::default()
    });
    let mut client_tags = request.client_tags.as_ref().map_or(stored.client_tags, |tags| {
        tags.iter()
            .map(|it| MemberKeyValue { key: it.key.clone(), value: it.value.clone(), ..Default::default() })
            .collect()
    });
    client_tags.sort_by(|a, b| a.key.cmp(&b.key));
    let stored = MetadataValue {
        instance_id: request.instance_id.clone().or(known(stored.instance_id)),
        rack_id: request.rack_id.clone().or(known(stored.rack_id)),
        client_id: client_id.to_owned(),
        client_host: client_host.to_owned(),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms)
            .filter(|ms| *ms != -1)
            .unwrap_or(stored.rebalance_timeout_ms),
        topology_epoch: request.topology.as_ref().map_or(stored.topology_epoch, |it| it.epoch),
        process_id: request.process_id.clone().unwrap_or(stored.process_id),
        user_endpoint: endpoint.or(stored.user_endpoint.filter(|_| !joins)),
        client_tags,
        ..Default::default()
    };
    Metadata { stored, offsets }
}
