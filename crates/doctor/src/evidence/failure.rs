//! Out-of-memory messages and stack frames, also when they are wrapped, shortened or quoted in a sentence.

use super::broker_log::{MemoryKind, OutOfMemory};
use super::clock::Repeats;
use super::lines::{Line, excerpt};
use super::normalize::quantity;
use super::proposals::is_negated;
use super::thread_role::ThreadRole;
use crate::pattern::{groups, pattern};

const MAX_FRAMES: usize = 24;
/// The most stack frames of Kafka that are kept beyond [`MAX_FRAMES`], or from an enclosing exception. They identify the
/// component that failed.
const MAX_KAFKA_FRAMES: usize = 8;
const MAX_FRAME_CHARS: usize = 200;
/// The lines of an out-of-memory error's stack trace may repeat the text that precedes the error on its first line. At most
/// this many bytes of that prefix are kept.
const MAX_PREFIX_BYTES: usize = 160;
const MAX_MESSAGE_BYTES: usize = 1024;

/// The beginnings of known out-of-memory messages, normalized by [`letters`], each with the kind of memory.
const REASONS: [(&str, MemoryKind); 11] = [
    ("cannotreservebytesofdirectbuffermemoryallocatedlimit", MemoryKind::Direct),
    ("directbuffermemory", MemoryKind::Direct),
    ("failedtoallocatebytesofdirectmemoryusedmax", MemoryKind::NettyDirect),
    ("javaheapspace", MemoryKind::Heap),
    ("gcoverheadlimit", MemoryKind::Heap),
    ("requestedarraysize", MemoryKind::Heap),
    ("metaspace", MemoryKind::Metaspace),
    ("compressedclassspace", MemoryKind::Metaspace),
    ("unabletocreatenativethread", MemoryKind::Thread),
    ("unabletocreatenewnativethread", MemoryKind::Thread),
    ("mapfailed", MemoryKind::Map),
];

fn letters(text: &str) -> String {
    text.chars().filter(|c| c.is_alphabetic()).map(|c| c.to_ascii_lowercase()).collect()
}

/// The method of a stack frame, with or without `at`, module and source position.
pub(super) fn frame(text: &str) -> Option<&str> {
    let frame = pattern!(
        r"^(?:at\s+(?:[\w.@+-]*/){0,2}([\w$]+(?:\.[\w$<>]*)+)",
        r"|(?:(?:->|<-|[→←↓└─])+\s*)?(?:[\w.@+-]*/){0,2}((?:[a-z]\w*\.)*[A-Z][\w$]*\.[a-z<$][\w$<>]*)\s*(?:\(|:\d+$|$))",
    );
    let [with_at, bare] = groups(frame, text.trim())?;
    // A lost line break can put `Caused by:` after the last frame of the enclosing exception.
    (!text.contains("Caused by:") || start(text).is_none()).then_some(if bare.is_empty() {
        with_at
    } else {
        bare
    })
}

/// Adds a frame to `frames` if it is one of the first few in Kafka's code.
pub(super) fn push_kafka_frame(frames: &mut Vec<String>, method: &str) {
    if frames.len() < MAX_KAFKA_FRAMES
        && (method.starts_with("kafka.") || method.starts_with("org.apache.kafka."))
    {
        frames.push(method.chars().take(MAX_FRAME_CHARS).collect());
    }
}

/// A line's prefix without digits and whitespace, which change from line to line.
fn shape(prefix: &str) -> String {
    prefix.chars().filter(|c| !c.is_ascii_digit() && !c.is_whitespace()).collect()
}

/// Whether a line begins with the name of an exception.
pub(super) fn is_exception(text: &str) -> bool {
    pattern!(r"^(?:Caused by:|(?:[\w$]+\.)+[\w$]*(?:Exception|Error)(?:[: ]|$))").is_match(text)
}

/// Whether a line introduces the cause of the exception above it.
pub(super) fn is_cause(text: &str) -> bool {
    text.starts_with("Caused by:") || (text.starts_with("at ") && text.contains(" Caused by:"))
}

