//! Refuses startup if a stored dynamic config refers to a value that its config provider cannot give.

use weir_metadata::properties::{BrokerConfig, Handling, Scope, keys, lookup};

/// Fails if a stored dynamic config in `config` has an unresolved config provider reference, unless the property has no
/// effect in weir. At startup there is no previous value to keep, and falling back to the file's value or the default could
/// delete data.
pub(super) fn check(config: &BrokerConfig) -> Result<(), String> {
    let has_effect =
        |name: &str| lookup(Scope::Broker, name).is_none_or(|row| row.handling == Handling::Served);
    let Some((name, reason)) = config.unresolved_dynamic().find(|(name, _)| has_effect(name)) else {
        return Ok(());
    };
    let (reason, list) = (config.hide(reason), keys::DYNAMIC_CONFIG_IGNORE.name);
    Err(format!(
        "cannot resolve the dynamic config {name}: {reason}; restore it, or write the intended value in the \
         properties file and add the name to {list}"
    ))
}
