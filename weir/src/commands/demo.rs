//! `weir demo`: shows the memory bound under load, without any client installed.

use std::path::{Path, PathBuf};

use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use super::print;
use crate::demo::{self, Options};
use crate::terminal;

/// Arguments of `weir demo`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// How long to keep sending large requests; in-flight requests are then completed
    #[arg(long, default_value_t = 15, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of connections that send large requests concurrently; up to 80 of them then send one large batch each
    #[arg(long, default_value_t = 80, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1000))]
    connections: u32,
    /// Number of 1 MiB batches in each large request, and the size of a large batch in MiB
    #[arg(long, default_value_t = 79, value_name = "COUNT", value_parser = clap::value_parser!(i32).range(1..=100))]
    batches: i32,
    /// The broker's memory.budget.bytes
    #[arg(long, default_value = "64MiB", value_name = "SIZE")]
    budget: String,
    /// Output format; progress goes to standard error
    #[arg(long, default_value = "text", value_parser = ["text", "json"])]
    format: String,
    /// Also write the report as an HTML page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Where to create the broker's data directory, which needs about 8 GiB; with less space, fewer large batches are sent
    /// [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Runs the demo and prints its report. Fails when the bound was broken or a response was an error.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let page_dir = arguments.html.as_deref().and_then(Path::parent);
    if let Some(dir) = page_dir.filter(|dir| !dir.as_os_str().is_empty() && !dir.is_dir()) {
        return Err(format!("--html: directory {} does not exist", dir.display()));
    }
    let options = Options {
        seconds: arguments.seconds,
        connections: arguments.connections as usize,
        batches: arguments.batches,
        budget: arguments.budget.clone(),
        dir: arguments.dir.clone(),
    };
    // Each connection of the load needs a file descriptor, and a shell's default limit may be too low for
    // them.
    crate::load::raise_descriptor_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start the runtime: {error}"))?;
    let report = runtime.block_on(async {
        tokio::select! {
            report = demo::run(&options) => report,
            // Dropping the demo's future kills the broker and removes its directory.
            name = interrupted() => Err(name.map_or_else(|error| error, |name| format!("interrupted by {name}"))),
        }
    })?;
    match arguments.format.as_str() {
        "json" => print(&format!("{:#}\n", report.json()))?,
        _ => print(&report.text(terminal::width(), terminal::wants_colour(&std::io::stdout())))?,
    }
    if let Some(path) = &arguments.html {
        std::fs::write(path, report.html()).map_err(|error| format!("{}: {error}", path.display()))?;
        eprintln!("wrote the HTML report to {}", path.display());
    }
    let faults = report.faults();
    if faults.is_empty() { Ok(()) } else { Err(faults.join("; ")) }
}

/// Waits for a signal to stop and returns its name.
async fn interrupted() -> Result<&'static str, String> {
    let fail = |error| format!("cannot install signal handlers: {error}");
    let mut terminate = signal(SignalKind::terminate()).map_err(fail)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(fail)?;
    tokio::select! {
        _ = terminate.recv() => Ok("SIGTERM"),
        _ = interrupt.recv() => Ok("SIGINT"),
    }
}
