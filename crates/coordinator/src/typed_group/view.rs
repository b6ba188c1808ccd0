//! A share or streams group as the broker reads it.

use weir_protocol::messages::{
    CreatableTopic, DescribedStreamsGroup, ErrorCode, ShareDescribedGroup, StreamsGroupHeartbeatResponse,
};

use super::{Kind, StreamsHeartbeatReply, TypedGroup};
use crate::consumer_group::{Assignment, ConsumerError, TopicCatalog};
use crate::error::GroupError;

/// A share or streams group, borrowed from its shard.
#[derive(Debug, Clone, Copy)]
pub struct TypedGroupView<'a>(pub(crate) &'a TypedGroup);

impl Kind {
    /// The GROUP_ID_NOT_FOUND error for a request that expects this group type but names a group of another type.
    pub(crate) fn mismatch(self, group_id: &str) -> ConsumerError {
        ConsumerError::not_found(format!("Group {group_id} is not a {} group.", self.name()))
    }
}

impl<'a> TypedGroupView<'a> {
    /// All possible combinations of [`Self::group_type`] and [`Self::state`].
    pub(crate) const TYPES_AND_STATES: &'static [(&'static str, &'static str)] = &[
        ("share", "Empty"),
        ("share", "Stable"),
        ("streams", "Empty"),
        ("streams", "NotReady"),
        ("streams", "Assigning"),
        ("streams", "Reconciling"),
        ("streams", "Stable"),
    ];

    /// The group's id.
    pub fn group_id(&self) -> &'a str {
        self.0.id()
    }

    /// The group type, `share` or `streams`, which is also the protocol type.
    pub fn group_type(&self) -> &'static str {
        self.0.kind().name()
    }

    /// Kafka's name for the group's state.
    pub fn state(&self) -> &'static str {
        match self.0 {
            TypedGroup::Share(group) => group.state(),
            TypedGroup::Streams(group) => group.state(),
        }
    }

    /// The number of members.
    pub fn member_count(&self) -> usize {
        self.0.member_count()
    }

    /// An upper bound of the memory in bytes needed to build this group's description, a heartbeat response, or its list of
    /// missing internal topics.
    pub fn response_bytes(&self) -> usize {
        match self.0 {
            TypedGroup::Share(group) => group.description_bytes(),
            TypedGroup::Streams(group) => group.response_bytes(),
        }
    }

    /// Whether OffsetFetch may read the group's offsets.
    ///
    /// # Errors
    /// The member of a streams group or its epoch is not current.
    pub fn validate_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ConsumerError> {
        let Some(group) = self.0.as_streams().filter(|_| member_id.is_some() || epoch >= 0) else {
            return Ok(());
        };
        let current =
            member_id.and_then(|id| group.roster.get(id)).ok_or(GroupError::UnknownMemberId)?.current.epoch;
        if epoch == current {
            return Ok(());
        }
        let message = format!("member epoch {epoch} is not the current epoch {current}");
        Err(ConsumerError::new(ErrorCode::STALE_MEMBER_EPOCH, message))
    }

    /// The partitions of a share group that have state in the share coordinator.
    pub fn initialized_partitions(&self) -> Assignment {
        self.0.as_share().map(|group| group.partitions.initialized.clone()).unwrap_or_default()
    }

    /// The group's entry in a ShareGroupDescribe response; the default for a streams group.
    pub fn describe_share(&self, topics: &dyn TopicCatalog) -> ShareDescribedGroup {
        self.0.as_share().map(|group| group.describe(topics)).unwrap_or_default()
    }

    /// The group's entry in a StreamsGroupDescribe response; the default for a share group.
    pub fn describe_streams(&self, topics: &dyn TopicCatalog) -> DescribedStreamsGroup {
        self.0.as_streams().map(|group| group.describe(topics)).unwrap_or_default()
    }

    /// Adds the member's tasks and the group's endpoints to a StreamsGroupHeartbeat response. Returns `None` if the member
    /// has changed since `reply` was created.
    pub fn complete(
        &self,
        reply: StreamsHeartbeatReply,
        topics: &dyn TopicCatalog,
    ) -> Option<StreamsGroupHeartbeatResponse> {
        self.0.as_streams()?.complete(reply, topics)
    }

    /// The internal topics that a streams group waits for.
    pub fn missing_topics(&self, topics: &dyn TopicCatalog) -> Vec<CreatableTopic> {
        self.0.as_streams().map(|group| group.missing_topics(topics)).unwrap_or_default()
    }
}
