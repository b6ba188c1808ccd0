//! Generates load over raw connections, for tasks that the client library cannot do. `weir demo` sends oversized requests
//! from one shared buffer and must see every error that the library would retry, and `weir bench fetch` times single
//! requests.
//!
//! Invariant: memory does not grow with the load. All requests share one copy of the batch, responses are read only up to a
//! size limit, and latencies are counted in histogram buckets.

pub(crate) mod client;
pub(crate) mod fetch;
pub(crate) mod latency;
#[cfg(feature = "broker")]
pub(crate) mod member;
pub(crate) mod produce;
#[cfg(all(test, feature = "broker"))]
pub(crate) mod tests;

use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::records::BatchError;
use weir_protocol::wire::EncodeError;

/// Raises the soft limit on descriptors to the hard one, if the system allows it: each connection takes one.
pub(crate) fn raise_descriptor_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    /// The connection failed, or the response is invalid.
    #[error("{0}")]
    Rpc(#[from] weir_rpc::Error),
    /// A streamed response ended early or is malformed.
    #[error("{0}")]
    Stream(#[from] weir_net::FrameError),
    /// The connection failed, or the data that was read back differs from what was written.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// The broker did not respond before the timeout.
    #[error("no {api:?} response within {seconds} s")]
    TimedOut {
        /// The request's API.
        api: ApiKey,
        /// The length of the request timeout that expired, in seconds.
        seconds: u64,
    },
    /// The request cannot be encoded.
    #[error("{0}")]
    Encode(#[from] EncodeError),
    /// A batch cannot be built or read.
    #[error("records: {0}")]
    Records(#[from] BatchError),
    /// The broker responded with an error code.
    #[error("{api:?} for {what} failed with {code}{}", message.as_ref().map(|m| format!(": {m}")).unwrap_or_default())]
    Refused {
        /// The request's API.
        api: ApiKey,
        /// The topic, partition or group that the error is for.
        what: String,
        /// The error code in the response.
        code: ErrorCode,
        /// The error message in the broker's response, if it has one.
        message: Option<String>,
    },
}
