//! `jcmd VM.system_properties`: the system properties of a JVM.

use std::collections::BTreeMap;

use super::Parser;
use super::lines::{Line, Problems};
use super::properties_text::{Capacity, Entry, PropertiesText};

/// The maximum length of a system property's value. Longer ones, such as class paths, are truncated.
const MAX_VALUE_CHARACTERS: usize = 1024;

/// A JVM's system properties, each with its value and its line number in the evidence file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SystemProperties {
    /// Each property's value and line, by name.
    pub properties: BTreeMap<String, (String, u64)>,
}

impl SystemProperties {
    pub(super) fn insert(&mut self, entry: Entry) {
        self.properties
            .insert(entry.name, (entry.value.chars().take(MAX_VALUE_CHARACTERS).collect(), entry.line));
    }

    /// Returns the value of the system property `name`, and the number of its line.
    pub fn get(&self, name: &str) -> Option<(&str, u64)> {
        self.properties.get(name).map(|(value, line)| (value.as_str(), *line))
    }
}

#[derive(Debug, Default)]
pub(crate) struct SystemPropertiesParser {
    text: PropertiesText,
    capacity: Capacity,
    found: SystemProperties,
}

impl SystemPropertiesParser {
    fn insert(&mut self, entry: Option<Entry>, problems: &mut Problems) {
        let Some(entry) = entry else { return };
        if self.capacity.take(&entry.name, &entry.value, entry.line, problems) {
            self.found.insert(entry);
        }
    }
}

impl Parser for SystemPropertiesParser {
    type Output = SystemProperties;

    fn line(&mut self, line: Line<'_>, problems: &mut Problems) {
        let entry = self.text.line(line, problems);
        self.insert(entry, problems);
    }

    fn finish(mut self, problems: &mut Problems) -> SystemProperties {
        let entry = self.text.finish(problems);
        self.insert(entry, problems);
        self.found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evidence::parse_text;

    #[test]
    fn names_and_values_are_unescaped() {
        let text =
            b"#Mon Nov 30 11:57:22 UTC 2026\njava.version=17.0.15\npath.separator=\\:\nline.separator=\\n\n";
        let (found, problems) = parse_text::<SystemPropertiesParser>(text);
        assert_eq!(found.get("java.version"), Some(("17.0.15", 2)));
        assert_eq!(found.get("path.separator"), Some((":", 3)));
        assert_eq!(found.get("jdk.nio.maxCachedBufferSize"), None);
        assert_eq!(problems, []);
    }
}
