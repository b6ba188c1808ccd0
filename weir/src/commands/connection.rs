//! The arguments that tell a client command how to reach a cluster, and the runtime it runs on.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use clap::Args;
use encoding_rs_io::DecodeReaderBytesBuilder;
use weir_client::{ClientConfig, Error};
use weir_metadata::properties::{Origin, PropertySet};

/// The address of a `weir server` without properties.
const DEFAULT_ADDRESS: &str = "127.0.0.1:9092";
const ADDRESS_VARIABLE: &str = "WEIR_BOOTSTRAP_SERVER";
const FILE_VARIABLE: &str = "WEIR_COMMAND_CONFIG";
const BOOTSTRAP_SERVERS: &str = "bootstrap.servers";

/// The bootstrap servers if the command line has not named them, and what to tell the user if they fail.
static IMPLICIT_ADDRESS: OnceLock<(String, String)> = OnceLock::new();

/// How to reach a cluster.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConnectionArgs {
    /// Bootstrap servers (weir or Kafka) [default: $WEIR_BOOTSTRAP_SERVER, or 127.0.0.1:9092]
    #[arg(long, short = 'b', visible_alias = "bootstrap", alias = "broker-list")]
    #[arg(value_name = "HOST:PORT,…", help_heading = "Connection")]
    bootstrap_server: Option<String>,
    /// A Java properties file with client properties [default: $WEIR_COMMAND_CONFIG]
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
    /// Whether these are the arguments of a second cluster, to which the environment's variables do not apply.
    #[arg(skip)]
    is_second: bool,
}

/// The value of an environment variable. An empty one counts as unset.
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Adds the origin of the bootstrap servers to an error about them, if the user has not typed them.
pub(crate) fn with_address_advice(message: String) -> String {
    let is_unreachable = |server: &str| message.contains(&format!("connection to {} failed", server.trim()));
    let is_about =
        |servers: &str| message.contains(BOOTSTRAP_SERVERS) || servers.split(',').any(is_unreachable);
    match IMPLICIT_ADDRESS.get().filter(|(servers, _)| is_about(servers)) {
        Some((_, advice)) => format!("{message}; {advice}"),
        None => message,
    }
}

impl ConnectionArgs {
    /// The connection to a second cluster. With an address or a file of its own, it takes no credentials from this one. Without
    /// an address, it is this cluster.
    pub(crate) fn second(
        &self,
        address: Option<String>,
        file: Option<PathBuf>,
        typed: Vec<(String, String)>,
    ) -> Result<Self, String> {
        let has_servers =
            |properties: &[(String, String)]| properties.iter().any(|(name, _)| name == BOOTSTRAP_SERVERS);
        let from_file = file.as_deref().map(read_properties).transpose()?.unwrap_or_default();
        let has_address = address.is_some() || has_servers(&typed) || has_servers(&from_file);
        if !has_address && file.is_none() {
            return Ok(Self {
                command_property: [self.command_property.clone(), typed].concat(),
                ..self.clone()
            });
        }
        let own = self.properties()?.into_iter().find(|(name, _)| name == BOOTSTRAP_SERVERS);
        let bootstrap_server = if has_address { address } else { own.map(|(_, servers)| servers) };
        Ok(Self { bootstrap_server, command_config: file, command_property: typed, is_second: true })
    }

    /// Whether the user has typed `--bootstrap-server`.
    pub(crate) fn has_address(&self) -> bool {
        self.bootstrap_server.is_some()
    }

    /// Whether the user has typed a property with `-X`.
    pub(crate) fn has_property(&self, name: &str) -> bool {
        self.command_property.iter().any(|(typed, _)| typed == name)
    }

