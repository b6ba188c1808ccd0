//! `weir consume` and `weir produce`: records to standard output and from standard input.

pub(crate) mod consume;
mod format;
mod group;
mod json;
mod parse;
mod printer;
pub(crate) mod produce;
mod source;
mod unread;
mod until;

use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing_subscriber::EnvFilter;

pub(crate) use self::format::Format;
pub(crate) use self::group::GroupOptions;
pub(crate) use self::parse::Parser;
pub(crate) use self::source::{Ends, Start, Topics};
pub(crate) use self::until::Until;

/// How long the records that were sent may take to be acknowledged after a signal.
pub(crate) const FLUSH_AFTER_SIGNAL: Duration = Duration::from_secs(5);

/// The handlers for Ctrl-C and SIGTERM. Until they are installed, either signal ends the process at once.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub(crate) fn install() -> Result<Self, String> {
        let install = |kind| signal(kind).map_err(|error| format!("cannot install signal handlers: {error}"));
        Ok(Self {
            interrupt: install(SignalKind::interrupt())?,
            terminate: install(SignalKind::terminate())?,
        })
    }

    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Shows the client's warnings on standard error, so that a lost broker does not look like an idle topic.
pub(crate) fn show_warnings() {
    // Turn off the producer queue's warnings, because the command reports failed deliveries itself.
    let filter = EnvFilter::new("warn,weir_client::producer::queue=off");
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    let _ = log.without_time().with_target(false).with_ansi(false).log_internal_errors(false).try_init();
}

/// Parses a Boolean property.
pub(crate) fn flag(name: &str, value: &str) -> Result<bool, String> {
    value
        .trim()
        .to_ascii_lowercase()
        .parse()
        .map_err(|_| format!("{name} must be true or false, not {value:?}"))
}

/// A delimiter that is given as a command-line option.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delimiter(pub(crate) Vec<u8>);

impl std::str::FromStr for Delimiter {
    type Err = &'static str;

    /// Parses a separator given on the command line, with kcat's backslash escapes.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = r"expected text, in which \t, \n, \r, \\ and \xNN are escapes";
        let digit = |byte: &u8| char::from(*byte).to_digit(16).ok_or(EXPECTED);
        let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
        while !rest.is_empty() || bytes.is_empty() {
            let (byte, after) = match rest {
                [b'\\', b't', after @ ..] => (b'\t', after),
                [b'\\', b'n', after @ ..] => (b'\n', after),
                [b'\\', b'r', after @ ..] => (b'\r', after),
                [b'\\', b'\\', after @ ..] => (b'\\', after),
                [b'\\', b'x', high, low, after @ ..] => ((digit(high)? * 16 + digit(low)?) as u8, after),
                [] | [b'\\', ..] => return Err(EXPECTED),
                [byte, after @ ..] => (*byte, after),
            };
            bytes.push(byte);
            rest = after;
        }
        Ok(Self(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delimiter_has_escapes_and_is_not_empty() {
        assert_eq!(r"a\t\n\r\\\xfF".parse(), Ok(Delimiter(b"a\t\n\r\\\xff".into())));
        for invalid in ["", r"\", r"\q", r"\x1", r"\xé"] {
            assert!(invalid.parse::<Delimiter>().is_err(), "{invalid}");
        }
    }
}
