//! `weir doctor`: reads evidence of a JVM broker and reports its memory and findings; it changes nothing. `weir doctor
//! capture` collects that evidence.

mod alerts;
mod capture;
mod compare;
mod output;
mod read;
mod report;
mod verify;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgGroup, Args, CommandFactory, Subcommand};
use weir_doctor::evidence::Scope;
use weir_doctor::heap::Options;

use crate::allocator;
use output::{Format, Output, can_be_written, folder_of};
pub(crate) use output::{Lang, layout};
use read::Input;

/// Arguments of `weir doctor`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(group(ArgGroup::new("takes a limit").args(["verify", "alerts"]).multiple(true)))]
pub(crate) struct Arguments {
    #[command(subcommand)]
    task: Option<Task>,
    /// Files, directories or archives with heap dumps, logs, jcmd output, metrics, settings or a pasted report; - is standard
    /// input
    #[arg(required_unless_present_any = ["alerts", "compare"], value_name = "FILE|DIR")]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    output: Output,
    /// Show what changed between two captures, each a file or a directory
    #[arg(long, num_args = 2, value_names = ["BEFORE", "AFTER"], conflicts_with_all = ["paths", "verify", "alerts"])]
    compare: Vec<PathBuf>,
    /// Verify that a fix worked. Exit codes: 0 passed, 1 unreadable input, 2 invalid arguments, 3 a check failed, 4 not enough
    /// evidence
    #[arg(long, requires = "paths")]
    verify: bool,
    /// Print the whole text report: all fixes, the evidence, every finding, the memory of each dump and the files
    #[arg(short, long, conflicts_with_all = ["verify", "compare"])]
    verbose: bool,
    /// Find what holds the heap also in the dump of a direct memory failure
    #[arg(long, conflicts_with = "verify")]
    holders: bool,
    /// Write recommended Prometheus alert rules to a file, using the limit and metric names in the evidence
    #[arg(long, value_name = "FILE")]
    alerts: Option<PathBuf>,
    #[command(flatten)]
    criteria: verify::Criteria,
}

/// Subcommands of `weir doctor`.
#[derive(Debug, Subcommand)]
enum Task {
    /// Collect evidence from a running JVM into a new private directory
    Capture(capture::Arguments),
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode, String> {
    allocator::return_memory_immediately();
    if let Some(Task::Capture(arguments)) = &arguments.task {
        return capture::run(arguments).map(|()| ExitCode::SUCCESS);
    }
    let output = &arguments.output;
    let mut to_write = output.files();
    to_write.extend(arguments.alerts.as_deref());
    if let [one, other] = to_write.as_slice()
        && is_same(one, other)
    {
        let message = format!("{} cannot be used for both the report and the alert rules", one.display());
        wrong(ErrorKind::ArgumentConflict, &message);
    }
    if arguments.paths.is_empty() && arguments.alerts.is_some() && output.output.is_some() {
        wrong(
            ErrorKind::MissingRequiredArgument,
            "--output needs evidence to report on; the alert rules are written to the file given to --alerts",
        );
    }
    to_write.iter().try_for_each(|file| can_be_written(file))?;
    let holders = if arguments.holders { Scope::All } else { Scope::Relevant };
    if let [before, after] = arguments.compare.as_slice() {
        return compare::run(before, after, holders, output);
    }
    let is_brief = matches!(output.format, Format::Text) && !arguments.verbose && !arguments.verify;
    let scope = if arguments.verify { Scope::Failures } else { holders };
    let input = Input::read(&arguments.paths, &to_write, scope, &Options { is_brief, ..Options::default() })?;
    if let Some(file) = &arguments.alerts {
        alerts::write(&input, file, arguments.criteria.limit, output)?;
        if arguments.paths.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
    }
    if arguments.verify {
        return verify::run(&input, &arguments.criteria, output);
    }
    report::run(&input, output, arguments.verbose)
}

/// Exits with a usage error, in the same form as the errors that clap reports.
fn wrong(kind: ErrorKind, message: &str) -> ! {
    let mut program = crate::Arguments::command();
    program.build();
    match program.find_subcommand_mut("doctor") {
        Some(doctor) => doctor.error(kind, message).exit(),
        None => program.error(kind, message).exit(),
    }
}

/// Whether two paths name the same file, which need not exist yet.
fn is_same(one: &Path, other: &Path) -> bool {
    let place = |file: &Path| -> Option<PathBuf> {
        file.canonicalize()
            .ok()
            .or_else(|| Some(folder_of(file).canonicalize().ok()?.join(file.file_name()?)))
    };
    one == other || place(one).is_some_and(|place_of_one| Some(place_of_one) == place(other))
}
