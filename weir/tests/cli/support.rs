//! Helpers that run the `weir` command in tests, and check that it reports no panic or unexpected error.

use std::process::{Command, Output, Stdio};

/// Asserts that `stderr` reports no panic, and no ERROR line other than the reason with which the command failed.
pub(crate) fn assert_clean(stderr: &str) {
    let reason = stderr.lines().rev().find_map(|line| line.strip_prefix("weir: "));
    for line in stderr.lines() {
        assert!(!line.contains("panic: ") && !line.contains("panicked"), "{stderr}");
        let is_error = line.split_whitespace().nth(1) == Some("ERROR") || line.contains(r#""level":"ERROR""#);
        assert!(
            !is_error || reason.is_some_and(|reason| line.contains(reason)),
            "unexpected ERROR line: {stderr}"
        );
    }
}

pub(crate) fn weir(arguments: &[&str]) -> Output {
    let output =
        Command::new(env!("CARGO_BIN_EXE_weir")).args(arguments).stdin(Stdio::null()).output().unwrap();
    assert_clean(&String::from_utf8_lossy(&output.stderr));
    output
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Uses the shell's own `kill`, because a small system has no such program.
pub(crate) fn send_signal(child: &std::process::Child, name: &str) {
    assert!(
        Command::new("sh")
            .args(["-c", &format!("kill -s {name} {}", child.id())])
            .status()
            .unwrap()
            .success()
    );
}
