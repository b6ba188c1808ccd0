//! Reads a Java properties file into a configuration. Input is untrusted.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use java_properties::PropertiesIter;
use weir_protocol::java::rewrite_properties;

use super::ClientConfig;
use crate::{Error, Result};

/// The size limit for a properties or certificate file. Such files are small, so a larger one means a wrong path.
const MAX_FILE_BYTES: u64 = 1 << 20;

impl ClientConfig {
    /// Whether ignoring the unknown property `name` could leave a connection less protected than its author meant.
    pub fn concerns_security(name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        ["security", "ssl", "sasl", "tls"].iter().any(|word| name.contains(word))
    }

    /// The names and values in a properties file, for weir's commands.
    ///
    /// # Errors
    /// Why the file cannot be used, without its path.
    #[doc(hidden)]
    pub fn read_properties(path: &Path) -> Result<BTreeMap<String, String>, String> {
        parse(&read(path)?)
    }
}

/// Passes each property of the file to `set`.
pub(crate) fn load(path: &Path, mut set: impl FnMut(&str, &str) -> Result<()>) -> Result<()> {
    let invalid = |reason: String| Error::config("properties file", format!("{path:?}: {reason}"));
    let properties = ClientConfig::read_properties(path).map_err(invalid)?;
    // `config.providers` is rejected, because an unresolved reference such as ${file:...} would be sent as the password.
    if properties.get("config.providers").is_some_and(|names| !names.trim().is_empty()) {
        return Err(invalid(
            "config.providers is not supported; set the values that they provide with `set`".to_owned(),
        ));
    }
    for (name, value) in &properties {
        match set(name, value) {
            Err(Error::UnknownProperty(_)) if ClientConfig::concerns_security(name) => {
                return Err(invalid(format!("the security property {name:?} is not supported")));
            }
            Err(Error::UnknownProperty(_)) => tracing::warn!(?path, "ignoring unknown property {name:?}"),
            result => result?,
        }
    }
    Ok(())
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)) {
        Ok(count) if count as u64 > MAX_FILE_BYTES => Err("it is larger than 1 MiB".to_owned()),
        Ok(_) => Ok(bytes),
        Err(error) => Err(error.to_string()),
    }
}

/// Parses a properties file; the last value of each name wins. Errors quote nothing from it, because any line may hold a
/// password.
pub(crate) fn parse(bytes: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let mut properties = BTreeMap::new();
    PropertiesIter::new(rewrite_properties(bytes).as_bytes())
        .read_into(|name, value| drop(properties.insert(name, value)))
        .map_err(|error| {
            format!(
                "line {} has a malformed \\u escape; write a backslash as \\\\",
                error.line_number().unwrap_or(0)
            )
        })?;
    // Such names would be ignored as unknown, and with them the security settings.
    match properties.keys().any(|name| name.contains('\0')) {
        true => Err("a property's name has a NUL character; save the file as plain text".to_owned()),
        false => Ok(properties),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_java_reads_it() {
        for (file, value) in [
            (&b"a=p\xe4"[..], "pä"),
            (b"a=Stra\xc3\x9fe\x80", "Stra\u{c3}\u{9f}e\u{80}"),
            (b"\xef\xbb\xbfa=\xc3\xa4", "\u{c3}\u{a4}"),
            (b"\xff\xfea\0=\0\xac\x20", "€"),
            (b"# C:\\users\\\r\na=\\ud83d\\ude00\\\\ud83d", "\u{1f600}\\ud83d"),
            (b"a=1\\\r\n \t\xa0#2\\", "1\u{a0}#2"),
        ] {
            assert_eq!(parse(file).unwrap()["a"], value);
        }
    }

    #[test]
    fn a_value_is_trimmed_as_java_trims_it() {
        let parsed: String = crate::config::parse("group.id", "\0 voil\u{c3}\u{a0}\n").unwrap();
        assert_eq!(parsed, "voil\u{c3}\u{a0}");
    }
}
