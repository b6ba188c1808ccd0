//! Which partitions `weir consume` reads, and between which offsets.

use std::collections::BTreeMap;
use std::str::FromStr;

use regex::Regex;
use weir_client::{
    Admin, ClientConfig, ConsumerHandle, ErrorCode, IsolationLevel, ListedOffset, OffsetSpec, TopicPartition,
};

use crate::commands::offsets::time_ms;

/// The topics to read.
#[derive(Debug, Clone)]
pub(crate) enum Topics {
    /// All partitions of these topics, or one partition of each.
    Named(Vec<String>, Option<i32>),
    /// All topics whose whole name matches this regular expression, except internal topics.
    Matching(String),
}

/// Finds the partitions to consume for a [`Topics`] selection.
pub(super) enum Source {
    Named(Vec<String>, Option<i32>),
    Matching(Regex, Admin),
}

impl Source {
    pub(super) async fn partitions(&self, consumer: &ConsumerHandle) -> Result<Vec<TopicPartition>, String> {
        let mut found = Vec::new();
        match self {
            Self::Named(names, wanted) => {
                for name in names {
                    let all = consumer.partitions_for(name).await.map_err(|error| match error.code() {
                        Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
                            format!("topic {name:?} does not exist")
                        }
                        _ => error.to_string(),
                    })?;
                    require_partition(name, *wanted, all.len())?;
                    found.extend(
                        all.into_iter().filter(|id| wanted.is_none_or(|wanted| id.partition == wanted)),
                    );
                }
            }
            Self::Matching(pattern, admin) => {
                let topics = admin.list_topics().await.map_err(|error| error.to_string())?;
                for topic in topics.iter().filter(|topic| !topic.is_internal && pattern.is_match(&topic.name))
                {
                    found.extend(
                        topic.partitions.iter().map(|each| TopicPartition::new(&*topic.name, each.partition)),
                    );
                }
                // A broker with old metadata must neither hide a new topic for good, nor remove one that is being read.
                admin.ask_another_broker();
                found.extend(consumer.assignment().into_iter().filter(|id| consumer.lag(id).is_some()));
            }
        }
        Ok(found)
    }
}

/// Fails if `wanted` is not among the `count` partitions of `topic`.
pub(super) fn require_partition(topic: &str, wanted: Option<i32>, count: usize) -> Result<(), String> {
    match wanted.filter(|wanted| *wanted as usize >= count) {
        Some(wanted) => {
            Err(format!("topic {topic:?} has no partition {wanted}; it has {count}, numbered from 0"))
        }
        None => Ok(()),
    }
}

/// Where to start in each partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    Beginning,
    End,
    /// Start at the group's committed offset, or as `auto.offset.reset` says if there is none.
    Stored,
    Offset(i64),
    BeforeEnd(i64),
    TimestampMs(i64),
}

impl FromStr for Start {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = |digits: &str| digits.parse::<i64>().ok().filter(|number| *number >= 0);
        let start = match (text, text.strip_prefix('-'), text.strip_prefix("s@")) {
            ("beginning" | "earliest", ..) => Some(Self::Beginning),
            ("end" | "latest", ..) => Some(Self::End),
            ("stored", ..) => Some(Self::Stored),
            (_, Some(count), _) => number(count).map(Self::BeforeEnd),
            (_, _, Some(time)) => Some(Self::TimestampMs(time_ms(time)?)),
            _ => number(text).map(Self::Offset),
        };
        start.ok_or("expected beginning, end, stored, an offset, -COUNT from the end, s@TIME or e@TIME")
    }
}

impl Start {
    /// Moves the consumer's position in all assigned partitions to this starting point.
    pub(super) async fn seek(self, consumer: &ConsumerHandle) -> Result<(), String> {
        let partitions = consumer.assignment();
        let spec = match self {
            Self::Stored => return Ok(()),
            Self::Beginning => {
                return consumer.seek_to_beginning(&partitions).map_err(|error| error.to_string());
            }
            Self::End => return consumer.seek_to_end(&partitions).map_err(|error| error.to_string()),
            Self::TimestampMs(ms) => OffsetSpec::Timestamp(ms),
            Self::Offset(_) | Self::BeforeEnd(_) => OffsetSpec::Earliest,
        };
        let ends = list(consumer, &partitions, OffsetSpec::Latest).await?;
        let firsts = list(consumer, &partitions, spec).await?;
        for (partition, ListedOffset { offset: end, .. }) in ends {
            let first = firsts.get(&partition).map_or(end, |first| first.offset);
            let offset = match self {
                Self::Offset(offset) if (first..=end).contains(&offset) => offset,
                Self::Offset(offset) => {
                    return Err(format!(
                        "{partition}: offset {offset} is out of range; the log starts at {first} and ends at {end}"
                    ));
                }
                Self::BeforeEnd(count) => end.saturating_sub(count).max(first),
                _ => first,
            };
            consumer.seek(&partition, offset).map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// The end offset of each partition at the time it was first assigned.
#[derive(Default)]
pub(crate) struct Ends(BTreeMap<TopicPartition, ListedOffset>);

impl Ends {
    /// Whether the log of each assigned partition starts at its end.
    pub(super) async fn are_empty(&self, consumer: &ConsumerHandle) -> Result<bool, String> {
        let starts = list(consumer, &consumer.assignment(), OffsetSpec::Earliest).await?;
        Ok(starts
            .iter()
            .all(|(partition, start)| self.0.get(partition).is_none_or(|end| start.offset >= end.offset)))
    }

    /// The partitions that have records from an open transaction's first offset on, which `read_committed` has hidden.
    pub(super) async fn held_back(
        &self,
        consumer: &ConsumerHandle,
        config: &ClientConfig,
    ) -> weir_client::Result<Vec<TopicPartition>> {
        let admin = Admin::connect(config.clone()).await?;
        let wanted = Vec::from_iter(consumer.assignment().into_iter().map(|it| (it, OffsetSpec::Latest)));
        let written = admin.list_offsets(&wanted, IsolationLevel::ReadUncommitted).await?;
        // These are looked up last, so that records which have arrived meanwhile do not count.
        let stable = admin.list_offsets(&wanted, IsolationLevel::ReadCommitted).await?;
        let is_held = |(id, end): &(TopicPartition, ListedOffset)| {
            end.offset < written.get(id).map_or(0, |it| it.offset)
                && self.0.get(id).is_some_and(|it| it.offset == end.offset)
        };
        Ok(stable.into_iter().filter(is_held).map(|(id, _)| id).collect())
    }

    pub(crate) async fn are_reached(&mut self, consumer: &ConsumerHandle) -> Result<bool, String> {
        let mut unknown = consumer.assignment();
        unknown.retain(|partition| !self.0.contains_key(partition));
        if !unknown.is_empty() {
            self.0.extend(list(consumer, &unknown, OffsetSpec::Latest).await?);
        }
        let positions = consumer.positions();
        Ok(consumer.assignment().iter().all(|partition| {
            match (positions.get(partition), self.0.get(partition)) {
                // Until a fetch confirms it, a position after the end may be out of range and about to be reset.
                (Some(position), Some(end)) if position.offset > end.offset => {
                    consumer.lag(partition).is_some()
                }
                (Some(position), Some(end)) => position.offset == end.offset,
                _ => false,
            }
        }))
    }
}

async fn list(
    consumer: &ConsumerHandle,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> Result<BTreeMap<TopicPartition, ListedOffset>, String> {
    let wanted: Vec<_> = partitions.iter().map(|partition| (partition.clone(), spec)).collect();
    consumer.list_offsets(&wanted).await.map_err(|error| error.to_string())
}
