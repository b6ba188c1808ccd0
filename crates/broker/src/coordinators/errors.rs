//! Maps group coordinator errors to Kafka's error codes.

use weir_coordinator::{ConsumerError, GroupError};
use weir_protocol::messages::ErrorCode;

/// The Kafka error code for a group coordinator error.
pub(crate) fn group_code(error: &GroupError) -> ErrorCode {
    match error {
        GroupError::CoordinatorLoadInProgress => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        GroupError::NotCoordinator => ErrorCode::NOT_COORDINATOR,
        GroupError::CoordinatorNotAvailable { .. } => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        GroupError::InvalidGroupId => ErrorCode::INVALID_GROUP_ID,
        GroupError::InvalidSessionTimeout { .. } => ErrorCode::INVALID_SESSION_TIMEOUT,
        GroupError::UnknownMemberId => ErrorCode::UNKNOWN_MEMBER_ID,
        GroupError::MemberIdRequired => ErrorCode::MEMBER_ID_REQUIRED,
        GroupError::IllegalGeneration { .. } => ErrorCode::ILLEGAL_GENERATION,
        GroupError::RebalanceInProgress => ErrorCode::REBALANCE_IN_PROGRESS,
        GroupError::InconsistentGroupProtocol => ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
        GroupError::FencedInstanceId => ErrorCode::FENCED_INSTANCE_ID,
        GroupError::GroupMaxSizeReached { .. } => ErrorCode::GROUP_MAX_SIZE_REACHED,
        GroupError::MessageTooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
        GroupError::OffsetMetadataTooLarge { .. } => ErrorCode::OFFSET_METADATA_TOO_LARGE,
        GroupError::InvalidCommitOffsetSize { .. } => ErrorCode::INVALID_COMMIT_OFFSET_SIZE,
        GroupError::NonEmptyGroup => ErrorCode::NON_EMPTY_GROUP,
        GroupError::GroupIdNotFound { .. } => ErrorCode::GROUP_ID_NOT_FOUND,
        GroupError::GroupSubscribedToTopic => ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC,
        GroupError::UnknownServerError => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

/// The Kafka error code for an error of a consumer group. See also [`group_code`].
pub(crate) fn consumer_code(error: &ConsumerError) -> ErrorCode {
    match error {
        ConsumerError::Group(error) => group_code(error),
        ConsumerError::Protocol { code, .. } => *code,
    }
}

/// The Kafka error code for an optional group error, as [`group_code`] maps it.
pub(crate) fn group_result(error: Option<&GroupError>) -> ErrorCode {
    error.map_or(ErrorCode::NONE, group_code)
}

/// The error code and message of a request for a share or streams group.
#[derive(Debug, Clone)]
pub(crate) struct Refusal(pub(crate) ErrorCode, pub(crate) Option<String>);

impl Refusal {
    /// Fails with UNSUPPORTED_VERSION if the group type is disabled. `reason` says why it is, and becomes the error message.
    pub(crate) fn if_disabled(reason: Option<&str>) -> Result<(), Refusal> {
        reason.map_or(Ok(()), |reason| Err(Refusal(ErrorCode::UNSUPPORTED_VERSION, Some(reason.to_owned()))))
    }
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        Refusal(code, None)
    }
}

impl From<ConsumerError> for Refusal {
    fn from(error: ConsumerError) -> Self {
        Refusal(consumer_code(&error), Some(error.to_string()))
    }
}
