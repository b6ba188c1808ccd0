//! The assignors of the classic protocol. They are pure functions.

mod sticky;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use super::shared::Partitions;
use super::subscription::Topics;
use super::topics::PartitionCounts;
use crate::TopicPartition;
use crate::config::Value;

/// How the leader of a classic group distributes partitions. Each works in one group with the Java client's and librdkafka's
/// assignor of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Assignor {
    /// Splits each topic into consecutive ranges. Topics with equal partition counts are split alike, which suits joins.
    Range,
    /// Assigns the partitions of all topics to the members in round-robin order.
    RoundRobin,
    /// Balances the partitions and moves few of them. If it is a consumer's only assignor, a rebalance revokes only the
    /// partitions that move (KIP-429); otherwise it revokes all.
    CooperativeSticky,
}

/// A member, as the leader sees it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Subscriber {
    pub(super) member_id: String,
    pub(super) instance_id: Option<String>,
    pub(super) topics: Topics,
    pub(super) owned: Partitions,
    /// The generation in which the member owned the `owned` partitions, or -1.
    pub(super) generation: i32,
}

/// A topic that exists and has subscribers.
struct Topic<'a> {
    name: &'a Arc<str>,
    count: usize,
    /// The topic's subscribers, as indexes into the member list, in the order of [`Subscriber::rank`].
    subscribers: Vec<usize>,
}

impl Assignor {
    const ALL: [Self; 3] = [Self::Range, Self::RoundRobin, Self::CooperativeSticky];

    /// The assignor's name in the group protocol, which is the same as in librdkafka.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Range => "range",
            Self::RoundRobin => "roundrobin",
            Self::CooperativeSticky => "cooperative-sticky",
        }
    }

    /// Runs the assignor, and returns the partitions assigned to each of `members`, in the same order.
    pub(super) fn assign(self, members: &[Subscriber], counts: &PartitionCounts) -> Vec<Partitions> {
        let mut order: Vec<_> = (0..members.len()).collect();
        order.sort_by_key(|member| members[*member].rank());
        let topic = |(name, count): (_, &usize)| {
            let subscribers =
                order.iter().copied().filter(|member| members[*member].topics.contains(name)).collect();
            Topic { name, count: *count, subscribers }
        };
        let topics: Vec<_> = counts.iter().map(topic).filter(|topic| !topic.subscribers.is_empty()).collect();
        match self {
            Self::Range => range(members, &topics),
            Self::RoundRobin => round_robin(members, &topics),
            Self::CooperativeSticky => sticky::assign(members, &topics),
        }
    }
}

fn range(members: &[Subscriber], topics: &[Topic<'_>]) -> Vec<Partitions> {
    let mut assignments = vec![Partitions::new(); members.len()];
    for topic in topics {
        let (each, extra) = (topic.count / topic.subscribers.len(), topic.count % topic.subscribers.len());
        let mut partitions = topic.partitions();
        for (place, member) in topic.subscribers.iter().enumerate() {
            assignments[*member].extend(partitions.by_ref().take(each + usize::from(place < extra)));
        }
    }
    assignments
}

fn round_robin(members: &[Subscriber], topics: &[Topic<'_>]) -> Vec<Partitions> {
    let mut assignments = vec![Partitions::new(); members.len()];
    let mut last = None;
    for topic in topics {
        let next = topic.subscribers.partition_point(|member| Some(members[*member].rank()) <= last);
        for (partition, member) in topic.partitions().zip(topic.subscribers.iter().cycle().skip(next)) {
            assignments[*member].insert(partition);
            last = Some(members[*member].rank());
        }
    }
    assignments
}

impl Subscriber {
    /// Static members come first, by instance id, so that they get the same partitions after a restart.
    fn rank(&self) -> (bool, &str) {
        (self.instance_id.is_none(), self.instance_id.as_deref().unwrap_or(&self.member_id))
    }
}

impl Topic<'_> {
    fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        (0..).take(self.count).map(|index| TopicPartition::new(self.name.clone(), index))
    }
}

impl Value for Assignor {
    fn parse(text: &str) -> Result<Self, String> {
        let class = text.strip_prefix("org.apache.kafka.clients.consumer.").unwrap_or(text);
        let is_named = |assignor: &Self| {
            text.eq_ignore_ascii_case(assignor.name()) || class == format!("{assignor:?}Assignor")
        };
        (Self::ALL.into_iter().find(is_named)).ok_or_else(|| {
            "a list of range, roundrobin and cooperative-sticky, or of their Java classes".to_owned()
        })
    }
}
