//! Read-only queries of a shard: offsets, lists and descriptions of groups, and counts.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_protocol::wire::Uuid;

use crate::command::JoinedMember;
use crate::consumer_group::ConsumerGroupState;
use crate::error::GroupError;
use crate::group::{Group, GroupState};
use crate::offsets::CommittedOffset;
use crate::shard::Shard;
use crate::typed_group::TypedGroupView;

/// From this version on DescribeGroups returns GROUP_ID_NOT_FOUND for an unknown group (KIP-1043).
const DESCRIBE_NOT_FOUND_VERSION: i16 = 6;

/// A group in ListGroups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedGroup {
    /// The id of the listed group.
    pub group_id: Arc<str>,
    /// Protocol type; empty for a group that only holds offsets.
    pub protocol_type: Arc<str>,
    /// The group's state.
    pub state: GroupState,
    /// Type of the group: always `classic` here.
    pub group_type: &'static str,
}

/// A borrowed view of a group for DescribeGroups.
#[derive(Debug, Clone, Copy)]
pub struct GroupView<'a> {
    group_id: &'a str,
    group: Option<&'a Group>,
    api_version: i16,
    is_consumer_group: bool,
}

/// A member of a [`GroupView`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberView<'a> {
    pub member_id: &'a Arc<str>,
    pub group_instance_id: Option<&'a Arc<str>>,
    pub client_id: &'a Arc<str>,
    pub client_host: &'a Arc<str>,
    pub metadata: &'a [u8],
    pub assignment: &'a [u8],
}

impl<'a> GroupView<'a> {
    /// The error for an unknown group from v6 on; its text is the response's error message.
    pub fn error(&self) -> Option<GroupError> {
        let is_reported = self.group.is_none() && self.api_version >= DESCRIBE_NOT_FOUND_VERSION;
        is_reported.then(|| GroupError::GroupIdNotFound { group_id: self.group_id.to_owned() })
    }

    /// Whether the group is reported as not found because it is a consumer group (KIP-848).
    pub fn is_consumer_group(&self) -> bool {
        self.is_consumer_group
    }

    /// Group id.
    pub fn group_id(&self) -> &'a str {
        self.group_id
    }

    /// The group's state, which is Dead for an unknown group.
    pub fn state(&self) -> GroupState {
        self.group.map_or(GroupState::Dead, Group::state)
    }

    /// The group's protocol type, or an empty string if it has none.
    pub fn protocol_type(&self) -> &'a str {
        self.group.and_then(Group::protocol_type).map_or("", |name| name)
    }

    /// The name of the group's selected protocol. It is empty unless the group is stable.
    pub fn protocol(&self) -> &'a str {
        self.selected_protocol().unwrap_or_default()
    }

    /// The group's members.
    pub fn members(&self) -> impl Iterator<Item = MemberView<'a>> + use<'a> {
        let protocol = self.selected_protocol();
        self.group.into_iter().flat_map(Group::members).map(move |member| MemberView {
            member_id: &member.id,
            group_instance_id: member.instance_id.as_ref(),
            client_id: &member.client_id,
            client_host: &member.client_host,
            metadata: member.supported(protocol).map_or(&[], |found| &found.metadata),
            assignment: &member.assignment,
        })
    }

    /// The number of members.
    pub fn member_count(&self) -> usize {
        self.group.map_or(0, Group::member_count)
    }

    fn selected_protocol(&self) -> Option<&'a str> {
        let group = self.group.filter(|group| group.is_in(GroupState::Stable))?;
        group.protocol_name().map(|name| &**name)
    }
}

/// The committed offsets of one group. All of them are in the log.
#[derive(Debug, Clone, Copy)]
pub struct OffsetsView<'a> {
    group: Option<&'a Group>,
}

