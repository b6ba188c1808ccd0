//! Additional facts from the evidence that are not part of any single parser's result.

use std::collections::{BTreeMap, BTreeSet};

use super::warnings::Warning;
pub(super) use crate::catalog::Gauge;
use crate::language::Text;

/// The maximum number of entries in each list of details that is collected from the evidence files.
pub(super) const MAX_DETAILS: usize = 32;
const MAX_CLIENTS: usize = 256;

/// A value found in the evidence, with the index of its file and its line number.
#[derive(Debug, Clone)]
pub(crate) struct Located<T> {
    pub(crate) file: usize,
    pub(crate) line: u64,
    pub(crate) value: T,
}

/// A fact that the evidence reveals about the process. In the variants, `of_task` means that the client belongs to a Connect
/// task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sign {
    Tls {
        of_task: bool,
    },
    Plaintext,
    /// The evidence contains a line that a Kafka broker logged.
    BrokerLog,
    /// The class histogram comes from the leak suspects of Eclipse MAT, so its bytes are retained ones.
    LeakSuspect,
    /// A sentence in the evidence says that memory ran out.
    Complaint,
    /// A sentence in the evidence describes the process's memory use.
    Usage,
    /// The evidence shows that a Kafka client has parsed a response, so its connection works.
    Connected {
        of_task: bool,
        is_producer: bool,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Details {
    /// The `OutOfMemoryError`s in the evidence whose kind the doctor does not recognize.
    pub(crate) unknown_errors: Vec<Located<String>>,
    /// Numeric settings of clients and plugins, by name.
    pub(crate) foreign_settings: BTreeMap<String, Located<u64>>,
    /// Whether the evidence contains settings of a Kafka consumer.
    pub(crate) has_consumer: bool,
    /// The settings that the evidence suggests as changes, rather than shows to be in effect.
    pub(crate) proposed: Vec<Located<String>>,
    /// A remark for each setting that has two different values in the evidence, which says which value was used.
    pub(crate) conflicts: Vec<Text>,
    pub(crate) gauges: BTreeMap<Gauge, Located<u64>>,
    /// The ids of the consumers and producers in the logs, each with whether it is a consumer's.
    pub(crate) clients: BTreeSet<(bool, String)>,
    /// The first broker to which a client could not connect, and the number of failed connections.
    pub(crate) unreachable: Option<Located<(String, u64)>>,
    /// The warnings that were logged before a failure, by their words. Those may be a record's, and are never printed.
    pub(crate) warnings: BTreeMap<String, Located<Warning>>,
    /// The reports of leaks in the logs, by whether they are about Netty's buffers.
    pub(crate) leaks: BTreeMap<bool, Located<Warning>>,
    /// The sizes of the large objects for which the collector needed space, each with a count.
    pub(crate) large_objects: BTreeMap<u64, Located<u64>>,
    /// For each memory setting of a running broker, its value and Kafka's name for the source of that value.
    pub(crate) origins: BTreeMap<String, (String, String)>,
    pub(crate) signs: BTreeSet<Sign>,
    /// For each word that reveals a known owner of memory, where it first appears in the evidence.
    pub(crate) traces: BTreeMap<String, Located<()>>,
    /// The JVM options that a text in the evidence describes as not set, each with the place of that statement.
    pub(crate) unset: BTreeMap<&'static str, Located<()>>,
    /// The file index and line number of each JVM option that appears only in prose.
    pub(super) in_prose: BTreeSet<(usize, u64)>,
    /// Every value that a text in the evidence states for a broker's memory setting, with the setting's name.
    pub(super) stated: Vec<Located<(String, String)>>,
    /// The indexes of the files whose text refers to the time before or after a configuration change.
    pub(super) names_change: BTreeSet<usize>,
    /// Whether a user's report describes the broker both before and after a change, so that none of its values is known to
    /// be current.
    pub(crate) describes_change: bool,
    /// The security protocol of each listener, as found in the names of its threads; empty if they omit it.
    pub(super) listeners: BTreeMap<String, String>,
    /// The dates that users' written reports mention, as `yyyymmdd`, keyed by file index and line number.
    pub(super) dates: BTreeMap<(usize, u64), u32>,
}

impl Details {
    /// The date that applies to a line of a user's report: the last one given at or before that line.
    pub(crate) fn date(&self, file: usize, line: u64) -> Option<u32> {
        self.dates.range((file, 0)..=(file, line)).next_back().map(|(_, day)| *day)
    }

    /// Notes the id of a client. `kind` is `Consumer` or `Producer`.
    pub(super) fn note_client(&mut self, kind: &str, id: &str) {
        if self.clients.len() < MAX_CLIENTS {
            self.clients.insert((kind == "Consumer", id.to_owned()));
        }
    }

    pub(super) fn observe(&mut self, gauge: Gauge, value: Located<u64>) {
        if self.gauges.get(&gauge).is_none_or(|known| known.value < value.value) {
            self.gauges.insert(gauge, value);
        }
    }
}

/// Appends to a list unless it has [`MAX_DETAILS`] entries.
pub(super) fn push_bounded<T>(list: &mut Vec<T>, item: T) {
    if list.len() < MAX_DETAILS {
        list.push(item);
    }
}
