//! `weir doctor capture`: the arguments, the warnings and the confirmation before the dump; `capture` collects the evidence.

use std::io::{BufRead, IsTerminal, Write, stderr, stdin};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use weir_client::ClientConfig;
use weir_doctor::format::{exact, human};

use crate::capture::{Capture, DUMP, DumpEstimate, FileOutcome, Place, Target};
use crate::commands::connection::ConnectionArgs;
use crate::commands::print;

/// Arguments of `weir doctor capture`.
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap_server", |arg| arg.help("Also read the broker's live configuration and the topics' limits from this cluster")))]
pub(crate) struct Arguments {
    /// The process id of the JVM
    #[arg(long, value_name = "N")]
    pid: u32,
    /// A new directory for the evidence, outside Kafka's log directories
    #[arg(short, long, value_name = "DIR")]
    output: PathBuf,
    /// Skip the heap dump, which pauses the JVM and contains its secrets
    #[arg(long)]
    no_dump: bool,
    /// Take the heap dump without asking for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Run a full GC first: the dump is smaller, but the pause is longer and unreferenced direct buffers are no longer visible
    #[arg(long)]
    live: bool,
    /// Path of jcmd [default: from the process's JDK, JAVA_HOME or PATH]
    #[arg(long, value_name = "PATH")]
    jcmd: Option<PathBuf>,
    /// Timeout of each jcmd call in seconds; the heap dump gets at least 600 s
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    timeout: u64,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Collects the evidence and lists the folder. A step that fails is an error at the end.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let target = Target::of(arguments.pid)?;
    let mut cluster = arguments.connection.has_address().then(ClientConfig::default);
    if let Some(config) = &mut cluster {
        arguments.connection.apply(|name, value| config.set(name, value).map(drop))?;
    }
    let place = Place::make(&arguments.output, &target, !arguments.no_dump)?;
    let timeout = Duration::from_secs(arguments.timeout);
    let mut capture = Capture::new(&target, &place, arguments.jcmd.as_deref(), timeout, arguments.live)?;
    print(&format!(
        "{} of process {} with {}\n",
        place.path().display(),
        target.pid,
        capture.jcmd().display()
    ))?;
    let mut all: Vec<FileOutcome> = Vec::new();
    capture.all_but_heap_dump(
        |question, pause| {
            if pause > Duration::from_secs(1) {
                say(&format!("{question} pauses the JVM for about {} s", pause.as_secs()));
            }
        },
        |taken| show(taken, &mut all),
    );
    if let Some(config) = cluster {
        show(capture.cluster(config), &mut all);
    }
    if !arguments.no_dump {
        dump(arguments, &capture, &mut all)?;
    }
    let failed: Vec<_> = all.iter().filter(|taken| taken.failure.is_some()).collect();
    let logs = "add the broker log and the GC log as arguments";
    print(&format!("\nweir doctor {}    ({logs})\n", place.path().display()))?;
    if failed.is_empty() {
        return Ok(());
    }
    let mut text = format!("{} of {} could not be captured:", failed.len(), all.len());
    for taken in failed {
        text.push_str(&format!("\n  {}: {}", taken.file, taken.failure.as_deref().unwrap_or_default()));
    }
    Err(text)
}

/// Warns, asks for confirmation if a user can give it, and takes the dump.
fn dump(arguments: &Arguments, capture: &Capture<'_>, all: &mut Vec<FileOutcome>) -> Result<(), String> {
    let estimate = capture.estimate();
    if let Some(reason) = capture.space_shortage(estimate) {
        let failure = Some(reason);
        show(FileOutcome { file: DUMP.to_owned(), bytes: 0, took: Duration::ZERO, failure }, all);
        return Ok(());
    }
    for warning in warnings(estimate, arguments.live) {
        say(&warning);
    }
    let asks = !arguments.yes && stdin().is_terminal() && stderr().is_terminal();
    if asks && !agreed()? {
        return print("no heap dump was taken\n");
    }
    show(capture.dump(estimate), all);
    Ok(())
}

/// The warnings to show before a heap dump.
fn warnings(estimate: Option<DumpEstimate>, live: bool) -> Vec<String> {
    let pause = match estimate {
        Some(DumpEstimate { heap_bytes, pause }) => format!(
            "the heap dump pauses the JVM for about {} s: {} of heap are in use, assuming a disk that writes 125 MiB/s",
            pause.as_secs(),
            human(heap_bytes)
        ),
        None => "the heap dump pauses the JVM for about one second per 125 MiB of heap".to_owned(),
    };
    let collection = if live { "; a full GC runs first" } else { "" };
    vec![
        format!("{pause}{collection}"),
        "a broker that is paused for longer than broker.session.timeout.ms (9 s by default) is fenced and loses partition \
         leadership"
            .to_owned(),
        "the dump contains the broker's memory, including records, passwords and keys; only you can read the directory"
            .to_owned(),
    ]
}

fn agreed() -> Result<bool, String> {
    let _ = write!(stderr(), "Take the heap dump? [y/N] ");
    let mut answer = String::new();
    stdin()
        .lock()
        .read_line(&mut answer)
        .map_err(|error| format!("cannot read the confirmation: {error}"))?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Prints a warning on standard error, so that it is seen even if the output is redirected.
fn say(text: &str) {
    let _ = writeln!(stderr(), "weir: {text}");
}

fn show(taken: FileOutcome, all: &mut Vec<FileOutcome>) {
    let seconds = taken.took.as_secs_f64();
    let row = match &taken.failure {
        None => format!("  {:26} {seconds:6.2} s  {:>15} bytes\n", taken.file, exact(taken.bytes)),
        Some(reason) => format!("! {:26} {seconds:6.2} s  {reason}\n", taken.file),
    };
    // The captured files matter most, so a failure to print does not end the capture.
    let _ = print(&row);
    all.push(taken);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warnings_name_pause_fencing_and_secrets() {
        let estimate = DumpEstimate { heap_bytes: 1 << 30, pause: Duration::from_secs(9) };
        let said = warnings(Some(estimate), false).join("\n");
        for part in ["for about 9 s", "1.00 GiB", "broker.session.timeout.ms", "passwords", "records"] {
            assert!(said.contains(part), "{part} in {said}");
        }
        assert!(warnings(None, true)[0].contains("a full GC runs first"));
    }
}
