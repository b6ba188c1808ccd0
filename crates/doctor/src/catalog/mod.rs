//! The one table of known causes, and how each shows in the evidence: by its fields in a dump, its code in a stack, its
//! objects in a histogram, or its words in a log. Each way leads to the same row, and so to the same fixes.
//!
//! In a dump, a field only nominates a row. The row describes the holder if its conditions hold for the measured facts.

pub(crate) mod advice;
pub(crate) mod condition;
pub(crate) mod names;
pub(crate) mod table;

use std::sync::LazyLock;

use regex::Regex;

use advice::{Advice, When};
use condition::Condition;
pub(crate) use names::*;
pub(crate) use table::{CAUSES, CLEANER, RAISE_HEAP};

/// This many network clients indicate a leak, if nothing refers to them or if their own state is what fills the heap.
pub(crate) const MANY_CLIENTS: u64 = 10;
/// A client with more metrics than this has a problem of its own, such as too many topics.
const MAX_METRICS_PER_CLIENT: u64 = 1_000;
/// The most frames of a failed thread that are searched for a method in the table.
const MAX_CALLERS: usize = 4;

/// Metrics that are kept only as their highest value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Gauge {
    NonHeapUsed,
    PurgatorySize,
    AssignedPartitions,
    Brokers,
    ProducerIds,
    UnderReplicated,
    /// The highest number in a generated client id, which shows how many clients were created.
    Clients,
}

/// The kind of process that a heap dump was taken from. Kafka's network classes have a different meaning in each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Process {
    Broker,
    Client,
    LeakingClient,
}

impl Process {
    /// Determines the kind of process. `count` gives the number of live instances of a Kafka class. `largest` gives the id of
    /// the largest holder in a process of some kind, if that holder has a third of the heap.
    ///
    /// Ten or more clients are a leak if nothing refers to them, or if they are idle and their own state is that largest holder.
    pub(crate) fn of(count: impl Fn(&str) -> u64, largest: impl Fn(Self) -> Option<&'static str>) -> Self {
        // An unclosed consumer is collected, but its metrics keep its `Selector` alive.
        let open = ["KafkaConsumer", "KafkaShareConsumer", "KafkaProducer", "KafkaAdminClient"].map(&count);
        let all = count("Selector");
        // Clients that carry records may all be in use.
        let are_idle = || match largest(Self::Client) {
            Some("consumer-fetches") => false,
            Some("producer-buffer") => count("ProducerBatch") < all / 2,
            _ => count("KafkaMetric") / all <= MAX_METRICS_PER_CLIENT,
        };
        if count("SocketServer") > 0 {
            Self::Broker
        } else if all >= 2 * open.iter().sum::<u64>() + MANY_CLIENTS
            || (all >= MANY_CLIENTS && largest(Self::LeakingClient) == Some("leaked-clients") && are_idle())
        {
            Self::LeakingClient
        } else {
            Self::Client
        }
    }
}

/// The kind of a Kafka client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Consumer,
    Producer,
}

/// Things that share a heap, each of which may use as much as a setting allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sharers {
    /// The classes of Kafka whose live instances are counted.
    pub(crate) classes: &'static [&'static str],
    /// A setting that gives the number that they will reach.
    pub(crate) setting: &'static str,
    pub(crate) noun: [&'static str; 2],
}

impl Sharers {
    pub(crate) const CONSUMERS: Self =
        Self::new(&["KafkaConsumer", "KafkaShareConsumer"], ["consumers", "消费者"]);
    pub(crate) const PRODUCERS: Self = Self::new(&["RecordAccumulator"], ["producers", "生产者"]);
    const STREAMS: Self = Self::new(&["KafkaStreams"], ["Streams instances", "Streams 实例"]);
    const SUPPRESSIONS: Self = Self::new(
        &["InMemoryTimeOrderedKeyValueBuffer", "InMemoryTimeOrderedKeyValueChangeBuffer"],
        ["buffers", "缓冲区"],
    );
    pub(crate) const TASKS: Self =
        Self::new(&["WorkerSinkTask", "WorkerSourceTask", "ExactlyOnceWorkerSourceTask"], ["tasks", "任务"]);
    const CHANGE_QUEUES: Self = Self::new(&["base.ChangeEventQueue"], ["queues", "队列"]);
    const RESPONSES: Self = Self {
        setting: "remote.log.reader.threads",
        ..Self::new(
            &["RequestChannel$SendResponse", "DelayedRemoteFetch"],
            ["concurrent responses", "并发响应"],
        )
    };
    const COORDINATORS: Self = Self {
        setting: "offsets.topic.num.partitions",
        ..Self::new(&["CoordinatorRuntime$CoordinatorContext"], ["partitions", "分区"])
    };
    const fn new(classes: &'static [&'static str], noun: [&'static str; 2]) -> Self {
        Self { classes, setting: "", noun }
    }
}

