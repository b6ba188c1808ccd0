//! `cargo xtask run`: builds weir quickly, in the build that the tests reuse, and runs it.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use crate::{cargo, prerequisites};

/// Builds the binary and returns its path.
pub(crate) fn build() -> Result<PathBuf, String> {
    // With an example among the targets, Cargo enables the features of the dev-dependencies, as it does for the Rust tests.
    cargo::run(cargo::workspace("build").args(["--bin", "weir", "--example", "properties"]))?;
    Ok(cargo::output_directory()?.join("weir"))
}

/// Replaces this process with `weir ARGUMENTS`, so that signals and the exit code are weir's own.
///
/// # Errors
/// If weir cannot be built or started.
pub fn run(arguments: &[OsString]) -> Result<(), String> {
    prerequisites::check(&[prerequisites::BUILD])?;
    let weir = build()?;
    let error = Command::new(&weir).args(weir_arguments(arguments)).exec();
    Err(format!("cannot run {}: {error}", weir.display()))
}

/// Drops the `--` that `cargo run` would need. Without arguments, weir runs a broker.
fn weir_arguments(arguments: &[OsString]) -> Vec<OsString> {
    match arguments.strip_prefix(&["--".into()]).unwrap_or(arguments) {
        [] => vec!["server".into()],
        rest => rest.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_command_is_the_server() {
        assert_eq!(weir_arguments(&[]), ["server"]);
        assert_eq!(weir_arguments(&["--", "plan", "--"].map(OsString::from)), ["plan", "--"]);
    }
}
