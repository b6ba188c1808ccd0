//! Errors of this crate: what is invalid, where, and the limit that it exceeds.

use thiserror::Error;
use weir_protocol::wire::{DecodeError, EncodeError};

/// An error in a property, in a metadata record or in replaying the metadata log.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MetadataError {
    /// An invalid value of a property. `reason` names the limit.
    #[error("{} for {name}: {reason}", shown(.value))]
    InvalidValue {
        /// The name of the invalid property, as it was written.
        name: String,
        /// The value as it was written, `[hidden]` for a password.
        value: String,
        /// A description of the values that the property accepts.
        reason: String,
    },
    /// Properties that contradict each other.
    #[error("{0}")]
    Conflict(String),
    /// A property, or its value, requests a feature that this server does not support.
    #[error("{name} requests {what}; {remedy}")]
    NotServed {
        /// The name of the property that requests an unsupported feature.
        name: String,
        /// The unsupported feature that the property requests.
        what: String,
        /// What the operator should configure instead of the unsupported setting.
        remedy: String,
    },
    /// A config name that its resource does not have.
    #[error("unknown {scope} config name: {name}{}", suggest(.nearest))]
    UnknownConfig {
        /// The kind of resource that has no such config: `topic`, `group` or `client metrics`.
        scope: &'static str,
        /// The config name that was not recognized.
        name: String,
        /// The known config name that is most similar to the unknown one.
        nearest: Option<String>,
    },
    /// A properties file has a line that cannot be parsed.
    #[error("properties file, line {line}: {reason}")]
    MalformedFile {
        /// The number of the malformed line in the properties file, from 1.
        line: usize,
        /// Why the line cannot be parsed.
        reason: String,
    },
    /// A property override is not of the form `name=value`.
    #[error("override {0} is not of the form name=value")]
    MalformedOverride(String),
    /// A metadata record of a type that this version does not know: the log was written by a newer Kafka.
    #[error("metadata record of unknown type {key}")]
    UnknownRecord {
        /// The record type found in the frame.
        key: i16,
    },
    /// A metadata record of a version that this version does not know: the log was written by a newer Kafka.
    #[error("{name} has unknown version {version}; the highest supported version is {highest}")]
    UnknownRecordVersion {
        /// Kafka's name for the type of the metadata record whose version is unknown.
        name: &'static str,
        /// The version found in the metadata record.
        version: i16,
        /// The highest version of this metadata record that weir knows.
        highest: i16,
    },
    /// A metadata record that does not decode.
    #[error("cannot decode {what}: {source}")]
    Decode {
        /// Kafka's name for the type of the metadata record that cannot be decoded.
        what: &'static str,
        /// The decoder's error.
        source: DecodeError,
    },
    /// A metadata record that cannot be written.
    #[error("cannot encode {what}: {source}")]
    Encode {
        /// Kafka's name for the type of the metadata record that cannot be encoded.
        what: &'static str,
        /// The error from encoding the metadata record.
        source: EncodeError,
    },
    /// A metadata record that does not fit the records before it: the log is corrupt.
    #[error("{record} at offset {offset} is inconsistent with the preceding records: {reason}")]
    Replay {
        /// Kafka's name for the type of the metadata record that cannot be replayed.
        record: &'static str,
        /// The record's offset in the metadata log.
        offset: i64,
        /// Why the record contradicts the earlier metadata, such as a missing or duplicate entry.
        reason: String,
    },
}

fn shown(value: &str) -> String {
    if value.is_empty() { "empty value".to_owned() } else { format!("invalid value {value}") }
}

impl MetadataError {
    /// Formats this error with the wording that Kafka's tools and clients expect.
    pub(crate) fn kafka_message(&self) -> String {
        match self {
            Self::InvalidValue { name, value, reason } => {
                let mut reason = reason.clone();
                if let Some(first) = reason.get_mut(0..1) {
                    first.make_ascii_uppercase();
                }
                format!("Invalid value {value} for configuration {name}: {reason}")
            }
            Self::UnknownConfig { scope: "client metrics", name, .. } => {
                format!("Unknown client metrics configuration: {name}")
            }
            Self::UnknownConfig { scope, name, .. } => format!("Unknown {scope} config name: {name}"),
            other => other.to_string(),
        }
    }
}

fn suggest(nearest: &Option<String>) -> String {
    nearest.as_ref().map(|name| format!(", did you mean {name}")).unwrap_or_default()
}
