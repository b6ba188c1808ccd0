//! Warns of dynamic configs that are stored and have no effect.

use std::collections::BTreeMap;

use weir_metadata::image::{MetadataDelta, MetadataImage, resource_type};
use weir_metadata::properties::{BrokerConfig, ConfigMap, Scope};

/// The limit on warnings about ineffective configs, because a broker's dynamic configs may have any number of unknown names.
const MAX_LINES: usize = 128;

/// The dynamic configs of one resource before and after a change.
struct Change<'a> {
    scope: Scope,
    kind: &'static str,
    name: &'a str,
    before: ConfigMap,
    after: &'a ConfigMap,
}

/// Warns of the topic and group configs that are new or have changed in `new`.
pub(super) fn warn(config: &BrokerConfig, old: &MetadataImage, new: &MetadataImage, delta: &MetadataDelta) {
    let changes = delta.configs_changed.iter().filter_map(|changed| {
        let (scope, kind) = match changed.resource_type {
            resource_type::TOPIC => (Scope::Topic, "topic"),
            resource_type::GROUP => (Scope::Group, "group"),
            _ => return None,
        };
        let before = old.configs().of(changed.resource_type, &changed.name);
        let after = new.configs().get(changed.resource_type, &changed.name)?;
        Some(Change { scope, kind, name: changed.name.as_str(), before, after })
    });
    log(config, changes);
}

/// Warns of the dynamic broker configs that are new or have changed in `new`.
pub(super) fn warn_of_broker(old: &BrokerConfig, new: &BrokerConfig) {
    let (scope, node_id) = (Scope::Broker, new.node_id().to_string());
    let before = old.dynamic_default().clone();
    let of_all = Change { scope, kind: "all brokers", name: "", before, after: new.dynamic_default() };
    let own =
        Change { scope, kind: "broker", name: &node_id, before: old.dynamic().clone(), after: new.dynamic() };
    log(new, [of_all, own].into_iter());
}

/// Logs one line for each changed config without effect, however many resources have it.
fn log<'a>(config: &BrokerConfig, changes: impl Iterator<Item = Change<'a>>) {
    // For each ineffective config, by resource type and name: why it has no effect, the first resource that has it, and the
    // number of other such resources.
    let mut found: BTreeMap<(&str, &str), (String, &str, usize)> = BTreeMap::new();
    'resources: for Change { scope, kind, name: resource, before, after } in changes {
        for (name, text) in after.iter().filter(|(name, text)| before.get(*name) != Some(*text)) {
            let Some(reason) = config.why_without_effect(scope, name, text) else { continue };
            if found.len() == MAX_LINES {
                tracing::warn!(
                    "more than {MAX_LINES} dynamic configs have no effect; only the first are listed"
                );
                break 'resources;
            }
            let entry = found.entry((kind, name.as_str()));
            entry.and_modify(|(.., others)| *others += 1).or_insert((reason, resource, 0));
        }
    }
    for ((resource_type, property), (reason, name, others)) in found {
        // Remove control characters before logging the reason, because it may repeat a part of the config's name.
        let reason = reason.replace(char::is_control, " ");
        tracing::warn!(resource_type, name, others, property, "{reason}");
    }
}
