//! The options with which a binding creates a consumer.

use weir_client::ConsumerConfig;

use crate::{LogLevel, Result};

/// Selects whether a consumer behaves like Java's consumer or like librdkafka where the two differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// The rules of Java's consumer. Topics, a pattern and a manual assignment exclude each other. A revocation ends a
    /// pause. The error of a partition that waits for a seek is repeated by each poll that has no records. Only `poll` and
    /// `position` look up positions. A synchronous commit waits for a missing topic.
    Java,
    /// The rules of librdkafka. The application may assign any partitions while it is subscribed, and a first subscription
    /// drops a manual assignment. A pause survives a rebalance, and a partition's error is returned once.
    Librdkafka,
}

/// The options of a [`Consumer`](crate::Consumer).
#[derive(Clone)]
pub struct Options {
    /// Whether the rules of Java's consumer or of librdkafka apply.
    pub dialect: Dialect,
    /// Properties of weir-client's consumer. The binding applies its language's defaults.
    pub properties: Vec<(String, String)>,
    /// The names of the assignors that the binding runs, in place of `partition.assignment.strategy`.
    pub assignors: Vec<String>,
    /// Whether all assignors that the binding runs use the cooperative rebalance protocol.
    pub is_cooperative: bool,
    /// Whether polls return [`Event::EndOfPartition`](crate::Event::EndOfPartition).
    pub reports_ends: bool,
    /// Whether automatic commits yield [`Event::Committed`](crate::Event::Committed).
    pub reports_auto_commits: bool,
    /// Whether to log in with tokens from [`Consumer::set_token`](crate::Consumer::set_token), in place of all `sasl.*`.
    pub asks_for_tokens: bool,
    /// The most detailed level of log lines that is kept.
    pub log_level: LogLevel,
}

impl Options {
    /// Creates consumer options for `dialect`, with no properties set and all optional events turned off.
    pub fn new(dialect: Dialect) -> Self {
        Self {
            dialect,
            properties: Vec::new(),
            assignors: Vec::new(),
            is_cooperative: false,
            reports_ends: false,
            reports_auto_commits: false,
            asks_for_tokens: false,
            log_level: LogLevel::Info,
        }
    }

    /// Applies the properties to `config`, which has the defaults.
    pub(crate) fn config(&self, mut config: ConsumerConfig) -> Result<ConsumerConfig> {
        for (name, value) in &self.properties {
            config.set(name, value)?;
            // An empty value normally unsets a property, but an empty `group.id` is kept, because Java's clients before 4.0
            // commit with one.
            if self.dialect == Dialect::Java && name == "group.id" && value.is_empty() {
                config = config.group_id("");
            }
        }
        Ok(config)
    }
}

/// Whether weir-client's consumer has a configuration property of the given name.
pub fn is_property(name: &str) -> bool {
    !matches!(ConsumerConfig::default().set(name, ""), Err(weir_client::Error::UnknownProperty(_)))
}
