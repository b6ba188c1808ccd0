//! Parses broker logs: allocation failures with thread and stack, rejected request sizes, and the broker's version and
//! configuration. Any log4j layout is accepted, and an excerpt of a few lines is enough.
//!
//! A log may have wrapped messages, stack traces without `at`, and any prefix that an error and its frames share.

use std::collections::BTreeMap;

use weir_metadata::properties::Origin;

use super::Parser;
use super::clock::{Repeats, date_ms};
use super::details::{MAX_DETAILS, push_bounded};
use super::failure::{self, PendingFailure, is_exception};
use super::gc_log::GcLog;
use super::lines::{Line, Problems, excerpt};
use super::properties_text::Capacity;
use super::server_properties::ServerProperties;
use super::thread_role::ThreadRole;
use crate::language::text;
use crate::pattern::pattern;
use crate::secrets::{REDACTED, thread_name};

const MAX_GROUPS: usize = 256;
const MAX_THREADS: usize = 32;
const MAX_REFUSED: usize = 256;
const MAX_PEERS: usize = 8;

/// The kind of memory that ran out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryKind {
    /// Direct memory: `Cannot reserve N bytes of direct buffer memory`, before JDK 17 `Direct buffer memory`.
    Direct,
    /// Netty's own direct memory counter reached Netty's limit.
    NettyDirect,
    /// `Java heap space`, `GC overhead limit exceeded` or an array that is too large.
    Heap,
    /// `Metaspace` or `Compressed class space`.
    Metaspace,
    /// A thread could not be started.
    Thread,
    /// The JVM could not map a file into memory.
    Map,
    /// The system gave no memory (`malloc`, `mmap`).
    Native,
}

/// A group of out-of-memory failures with the same kind, requested size and stack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutOfMemory {
    /// The kind of memory that ran out.
    pub kind: MemoryKind,
    /// Bytes requested, if the message gives them.
    pub requested: Option<u64>,
    /// Bytes in use at the failure: the highest figure among the group's messages.
    pub allocated: Option<u64>,
    /// The memory limit in force at the failure, if the message gives it.
    pub limit: Option<u64>,
    /// The role of the failing thread, judged by thread name, stack or logger.
    pub role: ThreadRole,
    /// The known parts of the names of the threads that failed, as far as the log shows them.
    pub threads: Vec<String>,
    /// How often this failure occurred, with the line numbers and times of its first and last occurrence.
    pub(crate) repeats: Repeats,
    /// The message of the first `OutOfMemoryError`.
    pub message: String,
    /// The stack of the first failure, innermost frame first, without files and lines.
    pub stack: Vec<String>,
}

impl OutOfMemory {
    /// Whether the JDK wanted a temporary direct buffer for I/O on a heap buffer.
    pub fn is_temporary_buffer(&self) -> bool {
        self.stack.iter().any(|frame| {
            frame.ends_with("Util.getTemporaryDirectBuffer") || frame.contains("sun.nio.ch.IOUtil.")
        })
    }
}

/// Requests that the broker refused to receive because of their size.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RefusedReceive {
    /// The size limit in bytes that the refused requests exceeded.
    pub limit: Option<u64>,
    /// How often the broker refused such a receive, with the lines and times.
    pub(crate) repeats: Repeats,
    /// The peers that the broker's log names as senders of the refused requests.
    pub peers: Vec<String>,
}

/// The facts parsed from a broker's log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BrokerLog {
    /// Out-of-memory failures, grouped by kind, requested size, thread role, date, limit and top stack frames.
    pub(crate) out_of_memory: Vec<OutOfMemory>,
    /// The requests that the broker refused to receive, keyed by the size that it read from their length prefix.
    pub refused: BTreeMap<i64, RefusedReceive>,
    /// Occurrences of `Processor got uncaught exception`.
    pub(crate) processor_errors: Repeats,
    /// The Kafka version logged at startup, and its line.
    pub(crate) kafka_version: Option<(String, u64)>,
    /// The last `KafkaConfig values:` block that the broker logged, and its line.
    pub config: Option<(ServerProperties, u64)>,
    /// GC log lines found in the same file.
    pub gc: GcLog,
    /// Number of lines that look like log entries.
    pub entries: u64,
    /// The time of the log's last entry in milliseconds, by the clock of the process that wrote the log.
    pub(crate) last_ms: Option<i64>,
}

