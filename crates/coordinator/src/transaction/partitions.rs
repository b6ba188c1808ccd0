//! The set of partitions in a transaction.

use std::sync::Arc;

use crate::charge;

type Topic = (Arc<str>, Vec<i32>);

/// The set of partitions in a transaction, ordered by topic name and partition index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Partitions {
    topics: Vec<Topic>,
}

impl Partitions {
    /// Creates a set that contains a single partition.
    pub fn one(topic: Arc<str>, index: i32) -> Self {
        Partitions { topics: vec![(topic, vec![index])] }
    }

    /// The set of these partitions, which may repeat and come in any order.
    pub fn of(topics: impl IntoIterator<Item = (Arc<str>, Vec<i32>)>) -> Self {
        let mut topics: Vec<Topic> = topics.into_iter().filter(|(_, indexes)| !indexes.is_empty()).collect();
        topics.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        topics.dedup_by(|later, first| {
            let is_same = later.0 == first.0;
            if is_same {
                first.1.append(&mut later.1);
            }
            is_same
        });
        for (_, indexes) in &mut topics {
            indexes.sort_unstable();
            indexes.dedup();
            indexes.shrink_to_fit();
        }
        topics.shrink_to_fit();
        Partitions { topics }
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Whether the partition is in the set.
    pub fn contains(&self, topic: &str, index: i32) -> bool {
        let found = self.topics.binary_search_by(|(name, _)| (**name).cmp(topic));
        found.is_ok_and(|at| self.topics[at].1.binary_search(&index).is_ok())
    }

    /// The transaction's topics, each with its partition indexes.
    pub fn by_topic(&self) -> &[(Arc<str>, Vec<i32>)] {
        &self.topics
    }

    /// Iterates over every partition in the transaction.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, i32)> {
        self.topics.iter().flat_map(|(topic, indexes)| indexes.iter().map(move |index| (topic, *index)))
    }

    pub(super) fn union(&self, more: Partitions) -> Partitions {
        if self.is_empty() { more } else { Partitions::of(self.topics.iter().cloned().chain(more.topics)) }
    }

    pub(super) fn charge_bytes(&self) -> usize {
        let topic = |(name, indexes): &Topic| charge::shared(name.len()) + charge::block(4 * indexes.len());
        charge::shared(size_of::<Self>())
            + charge::block(self.topics.len() * size_of::<Topic>())
            + self.topics.iter().map(topic).sum::<usize>()
    }
}
