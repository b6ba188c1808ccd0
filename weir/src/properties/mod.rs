//! A server's properties. In rising precedence: embedded defaults, the environment, the file, `--override`.

#[cfg(feature = "broker")]
pub(crate) mod environment;
#[cfg(feature = "broker")]
mod file_defaults;
#[cfg(feature = "broker")]
pub(crate) mod image;
#[cfg(feature = "broker")]
mod load;
#[cfg(feature = "broker")]
mod older_paths;
#[cfg(feature = "broker")]
mod stored;
#[cfg(feature = "broker")]
mod temporary;
#[cfg(feature = "broker")]
mod volumes;

use std::ffi::OsString;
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
    /// Take no property from KAFKA_* environment variables; config providers still read them
    #[arg(long)]
    ignore_environment: bool,
    /// Default of memory.budget.bytes, such as 2g; unlike a configured budget, it is lowered to fit the container
    #[arg(long, value_name = "SIZE", value_parser = budget)]
    default_budget: Option<i64>,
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

fn budget(text: &str) -> Result<i64, String> {
    let bytes = weir_budget::parse_size(text).and_then(|bytes| i64::try_from(bytes).ok());
    bytes.filter(|bytes| *bytes >= 16 << 20).ok_or_else(|| "it must be a size of at least 16MiB".to_owned())
}

impl PropertyArguments {
    /// Arguments that name `file` and have no overrides.
    pub(crate) fn of(file: &Path) -> Self {
        Self {
            file: Some(file.to_owned()),
            overrides: Vec::new(),
            ignore_environment: false,
            default_budget: None,
        }
    }

    /// The properties file, if one was given.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// The environment variables that may set properties.
    #[cfg_attr(not(feature = "broker"), expect(dead_code))]
    fn variables(&self) -> impl Iterator<Item = (OsString, OsString)> {
        std::env::vars_os().filter(|_| !self.ignore_environment)
    }

    /// The overrides, `KEY=VALUE` each.
    pub(crate) fn overrides(&self) -> &[String] {
        &self.overrides
    }
}