/// Parses a broker's log line by line.
#[derive(Debug, Default)]
pub(crate) struct BrokerLogParser {
    found: BrokerLog,
    /// The first line of the log entry that is being parsed.
    head: String,
    /// The container runtime's timestamps of the current line and of the current log entry's first line.
    pub(super) runtime_ms: Option<i64>,
    head_ms: Option<i64>,
    /// Whether text that is not part of the log followed the current log entry, so that the next error does not belong to
    /// that entry.
    interrupted: bool,
    pending: Option<PendingFailure>,
    /// The stack frames of Kafka's code in the exception being parsed, kept in case an out-of-memory error follows as its
    /// cause.
    enclosing_frames: Vec<String>,
    /// Whether the failure being parsed is only quoted in a log message, so that the exception itself may still follow.
    pending_is_quoted: bool,
    /// Whether the failure being parsed is only mentioned in a title or a sentence.
    pending_is_mention: bool,
    /// Failures quoted in prose, with their lines. They count only if the text does not show the failure itself.
    mentions: Vec<(OutOfMemory, String)>,
    /// The line number and message of each logged error whose kind is not recognized.
    pub(super) unknown: Vec<(u64, String)>,
    /// The dates that a user's report gives, by line number. Failures under different dates are separate observations.
    pub(super) dates: BTreeMap<u64, u32>,
    config: Option<(ServerProperties, u64)>,
    capacity: Capacity,
    full: bool,
}

/// The log entry that the line being parsed belongs to.
#[derive(Debug, Default)]
struct Head {
    thread: Option<String>,
    peer: Option<String>,
    role: Option<ThreadRole>,
}

/// Most bytes that are kept of an entry's first line.
const MAX_HEAD_BYTES: usize = 4096;

/// Whether a line is the first of a log entry.
pub(super) fn is_entry(text: &str) -> bool {
    level(text).is_some()
        && (text.starts_with('[')
            || date_ms(text).is_some()
            || pattern!(r"^(?:[\d/ -]*\d\d:\d\d:\d\d|(?:WARN|ERROR|FATAL) \S)").is_match(text))
}

/// Whether a line is one of a broker's log.
pub(crate) fn is_log_line(text: &str) -> bool {
    let message = pattern!(
        r"Invalid receive \(size = |\wConfig values:|Processor got uncaught exception|[Ee]xception in thread "
    );
    is_entry(text) || failure::start(text).is_some() || message.is_match(text)
}

/// The level word near the start of a line, and where it is.
pub(super) fn level(text: &str) -> Option<(usize, &'static str)> {
    const LEVELS: [&str; 6] = ["INFO", "WARN", "ERROR", "DEBUG", "TRACE", "FATAL"];
    let mut start = 0;
    let delimiter = |byte: &u8| b" ]\"[:,|\t".contains(byte);
    let bytes = text.as_bytes();
    let bytes = bytes.get(..200).unwrap_or(bytes);
    while start < bytes.len() {
        let rest = bytes.get(start..)?;
        let length = rest.iter().position(delimiter).unwrap_or(rest.len());
        if matches!(length, 4 | 5) {
            let word = rest.get(..length)?;
            if let Some(level) = LEVELS.iter().find(|level| level.as_bytes() == word) {
                return Some((start, level));
            }
        }
        start += length + 1;
    }
    None
}

impl Parser for BrokerLogParser {
    type Output = BrokerLog;

