//! Refuses startup if a stored dynamic config refers to a value that its config provider cannot give.

use weir_metadata::properties::{BrokerConfig, Handling, Scope, keys, lookup};

/// Checks `config`, which has the stored dynamic configs. At startup there is no previous value to keep, and the file's value
/// or the default could delete data. Only a property that has no effect in weir may stay unresolved.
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
