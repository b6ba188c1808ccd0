//! Errors in a form that each language maps to its own exceptions or codes.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use weir_client::embed::Handling;

use crate::{ErrorCode, TopicPartition};

/// The result of a call into the bridge.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The category of an [`Error`], such as a timeout or a closed consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// [`Consumer::wakeup`](crate::Consumer::wakeup) was called.
    Wakeup,
    /// A request did not end in time.
    Timeout,
    /// The consumer is closed.
    Closed,
    /// A property has a value that cannot be used.
    Config,
    /// The consumer has no property of that name.
    UnknownProperty,
    /// An argument is invalid.
    InvalidArgument,
    /// The call is not allowed in the consumer's state.
    IllegalState,
    /// The partition is not assigned.
    NotAssigned,
    /// The call needs a `group.id`.
    NoGroup,
    /// A connection could not be opened, or it failed.
    Connection,
    /// The TLS handshake failed.
    Tls,
    /// The SASL credentials were refused.
    Authentication,
    /// A response is not valid, or has an error code that Java's consumer does not expect in it.
    Protocol,
    /// The broker lacks a feature.
    Unsupported,
    /// The broker responded with [`Error::code`].
    Broker,
    /// The consumer is no longer a member of its group.
    CommitFailed,
    /// The partition has no committed offset, and there is no reset policy.
    NoOffset,
    /// The position, [`Error::offset`], is outside the log, and there is no reset policy.
    OffsetOutOfRange,
    /// The broker's log was truncated: it diverges from the consumed records at [`Error::end_offset`], which is before the
    /// consumer's position, [`Error::offset`].
    LogTruncated,
    /// The records from [`Error::offset`] to [`Error::end_offset`] can never fit in `buffer.memory`.
    RecordTooLarge,
    /// The records from [`Error::offset`] to [`Error::end_offset`] cannot be read.
    CorruptRecord,
    /// A response exceeds `control.memory`, or the binding still holds the records that fill `buffer.memory`.
    OutOfMemory,
    /// Too many commits are waiting in the queue.
    QueueFull,
    /// The bridge or the client failed internally, for example by a panic.
    Internal,
}

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// The category of the error, such as a timeout or a closed consumer.
    pub kind: Kind,
    /// A one-line description of the error that includes its cause.
    pub message: String,
    /// The broker's error code.
    pub code: Option<ErrorCode>,
    /// Whether the call that failed may succeed if it is repeated later.
    pub is_retriable: bool,
    /// The topic that the error concerns.
    pub topic: Option<Arc<str>>,
    /// The partition that the error concerns.
    pub partition: Option<i32>,
    /// The position or the first affected offset, depending on the [`Kind`].
    pub offset: Option<i64>,
    /// The divergent offset or the last affected offset, depending on the [`Kind`].
    pub end_offset: Option<i64>,
}

impl Error {
    /// Creates an error with only a kind and a message, and no Kafka error code, topic, partition or offset.
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            code: None,
            is_retriable: matches!(kind, Kind::Timeout | Kind::QueueFull),
            topic: None,
            partition: None,
            offset: None,
            end_offset: None,
        }
    }

    pub(crate) fn closed() -> Self {
        Self::new(Kind::Closed, "the consumer is closed")
    }

    pub(crate) fn not_assigned(id: &TopicPartition) -> Self {
        Self::new(Kind::NotAssigned, format!("{id} is not assigned to this consumer")).at(id, None, None)
    }

    pub(crate) fn panicked(payload: &(dyn Any + Send)) -> Self {
        let text = payload.downcast_ref::<&str>().copied();
        let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
        Self::new(Kind::Internal, format!("weir's consumer panicked: {}", text.unwrap_or("no message")))
    }

    fn at(self, id: &TopicPartition, offset: Option<i64>, end_offset: Option<i64>) -> Self {
        Self { topic: Some(id.topic.clone()), partition: Some(id.partition), offset, end_offset, ..self }
    }
}

impl From<weir_client::Error> for Error {
    fn from(error: weir_client::Error) -> Self {
        use weir_client::Error as Client;
        let of = |kind| Self {
            code: error.code(),
            is_retriable: error.is_retriable(),
            ..Self::new(kind, error.to_string())
        };
        match &error {
            Client::UnknownProperty(_) => of(Kind::UnknownProperty),
            Client::Config { .. } => of(Kind::Config),
            Client::Usage(_) => of(Kind::InvalidArgument),
            Client::Connection { .. } => of(Kind::Connection),
            Client::Tls { .. } => of(Kind::Tls),
            Client::Authentication { .. } => of(Kind::Authentication),
            Client::Protocol { .. } => of(Kind::Protocol),
            Client::Unsupported(_) => of(Kind::Unsupported),
            Client::ResponseTooLarge { .. } | Client::BudgetHeld { .. } => of(Kind::OutOfMemory),
            Client::Broker { handling: Some(Handling::Unexpected), topic, .. } => {
                Self { topic: topic.clone(), ..of(Kind::Protocol) }
            }
            Client::Broker { handling: Some(Handling::IllegalState), .. } => of(Kind::IllegalState),
            // Keep the broker's message unchanged. It lists the supported assignors, and applications match its text.
            Client::Broker { code: ErrorCode::UNSUPPORTED_ASSIGNOR, message: Some(message), .. } => {
                Self { message: message.clone(), ..of(Kind::Broker) }
            }
            Client::Broker { topic, .. } => Self { topic: topic.clone(), ..of(Kind::Broker) },
            Client::Timeout { .. } => of(Kind::Timeout),
            Client::Closed => Self::closed(),
            Client::CommitFailed { code: Some(ErrorCode::REBALANCE_IN_PROGRESS), .. } => {
                let message = "cannot commit while the group is rebalancing; poll, then commit again";
                Self { message: message.to_owned(), ..of(Kind::Broker) }
            }
            Client::CommitFailed { code: Some(ErrorCode::FENCED_INSTANCE_ID), .. } => of(Kind::Broker),
            Client::CommitFailed { .. } => of(Kind::CommitFailed),
            Client::NoOffset(partition) => of(Kind::NoOffset).at(partition, None, None),
            Client::OffsetOutOfRange { partition, offset, .. } => {
                of(Kind::OffsetOutOfRange).at(partition, Some(*offset), None)
            }
            Client::LogTruncated { partition, position, divergent_offset, .. } => {
                of(Kind::LogTruncated).at(partition, Some(*position), Some(*divergent_offset))
            }
            Client::RecordTooLarge { partition, base_offset, last_offset, .. } => {
                of(Kind::RecordTooLarge).at(partition, Some(*base_offset), Some(*last_offset))
            }
            Client::UnreadableBatch { partition, base_offset, last_offset, .. } => {
                of(Kind::CorruptRecord).at(partition, Some(*base_offset), Some(*last_offset))
            }
            _ => of(Kind::Internal),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// Runs `call`, and turns a panic into [`Kind::Internal`].
pub fn guard<T>(call: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|payload| Err(Error::panicked(&*payload)))
}
