//! Compares two captures of a broker. It reports what changed, in exact bytes, and what the evidence does not allow to be
//! compared.
//!
//! Threads are matched by name, thread groups by role, and buffers by their holder. Nothing is matched by address, so
//! captures from before and after a restart can be compared.
//!
//! Mapped files are matched by partition and file name, or by full path if that is ambiguous. The captures may contain
//! different kinds of evidence: a pool size from a dump is compared with one from a metric. If the later capture lacks
//! the kind of evidence that a finding needs, the finding is "unknown", not "gone".

mod dumps;
mod figures;
mod findings;
mod growth;
mod json;
mod sections;
mod settings;

pub use growth::Growth;
pub use json::json as comparison_json;
pub use sections::{comparison_html, text as comparison_text};

use crate::account::Class;
use crate::diagnosis::Diagnosis;
use crate::evidence::{Bundle, FileKind};
use crate::findings::{Finding, Severity};
use crate::heap::Books;
use crate::language::Text;
use crate::model::{Dump, Facts, Proof};

/// One of the two captures that are compared, with its facts and findings.
#[derive(Debug)]
pub struct Side<'e> {
    /// The facts that were derived from this capture's evidence files.
    pub facts: Facts<'e>,
    /// The findings that were diagnosed from this capture's evidence.
    pub findings: Vec<Finding>,
}

impl<'e> Side<'e> {
    /// Derives the facts and findings of a capture.
    pub fn of(bundle: &'e Bundle, dumps: &[Dump<'e>]) -> Self {
        Self { facts: Facts::of(&bundle.evidence, dumps), findings: Diagnosis::of(bundle, dumps).findings }
    }

    /// The newest heap dump of this capture.
    fn dump(&self) -> Option<&Dump<'e>> {
        self.facts.dumps.iter().max_by_key(|dump| dump.heap.condition.time_ms)
    }

    /// Whether the capture has a file of this kind.
    fn has(&self, kind: FileKind) -> bool {
        self.facts.evidence.files.iter().any(|file| file.kinds.contains(&kind))
    }
}

/// One figure's values in the two captures that are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Pair {
    /// The value in the first capture.
    pub before: u64,
    /// The value in the second capture.
    pub after: u64,
}

impl Pair {
    /// A figure's value in the second capture minus its value in the first.
    pub fn change(self) -> i128 {
        i128::from(self.after) - i128::from(self.before)
    }

    /// The absolute difference between the figure's values before and after.
    pub fn size(self) -> u128 {
        self.change().unsigned_abs()
    }

    fn add(&mut self, side: usize, value: u64) {
        let place = if side == 0 { &mut self.before } else { &mut self.after };
        *place = place.saturating_add(value);
    }

    fn most(&mut self, side: usize, value: u64) {
        let place = if side == 0 { &mut self.before } else { &mut self.after };
        *place = (*place).max(value);
    }
}

/// A figure that both captures have, possibly from different kinds of evidence.
#[derive(Debug, Clone, PartialEq)]
pub struct Figure {
    /// The figure's key in JSON; keys of figures in bytes end in `_bytes`.
    pub id: &'static str,
    /// The name under which a report shows this compared figure.
    pub label: Text,
    /// The values that this compared figure has in the first and in the second capture.
    pub pair: Pair,
    /// The places in the first capture's evidence from which this figure was read.
    pub(crate) before_from: Vec<Proof>,
    /// The places in the second capture's files that show this figure's value.
    pub(crate) after_from: Vec<Proof>,
}

/// One category of native allocations in one JVM pool, compared between the two captures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    /// The category of the allocations.
    pub class: Class,
    /// The JVM pool that counts the allocations, if any.
    pub books: Books,
    /// The total bytes of this kind of allocation in the earlier and in the later capture.
    pub bytes: Pair,
    /// The number of buffers of this kind of allocation in the earlier and in the later capture.
    pub buffers: Pair,
}

/// A group of threads with the same role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The name of the thread group. Groups of two captures are matched by the English name, which JSON uses too.
    pub label: Text,
    /// The number of threads in the thread group, in both captures.
    pub threads: Pair,
    /// Number of threads that hold buffers.
    pub(crate) threads_with_bytes: Pair,
    /// The number of temporary buffers that the threads of this group hold, in both captures.
    pub buffers: Pair,
    /// The total bytes that the threads of this group hold, in both captures.
    pub(crate) sum_bytes: Pair,
    /// The bytes of the thread that holds the most in this group, in both captures.
    pub(crate) max_bytes: Pair,
}

/// One thread's direct buffers, compared between two captures. Threads are matched by name, and threads with the same name
/// are merged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Thread {
    /// The full thread name, including its numbers.
    pub name: String,
    /// Bytes in the thread's buffer cache.
    pub(crate) cached_bytes: Pair,
    /// Bytes of the buffers that I/O calls in progress use.
    pub(crate) in_flight_bytes: Pair,
    /// The number of the thread's temporary buffers in each capture, both cached and in use by I/O calls.
    pub buffers: Pair,
}

