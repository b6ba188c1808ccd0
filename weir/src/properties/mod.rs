//! A server's properties. In rising precedence: embedded defaults, the environment, the file, `--override`.

#[cfg(feature = "broker")]
pub(crate) mod environment;
#[cfg(feature = "broker")]
mod load;
#[cfg(feature = "broker")]
mod older_paths;
#[cfg(feature = "broker")]
mod stored;
#[cfg(feature = "broker")]
mod volumes;

use std::path::{Path, PathBuf};

use clap::Args;

/// Arguments that name a server's properties.
#[derive(Clone, Debug, Args)]
pub(crate) struct PropertyArguments {
    /// Kafka's server.properties, unchanged; it takes precedence over KAFKA_* environment variables
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Set a property, overriding the file; may be repeated
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = setting)]
    overrides: Vec<String>,
}

/// Why a server did not start, or did not stop cleanly.
pub(crate) struct Failure {
    pub(crate) reason: String,
    /// Whether a restart would fail in the same way until the operator changes something.
    pub(crate) is_misconfiguration: bool,
}

impl Failure {
    pub(crate) fn misconfiguration(reason: String) -> Self {
        Self { reason, is_misconfiguration: true }
    }

    pub(crate) fn transient(reason: String) -> Self {
        Self { reason, is_misconfiguration: false }
    }
}

/// Parses one `--override` argument. Its value is validated later, together with the properties file.
fn setting(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some((name, _)) if !name.trim().is_empty() => Ok(text.to_owned()),
        _ => Err("it must have the form KEY=VALUE".to_owned()),
    }
}

impl PropertyArguments {
    /// Arguments that name `file` and have no overrides.
    pub(crate) fn of(file: &Path) -> Self {
        Self { file: Some(file.to_owned()), overrides: Vec::new() }
    }

    /// The properties file, if one was given.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// The overrides, `KEY=VALUE` each.
    pub(crate) fn overrides(&self) -> &[String] {
        &self.overrides
    }
}
