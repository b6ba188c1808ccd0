//! Collects the client's log lines for the binding to drain. A line belongs to the consumer that its thread is working for.

use std::fmt::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Level, Metadata, Subscriber};
use weir_client::origin::{self, Entered};

/// The most log lines that are queued. Further lines are only counted, until the binding drains the queue.
const MAX_WAITING_LINES: usize = 1000;
const MAX_LINE_BYTES: usize = 2048;

/// The severity of a [`LogLine`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// The log line reports an internal error, such as a panic.
    Error,
    /// A message about something that an operator may have to fix.
    Warn,
    /// A normal event, such as a rebalance.
    Info,
    /// A detail, such as a retry or a request.
    Debug,
}

/// One line of a consumer's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// The line's severity.
    pub level: LogLevel,
    /// The log message, followed by its structured fields as `name=value`.
    pub message: String,
}

pub(crate) struct Logs {
    level: LogLevel,
    /// The queued log lines, and the number of further lines that were dropped.
    waiting: Mutex<(Vec<LogLine>, u64)>,
    has_waiting: AtomicBool,
}

impl Logs {
    pub(crate) fn new(level: LogLevel) -> Arc<Self> {
        static INSTALL: Once = Once::new();
        // A failure to install the subscriber is ignored. A binding has its own copy of `tracing`, so only a test can have
        // installed another.
        INSTALL.call_once(|| drop(tracing::subscriber::set_global_default(Collector)));
        Arc::new(Self { level, waiting: Mutex::default(), has_waiting: AtomicBool::new(false) })
    }

    /// Directs the current thread's log lines to this consumer's log queue until the returned guard is dropped.
    pub(crate) fn enter(self: &Arc<Self>) -> Entered {
        origin::enter(self.clone())
    }

    pub(crate) fn drain(&self) -> Vec<LogLine> {
        if !self.has_waiting.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut waiting = self.waiting.lock();
        self.has_waiting.store(false, Ordering::Release);
        let (mut lines, dropped) = std::mem::take(&mut *waiting);
        if dropped > 0 {
            let message = format!("{dropped} log lines were dropped because the application did not poll");
            lines.push(LogLine { level: LogLevel::Warn, message });
        }
        lines
    }

    fn push(&self, level: LogLevel, mut message: String) {
        let mut waiting = self.waiting.lock();
        if waiting.0.len() < MAX_WAITING_LINES {
            let end = (0..=MAX_LINE_BYTES).rfind(|end| message.is_char_boundary(*end));
            message.truncate(end.unwrap_or(0));
            message.shrink_to_fit();
            waiting.0.push(LogLine { level, message });
        } else {
            waiting.1 += 1;
        }
        self.has_waiting.store(true, Ordering::Release);
    }
}

/// The log queue of the consumer that the current thread works for, if it keeps lines of this level.
fn destination(metadata: &Metadata<'_>) -> Option<(Arc<Logs>, LogLevel)> {
    let level = match *metadata.level() {
        Level::ERROR => LogLevel::Error,
        Level::WARN => LogLevel::Warn,
        Level::INFO => LogLevel::Info,
        _ => LogLevel::Debug,
    };
    let logs = origin::current()?.downcast::<Logs>().ok()?;
    (metadata.is_event() && level <= logs.level).then_some((logs, level))
}

struct Collector;

impl Subscriber for Collector {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::sometimes()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::DEBUG)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        destination(metadata).is_some()
    }

    fn event(&self, event: &tracing::Event<'_>) {
        let Some((logs, level)) = destination(event.metadata()) else { return };
        let (mut message, mut fields) = (String::new(), String::new());
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let _ = match field.name() {
                "message" => write!(message, "{value:?}"),
                name => write!(fields, " {name}={value:?}"),
            };
        });
        logs.push(level, message + &fields);
    }

    // This subscriber enables no spans, so the id is a placeholder.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_limited_in_level_length_and_number() {
        let (logs, other) = (Logs::new(LogLevel::Info), Logs::new(LogLevel::Debug));
        let _entered = logs.enter();
        tracing::debug!("too detailed");
        tracing::info!(partitions = 2, "rebalance");
        drop(other.enter());
        (0..MAX_WAITING_LINES + 2).for_each(|_| tracing::warn!("x{}", "é".repeat(MAX_LINE_BYTES)));
        let lines = logs.drain();
        assert_eq!(lines[0], LogLine { level: LogLevel::Info, message: "rebalance partitions=2".into() });
        assert_eq!((lines.len(), lines[1].message.len()), (MAX_WAITING_LINES + 1, MAX_LINE_BYTES - 1));
        assert!(lines[MAX_WAITING_LINES].message.starts_with("3 log lines were dropped"));
        assert_eq!((logs.drain(), other.drain()), (Vec::new(), Vec::new()));
    }
}
