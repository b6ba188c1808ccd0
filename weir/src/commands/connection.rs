//! The arguments that tell a client command how to reach a cluster, and the runtime it runs on.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use weir_client::{ClientConfig, Error};
use weir_metadata::properties::{Origin, PropertySet};

/// The size limit of a client properties file. Such a file is small, so the limit catches a wrong path, such as that of a
/// log segment.
const MAX_PROPERTIES_BYTES: u64 = 1 << 20;

/// How to reach a cluster.
#[derive(Debug, Args)]
pub(crate) struct ConnectionArgs {
    /// Bootstrap servers (weir or Kafka)
    #[arg(
        long,
        short = 'b',
        aliases = ["bootstrap", "broker-list"],
        value_name = "HOST:PORT,…",
        required_unless_present_any = ["command_config", "command_property"],
        help_heading = "Connection"
    )]
    bootstrap_server: Option<String>,
    #[command(flatten)]
    properties: ClientProperties,
}

/// Client properties from a file and from the command line.
#[derive(Debug, Args)]
pub(crate) struct ClientProperties {
    /// A Java properties file with client properties
    #[arg(long, aliases = ["consumer.config", "producer.config"], value_name = "FILE", help_heading = "Connection")]
    command_config: Option<PathBuf>,
    /// A client property, such as request.timeout.ms=5000; repeatable, and overrides the file
    #[arg(
        long,
        short = 'X',
        aliases = ["consumer-property", "producer-property"],
        value_name = "NAME=VALUE",
        value_parser = name_value,
        help_heading = "Connection"
    )]
    command_property: Vec<(String, String)>,
}

impl ConnectionArgs {
    /// Passes each client property to a setter; see [`ClientProperties::apply`].
    pub(crate) fn apply(&self, set: impl FnMut(&str, &str) -> weir_client::Result<()>) -> Result<(), String> {
        self.properties.apply(self.bootstrap_server.as_deref(), set)
    }
}

impl ClientProperties {
    /// Passes each property to `set`, as in `apply(|name, value| config.set(name, value).map(drop))`. `--bootstrap-server`
    /// overrides `-X`, which overrides the file.
    ///
    /// An unknown property is a warning, because one file often serves several clients. It is an error if it concerns
    /// security.
    pub(crate) fn apply(
        &self,
        bootstrap_server: Option<&str>,
        mut set: impl FnMut(&str, &str) -> weir_client::Result<()>,
    ) -> Result<(), String> {
        let mut properties = match &self.command_config {
            Some(path) => read_properties(path)?,
            None => Vec::new(),
        };
        let bootstrap = bootstrap_server.map(|servers| ("bootstrap.servers".to_owned(), servers.to_owned()));
        for (name, value) in self.command_property.iter().cloned().chain(bootstrap) {
            properties.retain(|(earlier, _)| *earlier != name);
            properties.push((name, value));
        }
        let mut resolved = PropertySet::new();
        properties.iter().for_each(|(name, value)| resolved.insert(name, value, Origin::Override));
        crate::providers::FileResolver::default().resolve(&mut resolved).map_err(|failure| failure.reason)?;
        let mut unknown = Vec::new();
        for (name, written) in properties.iter().filter(|(name, _)| !name.starts_with("config.providers")) {
            let value = resolved.get(name).map_or(written, |setting| &setting.value);
            match set(name, value) {
                Ok(()) => {}
                Err(Error::UnknownProperty(_)) if ClientConfig::concerns_security(name) => {
                    return Err(format!("unsupported security property {name:?}"));
                }
                Err(Error::UnknownProperty(_)) => unknown.push(name),
                // Only warn about an unknown partitioner, because a properties file for librdkafka may name one that weir
                // lacks.
                Err(Error::Config { .. }) if name == "partitioner" => {
                    warn(&format!("ignoring the unsupported partitioner {written:?}"));
                }
                Err(error) => return Err(resolved.hide(&error.to_string())),
            }
        }
        for name in unknown {
            warn(&format!("ignoring unknown property {name:?}"));
        }
        Ok(())
    }
}

/// Parses an argument of the form `NAME=VALUE`.
pub(crate) fn name_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.trim().is_empty() => Ok((name.trim().to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

/// The names and values in a Java properties file.
pub(crate) fn read_properties(path: &Path) -> Result<Vec<(String, String)>, String> {
    let properties = PropertySet::parse(&read_text(path, MAX_PROPERTIES_BYTES)?)
        .map_err(|error| format!("cannot read {path:?}: {error}"))?;
    Ok(properties.iter().map(|(name, setting)| (name.to_owned(), setting.value.clone())).collect())
}

/// The content of a text file, without a byte order mark.
pub(crate) fn read_text(path: &Path, limit_bytes: u64) -> Result<Vec<u8>, String> {
    let failed = |reason: &dyn std::fmt::Display| format!("cannot read {path:?}: {reason}");
    let mut bytes = Vec::new();
    (File::open(path).and_then(|file| file.take(limit_bytes + 1).read_to_end(&mut bytes)))
        .map_err(|error| failed(&error))?;
    if bytes.len() as u64 > limit_bytes {
        return Err(failed(&format_args!("it is larger than {} MiB", limit_bytes >> 20)));
    }
    if bytes.contains(&0) {
        return Err(failed(&"it is binary or UTF-16; save it as plain text"));
    }
    if bytes.starts_with(b"\xef\xbb\xbf") {
        bytes.drain(..3);
    }
    Ok(bytes)
}

/// Writes one line to standard error.
pub(crate) fn warn(message: &str) {
    // A warning that cannot be written must not fail the command.
    let _ = writeln!(io::stderr(), "weir: warning: {}", weir_doctor::report::plain(message));
}

/// Runs `future` on a single-threaded runtime.
pub(crate) fn block_on<T>(future: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    // The future's type is erased so that the runtime's code is compiled once, and not for each command.
    block_on_erased(std::pin::pin!(future))
}

fn block_on_erased<T>(
    future: std::pin::Pin<&mut dyn Future<Output = Result<T, String>>>,
) -> Result<T, String> {
    let runtime = (tokio::runtime::Builder::new_current_thread().enable_all().build())
        .map_err(|error| format!("cannot start the runtime: {error}"))?;
    let outcome = runtime.block_on(future);
    // A name lookup or a read of standard input may still be blocked, and must not delay the exit.
    runtime.shutdown_background();
    outcome
}
