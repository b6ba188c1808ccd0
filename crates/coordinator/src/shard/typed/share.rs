//! The requests of share groups: heartbeats, and the two phases of initializing and deleting share state.
//!
//! Each method returns its result at once, but the result is valid only once `token` gets
//! `Reply::Heartbeat(Ok(()))`.

use std::collections::BTreeSet;
use std::sync::Arc;

use weir_protocol::messages::ShareGroupHeartbeatRequest;
use weir_protocol::wire::Uuid;

use super::{RequestTarget, WAITING_INTERVAL_MS, check_rules, fenced, is_blank};
use crate::command::{CoordinatorRecord, Effects, Token};
use crate::consumer_group::heartbeat::{JOIN_EPOCH, LEAVE_EPOCH};
use crate::consumer_group::member::TopicNames;
use crate::consumer_group::{Assignment, ConsumerError, ConsumerHeartbeatReply, TopicCatalog};
use crate::error::GroupError;
use crate::shard::Shard;
use crate::shard::turn::Turn;
use crate::typed_group::share::{Current, Metadata, ShareGroup, StatePartitions};
use crate::typed_group::{ClientInfo, Kind, ShareSettings, StateChange, TypedGroup, TypedGroupView};

/// The maximum number of partitions whose initialization one heartbeat starts.
const MAX_INITIALIZING: usize = 1_000;

type Outcome<R> = (Result<R, ConsumerError>, Effects);
/// A group's next set of partitions with share state, and its record. It is `None` if the set stays the same.
type EditedPartitions = Option<(StatePartitions, CoordinatorRecord)>;

/// The context in which one request reads and changes its share group.
struct ShareTurn<'a, 'b> {
    turn: &'a mut Turn<'b>,
    group: &'a mut ShareGroup,
    topics: &'a dyn TopicCatalog,
    settings: ShareSettings,
}

fn admin_target(group_id: &str, creates: bool) -> Result<RequestTarget<'_>, ConsumerError> {
    Ok(RequestTarget { kind: Kind::Share, group_id, member_id: "", creates })
}

