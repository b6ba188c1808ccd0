//! The errors that close a connection.

use std::io;

use weir_budget::BudgetError;
use weir_net::{FrameError, ReceiveError};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{DecodeError, EncodeError};

/// Why a connection ends before its peer closed it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    /// The peer closed the connection, or the socket failed.
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    /// Sending a response to the client failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The records of a response could not be read from their file, or the kernel refused to send them.
    #[error("cannot send records from {}: {error}", path.display())]
    Records {
        /// The file of the records.
        path: Box<std::path::Path>,
        /// The error of the system call.
        error: io::Error,
    },
    /// The peer does not speak the Kafka protocol.
    #[error("the peer sent {0}, not the Kafka protocol; check its port and its security.protocol")]
    Foreign(&'static str),
    /// The size prefix of a request is out of range.
    #[error("request size {size} is not between 1 and {limit} bytes (socket.request.max.bytes)")]
    FrameSize {
        /// The request size that the client declared, in bytes.
        size: i32,
        /// The largest allowed request, in bytes (`socket.request.max.bytes`).
        limit: i32,
    },
    /// The API or its version is not supported. The text names the API, the client and the supported versions.
    #[error("unsupported request {0}")]
    Unsupported(String),
    /// The SASL login failed, which is logged already.
    #[error("authentication failed")]
    Refused,
    /// A request came after the end of the SASL session.
    #[error("the SASL session expired and the client did not re-authenticate")]
    SessionExpired,
    /// A request that is parsed while it arrives, such as Produce, is malformed.
    #[error("{0}")]
    Frame(FrameError),
    /// A request is malformed.
    #[error("invalid {api:?} v{version} request: {error}")]
    Decode {
        /// The API of the malformed request.
        api: ApiKey,
        /// The version of the malformed request.
        version: i16,
        /// Why the request could not be decoded.
        error: DecodeError,
    },
    /// The header of a request is malformed.
    #[error("invalid request header: {0}")]
    Header(DecodeError),
    /// A batch sent with acks=0 was refused: the end of the connection is the client's only signal.
    #[error("a produce request with acks=0 was rejected: {0:?}")]
    Unacknowledged(ErrorCode),
    /// A request or response can never fit its budget, or does not fit now and may not wait.
    #[error("{0}; raise memory.budget.bytes or ask for less in one request")]
    Budget(#[from] BudgetError),
    /// A response cannot be encoded in the request's version. This is a bug in the broker.
    #[error("cannot encode the response: {0}")]
    Encode(#[from] EncodeError),
    /// The response would exceed the maximum frame size, because the request repeats names whose results are large.
    #[error("the {0:?} response would exceed the maximum frame size; ask for less in one request")]
    TooLarge(ApiKey),
    /// The encoded size of a response differs from its counted size. This is a bug in the broker.
    #[error("{0:?} response size differs from its length prefix")]
    ResponseChanged(ApiKey),
    /// The client reads a response slowly, and the metadata image that it is encoded from has been replaced.
    #[error(
        "the client is not reading its {0:?} response, and there is no memory to keep its outdated metadata"
    )]
    Outdated(ApiKey),
}

impl From<FrameError> for ConnectionError {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Receive(error) => ConnectionError::Receive(error),
            malformed => ConnectionError::Frame(malformed),
        }
    }
}
