//! Finds `jcmd` and runs it as the JVM's user, with a timeout.

use std::fs::File;
use std::io::{Read, Seek};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::target::Target;

/// The most bytes of `jcmd` output that are read. No JVM prints more.
const MAX_OUTPUT_BYTES: u64 = 256 << 20;

/// Finds `jcmd`: at the given path, or else in the process's own JDK, in `JAVA_HOME` or on `PATH`.
///
/// # Errors
/// If no `jcmd` is found. The message lists the places that were searched.
pub(super) fn find(named: Option<&Path>, target: &Target) -> Result<PathBuf, String> {
    if let Some(path) = named {
        return match path.is_file() {
            true => Ok(path.to_path_buf()),
            false => Err(format!("--jcmd {}: no such file", path.display())),
        };
    }
    let mut candidates: Vec<PathBuf> = Vec::new();
    if let (Some(java), true) = (&target.exe, target.same_mounts) {
        candidates.extend(beside(java));
    }
    if let Some(home) = std::env::var_os("JAVA_HOME") {
        candidates.push(Path::new(&home).join("bin/jcmd"));
    }
    if let Some(path) = std::env::var_os("PATH") {
        candidates.extend(std::env::split_paths(&path).map(|folder| folder.join("jcmd")));
    }
    if let Some(found) = candidates.iter().find(|path| path.is_file()) {
        return Ok(found.clone());
    }
    let own = target.exe.as_ref().map_or(String::new(), |java| format!(" next to {},", java.display()));
    Err(format!(
        "jcmd was not found{own} in JAVA_HOME or on PATH; a JRE does not include it, so install a JDK of the same or a later \
         version and pass its jcmd with --jcmd"
    ))
}

/// The possible paths of `jcmd` in the JDK that `java` belongs to. In JDK 8, `java` may be in the JDK's `jre`
/// directory.
fn beside(java: &Path) -> Vec<PathBuf> {
    let Some(bin) = java.parent() else { return Vec::new() };
    let outer = bin.parent().filter(|jre| jre.ends_with("jre")).and_then(Path::parent);
    std::iter::once(bin.join("jcmd")).chain(outer.map(|home| home.join("bin/jcmd"))).collect()
}

#[cfg(target_os = "linux")]
fn in_memory() -> std::io::Result<File> {
    Ok(rustix::fs::memfd_create("jcmd", rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

#[cfg(not(target_os = "linux"))]
fn in_memory() -> std::io::Result<File> {
    Err(std::io::ErrorKind::Unsupported.into())
}

/// Calls `jcmd PID WORDS…` and returns its output, which never touches a disk: it may hold secrets.
///
/// # Errors
/// The call failed or took too long; the text is its output.
pub(super) fn call(
    jcmd: &Path,
    target: &Target,
    words: &[&str],

    timeout: Duration,
) -> Result<String, String> {
    let system = |error: std::io::Error| format!("{}: {error}", jcmd.display());
    let (stdout, stderr) = (in_memory().map_err(system)?, in_memory().map_err(system)?);
    let mut command = Command::new(jcmd);
    command
        .arg(target.pid.to_string())
        .args(words)
        // Do not pass on the environment variables with JVM options: `jcmd` is a JVM too, and would apply them.
        .env_remove("JAVA_TOOL_OPTIONS")
        .env_remove("JDK_JAVA_OPTIONS")
        .env_remove("_JAVA_OPTIONS")
        .stdin(Stdio::null())
        .stdout(stdout.try_clone().map_err(system)?)
        .stderr(stderr.try_clone().map_err(system)?);
    if rustix::process::geteuid().is_root() && target.uid != 0 {
        // A JVM responds to its own user; whether it also responds to root depends on its version.
        command.uid(target.uid).gid(target.gid).current_dir("/");
        // Do not expose the caller's environment to `jcmd`: it runs as the JVM's user, who can read the environment of that
        // user's processes.
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| {
            ["PATH", "LANG", "LC_ALL", "LD_LIBRARY_PATH"].iter().any(|kept| name == kept)
        }));
    }
    let mut child = command.spawn().map_err(system)?;
    let deadline = Instant::now() + timeout;
    let status = loop {
        match child.try_wait().map_err(system)? {
            Some(status) => break Some(status),
            None if Instant::now() >= deadline => {
                let _ = child.kill();
                let _ = child.wait();
                break None;
            }
            None => std::thread::sleep(Duration::from_millis(10)),
        }
    };
    let (mut output, stderr) = (read(stdout), read(stderr));
    if !status.is_some_and(|status| status.success()) {
        // Partial `jcmd` output cannot be reliably cleaned of secrets, so only an exception in it is used to explain the
        // failure.
        let errors = output.lines().filter(|line| {
            line.split(':')
                .next()
                .is_some_and(|class| class.ends_with("Exception") && !class.contains([' ', '=']))
        });
        output = errors.flat_map(|line| [line, "\n"]).collect();
    }
    match status {
        Some(status) if status.success() => Ok(output),
        Some(status) => Err(format!("{output}{stderr}jcmd failed with {status}").trim().to_owned()),
        None => Err(format!(
            "{output}{stderr}no response within {} s: the JVM is stopped or does not reach a safepoint; it may still run \
             the command later",
            timeout.as_secs()
        )),
    }
}

fn read(mut file: File) -> String {
    let mut bytes = Vec::new();
    if file.rewind().is_ok() {
        let _ = file.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tool_is_looked_for_beside_java() {
        assert_eq!(beside(Path::new("/jdk/bin/java")), [PathBuf::from("/jdk/bin/jcmd")]);
        assert_eq!(
            beside(Path::new("/jdk8/jre/bin/java")),
            [PathBuf::from("/jdk8/jre/bin/jcmd"), PathBuf::from("/jdk8/bin/jcmd")]
        );
    }
}
