//! What consumer groups need from the broker: their settings and the cluster's topics.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;

use weir_protocol::wire::Uuid;

use super::Assignor;
use crate::typed_group::{ShareSettings, StreamsSettings};

/// Supplies a shard with settings and topics. It is called under the shard's lock and must not block.
pub trait ConsumerEnvironment: Debug + Send + Sync + RefUnwindSafe {
    /// The settings of a consumer group, with its group configs applied.
    fn settings(&self, group_id: &str) -> ConsumerSettings<'_>;

    /// A snapshot of the cluster's current topics.
    fn topics(&self) -> Box<dyn TopicCatalog>;

    /// The settings of one share group.
    fn share_settings(&self, _group_id: &str) -> ShareSettings {
        ShareSettings::default()
    }

    /// The settings of one streams group.
    fn streams_settings(&self, _group_id: &str) -> StreamsSettings {
        StreamsSettings::default()
    }
}

/// An immutable view of the cluster's topics.
pub trait TopicCatalog {
    /// The version of this topic catalog. Two catalogs whose topics differ have different versions.
    fn version(&self) -> i64;

    /// Id and partition count of a topic.
    fn by_name(&self, name: &str) -> Option<(Uuid, i32)>;

    /// The name of a topic.
    fn name_of(&self, id: Uuid) -> Option<&str>;
}

/// The `group.consumer.*` properties. The default is Kafka's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumerSettings<'a> {
    /// `group.consumer.session.timeout.ms`.
    pub session_timeout_ms: i32,
    /// The interval at which members send heartbeats (`group.consumer.heartbeat.interval.ms`).
    pub heartbeat_interval_ms: i32,
    /// `group.consumer.assignment.interval.ms`: the shortest time between two target assignments.
    pub assignment_interval_ms: i32,
    /// `group.consumer.max.size`.
    pub max_size: usize,
    /// `group.consumer.assignors`; the first is the default.
    pub assignors: &'a [Assignor],
    /// `group.consumer.migration.policy` lets a classic group with members become a consumer group.
    pub allows_upgrade: bool,
    /// `group.consumer.migration.policy` lets a consumer group of classic members become a classic group.
    pub allows_downgrade: bool,
}

impl Default for ConsumerSettings<'_> {
    fn default() -> Self {
        ConsumerSettings {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            max_size: i32::MAX as usize,
            assignors: &[Assignor::Uniform, Assignor::Range],
            allows_upgrade: true,
            allows_downgrade: true,
        }
    }
}

/// The consumer group settings and the view of the cluster's topics that apply to one request.
pub(crate) struct Context<'a> {
    pub(crate) settings: ConsumerSettings<'a>,
    pub(crate) topics: Box<dyn TopicCatalog>,
}

impl<'a> Context<'a> {
    pub(crate) fn of(environment: &'a dyn ConsumerEnvironment, group_id: &str) -> Self {
        Context { settings: environment.settings(group_id), topics: environment.topics() }
    }
}