/// An area of JVM memory that a known owner, such as a library, can exhaust.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Area {
    Heap,
    Direct,
    /// Native memory that is outside all of the JVM's limits.
    Native,
    Metaspace,
    Threads,
}

/// A buffer that an owner allocates once for each open file or transfer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Buffer {
    /// The suffix of the name of the setting that sizes this buffer. The evidence stores the setting's value under that
    /// suffix.
    pub(crate) key: &'static str,
    pub(crate) setting: &'static str,
    pub(crate) default_bytes: u64,
    /// The buffer size that the fix recommends, in bytes.
    pub(crate) small_bytes: u64,
    /// The broker setting that bounds the number of buffers.
    pub(crate) count_setting: Option<&'static str>,
}

/// A kind of object or thread that indicates a memory problem only if there are many of them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Population {
    /// The names that identify these objects: Kafka's classes without their package, other classes with the last part of
    /// theirs, or prefixes of thread names.
    pub(crate) names: &'static [&'static str],
    pub(crate) gauge: Option<Gauge>,
    /// An object count that is higher than a healthy process has.
    pub(crate) many: u64,
    /// A generous estimate of the bytes that each counted object retains. The special value [`RECORD_BYTES`] means that the
    /// size is estimated from the class histogram.
    pub(crate) each_bytes: u64,
    pub(crate) noun: [&'static str; 2],
}

const fn many(
    many: u64,
    names: &'static [&'static str],
    each_bytes: u64,
    noun: [&'static str; 2],
) -> Population {
    Population { names, gauge: None, many, each_bytes, noun }
}

impl Population {
    const fn or(self, gauge: Gauge) -> Self {
        Self { gauge: Some(gauge), ..self }
    }
}

/// A special value of [`Population::each_bytes`] for records, whose size has to be estimated from the class histogram's byte
/// arrays.
pub(crate) const RECORD_BYTES: u64 = 0;

#[derive(Debug)]
pub(crate) struct Cause {
    /// The holder's identifier in JSON.
    pub(crate) id: &'static str,
    /// The Java fields by which this known heap holder is recognized. Each is `Class.field`, `Class.*`, or a package with
    /// its final dot; class names omit the package, which differs between releases.
    fields: &'static [&'static str],
    /// The methods that allocate this holder's memory, as `Class.method`. Their local variables belong to the holder.
    methods: &'static [&'static str],
    process: Option<Process>,
    /// What must be true of a dump's holder for this row to describe it. A row without conditions describes none.
    pub(crate) conditions: &'static [Condition],
    /// If this list is not empty, the known holder matches a field only if a class name on the reference path to that field
    /// contains one of these strings.
    under: &'static [&'static str],
    /// The class whose instances are counted as this heap holder's entries, for when its collections do not show what an
    /// entry is.
    pub(crate) counts: &'static str,
    pub(crate) shared_by: Option<Sharers>,
    /// The kind of client whose settings the fixes change.
    pub(crate) side: Option<Side>,
    /// Records pass through the holder, so bounding it moves them to the other holders of its pipeline.
    pub(crate) passes_records: bool,
    /// The class, with the last part of its package, that a holder must be in or be filled from. It shows the holder even
    /// while that is empty.
    pub(crate) filler: &'static str,
    /// Words of a warning that a log repeats while this cause is at work.
    pub(crate) warning: &'static str,
    /// The holder has its size from startup on, so it does not explain why the rest of the heap filled.
    pub(crate) is_fixed: bool,
    /// The holder's objects refer to unrelated parts of the process, so only the listed fields belong to it.
    pub(crate) leads_anywhere: bool,
    pub(crate) areas: &'static [Area],
    /// Whether the owner is a client, which is never part of a broker.
    pub(crate) is_client: bool,
    /// A regular expression for the stack frames and thread names of a failure.
    pub(crate) frames: &'static str,
    /// Words that, anywhere in the evidence, show that this owner of memory is present in the process.
    pub(crate) traces: &'static [&'static str],
    pub(crate) populations: &'static [Population],
    pub(crate) buffer: Option<Buffer>,
    /// Why it holds so much memory, in English and in Chinese.
    pub(crate) cause: [&'static str; 2],
    /// The fixes, best first.
    pub(crate) fixes: &'static [Advice],
    /// The address of a public source, or nothing.
    pub(crate) source: &'static str,
}

