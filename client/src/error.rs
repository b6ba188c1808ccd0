//! The errors of all clients.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use weir_protocol::messages::ErrorCode;

use crate::TopicPartition;
use crate::handling::Handling;

/// The result of a client operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed. Each message is one line and includes its cause.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// This kind of client has no property of that name.
    #[error("unknown property {0:?}")]
    UnknownProperty(String),
    /// A property has a value that cannot be used.
    #[error("invalid {name}: {reason}")]
    #[non_exhaustive]
    Config {
        /// The property's name.
        name: &'static str,
        /// What is wrong with the property's value, and what is expected.
        reason: String,
    },
    /// The call has an invalid argument or is not allowed in the client's current state.
    #[error("{0}")]
    Usage(String),
    /// A connection could not be opened, or it failed.
    #[error("connection to {address} failed: {cause}")]
    #[non_exhaustive]
    Connection {
        /// The broker's host and port.
        address: Arc<str>,
        /// The I/O error with which the connection failed.
        cause: Arc<io::Error>,
    },
    /// One end rejected the other in the TLS handshake. Another attempt would fail too.
    #[error("TLS handshake with {address} failed: {reason}")]
    #[non_exhaustive]
    Tls {
        /// The broker's host and port.
        address: Arc<str>,
        /// What the TLS handshake rejected, and which settings to check.
        reason: String,
    },
    /// The broker refused the SASL credentials, or they could not be obtained. It is not retried.
    #[error("{mechanism} authentication with {address} failed: {}", one_line(reason))]
    #[non_exhaustive]
    Authentication {
        /// The broker's host and port.
        address: Arc<str>,
        /// The `sasl.mechanism` that was used.
        mechanism: &'static str,
        /// The broker's explanation, or what went wrong on this side.
        reason: String,
    },
    /// The peer sent something that is not a valid Kafka response.
    #[error("invalid response from {address}: {reason}")]
    #[non_exhaustive]
    Protocol {
        /// The peer's host and port.
        address: Arc<str>,
        /// What is wrong with the peer's response.
        reason: String,
    },
    /// The broker lacks a feature or an API version.
    #[error("{0}")]
    Unsupported(String),
    /// A response other than Fetch exceeds `control.memory`.
    #[error(
        "the {api} response of {size_bytes} bytes from {address} does not fit in control.memory ({limit_bytes}); raise it"
    )]
    #[non_exhaustive]
    ResponseTooLarge {
        /// The broker's host and port.
        address: Arc<str>,
        /// The API's name.
        api: &'static str,
        /// The size of the oversized response on the wire. Decoding it takes several times as much memory.
        size_bytes: usize,
        /// The configured `control.memory`.
        limit_bytes: usize,
    },
    /// The broker responded with an error code.
    #[error("{context}: {code}{}", message.as_ref().map(|text| format!(" ({})", one_line(text))).unwrap_or_default())]
    #[non_exhaustive]
    Broker {
        /// The operation for which the broker returned the error.
        context: String,
        /// Kafka's error code.
        code: ErrorCode,
        /// The broker's explanation.
        message: Option<String>,
        /// The topic that a consumer's request failed for.
        topic: Option<Arc<str>>,
        /// Set where the code's usual handling does not apply. Not part of the stable API.
        #[doc(hidden)]
        handling: Option<Handling>,
    },
    /// The operation did not finish in time.
    #[error("{operation} timed out after {} ms{}", after.as_millis(), last.as_ref().map(|error| format!(": {error}")).unwrap_or_default())]
    #[non_exhaustive]
    Timeout {
        /// The operation that timed out.
        operation: String,
        /// The timeout that expired.
        after: Duration,
        /// The failure of the last attempt.
        last: Option<Box<Error>>,
    },
    /// The client is closed.
    #[error("the client is closed")]
    Closed,

    /// `poll` has nothing to return because the application still holds the memory. Drop or detach records and poll again.
    #[error(
        "no memory for more records: the application holds {held_bytes} of {limit_bytes} bytes of {setting} in {leases} \
         buffers, the oldest for {} ms, and {needed_bytes} more are needed; drop or detach records",
        oldest_age.as_millis()
    )]
    #[non_exhaustive]
    BudgetHeld {
        /// The bytes of buffers that cannot be freed because the application still holds their records.
        held_bytes: usize,
        /// The number of buffers that cannot be freed because the application still holds records from them.
        leases: usize,
        /// How long the application has held records of the oldest buffer that is still in use.
        oldest_age: Duration,
        /// The bytes that the consumer needs to make progress.
        needed_bytes: usize,
        /// The configured `buffer.memory`, or the shared limit if that is lower.
        limit_bytes: usize,
        #[doc(hidden)]
        setting: &'static str,
    },
    /// A batch or record can never fit in the consumer's memory. The partition stops until a seek; the others continue.
    #[error(
        "{partition}: offsets {base_offset} to {last_offset} need {needed_bytes} bytes, but {advice} or seek past them"
    )]
    #[non_exhaustive]
    RecordTooLarge {
        /// The partition whose consumption stopped at the oversized batch or record.
        partition: TopicPartition,
        /// The first offset that was not delivered. If a single decompressed record is too large, it is that record's offset.
        base_offset: i64,
        /// The last offset of the batch. If a single decompressed record is too large, it is that record's offset.
        last_offset: i64,
        /// The `buffer.memory` that would be enough for the oversized batch or record.
        needed_bytes: usize,
        /// The configured `buffer.memory`, or the shared limit if that is lower.
        limit_bytes: usize,
        #[doc(hidden)]
        advice: String,
    },
    /// A batch is corrupt, or in a message format before v2. The partition stops until a seek; the others continue.
    #[error("{partition}: cannot read offsets {base_offset} to {last_offset}: {reason}")]
    #[non_exhaustive]
    UnreadableBatch {
        /// The partition that contains the unreadable batch.
        partition: TopicPartition,
        /// The first offset of the batch that was not delivered.
        base_offset: i64,
        /// The last offset of the batch.
        last_offset: i64,
        /// Why the batch cannot be read.
        reason: String,
    },
    /// A commit was rejected because the consumer is not a current member of its group, usually because it exceeded
    /// `max.poll.interval.ms` or `session.timeout.ms`. The next `poll` joins again, and records may be delivered again.
    #[error(
        "cannot commit: the consumer is not a current member of group {group_id:?}{}, so its partitions may have a new \
         owner; poll to join, and raise max.poll.interval.ms if processing is slow",
        code.map(|code| format!(" ({code})")).unwrap_or_default()
    )]
    #[non_exhaustive]
    CommitFailed {
        /// The id of the consumer's group.
        group_id: String,
        /// The coordinator's error code, if the commit was sent.
        code: Option<ErrorCode>,
    },
    /// The partition has no committed offset and `auto.offset.reset` is `none`. It stops until a seek.
    #[error("{0} has no committed offset and auto.offset.reset is none")]
    NoOffset(TopicPartition),
    /// The position is outside the log and `auto.offset.reset` is `none`. The partition stops until a seek.
    #[error("{partition}: offset {offset} is out of range and auto.offset.reset is none")]
    #[non_exhaustive]
    OffsetOutOfRange {
        /// The partition whose consumption stopped because its position is out of range.
        partition: TopicPartition,
        /// The position that is out of range.
        offset: i64,
    },
    /// Records that were delivered are no longer in the log (KIP-320), and `auto.offset.reset` is `none`. The partition stops
    /// until a seek.
    #[error(
        "{partition}: the log was truncated to offset {divergent_offset}, before the position {position}"
    )]
    #[non_exhaustive]
    LogTruncated {
        /// The partition whose log was truncated.
        partition: TopicPartition,
        /// The consumer's position when the truncation was detected.
        position: i64,
        /// The first offset at which the new leader's log differs.
        divergent_offset: i64,
    },

    /// A record can never be sent with this configuration. Nothing was sent, and the producer remains usable.
    #[error("the record needs {needed_bytes} bytes, but {property} is {limit_bytes}; raise it")]
    #[non_exhaustive]
    SendTooLarge {
        /// The property that is too low for the record: `max.request.size` or `buffer.memory`.
        property: &'static str,
        /// The value that `max.request.size` or `buffer.memory` would need for the record to be sent.
        needed_bytes: usize,
        /// The current value of the property that is too low for the record.
        limit_bytes: usize,
    },
    /// Some records could not be delivered, and no [`Delivery`](crate::Delivery) has returned their error to the
    /// application.
    #[error("{records} {} not delivered: {first}", if *records == 1 { "record was" } else { "records were" })]
    #[non_exhaustive]
    Undelivered {
        /// The number of records that failed.
        records: u64,
        /// The error of the first record that failed.
        first: Box<Error>,
    },
    /// The transaction cannot commit. Call [`abort_transaction`](crate::Producer::abort_transaction), then begin another.
    #[error("the transaction must be aborted: {0}")]
    AbortRequired(Box<Error>),
    /// The record's transaction was aborted before the record was acknowledged.
    #[error("the transaction was aborted")]
    TransactionAborted,
    /// The producer is fenced or has failed for good. Close it.
    #[error("the producer cannot continue: {0}")]
    ProducerFailed(Box<Error>),

    /// An offset was not stored, because its partition was revoked or sought after the record was returned. The partition's
    /// owner reads the record again.
    #[error(
        "cannot store offset {offset} of {partition}: the partition was revoked or sought, or has not reached it"
    )]
    #[non_exhaustive]
    NotOwned {
        /// The partition that the offset belongs to.
        partition: TopicPartition,
        /// The offset that was not stored.
        offset: i64,
    },
}

