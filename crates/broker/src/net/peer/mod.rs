//! Connections that this broker opens to other brokers and to controllers.

mod connection;
mod dialer;
mod peers;
pub(crate) mod produce;
mod security;

use std::fmt;
use std::time::Duration;

use weir_budget::BudgetError;
use weir_net::FrameError;

use crate::telemetry::advice::SET_BUDGET;
pub(crate) use weir_rpc::Request as PeerRequest;

pub(crate) use self::connection::{PeerConnection, PeerResponse};
pub(crate) use self::dialer::Dialer;
pub(crate) use self::peers::{Peers, Turn};

/// Where a broker or a controller listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// The peer's node id. Negative for a bootstrap server, whose id is not known.
    pub(crate) node_id: i32,
    /// The peer's host name or IP address, without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.node_id >= 0 {
            write!(f, "node {} at ", self.node_id)?;
        }
        f.write_str(&weir_rpc::address_of(&self.host, self.port.into()))
    }
}

/// Why a request to a peer has no response. The peer may have executed it all the same.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    /// The socket, TLS, the login or the framing failed.
    #[error(transparent)]
    Connection(#[from] weir_rpc::Error),
    /// A streamed response ended early or is malformed.
    #[error("invalid response: {0}")]
    Stream(#[from] FrameError),
    #[error("no response within {} ms", .0.as_millis())]
    Timeout(Duration),
    #[error("{0}; raise memory.budget.bytes{SET_BUDGET}")]
    Memory(#[from] BudgetError),
    /// This broker and the peer have no API version in common, or a message cannot be encoded or decoded.
    #[error("{0}")]
    Protocol(String),
    #[error("broker {0} is not registered with the inter-broker listener")]
    UnknownBroker(i32),
    #[error("no active controller is known")]
    NoController,
}

impl PeerError {
    /// Whether another attempt would fail too, until somebody changes a property or a credential.
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            Self::Connection(error) => !error.is_retriable(),
            Self::Protocol(_) => true,
            _ => false,
        }
    }
}

/// Runs `work` for at most `timeout`.
async fn within<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    tokio::time::timeout(timeout, work).await.unwrap_or(Err(PeerError::Timeout(timeout)))
}