impl<'a> OffsetsView<'a> {
    /// The offset of a partition, if one is committed.
    pub fn get(&self, topic: &str, partition: i32) -> Option<&'a CommittedOffset> {
        self.group?.offsets.get(topic, partition)
    }

    /// All committed offsets of the group, ordered by topic and partition.
    pub fn iter(&self) -> impl Iterator<Item = (&'a Arc<str>, i32, &'a CommittedOffset)> {
        self.group.into_iter().flat_map(|group| group.offsets.iter())
    }

    /// All offsets by topic, ordered: a topic's name and its (partition, offset) pairs.
    pub fn by_topic(&self) -> impl ExactSizeIterator<Item = (&'a Arc<str>, &'a [(i32, CommittedOffset)])> {
        self.group
            .map_or(&[][..], |group| group.offsets.by_topic())
            .iter()
            .map(|topic| (&topic.name, &topic.partitions[..]))
    }

    /// Like [`OffsetsView::get`], without an offset that was committed for another topic of that name than `id`.
    pub fn get_current(&self, topic: &str, id: Uuid, partition: i32) -> Option<&'a CommittedOffset> {
        let (offset, stored) = self.group?.offsets.get_with_tag(topic, partition)?;
        (!stored.is_other_than(id)).then_some(offset)
    }

    /// The number of committed offsets.
    pub fn len(&self) -> usize {
        self.group.map_or(0, |group| group.offsets.count())
    }

    /// Whether the group has no committed offsets.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A shard's metrics: current gauges, and counters since the shard was created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Classic groups by state.
    pub groups: BTreeMap<GroupState, usize>,
    /// Members in all groups.
    pub members: usize,
    /// The number of committed offsets that are stored.
    pub offsets: usize,
    /// The number of JoinGroup and SyncGroup requests that wait for a response.
    pub parked: usize,
    /// The number of offsets committed so far.
    pub offset_commits: u64,
    /// The number of committed offsets that have expired since the shard was created.
    pub offset_expirations: u64,
    /// The number of committed offsets that were deleted so far, on request or together with their topic.
    pub offset_deletions: u64,
    /// Rebalances that ended in a stable group so far.
    pub completed_rebalances: u64,
}

/// The group type name that is reported for a classic group.
const GROUP_TYPE: &str = "classic";

/// The state and type filter of ListGroups. It is built once for all groups, and stays small however long the
/// request's lists are.
#[derive(Clone, Debug)]
pub struct GroupFilter {
    states: Vec<GroupState>,
    consumer_states: Vec<ConsumerGroupState>,
    /// The pairs of group type and state for which share and streams groups match the ListGroups filter.
    typed: Vec<(&'static str, &'static str)>,
}

impl GroupFilter {
    /// Builds the filter from state and type names, ignoring case. An empty list matches everything.
    #[must_use]
    pub fn new(names: &[String], types: &[String]) -> Self {
        let passes = |filter: &[String], name: &str| {
            filter.is_empty() || filter.iter().any(|wanted| wanted.trim().eq_ignore_ascii_case(name))
        };
        let has_type = passes(types, GROUP_TYPE);
        let states = GroupState::ALL.into_iter().filter(|state| has_type && passes(names, state.as_str()));
        let has_consumers = passes(types, "consumer");
        let consumer_states =
            ConsumerGroupState::ALL.iter().copied().filter(|it| has_consumers && passes(names, it.as_str()));
        let typed = TypedGroupView::TYPES_AND_STATES.iter().copied();
        let typed = typed.filter(|(name, state)| passes(types, name) && passes(names, state)).collect();
        GroupFilter { states: states.collect(), consumer_states: consumer_states.collect(), typed }
    }

    /// Whether a share or streams group passes this ListGroups filter.
    pub fn passes_typed_group(&self, group: TypedGroupView<'_>) -> bool {
        self.typed.contains(&(group.group_type(), group.state()))
    }

    /// Whether this ListGroups filter includes consumer groups in the given state.
    pub fn passes_consumer_group(&self, state: ConsumerGroupState) -> bool {
        self.consumer_states.contains(&state)
    }
}