fn all_rows() -> impl Iterator<Item = &'static Cause> {
    [table::SPECIFIC, CAUSES, table::OPERATIONS, table::GENERAL].into_iter().flatten()
}

/// Whether a fix changes the setting `name`, so that its present value matters.
pub(crate) fn is_named_in_fix(name: &str) -> bool {
    all_rows().flat_map(|row| row.fixes).flat_map(|fix| fix.settings).any(|(setting, _)| *setting == name)
}

/// The name under which the table counts the instances of `class`, if it does.
pub(crate) fn counted_as(class: &str) -> Option<&'static str> {
    let counted = CAUSES.iter().flat_map(|row| row.populations).flat_map(|many| many.names).copied();
    let required = CAUSES.iter().flat_map(|row| row.fixes).filter_map(|fix| match fix.when {
        Some(When::Has(name) | When::Lacks(name)) => Some(name),
        _ => None,
    });
    let fillers = CAUSES.iter().map(|row| row.filler).filter(|name| !name.is_empty());
    counted.chain(required).chain(fillers).find(|name| {
        class
            .strip_suffix(name)
            .is_some_and(|package| package.ends_with('.') && (name.contains('.') || is_kafka(class)))
    })
}

/// Whether a condition asks if a holder has instances of `class`.
pub(crate) fn is_looked_for(class: &str) -> bool {
    all_rows().flat_map(|row| row.conditions).any(|condition| condition.looks_for(class))
}

/// A regular expression for the words that show the presence of any known owner in the evidence.
pub(crate) fn traces() -> &'static Regex {
    static TRACES: LazyLock<Regex> = LazyLock::new(|| {
        let words = CAUSES.iter().flat_map(|owner| owner.traces).map(|word| regex::escape(word));
        crate::pattern::compile(&words.collect::<Vec<_>>().join("|"))
    });
    &TRACES
}

impl Cause {
    /// Whether this known holder of memory matches the Java field `field` of `class`. `above` yields the classes on the
    /// reference path to that field.
    pub(crate) fn matches(
        &self,
        process: Process,
        class: &str,
        field: &str,
        mut above: impl Iterator<Item = String>,
    ) -> bool {
        let is_field =
            |pattern: &&str| match pattern.strip_prefix(short(class)).and_then(|rest| rest.strip_prefix('.'))
            {
                Some(name) => name == "*" || name == field,
                None => pattern.ends_with('.') && class.contains(pattern),
            };
        self.process.is_none_or(|only| only == process)
            && self.fields.iter().chain(self.methods).any(is_field)
            && (self.under.is_empty()
                || above.any(|class| self.under.iter().any(|part| class.contains(part))))
    }

    /// Whether `name`, which is a class or one of its fields, is the row's filler.
    pub(crate) fn is_filler(&self, name: &str) -> bool {
        !self.filler.is_empty() && name.contains(self.filler)
    }

    /// Whether the row's code is a cause only in a broker. Clients run the same code.
    pub(crate) fn is_of_broker(&self) -> bool {
        self.process == Some(Process::Broker)
    }

    fn has_method(&self, class: &str, method: &str) -> bool {
        is_kafka(class)
            && self.methods.iter().any(|listed| listed.split_once('.') == Some((short(class), method)))
    }

