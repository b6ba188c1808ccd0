//! Records that a poll delivered and the application gave back. They are delivered again before all others, without a fetch.

use std::collections::{BTreeMap, VecDeque};

use super::decode::Position;
use super::record::Record;
use crate::TopicPartition;

#[derive(Debug, Default)]
pub(super) struct Returned {
    pub(super) records: VecDeque<Record>,
    /// For each partition, the number of returned records and the position after them, which may be past
    /// control records.
    pub(super) ends: BTreeMap<TopicPartition, (usize, Position)>,
}

impl Returned {
    pub(super) fn has(&self, id: &TopicPartition) -> bool {
        self.ends.contains_key(id)
    }

    pub(super) fn remove(&mut self, id: &TopicPartition) {
        if self.ends.remove(id).is_some() {
            self.records.retain(|record| record.topic_partition() != id);
        }
    }
}