impl Shard {
    /// Returns a group's committed offsets for OffsetFetch. The result is empty for an unknown group.
    pub fn offsets(&self, group_id: &str) -> Result<OffsetsView<'_>, GroupError> {
        self.check_offsets_readable(group_id)?;
        Ok(OffsetsView { group: self.groups.get(group_id).map(|group| &**group) })
    }

    /// Visits the classic groups whose state and type match `filter`, one by one.
    pub fn visit_groups(
        &self,
        filter: &GroupFilter,
        mut visit: impl FnMut(ListedGroup),
    ) -> Result<(), GroupError> {
        self.check_readable()?;
        let groups = self.groups.values().filter(|group| {
            group.consumer.is_none() && group.typed.is_none() && filter.states.contains(&group.state())
        });
        groups.for_each(|group| {
            visit(ListedGroup {
                group_id: Arc::clone(&group.id),
                protocol_type: or_empty(group.protocol_type()),
                state: group.state(),
                group_type: GROUP_TYPE,
            });
        });
        Ok(())
    }

    /// The ids of the groups of any type that have no members, in no order.
    pub fn empty_groups(&self) -> impl Iterator<Item = &Arc<str>> {
        self.groups.values().filter(|group| group.settled.members == 0).map(|group| &group.id)
    }

    /// The member list that this generation's leader received; `None` if the group has moved on.
    pub fn members_of_generation(&self, group_id: &str, generation_id: i32) -> Option<Vec<JoinedMember>> {
        let group = self.groups.get(group_id).filter(|group| group.generation == generation_id)?;
        if !matches!(group.state(), GroupState::CompletingRebalance | GroupState::Stable) {
            return None;
        }
        let protocol = group.protocol_name().map(|name| &**name);
        Some(group.members().map(|member| member.as_joined(protocol)).collect())
    }

    /// The member's assignment in this generation; `None` unless the group is still stable in that
    /// generation.
    pub fn assignment_of(&self, group_id: &str, generation_id: i32, member_id: &str) -> Option<Arc<[u8]>> {
        let group = self.groups.get(group_id).filter(|group| group.generation == generation_id)?;
        if !group.is_in(GroupState::Stable) {
            return None;
        }
        group.member(member_id).map(|member| Arc::clone(&member.assignment))
    }

    /// Borrows a group for DescribeGroups of `api_version`, without copying it.
    pub fn view_group<'a>(
        &'a self,
        group_id: &'a str,
        api_version: i16,
    ) -> Result<GroupView<'a>, GroupError> {
        self.check_readable()?;
        let group = self.groups.get(group_id).map(|group| &**group);
        let is_consumer_group = group.is_some_and(|group| group.consumer.is_some() || group.typed.is_some());
        Ok(GroupView {
            group_id,
            group: group.filter(|_| !is_consumer_group),
            api_version,
            is_consumer_group,
        })
    }

    /// Collects the shard's metrics, in time linear in the number of groups.
    pub fn stats(&self) -> ShardStats {
        let mut groups = BTreeMap::new();
        let (mut members, mut offsets) = (0, 0);
        for group in self.groups.values() {
            if group.consumer.is_none() && group.typed.is_none() {
                *groups.entry(group.state()).or_default() += 1;
            }
            members += group.member_count() + group.consumer_count();
            offsets += group.offsets.count();
        }
        ShardStats {
            groups,
            members,
            offsets,
            parked: self.parked.len(),
            offset_commits: self.counters.offset_commits,
            offset_expirations: self.counters.offset_expirations,
            offset_deletions: self.counters.offset_deletions,
            completed_rebalances: self.counters.completed_rebalances,
        }
    }
}

fn or_empty(name: Option<&Arc<str>>) -> Arc<str> {
    name.cloned().unwrap_or_else(|| Arc::from(""))
}
