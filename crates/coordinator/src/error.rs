//! The coordinator's error types: for refused client requests, for failed log appends, and for replay.

use thiserror::Error;

/// Why a group request, or one member or partition of it, was refused.
///
/// Each variant bears the name of the Kafka error that the broker returns, so that the mapping is one to one.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GroupError {
    /// The shard is still replaying its partition. Retriable.
    #[error("the coordinator is still loading this group")]
    CoordinatorLoadInProgress,
    /// This broker no longer (or not yet) leads the group's partition. Retriable.
    #[error("this broker is not the coordinator of the group")]
    NotCoordinator,
    /// The coordinator has reached a limit, or an append to its log has failed temporarily. Retriable.
    #[error("the coordinator is not available: {reason}")]
    CoordinatorNotAvailable {
        /// The limit or condition that makes the coordinator unavailable.
        reason: Unavailable,
    },
    /// The group id is empty where Kafka demands one.
    #[error("the group id must not be empty")]
    InvalidGroupId,
    /// The session timeout lies outside `group.min.session.timeout.ms` to `group.max.session.timeout.ms`.
    #[error("session timeout {timeout_ms} ms is not between {min_ms} and {max_ms} ms")]
    InvalidSessionTimeout {
        /// The session timeout that the member requested.
        timeout_ms: i32,
        /// `group.min.session.timeout.ms`.
        min_ms: i32,
        /// The longest allowed session timeout (`group.max.session.timeout.ms`).
        max_ms: i32,
    },
    /// The member id is not one of the group's.
    #[error("the member is not known in this group")]
    UnknownMemberId,
    /// The member must join again with the id that came with this response (KIP-394).
    #[error("the member must rejoin with its assigned member id")]
    MemberIdRequired,
    /// The generation is not the group's current one.
    #[error("generation {given} is not the group's current generation {current}")]
    IllegalGeneration {
        /// The generation that the member sent.
        given: i32,
        /// The group's generation, or -1 if the group does not exist.
        current: i32,
    },
    /// A rebalance is under way; the member must join again. Retriable.
    #[error("the group is rebalancing")]
    RebalanceInProgress,
    /// Protocol type or protocol names have nothing in common with the group's.
    #[error("the member's protocols are incompatible with those of the group")]
    InconsistentGroupProtocol,
    /// Another member has taken this `group.instance.id` (KIP-345).
    #[error("another member holds this group instance id")]
    FencedInstanceId,
    /// `group.max.size` members are in the group.
    #[error("the group has reached its limit of {limit} members")]
    GroupMaxSizeReached {
        /// The maximum number of members in a group (`group.max.size`).
        limit: usize,
    },
    /// A member's metadata or a group record exceeds its size limit.
    #[error("{size_bytes} bytes of group metadata exceed the limit of {limit_bytes} bytes")]
    MessageTooLarge {
        /// The size in bytes of the member metadata or group record that is too large.
        size_bytes: usize,
        /// The maximum size in bytes of a member's metadata or a group record.
        limit_bytes: usize,
    },
    /// The metadata string of a committed offset is longer than `offset.metadata.max.bytes`.
    #[error("offset metadata of {length} characters exceeds offset.metadata.max.bytes={limit}")]
    OffsetMetadataTooLarge {
        /// The length of the committed offset's metadata string in UTF-16 units, as Kafka counts it.
        length: usize,
        /// The maximum length of an offset's metadata string (`offset.metadata.max.bytes`).
        limit: usize,
    },
    /// One commit request is larger than one batch of the offsets topic may be.
    #[error("a commit of {size_bytes} bytes is larger than the batch limit of {limit_bytes} bytes")]
    InvalidCommitOffsetSize {
        /// The encoded size in bytes of the records that the commit request would write.
        size_bytes: usize,
        /// Largest batch of the offsets topic.
        limit_bytes: usize,
    },
    /// The group has members, so it cannot be deleted.
    #[error("the group is not empty")]
    NonEmptyGroup,
    /// No such group.
    #[error("group {group_id} not found")]
    GroupIdNotFound {
        /// The group id that was not found.
        group_id: String,
    },
    /// Offsets of a topic that the live group consumes cannot be deleted.
    #[error("the group is subscribed to the topic")]
    GroupSubscribedToTopic,
    /// The group's records could not be written to `__consumer_offsets`, for a reason that a retry does not fix.
    #[error("the group's records could not be written")]
    UnknownServerError,
}

