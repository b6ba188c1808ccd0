//! A store's URL and options, checked, and the removal of their secrets from messages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use url::Url;

use super::error::ConfigError;
use super::kind::{Limits, Scale, StoreKind};
use super::options::{HADOOP_PREFIX, OPTIONS, StoreOption, Value, advice};

const HIDDEN: &str = "[hidden]";

/// Where a store is and how to reach it. `Display` and `Debug` show its URL only.
#[derive(Clone)]
pub struct StoreConfig {
    kind: StoreKind,
    /// The authority of the store's URL: the bucket, the container, or the NameNode with its port.
    pub(super) authority: String,
    /// The URL's path, absolute and percent-decoded.
    pub(super) path: PathBuf,
    options: BTreeMap<String, String>,
    /// The names of the store options whose values came from environment variables.
    from_environment: BTreeSet<&'static str>,
    pub(super) timeout: Duration,
    pub(super) retries: u32,
    scale: Scale,
}

impl StoreConfig {
    /// Checks a URL and the options under `rsm.config.`, given without that prefix. Options that are not set are looked up
    /// in `env`, normally `&|name| std::env::var(name).ok()`. It does no I/O. Input is untrusted.
    ///
    /// # Errors
    /// The URL is malformed or has credentials in it, or an option is unknown, meant for another store, or has a bad value.
    pub fn parse(
        url: &str,
        options: &BTreeMap<String, String>,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<StoreConfig, ConfigError> {
        let kind = StoreKind::of_url(url)?;
        let (authority, path) = split_url(kind, url.trim_ascii())
            .map_err(|why| ConfigError(format!("remote store URL {:?} {why}", redact_url(url))))?;
        let mut config = StoreConfig { kind, authority, ..StoreConfig::directory(&path) };
        for (name, value) in options {
            config
                .set(name, value.trim_ascii())
                .map_err(|why| ConfigError(format!("rsm.config.{name} {why}")))?;
        }
        // If the options give any credential, take none from the environment, so that two sets of credentials are never
        // mixed.
        let has_credentials = OPTIONS.iter().any(|it| it.is_credential() && config.get(it.name).is_some());
        for option in
            OPTIONS.iter().filter(|it| it.kinds.contains(&kind) && !(has_credentials && it.is_credential()))
        {
            let set =
                |name: &&'static str| Some((*name, env(name).filter(|value| !value.trim().is_empty())?));
            if let (None, Some((variable, value))) =
                (config.get(option.name), option.variables.iter().find_map(set))
            {
                let refuse = |why| ConfigError(format!("environment variable {variable} {why}"));
                config.set(option.name, value.trim()).map_err(refuse)?;
                config.from_environment.insert(option.name);
            }
        }
        if let Some(timeout_ms) = config.get("request.timeout.ms").and_then(|value| value.parse().ok()) {
            config.timeout = Duration::from_millis(timeout_ms);
        }
        if let Some(retries) = config.get("request.retries").and_then(|value| value.parse().ok()) {
            config.retries = retries;
        }
        Ok(config)
    }

    /// A `file://` store with default options. A relative path is resolved against the working directory.
    pub fn directory(path: &Path) -> StoreConfig {
        StoreConfig {
            kind: StoreKind::File,
            authority: String::new(),
            path: std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf()),
            options: BTreeMap::new(),
            from_environment: BTreeSet::new(),
            timeout: Duration::from_secs(30),
            retries: 3,
            scale: Scale::default(),
        }
    }

    /// Creates the configuration of a remote store that a plug-in implements. It has no timeout and no retries, because the
    /// JVM that hosts the plug-in enforces timeouts and the plug-in retries by itself.
    pub(super) fn plugin(class_name: &str) -> StoreConfig {
        StoreConfig {
            kind: StoreKind::Plugin,
            authority: class_name.to_owned(),
            path: PathBuf::new(),
            timeout: Duration::MAX,
            retries: 0,
            ..StoreConfig::directory(Path::new("/"))
        }
    }

    /// Raises the concurrent downloads and the worker threads to these numbers. The caller provides
    /// [`StoreKind::further_download_bytes`] for each further download, and the stack of each further worker.
    #[must_use]
    pub fn with_concurrency(mut self, downloads: usize, workers: usize) -> Self {
        self.scale.downloads = downloads.saturating_sub(self.kind.download_slots());
        self.scale.workers = workers.saturating_sub(self.kind.workers());
        self
    }

    pub(super) fn limits(&self) -> Limits {
        self.kind.scaled_limits(self.scale)
    }