    /// The client properties. From the highest precedence, they come from `--bootstrap-server`, `-X`, `--command-config`,
    /// the variable for the address, the variable for the file, and the default address.
    fn properties(&self) -> Result<Vec<(String, String)>, String> {
        let address = |servers: &str| (BOOTSTRAP_SERVERS.to_owned(), servers.to_owned());
        let (mut inherited, mut typed) =
            match (&self.command_config, variable(FILE_VARIABLE).filter(|_| !self.is_second)) {
                (Some(path), _) => (Vec::new(), read_properties(path)?),
                (None, Some(path)) => (
                    read_properties(path.as_ref()).map_err(|error| format!("{FILE_VARIABLE}: {error}"))?,
                    Vec::new(),
                ),
                (None, None) => Default::default(),
            };
        // A file is often an application's, and a look at a topic must not move that application's offsets.
        for file in [&mut inherited, &mut typed] {
            file.retain(|(name, _)| name != "group.id");
        }
        typed.extend(
            self.command_property.iter().cloned().chain(self.bootstrap_server.as_deref().map(address)),
        );
        let servers_in = |properties: &[(String, String)]| {
            properties.iter().find(|(name, _)| name == BOOTSTRAP_SERVERS).map(|(_, servers)| servers.clone())
        };
        if servers_in(&typed).is_none() {
            // A misspelled property must not send a command, which may delete something, to another cluster.
            let means_address = |name: &str| {
                name.contains("bootstrap") && name.contains("server") || name.ends_with("broker.list")
            };
            if let Some((name, _)) = inherited
                .iter()
                .chain(&typed)
                .find(|(name, _)| means_address(name) && name != BOOTSTRAP_SERVERS)
            {
                return Err(format!(
                    "unknown property {name:?}; name the cluster with -b or {BOOTSTRAP_SERVERS}"
                ));
            }
            let (servers, advice) = match (variable(ADDRESS_VARIABLE), servers_in(&inherited)) {
                (Some(servers), _) => (
                    servers.to_string_lossy().into_owned(),
                    format!("the address is from {ADDRESS_VARIABLE}"),
                ),
                (None, Some(servers)) => {
                    (servers, format!("the address is from the file in {FILE_VARIABLE}"))
                }
                (None, None) => (
                    DEFAULT_ADDRESS.to_owned(),
                    format!("start `weir server`, or name a cluster with -b or {ADDRESS_VARIABLE}"),
                ),
            };
            typed.push(address(&servers));
            IMPLICIT_ADDRESS.get_or_init(|| (servers, advice));
        }
        let mut properties: Vec<(String, String)> = Vec::new();
        for (name, value) in inherited.into_iter().chain(typed) {
            properties.retain(|(earlier, _)| *earlier != name);
            properties.push((name, value));
        }
        Ok(properties)
    }

    /// Passes each property to `set`, as in `apply(|name, value| config.set(name, value).map(drop))`.
    ///
    /// An unknown property is a warning, because one file often serves several clients. It is an error if it concerns
    /// security.
    pub(crate) fn apply(
        &self,
        mut set: impl FnMut(&str, &str) -> weir_client::Result<()>,
    ) -> Result<(), String> {
        let properties = self.properties()?;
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
    let properties = ClientConfig::read_properties(path);
    properties.map(Vec::from_iter).map_err(|reason| format!("cannot read {path:?}: {reason}"))
}

/// The content of a text file, which is UTF-8 unless it has the byte order mark of UTF-16.
pub(crate) fn read_text(path: &Path, limit_bytes: u64) -> Result<String, String> {
    let failed = |reason: &dyn std::fmt::Display| format!("cannot read {path:?}: {reason}");
    let mut file = File::open(path).map_err(|error| failed(&error))?.take(limit_bytes + 1);
    // Invalid UTF-8 is an error, because a replacement character would change a password or a name.
    let text = io::read_to_string(
        DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(&mut file),
    );
    match file.limit() {
        0 => Err(failed(&format_args!("it is larger than {} MiB", limit_bytes >> 20))),
        // The NULs of a file in another encoding would become part of a password.
        _ if text.as_ref().is_ok_and(|it| it.contains('\0')) => {
            Err(failed(&"it has a NUL character; save it as plain text"))
        }
        _ => text.map_err(|error| failed(&error)),
    }
}

/// Writes one line to standard error.
pub(crate) fn warn(message: &str) {
    // A warning that cannot be written must not fail the command.
    let _ = writeln!(io::stderr(), "weir: warning: {}", weir_doctor::terminal::plain(message));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_file_is_read_exactly_or_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            read_text(file.path(), 8)
        };
        for bytes in [&b"p\xc3\xa4"[..], b"\xef\xbb\xbfp\xc3\xa4", b"\xff\xfep\0\xe4\0"] {
            assert_eq!(read(bytes).as_deref(), Ok("pä"));
        }
        for (bytes, cause) in [(&b"p\xe4"[..], "UTF-8"), (b"p\0w\0", "NUL"), (b"123456789", "larger")] {
            assert!(read(bytes).unwrap_err().contains(cause), "{cause}");
        }
    }
}
