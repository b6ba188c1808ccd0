//! Reads the status of `weir-agent.jar` from the JVM's attach listener, which `jcmd` has started. It loads no code.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use weir_doctor::evidence::STATUS_HEADER;
use weir_doctor::secrets::redact;
use weir_doctor::terminal::plain;
use weir_metadata::properties::PropertySet;

use super::Target;

/// The protocol's version, the operation, and three empty arguments.
const REQUEST: &[u8] = b"1\0agentProperties\0\0\0\0";
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// The text of the capture's file.
///
/// # Errors
/// The JVM does not respond, or its response has no status.
pub(super) fn status(target: &Target, timeout: Duration) -> Result<String, String> {
    let response =
        request(target, timeout).map_err(|error| format!("cannot ask the JVM's attach listener: {error}"))?;
    parse(&response).ok_or_else(|| "the JVM's agent properties have no status".to_owned())
}

fn request(target: &Target, timeout: Duration) -> io::Result<Vec<u8>> {
    let process = fs::read_to_string(format!("/proc/{}/status", target.pid))?;
    let inner_pid =
        process.lines().find_map(|line| line.strip_prefix("NSpid:")?.split_whitespace().last()?.parse().ok());
    let path = target.seen(Path::new(&format!("/tmp/.java_pid{}", inner_pid.unwrap_or(target.pid))));
    let file = fs::symlink_metadata(&path)?;
    if !file.file_type().is_socket() || file.uid() != target.uid {
        return Err(io::Error::other(format!("{} is not the JVM's socket", path.display())));
    }
    let mut socket = UnixStream::connect(path)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.write_all(REQUEST)?;
    let mut response = Vec::new();
    socket.take(MAX_RESPONSE_BYTES).read_to_end(&mut response)?;
    Ok(response)
}

/// Keeps only the status, because the other properties include the JVM's arguments.
fn parse(response: &[u8]) -> Option<String> {
    let mut lines = response.strip_prefix(b"0\n")?.split(|byte| *byte == b'\n');
    let properties = PropertySet::parse(lines.find(|line| line.starts_with(b"weir.agent.status="))?).ok()?;
    let (_, status) = properties.iter().next()?;
    let mut text = STATUS_HEADER.to_owned();
    for line in status.value.lines() {
        text.push_str(&plain(&redact(line)));
        text.push('\n');
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_status_is_kept_and_it_stays_plain_text() {
        let response =
            b"0\nsun.jvm.args=-Da=hunter2\nweir.agent.status=window\\: 9\\n  name\\=s3\\://me\\:hunter2@h\n";
        let text = parse(response).unwrap();
        assert!(text.contains("\nwindow: 9\n  name=") && !text.contains("hunter2"), "{text}");
        for at in 0..response.len() {
            for byte in 0..=u8::MAX {
                let mut changed = *response;
                changed[at] = byte;
                let text = parse(&changed).unwrap_or_default();
                assert!(!text.contains(['\x1b', '\r', '\0']) && !text.contains("jvm.args"), "{text}");
            }
        }
    }
}
