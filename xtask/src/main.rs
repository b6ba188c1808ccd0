//! `cargo xtask`: the commands for working on this repository.

use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  run [ARGUMENT...]    build weir quickly and run it with these arguments, or as `weir server`
  test [WORD]          run the quick Rust tests and the main process tests; with WORD, run the tests that have that word
                       in their name and need neither a JVM nor root
      -p CRATE         only the Rust tests of that crate, which is compiled incrementally and unoptimized
      --rust           only the Rust tests
      --ci             only the tests that .ci/run adds: the slow Rust tests and the other process tests
      --rest           only the doc tests and the Rust tests that need a JVM (tests/all.sh sets them up)
      --all            the tests of the quick run, of --ci and of --rest
  generate [--check]   generate crates/protocol/src/messages from crates/protocol/schema, or check that it is up to date
  corpus               generate the fuzz corpus of the messages
  docs                 generate docs/reference/properties.md

WEIR_PROFILE=checked selects the build of tests/all.sh, which optimizes more.";

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let args: Vec<&str> = arguments.iter().map(|it| it.to_str().unwrap_or_default()).collect();
    let result = match args.as_slice() {
        ["run", ..] => xtask::run::run(&arguments[1..]),
        ["test", rest @ ..] => {
            xtask::test::Options::parse(rest).ok_or(USAGE.into()).and_then(xtask::test::run)
        }
        ["generate"] => xtask::generate::write(),
        ["generate", "--check"] => xtask::generate::check(),
        ["corpus"] => xtask::corpus::write(),
        ["docs"] => xtask::docs::write(),
        _ => Err(USAGE.into()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("{reason}");
            ExitCode::FAILURE
        }
    }
}