impl Shard {
    /// Looks up a share group.
    ///
    /// # Errors
    /// The shard is not serving, or GROUP_ID_NOT_FOUND, also for a group of another type.
    pub fn share_group(&self, group_id: &str) -> Result<TypedGroupView<'_>, ConsumerError> {
        self.typed_group(Kind::Share, group_id)
    }

    /// ShareGroupHeartbeat. The broker initializes the returned partitions and calls [`Shard::share_state_initialized`].
    pub fn share_heartbeat(
        &mut self,
        now_ms: i64,
        token: Token,
        request: &ShareGroupHeartbeatRequest,
        client: ClientInfo<'_>,
    ) -> Outcome<(ConsumerHeartbeatReply, Option<StateChange>)> {
        let ShareGroupHeartbeatRequest { group_id, member_id, member_epoch, .. } = request;
        let creates = *member_epoch == JOIN_EPOCH;
        let valid = check_rules(&[
            (is_blank(member_id), "MemberId can't be empty."),
            (is_blank(group_id), "GroupId can't be empty."),
            (request.rack_id.as_deref().is_some_and(is_blank), "RackId can't be empty."),
            (
                creates && request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty),
                "SubscribedTopicNames must be set in first request.",
            ),
            (*member_epoch < LEAVE_EPOCH, "MemberEpoch is invalid."),
        ]);
        let to = valid.map(|()| RequestTarget { kind: Kind::Share, group_id, member_id, creates });
        self.change_share((now_ms, token), to, |mut share| share.heartbeat(request, client))
    }

    /// Whether the broker is still initializing or deleting the share state of this group, which has no members.
    pub fn is_share_state_busy(&self, now_ms: i64, group_id: &str) -> bool {
        let typed = self.groups.get(group_id).and_then(|group| group.typed.as_deref());
        matches!(typed, Some(TypedGroup::Share(it)) if it.roster.is_empty() && now_ms < it.busy_until_ms)
    }

    /// Begins AlterShareGroupOffsets, creating the share group if necessary. The broker completes it in the same way as an
    /// initialization of share state.
    pub fn reset_share_state(
        &mut self,
        now_ms: i64,
        token: Token,
        group_id: &str,
        partitions: Assignment,
    ) -> Outcome<StateChange> {
        self.change_share((now_ms, token), admin_target(group_id, true), |mut share| {
            share.check_idle()?;
            Ok(share.begin_initialization(partitions, true, |_, _| {})?)
        })
    }

    /// Tells a share group that the initialization of its partitions' share state has ended. `done` holds the partitions
    /// that were initialized successfully.
    pub fn share_state_initialized(
        &mut self,
        now_ms: i64,
        token: Token,
        group_id: &str,
        done: &Assignment,
    ) -> Outcome<()> {
        self.change_share((now_ms, token), admin_target(group_id, false), |mut share| {
            share.group.busy_until_ms = i64::MIN;
            if !done.is_empty() {
                share.group.roster.next_assignment_ms = i64::MIN;
            }
            Ok(share.edit_partitions(|it| {
                let (finished, rest): (Vec<_>, Vec<_>) =
                    it.initializing.iter().partition(|partition| done.has(partition));
                it.initialized = it.initialized.iter().copied().chain(finished).collect();
                it.initializing = rest.into();
            })?)
        })
    }

    /// Begins to delete a share group's state for the selected topics. The broker then deletes the state of the returned
    /// partitions in the share coordinator, and calls [`Shard::share_state_deleted`].
    pub fn delete_share_state(
        &mut self,
        now_ms: i64,
        token: Token,
        group_id: &str,
        is_selected: impl Fn(Uuid) -> bool,
    ) -> Outcome<StateChange> {
        self.change_share((now_ms, token), admin_target(group_id, false), |mut share| {
            share.check_idle()?;
            let ids: BTreeSet<Uuid> =
                share.group.partitions.topic_ids().filter(|id| is_selected(*id)).collect();
            share.edit_partitions(|it| {
                it.retain_topics(|id| !ids.contains(&id));
                it.deleting.extend(&ids);
            })?;
            let known = ids.iter().filter_map(|id| share.topics.by_name(share.topics.name_of(*id)?));
            let partitions = known.flat_map(|(id, count)| (0..count).map(move |index| (id, index))).collect();
            Ok(share.begin(partitions))
        })
    }

    /// Ends a deletion of share state. `is_deleted` selects the topics for which it succeeded.
    pub fn share_state_deleted(
        &mut self,
        now_ms: i64,
        token: Token,
        group_id: &str,
        is_deleted: impl Fn(Uuid) -> bool,
    ) -> Outcome<()> {
        self.change_share((now_ms, token), admin_target(group_id, false), |mut share| {
            share.group.busy_until_ms = i64::MIN;
            Ok(share.edit_partitions(|it| it.deleting.retain(|id| !is_deleted(*id)))?)
        })
    }

    fn change_share<R>(
        &mut self,
        request: (i64, Token),
        to: Result<RequestTarget<'_>, ConsumerError>,
        change: impl FnOnce(ShareTurn<'_, '_>) -> Result<R, ConsumerError>,
    ) -> Outcome<R> {
        self.change_typed(request, to, |turn, typed, environment| {
            let TypedGroup::Share(group) = typed else { return Err(Kind::Share.mismatch(typed.id())) };
            let settings = environment.share_settings(&group.roster.id);
            change(ShareTurn { turn, group, topics: &*environment.topics(), settings })
        })
    }
}

