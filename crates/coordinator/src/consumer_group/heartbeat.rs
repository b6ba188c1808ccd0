//! ConsumerGroupHeartbeat as a shard sees it: the request, its validation, the response and the errors.

use thiserror::Error;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k68_consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;

use super::{Assignment, Assignor, ResolvedRegex};
use crate::error::GroupError;
use crate::records::MAX_STRING_BYTES;

/// The member epoch that a member sends in a heartbeat to join the group.
pub(crate) const JOIN_EPOCH: i32 = 0;
/// The member epoch that a member sends in a heartbeat to leave the group.
pub(crate) const LEAVE_EPOCH: i32 = -1;
/// The member epoch that a static member sends in a heartbeat to leave the group temporarily.
pub(crate) const STATIC_LEAVE_EPOCH: i32 = -2;
/// From this ConsumerGroupHeartbeat version on, clients generate their own member ids (KIP-1082).
const CLIENT_GENERATED_ID_VERSION: i16 = 1;

/// A ConsumerGroupHeartbeat request and what the broker knows about it. Input is untrusted.
#[derive(Debug, Clone, Default)]
pub struct ConsumerHeartbeat {
    /// The decoded ConsumerGroupHeartbeat request.
    pub request: ConsumerGroupHeartbeatRequest,
    /// The API version of the request.
    pub api_version: i16,
    /// `client.id` of the request header.
    pub client_id: String,
    /// Peer address as Kafka prints it, e.g. `/127.0.0.1`.
    pub client_host: String,
    /// 128 random bits from which a member id is made, if one is needed.
    pub fresh_id: u128,
    /// The member's subscribed regular expression and the topics that match it, if [`crate::Shard::regex_to_resolve`] asked
    /// the broker to resolve it.
    pub resolved_regex: Option<(String, ResolvedRegex)>,
}

/// The response to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerHeartbeatReply {
    /// The member's id.
    pub member_id: String,
    /// The member's epoch.
    pub member_epoch: i32,
    /// When the next heartbeat is due; 0 for a member that left.
    pub heartbeat_interval_ms: i32,
    /// The partitions that the member may consume; `None` if it already knows them.
    pub assignment: Option<Assignment>,
}

/// Why a request to a consumer group was refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConsumerError {
    /// An error that consumer groups have in common with classic groups.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// A protocol error with Kafka's message text, which clients show to their users.
    #[error("{message}")]
    Protocol {
        /// The Kafka error code that the client receives.
        code: ErrorCode,
        /// The error message.
        message: String,
    },
}

impl ConsumerError {
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let mut message = message.into();
        // Limit the length of the error message: it repeats names chosen by the client, and must still fit in a response.
        message.truncate(message.floor_char_boundary(1024));
        ConsumerError::Protocol { code, message }
    }

    pub(crate) fn not_found(message: String) -> Self {
        ConsumerError::new(ErrorCode::GROUP_ID_NOT_FOUND, message)
    }

    pub(crate) fn not_a_consumer_group(group_id: &str) -> Self {
        ConsumerError::not_found(format!("Group {group_id} is not a consumer group."))
    }

    pub(crate) fn unknown_member(group_id: &str, member_id: &str) -> Self {
        let message = format!("Member {member_id} is not a member of group {group_id}.");
        ConsumerError::new(ErrorCode::UNKNOWN_MEMBER_ID, message)
    }
}

impl ConsumerHeartbeat {
    /// Validates the parts of a heartbeat request that do not depend on the group's state.
    ///
    /// # Errors
    /// INVALID_REQUEST or UNSUPPORTED_ASSIGNOR as in Kafka, or a string that no record can hold.
    pub fn validate(&self, assignors: &[Assignor]) -> Result<(), ConsumerError> {
        if let Some(message) = self.violation() {
            return Err(ConsumerError::new(ErrorCode::INVALID_REQUEST, message));
        }
        let request = &self.request;
        if let Some(name) = &request.server_assignor
            && !assignors.iter().any(|assignor| assignor.name() == name)
        {
            let names: Vec<&str> = assignors.iter().map(|assignor| assignor.name()).collect();
            let message =
                format!("ServerAssignor {name} is not supported. Supported assignors: {}.", names.join(", "));
            return Err(ConsumerError::new(ErrorCode::UNSUPPORTED_ASSIGNOR, message));
        }
        let strings = [&request.group_id, &request.member_id, &self.client_id, &self.client_host]
            .into_iter()
            .chain(
                [&request.instance_id, &request.rack_id, &request.subscribed_topic_regex]
                    .into_iter()
                    .flatten(),
            )
            .chain(request.subscribed_topic_names.iter().flatten());
        match strings.map(String::len).max() {
            Some(size_bytes) if size_bytes > MAX_STRING_BYTES => {
                Err(GroupError::MessageTooLarge { size_bytes, limit_bytes: MAX_STRING_BYTES }.into())
            }
            _ => Ok(()),
        }
    }

    fn violation(&self) -> Option<&'static str> {
        let request = &self.request;
        let epoch = request.member_epoch;
        let is_blank = |text: &str| text.trim().is_empty();
        let needs_id = self.api_version >= CLIENT_GENERATED_ID_VERSION || epoch > 0 || epoch == LEAVE_EPOCH;
        let joins = epoch == JOIN_EPOCH;
        let rules = [
            (needs_id && is_blank(&request.member_id), "MemberId can't be empty."),
            (is_blank(&request.group_id), "GroupId can't be empty."),
            (request.instance_id.as_deref().is_some_and(is_blank), "InstanceId can't be empty."),
            (request.rack_id.as_deref().is_some_and(is_blank), "RackId can't be empty."),
            (
                joins && request.rebalance_timeout_ms == -1,
                "RebalanceTimeoutMs must be provided in first request.",
            ),
            (
                joins && !request.topic_partitions.as_ref().is_some_and(Vec::is_empty),
                "TopicPartitions must be empty when (re-)joining.",
            ),
            (
                joins && request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none(),
                "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
            ),
            (epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none(), "InstanceId can't be null."),
            (epoch < STATIC_LEAVE_EPOCH, "MemberEpoch is invalid."),
        ];
        rules.into_iter().find(|(is_violated, _)| *is_violated).map(|(_, message)| message)
    }
}