/// The position in a line at which an out-of-memory report begins. A class name in a histogram, a JVM flag or a denial does
/// not count as one.
pub(super) fn start(text: &str) -> Option<usize> {
    let message = pattern!(
        r"\b(?:java\.lang\.)?OutOf(?:Direct)?MemoryError\b|Cannot reserve \d[\d,._' ]* bytes of direct|IOException: Map failed",
        r"|os::commit_memory\(.*errno=(?:12|1455)|Native memory allocation \(\w+\) failed to |failed to allocate \d+ byte\(s\) of direct",
        r"|Could not reserve enough space for (?:\d+KB )?object heap|pthread_create failed \((?:EAGAIN|EPERM)\)",
        r"|Cannot create (?:worker GC|GC|VM) thread|Resource Exhausted event: ",
    );
    message.find_iter(text).take(4).find_map(|found| {
        let (before, after) = (&text[..found.start()], &text[found.end()..]);
        let is_thrown =
            pattern!(r#"^$|Exception|Caused by|ERROR|FATAL|WARN|Terminating due"#).is_match(before);
        let is_bare = found.as_str().ends_with("Error") && !after.trim_start().starts_with(':');
        let is_class_name = is_bare
            && known_reason(after).is_none()
            && !(is_thrown && pattern!(r"^\s*(?:$|at |thrown|\(|\\n)").is_match(after));
        let clause = before
            .rsplit([',', ';', ':', '。'])
            .next()
            .and_then(|clause| clause.rsplit(". ").next())
            .unwrap_or_default();
        let is_denied = !is_thrown
            && is_negated(clause)
            && !pattern!(r"\b(?:with|because|due to|but|and|start)\b|而是").is_match(clause);
        let is_searched = pattern!(r"grep\s").is_match(before);
        (!is_class_name && !is_denied && !is_searched).then_some(found.start())
    })
}

fn known_reason(text: &str) -> Option<MemoryKind> {
    let reason = letters(text);
    REASONS.iter().find(|(known, _)| reason.starts_with(known)).map(|(_, kind)| *kind)
}

/// An `OutOfMemoryError` that is being parsed from a log. Its message or stack trace may continue on the next lines.
#[derive(Debug)]
pub(super) struct PendingFailure {
    pub(super) message: String,
    pub(super) line: u64,
    pub(super) stack: Vec<String>,
    role: Option<ThreadRole>,
    /// The text before the error message, normalized by [`shape`], to recognize stack frames with the same prefix.
    prefix: String,
    /// The stack frames of Kafka's code that come after the first [`MAX_FRAMES`] frames.
    deep_frames: Vec<String>,
    /// Kafka's stack frames from the outer exception that has this failure as its cause. The JVM omits them from this
    /// failure's own trace as "... 12 more".
    pub(super) enclosing_frames: Vec<String>,
}

impl PendingFailure {
    /// The failure that a line reports, with any frames on the same line.
    pub(super) fn of(line: Line<'_>) -> Option<Self> {
        let (before, text) = line.text.split_at(start(line.text)?);
        let mut parts = pattern!(r"(?:\s|\\t|#011)at\s").split(text);
        let message = parts.next()?;
        let message = message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)].trim().to_owned();
        let mut failure = Self {
            message,
            line: line.number,
            stack: Vec::new(),
            role: None,
            prefix: shape(&before[..before.floor_char_boundary(MAX_PREFIX_BYTES)]),
            deep_frames: Vec::new(),
            enclosing_frames: Vec::new(),
        };
        parts.filter_map(frame).for_each(|method| failure.push_frame(method));
        Some(failure)
    }

    pub(super) fn push_frame(&mut self, method: &str) {
        self.role = self.role.take().or_else(|| ThreadRole::of_frame(method));
        if self.stack.len() < MAX_FRAMES {
            self.stack.push(method.chars().take(MAX_FRAME_CHARS).collect());
        } else {
            push_kafka_frame(&mut self.deep_frames, method);
        }
    }

    /// Extracts the method from a stack frame whose line has the same prefix as the error's line, as a log viewer or service
    /// wrapper adds it.
    pub(super) fn prefixed_frame<'t>(&self, text: &'t str) -> Option<&'t str> {
        if self.prefix.is_empty() {
            return None;
        }
        let (prefix, rest) = text.split_at(pattern!(r"\sat\s").find(text)?.start());
        let shape = shape(prefix);
        frame(rest).filter(|_| self.prefix.starts_with(&shape) || self.prefix.ends_with(&shape))
    }

    fn reason(&self) -> &str {
        let parts = ["MemoryError", "Exhausted event"].iter().find_map(|name| self.message.split_once(name));
        parts.map_or(&self.message, |(_, reason)| reason)
    }

    /// Whether a line is the next part of a known message that was wrapped.
    pub(super) fn continues_with(&self, text: &str) -> bool {
        if !self.stack.is_empty() || self.message.len() + text.len() > MAX_MESSAGE_BYTES {
            return false;
        }
        let (before, added) = (letters(self.reason()), letters(text));
        if added.is_empty() {
            return pattern!(r"^\d[\d,]*\)?$").is_match(text) && !self.message.ends_with(')');
        }
        let mut missing = REASONS
            .iter()
            .filter_map(|(known, _)| known.strip_prefix(&before))
            .filter(|rest| !rest.is_empty());
        missing.any(|rest| rest.starts_with(&added) || added.starts_with(rest))
            || (before.is_empty() && pattern!(r"^(?:Cannot reserve|Unable to allocate) \d").is_match(text))
    }

    /// Which memory ran out; `None` if neither message nor stack says so.
    pub(super) fn kind(&self) -> Option<MemoryKind> {
        let says = |part: &str| self.message.contains(part);
        let thrown_in = |method: &str| self.stack.iter().take(2).any(|frame| frame.contains(method));
        known_reason(self.reason()).or_else(|| {
            Some(if says("OutOfDirectMemoryError") || says("byte(s) of direct") {
                MemoryKind::NettyDirect
            } else if says("Cannot reserve ") || thrown_in("Bits.reserveMemory") {
                MemoryKind::Direct
            } else if says("Map failed") || thrown_in(".map0") {
                MemoryKind::Map
            } else if pattern!(
                r"Unable to allocate \d+ bytes|os::commit_memory|Native memory allocation|object heap"
            )
            .is_match(&self.message)
                || thrown_in("Unsafe.allocateMemory")
            {
                MemoryKind::Native
            } else if says("pthread_create") || says("Cannot create ") || thrown_in("Thread.start0") {
                MemoryKind::Thread
            } else if says("thrown from the Uncaught") || says("Required array") || thrown_in(".hugeCapacity")
            {
                MemoryKind::Heap
            } else {
                return None;
            })
        })
    }

    /// The error's class, and the phrase and figures of the JVM or Netty. Any other text may quote a record, and becomes `…`.
    pub(super) fn own_message(&self) -> String {
        let phrase = pattern!(
            r"(?i)Java heap space(?:: failed reallocation of scalar replaced objects)?|GC overhead limit(?: exceeded)?",
            r"|Requested array size(?: exceeds VM limit)?|Required array (?:length|size)(?: \d+ \+ \d+ is)? too large",
            r"|(?:(?:Cannot reserve|failed to allocate) \d[\d\s,._']*(?:[KMG]i?B|bytes|byte\(s\)) of )?direct (?:buffer )?memory",
            r"(?: \((?:allocated|used|limit|max|[\d\s:=,.])+\)?)?|(?:Cannot reserve|Unable to allocate) \d[\d\s,._']*bytes",
            r"|Metaspace|Compressed class space|Map failed|thrown from the Uncaught(?:ExceptionHandler)?",
            r"|unable to create (?:new )?native thread(?:: possibly out of memory or process/resource limits reached)?",
            r"|os::commit_memory(?:\([\da-fx, ]+\)(?: failed; error='[a-z ]+' \((?:DOS error/)?errno=\d+\))?)?",
            r"|Native memory allocation \(\w+\) failed to (?:map|allocate|protect)(?: \d+ bytes)?",
            r"|Could not reserve enough space for (?:\d+KB )?object heap|pthread_create failed \(E[A-Z]+\)",
            r"|Cannot create (?:worker GC|GC|VM) thread",
        );
        let class =
            pattern!(r"^(?:(?:java\.lang\.)?OutOf\w+Error|IOException|Resource Exhausted event)[:\s]*");
        let (class, rest) = self.message.split_at(class.find(&self.message).map_or(0, |class| class.end()));
        let other = if rest.is_empty() { "" } else { "…" };
        excerpt(&[class, phrase.find(rest).map_or(other, |phrase| phrase.as_str())].concat())
    }

    pub(super) fn finish(mut self, kind: MemoryKind) -> OutOfMemory {
        self.stack.append(&mut self.deep_frames);
        // For direct memory the nearest frame identifies the owner, so enclosing frames are appended only for heap
        // failures.
        if kind == MemoryKind::Heap {
            self.stack.append(&mut self.enclosing_frames);
        }
        let after =
            |label: &regex::Regex| Some(quantity(&self.message[label.find(&self.message)?.end()..])?.0);
        OutOfMemory {
            kind,
            requested: after(pattern!(
                r"(?:reserve(?: enough space for)?|to allocate|to map|commit_memory\(\w+,)\s+"
            )),
            allocated: after(pattern!(r"(?:allocated|used)\s*[:=]\s*")),
            limit: after(pattern!(r"(?:limit|max)\s*[:=]\s*")),
            message: self.own_message(),
            role: self.role.unwrap_or(ThreadRole::Other),
            threads: Vec::new(),
            repeats: Repeats::at(self.line),
            stack: self.stack,
        }
    }
}
