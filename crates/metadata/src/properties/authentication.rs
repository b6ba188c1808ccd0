//! Checks of the properties for authentication and secrets that need no file.

use super::broker_config::BrokerConfig;
use super::layer::Layer;
use super::listeners::Listener;
use super::note::{Note, NoteLevel, note};
use super::per_listener::overridden_property;
use super::table::{Scope, lookup};
use super::{ConfigMap, keys};
use crate::MetadataError;

const PRINCIPAL_BUILDER: &str = "principal.builder.class";

pub(super) fn check(config: &BrokerConfig, errors: &mut Vec<MetadataError>, notes: &mut Vec<Note>) {
    let written = config.written();
    // An unresolved config provider reference is an error, because its literal text could become a password. A plaintext
    // server without providers gets only a warning, because its data may already be in a directory of that literal name.
    let is_secured =
        |listener: &Listener| listener.security_protocol.uses_sasl() || listener.security_protocol.uses_tls();
    let is_strict =
        !config.get(keys::CONFIG_PROVIDERS).is_empty() || config.listeners().bind.iter().any(is_secured);
    errors.extend(written.unresolved().filter(|_| is_strict).map(|name| {
        MetadataError::Conflict(format!(
            "{name} refers to a config provider that is not configured; name it in config.providers and set \
             config.providers.<name>.class"
        ))
    }));
    for (name, setting) in written.iter() {
        let value = setting.value.trim();
        if is_custom_builder(name, value) {
            errors.push(MetadataError::NotServed {
                name: name.to_owned(),
                what: format!("the Java class {value}"),
                remedy: "weir cannot run it; remove the property, and use ssl.principal.mapping.rules or \
                         sasl.kerberos.principal.to.local.rules"
                    .to_owned(),
            });
        } else if !written.is_provided(name)
            && value.split("${").skip(1).any(|rest| rest.starts_with(char::is_alphabetic))
        {
            let text = "${...} is taken literally; a reference has the form ${provider:key} and needs config.providers";
            notes.push(note(NoteLevel::Warning, name, text.to_owned()));
        }
    }
}

fn is_custom_builder(name: &str, class: &str) -> bool {
    let built_in = lookup(Scope::Broker, PRINCIPAL_BUILDER).and_then(|row| row.default);
    (name == PRINCIPAL_BUILDER || (name.starts_with("listener.name.") && name.ends_with(PRINCIPAL_BUILDER)))
        && !class.is_empty()
        && Some(class) != built_in
}

/// Returns the names in `configs` that set a custom principal builder class. Their values are looked up in the dynamic
/// configs `layer`.
pub(super) fn principal_builders<'a>(layer: &Layer, configs: &'a ConfigMap) -> Vec<&'a str> {
    let names = configs.keys().map(String::as_str);
    names.filter(|name| layer.text(name).is_some_and(|class| is_custom_builder(name, class.trim()))).collect()
}

/// Whether `name` is a SASL or principal property, with or without a listener's prefix. Such properties are read only from
/// the properties file, not from dynamic configs.
pub fn is_authentication_property(name: &str) -> bool {
    let is_prefixed = match overridden_property(name) {
        Some(row) => row.name.starts_with("sasl.") || row.name.ends_with(".reauth.ms"),
        // An unknown property with a listener prefix may belong to a SASL plug-in, so treat it as an authentication property
        // if `.sasl.` follows the listener's name.
        None => name.strip_prefix("listener.name.").is_some_and(|rest| rest.contains(".sasl.")),
    };
    is_prefixed || name.starts_with("sasl.") || name.ends_with(PRINCIPAL_BUILDER)
}

/// The names among `configs` that look like dynamic changes of authentication, but would have no effect.
pub(super) fn ineffective_changes<'a>(broker: &BrokerConfig, configs: &'a ConfigMap) -> Vec<&'a str> {
    let has_sasl = broker.listeners().bind.iter().any(|listener| listener.security_protocol.uses_sasl());
    let is_stored = |name: &String, value| {
        [broker.dynamic(), broker.dynamic_default()].iter().any(|it| it.get(name) == Some(value))
    };
    (configs
        .iter()
        .filter(|(name, value)| has_sasl && is_authentication_property(name) && !is_stored(name, *value)))
    .map(|(name, _)| name.as_str())
    .collect()
}
