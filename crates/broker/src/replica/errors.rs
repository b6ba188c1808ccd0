//! Maps storage errors to Kafka's error codes.

use weir_protocol::messages::ErrorCode;
use weir_storage::StorageError;

/// The Kafka error code for a storage error.
pub(crate) fn storage_code(error: &StorageError) -> ErrorCode {
    match error {
        StorageError::OffsetOutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
        // Clients pass CORRUPT_MESSAGE to the application, whereas they only retry most other read errors.
        StorageError::CorruptBatch { .. } | StorageError::SegmentGap { .. } => ErrorCode::CORRUPT_MESSAGE,
        StorageError::OutOfOrderSequence { .. } => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        StorageError::InvalidProducerEpoch { .. } => ErrorCode::INVALID_PRODUCER_EPOCH,
        StorageError::TransactionCoordinatorFenced { .. } => ErrorCode::TRANSACTION_COORDINATOR_FENCED,
        StorageError::InvalidTxnState { .. } => ErrorCode::INVALID_TXN_STATE,
        StorageError::InvalidBatch { .. } => ErrorCode::INVALID_RECORD,
        StorageError::BatchTooLarge { .. } => ErrorCode::RECORD_LIST_TOO_LARGE,
        // Clients treat NOT_ENOUGH_REPLICAS as transient and resend the batch.
        StorageError::TooManyProducerIds { .. }
        | StorageError::TooManySegments { .. }
        | StorageError::SegmentMemoryExhausted { .. } => ErrorCode::NOT_ENOUGH_REPLICAS,
        StorageError::Closed { .. } | StorageError::UnknownLog { .. } => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        StorageError::TopicIdMismatch { .. } => ErrorCode::INCONSISTENT_TOPIC_ID,
        error if error.is_disk_failure() => ErrorCode::KAFKA_STORAGE_ERROR,
        _ => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}
