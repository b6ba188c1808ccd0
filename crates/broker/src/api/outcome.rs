//! What a handler returns, and the error with which it refuses a whole request.

use std::pin::Pin;

use weir_protocol::messages::ErrorCode;

use super::error::ConnectionError;
use super::response::Response;
use crate::security::authorizer::denial_message;

/// The boxed future of a handler.
pub(super) type Handling = Pin<Box<dyn Future<Output = Responded> + Send>>;

pub(super) type Responded = Result<Option<Response>, ConnectionError>;

/// The error with which a whole request is refused. It is written wherever the API's response has a field for it.
pub(super) struct Refusal {
    pub(super) code: ErrorCode,
    /// The error message, of at most about 100 bytes.
    pub(super) message: Option<String>,
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        Refusal { code, message: denial_message(code) }
    }
}
