//! Standard error, with a syslog priority before each line if it is connected to systemd's journal (`sd-daemon(3)`).

use std::io::{self, Write};

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Standard error as the destination of the log.
#[derive(Clone, Copy)]
pub(crate) struct StandardError {
    is_journal: bool,
}

impl StandardError {
    pub(crate) fn new() -> Self {
        // The variable is inherited even if the stream is redirected, so it has the device and the inode to compare with.
        let stream = rustix::fs::fstat(io::stderr()).map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino));
        Self {
            is_journal: stream
                .is_ok_and(|stream| std::env::var("JOURNAL_STREAM").is_ok_and(|it| it == stream)),
        }
    }

    /// A writer for one message of this level.
    pub(crate) fn at(self, level: Level) -> Message {
        Message { level, is_journal: self.is_journal, is_from_child: false, is_one_line: false }
    }
}

impl MakeWriter<'_> for StandardError {
    type Writer = Message;

    fn make_writer(&self) -> Message {
        self.at(Level::INFO)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Message {
        Message {
            is_from_child: event.target() == "weir_jvm::output",
            is_one_line: true,
            ..self.at(*event.level())
        }
    }
}

/// Writes one message to standard error. Each call must have whole lines.
pub(crate) struct Message {
    level: Level,
    /// Whether the lines get a priority.
    is_journal: bool,
    /// Whether the message is a line of a child JVM. weir logs those as warnings, and they begin with their own level.
    is_from_child: bool,
    /// Whether the message is an event of the log, which may quote a client.
    is_one_line: bool,
}

/// Escapes whatever a reader of the log could take for the end of a line, except at the end of `event`. The escapes are JSON's.
/// The formatter's colours need ESC, and it escapes that character in messages itself.
fn on_one_line(event: &str) -> String {
    let text = event.strip_suffix('\n').unwrap_or(event);
    let mut line = String::with_capacity(event.len());
    for c in text.chars() {
        match c {
            '\n' => line.push_str("\\n"),
            '\t' | '\x1b' => line.push(c),
            _ if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') => {
                line.push_str(&format!("\\u{:04x}", u32::from(c)))
            }
            _ => line.push(c),
        }
    }
    line + &event[text.len()..]
}

impl Write for Message {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let escaped = self.is_one_line.then(|| on_one_line(&String::from_utf8_lossy(bytes)));
        self.write_lines(escaped.as_ref().map_or(bytes, String::as_bytes)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

impl Message {
    fn write_lines(&self, bytes: &[u8]) -> io::Result<()> {
        if !self.is_journal {
            return io::stderr().write_all(bytes);
        }
        let prefix = match self.level {
            Level::ERROR => b"<3>",
            _ if self.is_from_child && is_error_of_child(&String::from_utf8_lossy(bytes)) => b"<3>",
            Level::WARN => b"<4>",
            Level::INFO => b"<6>",
            _ => b"<7>",
        };
        let mut prefixed = Vec::with_capacity(bytes.len() + prefix.len());
        // The journal also ends a line at a NUL byte, after which the text could name a priority of its own.
        for line in bytes.split_inclusive(|byte| matches!(byte, b'\n' | 0)) {
            prefixed.extend_from_slice(prefix);
            prefixed.extend_from_slice(line);
        }
        io::stderr().write_all(&prefixed)
    }
}

/// Whether a line of the log, as text or as JSON, forwards an error of a child JVM.
fn is_error_of_child(line: &str) -> bool {
    let before_message = if line.starts_with('{') { "\"message\":\"" } else { "weir_jvm::output: " };
    let starts = ["ERROR ", "FATAL ", "Exception in thread "];
    line.split_once(before_message)
        .is_some_and(|(_, message)| starts.iter().any(|it| message.starts_with(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_of_an_event_begins_a_line() {
        assert_eq!(
            on_one_line("a\nb\r\0\x0c\u{85}\u{2028}\té\n"),
            "a\\nb\\u000d\\u0000\\u000c\\u0085\\u2028\té\n"
        );
    }
}
