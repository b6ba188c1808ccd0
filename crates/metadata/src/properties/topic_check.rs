//! Validates the configs of a topic before they are recorded.

use super::broker_config::BrokerConfig;
use super::dynamic::{changed, check_ceilings};
use super::suggest::meant;
use super::table::{Handling, Property, Scope, lookup};
use super::topic_config::TopicConfig;
use super::{ConfigMap, Release};
use crate::MetadataError;

/// Checks all configs that a topic would have after a change.
///
/// # Errors
/// The first unknown name, wrong value or conflict, in Kafka's words.
pub(crate) fn validate_topic_configs(
    broker: &BrokerConfig,
    configs: &ConfigMap,
) -> Result<(), MetadataError> {
    validate(broker, configs, configs, |_| true)
}

/// Validates a change of a topic's configs like [`validate_topic_configs`], but only for the configs that differ from
/// `before` and the conflicts that involve them.
pub(crate) fn validate_topic_change(
    broker: &BrokerConfig,
    before: &ConfigMap,
    after: &ConfigMap,
) -> Result<(), MetadataError> {
    let differing = || before.keys().chain(after.keys()).filter(|name| before.get(*name) != after.get(*name));
    validate(broker, &changed(before, after), after, |part| differing().any(|name| name.contains(part)))
}

/// Validates the topic config values in `set`, and checks the configs in `all` for conflicts that involve a changed config.
/// `touches` returns whether the name of a changed config contains the given text.
fn validate(
    broker: &BrokerConfig,
    set: &ConfigMap,
    all: &ConfigMap,
    touches: impl Fn(&str) -> bool,
) -> Result<(), MetadataError> {
    let release = broker.release();
    for (name, text) in set {
        // A node that follows Kafka 3.9 refuses a topic config that only Kafka 4 has, unless weir supports it. Once stored,
        // such a config would make Kafka 3.9 refuse every later change of the topic's configs.
        let is_known = |row: &&Property| {
            release == Release::Kafka4 || release.has(row) || row.handling == Handling::Served
        };
        let row =
            lookup(Scope::Topic, name).filter(is_known).ok_or_else(|| MetadataError::UnknownConfig {
                scope: "topic",
                name: name.clone(),
                nearest: meant(Scope::Topic, name, text).filter(|nearest| nearest != name),
            })?;
        check_ceilings(broker, name, &release.parse(row, text)?)?;
    }
    let resolved = TopicConfig::resolve(broker, all);
    if ["remote.", "retention.", "cleanup.policy"].into_iter().any(&touches) {
        super::tiering::validate_topic(broker, all, &resolved)?;
    }
    let (min, max) = (resolved.min_compaction_lag_ms, resolved.max_compaction_lag_ms);
    if min > max && touches("compaction.lag.ms") {
        return Err(MetadataError::Conflict(format!(
            "conflict topic config setting min.compaction.lag.ms ({min}) > max.compaction.lag.ms ({max})"
        )));
    }
    Ok(())
}
