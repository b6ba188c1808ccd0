//! Maps controller errors to Kafka's error codes.

use weir_protocol::messages::ErrorCode;

use super::quorum::ControllerError;

/// The Kafka error code for a command that the controller could not carry out. Two errors are retriable: a full disk
/// recovers, and a stopping server is followed by another. A command that panicked would only panic again.
pub(crate) fn controller_code(error: &ControllerError) -> ErrorCode {
    match error {
        ControllerError::Log(_) => ErrorCode::KAFKA_STORAGE_ERROR,
        ControllerError::Stopping => ErrorCode::NOT_CONTROLLER,
        ControllerError::Panicked(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}