impl ShareTurn<'_, '_> {
    fn heartbeat(
        &mut self,
        request: &ShareGroupHeartbeatRequest,
        (client_id, client_host): ClientInfo<'_>,
    ) -> Result<(ConsumerHeartbeatReply, Option<StateChange>), ConsumerError> {
        let (id, epoch, membership) =
            (request.member_id.as_str(), request.member_epoch, self.settings.membership);
        let (group_id, roster) = (Arc::clone(&self.group.roster.id), &mut self.group.roster);
        let mut reply = ConsumerHeartbeatReply {
            member_id: id.to_owned(),
            member_epoch: epoch,
            heartbeat_interval_ms: 0,
            assignment: None,
        };
        let before = if epoch == JOIN_EPOCH { roster.get(id) } else { Some(roster.member(id)?) };
        if epoch == LEAVE_EPOCH {
            self.turn.note_rebalance(&group_id, roster.epoch, format!("member {id} left"));
            self.group.remove_members([id], self.turn.wall_ms());
            return Ok((reply, None));
        } else if let Some(current) = before.map(|it| &it.current)
            && ![JOIN_EPOCH, current.epoch, current.previous_epoch].contains(&epoch)
        {
            return Err(fenced(epoch, current.epoch));
        }

        let known = before.map(|member| &member.metadata);
        let topics = request.subscribed_topic_names.clone().map(TopicNames::new);
        let metadata = Metadata {
            rack_id: request.rack_id.clone().or_else(|| known?.rack_id.clone()),
            client_id: client_id.to_owned(),
            client_host: client_host.to_owned(),
            topics: topics.or_else(|| Some(known?.topics.clone())).unwrap_or_default(),
        };
        let is_resubscribed = known.is_none_or(|it| it.topics != metadata.topics);
        let mut _for_member = None;
        if known != Some(&metadata) {
            let bytes = self.turn.typed_member_bytes(roster, (id, &metadata), before, &membership)?;
            _for_member = Some(self.turn.scratch(&group_id, bytes)?);
            roster.set_metadata(id, metadata);
            roster.touch(id, self.turn.after(membership.session_timeout_ms));
            roster.topics_version = None;
        }
        let topics_changed = self.group.refresh(self.topics);
        if is_resubscribed {
            self.group.bump_epoch();
        } else if topics_changed {
            self.follow_topics();
        }
        if self.group.roster.is_assignment_due(self.turn.now_ms)
            && let Ok(_for_assignor) = self.turn.scratch(&group_id, self.group.assign_bytes())
        {
            let targets = self.group.assign(self.topics);
            self.turn.set_typed_targets(&mut self.group.roster, targets, &membership)?;
        }
        let has_changed = self.reconcile(id, is_resubscribed || topics_changed)?;
        let change = self.initialize_subscribed()?;

        let roster = &self.group.roster;
        let current = &roster.member(id)?.current;
        let is_waiting = current.assigned.is_empty()
            && (self.group.lacks_state || roster.epoch != roster.assignment_epoch);
        reply.member_epoch = current.epoch;
        reply.heartbeat_interval_ms =
            membership.heartbeat_interval_ms.min(if is_waiting { WAITING_INTERVAL_MS } else { i32::MAX });
        reply.assignment =
            (has_changed || request.subscribed_topic_names.is_some()).then(|| current.assigned.clone());
        Ok((reply, change))
    }

    /// Schedules an assignment after a change of the subscribed partitions, unless one is pending.
    fn follow_topics(&mut self) {
        if self.group.roster.epoch != self.group.roster.assignment_epoch {
            return self.group.store_epoch();
        }
        self.group.bump_epoch();
        if self.group.lacks_state {
            // An assignment would omit the new partitions now, so it waits for their state for up to one interval.
            self.group.roster.next_assignment_ms =
                self.turn.after(self.settings.membership.assignment_interval_ms);
        }
    }

    /// Gives a share group member its target assignment, and returns whether its partitions have changed. With
    /// `checks_topics`, the member loses deleted and unsubscribed topics even before there is a new target.
    fn reconcile(&mut self, id: &str, checks_topics: bool) -> Result<bool, ConsumerError> {
        let roster = &mut self.group.roster;
        let (member, epoch) = (roster.member(id)?, roster.assignment_epoch);
        if member.current.epoch == epoch && !checks_topics {
            return Ok(false);
        }
        let is_subscribed =
            |id| self.topics.name_of(id).is_some_and(|name| member.metadata.topics.contains(name));
        let assigned: Assignment =
            member.target.iter().copied().filter(|(id, _)| is_subscribed(*id)).collect();
        let has_changed = assigned != member.current.assigned;
        roster.set_current(id, Current { epoch, previous_epoch: member.current.epoch, assigned });
        Ok(has_changed)
    }

