//! Takes a broker's listeners from the names of its network threads if no setting gives them.

use weir_metadata::properties::Origin;

use super::bundle::Bundle;
use super::details::{Details, MAX_DETAILS};
use crate::pattern::pattern;

/// Notes the listeners in a text with names such as `…-ListenerName(INTERNAL)-SASL_SSL-3`. The text is untrusted.
pub(super) fn note(text: &str, details: &mut Details) {
    if !text.contains("ListenerName(") {
        return;
    }
    let names = pattern!(r"ListenerName\(([\w-]{1,64})\)-((?:SASL_)?(?:PLAINTEXT|SSL))\b");
    for parts in names.captures_iter(text) {
        if details.listeners.len() < MAX_DETAILS {
            details.listeners.insert(parts[1].to_ascii_uppercase(), parts[2].to_owned());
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
    let listeners: Vec<_> = seen.keys().map(|name| format!("{name}://:0")).collect();
    let protocols: Vec<_> = seen.iter().map(|(name, protocol)| format!("{name}:{protocol}")).collect();
    for settings in all.iter_mut().map(|found| &mut found.value.settings) {
        settings.insert("listeners", &listeners.join(","), Origin::Embedded);
        if settings.get(PROTOCOLS).is_none_or(|setting| setting.origin == Origin::Embedded) {
            settings.insert(PROTOCOLS, &protocols.join(","), Origin::Embedded);
        }
    }
}
