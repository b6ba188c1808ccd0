//! The controller of a quorum of one, as a pure function: (image, command) -> (records, response).
//!
//! A [`Controller`] is a view of the committed image, made for one command. The caller appends the records in one batch,
//! syncs, replays them and only then sends the response. Decisions inside a command see the records of the items before
//! them, because each accepted item is applied to a private copy of the image. Codes and messages are those of Kafka's
//! own controller, so that its tools print what their users know.

mod acls;
mod api_error;
mod batch;
mod bootstrap;
mod brokers;
mod configs;
mod features;
mod partitions;
mod quotas;
mod scram;
mod tokens;
mod topic_name;
mod topics;

#[cfg(test)]
mod tests;

pub use acls::DeletedAcls;
pub use api_error::ApiError;
pub use batch::MAX_RECORDS_PER_USER_OP;
pub use bootstrap::{activation_records, bootstrap_records, new_cluster_records};
pub use brokers::{BrokerRegistration, ProducerIdBlock};
pub use configs::{ConfigMode, check_config_resources, to_incremental};
pub use features::KRAFT_VERSION;
pub use features::{
    GROUP_VERSION, SHARE_VERSION, STREAMS_VERSION, SUPPORTED_FEATURES, SupportedFeature, TRANSACTION_VERSION,
    unsupported_features,
};
pub use quotas::{MutationQuota, names as quota_names};
pub use scram::ScramKeys;
pub use topic_name::{is_internal_topic, validate_topic_name};
pub use topics::creation_configs;

use crate::image::MetadataImage;
use crate::properties::BrokerConfig;
use crate::record_frame::VersionedRecord;

/// The records and the response that a command produced.
#[derive(Debug, Clone, PartialEq)]
pub struct ControllerResult<R> {
    /// Records to append, sync and replay before the response is sent. If there are none, the caller responds
    /// at once.
    pub records: Vec<VersionedRecord>,
    /// The response to the controller command. It may be sent only once the command's metadata records are durable.
    pub reply: R,
    /// Whether the command's metadata records must be written in one batch. Otherwise the caller may split them into batches
    /// anywhere.
    pub is_atomic: bool,
    /// The limits that caused items of the request to be refused, each listed once.
    pub limits: Vec<LimitReached>,
}

/// A limit that caused an item of a command to be refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LimitReached {
    /// The name of the property that sets the limit which was reached.
    pub property: &'static str,
    /// The error message that the client gets for the first refused item. It says what was refused and gives the limit's
    /// value.
    pub message: String,
}

impl<R> ControllerResult<R> {
    fn atomic(records: Vec<VersionedRecord>, reply: R) -> Self {
        Self { records, reply, is_atomic: true, limits: Vec::new() }
    }

    fn divisible(records: Vec<VersionedRecord>, reply: R) -> Self {
        Self { records, reply, is_atomic: false, limits: Vec::new() }
    }

    /// The result of a command that changes no metadata.
    pub fn without_records(reply: R) -> Self {
        Self::atomic(Vec::new(), reply)
    }
}

impl<R> From<Result<ControllerResult<R>, ApiError>> for ControllerResult<Result<R, ApiError>> {
    /// Turns an error into a command result that has a response and no metadata records.
    fn from(result: Result<ControllerResult<R>, ApiError>) -> Self {
        match result {
            Ok(ControllerResult { records, reply, is_atomic, limits }) => {
                Self { records, reply: Ok(reply), is_atomic, limits }
            }
            Err(error) => Self::without_records(Err(error)),
        }
    }
}

/// The memory budget from which the metadata is reserved as it grows.
pub trait MetadataMemory: std::fmt::Debug + Sync + std::panic::RefUnwindSafe {
    /// Reserves memory for `partitions` partitions in total and a metadata image of `image_bytes`. Returns false if that
    /// memory is not available.
    fn reserve(&self, partitions: usize, image_bytes: usize) -> bool;

    /// Reserves memory like [`Self::reserve`], but for a change of a retention config. Such a change frees memory and disk
    /// space, so it may be granted memory that other changes are refused.
    fn reserve_for_retention(&self, partitions: usize, image_bytes: usize) -> bool {
        self.reserve(partitions, image_bytes)
    }
}

/// The controller's logic for deciding requests against one committed metadata image.
#[derive(Debug, Clone, Copy)]
pub struct Controller<'a> {
    image: &'a MetadataImage,
    config: &'a BrokerConfig,
    memory: Option<&'a dyn MetadataMemory>,
    mutation_quota: Option<&'a dyn MutationQuota>,
    broker_refusals: Option<&'a BrokerRefusals>,
    kraft_version: i16,
}

/// The error code and the message for each broker resource, by name, whose config change is refused.
pub type BrokerRefusals = std::collections::BTreeMap<String, (weir_protocol::messages::ErrorCode, String)>;

impl<'a> Controller<'a> {
    /// Creates a controller that handles commands against the metadata `image` with the broker configuration `config`.
    pub fn new(image: &'a MetadataImage, config: &'a BrokerConfig) -> Self {
        Self { image, config, memory: None, mutation_quota: None, broker_refusals: None, kraft_version: 0 }
    }

    /// Makes the controller take `refusals` as the result of validating a request's broker configs. The caller has validated
    /// them beforehand, because that reads key stores and asks config providers, which may block.
    pub fn with_broker_refusals(self, refusals: &'a BrokerRefusals) -> Self {
        Self { broker_refusals: Some(refusals), ..self }
    }

    /// Tells the controller the quorum's level of `kraft.version`.
    pub fn with_kraft_version(self, kraft_version: i16) -> Self {
        Self { kraft_version, ..self }
    }

    /// Makes the controller reserve from `memory` before the metadata grows.
    pub fn with_memory(self, memory: &'a dyn MetadataMemory) -> Self {
        Self { memory: Some(memory), ..self }
    }

    /// The offset in the metadata log that the next appended record will get.
    fn next_offset(&self) -> i64 {
        self.image.last_offset().saturating_add(1)
    }
}
