//! The errors that leave a request to a peer without a response.

use std::io;

use weir_protocol::messages::ErrorCode;

use crate::Address;

/// The result of an operation on a connection.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a step on a connection failed. After any of these errors, drop the connection.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("connection to {address} failed: {cause}")]
    Connection { address: Address, cause: io::Error },
    #[error("TLS handshake with {address} failed: {reason}")]
    Tls { address: Address, reason: String },
    #[error("{mechanism} authentication with {address} failed: {}", reason.replace(char::is_control, " "))]
    Authentication { address: Address, mechanism: &'static str, reason: String },
    #[error("ApiVersions to {address}: {code}")]
    ApiVersions { address: Address, code: ErrorCode },
    #[error("invalid response from {address}: {reason}")]
    Protocol { address: Address, reason: String },
    #[error(
        "the {api} response of {size_bytes} bytes from {address} does not fit in {limit_bytes} bytes of memory"
    )]
    ResponseTooLarge { address: Address, api: &'static str, size_bytes: usize, limit_bytes: usize },
    /// The peer lacks an API or a version.
    #[error("{0}")]
    Unsupported(String),
    /// The request cannot be encoded.
    #[error("{0}")]
    Encode(String),
}

impl Error {
    /// Creates an [`Error::Connection`] for a failure of the connection to a peer.
    pub fn connection(address: &Address, cause: io::Error) -> Self {
        Self::Connection { address: address.clone(), cause }
    }

    /// Whether a new connection may succeed without a change of configuration.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Connection { .. } => true,
            Self::ApiVersions { code, .. } => code.is_retriable(),
            _ => false,
        }
    }
}
