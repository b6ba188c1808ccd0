//! Takes a broker's listeners from the names of its network threads, or from other text, if no setting gives them.

use weir_metadata::properties::Origin;

use super::bundle::Bundle;
use super::details::{Details, MAX_DETAILS};
use crate::pattern::pattern;

/// Notes the listeners that a text names: as in `…-ListenerName(INTERNAL)-SASL_SSL-3`, which people shorten, or by their
/// protocol alone. The text is untrusted.
pub(super) fn note(text: &str, details: &mut Details) {
    let is_about_listeners = text.contains("ListenerName(")
        || (text.contains("PLAINTEXT")
            && !text.contains("protocol.map")
            && !text.contains("PROTOCOL_MAP")
            && pattern!(r"(?i-u:listener|network|processor)|监听|网络").is_match(text));
    if !is_about_listeners {
        return;
    }
    let names = pattern!(
        r"ListenerName\(([\w-]{1,64})\)(?:-((?:SASL_)?(?:PLAINTEXT|SSL))\b)?|\b((?:SASL_)?PLAINTEXT)\b"
    );
    for parts in names.captures_iter(text) {
        if let Some(name) = parts.get(1).or(parts.get(3)).filter(|_| details.listeners.len() < MAX_DETAILS) {
            let protocol = details.listeners.entry(name.as_str().to_ascii_uppercase()).or_default();
            if let Some(given) = parts.get(2) {
                given.as_str().clone_into(protocol);
            }
        }
    }
}

/// Adds the listeners found in thread names to the broker's settings, marked as not coming from a file.
pub(super) fn apply(bundle: &mut Bundle) {
    const PROTOCOLS: &str = "listener.security.protocol.map";
    let (all, seen) = (&mut bundle.evidence.server_properties, &bundle.details.listeners);
    if seen.is_empty() || all.iter().any(|found| found.value.has_all_listeners()) {
        return;
    }
    // A protocol that is mentioned alone may be that of a listener with another name.
    let own = seen
        .iter()
        .filter(|(name, protocol)| !protocol.is_empty() || seen.values().all(|other| other != *name));
    let listeners: Vec<_> = own.map(|(name, _)| format!("{name}://:0")).collect();
    let protocols = seen.iter().filter(|(_, protocol)| !protocol.is_empty());
    let protocols: Vec<_> = protocols.map(|(name, protocol)| format!("{name}:{protocol}")).collect();
    for settings in all.iter_mut().map(|found| &mut found.value.settings) {
        settings.insert("listeners", &listeners.join(","), Origin::Embedded);
        if settings.get(PROTOCOLS).is_none_or(|setting| setting.origin == Origin::Embedded) {
            settings.insert(PROTOCOLS, &protocols.join(","), Origin::Embedded);
        }
    }
}
