//! `cargo xtask`: the commands for working on this repository.

use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  test [WORD]          run the Rust tests and the process tests that need neither a JVM nor root;
                       with WORD, only those with that word in their name
      --rust           only the Rust tests
      --all            also the doc tests and the Rust tests that need a JVM (tests/all.sh sets them up)
      --rest           only the tests that --all adds
  generate [--check]   generate protocol/src/messages from protocol/schema, or check that it is up to date
  corpus               generate the fuzz corpus of the messages
  docs                 generate docs/reference/properties.md";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args.as_slice() {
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
