//! Reads properties that have not been validated, as the scripts of Kafka's images do.

use weir_metadata::properties::PropertySet;

pub(super) fn value<'a>(settings: &'a PropertySet, property: &str) -> Option<&'a str> {
    settings.get(property).map(|it| it.value.trim())
}

pub(super) fn words(text: &str) -> Vec<String> {
    text.split([',', ';', ' ']).filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

/// The lower-case entries of a property, or of `default` if it is not set.
pub(super) fn list(settings: &PropertySet, property: &str, default: &str) -> Vec<String> {
    words(&value(settings, property).unwrap_or(default).to_lowercase())
}

/// The lower-case names of the listeners whose security protocol contains `word`.
pub(super) fn listeners(settings: &PropertySet, word: &str) -> Vec<String> {
    let map = value(settings, "listener.security.protocol.map");
    let entries = map
        .or(value(settings, "listeners"))
        .unwrap_or_default()
        .split(',')
        .filter_map(|it| it.split_once(':'));
    let secured = entries
        .filter(|(name, protocol)| if map.is_some() { protocol.contains(word) } else { name.contains(word) });
    secured.map(|(name, _)| name.trim().to_lowercase()).collect()
}
