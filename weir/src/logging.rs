//! The log: lines of text or JSON on standard error.

use clap::{Args, ValueEnum};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, Registry, reload};
use weir_metadata::properties::keys;

use crate::journal::StandardError;

const DEFAULT_LEVEL: &str = "info";

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// One line of text per event
    Text,
    /// One JSON object per event
    Json,
}

/// Logging options.
#[derive(Debug, Args)]
pub(crate) struct LogOptions {
    /// Format of the log messages on standard error
    #[arg(long, value_enum, default_value = "text", value_name = "FORMAT")]
    log_format: LogFormat,
    /// Log level: error, warn, info, debug or trace, or directives such as info,weir_storage=debug [default: the property
    /// logging.level, or info]
    #[arg(long, value_name = "LEVEL", value_parser = directives)]
    log_level: Option<String>,
}

/// Validates `--log-level`: levels, optionally per module. A lone word that is not a level would be taken for
/// a module, and nothing would be logged.
fn directives(text: &str) -> Result<String, String> {
    for part in text.split(',') {
        let level = part.rsplit_once('=').map_or(part, |(_, level)| level);
        if level.trim().parse::<LevelFilter>().is_err() || level.trim().is_empty() {
            return Err(format!("'{level}' is not one of off, error, warn, info, debug, trace"));
        }
    }
    Ok(text.to_owned())
}

fn parse(directives: &str) -> Result<EnvFilter, String> {
    EnvFilter::builder().parse(directives).map_err(|error| error.to_string())
}

/// Validates the value of the property `logging.level`.
pub(crate) fn check_property(value: &str) -> Result<(), String> {
    let checked = directives(value).and_then(|_| parse(value));
    checked.map(drop).map_err(|error| format!("{}={value}: {error}", keys::LOGGING_LEVEL.name))
}

/// The installed logger.
pub(crate) struct Logger {
    filter: reload::Handle<EnvFilter, Registry>,
    /// The value of `--log-level`, which takes precedence over the property.
    flag: Option<String>,
}

impl Logger {
    /// Sets the levels from `--log-level`, or else from `property`, the value of `logging.level`. This discards the changes
    /// that were made through the broker-logger API.
    pub(crate) fn configure(&self, property: Option<&str>) -> Result<(), String> {
        property.map(check_property).transpose()?;
        let (directives, filter) =
            (self.flag.as_deref().or(property).unwrap_or(DEFAULT_LEVEL), self.filter.clone());
        let apply =
            move |directives: &str| filter.reload(parse(directives)?).map_err(|error| error.to_string());
        apply(directives)?;
        weir_broker::control_log_levels(directives, apply);
        Ok(())
    }
}

impl LogOptions {
    /// Whether the log is written as JSON.
    pub(crate) fn is_json(&self) -> bool {
        self.log_format == LogFormat::Json
    }

    /// Installs the logger of this process.
    pub(crate) fn start(&self) -> Result<Logger, String> {
        let level = self.log_level.as_deref().unwrap_or(DEFAULT_LEVEL);
        let filter = parse(level).map_err(|error| format!("--log-level {level}: {error}"))?;
        let (filter, handle) = reload::Layer::new(filter);
        let filtered = tracing_subscriber::registry().with(filter);
        // A line that cannot be written, as on a full disk, is lost; reporting that on the same stream would panic.
        let lines =
            tracing_subscriber::fmt::layer().with_writer(StandardError::new()).log_internal_errors(false);
        let started = match self.log_format {
            LogFormat::Text => {
                filtered.with(lines.with_ansi(crate::terminal::wants_colour(&std::io::stderr()))).try_init()
            }
            LogFormat::Json => filtered.with(lines.json().flatten_event(true)).try_init(),
        };
        started.map_err(|error| format!("cannot initialize logging: {error}"))?;
        Ok(Logger { filter: handle, flag: self.log_level.clone() })
    }
}
