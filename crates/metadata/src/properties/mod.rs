//! The property table and what is read from it: validation, typed access, resolution, descriptions.
//!
//! One table (`table/*.txt`) names every property a broker meets, with type, default, range, how it may change, what
//! weir does with it and what it costs in memory. Start-up, `DescribeConfigs`, `weir plan`, `weir doctor` and the docs
//! read the same rows. A new property is one line there and, where code reads it, one line in `keys.rs`.
//!
//! Values are parsed as Kafka parses them:
//!
//! - Lists are split at commas, without the ASCII white space around them. Repeated elements are dropped, as in Kafka
//!   4, except in lists of throttled replicas.
//! - Whole numbers are decimal, with an optional sign. Other scripts' digits count too, except in throttle rates and
//!   group configs.
//! - Floating-point numbers are decimal, with an optional exponent and `d` or `f` suffix.
//! - Booleans, listener names and security protocols ignore case. Other words ignore it only where Kafka's validator
//!   does.

mod authentication;
mod authorization;
mod broker_config;
mod check;
pub mod cluster;
pub mod combined;
mod consumer_groups;
mod cordon;
mod declared_topics;
mod describe;
mod dynamic;
mod file;
mod group_config;
mod java;
pub mod keys;
mod layer;
mod listeners;
mod load;
mod markdown;
mod misspelled;
mod note;
mod offset_reset;
pub mod older_reading;
mod per_listener;
mod providers;
mod release;
mod secrets;
mod source;
pub mod standalone;
mod suggest;
mod table;
pub mod tiering;
mod topic_check;
mod topic_config;
mod unhonoured;
mod value;

pub use authentication::is_authentication_property;
pub use authorization::without_authorizer;
pub use broker_config::{BrokerConfig, Ceilings};
pub use consumer_groups::assignor_name;
pub(crate) use describe::describe_new_topic;
pub use describe::{
    ConfigEntry, Describe, describe_broker, describe_broker_defaults, describe_group, describe_topic,
};
pub(crate) use dynamic::validate_broker_change;
pub use dynamic::{ConfigOp, apply_config_op, validate_broker_configs};
pub(crate) use dynamic::{validate_client_metrics_configs, validate_group_configs};
pub use file::{Origin, PropertySet, Setting};
pub use keys::Key;
pub use listeners::{Listener, Listeners, SecurityProtocol};
pub use load::{Loaded, StartErrors};
pub use markdown::to_markdown;
pub use note::{Note, NoteLevel};
pub use offset_reset::OffsetReset;
pub use per_listener::{ListenerSetting, overridden_property};
pub use providers::{ConfigProvider, ConfigProviders, OpenProviders, WantedKeys};
pub use release::{Aspect, Difference, Release, differences_of_3_9};
pub use secrets::{Reference, references};
pub use source::{ConfigSource, ConfigSynonym};
pub use suggest::{meant, nearest};
pub use table::{Change, Handling, Importance, Property, Scope, lookup, properties};
pub(crate) use topic_check::validate_topic_change;
pub(crate) use topic_check::validate_topic_configs;
pub(crate) use topic_config::canonical_topic_value;
pub use topic_config::{CompressionType, TimestampType, TopicConfig};
pub use value::{FromValue, PropertyType, Range, Value};

/// Overrides of one config resource by name, as they stand in the metadata log.
pub type ConfigMap = imbl::OrdMap<String, String>;
