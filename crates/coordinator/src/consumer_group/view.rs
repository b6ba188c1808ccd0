//! Read access to a consumer group: its state, its members, and whether an epoch is valid.

use weir_protocol::messages::ErrorCode;

use super::member::Member;
use super::{Assignment, Assignor, ConsumerError, ConsumerGroup, TopicCatalog};
use crate::error::GroupError;

/// State of a consumer group, with Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ConsumerGroupState {
    /// The group has no members, but may have committed offsets.
    Empty,
    /// The group's target assignment is outdated and has yet to be recomputed.
    Assigning,
    /// Some members do not have their target assignment yet.
    Reconciling,
    /// Every member has its target assignment.
    Stable,
}

impl ConsumerGroupState {
    /// All states of a consumer group.
    pub const ALL: &[Self] = &[Self::Empty, Self::Assigning, Self::Reconciling, Self::Stable];

    /// The state's name in ListGroups and ConsumerGroupDescribe responses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }
}

impl ConsumerGroup {
    /// Computes the group's state, in time linear in the number of members.
    pub(crate) fn state(&self) -> ConsumerGroupState {
        if self.roster.is_empty() {
            ConsumerGroupState::Empty
        } else if self.roster.epoch != self.roster.assignment_epoch {
            ConsumerGroupState::Assigning
        } else if self.members().all(|member| member.current.is_reconciled_to(self.roster.assignment_epoch)) {
            ConsumerGroupState::Stable
        } else {
            ConsumerGroupState::Reconciling
        }
    }

    /// Returns the server-side assignor that the most members ask for. A tie goes to the one that comes first in
    /// `assignors`.
    pub(crate) fn assignor(&self, assignors: &[Assignor]) -> Assignor {
        let votes = |assignor: &Assignor| {
            self.members()
                .filter(|member| member.metadata.assignor.as_deref() == Some(assignor.name()))
                .count()
        };
        assignors.iter().copied().rev().max_by_key(votes).unwrap_or(Assignor::Uniform)
    }

    /// Whether a member may commit offsets of `partitions` with `epoch`. An older epoch is accepted for partitions that the
    /// member has owned ever since (KIP-1251), whichever its protocol.
    ///
    /// # Errors
    /// A wrong epoch is [`GroupError::IllegalGeneration`] for members of both protocols.
    pub(crate) fn validate_commit<'a>(
        &self,
        member_id: &str,
        epoch: i32,
        mut partitions: impl Iterator<Item = (&'a str, i32)>,
        topics: &dyn TopicCatalog,
    ) -> Result<(), GroupError> {
        if epoch < 0 && self.roster.is_empty() {
            return Ok(());
        }
        let member = self.member(member_id).ok_or(GroupError::UnknownMemberId)?;
        let current = &member.current;
        let is_owned_since = |(topic, index): (&str, i32)| {
            let Some((topic_id, _)) = topics.by_name(topic) else { return false };
            let partition = (topic_id, index);
            let since =
                current.assigned.epoch_of(&partition).or_else(|| current.revoking.epoch_of(&partition));
            since.is_some_and(|since| since <= epoch)
        };
        if epoch == current.epoch || (epoch < current.epoch && partitions.all(is_owned_since)) {
            return Ok(());
        }
        Err(GroupError::IllegalGeneration { given: epoch, current: current.epoch })
    }
}

/// A borrowed view of a consumer group in its shard.
#[derive(Debug, Clone, Copy)]
pub struct ConsumerGroupView<'a> {
    pub(crate) group: &'a ConsumerGroup,
}

impl<'a> ConsumerGroupView<'a> {
    /// Group id.
    pub fn group_id(&self) -> &'a str {
        &self.group.roster.id
    }

    /// Computes the group's state, in time linear in the number of members.
    pub fn state(&self) -> ConsumerGroupState {
        self.group.state()
    }

    /// The group's epoch.
    pub fn group_epoch(&self) -> i32 {
        self.group.roster.epoch
    }

    /// The epoch of the target assignment.
    pub fn assignment_epoch(&self) -> i32 {
        self.group.roster.assignment_epoch
    }

    /// The server-side assignor that the group uses, chosen from the configured `assignors`.
    pub fn assignor(&self, assignors: &[Assignor]) -> Assignor {
        self.group.assignor(assignors)
    }

    /// The group's members, ordered by id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = ConsumerMemberView<'a>> + use<'a> {
        self.group.members().map(ConsumerMemberView::of)
    }

    /// The member with this id, if the group has one.
    pub fn member(&self, member_id: &str) -> Option<ConsumerMemberView<'a>> {
        self.group.member(member_id).map(ConsumerMemberView::of)
    }

    /// Whether OffsetFetch may be served. Clients that are no members send no id and a negative epoch.
    ///
    /// # Errors
    /// An unknown member, or an epoch that is not the member's.
    pub fn validate_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ConsumerError> {
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }
        let member = member_id.and_then(|id| self.group.member(id)).ok_or(GroupError::UnknownMemberId)?;
        let current = member.current.epoch;
        if epoch == current {
            Ok(())
        } else if member.is_classic() {
            Err(GroupError::IllegalGeneration { given: epoch, current }.into())
        } else {
            let message = format!("member epoch {epoch} is not the current epoch {current}");
            Err(ConsumerError::new(ErrorCode::STALE_MEMBER_EPOCH, message))
        }
    }
}

/// A member of a [`ConsumerGroupView`].
#[derive(Debug, Clone, Copy)]
pub struct ConsumerMemberView<'a> {
    /// The id of the consumer group member.
    pub member_id: &'a str,
    /// `group.instance.id`.
    pub instance_id: Option<&'a str>,
    /// The member's `client.rack`, if it has one.
    pub rack_id: Option<&'a str>,
    /// The member's epoch; -2 for a static member that has left.
    pub member_epoch: i32,
    /// The member's `client.id`.
    pub client_id: &'a str,
    /// The address from which the member's client connects.
    pub client_host: &'a str,
    /// The member's subscribed regular expression.
    pub regex: Option<&'a str>,
    /// The partitions that the member may consume.
    pub assignment: &'a Assignment,
    /// The partitions that the member was asked to revoke and still owns.
    pub revoking: &'a Assignment,
    /// The member's target assignment, which it will own once the group is stable.
    pub target: &'a Assignment,
    /// Whether the member uses the classic protocol.
    pub is_classic: bool,
    member: &'a Member,
}

impl<'a> ConsumerMemberView<'a> {
    fn of(member: &'a Member) -> Self {
        let metadata = &member.metadata;
        ConsumerMemberView {
            member_id: &member.id,
            instance_id: metadata.instance_id.as_deref(),
            rack_id: metadata.rack_id.as_deref(),
            member_epoch: member.current.epoch,
            client_id: &metadata.client_id,
            client_host: &metadata.client_host,
            regex: metadata.regex.as_deref(),
            assignment: &member.current.assigned.partitions,
            revoking: &member.current.revoking.partitions,
            target: &member.target,
            is_classic: member.is_classic(),
            member,
        }
    }

    /// The topics that the member subscribes to by name, sorted.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = &'a str> + use<'a> {
        self.member.metadata.topics.iter()
    }
}
