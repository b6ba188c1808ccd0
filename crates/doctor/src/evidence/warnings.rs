//! Counts a log's warnings and its reports of leaks. A message may quote a record, so reports name only libraries and methods.

use super::broker_log::level;
use super::clock::date_ms;
use super::details::{Details, Located};
use super::failure::frame;
use super::lines::excerpt;
use crate::catalog::{is_jdk, package_root};
use crate::pattern::{groups, pattern};

const MAX_WARNINGS: usize = 256;
/// Warnings are the same if so many of their first words without digits are.
const WARNING_WORDS: usize = 16;
/// The packages of the loggers that a report names, each with its library.
const LIBRARIES: [(&str, &str); 10] = [
    ("org.apache.kafka.connect.", "Kafka Connect"),
    ("org.apache.kafka.streams.", "Kafka Streams"),
    ("org.apache.kafka.", "Kafka"),
    ("kafka.", "Kafka"),
    ("io.debezium.", "Debezium"),
    ("org.springframework.", "Spring"),
    ("io.netty.", "Netty"),
    ("io.grpc.", "gRPC"),
    ("com.zaxxer.hikari.", "HikariCP"),
    ("org.apache.catalina.", "Tomcat"),
];

#[derive(Debug, Clone, Default)]
pub(crate) struct Warning {
    /// It is never shown, because the end of a message can have the place and the form of a logger.
    logger: Option<String>,
    pub(crate) count: u64,
    /// The time of the first one, by the clock of the process that wrote the log.
    pub(crate) first_ms: Option<i64>,
    /// The method that created a leaked object, if the report has a stack.
    pub(crate) method: Option<String>,
}

impl Warning {
    /// The library that logged it.
    pub(crate) fn library(&self) -> Option<&'static str> {
        let logger = self.logger.as_ref()?;
        LIBRARIES.into_iter().find(|(package, _)| logger.starts_with(package)).map(|(_, library)| library)
    }
}

#[derive(Debug, Default)]
pub(super) struct Warnings {
    /// Whether a failure has followed the warnings. Later ones are its consequences.
    has_failed: bool,
    /// Whether the lines belong to the first report of a leak, and whether that is Netty's.
    leak: Option<bool>,
}

impl Warnings {
    pub(super) fn scan(&mut self, text: &str, at: &Located<()>, is_entry: bool, details: &mut Details) {
        let level = level(text).filter(|_| is_entry);
        let first = || {
            let logger = level.and_then(|(start, _)| logger(&text[start..]));
            Located {
                file: at.file,
                line: at.line,
                value: Warning { logger, first_ms: date_ms(text), ..Warning::default() },
            }
        };
        let is_netty = text.contains("LEAK: ByteBuf.release() was not called");
        let is_leak = matches!(level, Some((_, "WARN" | "ERROR")))
            && pattern!(
                r"\bLEAK: |leak detection triggered|Apparent connection leak|likely to create a memory leak",
                r"|was not shutdown properly",
            )
            .is_match(text);
        if is_netty || is_leak {
            let leak = &mut details.leaks.entry(is_netty).or_insert_with(first).value;
            leak.count += 1;
            self.leak = leak.method.is_none().then_some(is_netty);
        } else if is_entry || text.contains("OutOfMemoryError") {
            self.leak = None;
        } else if let Some(Located { value: leak, .. }) =
            self.leak.and_then(|key| details.leaks.get_mut(&key))
        {
            let is_own = |method: &&str| {
                let is_logger =
                    leak.logger.as_deref().is_some_and(|it| package_root(it) == package_root(method));
                !is_jdk(method) && !method.contains("netty.") && !is_logger
            };
            // Netty may list the object's last uses before its creation.
            leak.method = leak
                .method
                .take()
                .filter(|_| text != "Created at:")
                .or(frame(text).filter(is_own).map(excerpt));
        }
        self.has_failed |= !details.warnings.is_empty() && text.contains("OutOfMemoryError:");
        let (Some((start, "WARN")), false) = (level, self.has_failed) else { return };
        let message = pattern!(r"^WARN\W*?(?:\s*\[[^\]]*\])*[\s:|-]*").replace(&text[start..], "");
        let words =
            message.split_whitespace().filter(|word| word.bytes().all(|byte| byte.is_ascii_alphabetic()));
        let key = excerpt(&words.take(WARNING_WORDS).collect::<Vec<_>>().join(" "));
        if details.warnings.len() == MAX_WARNINGS && !details.warnings.contains_key(&key) {
            let rarest =
                details.warnings.iter().min_by_key(|(_, it)| it.value.count).map(|(key, _)| key.clone());
            details.warnings.retain(|key, _| Some(key) != rarest.as_ref());
        }
        details.warnings.entry(key).or_insert_with(first).value.count += 1;
    }
}

/// The class that logged an entry, from its level on. A layout puts it before the message, or after it in parentheses.
fn logger(entry: &str) -> Option<String> {
    let logger = pattern!(
        r"^[A-Z]+(?:[\s\d|:\]-]|\[[^\]]*\])*((?:[a-z][a-z\d]*\.)+[A-Z][A-Z\d]*[a-z][\w$]*)\s*[-:|]",
        r"| \(((?:[a-z][a-z\d]*\.)+[A-Z][A-Z\d]*[a-z][\w$]*)(?::\d+)?\)$",
    );
    groups::<2>(logger, entry).map(|names| excerpt(&names.concat()))
}
