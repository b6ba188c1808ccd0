//! How Java's consumer handles each error code of each response, for the binding that replaces it.
//!
//! Except in a fetch, the other consumers retry a code if Kafka classifies it as retriable, and report any other. Java's has a
//! list of expected codes for each response. It does follow the general rule for FindCoordinator, and it reports no error of
//! Heartbeat or LeaveGroup except a fenced instance.

use crate::{Error, ErrorCode as Code, GroupProtocol};

/// A response, or the part of it that has the error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    ConsumerGroupHeartbeat,
    Fetch,
    FetchPartition,
    JoinGroup,
    ListOffsets,
    MetadataTopic,
    OffsetCommit,
    OffsetFetch,
    OffsetFetchPartition,
    OffsetForLeaderEpoch,
    SyncGroup,
}

/// What Java's consumer does with an error code, where that differs from the general rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Handling {
    /// It repeats the request.
    Retry,
    /// It throws the code's own exception, even if that is retriable.
    Fail,
    /// It throws a plain `KafkaException`.
    Unexpected,
    /// It throws an `IllegalStateException`.
    IllegalState,
}

impl Error {
    /// Marks a broker's error in `response` with the way in which Java's consumer handles it.
    pub(crate) fn handled_as_in_java(mut self, response: Response, protocol: GroupProtocol) -> Self {
        if let Self::Broker { code, handling, .. } = &mut self {
            *handling = handling_of(response, *code, protocol == GroupProtocol::Classic);
        }
        self
    }

    /// Makes the error of a fetched partition final if Java's consumer throws it, although Kafka classifies it as retriable.
    pub(crate) fn reported_if_java_does(mut self) -> Self {
        if let Self::Broker { code, handling, .. } = &mut self
            && of_fetched_partition(*code) != Some(Handling::Retry)
        {
            *handling = Some(Handling::Fail);
        }
        self
    }
}

fn handling_of(response: Response, code: Code, is_classic: bool) -> Option<Handling> {
    let has_moved = matches!(code, Code::NOT_COORDINATOR | Code::COORDINATOR_NOT_AVAILABLE);
    let is_unavailable = has_moved || code == Code::COORDINATOR_LOAD_IN_PROGRESS;
    let is_expected = match response {
        Response::Fetch => return Some(Handling::Retry),
        Response::FetchPartition => return of_fetched_partition(code),
        Response::ListOffsets | Response::OffsetForLeaderEpoch => {
            return (code != Code::TOPIC_AUTHORIZATION_FAILED).then_some(Handling::Retry);
        }
        Response::MetadataTopic => {
            let is_reported =
                matches!(code, Code::TOPIC_AUTHORIZATION_FAILED | Code::INVALID_TOPIC_EXCEPTION);
            return (!is_reported).then_some(Handling::Retry);
        }
        Response::ConsumerGroupHeartbeat => return (!is_unavailable).then_some(Handling::Fail),
        Response::JoinGroup => {
            is_unavailable
                || matches!(
                    code,
                    Code::FENCED_INSTANCE_ID
                        | Code::GROUP_AUTHORIZATION_FAILED
                        | Code::GROUP_MAX_SIZE_REACHED
                        | Code::INCONSISTENT_GROUP_PROTOCOL
                        | Code::INVALID_GROUP_ID
                        | Code::INVALID_SESSION_TIMEOUT
                        | Code::MEMBER_ID_REQUIRED
                        | Code::REBALANCE_IN_PROGRESS
                        | Code::UNKNOWN_MEMBER_ID
                        | Code::UNSUPPORTED_VERSION
                )
        }
        Response::SyncGroup => {
            has_moved
                || matches!(
                    code,
                    Code::FENCED_INSTANCE_ID
                        | Code::GROUP_AUTHORIZATION_FAILED
                        | Code::ILLEGAL_GENERATION
                        | Code::REBALANCE_IN_PROGRESS
                        | Code::UNKNOWN_MEMBER_ID
                )
        }
        Response::OffsetCommit => match code {
            Code::GROUP_AUTHORIZATION_FAILED
            | Code::INVALID_COMMIT_OFFSET_SIZE
            | Code::OFFSET_METADATA_TOO_LARGE
            | Code::REQUEST_TIMED_OUT
            | Code::TOPIC_AUTHORIZATION_FAILED
            | Code::UNKNOWN_MEMBER_ID
            | Code::UNKNOWN_TOPIC_OR_PARTITION => true,
            Code::FENCED_INSTANCE_ID | Code::ILLEGAL_GENERATION | Code::REBALANCE_IN_PROGRESS => is_classic,
            Code::STALE_MEMBER_EPOCH | Code::UNKNOWN_TOPIC_ID => !is_classic,
            _ => is_unavailable,
        },
        Response::OffsetFetch => match code {
            Code::GROUP_AUTHORIZATION_FAILED => true,
            Code::STALE_MEMBER_EPOCH | Code::UNKNOWN_MEMBER_ID => !is_classic,
            _ => code.is_retriable(),
        },
        Response::OffsetFetchPartition => match code {
            Code::TOPIC_AUTHORIZATION_FAILED | Code::UNSTABLE_OFFSET_COMMIT => true,
            Code::UNKNOWN_TOPIC_ID | Code::UNKNOWN_TOPIC_OR_PARTITION => !is_classic,
            _ => false,
        },
    };
    (!is_expected).then_some(Handling::Unexpected)
}

fn of_fetched_partition(code: Code) -> Option<Handling> {
    match code {
        Code::TOPIC_AUTHORIZATION_FAILED => None,
        Code::CORRUPT_MESSAGE => Some(Handling::Unexpected),
        Code::FENCED_LEADER_EPOCH
        | Code::INCONSISTENT_TOPIC_ID
        | Code::KAFKA_STORAGE_ERROR
        | Code::NOT_LEADER_OR_FOLLOWER
        | Code::OFFSET_NOT_AVAILABLE
        | Code::REPLICA_NOT_AVAILABLE
        | Code::UNKNOWN_LEADER_EPOCH
        | Code::UNKNOWN_SERVER_ERROR
        | Code::UNKNOWN_TOPIC_ID
        | Code::UNKNOWN_TOPIC_OR_PARTITION => Some(Handling::Retry),
        _ => Some(Handling::IllegalState),
    }
}
