//! Server-side assignors: from subscriptions and the previous target assignment to the next one.
//!
//! Members with the same subscription form a class, so the work grows with partitions plus members, not with their product.

mod range;
#[cfg(test)]
mod tests;
mod uniform;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use weir_protocol::wire::Uuid;

use super::member::{Member, TopicNames};
use super::{Assignment, ConsumerGroup, TopicCatalog};

/// A server-side assignor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Assignor {
    /// Balances the number of partitions and moves as few as it can.
    Uniform,
    /// Gives each subscriber a contiguous range of each topic, so that co-partitioned topics stay together.
    Range,
}

impl Assignor {
    /// The name in `group.remote.assignor`.
    pub fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    /// Computes the next target assignment of each member, in the order of the group's members.
    pub(crate) fn assign(self, input: &Input<'_>) -> Vec<Assignment> {
        let shares = match self {
            Assignor::Uniform => uniform::assign(input),
            Assignor::Range => range::assign(input),
        };
        let named =
            |share: Share| share.into_iter().map(|(topic, index)| (input.topics[topic].id, index)).collect();
        shares.into_iter().map(named).collect()
    }
}

/// The partitions assigned to one member, each as its topic's position in [`Input::topics`] and its partition index.
type Share = Vec<(usize, i32)>;

#[derive(Debug)]
struct Topic {
    id: Uuid,
    partitions: i32,
    /// The indexes of the distinct subscriptions that include this topic, in ascending order.
    classes: Vec<usize>,
}

/// The members of a consumer group, grouped so that those with equal subscriptions are handled together.
pub(crate) struct Subscriptions<'a> {
    /// Each member with the index of its subscription among the group's distinct subscriptions.
    members: Vec<(&'a Member, usize)>,
    /// For each distinct subscription, the topics subscribed to by name and those that its regular expression matched.
    classes: Vec<[Option<&'a TopicNames>; 2]>,
}

impl<'a> Subscriptions<'a> {
    pub(crate) fn of(group: &'a ConsumerGroup) -> Self {
        let mut known: HashMap<(&TopicNames, Option<&Arc<str>>), usize> = HashMap::new();
        let mut classes = Vec::new();
        let classify = |member: &'a Member| {
            let (topics, regex) = (&member.metadata.topics, member.metadata.regex.as_ref());
            let class = known.entry((topics, regex)).or_insert_with(|| {
                classes
                    .push([Some(topics), regex.and_then(|regex| group.resolved(regex)).map(|it| &it.topics)]);
                classes.len() - 1
            });
            (member, *class)
        };
        let members = group.members().map(classify).collect();
        Subscriptions { members, classes }
    }

    /// The most memory that [`Subscriptions::resolve`] takes.
    pub(crate) fn resolve_bytes(&self) -> usize {
        let names: usize = self.classes.iter().flatten().flatten().map(|names| names.iter().len()).sum();
        names * 4 * size_of::<Topic>()
    }

    /// Resolves the subscribed topic names to ids and partition counts. Topics that do not exist are left out.
    pub(crate) fn resolve(self, catalog: &dyn TopicCatalog) -> Input<'a> {
        let mut topics: BTreeMap<Uuid, Topic> = BTreeMap::new();
        for (class, lists) in self.classes.iter().enumerate() {
            let names = lists.iter().flatten().flat_map(|names| names.iter());
            for (id, partitions) in names.filter_map(|name| catalog.by_name(name)) {
                let topic = topics.entry(id).or_insert_with(|| Topic { id, partitions, classes: Vec::new() });
                if topic.classes.last() != Some(&class) {
                    topic.classes.push(class);
                }
            }
        }
        Input {
            members: self.members,
            class_count: self.classes.len(),
            topics: topics.into_values().collect(),
        }
    }
}

/// The input of a server-side assignor: a group's members and their subscribed topics.
pub(crate) struct Input<'a> {
    /// Each member with the index of its subscription among the group's distinct subscriptions.
    members: Vec<(&'a Member, usize)>,
    class_count: usize,
    /// The subscribed topics, ordered by id.
    topics: Vec<Topic>,
}

impl Input<'_> {
    /// The most memory that an assignor takes, its result included.
    pub(crate) fn assign_bytes(&self) -> usize {
        let partitions: usize = self.topics.iter().map(|topic| topic.partitions.max(0) as usize).sum();
        64 * partitions + 64 * self.topics.len() + 256 * self.members.len() + 256 * self.class_count
    }

    /// An FNV-1a hash that changes when a subscribed topic is created, is deleted or gains partitions.
    /// Kafka's hash differs, so moving a group between Kafka and weir costs one group epoch.
    pub(crate) fn metadata_hash(&self) -> i64 {
        let bytes =
            self.topics.iter().flat_map(|topic| topic.id.0.into_iter().chain(topic.partitions.to_be_bytes()));
        bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        }) as i64
    }
}
