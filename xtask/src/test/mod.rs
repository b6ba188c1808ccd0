//! `cargo xtask test`: the Rust tests under nextest, then the process tests under pytest.

mod targets;

use std::path::PathBuf;
use std::time::Instant;

use crate::{cargo, generate};

/// The version of cargo-nextest that is installed if none is on the `PATH`.
const NEXTEST_VERSION: &str = "0.9.132";
const NEXTEST_NOTHING_MATCHED: i32 = 4;
const PYTEST_NOTHING_MATCHED: i32 = 5;
const SELF_CONTAINED: &str = "not jvm and not root and not full and not external";

/// Which tests to run.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub struct Options<'a> {
    word: Option<&'a str>,
    rust_only: bool,
    /// The value of nextest's `--run-ignored`, if the tests that need a JVM are to run.
    run_ignored: Option<&'static str>,
}

impl<'a> Options<'a> {
    /// Parses the arguments after `test`.
    pub fn parse(arguments: &[&'a str]) -> Option<Self> {
        let mut options = Self::default();
        for argument in arguments {
            match *argument {
                "--rust" => options.rust_only = true,
                "--all" => options.run_ignored = Some("all"),
                "--rest" => (options.run_ignored, options.rust_only) = (Some("only"), true),
                word if options.word.is_none() && !word.starts_with('-') => options.word = Some(word),
                _ => return None,
            }
        }
        Some(options)
    }
}

/// Runs some of the tests, and returns whether any matched.
type Step = fn(Options<'_>) -> Result<bool, String>;

/// Runs every step, also after a failed one, and prints a summary.
///
/// # Errors
/// If a step fails, or no test matches.
pub fn run(options: Options<'_>) -> Result<(), String> {
    let has_jvm = options.run_ignored.is_some();
    let steps: [(&str, bool, Step); 4] = [
        ("Rust tests", true, rust_tests),
        ("JDK comparison", has_jvm, jdk_tests),
        ("doc tests", has_jvm && options.word.is_none(), doc_tests),
        ("process tests", !options.rust_only, process_tests),
    ];
    let (mut summary, mut failed, mut matched) = (String::new(), false, false);
    for (name, _, step) in steps.into_iter().filter(|(_, is_selected, _)| *is_selected) {
        let start = Instant::now();
        let result = step(options);
        failed |= result.is_err();
        matched |= result == Ok(true);
        let outcome = match result {
            Ok(true) => "passed".to_owned(),
            Ok(false) => "none matched".to_owned(),
            Err(reason) => format!("FAILED: {reason}"),
        };
        summary += &format!("{name:<15}{:>5} s  {outcome}\n", start.elapsed().as_secs());
    }
    eprint!("\n{summary}");
    if !has_jvm {
        eprintln!(
            "Slow tests and those that need a JVM, another program or root did not run; tests/all.sh runs them."
        );
    }
    match (failed, matched) {
        (true, _) => Err("the tests failed".into()),
        (_, false) => {
            Err(format!("no test of this run has `{}` in its name", options.word.unwrap_or_default()))
        }
        _ => Ok(()),
    }
}

fn rust_tests(options: Options<'_>) -> Result<bool, String> {
    let targets = options.word.map(|word| targets::matching(&generate::root(), word));
    let targets = targets.transpose().map_err(|error| format!("cannot read the test sources: {error}"))?;
    if targets.as_ref().is_some_and(|targets| targets.is_empty()) {
        return Ok(false);
    }
    let mut nextest = cargo::command(nextest()?);
    nextest.args(["nextest", "run", "--cargo-profile", "checked", "--workspace", "--no-tests=fail"]);
    nextest.args(targets.into_iter().flatten()).args(options.word);
    if let Some(which) = options.run_ignored {
        nextest.args(["--run-ignored", which]);
        nextest.env("WEIR_ALLOWED_SKIPS", std::env::var_os("WEIR_ALLOWED_SKIPS").unwrap_or_default());
    }
    cargo::run_matching(&mut nextest, options.word.and(Some(NEXTEST_NOTHING_MATCHED)))
}

/// These tests share a JVM and generated certificates, which nextest would set up once for each test.
fn jdk_tests(options: Options<'_>) -> Result<bool, String> {
    let command = |flags: &[&str]| {
        let mut command = cargo::workspace("test");
        command.args(["--test", "jdk", "--", "--include-ignored"]).args(flags).args(options.word);
        command
    };
    let list = command(&["--list"]).output().map_err(|error| format!("cannot run cargo: {error}"))?;
    if list.status.success() && !String::from_utf8_lossy(&list.stdout).contains(": test") {
        return Ok(false);
    }
    cargo::run_matching(&mut command(&[]), None)
}

fn doc_tests(_: Options<'_>) -> Result<bool, String> {
    cargo::run_matching(cargo::workspace("test").args(["--doc", "--no-fail-fast"]), None)
}

fn process_tests(options: Options<'_>) -> Result<bool, String> {
    // With an example among the targets, Cargo enables the features of the dev-dependencies, as it does for the Rust tests.
    cargo::run(cargo::workspace("build").args(["--bin", "weir", "--example", "properties"]))?;
    let mut pytest = cargo::command(generate::root().join("tests/pytest.sh"));
    match options.word {
        Some(word) => pytest.args(["-m", SELF_CONTAINED, "-k", word]),
        None => pytest.args(["-m", &format!("{SELF_CONTAINED} and not slow")]),
    };
    if std::env::var_os("WEIR_BIN").is_none() {
        pytest.env("WEIR_BIN", cargo::target_directory()?.join("checked/weir"));
    }
    cargo::run_matching(&mut pytest, options.word.and(Some(PYTEST_NOTHING_MATCHED)))
}

/// The `cargo-nextest` on the path, or one that is installed in the target directory on first use.
fn nextest() -> Result<PathBuf, String> {
    if cargo::command("cargo-nextest").arg("--version").output().is_ok() {
        return Ok("cargo-nextest".into());
    }
    let root = cargo::target_directory()?.join(format!("nextest-{NEXTEST_VERSION}"));
    let program = root.join("bin/cargo-nextest");
    if !program.exists() {
        eprintln!(
            "cargo-nextest is not on the path: installing {NEXTEST_VERSION} in {}. This takes several minutes, once.",
            root.display()
        );
        let mut install = cargo::cargo();
        // nextest only starts other processes, so optimizing it would take longer than it could ever save.
        install.env("CARGO_PROFILE_DEV_DEBUG", "false");
        install.args([
            "install",
            "--locked",
            "--debug",
            "cargo-nextest",
            "--version",
            NEXTEST_VERSION,
            "--root",
        ]);
        cargo::run(install.arg(&root))?;
    }
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_flags_and_at_most_one_word() {
        let all = Options { word: Some("fetch"), rust_only: true, run_ignored: Some("all") };
        assert_eq!(Options::parse(&["--rust", "fetch", "--all"]), Some(all));
        assert_eq!(Options::parse(&["fetch", "produce"]), None);
        assert_eq!(Options::parse(&["--help"]), None);
    }

    /// This test runs last in a plain `cargo test`, so that the output ends by showing which tests were left out.
    #[test]
    #[ignore = "`cargo test` omits the process tests: run `cargo xtask test`"]
    fn the_process_tests_pass() {
        assert_eq!(process_tests(Options::default()), Ok(true));
    }
}