    fn line(&mut self, line: Line<'_>, problems: &mut Problems) {
        let text = line.text.trim();
        let line = Line { text, ..line };
        if let Some(method) = failure::frame(text).or_else(|| self.pending.as_ref()?.prefixed_frame(text)) {
            match &mut self.pending {
                Some(pending) if !self.pending_is_mention => pending.push_frame(method),
                pending => {
                    pending.iter_mut().for_each(|pending| pending.push_frame(method));
                    failure::push_kafka_frame(&mut self.enclosing_frames, method);
                }
            }
            return;
        }
        if let Some(pending) = self.pending.as_mut().filter(|pending| pending.continues_with(text)) {
            pending.message.extend([" ", text]);
            return;
        }
        if let Some((set, _)) = self.config.as_mut() {
            if let Some((name, value)) = text.split_once(" =").filter(|(name, _)| !name.contains(' ')) {
                // In its logged configuration, Kafka writes lists in brackets, and `null` for a property without a value.
                let value = value.trim().trim_start_matches('[').trim_end_matches(']');
                if value != "null"
                    && value != "(hidden)"
                    && value != "hidden"
                    && self.capacity.take(name, value, line.number, problems)
                {
                    let number = usize::try_from(line.number).unwrap_or(usize::MAX);
                    set.settings.insert(name, value, Origin::File(number));
                }
                return;
            }
            self.found.config = self.config.take();
        }
        if text.is_empty() || text.starts_with(['.', '…']) {
            return;
        }
        self.end_frames(text, problems);
        let is_cause = failure::is_cause(text);
        let belongs = is_cause || is_exception(text);
        let failure = PendingFailure::of(line);
        // The same error in an entry's message and as the exception below it, or as its cause, is one failure.
        let repeats = belongs
            && !self.interrupted
            && (self.pending_is_quoted || is_cause)
            && self
                .pending
                .as_ref()
                .zip(failure.as_ref())
                .is_some_and(|(pending, next)| pending.kind().is_none() || pending.kind() == next.kind());
        if !repeats {
            // A log entry has at most one exception, so a second one is treated as not belonging to it.
            self.interrupted |= belongs && self.pending.is_some() && !self.pending_is_quoted && !is_cause;
            self.flush(problems);
        }
        let mut is_logged = belongs;
        if std::mem::take(&mut self.interrupted) {
            self.head.clear();
            self.head_ms = None;
        }
        if !belongs {
            let (is_entry, at_ms) = (
                level(text).is_some() || pattern!("(?:xception|Handler) in thread").is_match(text),
                date_ms(text).or(self.runtime_ms),
            );
            self.found.entries += u64::from(is_entry);
            is_logged = is_entry || at_ms.is_some();
            if is_logged || self.head.is_empty() {
                text[..text.floor_char_boundary(MAX_HEAD_BYTES)].clone_into(&mut self.head);
                self.head_ms = at_ms;
                self.found.last_ms = at_ms.or(self.found.last_ms);
            }
        }
        if let Some(mut failure) = failure {
            failure.line = self.pending.as_ref().map_or(failure.line, |first| first.line);
            failure.enclosing_frames = std::mem::take(&mut self.enclosing_frames);
            (self.pending, self.pending_is_quoted) = (Some(failure), !belongs);
            self.pending_is_mention = !is_logged && failure::start(text) != Some(0);
        }
        if !pattern!("Processor got|Invalid receive|KafkaConfig values|Kafka version").is_match(text) {
            return;
        }
        if text.contains("Processor got uncaught exception") {
            self.found.processor_errors.add(line.number, self.head_ms);
        }
        if let Some((_, rest)) = text.split_once("Invalid receive (size = ") {
            self.refused(rest, line, problems);
        }
        if text.contains("KafkaConfig values:") {
            self.config = Some((ServerProperties::default(), line.number));
            self.capacity = Capacity::default();
        } else if let Some((_, version)) = text.split_once("Kafka version: ") {
            let version = version.split([' ', '(']).next().unwrap_or_default();
            self.found.kafka_version = Some((excerpt(version), line.number));
        }
    }

    fn finish(mut self, problems: &mut Problems) -> BrokerLog {
        self.flush(problems);
        for (mention, head) in std::mem::take(&mut self.mentions) {
            let is_same = |group: &OutOfMemory| {
                group.kind == mention.kind
                    && (mention.requested.is_none()
                        || (group.requested == mention.requested && group.limit >= mention.limit))
            };
            if !self.found.out_of_memory.iter().any(is_same) {
                (self.head, self.head_ms) = (head, None);
                self.group(mention, problems);
            }
        }
        if self.config.is_some() {
            self.found.config = self.config.take();
        }
        self.found
    }
}

