//! An async Kafka client with a hard memory bound, for Apache Kafka 2.1 or newer and for weir. It runs on Tokio.

#![warn(missing_docs, rustdoc::private_intra_doc_links)]

mod admin;
mod cluster;
mod config;
mod consumer;
mod error;
#[doc(hidden)]
pub mod fuzz;
mod group;
#[cfg(any(test, doctest))]
mod guide;
mod handling;
#[doc(hidden)]
pub mod origin;
mod partition;
mod producer;
#[doc(hidden)]
pub mod raw;
mod storage;

#[doc(hidden)]
pub use admin::SeenLog;
pub use admin::{Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType, QuotaEntity};
pub use admin::{
    Admin, Broker, BrokerMemory, ClusterDescription, ConfigChange, ConfigEntry, ConfigResource, ConfigSource,
    ConfigSynonym, Configs, Feature, GroupDescription, GroupListing, MemberDescription, NewPartitions,
    NewTopic, PartitionDescription, Quorum, ScramCredentials, ScramMechanism, ScramPassword,
    TopicDescription, Voter,
};
pub use admin::{OpenTransaction, Reassignment, TransactionDescription};
pub use config::{ClientConfig, OAuthToken, SecurityProtocol};
#[doc(hidden)]
pub use consumer::embed;
pub use consumer::{
    Consumer, ConsumerConfig, ConsumerEvent, ConsumerHandle, ConsumerStatus, HeldPolicy, LimitMetrics,
    MemoryLimit, MemoryPool, OffsetReset, PoolMetrics, RebalanceListener, Record,
};
pub use error::{Error, Result};
pub use group::{Assignor, GroupMetadata, GroupProtocol, MemberState};
pub use partition::{IsolationLevel, ListedOffset, OffsetAndMetadata, OffsetSpec, Offsets, TopicPartition};
pub use producer::{
    Acks, Delivery, Partitioner, Producer, ProducerConfig, ProducerMetrics, ProducerRecord, RecordMetadata,
};
pub use weir_protocol::messages::ErrorCode;
pub use weir_protocol::records::{Codec, Header, Headers, TimestampType};