    /// Whether a method allocates the memory of any known holder.
    pub(crate) fn is_allocator(class: &str, method: &str) -> bool {
        CAUSES.iter().any(|row| row.has_method(class, method))
    }

    /// The known holder for which a thread was allocating. `callers` has its methods, innermost first.
    pub(crate) fn allocated_by(process: Process, callers: &[&str]) -> Option<&'static Self> {
        callers.iter().take(MAX_CALLERS).filter_map(|frame| frame.rsplit_once('.')).find_map(
            |(class, method)| {
                let above = || callers.iter().map(|frame| (*frame).to_owned());
                CAUSES
                    .iter()
                    .find(|row| row.has_method(class, method) && row.matches(process, class, method, above()))
            },
        )
    }

    /// The known holder that a class of Kafka is, whatever the process.
    pub(crate) fn of_class(class: &str) -> Option<&'static Self> {
        let declares = |field: &&str| field.split_once('.').is_some_and(|(name, _)| name == short(class));
        let mut rows = CAUSES.iter().filter(|row| is_kafka(class) && row.fields.iter().any(declares));
        rows.next().filter(|row| rows.next().is_none() && !row.fixes.is_empty())
    }

    /// The first cause whose code is among `names`, which are methods, fields or threads.
    pub(crate) fn of_code<'a>(
        area: Area,
        names: impl Iterator<Item = &'a str> + Clone,
    ) -> Option<&'static Self> {
        static FRAMES: LazyLock<Vec<(&Cause, Regex)>> = LazyLock::new(|| {
            let rows = CAUSES.iter().filter(|row| !row.frames.is_empty());
            rows.map(|row| (row, crate::pattern::compile(row.frames))).collect()
        });
        let mut rows = FRAMES.iter().filter(|(row, _)| row.areas.contains(&area));
        rows.find(|(_, frames)| names.clone().any(|name| frames.is_match(name))).map(|(row, _)| *row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fix_that_gets_a_prediction_names_a_long_test() {
        let tests = include_str!("../../../../tests/doctor/test_heap_fixes.py");
        for fix in all_rows().flat_map(|row| row.fixes).filter(|fix| !fix.test.is_empty()) {
            assert!(tests.contains(&format!("Kind(\"{}\"", fix.test)), "{fix:?}");
        }
    }

    #[test]
    fn every_row_that_a_field_can_nominate_has_conditions() {
        let nominated = CAUSES.iter().filter(|row| row.fields.len() + row.methods.len() > 0);
        for row in table::SPECIFIC.iter().chain(table::OPERATIONS).chain(table::GENERAL).chain(nominated) {
            assert_eq!(row.conditions.is_empty(), row.cause[0].is_empty(), "{row:?}");
        }
    }

    #[test]
    fn every_row_with_conditions_has_a_real_dump_that_falsifies_one() {
        let listed = include_str!("../../../../tests/doctor/rows.py").split("Row(\"").skip(1);
        let stories: Vec<_> = listed.filter_map(|row| Some(row.split_once('"')?.0)).collect();
        for row in all_rows().filter(|row| !row.conditions.is_empty()) {
            let story = stories.iter().find(|story| row.cause[0].starts_with(**story));
            let story = story.unwrap_or_else(|| panic!("tests/doctor/rows.py lacks: {}", row.cause[0]));
            assert!(
                all_rows().all(|other| other.cause == row.cause || !other.cause[0].contains(story)),
                "{story}"
            );
        }
    }

    #[test]
    fn every_fix_prints_its_values_in_both_languages() {
        for fix in all_rows().flat_map(|row| row.fixes) {
            assert!(!fix.words[1].is_ascii(), "{fix:?}");
            for (index, (_, amount)) in fix.settings.iter().enumerate() {
                let is_printed = fix
                    .words
                    .iter()
                    .all(|words| words.contains(&format!("{{{index}}}")) || words.contains("{each}"));
                assert!(
                    is_printed || matches!(amount, advice::Amount::Higher | advice::Amount::Auto),
                    "{fix:?}"
                );
            }
        }
    }
}
