//! `weir generate`: shell completions and man pages, from the definition of the command line.

use std::path::PathBuf;

use clap::{Args, Command, Subcommand};
use clap_complete::Shell;

use super::print;

/// Arguments of `weir generate`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    what: Artifact,
}

#[derive(Debug, Subcommand)]
enum Artifact {
    /// Print a completion script, for example: source <(weir generate completions bash)
    Completions {
        /// The shell that will load it
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// The directory for the pages; it is created if needed
        dir: PathBuf,
    },
}

/// Generates completions or man pages from `program`, the definition of the whole command line.
pub(crate) fn run(arguments: &Arguments, mut program: Command) -> Result<(), String> {
    match &arguments.what {
        Artifact::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut program, "weir", &mut script);
            print(&String::from_utf8_lossy(&script))
        }
        Artifact::Man { dir } => std::fs::create_dir_all(dir)
            .and_then(|()| clap_mangen::generate_to(program, dir))
            .map_err(|error| format!("cannot write man pages to {}: {error}", dir.display())),
    }
}
