//! A streams topology, and the partition counts of its internal topics that follow from its source topics.

use std::collections::{BTreeMap, BTreeSet};

use weir_protocol::messages::{ErrorCode, StreamsSubtopology, StreamsTopicInfo, StreamsTopology};
use weir_protocol::wire::{DecodeError, Reader};

use crate::charge;
use crate::consumer_group::{ConsumerError, TopicCatalog};
use crate::partition::java_string_hash;

/// The status codes of a StreamsGroupHeartbeat response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

/// The reason why no tasks can be derived from a streams topology.
#[derive(Debug)]
pub(crate) enum Problem {
    /// The topology has a problem that creating or changing topics can fix.
    Topics(Status, String),
    Invalid(ConsumerError),
}

fn invalid(message: impl Into<String>) -> Problem {
    Problem::Invalid(ConsumerError::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, message))
}

fn mismatch(mut message: String) -> Problem {
    message.truncate(message.floor_char_boundary(1024));
    message.shrink_to_fit();
    Problem::Topics(Status::IncorrectlyPartitionedTopics, message)
}

/// Every topic that a topology names, with repetitions.
pub fn topology_topics(topology: &StreamsTopology) -> impl Iterator<Item = &str> {
    topology.subtopologies.iter().flat_map(|it| {
        let named = it.source_topics.iter().chain(&it.repartition_sink_topics);
        named.chain(internal_topics(it).map(|topic| &topic.name)).map(String::as_str)
    })
}

/// The topics that a subtopology's tasks consume.
pub(super) fn inputs(subtopology: &StreamsSubtopology) -> impl Iterator<Item = &str> {
    let repartitioned = subtopology.repartition_source_topics.iter().map(|topic| &topic.name);
    subtopology.source_topics.iter().chain(repartitioned).map(String::as_str)
}

pub(super) fn internal_topics(subtopology: &StreamsSubtopology) -> impl Iterator<Item = &StreamsTopicInfo> {
    subtopology.repartition_source_topics.iter().chain(&subtopology.state_changelog_topics)
}

/// The number of tasks of a subtopology: one for each partition of its largest input topic.
pub(crate) fn task_count(subtopology: &StreamsSubtopology, topics: &dyn TopicCatalog) -> i32 {
    inputs(subtopology).filter_map(|name| topics.by_name(name)).map(|(_, count)| count).max().unwrap_or(0)
}

/// A streams topology as sent in a heartbeat. The topology record has the same wire format.
///
/// The derived partition counts depend on the order of the subtopologies, so `value` keeps them in the order that Kafka
/// uses: that of a `java.util.HashMap` keyed by subtopology id.
#[derive(Debug)]
pub(crate) struct Topology {
    pub(crate) value: StreamsTopology,
    pub(crate) charge_bytes: usize,
    /// The indexes of the subtopologies, sorted by id.
    by_id: Vec<usize>,
}

/// Compares two topologies, ignoring the order of their subtopologies.
impl PartialEq for Topology {
    fn eq(&self, other: &Self) -> bool {
        self.value.epoch == other.value.epoch && self.sorted().eq(other.sorted())
    }
}

/// The bucket of `key` in a `java.util.HashMap` that has grown to `len` entries. The map iterates by bucket, then in the order of
/// insertion, unless nine keys share a bucket. That does not happen to the consecutive numbers that Kafka Streams uses.
fn java_bucket(key: &str, len: usize) -> usize {
    let buckets = (4 * len).div_ceil(3).next_power_of_two().max(16);
    let hash = java_string_hash(key) as u32;
    (hash ^ (hash >> 16)) as usize % buckets
}

impl Topology {
    /// Decodes a topology and orders its subtopologies as Kafka does. Input is untrusted.
    pub(crate) fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError> {
        let mut value = StreamsTopology::decode(reader, version)?;
        let (len, all) = (value.subtopologies.len(), &mut value.subtopologies);
        all.sort_by_cached_key(|it| java_bucket(&it.subtopology_id, len));
        let mut by_id = Vec::from_iter(0..len);
        by_id.sort_unstable_by_key(|index| &all[*index].subtopology_id);
        Ok(Topology { value, charge_bytes: charge::block(reader.charged() * 3 / 2), by_id })
    }

    /// Iterates over the subtopologies in the order of their ids.
    pub(super) fn sorted(&self) -> impl DoubleEndedIterator<Item = &StreamsSubtopology> {
        self.by_id.iter().map(|index| &self.value.subtopologies[*index])
    }

