//! References to config providers, `${provider:[path:]key}`, and keeping what they resolve to out of messages.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use super::file::PropertySet;

/// The shortest value that is redacted. Shorter values would occur in most messages by chance.
const MIN_HIDDEN_BYTES: usize = 3;

/// A config provider reference, such as `${file:path:key}`, in a property's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference<'a> {
    /// The byte range of the reference within the value.
    pub range: Range<usize>,
    /// The provider's name, as listed in `config.providers`.
    pub provider: &'a str,
    /// The path in a config provider reference; empty if the reference has none.
    pub path: &'a str,
    /// The key that a config provider reference looks up.
    pub key: &'a str,
}

/// The references in `value`, in order. Input is untrusted.
pub fn references(value: &str) -> Vec<Reference<'_>> {
    let (mut found, mut position) = (Vec::new(), 0);
    while let Some(start) = value[position..].find("${").map(|at| position + at) {
        let Some((inner, _)) = value[start + 2..].split_once('}') else { break };
        position = start + inner.len() + 3;
        if let Some((provider, rest)) = inner.split_once(':') {
            let (path, key) = rest.split_once(':').unwrap_or(("", rest));
            found.push(Reference { range: start..position, provider, path, key });
        }
    }
    found
}

impl PropertySet {
    /// Replaces each reference in the value of `name` with what `resolve` returns for it. The result is not searched again.
    ///
    /// # Errors
    /// The first error of `resolve`.
    pub fn resolve<E>(
        &mut self,
        name: &str,
        resolve: impl Fn(&Reference<'_>) -> Result<String, E>,
    ) -> Result<(), E> {
        let Some(setting) = self.get(name).cloned() else { return Ok(()) };
        let (mut value, mut parts) = (setting.value.clone(), Vec::new());
        for reference in references(&setting.value).into_iter().rev() {
            let part = resolve(&reference)?;
            value.replace_range(reference.range.clone(), &part);
            parts.push((part, setting.value[reference.range].to_owned()));
        }
        if !parts.is_empty() {
            self.insert(name, &value, setting.origin);
            self.provided.insert(name.to_owned(), parts);
        }
        Ok(())
    }

    /// Copies the property `name` from `other`, if it is set there, together with the values that config providers supplied
    /// for it.
    pub(super) fn copy_from(&mut self, other: &Self, name: &str) {
        if let Some(setting) = other.get(name) {
            self.insert(name, &setting.value, setting.origin);
        }
        if let Some(parts) = other.provided.get(name) {
            self.provided.insert(name.to_owned(), parts.clone());
        }
    }

    /// Whether a config provider gave part of the value of `name`.
    pub fn is_provided(&self, name: &str) -> bool {
        self.provided.contains_key(name)
    }

    /// Redacts `message`: each value from a config provider is replaced with its reference.
    pub fn hide(&self, message: &str) -> String {
        Self::hide_all(&[self], message)
    }

    /// Redacts secrets in `message` like [`PropertySet::hide`], but for several property sets at once, because one secret
    /// may contain another.
    pub(super) fn hide_all(sets: &[&Self], message: &str) -> String {
        let mut pieces = BTreeMap::new();
        for (value, reference) in sets.iter().flat_map(|set| set.provided.values().flatten()) {
            // Also redact each comma-separated part of a secret, and the escaped forms of the parts, because a message may
            // contain those instead of the whole value.
            for piece in value.split(',').chain([value.as_str()]).map(str::trim) {
                // Redact the `{:?}` form of a secret as well as its `escape_debug` form, because only the latter escapes an
                // apostrophe.
                let quoted = format!("{piece:?}");
                for form in [
                    piece.to_owned(),
                    piece.escape_debug().to_string(),
                    quoted[1..quoted.len() - 1].to_owned(),
                ] {
                    if form.len() >= MIN_HIDDEN_BYTES && message.contains(&form) {
                        pieces.insert((Reverse(form.len()), form), reference);
                    }
                }
            }
        }
        // `found` maps the start of each secret in the message to its end and its config provider reference; the longest
        // secret at a position wins. Only the original message is searched, never a reference that replaces a secret.
        let mut found = BTreeMap::new();
        for ((_, piece), reference) in &pieces {
            for (start, _) in message.match_indices(piece.as_str()) {
                found.entry(start).or_insert((start + piece.len(), reference.as_str()));
            }
        }
        let (mut hidden, mut position) = (String::new(), 0);
        for (start, (end, reference)) in found {
            // Secrets that overlap in a message are replaced together, by the provider reference of the first.
            if start >= position {
                hidden.push_str(&message[position..start]);
                hidden.push_str(reference);
            }
            position = position.max(end);
        }
        hidden.push_str(&message[position..]);
        hidden
    }

    /// The properties whose values still hold a reference.
    pub fn unresolved(&self) -> impl Iterator<Item = &str> {
        self.iter()
            .filter(|(name, it)| !self.is_provided(name) && !references(&it.value).is_empty())
            .map(|(name, _)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::{BrokerConfig, Describe, describe_broker};

    #[test]
    fn a_reference_has_a_provider_and_may_have_a_path() {
        let found = references("${1}a${env:A}é${file:/x:k:l}${open:");
        let parts: Vec<_> = found.iter().map(|it| (it.provider, it.path, it.key)).collect();
        assert_eq!(parts, [("env", "", "A"), ("file", "/x", "k:l")]);
    }

    #[test]
    fn without_providers_a_reference_is_a_warning_unless_the_server_is_secured() {
        let load = |text: &str| BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap());
        let notes = load("log.dirs=${env:DATA}/k").unwrap().notes;
        assert!(format!("{notes:?}").contains("taken literally"), "{notes:?}");
        let error = load("listeners=SSL://:9093\nssl.key.password=${env:KEY}").unwrap_err().to_string();
        assert!(error.contains("ssl.key.password refers to a config provider"), "{error}");
    }

    #[test]
    fn an_inserted_reference_is_not_searched_for_values() {
        let mut set = PropertySet::parse(b"a=${env:secret}\nb=${env:env}\nc=${env:retry}").unwrap();
        for name in ["a", "b", "c"] {
            set.resolve(name, |it| Ok::<_, ()>(it.key.to_owned())).unwrap();
        }
        assert_eq!(set.hide("secret, env, secretry."), "${env:secret}, ${env:env}, ${env:secret}.");
    }

    #[test]
    fn a_provided_value_is_used_and_never_shown() {
        let text = b"config.providers=env\nbroker.rack=r-${env:A}\nssl.key.password=canary";
        let mut set = PropertySet::parse(text).unwrap();
        assert!(BrokerConfig::from_properties(&set).unwrap_err().to_string().contains("broker.rack"));
        set.resolve("broker.rack", |_| Ok::<_, ()>("canary${x:y}".to_owned())).unwrap();
        assert_eq!(set.get("broker.rack").unwrap().value, "r-canary${x:y}");
        assert_eq!(set.hide("bad canary${x:y}"), "bad ${env:A}");
        let config = BrokerConfig::from_properties(&set).unwrap().config;
        let described = describe_broker(&config, &Describe { synonyms: true, ..Describe::default() });
        assert!(!format!("{set:?} {config:?} {described:?}").contains("canary"));
    }
}
