//! The result of producing to one partition, and the error code for each failure.

use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k00_produce::BatchIndexAndErrorMessage;
use weir_protocol::records::{BatchError, BatchErrorKind};

use super::Uncommitted;
use crate::replica::Partition;
use crate::replica::errors::storage_code;
use crate::replica::jobs::JobError;

/// One partition of a Produce response.
#[derive(Debug)]
pub(crate) struct PartitionResponse {
    pub(crate) error_code: ErrorCode,
    pub(crate) base_offset: i64,
    pub(crate) log_append_time_ms: i64,
    pub(crate) log_start_offset: i64,
    pub(crate) message: Option<String>,
    /// The property whose limit rejected the batch.
    pub(crate) limit: Option<&'static str>,
    pub(crate) record_errors: Vec<BatchIndexAndErrorMessage>,
    /// The uncommitted batch, if the result is valid only once the followers or the disk have that batch.
    pub(crate) uncommitted: Option<Uncommitted>,
}

impl PartitionResponse {
    pub(crate) fn code(error_code: ErrorCode) -> Self {
        PartitionResponse {
            error_code,
            base_offset: -1,
            log_append_time_ms: -1,
            log_start_offset: -1,
            message: None,
            limit: (error_code == ErrorCode::MESSAGE_TOO_LARGE).then_some("max.message.bytes"),
            record_errors: Vec::new(),
            uncommitted: None,
        }
    }

    pub(crate) fn error(error_code: ErrorCode, message: impl ToString) -> Self {
        PartitionResponse { message: Some(message.to_string()), ..PartitionResponse::code(error_code) }
    }

    /// Adds the log start offset to the errors for which Kafka reports it.
    pub(super) fn with_log_start(self, partition: &Partition) -> Self {
        match self.error_code {
            ErrorCode::NONE
            | ErrorCode::CORRUPT_MESSAGE
            | ErrorCode::MESSAGE_TOO_LARGE
            | ErrorCode::RECORD_LIST_TOO_LARGE
            | ErrorCode::KAFKA_STORAGE_ERROR
            | ErrorCode::NOT_LEADER_OR_FOLLOWER => self,
            _ => PartitionResponse { log_start_offset: partition.log_start_offset().get(), ..self },
        }
    }

    pub(super) fn failed(error: &JobError) -> Self {
        let limited = |code, limit| Self { limit: Some(limit), ..Self::error(code, error) };
        match error {
            JobError::Batch(BatchError::InflatedTooLarge { limit }) => {
                let name = keys::MAX_DECOMPRESSED_BATCH_BYTES.name;
                let message = Some(format!("the decompressed batch exceeds {name} = {limit}"));
                Self { message, ..limited(ErrorCode::MESSAGE_TOO_LARGE, name) }
            }
            JobError::Batch(BatchError::BatchTooLarge { limit }) => Self::error(
                ErrorCode::MESSAGE_TOO_LARGE,
                format!("the recompressed batch exceeds max.message.bytes = {limit}"),
            ),
            JobError::Batch(error) => Self::invalid(error),
            JobError::Storage(error) => Self::error(storage_code(error), error),
            // Report a lack of memory or spool space as NOT_ENOUGH_REPLICAS, because every client retries after that error
            // and knows that nothing was appended.
            JobError::MemoryInUse => limited(ErrorCode::NOT_ENOUGH_REPLICAS, keys::MEMORY_BUDGET_BYTES.name),
            JobError::SpoolFull => limited(ErrorCode::NOT_ENOUGH_REPLICAS, keys::MAX_SPOOL_BYTES.name),
            JobError::BudgetTooSmall(_) => {
                limited(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, keys::MEMORY_BUDGET_BYTES.name)
            }
        }
    }

    pub(crate) fn invalid(error: &BatchError) -> Self {
        let code = match error.kind() {
            BatchErrorKind::Corrupt => ErrorCode::CORRUPT_MESSAGE,
            // An unknown magic byte means corruption, whereas magic 0 or 1 is a legacy format that the client sent on
            // purpose.
            BatchErrorKind::UnsupportedMagic if !matches!(error, BatchError::Magic { found: 0 | 1 }) => {
                ErrorCode::CORRUPT_MESSAGE
            }
            BatchErrorKind::InvalidRecord | BatchErrorKind::UnsupportedMagic => ErrorCode::INVALID_RECORD,
            BatchErrorKind::InvalidTimestamp => ErrorCode::INVALID_TIMESTAMP,
            BatchErrorKind::UnsupportedCompression => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            BatchErrorKind::TooLarge => ErrorCode::MESSAGE_TOO_LARGE,
            BatchErrorKind::Internal if matches!(error, BatchError::Read { .. }) => {
                ErrorCode::KAFKA_STORAGE_ERROR
            }
            BatchErrorKind::Internal => ErrorCode::UNKNOWN_SERVER_ERROR,
        };
        let record_errors = match error {
            BatchError::RecordsRefused { errors, .. } => errors
                .iter()
                .map(|refused| BatchIndexAndErrorMessage {
                    batch_index: refused.batch_index,
                    batch_index_error_message: Some(refused.fault.to_string()),
                    ..BatchIndexAndErrorMessage::default()
                })
                .collect(),
            _ => Vec::new(),
        };
        PartitionResponse { record_errors, ..PartitionResponse::error(code, error) }
    }
}