    pub(crate) fn subtopology(&self, id: &str) -> Option<&StreamsSubtopology> {
        let all = &self.value.subtopologies;
        let found = self.by_id.binary_search_by(|index| all[*index].subtopology_id.as_str().cmp(id));
        found.ok().map(|position| &all[self.by_id[position]])
    }

    /// Checks that all of the topology's topics exist, with the partition counts that it needs.
    pub(crate) fn check(&self, topics: &dyn TopicCatalog) -> Result<(), Problem> {
        let counts = self.partition_counts(topics)?;
        match summary(counts.into_keys().filter(|name| topics.by_name(name).is_none()).collect()) {
            Some(names) => Err(Problem::Topics(
                Status::MissingInternalTopics,
                format!("Internal topics are missing: {names}"),
            )),
            None => Ok(()),
        }
    }

    /// The partition count that each internal topic must have.
    pub(super) fn partition_counts(&self, topics: &dyn TopicCatalog) -> Result<BTreeMap<&str, i32>, Problem> {
        let all = &self.value.subtopologies;
        if self.sorted().zip(self.sorted().skip(1)).any(|(a, b)| a.subtopology_id == b.subtopology_id) {
            return Err(invalid("Two subtopologies have the same id."));
        }
        let sources = all.iter().flat_map(|it| &it.source_topics).map(String::as_str);
        if let Some(names) = summary(sources.filter(|name| topics.by_name(name).is_none()).collect()) {
            return Err(Problem::Topics(
                Status::MissingSourceTopics,
                format!("Source topics {names} are missing."),
            ));
        }
        // weir 0.2.0 derived the partition counts of internal topics by other rules. Applications whose topics it created
        // must keep running.
        self.decide(topics, Rules::Kafka).or_else(|problem| {
            let exist =
                |counts: &BTreeMap<&str, i32>| counts.keys().all(|name| topics.by_name(name).is_some());
            self.decide(topics, Rules::Weir020).ok().filter(exist).ok_or(problem)
        })
    }

    fn decide(&self, topics: &dyn TopicCatalog, rules: Rules) -> Result<BTreeMap<&str, i32>, Problem> {
        let all: Vec<&StreamsSubtopology> = match rules {
            Rules::Kafka => self.value.subtopologies.iter().collect(),
            Rules::Weir020 => self.sorted().collect(),
        };
        let repartitioned = all.iter().flat_map(|it| &it.repartition_source_topics);
        let fixed: BTreeMap<&str, i32> = repartitioned
            .filter(|it| it.partitions != 0)
            .map(|it| (it.name.as_str(), it.partitions))
            .collect();
        let mut counts = Counts { topics, rules, decided: fixed.clone(), fixed };
        counts.propagate(&all)?;
        let fixed = || counts.fixed.keys().copied().map(|name| (counts.of(name), name));
        let extremes =
            BTreeSet::from_iter(fixed().min().into_iter().chain(fixed().max()).map(|(_, name)| name));
        all.iter().try_for_each(|it| counts.copartition(it, &extremes))?;
        for it in &all {
            let tasks = inputs(it).map(|name| counts.of(name)).max();
            let tasks = tasks.ok_or_else(|| {
                invalid(format!("No source topics found for subtopology {}", it.subtopology_id))
            })?;
            counts.decided.extend(it.state_changelog_topics.iter().map(|topic| (topic.name.as_str(), tasks)));
        }
        let names = all.into_iter().flat_map(internal_topics).map(|topic| topic.name.as_str());
        names.map(|name| Ok((name, counts.expected(name)?))).collect()
    }
}

/// The rules that derive partition counts: Kafka's, or those of weir 0.2.0.
#[derive(Clone, Copy, PartialEq)]
enum Rules {
    Kafka,
    Weir020,
}

/// Formats the first three topic names, and the number of further ones, for an error message; `None` if there are no names.
fn summary(names: BTreeSet<&str>) -> Option<String> {
    let shown = names.iter().take(3).copied().collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => None,
        1..=3 => Some(shown),
        count => Some(format!("{shown} and {} additional topics", count - 3)),
    }
}

/// The partition counts of a topology's internal topics while they are being derived.
struct Counts<'a, 'b> {
    topics: &'b dyn TopicCatalog,
    rules: Rules,
    /// The partition counts that the application has set for its repartition topics.
    fixed: BTreeMap<&'a str, i32>,
    decided: BTreeMap<&'a str, i32>,
}

