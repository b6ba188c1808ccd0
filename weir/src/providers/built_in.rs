//! Kafka's three config providers: environment variables, properties files, and directories with a file for each value.

use std::path::{Path, PathBuf};

use regex::Regex;
use weir_metadata::properties::{ConfigProvider, PropertySet, Reference};

use super::list;
use crate::commands::connection::read_text;

const PACKAGE: &str = "org.apache.kafka.common.config.provider.";
const MAX_FILE_BYTES: u64 = 1 << 20;
const CLASSES: [&str; 3] = ["EnvVarConfigProvider", "FileConfigProvider", "DirectoryConfigProvider"];

pub(super) enum Provider {
    /// `EnvVarConfigProvider`, with its `allowlist.pattern` if that is set.
    Environment(Option<Regex>),
    File(AllowedPaths),
    Directory(AllowedPaths),
}

pub(super) struct AllowedPaths {
    /// The value of `allowed.paths`. If it is empty, all paths are allowed.
    paths: Vec<PathBuf>,
    /// Whether the config provider may read only regular files, so that a client cannot make the server wait on a pipe or a
    /// device.
    needs_regular_file: bool,
}

/// Whether weir implements the config provider `class` itself.
pub(super) fn has(class: &str) -> bool {
    class.strip_prefix(PACKAGE).is_some_and(|it| CLASSES.contains(&it))
}

impl Provider {
    /// Creates the provider that `properties` declare as `name`. Returns `None` if its class is not built in.
    pub(super) fn new(
        name: &str,
        properties: &PropertySet,
        is_dynamic: bool,
    ) -> Result<Option<Self>, String> {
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
        let provider = match class.strip_prefix(PACKAGE) {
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
            _ => return Ok(None),
        };
        provider.map(Some)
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
        read_text(path, MAX_FILE_BYTES)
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
