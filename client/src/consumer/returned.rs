//! Records that a poll delivered and the application gave back. They are delivered again before all others, without a fetch.

use std::collections::{BTreeMap, VecDeque};

use super::Record;
use super::assignment::Assignment;
use super::decode::{Position, Sink};
use crate::TopicPartition;

#[derive(Debug, Default)]
pub(super) struct Returned {
    records: VecDeque<Record>,
    /// For each partition, the number of returned records and the position after them, which may be past
    /// control records.
    ends: BTreeMap<TopicPartition, (usize, Position)>,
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

impl Assignment {
    /// Takes back `records` to deliver them again, and rewinds their partitions' positions. They must be the last records
    /// that poll number `poll` delivered from those partitions. Records of a partition that has had a seek or was revoked
    /// since then are dropped.
    pub(super) fn give_back(&mut self, records: Vec<Record>, poll: u64) {
        for record in records.into_iter().rev() {
            let id = record.topic_partition();
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            let is_from_poll = partition.before_poll.is_some_and(|(number, _)| number == poll);
            let Some(position) = partition.position.as_mut().filter(|_| is_from_poll) else { continue };
            self.returned.ends.entry(id.clone()).or_insert((0, *position)).0 += 1;
            *position = Position { offset: record.offset(), epoch: record.leader_epoch().unwrap_or(-1) };
            self.returned.records.push_front(record);
        }
        let is_paused =
            |id: &&TopicPartition| self.partitions.get(*id).is_some_and(|p| p.paused_since.is_some());
        for id in Vec::from_iter(self.returned.ends.keys().filter(is_paused).cloned()) {
            self.discard(&id);
        }
    }

    pub(super) fn deliver_returned(&mut self, sink: &mut Sink<'_>, poll: u64) {
        while !sink.is_full() {
            let Some(record) = self.returned.records.pop_front() else { return };
            let id = record.topic_partition();
            let (Some(partition), Some((count, end))) =
                (self.partitions.get_mut(id), self.returned.ends.get_mut(id))
            else {
                continue;
            };
            if partition.before_poll.is_none_or(|(number, _)| number != poll) {
                partition.before_poll = partition.position.map(|position| (poll, position));
            }
            *count -= 1;
            if *count == 0 {
                partition.position = Some(*end);
                self.returned.ends.remove(id);
                self.may_have_end = true;
            } else {
                let epoch = record.leader_epoch().unwrap_or(-1);
                partition.position = Some(Position { offset: record.offset().saturating_add(1), epoch });
            }
            let size_bytes = record.size_bytes();
            sink.spend(size_bytes);
            sink.push(record, size_bytes);
        }
    }
}
