//! The set of topic partitions that represents a group member's assignment.

use std::sync::Arc;

use weir_protocol::wire::Uuid;

/// A topic id and a partition index.
pub(crate) type TopicPartition = (Uuid, i32);

/// Partitions, ordered by topic id and index. Clones share them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assignment(Arc<[TopicPartition]>);

impl Assignment {
    /// The partitions of each topic; no slice is empty.
    pub fn by_topic(&self) -> impl Iterator<Item = (Uuid, &[(Uuid, i32)])> {
        self.0.chunk_by(|a, b| a.0 == b.0).map(|partitions| (partitions[0].0, partitions))
    }

    pub(crate) fn has(&self, partition: &TopicPartition) -> bool {
        self.0.binary_search(partition).is_ok()
    }
}

impl std::ops::Deref for Assignment {
    type Target = [(Uuid, i32)];

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl From<Vec<TopicPartition>> for Assignment {
    fn from(mut partitions: Vec<TopicPartition>) -> Self {
        partitions.sort_unstable();
        partitions.dedup();
        Assignment(partitions.into())
    }
}

impl FromIterator<TopicPartition> for Assignment {
    fn from_iter<I: IntoIterator<Item = TopicPartition>>(partitions: I) -> Self {
        Vec::from_iter(partitions).into()
    }
}

/// Partitions that a member owns, each with the member epoch at which it was assigned (KIP-1251).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Owned {
    pub(crate) partitions: Assignment,
    epochs: Arc<[i32]>,
}

impl Owned {
    pub(crate) fn epoch_of(&self, partition: &TopicPartition) -> Option<i32> {
        self.partitions.binary_search(partition).ok().map(|at| self.epochs[at])
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (TopicPartition, i32)> {
        self.partitions.iter().copied().zip(self.epochs.iter().copied())
    }
}

impl FromIterator<(TopicPartition, i32)> for Owned {
    fn from_iter<I: IntoIterator<Item = (TopicPartition, i32)>>(entries: I) -> Self {
        let mut entries = Vec::from_iter(entries);
        entries.sort_unstable();
        entries.dedup_by_key(|(partition, _)| *partition);
        Owned {
            partitions: Assignment(entries.iter().map(|(partition, _)| *partition).collect()),
            epochs: entries.iter().map(|(_, epoch)| *epoch).collect(),
        }
    }
}