impl Error {
    /// Kafka's error code, if a broker sent one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            // A code that Java's consumer does not expect in a response has none of its usual consequences.
            Self::Broker { handling: Some(Handling::Unexpected | Handling::IllegalState), .. } => None,
            Self::Broker { code, .. } => Some(*code),
            Self::CommitFailed { code, .. } => *code,
            Self::Timeout { last, .. } => last.as_ref()?.code(),
            Self::Undelivered { first: cause, .. }
            | Self::AbortRequired(cause)
            | Self::ProducerFailed(cause) => cause.code(),
            _ => None,
        }
    }

    /// Whether the call that failed with this error may succeed later without a change of configuration.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Connection { .. } | Self::Timeout { .. } | Self::BudgetHeld { .. } => true,
            Self::Broker { handling: Some(handling), .. } => *handling == Handling::Retry,
            Self::Broker { code, .. } => code.is_retriable(),
            _ => false,
        }
    }

    pub(crate) fn config(name: &'static str, reason: impl Into<String>) -> Self {
        Self::Config { name, reason: reason.into() }
    }

    pub(crate) fn broker(context: impl Into<String>, code: ErrorCode, message: Option<String>) -> Self {
        let message = message.filter(|text| !text.is_empty());
        Self::Broker { context: context.into(), code, message, topic: None, handling: None }
    }

    /// Adds the name of the affected topic to a broker's error.
    pub(crate) fn about(mut self, name: &Arc<str>) -> Self {
        if let Self::Broker { topic, .. } = &mut self {
            *topic = Some(name.clone());
        }
        self
    }

    pub(crate) fn timeout(operation: impl Into<String>, after: Duration, last: Option<Error>) -> Self {
        Self::Timeout { operation: operation.into(), after, last: last.map(Box::new) }
    }
}

impl From<weir_rpc::Error> for Error {
    fn from(error: weir_rpc::Error) -> Self {
        use weir_rpc::Error as Rpc;
        match error {
            Rpc::Connection { address, cause } => Self::Connection { address, cause: Arc::new(cause) },
            Rpc::Tls { address, reason } => Self::Tls { address, reason },
            Rpc::Authentication { address, mechanism, reason } => {
                Self::Authentication { address, mechanism, reason }
            }
            Rpc::ApiVersions { address, code } => {
                Self::broker(format!("ApiVersions to {address}"), code, None)
            }
            Rpc::Protocol { address, reason } => Self::Protocol { address, reason },
            Rpc::ResponseTooLarge { address, api, size_bytes, limit_bytes } => {
                Self::ResponseTooLarge { address, api, size_bytes, limit_bytes }
            }
            Rpc::Unsupported(reason) => Self::Unsupported(reason),
            error => Self::Usage(error.to_string()),
        }
    }
}

/// Turns an error code into a result.
pub(crate) fn check(code: ErrorCode, context: impl FnOnce() -> String) -> Result<()> {
    if code.is_ok() { Ok(()) } else { Err(Error::broker(context(), code, None)) }
}

/// A peer's text without line breaks or terminal controls.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}
