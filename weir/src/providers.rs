//! Kafka's three config providers: environment variables, properties files, and directories with a file for each value.
//!
//! A reference that cannot be resolved is an error. Kafka would leave its text in place, as a path or a password.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use regex::Regex;
use weir_metadata::properties::{ConfigProvider, ConfigProviders, PropertySet, Reference, keys};

use crate::commands::connection::read_text;

const PACKAGE: &str = "org.apache.kafka.common.config.provider.";
const MAX_FILE_BYTES: u64 = 1 << 20;
/// The name of Kafka's system property that lists the config provider classes that dynamic configs may declare or configure.
/// If it is not set, all classes are allowed.
const ALLOWLIST: &str = "org.apache.kafka.automatic.config.providers";

/// Kafka's config providers that weir implements itself, without a JVM.
pub(crate) struct BuiltIn;

enum Provider {
    /// `EnvVarConfigProvider`, with its `allowlist.pattern` if that is set.
    Environment(Option<Regex>),
    File(AllowedPaths),
    Directory(AllowedPaths),
}

struct AllowedPaths {
    /// The value of `allowed.paths`. If it is empty, all paths are allowed.
    paths: Vec<PathBuf>,
    /// Whether the config provider may read only regular files, so that a client cannot make the server wait on a pipe or a
    /// device.
    needs_regular_file: bool,
}

/// Replaces the references to the providers of `config.providers` in all values.
pub(crate) fn resolve(properties: &mut PropertySet) -> Result<(), String> {
    let names = properties.get(keys::CONFIG_PROVIDERS.name).map(|it| it.value.clone()).unwrap_or_default();
    let providers: BTreeMap<&str, Box<dyn ConfigProvider>> = list(&names)
        .map(|name| Ok((name, BuiltIn.open(name, properties, false)?)))
        .collect::<Result<_, String>>()?;
    if providers.is_empty() {
        return Ok(());
    }
    for name in properties.unresolved().map(str::to_owned).collect::<Vec<_>>() {
        let lookup = |reference: &Reference<'_>| match providers.get(reference.provider) {
            Some(provider) => provider.get(reference),
            // The error message does not repeat the text of the config provider reference, because it may be part of a
            // literal password.
            None => {
                Err("it has a reference ${provider:...} whose provider is not in config.providers".to_owned())
            }
        };
        properties.resolve(&name, lookup).map_err(|error| format!("cannot resolve {name}: {error}"))?;
    }
    Ok(())
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

impl ConfigProviders for BuiltIn {
    fn open(
        &self,
        name: &str,
        settings: &PropertySet,
        is_dynamic: bool,
    ) -> Result<Box<dyn ConfigProvider>, String> {
        Ok(Box::new(Provider::new(name, settings, is_dynamic)?))
    }

    fn check_dynamic_class(&self, class: &str) -> Result<(), String> {
        if let Some(allowed) = weir_net::jvm_property(ALLOWLIST)
            && !list(&allowed).any(|it| it == class)
        {
            return Err(format!(
                "{class:?} is not allowed in dynamic configs; add it to the system property {ALLOWLIST}"
            ));
        }
        Ok(())
    }
}

impl Provider {
    fn new(name: &str, properties: &PropertySet, is_dynamic: bool) -> Result<Self, String> {
        let prefix = format!("config.providers.{name}");
        let get = |suffix: &str| properties.get(&format!("{prefix}.{suffix}")).map(|it| it.value.trim());
        let paths = || {
            let real = |path| {
                real_path(Path::new(path)).map_err(|error| format!("{prefix}.param.allowed.paths: {error}"))
            };
            list(get("param.allowed.paths").unwrap_or_default())
                .map(real)
                .collect::<Result<_, _>>()
                .map(|paths| AllowedPaths { paths, needs_regular_file: is_dynamic })
        };
        let class = get("class")
            .ok_or_else(|| format!("config.providers names {name}, but {prefix}.class is not set"))?;
        match class.strip_prefix(PACKAGE) {
            Some("EnvVarConfigProvider") => (get("param.allowlist.pattern"))
                // Compile the pattern alone first, because an unbalanced parenthesis would escape the
                // anchors.
                .map(|pattern| Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$"))))
                .transpose()
                .map(Self::Environment)
                .map_err(|_| {
                    format!(
                        "{prefix}.param.allowlist.pattern is not a regular expression without look-around"
                    )
                }),
            Some("FileConfigProvider") => paths().map(Self::File),
            Some("DirectoryConfigProvider") => paths().map(Self::Directory),
            _ => Err(format!(
                "{prefix}.class: weir cannot run the Java class {class:?}; use {PACKAGE}EnvVarConfigProvider, \
                 FileConfigProvider or DirectoryConfigProvider"
            )),
        }
    }
}

impl ConfigProvider for Provider {
    fn get(&self, &Reference { path, key, .. }: &Reference<'_>) -> Result<String, String> {
        match self {
            Self::Environment(_) if !path.is_empty() => {
                Err("an environment variable is written ${provider:NAME}".to_owned())
            }
            Self::Environment(Some(allowed)) if !allowed.is_match(key) => {
                Err(format!("{key:?} does not match allowlist.pattern"))
            }
            Self::Environment(_) => std::env::var(key)
                .map_err(|_| format!("the environment variable {key:?} is not set, or not UTF-8")),
            _ if path.is_empty() => Err("a file's value is written ${provider:path:key}".to_owned()),
            Self::Directory(_) if key.contains('/') => {
                Err(format!("{key:?} is not the name of a file in {path:?}"))
            }
            Self::Directory(allowed) => allowed.read(&Path::new(path).join(key)),
            Self::File(allowed) => {
                let file = PropertySet::parse(escaped(&allowed.read(Path::new(path))?).as_bytes());
                let file = file.map_err(|error| format!("{path:?}: {error}"))?;
                file.get(key)
                    .map(|it| it.value.clone())
                    .ok_or_else(|| format!("{path:?} has no property {key:?}"))
            }
        }
    }
}

impl AllowedPaths {
    /// Resolve symbolic links and `..` first, so that a path cannot lead outside the allowed directories.
    fn read(&self, path: &Path) -> Result<String, String> {
        if !self.paths.is_empty() {
            let real = real_path(path)?;
            if !self.paths.iter().any(|allowed| real.starts_with(allowed)) {
                return Err(format!("{path:?} is outside allowed.paths"));
            }
        }
        if self.needs_regular_file && path.metadata().is_ok_and(|it| !it.is_file()) {
            return Err(format!("{path:?} is not a regular file"));
        }
        String::from_utf8(read_text(path, MAX_FILE_BYTES)?).map_err(|_| format!("{path:?} is not UTF-8"))
    }
}

fn real_path(path: &Path) -> Result<PathBuf, String> {
    path.canonicalize().map_err(|error| format!("cannot read {path:?}: {error}"))
}

/// Escapes every non-ASCII character of `text` as `\uXXXX`, because a properties file is Latin-1, whereas a provider's file
/// or variable is UTF-8.
pub(crate) fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for unit in text.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ ..128) => escaped.push(byte.into()),
            _ => escaped.push_str(&format!("\\u{unit:04x}")),
        }
    }
    escaped
}
