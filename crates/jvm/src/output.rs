//! Copies a child's output into weir's log, at a limited rate.

use std::io::{BufRead, BufReader, Read};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::Launch;
use crate::options::JVM_VARIABLES;

const MAX_LINE_BYTES: u64 = 4096;
const LINES_PER_PERIOD: u64 = 200;
const PERIOD: Duration = Duration::from_secs(10);

/// Reads until the output ends. `last` keeps the latest line that is not a frame of a stack trace.
pub(crate) fn forward(output: impl Read, launch: &Launch, last: &Mutex<String>) {
    let (mut output, process) = (BufReader::new(output), launch.program.id());
    let (mut since, mut count) = (Instant::now(), 0_u64);
    while let Some(line) = next_line(&mut output) {
        if is_echo_of_options(&line) {
            continue;
        }
        if since.elapsed() >= PERIOD {
            if count > LINES_PER_PERIOD {
                tracing::warn!(process, suppressed = count - LINES_PER_PERIOD, "lines were left out");
            }
            (since, count) = (Instant::now(), 0);
        }
        let text = launch.redact(&line);
        count += 1;
        if count <= LINES_PER_PERIOD && !text.is_empty() {
            tracing::warn!(process, "{text}");
        }
        if line.first().is_some_and(|it| !it.is_ascii_whitespace()) {
            *last.lock() = text;
        }
    }
}

/// A JVM prints the environment variables that it takes options from. Those lines may hold secrets, and
/// `-XX:+HeapDumpOnOutOfMemoryError` in one would be mistaken for the reason why the JVM exited.
pub(crate) fn is_echo_of_options(line: &[u8]) -> bool {
    let echoed = line.strip_prefix(b"NOTE: ").unwrap_or(line).strip_prefix(b"Picked up ");
    echoed.is_some_and(|it| JVM_VARIABLES.iter().any(|name| it.starts_with(name.as_bytes())))
}

/// Reads the next line of the child's output. A line longer than `MAX_LINE_BYTES` is truncated.
fn next_line(output: &mut impl BufRead) -> Option<Vec<u8>> {
    let mut line = Vec::new();
    output.take(MAX_LINE_BYTES).read_until(b'\n', &mut line).ok()?;
    if *line.last()? != b'\n' {
        output.skip_until(b'\n').ok()?;
    }
    Some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_echo_of_a_jvms_options_is_recognized() {
        assert!(is_echo_of_options(b"Picked up JAVA_TOOL_OPTIONS: -XX:+HeapDumpOnOutOfMemoryError\n"));
        assert!(is_echo_of_options(b"NOTE: Picked up JDK_JAVA_OPTIONS: -Dpassword=p\n"));
        assert!(!is_echo_of_options(b"Picked up a segment\n"));
    }

    #[test]
    fn a_long_line_is_cut() {
        let text = format!("{}\nshort\nend", "x".repeat(100_000));
        let mut output = text.as_bytes();
        let lengths: Vec<_> = std::iter::from_fn(|| next_line(&mut output)).map(|it| it.len()).collect();
        assert_eq!(lengths, [MAX_LINE_BYTES as usize, 6, 3]);
    }
}
