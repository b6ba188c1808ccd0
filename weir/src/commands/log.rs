//! `weir log`: inspects a log directory. `weir log dump` prints and verifies its files.

use std::io::{self, BufWriter};
use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::log_dump::{self, Options, RecordsAs};

/// Arguments of `weir log`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print and verify segments, indexes, snapshots, checkpoints and metadata; exit code 1 if any is corrupt
    Dump(DumpArguments),
}

#[derive(Debug, Args)]
struct DumpArguments {
    /// Files, partition directories or log directories
    #[arg(required = true, value_name = "FILE|DIR")]
    paths: Vec<PathBuf>,
    /// Output format; json prints one object per line
    #[arg(long, default_value = "text", value_parser = ["text", "json"])]
    format: String,
    /// Also decode, verify and print the records in each batch
    #[arg(long, visible_alias = "records")]
    deep: bool,
    /// Print only file names, totals and corruption
    #[arg(long, short)]
    quiet: bool,
    /// Print at most this many bytes of a key or value; 0 for no limit
    #[arg(long, default_value_t = 200, value_name = "BYTES")]
    width: usize,
    /// How to decode the records
    #[arg(long, value_enum, default_value = "auto", value_name = "KIND")]
    records_as: RecordsAs,
}

/// Runs a subcommand.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let Command::Dump(dump) = &arguments.command;
    let options = Options {
        json: dump.format == "json",
        deep: dump.deep,
        quiet: dump.quiet,
        width: dump.width,
        records_as: dump.records_as,
    };
    let mut out = BufWriter::new(io::stdout().lock());
    match log_dump::dump(&dump.paths, &options, &mut out) {
        Ok(totals) if totals.damages > 0 => {
            let count = |number, what| format!("{number} {what}{}", if number == 1 { "" } else { "s" });
            Err(format!("{} in {}", count(totals.damages, "error"), count(totals.files, "file")))
        }
        Ok(totals) if totals.files == 0 => {
            let places: Vec<_> = dump.paths.iter().map(|path| path.display().to_string()).collect();
            Err(format!("no Kafka log files found in {}", places.join(", ")))
        }
        Ok(_) => Ok(()),
        // The process that reads standard output has closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Err(error) => Err(format!("cannot write: {error}")),
    }
}