fn head(text: &str) -> Head {
    let kafka_thread = pattern!(
        r"[\w-]*(?:kafka-[a-z-]+-thread|kafka-request-handler|remote-log-reader|ConsumerFetcherThread",
        r"|Consumer clientId|Producer clientId)[\w()=-]*",
    );
    let thread = between(text, "in thread \"", "\"")
        .or_else(|| between(text, "in thread '", "'"))
        .map(|name| thread_name(name).unwrap_or_else(|| REDACTED.to_owned()))
        .or_else(|| bracketed_thread(text))
        .or_else(|| thread_name(kafka_thread.find(text)?.as_str()));
    let peer = text
        .split_once(" from /")
        .map(|(_, rest)| excerpt(rest.split([' ', ';', ',']).next().unwrap_or_default()));
    let role = thread
        .as_deref()
        .map(ThreadRole::of_name)
        .filter(|role| *role != ThreadRole::Other)
        .or_else(|| ThreadRole::of_frame(text))
        .or_else(|| text.contains("[ReplicaFetcher ").then_some(ThreadRole::ReplicaFetcher));
    Head { thread, peer, role }
}

fn between<'t>(text: &'t str, start: &str, end: &str) -> Option<&'t str> {
    let (_, rest) = text.split_once(start)?;
    Some(rest.split_once(end).map_or(rest, |(name, _)| name))
}

/// Extracts the thread name from a line such as `[data-plane-kafka-network-thread-...] ERROR ...`: a bracket before the
/// level. A value of the logging context has the same place, so only a bracket with a known name counts.
fn bracketed_thread(text: &str) -> Option<String> {
    let (level_at, _) = level(text)?;
    text.get(..level_at)?.split('[').find_map(|part| thread_name(part.split_once(']')?.0.trim()))
}

impl BrokerLogParser {
    /// Whether a line continues the error that is being parsed: as the rest of its wrapped message, or as a stack frame with
    /// the same line prefix.
    pub(super) fn continues_with(&self, text: &str) -> bool {
        self.pending
            .as_ref()
            .is_some_and(|pending| pending.continues_with(text) || pending.prefixed_frame(text).is_some())
    }

    /// Handles a line that is not a stack frame, so that the frames before and after it are assigned to the right
    /// exceptions.
    pub(super) fn end_frames(&mut self, text: &str, problems: &mut Problems) {
        if !self.enclosing_frames.is_empty() && !failure::is_cause(text) && !text.starts_with("...") {
            self.enclosing_frames.clear();
        }
        let is_other = || pattern!(r"\.\w+Exception:").is_match(text) && failure::start(text).is_none();
        if self.pending_is_mention && self.pending.is_some() && is_other() {
            self.flush(problems);
        }
    }

    /// Records that text from outside the log interrupts it. An error without a stack can still receive frames, because
    /// users often quote the stack separately.
    pub(super) fn interrupt(&mut self, problems: &mut Problems) {
        self.interrupted = true;
        // Keep collecting frames if the stack has at most three. Those only allocate, and a wrapped line among them must not
        // hide the caller.
        if self.pending.as_ref().is_some_and(|pending| pending.stack.len() > 3) {
            self.flush(problems);
        }
    }

    fn refused(&mut self, rest: &str, line: Line<'_>, problems: &mut Problems) {
        let head = head(&self.head);
        let end = rest.find(|c: char| !(c.is_ascii_digit() || c == '-')).unwrap_or(rest.len());
        let Some(size) = rest.get(..end).and_then(|digits| digits.parse::<i64>().ok()) else {
            problems.add(line.number, text!("no size in this line", "这一行中没有大小"));
            return;
        };
        if self.found.refused.len() >= MAX_REFUSED && !self.found.refused.contains_key(&size) {
            problems.add(
                line.number,
                text!(
                    "more than {MAX_REFUSED} different refused sizes; {size} is skipped",
                    "被拒绝的大小超过 {MAX_REFUSED} 种；略去 {size}"
                ),
            );
            return;
        }
        let entry = self.found.refused.entry(size).or_default();
        entry.limit = entry.limit.or_else(|| {
            let (_, rest) = rest.split_once("larger than ")?;
            rest.split(')').next()?.trim().parse().ok()
        });
        entry.repeats.add(line.number, self.head_ms);
        if let Some(peer) = head.peer
            && entry.peers.len() < MAX_PEERS
            && !entry.peers.contains(&peer)
        {
            entry.peers.push(peer);
        }
    }

