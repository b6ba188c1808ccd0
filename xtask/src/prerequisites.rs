//! Checks the programs that a task needs before the task spends minutes on a build.

use crate::cargo;

/// Something that the machine must have.
pub(crate) struct Prerequisite {
    name: &'static str,
    /// A shell command that succeeds if the machine has it.
    probe: &'static str,
    advice: &'static str,
}

const fn need(name: &'static str, probe: &'static str, advice: &'static str) -> Prerequisite {
    Prerequisite { name, probe, advice }
}

pub(crate) const BUILD: &[Prerequisite] = &[
    need(
        "Linux",
        r#"[ "$(uname)" = Linux ]"#,
        "docs/reference/install.md describes a build without the broker",
    ),
    need("a C compiler", "${CC:-cc} --version", "install the package gcc"),
    need("make", "make --version", "install the package make"),
];

pub(crate) const RUST_TESTS: &[Prerequisite] = &[
    need("openssl", "openssl version", "install the package openssl"),
    need("rustfmt", "rustfmt --version", "run `rustup component add rustfmt`"),
    need("bash", "command -v bash", "install the package bash"),
    need(
        "setpriv or timeout",
        "setpriv --pdeathsig TERM timeout 60 true",
        "install the packages util-linux and coreutils",
    ),
];

pub(crate) const PROCESS_TESTS: &[Prerequisite] = &[
    need(
        "Python 3.14 or later",
        "python3 -c 'import sys; sys.exit(sys.version_info < (3, 14))'",
        "put it on the PATH as python3, or run only the Rust tests with --rust",
    ),
    need(
        "Python's venv module",
        "python3 -c 'import ensurepip, venv'",
        "install the package python3-venv, or run only the Rust tests with --rust",
    ),
    need("gcc", "gcc --version", "install the package gcc"),
    need(
        "flock, prlimit or taskset",
        "flock -V && prlimit -V && taskset -V",
        "install the package util-linux",
    ),
    need(
        "a git repository",
        "git -c 'safe.directory=*' rev-parse",
        "install the package git, and run `git init` if this directory is not a clone",
    ),
];

/// Fails with a list of everything that is missing.
pub(crate) fn check(lists: &[&[Prerequisite]]) -> Result<(), String> {
    let succeeds =
        |probe| cargo::command("/bin/sh").args(["-c", probe]).output().is_ok_and(|it| it.status.success());
    let missing: String = (lists.iter().copied().flatten())
        .filter(|it| !succeeds(it.probe))
        .map(|it| format!("\n  {}: {}", it.name, it.advice))
        .collect();
    if missing.is_empty() { Ok(()) } else { Err(format!("these prerequisites are missing:{missing}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_that_is_missing_is_named_at_once() {
        let present = [need("a", "true", "get a")];
        let missing = [need("b", "no-such-program", "get b"), need("c", "false", "get c")];
        assert_eq!(check(&[&present]), Ok(()));
        assert_eq!(
            check(&[&present, &missing]).unwrap_err(),
            "these prerequisites are missing:\n  b: get b\n  c: get c"
        );
    }
}
