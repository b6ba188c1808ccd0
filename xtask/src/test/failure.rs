//! The last lines of a run that has failed: what failed, why, and the command that repeats it.

use std::fmt::Write;

/// The variables that change what a test does.
const VARIABLES: [&str; 5] = ["WEIR_SEED", "WEIR_ROUNDS", "WEIR_PROFILE", "WEIR_BIN", "WEIR_ALLOWED_SKIPS"];
/// The report must fit on a screen. The whole output of each failure is further up.
const MAX_FAILURES: usize = 10;
const MAX_REASON_CHARS: usize = 200;

/// A test, or a step that could not run its tests.
#[derive(Debug, PartialEq)]
pub(super) struct Failure {
    pub(super) name: String,
    pub(super) reason: String,
    /// The arguments of `cargo xtask test` that repeat it.
    pub(super) arguments: String,
}

impl Failure {
    /// A Rust test, with the message of its first panic, or else with the last line of its `output`.
    pub(super) fn of_rust_test(name: String, output: &str, arguments: String) -> Self {
        let mut after_panic = output.lines().skip_while(|line| !line.contains(" panicked at ")).skip(1);
        let reason = after_panic.next().or(output.lines().last()).unwrap_or_default().to_owned();
        Self { name, reason, arguments }
    }

    /// A process test, from a line of `WEIR_FAILURES_FILE`: its id, a tab and the reason.
    pub(super) fn of_process_test(line: &str) -> Self {
        let (id, reason) = line.split_once('\t').unwrap_or((line, ""));
        // The parameters in brackets may have characters that pytest's `-k` refuses.
        let function = id.split('[').next().and_then(|it| it.rsplit("::").next()).unwrap_or(id);
        Self { name: id.to_owned(), reason: reason.to_owned(), arguments: function.to_owned() }
    }
}

/// `variable` looks up an environment variable.
pub(super) fn report(failures: &[Failure], variable: impl Fn(&str) -> Option<String>) -> String {
    let assignment = |name| Some(format!("{name}='{}' ", variable(name)?.replace('\'', r"'\''")));
    let environment: String = VARIABLES.into_iter().filter_map(assignment).collect();
    let mut text = String::new();
    for Failure { name, reason, arguments } in failures.iter().take(MAX_FAILURES) {
        let command = format!("{environment}cargo xtask test {arguments}");
        let _ = writeln!(
            text,
            "\nFAILED {name}\n  {reason:.MAX_REASON_CHARS$}\n  to repeat it: {}",
            command.trim_end()
        );
    }
    text + &match failures.len() {
        1 => "\n1 failure. Its whole output is further up.".to_owned(),
        count @ ..=MAX_FAILURES => format!("\n{count} failures. Their whole output is further up."),
        count => {
            format!("\n{count} failures, of which these are the first. The output of all is further up.")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_has_each_failure_with_its_reason_and_its_command() {
        let output =
            "running 1 test\nthread 'a::b' panicked at src/a.rs:1:2:\nheld 900\nnote: …\nexit status: 101";
        let failures = [
            Failure::of_rust_test("protocol/memory a::b".into(), output, "--rust a::b".into()),
            Failure::of_rust_test("net/tls c".into(), "running\nthe test did not end", "--rust c".into()),
            Failure::of_process_test("tier/test_a.py::test_b[x::y z]\tFailed: no segment"),
        ];
        let expected = "
FAILED protocol/memory a::b
  held 900
  to repeat it: WEIR_SEED='7' cargo xtask test --rust a::b

FAILED net/tls c
  the test did not end
  to repeat it: WEIR_SEED='7' cargo xtask test --rust c

FAILED tier/test_a.py::test_b[x::y z]
  Failed: no segment
  to repeat it: WEIR_SEED='7' cargo xtask test test_b

3 failures. Their whole output is further up.";
        assert_eq!(report(&failures, |name| (name == "WEIR_SEED").then(|| "7".into())), expected);
    }

    #[test]
    fn a_long_report_is_cut() {
        let failures =
            Vec::from_iter((0..50).map(|_| Failure::of_process_test(&format!("a\t{}", "é".repeat(999)))));
        let text = report(&failures, |_| None);
        assert!(text.chars().count() < 3_000 && text.contains("50 failures, of which"), "{text}");
    }
}
