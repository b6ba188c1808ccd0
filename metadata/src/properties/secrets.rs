//! References to config providers, `${provider:[path:]key}`, and keeping what they resolve to out of messages.

use std::ops::Range;

use super::file::PropertySet;

/// Shorter values would be found in most messages by chance.
const MIN_HIDDEN_BYTES: usize = 3;

/// A reference in a property's value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reference<'a> {
    /// Where it stands in the value.
    pub range: Range<usize>,
    /// A name of `config.providers`.
    pub provider: &'a str,
    /// Empty if there is none.
    pub path: &'a str,
    /// What to look up.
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

    /// Whether a config provider gave part of the value of `name`.
    pub fn is_provided(&self, name: &str) -> bool {
        self.provided.contains_key(name)
    }

    /// `message` with the references in place of the values that providers gave.
    pub fn hide(&self, message: &str) -> String {
        let mut pieces = Vec::new();
        for (value, reference) in self.provided.values().flatten() {
            // A message may repeat one element of a list, or a value with escapes.
            for piece in value.split(',').chain([value.as_str()]).map(str::trim) {
                pieces.extend([(piece.to_owned(), reference), (piece.escape_debug().to_string(), reference)]);
            }
        }
        pieces.retain(|(piece, _)| piece.len() >= MIN_HIDDEN_BYTES);
        pieces.sort_by_key(|(piece, _)| std::cmp::Reverse(piece.len()));
        pieces
            .iter()
            .fold(message.to_owned(), |message, (piece, reference)| message.replace(piece, reference))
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
    fn a_provided_value_is_used_and_never_shown() {
        let mut set = PropertySet::parse(b"broker.rack=r-${env:A}\nssl.key.password=canary").unwrap();
        assert!(BrokerConfig::from_properties(&set).unwrap_err().to_string().contains("broker.rack"));
        set.resolve("broker.rack", |_| Ok::<_, ()>("canary${x:y}".to_owned())).unwrap();
        assert_eq!(set.get("broker.rack").unwrap().value, "r-canary${x:y}");
        assert_eq!(set.hide("bad canary${x:y}"), "bad ${env:A}");
        let config = BrokerConfig::from_properties(&set).unwrap().config;
        let described = describe_broker(&config, &Describe { synonyms: true, ..Describe::default() });
        assert!(!format!("{set:?} {config:?} {described:?}").contains("canary"));
    }
}