    /// Adds the pending failure, whose stack is now complete, to its group.
    pub(super) fn flush(&mut self, problems: &mut Problems) {
        let Some(pending) = self.pending.take() else { return };
        let Some(kind) = pending.kind() else {
            let place = pending.stack.first().map_or(String::new(), |frame| format!(" at {frame}"));
            return push_bounded(
                &mut self.unknown,
                (pending.line, excerpt(&(pending.own_message() + &place))),
            );
        };
        let failure = pending.finish(kind);
        if failure.message.contains("(allocated")
            && [failure.requested, failure.allocated, failure.limit].contains(&None)
        {
            problems
                .add(failure.repeats.first_line, text!("a size is missing in this line", "这一行中缺少数字"));
        }
        if self.pending_is_mention && failure.stack.is_empty() && self.mentions.len() < MAX_DETAILS {
            return self.mentions.push((failure, self.head.clone()));
        }
        self.group(failure, problems);
    }

    fn group(&mut self, mut failure: OutOfMemory, problems: &mut Problems) {
        let head = head(&self.head);
        if failure.role == ThreadRole::Other
            && let Some(role) = head.role
        {
            failure.role = role;
        }
        let line = failure.repeats.first_line;
        let date = |line: u64| self.dates.range(..=line).next_back().map(|(_, day)| *day);
        let groups = &mut self.found.out_of_memory;
        let place = groups.iter().position(|group| {
            group.kind == failure.kind
                && group.requested == failure.requested
                && group.role == failure.role
                && date(group.repeats.first_line).zip(date(line)).is_none_or(|(one, other)| one == other)
                // Failures with different limits are not grouped, because they come from different runs of the JVM.
                && group.limit.zip(failure.limit).is_none_or(|(one, other)| one == other)
                && group.stack.iter().zip(&failure.stack).take(5).all(|(one, other)| one == other)
        });
        let place = match place {
            Some(place) => place,
            None if groups.len() >= MAX_GROUPS && groups.iter().any(|group| group.kind == failure.kind) => {
                if !std::mem::replace(&mut self.full, true) {
                    problems.add(
                        line,
                        text!(
                            "more than {MAX_GROUPS} kinds of failures; the rest is skipped",
                            "失败种类超过 {MAX_GROUPS} 种；其余略去"
                        ),
                    );
                }
                return;
            }
            None => {
                failure.repeats = Repeats::default();
                groups.push(failure.clone());
                groups.len() - 1
            }
        };
        let Some(group) = groups.get_mut(place) else { return };
        group.repeats.add(line, self.head_ms);
        group.allocated = group.allocated.max(failure.allocated);
        group.limit = failure.limit.or(group.limit);
        if group.stack.is_empty() {
            group.stack = failure.stack;
        }
        if let Some(thread) = head.thread
            && group.threads.len() < MAX_THREADS
            && !group.threads.contains(&thread)
        {
            group.threads.push(thread);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evidence::parse_text;

    const PROCESSOR: &str = "[2026-11-30 11:57:23,100] ERROR Processor got uncaught exception. (kafka.network.Processor)\n\
        java.lang.OutOfMemoryError: Cannot reserve 82520280 bytes of direct buffer memory (allocated: 2146611245, limit: 2147483648)\n\
        \tat java.base/java.nio.Bits.reserveMemory(Bits.java:178)\n\
        \tat java.base/java.nio.ByteBuffer.allocateDirect(ByteBuffer.java:332)\n\
        \tat java.base/sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n\
        \tat java.base/sun.nio.ch.IOUtil.read(IOUtil.java:293)\n\
        \tat org.apache.kafka.common.network.Selector.poll(Selector.java:481)\n\
        \tat kafka.network.Processor.poll(SocketServer.scala:1107)\n";

    fn read(text: &str) -> BrokerLog {
        let (found, problems) = parse_text::<BrokerLogParser>(text.as_bytes());
        assert_eq!(problems, []);
        found
    }

    #[test]
    fn failures_of_one_size_and_role_are_one_group() {
        let later = PROCESSOR.replace("11:57:23,100", "11:57:23,650").replace("2146611245", "2146611246");
        let found = read(&format!("{PROCESSOR}{later}[2026-11-30 11:57:30,000] INFO fine (kafka)\n"));
        assert_eq!(found.processor_errors.count, 2);
        let [group] = &found.out_of_memory[..] else { panic!("{found:?}") };
        assert_eq!(group.kind, MemoryKind::Direct);
        assert_eq!((group.requested, group.allocated), (Some(82_520_280), Some(2_146_611_246)));
        assert_eq!(group.limit, Some(2_147_483_648));
        assert_eq!(group.role, ThreadRole::Network);
        assert!(group.is_temporary_buffer());
        assert_eq!((group.repeats.count, group.repeats.first_line, group.repeats.last_line), (2, 2, 10));
        assert_eq!(group.repeats.longest_run_ms, 550);
    }

    #[test]
    fn every_form_of_the_message_is_known() {
        for (text, kind, requested) in [
            ("java.lang.OutOfMemoryError: Direct buffer memory", MemoryKind::Direct, None),
            (
                "java.lang.OutOfMemoryError: Cannot reserve 4 bytes of direct buffer memory (allocated: 1, limit: 2)",
                MemoryKind::Direct,
                Some(4),
            ),
            (
                "java.lang.OutOfMemoryError: Unable to allocate 16777216 bytes",
                MemoryKind::Native,
                Some(16_777_216),
            ),
            ("java.lang.OutOfMemoryError: Java heap space", MemoryKind::Heap, None),
            ("java.lang.OutOfMemoryError: GC overhead limit exceeded", MemoryKind::Heap, None),
            ("java.lang.OutOfMemoryError: Metaspace", MemoryKind::Metaspace, None),
            (
                "java.lang.OutOfMemoryError: unable to create native thread: possibly out of memory",
                MemoryKind::Thread,
                None,
            ),
            ("Caused by: java.lang.OutOfMemoryError: Map failed", MemoryKind::Map, None),
            ("java.io.IOException: Map failed", MemoryKind::Map, None),
            (
                "io.netty.util.internal.OutOfDirectMemoryError: failed to allocate 16777216 byte(s) of direct memory (used: 7, max: 8)",
                MemoryKind::NettyDirect,
                Some(16_777_216),
            ),
            (
                "OpenJDK 64-Bit Server VM warning: INFO: os::commit_memory(0x00000000c0000000, 1073741824, 0) failed; error='Not enough space' (errno=12)",
                MemoryKind::Native,
                Some(1 << 30),
            ),
            (
                "# Native memory allocation (mmap) failed to map 1073741824 bytes for committing reserved memory.",
                MemoryKind::Native,
                Some(1 << 30),
            ),
            (
                "# Native memory allocation (malloc) failed to allocate 32744 bytes for ChunkPool::allocate",
                MemoryKind::Native,
                Some(32_744),
            ),
        ] {
            let found = read(&format!("{text}\n"));
            let [group] = &found.out_of_memory[..] else { panic!("{text}: {found:?}") };
            assert_eq!((group.kind, group.requested), (kind, requested), "{text}");
            assert!(is_log_line(text), "{text}");
        }
        assert!(read("nothing here\n").out_of_memory.is_empty());
    }

    #[test]
    fn threads_and_roles_come_from_whatever_names_them() {
        let found = read(
            "Exception in thread \"data-plane-kafka-request-handler-3\" java.lang.OutOfMemoryError: Direct buffer memory\n\
             [2026-11-30 11:00:00,000] [ReplicaFetcherThread-0-2] ERROR boom (x)\n\
             java.lang.OutOfMemoryError: Direct buffer memory\n\
             [data-plane-kafka-network-thread-1-ListenerName(A)-PLAINTEXT-2] ERROR Processor got uncaught exception.\n\
             java.lang.OutOfMemoryError: Direct buffer memory\n",
        );
        let roles: Vec<_> =
            found.out_of_memory.iter().map(|group| (group.role.clone(), group.threads.clone())).collect();
        assert_eq!(
            roles,
            [
                (ThreadRole::RequestHandler, vec!["data-plane-kafka-request-handler-3".to_owned()]),
                (ThreadRole::ReplicaFetcher, vec!["ReplicaFetcherThread-0-2".to_owned()]),
                (
                    ThreadRole::Network,
                    vec!["data-plane-kafka-network-thread-1-ListenerName(A)-PLAINTEXT-2".to_owned()]
                ),
            ]
        );
    }

    #[test]
    fn logs_of_containers_and_logs_in_json_say_the_same() {
        let read = |text: &str| {
            let mut evidence = crate::evidence::Bundle::of_readers([("log", text.as_bytes())]).evidence;
            assert_eq!(evidence.files[0].problems, []);
            evidence.broker_logs.remove(0).value
        };
        let stamped: String =
            PROCESSOR.lines().map(|line| format!("2026-11-30T11:57:23.200000001Z {line}\n")).collect();
        let each = |prefix: &str| PROCESSOR.lines().map(|line| format!("{prefix}{line}\n")).collect();
        let in_json = PROCESSOR
            .lines()
            .map(|line| format!("{{\"log\":\"{}\\n\",\"stream\":\"stdout\"}}\n", line.replace('\t', "\\t")));
        let all: [String; 5] = [
            stamped.clone(),
            each("2026-11-30T11:57:23.2+00:00 stdout F "),
            each("kafka-1  | "),
            each("Nov 30 11:57:23 host kafka[123]: "),
            in_json.collect(),
        ];
        for text in &all {
            let found = read(text);
            let [group] = &found.out_of_memory[..] else { panic!("{text}: {found:?}") };
            assert_eq!((group.role.clone(), group.requested), (ThreadRole::Network, Some(82_520_280)));
            assert!(group.is_temporary_buffer() && found.processor_errors.count == 1, "{text}");
            assert!(is_log_line(text.lines().next().unwrap()), "{text}");
        }
        let json = r#"{"timestamp":"2026-11-30T11:57:23.100Z","level":"ERROR","thread":"data-plane-kafka-request-handler-3","message":"boom java.lang.OutOfMemoryError: Cannot reserve 9 bytes of direct buffer memory (allocated: 1, limit: 2)\n\tat java.base/sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n\tat x.Y.z(Y.java:1)"}"#;
        let found = read(json);
        let [group] = &found.out_of_memory[..] else { panic!("{found:?}") };
        assert_eq!(group.threads, ["data-plane-kafka-request-handler-3"]);
        assert_eq!(group.role, ThreadRole::RequestHandler);
        assert!(group.is_temporary_buffer(), "{group:?}");
        assert!(is_log_line(json) && is_log_line(stamped.lines().next().unwrap()));
    }

    #[test]
    fn refused_receives_are_grouped_by_size_with_their_peers() {
        let found = read(
            "[2026-11-30 11:00:00,000] WARN [SocketServer nodeId=1] Unexpected error from /10.0.0.7 (channelId=a); closing connection (org.apache.kafka.common.network.Selector)\n\
             org.apache.kafka.common.network.InvalidReceiveException: Invalid receive (size = 1195725856 larger than 104857600)\n\
             \tat org.apache.kafka.common.network.NetworkReceive.readFrom(NetworkReceive.java:104)\n\
             x Invalid receive (size = 1195725856 larger than 104857600)\nInvalid receive (size = -12)\n",
        );
        let refused = &found.refused[&1_195_725_856];
        assert_eq!((refused.limit, refused.repeats.count), (Some(104_857_600), 2));
        assert_eq!(refused.peers, ["10.0.0.7"]);
        assert!(found.refused.contains_key(&-12));
    }

    #[test]
    fn the_values_that_a_broker_logs_at_its_start_are_its_properties() {
        let found = read(
            "[2026-11-30 11:00:00,000] INFO KafkaConfig values: \n\tadvertised.listeners = null\n\tlisteners = [PLAINTEXT://:9092]\n\
             \tnum.network.threads = 80\n\tssl.key.password = (hidden)\n (kafka.server.KafkaConfig)\n\
             [2026-11-30 11:00:01,000] INFO Kafka version: 3.9.2 (org.apache.kafka.common.utils.AppInfoParser)\n",
        );
        let (config, line) = found.config.unwrap();
        assert_eq!(line, 1);
        assert_eq!(config.number("num.network.threads").value, 80);
        assert_eq!(config.line("num.network.threads"), Some(4));
        assert_eq!(config.text("listeners"), Some("PLAINTEXT://:9092"));
        assert_eq!(config.text("ssl.key.password"), None);
        assert_eq!(found.kafka_version.unwrap().0, "3.9.2");
    }
}