    /// The kind of the configured remote store.
    pub(crate) fn kind(&self) -> StoreKind {
        self.kind
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let option = StoreOption::find(name).filter(|option| option.kinds.contains(&self.kind));
        let value = &*option.map_or_else(|| value.to_string(), |option| option.completed(value));
        let name = match option {
            Some(option) => option.check(value).map(|()| option.name)?,
            None if self.kind == StoreKind::Hdfs && name.starts_with(HADOOP_PREFIX) => name,
            None => {
                return Err(format!(
                    "is not an option of {}:// stores: {}",
                    self.kind.scheme(),
                    advice(name, self.kind)
                ));
            }
        };
        match self.options.insert(name.to_string(), value.to_string()) {
            Some(other) if other != value => {
                Err(format!("contradicts rsm.config.{name}: remove one of them"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        debug_assert!(StoreOption::find(name).is_some(), "{name} is not in the table");
        self.options.get(name).map(String::as_str)
    }

    /// Whether an option is set in the configuration itself, rather than taken from its environment variable.
    #[cfg(feature = "hdfs")]
    pub(super) fn is_written(&self, name: &str) -> bool {
        self.get(name).is_some() && !self.from_environment.contains(name)
    }

    /// Returns the remote store options that are Hadoop properties, with their prefix removed.
    #[cfg(feature = "hdfs")]
    pub(super) fn hadoop_properties(&self) -> impl Iterator<Item = (&str, &str)> {
        self.options
            .iter()
            .filter_map(|(name, value)| Some((name.strip_prefix(HADOOP_PREFIX)?, value.as_str())))
    }

    /// Removes secrets from a library's or a server's message: configured values, and the queries of URLs.
    pub(super) fn redact(&self, message: &str) -> String {
        let words = message
            .split(' ')
            .map(|word| if word.contains("://") { redact_url(word) } else { word.to_string() });
        let mut message = words.collect::<Vec<_>>().join(" ");
        for option in OPTIONS.iter().filter(|option| option.value == Value::Secret) {
            let Some(secret) = self.get(option.name) else { continue };
            // Redact the parts of a secret too, because a message may quote just one part of a connection string, a SAS
            // token or a JSON key.
            let parts = secret
                .split([';', '&', '"'])
                .map(|part| part.split_once('=').map_or(part, |(_, value)| value));
            for part in
                [secret].into_iter().chain(parts.filter(|part| part.len() >= 12 && !part.contains("://")))
            {
                message = message.replace(part, HIDDEN);
            }
        }
        message
    }
}

/// Splits a store's URL into its authority and its percent-decoded path.
fn split_url(kind: StoreKind, text: &str) -> Result<(String, PathBuf), String> {
    let url = Url::parse(text).map_err(|error| format!("is malformed: {error}"))?;
    if !url.username().is_empty()
        || url.password().is_some()
        || url.query().is_some()
        || url.fragment().is_some()
    {
        return Err(
            "must have no user, password, query or fragment: give credentials as rsm.config.* options".into(),
        );
    }
    let host = url.host_str().unwrap_or_default();
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    let authority = match (kind, url.port()) {
        (StoreKind::File, _) if host.is_empty() && url.path() != "/" => String::new(),
        (StoreKind::File, _) => return Err("must name an absolute directory, as in file:///mnt/tier".into()),
        (StoreKind::Hdfs, _) if host.is_empty() || url.path().len() <= 1 => {
            return Err(
                "must name a NameNode or a name service and a directory, as in hdfs://namenode:8020/kafka"
                    .into(),
            );
        }
        (StoreKind::Hdfs, Some(port)) => format!("{host}:{port}"),
        (StoreKind::Hdfs, None) => host.to_string(),
        (_, None) if !host.is_empty() && host.chars().all(is_name) => host.to_string(),
        _ => {
            let scheme = kind.scheme();
            return Err(format!(
                "must name a bucket, as in {scheme}://bucket/prefix; the server's address is an option"
            ));
        }
    };
    let mut decoded = Url::parse("file:///").map_err(|error| error.to_string())?;
    decoded.set_path(url.path());
    let path = decoded
        .to_file_path()
        .ok()
        .filter(|path| path.to_str().is_some_and(|it| !it.contains(char::is_control)));
    Ok((authority, path.ok_or("has a path that is not printable UTF-8")?.components().collect()))
}

/// A URL without its user, password and query, for messages. It need not be well formed.
pub(crate) fn redact_url(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    let query = rest.find(['?', '#']);
    // A password may contain any character, so everything up to the last `@` is hidden.
    let (user, place) = match (rest.rfind('@'), query) {
        (Some(at), Some(query)) if at > query => return format!("{scheme}{HIDDEN}"),
        (Some(at), _) => (HIDDEN, &rest[at..query.unwrap_or(rest.len())]),
        (None, _) => ("", &rest[..query.unwrap_or(rest.len())]),
    };
    format!("{scheme}{user}{place}{}", query.map_or(String::new(), |_| format!("?{HIDDEN}")))
}

/// Fuzzes the parser with a URL on the first line, and a `name=value` option on each further line.
pub fn fuzz_store_config(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (url, options) = text.split_once('\n').unwrap_or((&text, ""));
    let options = options.lines().filter_map(|line| line.split_once('='));
    let options = options.map(|(name, value)| (name.to_string(), value.to_string())).collect();
    if let Ok(config) = StoreConfig::parse(url, &options, &|_| None) {
        assert!(config.path.is_absolute() && !config.authority.contains('@'), "{config}");
        config.redact(&text);
    }
}

impl fmt::Display for StoreConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.kind.scheme(), self.authority, self.path.display())
    }
}

impl fmt::Debug for StoreConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreConfig({self})")
    }
}
