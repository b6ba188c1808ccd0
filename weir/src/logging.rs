//! The log: lines of text or JSON on standard error.

use clap::{Args, ValueEnum};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, reload};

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
    /// Log level: error, warn, info, debug or trace, or directives such as info,weir_storage=debug
    #[arg(long, default_value = "info", value_name = "LEVEL", value_parser = directives)]
    log_level: String,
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

impl LogOptions {
    /// Whether the log is written as JSON.
    pub(crate) fn is_json(&self) -> bool {
        self.log_format == LogFormat::Json
    }

    /// Installs the logger of this process.
    pub(crate) fn start(&self) -> Result<(), String> {
        let parse =
            |directives: &str| EnvFilter::builder().parse(directives).map_err(|error| error.to_string());
        let filter =
            parse(&self.log_level).map_err(|error| format!("--log-level {}: {error}", self.log_level))?;
        let (filter, handle) = reload::Layer::new(filter);
        let filtered = tracing_subscriber::registry().with(filter);
        // A line that cannot be written, as on a full disk, is lost; reporting that on the same stream would panic.
        let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).log_internal_errors(false);
        let started = match self.log_format {
            LogFormat::Text => {
                filtered.with(lines.with_ansi(crate::terminal::wants_colour(&std::io::stderr()))).try_init()
            }
            LogFormat::Json => filtered.with(lines.json().flatten_event(true)).try_init(),
        };
        started.map_err(|error| format!("cannot initialize logging: {error}"))?;
        weir_broker::control_log_levels(&self.log_level, move |directives| {
            handle.reload(parse(directives)?).map_err(|error| error.to_string())
        });
        Ok(())
    }
}
