//! Runs Cargo so that every task shares one build.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

/// Builds a command that runs `program` in the root of the workspace.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(crate::generate::root());
    // `cargo run` sets these environment variables for xtask. Some build scripts watch them, so a nested Cargo that
    // inherited them would rebuild those crates.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|it| it.starts_with("CARGO_PKG_") || it.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command
}

pub(crate) fn cargo() -> Command {
    command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// The Cargo profile of all tasks. `tests/all.sh` chooses `checked`.
pub(crate) fn profile() -> String {
    std::env::var("WEIR_PROFILE").unwrap_or_else(|_| "quick".to_owned())
}

/// Builds a Cargo command that runs `subcommand` on the whole workspace.
pub(crate) fn workspace(subcommand: &str) -> Command {
    let mut command = with_profile(subcommand);
    command.arg("--workspace");
    command
}

/// Builds a Cargo command that recompiles the package `name` as quickly as possible after an edit.
///
/// Its dependencies are those that [`workspace`] builds, because the package `weir` is selected too.
/// That package enables all their features, and has no library for `--lib` to build.
pub(crate) fn package(subcommand: &str, name: &str) -> Command {
    let mut command = with_profile(subcommand);
    command.args(["--package", name, "--package", "weir"]);
    for setting in ["opt-level=0", "incremental=true", "codegen-units=256"] {
        command.arg(format!("--config=profile.{}.package.{name}.{setting}", profile()));
    }
    command
}

fn with_profile(subcommand: &str) -> Command {
    let mut command = cargo();
    command.args([subcommand, "--profile", &profile()]);
    // Cargo rebuilds nothing when this variable changes, so a plain `cargo build --profile quick` shares the build.
    if std::env::var_os("RUSTC_WRAPPER").is_none() {
        command.env("RUSTC_WRAPPER", crate::generate::root().join("xtask/rustc.sh"));
    }
    command
}

/// The directory of the binaries that [`workspace`] builds.
pub(crate) fn output_directory() -> Result<PathBuf, String> {
    let output = cargo().args(["metadata", "--no-deps", "--format-version", "1"]).output();
    let output = output.map_err(|error| format!("cannot run cargo: {error}"))?;
    json_string(&String::from_utf8_lossy(&output.stdout), "target_directory")
        .map(|target| {
            PathBuf::from(target).join(Some(profile()).filter(|it| it != "dev").unwrap_or("debug".into()))
        })
        .ok_or_else(|| format!("cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr)))
}

/// Returns the first string with the key `name` in Cargo's output. The string must have no control characters. A JSON library
/// would have to be compiled before any other build could start.
pub(crate) fn json_string(json: &str, name: &str) -> Option<String> {
    let mut rest = json.split_once(&format!(r#""{name}":""#))?.1.chars();
    let mut value = String::new();
    loop {
        match rest.next()? {
            '"' => return Some(value),
            '\\' => value.push(rest.next()?),
            other => value.push(other),
        }
    }
}

/// Runs `command`. Returns false if it exits with `nothing_matched`, and an error for any other code but 0.
pub(crate) fn run_matching(command: &mut Command, nothing_matched: Option<i32>) -> Result<bool, String> {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let line = words.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ");
    match command.status() {
        Ok(status) if status.success() => Ok(true),
        Ok(status) if nothing_matched.is_some() && status.code() == nothing_matched => Ok(false),
        Ok(status) => Err(format!("`{line}` failed: {status}")),
        Err(error) => Err(format!("cannot run `{line}`: {error}")),
    }
}

pub(crate) fn run(command: &mut Command) -> Result<(), String> {
    run_matching(command, None).map(drop)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_package_weir_enables_the_features_of_the_workspace() {
        let features = |selection| -> BTreeSet<String> {
            let arguments = ["tree", "--locked", "--prefix=none", "--format={p} {f}", selection];
            let output = cargo().args(arguments).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
        };
        let different = &features("--package=weir") - &features("--workspace");
        assert!(different.is_empty(), "enable the other features in weir's dev-dependencies: {different:?}");
    }
}