impl<'a> Counts<'a, '_> {
    fn existing(&self, name: &str) -> Option<i32> {
        self.topics.by_name(name).map(|(_, count)| count)
    }

    fn of(&self, name: &str) -> i32 {
        self.existing(name).or_else(|| self.decided.get(name).copied()).unwrap_or(0)
    }

    fn expected(&self, name: &str) -> Result<i32, Problem> {
        let expected = self.fixed.get(name).or_else(|| self.decided.get(name)).copied().unwrap_or(0);
        match self.existing(name) {
            Some(found) if found != expected => Err(mismatch(format!(
                "Existing topic {name} has different number of partitions: expected {expected}, found {found}"
            ))),
            _ => Ok(expected),
        }
    }

    /// Derives the partition counts of repartition topics. Each gets the count of the largest known input topic of the first
    /// subtopology that writes to it.
    fn propagate(&mut self, all: &[&'a StreamsSubtopology]) -> Result<(), Problem> {
        let mut waiting = all.to_vec();
        if self.rules == Rules::Weir020 {
            waiting.sort_by_key(|it| it.subtopology_id.len());
        }
        while !waiting.is_empty() {
            let before = waiting.len();
            waiting.retain(|it| {
                let upstream = it
                    .repartition_source_topics
                    .iter()
                    .filter_map(|topic| self.decided.get(topic.name.as_str()).copied());
                let sinks = &it.repartition_sink_topics;
                let Some(count) =
                    upstream.chain(it.source_topics.iter().filter_map(|name| self.existing(name))).max()
                else {
                    return sinks.iter().any(|name| !self.decided.contains_key(name.as_str()));
                };
                for name in sinks {
                    self.decided.entry(name).or_insert(count);
                }
                false
            });
            if waiting.len() == before {
                return Err(invalid(
                    "The partition counts of the repartition topics depend on each other in a loop.",
                ));
            }
        }
        match all
            .iter()
            .flat_map(|it| &it.repartition_source_topics)
            .find(|it| !self.decided.contains_key(it.name.as_str()))
        {
            Some(topic) => {
                Err(invalid(format!("No subtopology writes the repartition topic {}.", topic.name)))
            }
            None => Ok(()),
        }
    }

    /// Gives all topics of each copartition group the same partition count: that of the topics whose count is fixed, or else
    /// the largest. `extremes` names the topics with the smallest and the largest fixed count.
    fn copartition(
        &mut self,
        subtopology: &'a StreamsSubtopology,
        extremes: &BTreeSet<&'a str>,
    ) -> Result<(), Problem> {
        for group in &subtopology.copartition_groups {
            let sources =
                group.source_topics.iter().map(|index| subtopology.source_topics.get(*index as usize));
            let repartitioned = (group.repartition_source_topics.iter())
                .map(|index| subtopology.repartition_source_topics.get(*index as usize).map(|it| &it.name));
            let names: Option<BTreeSet<&str>> =
                sources.chain(repartitioned).map(|it| it.map(String::as_str)).collect();
            let names = names
                .ok_or_else(|| invalid("A copartition group has a topic index that is out of range."))?;
            let (flexible, mut rigid): (Vec<&str>, Vec<&str>) = names
                .iter()
                .partition(|name| self.decided.contains_key(**name) && !self.fixed.contains_key(**name));
            // As in Kafka, a copartition group that has only repartition topics takes its partition count from the topics
            // with a fixed count in the whole topology.
            let is_internal = |name: &&str| self.decided.contains_key(*name);
            if self.rules == Rules::Kafka && !names.is_empty() && names.iter().all(is_internal) {
                rigid = extremes.iter().copied().collect();
            }
            let deciding = if rigid.is_empty() { &flexible } else { &rigid };
            let count = deciding.iter().map(|name| self.of(name)).max().unwrap_or(0);
            if rigid.iter().any(|name| self.of(name) != count) {
                let counts: Vec<String> =
                    rigid.iter().map(|name| format!("{name}={}", self.of(name))).collect();
                let counts = counts.join(", ");
                return Err(mismatch(format!(
                    "Following topics do not have the same number of partitions: [{{{counts}}}]"
                )));
            }
            self.decided.extend(flexible.into_iter().map(|name| (name, count)));
        }
        Ok(())
    }
}
