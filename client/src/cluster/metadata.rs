//! An immutable view of the cluster, and how a Metadata response updates it.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_protocol::messages::{ErrorCode, MetadataResponse, MetadataResponseTopic};
use weir_protocol::wire::Uuid;

use super::{Address, address_of};
use crate::{Error, Result, TopicPartition};

#[derive(Debug, Clone, Default)]
pub(crate) struct Metadata {
    pub(crate) brokers: BTreeMap<i32, Address>,
    /// The topics that were asked for, including those that the broker reported an error for.
    pub(crate) topics: BTreeMap<Arc<str>, Arc<Topic>>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Topic {
    /// The topic's id, which is zero before Kafka 2.8.
    pub(crate) id: Uuid,
    pub(crate) error: ErrorCode,
    pub(crate) is_internal: bool,
    /// The leader of each partition, by partition index.
    pub(crate) partitions: Vec<Leadership>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leadership {
    /// The leader's id, or -1.
    pub(crate) leader: i32,
    /// The leader epoch, or -1 if it is unknown.
    pub(crate) epoch: i32,
}

impl Leadership {
    pub(crate) const NONE: Self = Self { leader: -1, epoch: -1 };
}

impl Metadata {
    /// The partition's leader and its address, or the error that explains why there is none.
    pub(crate) fn leader(&self, partition: &TopicPartition) -> Result<(Leadership, &Address)> {
        let topic = self.topics.get(&partition.topic);
        let index = usize::try_from(partition.partition).ok();
        let code = match topic.zip(index).and_then(|(topic, index)| topic.partitions.get(index)) {
            Some(leadership) => match self.brokers.get(&leadership.leader) {
                Some(address) => return Ok((*leadership, address)),
                None => ErrorCode::LEADER_NOT_AVAILABLE,
            },
            None => topic
                .map(|topic| topic.error)
                .filter(|code| !code.is_ok())
                .unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        };
        Err(Error::broker(format!("finding the leader of {partition}"), code, None).about(&partition.topic))
    }

    /// Takes the leader that a broker has named for a partition of the topic `topic_id`, unless a later one is known.
    pub(crate) fn follow(&mut self, id: &TopicPartition, topic_id: Uuid, named: Leadership) {
        if let Some(topic) = self.topics.get_mut(&id.topic).filter(|topic| topic.id == topic_id)
            && let Ok(index) = usize::try_from(id.partition)
            && topic.partitions.get(index).is_some_and(|known| known.epoch < named.epoch)
            && self.brokers.contains_key(&named.leader)
        {
            Arc::make_mut(topic).partitions[index] = named;
        }
    }

    /// A leader, other than `asked`, of a known topic that `response` lacks or lists with another id.
    pub(super) fn leader_of_replaced_topic(
        &self,
        response: &MetadataResponse,
        is_complete: bool,
        asked: &Address,
    ) -> Option<&Address> {
        let listed =
            BTreeMap::from_iter(response.topics.iter().filter_map(|it| Some((it.name.as_deref()?, it))));
        let is_replaced = |(name, known): &(&Arc<str>, &Arc<Topic>)| match listed.get(&***name) {
            Some(topic) if topic.error_code.is_ok() => topic.topic_id != known.id,
            Some(topic) => topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            None => is_complete,
        };
        let leaders = self.topics.iter().filter(is_replaced).flat_map(|(_, known)| &known.partitions);
        leaders.filter_map(|it| self.brokers.get(&it.leader)).find(|leader| *leader != asked)
    }

    /// Returns a copy of the cached cluster metadata with `response` applied, and whether the response is older than that
    /// metadata. If `is_complete`, topics that the response lacks are dropped.
    pub(super) fn updated(
        &self,
        response: MetadataResponse,
        version: i16,
        is_complete: bool,
    ) -> (Self, bool) {
        let listed =
            response.brokers.iter().map(|broker| (broker.node_id, address_of(&broker.host, broker.port)));
        let (mut brokers, mut is_outdated) = (BTreeMap::from_iter(listed), false);
        let mut topics = if is_complete { BTreeMap::new() } else { self.topics.clone() };
        for topic in &response.topics {
            let Some(name) = topic.name.as_deref() else { continue };
            let (name, old) = match self.topics.get_key_value(name) {
                Some((name, old)) => (name.clone(), Some(&**old)),
                None => (name.into(), None),
            };
            topics.insert(name, Arc::new(Topic::new(topic, version, old, &mut is_outdated)));
        }
        if is_outdated {
            // The leaders that were kept need their addresses.
            brokers.extend(self.brokers.clone());
        }
        (Self { brokers, topics }, is_outdated)
    }
}

impl Topic {
    fn new(topic: &MetadataResponseTopic, version: i16, old: Option<&Topic>, is_outdated: &mut bool) -> Self {
        // Leader epochs are compared with the cached ones only for the same topic id. Without an id, a lower epoch may
        // belong to a topic that was deleted and created again.
        let old = old.filter(|old| old.id == topic.topic_id && old.id != Uuid::default());
        let mut partitions = vec![Leadership::NONE; topic.partitions.len()];
        for partition in &topic.partitions {
            let Ok(index) = usize::try_from(partition.partition_index) else { continue };
            let Some(slot) = partitions.get_mut(index) else { continue };
            // Before Metadata version 9, leader epochs are ignored, because brokers report stale ones during a reassignment
            // (KAFKA-9212).
            let epoch = if version >= 9 { partition.leader_epoch } else { -1 };
            *slot = match old.and_then(|old| old.partitions.get(index)) {
                Some(known) if (0..known.epoch).contains(&epoch) => {
                    *is_outdated = true;
                    *known
                }
                _ => Leadership { leader: partition.leader_id, epoch },
            };
        }
        // A topic never loses partitions.
        if let Some(added) =
            old.filter(|_| topic.error_code.is_ok()).and_then(|old| old.partitions.get(partitions.len()..))
        {
            *is_outdated |= !added.is_empty();
            partitions.extend(added);
        }
        Self { id: topic.topic_id, error: topic.error_code, is_internal: topic.is_internal, partitions }
    }
}
