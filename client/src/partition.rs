//! Partitions and offsets, as all clients name them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// One partition of a topic. Cloning it does not allocate.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition's index.
    pub partition: i32,
}

impl TopicPartition {
    /// Partition `partition` of `topic`.
    pub fn new(topic: impl Into<Arc<str>>, partition: i32) -> Self {
        Self { topic: topic.into(), partition }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic.escape_debug(), self.partition)
    }
}

/// A group's position in a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OffsetAndMetadata {
    /// The offset of the next record to read.
    pub offset: i64,
    /// The leader epoch of the last record read, which lets a consumer detect truncation (KIP-320).
    pub leader_epoch: Option<i32>,
    /// Free-form text that the application commits with the offset.
    pub metadata: String,
}

impl OffsetAndMetadata {
    /// Creates an offset that has no leader epoch and no metadata.
    pub fn new(offset: i64) -> Self {
        Self { offset, leader_epoch: None, metadata: String::new() }
    }
}

/// A map from partitions to offsets with their metadata.
pub type Offsets = BTreeMap<TopicPartition, OffsetAndMetadata>;

/// Which offset of a partition to look up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The high watermark, or the last stable offset under [`IsolationLevel::ReadCommitted`].
    Latest,
    /// The offset of the first record whose timestamp is at or after this time, in milliseconds since the epoch.
    Timestamp(i64),
}

/// The result of an offset lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedOffset {
    /// The offset that the ListOffsets lookup found.
    pub offset: i64,
    /// The record's timestamp, for a lookup by time.
    pub timestamp_ms: Option<i64>,
    /// The leader epoch of the offset that was looked up, if the broker knows it.
    pub leader_epoch: Option<i32>,
}

/// Which records of transactions are visible.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum IsolationLevel {
    /// All records, including those of open and aborted transactions.
    #[default]
    ReadUncommitted = 0,
    /// Records of committed transactions, and records outside transactions.
    ReadCommitted = 1,
}

/// Groups `items` by topic, the way that Kafka requests list partitions. Topics and their items stay in the order in which
/// they first appear.
pub(crate) fn by_topic<T>(items: impl IntoIterator<Item = (Arc<str>, T)>) -> Vec<(String, Vec<T>)> {
    let mut topics: Vec<(String, Vec<T>)> = Vec::new();
    let mut indexes = BTreeMap::new();
    for (topic, item) in items {
        let index = *indexes.entry(topic).or_insert_with_key(|topic| {
            topics.push((topic.to_string(), Vec::new()));
            topics.len() - 1
        });
        topics[index].1.push(item);
    }
    topics
}
