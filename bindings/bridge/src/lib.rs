//! A blocking form of weir-client's consumer, shared by the Java and Python bindings.
//!
//! The consumers of a [`Process`] share threads for fetches and heartbeats. The bridge never calls Java or Python code: what
//! the application has to do is an [`Event`] that a blocking call returns, so a callback runs on the application's thread
//! and may call the consumer. A blocking call ends after the time slice that it is given, and repeating it loses nothing.
//!
//! No lock is held during a callback. Between time slices, Java checks for an interrupt and Python for signals. Records are
//! copied and their buffers released inside the poll, so an application cannot tie up `buffer.memory`. `Dialect` selects the
//! few behaviours in which Kafka's consumer and librdkafka differ.

mod allocator;
mod commits;
mod consumer;
mod error;
mod events;
mod host;
mod logins;
mod logs;
mod options;
mod process;
mod request;
mod runtime;
mod tokens;

pub use weir_client::embed::{Activity, Connections, Measure, Statistics, Subject};
pub use weir_client::embed::{
    BrokerInfo, ClusterInfo, GroupMember, Leave, PartitionInfo, PartitionState, Prefetch,
    Selection as Subscription, Start, TopicInfo,
};
pub use weir_client::{
    ConsumerStatus, ErrorCode, GroupMetadata, Header, ListedOffset, MemberState, OAuthToken,
    OffsetAndMetadata, OffsetSpec, Offsets, PoolMetrics, Record, TimestampType, TopicPartition,
};

pub use self::allocator::Allocator;
pub use self::consumer::{Consumer, Limits, Metrics, Step};
pub use self::error::{Error, Kind, Result, guard};
pub use self::events::{Answer, Event, EventId};
pub use self::logs::{LogLevel, LogLine};
pub use self::options::{Dialect, Options, is_property};
pub use self::process::{Copies, Process, ProcessMetrics, parse_size};
pub use self::request::Request;
