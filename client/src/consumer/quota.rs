//! Limits a poll to the size of one fetch, as received. Java's consumer returns no more, and applications size their work by that.

use std::collections::BTreeMap;

use super::config::ConsumerConfig;
use crate::TopicPartition;

/// The bytes of received batches that one poll has read from each partition and from each broker.
#[derive(Debug)]
pub(super) struct FetchQuota {
    max_partition_bytes: usize,
    max_broker_bytes: usize,
    partitions: BTreeMap<TopicPartition, usize>,
    brokers: BTreeMap<i32, usize>,
}

impl FetchQuota {
    pub(super) fn new(config: &ConsumerConfig) -> Self {
        Self {
            max_partition_bytes: config.max_partition_fetch_bytes,
            max_broker_bytes: config.fetch_max_bytes,
            partitions: BTreeMap::new(),
            brokers: BTreeMap::new(),
        }
    }

    /// Whether the poll may read `bytes` more. As in a fetch (KIP-74), the first batches may have any size.
    pub(super) fn allows(&self, id: &TopicPartition, broker: i32, bytes: usize) -> bool {
        let fits = |read: Option<&usize>, max_bytes| read.is_none_or(|read| read + bytes <= max_bytes);
        fits(self.partitions.get(id), self.max_partition_bytes)
            && fits(self.brokers.get(&broker), self.max_broker_bytes)
    }

    pub(super) fn spend(&mut self, id: &TopicPartition, broker: i32, bytes: usize) {
        match self.partitions.get_mut(id) {
            Some(read) => *read += bytes,
            None => drop(self.partitions.insert(id.clone(), bytes)),
        }
        *self.brokers.entry(broker).or_default() += bytes;
    }
}
