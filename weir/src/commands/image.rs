//! `weir image`: starts a container's node from what the images of Apache, Confluent and Bitnami read.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::{Args, ValueEnum};

use crate::properties::image::Container;

/// Starts Kafka as a controller, from the files in the directory that is its first argument.
const CONTROLLER_SCRIPT: &str = "/etc/kafka/docker/controller.sh";
const LOG4J_FILES: [&str; 4] =
    ["log4j.properties", "log4j2.yaml", "tools-log4j.properties", "tools-log4j2.yaml"];

/// Arguments of `weir image`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// What to do
    action: Action,
    /// The options of `weir server`
    #[arg(last = true)]
    options: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Start weir from the variables, and refuse mounted files
    Server,
    /// Also read mounted files, and start Kafka on a controller-only node
    Node,
    /// Print the node's process.roles, listeners and http.listener, one on each line
    Show,
}

/// Replaces this process with the node's, unless the action only prints.
pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let container = Container::read(&arguments.options, arguments.action != Action::Server);
    let outcome = container.and_then(|it| match arguments.action {
        Action::Show => show(&it),
        _ => start(it, &arguments.options),
    });
    outcome.map_or_else(
        |reason| {
            let _ = writeln!(io::stderr(), "error: {}", crate::harmless(&reason));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn show(container: &Container) -> Result<(), String> {
    let values = [
        container.setting("process.roles"),
        container.setting("listeners").or(container.setting("advertised.listeners")),
        container.setting("http.listener").or(Some("127.0.0.1:9404")),
    ];
    super::print(&values.map(|it| it.unwrap_or_default().replace(char::is_whitespace, "") + "\n").concat())
}

fn start(mut container: Container, options: &[String]) -> Result<(), String> {
    container.complete()?;
    for warning in &container.warnings {
        let _ = writeln!(io::stderr(), "warning: {}", crate::harmless(warning));
    }
    let is_json = options.join("=").contains("--log-format=json");
    if let Some(path) = container.file_path().filter(|_| !is_json) {
        super::print(&format!("The configuration is read from {}.\n", path.display()))?;
    }
    let cannot_write =
        |error| format!("cannot write the configuration to /dev/shm or the temporary directory: {error}");
    let mut command;
    if container.runs_kafka() {
        command = Command::new(CONTROLLER_SCRIPT);
        let dir = write_private(container.controller_file().as_bytes()).map_err(cannot_write)?;
        let mounted = container.file_path().and_then(Path::parent).unwrap_or(Path::new("/mnt/shared/config"));
        for name in LOG4J_FILES.into_iter().filter(|name| mounted.join(name).exists()) {
            let bytes =
                fs::read(mounted.join(name)).map_err(|error| format!("cannot read {name}: {error}"))?;
            fs::write(dir.join(name), bytes).map_err(cannot_write)?;
        }
        let settings = ["cluster.id", "controller.quorum.voters", "initial.controllers"];
        command.arg(dir).args(settings.map(|it| container.setting(it).unwrap_or_default()));
    } else {
        command = Command::new(std::env::current_exe().unwrap_or_else(|_| "weir".into()));
        command.arg0("weir").arg("server").args(container.has_kafka.then_some("--controller-on-demand"));
        if let Some(bytes) = container.merged_file()? {
            command.arg(write_private(&bytes).map_err(cannot_write)?.join("server.properties"));
        }
        command.args(options);
    }
    let error = command.env_clear().envs(container.remaining_variables()).exec();
    Err(format!("cannot run {}: {error}", command.get_program().display()))
}

/// Writes `server.properties`, which may hold passwords, to a new directory. /dev/shm is in memory, and writable under a
/// read-only root.
fn write_private(bytes: &[u8]) -> io::Result<PathBuf> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("weir-config.").permissions(fs::Permissions::from_mode(0o700));
    let dir = builder.tempdir_in("/dev/shm").or_else(|_| builder.tempdir())?.keep();
    fs::write(dir.join("server.properties"), bytes).map(|()| dir)
}