impl Thread {
    /// The thread's buffer memory in each capture: the bytes in its buffer cache plus those in use for I/O.
    pub fn bytes(&self) -> Pair {
        Pair {
            before: self.cached_bytes.before.saturating_add(self.in_flight_bytes.before),
            after: self.cached_bytes.after.saturating_add(self.in_flight_bytes.after),
        }
    }
}

/// The memory that one field of one class holds, or one mapped file, in the two captures that are compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    /// The holder's name: `class.field`, or the mapped file's name.
    pub name: String,
    /// The category of the allocations that are held.
    pub class: Class,
    /// The owner's total bytes in the first and in the second capture.
    pub bytes: Pair,
    /// Number of buffers or mappings.
    pub buffers: Pair,
}

/// A setting whose value differs between the two captures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The kind of configuration that the setting belongs to, such as JVM flags or system properties.
    pub place: Place,
    /// The name of the flag or property.
    pub name: String,
    /// The value in the first capture; `None` if it is not set there.
    pub before: Option<String>,
    /// The value in the second capture; `None` if it is not set there.
    pub after: Option<String>,
}

/// The kind of configuration that a setting belongs to, such as JVM flags or system properties.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// A flag of the JVM.
    Flag,
    /// The setting is a JVM system property.
    SystemProperty,
    /// The setting is in the broker's `server.properties`.
    Server,
}

impl Place {
    /// The name that the JSON output uses for this source of settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Flag => "jvm_flag",
            Self::SystemProperty => "system_property",
            Self::Server => "server_properties",
        }
    }
}

/// How a finding changed from the first capture to the second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fate {
    /// Only the second capture has the finding.
    New,
    /// Both captures have the finding.
    Remains,
    /// The first capture has the finding, and the second lacks the evidence to check it.
    Unknown,
    /// The first capture has the finding, and the second shows that it is resolved.
    Gone,
}

impl Fate {
    /// The identifier of this value in JSON.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Remains => "remains",
            Self::Unknown => "unknown",
            Self::Gone => "gone",
        }
    }
}

/// The findings of one diagnosis rule, compared between two captures.
#[derive(Debug, Clone, PartialEq)]
pub struct RuleChange {
    /// The stable identifier of the diagnosis rule whose findings are compared.
    pub id: &'static str,
    /// How the findings of this diagnosis rule changed from the first capture to the second.
    pub(crate) fate: Fate,
    /// The severity and title of this diagnosis rule's most severe finding in the first of the two compared captures.
    pub before: Option<(Severity, Text)>,
    /// Severity and title of the most severe finding in the second capture.
    pub after: Option<(Severity, Text)>,
}

/// An item that cannot be fully compared between the two captures, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The name of an item that cannot be compared between the two captures.
    pub what: Text,
    /// The reason why the item cannot be compared.
    pub why: Text,
}

/// The differences between two captures. Each list is ordered by the size of the change.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Comparison {
    /// The changes in pools, limit, headroom and process memory, in the order of the documentation.
    pub figures: Vec<Figure>,
    /// The changes in native memory for each category of allocation.
    pub kinds: Vec<Kind>,
    /// Changes by thread role.
    pub groups: Vec<Group>,
    /// The changes for each thread that holds buffer memory in either capture.
    pub threads: Vec<Thread>,
    /// The changes in native memory for each Java field that holds buffers. Mapped files and the threads' buffer caches are
    /// excluded.
    pub owners: Vec<Holder>,
    /// The changes in mapped files.
    pub(crate) mapped_files: Vec<Holder>,
    /// The settings that differ between the two captures.
    pub settings: Vec<Setting>,
    /// The changes in the findings, by rule.
    pub findings: Vec<RuleChange>,
    /// The items that cannot be compared between the captures, with the reasons.
    pub(crate) gaps: Vec<Gap>,
}

/// Compares two captures.
pub fn compare(before: &Side<'_>, after: &Side<'_>) -> Comparison {
    let mut comparison = Comparison::default();
    figures::compare(before, after, &mut comparison);
    dumps::compare(before, after, &mut comparison);
    settings::compare(before, after, &mut comparison);
    findings::compare(before, after, &mut comparison);
    comparison
}

/// Names the capture that lacks some evidence, as `BEFORE` or `AFTER`.
fn lacking(before: bool, after: bool) -> Option<Text> {
    use crate::language::text;
    match (before, after) {
        (true, true) => None,
        (false, true) => Some(text!("missing from BEFORE", "BEFORE 中没有")),
        (true, false) => Some(text!("missing from AFTER", "AFTER 中没有")),
        (false, false) => Some(text!("missing from both captures", "两份证据中都没有")),
    }
}

#[cfg(test)]
mod tests;
