//! Warns of dynamic configs that are stored and have no effect.

use std::collections::BTreeMap;

use weir_metadata::image::{MetadataDelta, MetadataImage, resource_type};
use weir_metadata::properties::{BrokerConfig, Scope};

/// The limit on warnings about ineffective configs, because a broker's dynamic configs may have any number of unknown names.
const MAX_LINES: usize = 128;

/// Logs one line for each dynamic config without effect that is new or has changed in `new`, however many resources have it.
/// `config` has the dynamic configs of `new`.
pub(super) fn warn(config: &BrokerConfig, old: &MetadataImage, new: &MetadataImage, delta: &MetadataDelta) {
    let node_id = config.node_id().to_string();
    // For each ineffective config, by resource type and name: why it has no effect, the first resource that has it, and the
    // number of other such resources.
    let mut found: BTreeMap<(&str, &str), (String, &str, usize)> = BTreeMap::new();
    'resources: for changed in &delta.configs_changed {
        let (scope, kind) = match changed.resource_type {
            resource_type::BROKER if changed.name.is_empty() => (Scope::Broker, "all brokers"),
            resource_type::BROKER if changed.name == node_id => (Scope::Broker, "broker"),
            resource_type::TOPIC => (Scope::Topic, "topic"),
            resource_type::GROUP => (Scope::Group, "group"),
            _ => continue,
        };
        let before = old.configs().of(changed.resource_type, &changed.name);
        let after = new.configs().get(changed.resource_type, &changed.name).into_iter().flatten();
        for (name, text) in after.filter(|(name, text)| before.get(*name) != Some(*text)) {
            let Some(reason) = config.why_without_effect(scope, name, text) else { continue };
            if found.len() == MAX_LINES {
                tracing::warn!(
                    "more than {MAX_LINES} dynamic configs have no effect; only the first are listed"
                );
                break 'resources;
            }
            let entry = found.entry((kind, name.as_str()));
            entry.and_modify(|(.., others)| *others += 1).or_insert((reason, changed.name.as_str(), 0));
        }
    }
    for ((resource_type, property), (reason, name, others)) in found {
        // Remove control characters before logging the reason, because it may repeat a part of the config's name.
        let reason = reason.replace(char::is_control, " ");
        tracing::warn!(resource_type, name, others, property, "{reason}");
    }
}