impl GroupError {
    /// Whether the same request may succeed later without the client changing anything.
    pub fn is_retriable(&self) -> bool {
        matches!(
            self,
            GroupError::CoordinatorLoadInProgress
                | GroupError::NotCoordinator
                | GroupError::CoordinatorNotAvailable { .. }
                | GroupError::RebalanceInProgress
        )
    }

    pub(crate) fn unavailable(reason: Unavailable) -> GroupError {
        GroupError::CoordinatorNotAvailable { reason }
    }
}

/// Why a coordinator is not available for a request. A variant for a reached limit is named after its field in
/// [`crate::Limits`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Unavailable {
    /// The group is being deleted now.
    #[error("the group is being deleted")]
    GroupIsBeingDeleted,
    /// `__consumer_offsets` cannot be written at the moment.
    #[error("the offsets topic cannot be written")]
    LogNotWritable,
    /// The number of groups has reached the limit [`crate::Limits::groups`].
    #[error("limit of {limit} groups reached")]
    Groups {
        /// The maximum number of groups.
        limit: usize,
    },
    /// [`crate::Limits::members`] is reached.
    #[error("limit of {limit} members in all groups reached")]
    Members {
        /// The limit on the number of members that was reached.
        limit: usize,
    },
    /// [`crate::Limits::pending_members`] is reached.
    #[error("limit of {limit} pending members reached")]
    PendingMembers {
        /// The maximum number of pending members.
        limit: usize,
    },
    /// The number of committed offsets has reached [`crate::Limits::offsets`].
    #[error("limit of {limit} committed offsets reached")]
    Offsets {
        /// The maximum number of committed offsets.
        limit: usize,
    },
    /// [`crate::Limits::state_bytes`] is reached.
    #[error("limit of {limit} bytes of group state reached")]
    StateBytes {
        /// The maximum bytes of group state.
        limit: usize,
    },
}

/// Why the broker could not append a batch. The broker reports this only if none of the batch's records is in the log.
///
/// A broker that does not know whether the records are in the log must [`crate::Shard::unload`] the shard and load it again
/// from the log, because the state here would no longer equal a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum AppendError {
    /// A temporary failure, such as too few replicas, a timeout or a full disk. Clients retry.
    #[error("the log is temporarily not writable")]
    NotAvailable,
    /// The partition is no longer led here or its storage failed: clients look for another coordinator.
    #[error("this broker is not the partition's leader, or its storage failed")]
    NotLeader,
    /// The batch is larger than the topic allows.
    #[error("the batch exceeds the topic's max.message.bytes")]
    TooLarge,
    /// The append failed for a reason that no other variant covers.
    #[error("the append failed")]
    Other,
}

impl AppendError {
    pub(crate) fn to_group_error(self) -> GroupError {
        match self {
            AppendError::NotAvailable => GroupError::unavailable(Unavailable::LogNotWritable),
            AppendError::NotLeader => GroupError::NotCoordinator,
            AppendError::TooLarge | AppendError::Other => GroupError::UnknownServerError,
        }
    }
}

/// Why a record of `__consumer_offsets` could not be replayed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReplayError {
    /// Records cannot be replayed now, because the shard is already serving requests or has been unloaded.
    #[error("the shard is not loading")]
    NotLoading,
    /// A record's key or value cannot be decoded as its record type.
    #[error("{what} cannot be decoded: {reason}")]
    Malformed {
        /// The name of the key or value type that could not be decoded.
        what: &'static str,
        /// The message that says why the record's key or value could not be decoded.
        reason: String,
    },
    /// The value has a version that this coordinator does not know.
    #[error("{what} has version {version}, newer than {newest}")]
    UnknownValueVersion {
        /// The name of the value type.
        what: &'static str,
        /// The unsupported version that the record's value has.
        version: i16,
        /// The newest version of the record's value that this coordinator can read.
        newest: i16,
    },
    /// The partition holds more state than [`crate::Limits::state_bytes`] allows; the shard cannot be served.
    #[error("group state of {used} bytes exceeds the limit of {limit} bytes")]
    StateFull {
        /// The bytes of state that all coordinator shards hold together.
        used: usize,
        /// The limit on the bytes of state that all coordinator shards may hold together.
        limit: usize,
    },
}

impl ReplayError {
    /// Whether the replay may succeed later. Only `StateFull` can clear, when other shards free memory.
    pub fn is_retriable(&self) -> bool {
        matches!(self, ReplayError::StateFull { .. })
    }
}