    fn initialize_subscribed(&mut self) -> Result<Option<StateChange>, GroupError> {
        if !self.group.lacks_state || self.turn.now_ms < self.group.busy_until_ms {
            return Ok(None);
        }
        let known = &self.group.partitions;
        let missing = self.group.subscribed_partitions(self.topics).filter(|it| !known.initialized.has(it));
        let missing: Assignment = missing.take(MAX_INITIALIZING).collect();
        // Fence an earlier attempt to initialize share state, which could otherwise reset a partition that is in use by then.
        let (fences, topics) = (missing.iter().any(|it| known.initializing.has(it)), self.topics);
        match self.begin_initialization(missing, fences, |it, missing| it.count_new_topics(missing, topics)) {
            Err(error) => self.group.roster.postpone_or_refuse(error).map(|()| None),
            Ok(change) => Ok(Some(StateChange {
                added: self.group.partitions.added_among(&change.partitions),
                ..change
            })),
        }
    }

    fn check_idle(&self) -> Result<(), GroupError> {
        if !self.group.roster.is_empty() {
            Err(GroupError::NonEmptyGroup)
        } else if self.turn.now_ms < self.group.busy_until_ms {
            Err(GroupError::CoordinatorLoadInProgress)
        } else {
            Ok(())
        }
    }

    /// Records that the share state of `partitions` is being initialized. Changes made by the callback `prepare` are written
    /// in the same record. If it `fences`, the group gets a new epoch first.
    fn begin_initialization(
        &mut self,
        partitions: Assignment,
        fences: bool,
        prepare: impl FnOnce(&mut StatePartitions, &Assignment),
    ) -> Result<StateChange, GroupError> {
        let edited = self.admit_partitions(|it| {
            prepare(it, &partitions);
            it.initializing = it.initializing.iter().chain(partitions.iter()).copied().collect();
            for (id, _) in partitions.by_topic() {
                it.deleting.remove(&id);
            }
        })?;
        if fences {
            self.group.bump_epoch();
        }
        self.store_partitions(edited);
        Ok(self.begin(partitions))
    }

    fn begin(&mut self, partitions: Assignment) -> StateChange {
        self.group.busy_until_ms = self.turn.after(self.settings.initialize_retry_ms);
        StateChange { state_epoch: self.group.roster.epoch, partitions, added: Assignment::default() }
    }

    fn edit_partitions(&mut self, edit: impl FnOnce(&mut StatePartitions)) -> Result<(), GroupError> {
        self.admit_partitions(edit).map(|edited| self.store_partitions(edited))
    }

    fn store_partitions(&mut self, edited: EditedPartitions) {
        if let Some((partitions, record)) = edited {
            self.group.set_partitions(partitions, record);
        }
    }

    /// Edits a copy of the group's set of partitions with share state. Also forgets deleted topics, whose state the
    /// share coordinator removes by itself. Only growth can be refused.
    fn admit_partitions(
        &mut self,
        edit: impl FnOnce(&mut StatePartitions),
    ) -> Result<EditedPartitions, GroupError> {
        let (id, before) = (&self.group.roster.id, &self.group.partitions);
        let mut partitions = before.clone();
        edit(&mut partitions);
        partitions.retain_topics(|id| self.topics.name_of(id).is_some());
        if partitions == *before {
            return Ok(None);
        } else if partitions.initializing.len() > before.initializing.len() {
            self.turn.admit_bytes(id, partitions.record_charge_bytes())?;
        }
        let record = partitions.record(id, self.topics);
        self.turn.check_record_size(record.size_bytes())?;
        Ok(Some((partitions, record)))
    }
}
