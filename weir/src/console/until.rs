//! Where `weir consume` stops reading each partition.

use std::collections::BTreeSet;

use weir_client::{Consumer, Record, TopicPartition};

/// The end of a range. A partition ends before its first record that reaches either bound, as in kcat.
#[derive(Debug, Clone, Default)]
pub(crate) struct Until {
    offset: Option<i64>,
    timestamp_ms: Option<i64>,
    ended: BTreeSet<TopicPartition>,
}

impl Until {
    pub(crate) fn new(offset: Option<i64>, timestamp_ms: Option<i64>) -> Self {
        Self { offset, timestamp_ms, ended: BTreeSet::new() }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.offset.or(self.timestamp_ms).is_some()
    }

    pub(super) fn has_ended_any(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Removes the records of the last poll that are beyond the end, and stops reading the partitions that have ended.
    pub(super) fn cut(
        &mut self,
        consumer: &mut Consumer,
        records: &mut Vec<Record>,
    ) -> weir_client::Result<()> {
        if !self.is_set() {
            return Ok(());
        }
        let (count, reaches) =
            (self.ended.len(), |bound: Option<i64>, value| bound.is_some_and(|bound| value >= bound));
        records.retain(|record| {
            if reaches(self.offset, record.offset()) || reaches(self.timestamp_ms, record.timestamp_ms()) {
                self.ended.insert(record.topic_partition().clone());
            }
            !self.ended.contains(record.topic_partition())
        });
        // The record at the end offset may not exist yet, or no longer.
        if let Some(end) = self.offset {
            self.ended.extend(
                consumer.positions().into_iter().filter(|(_, at)| at.offset >= end).map(|(id, _)| id),
            );
        }
        if self.ended.len() == count { Ok(()) } else { self.assign(consumer, consumer.assignment()) }
    }

    /// Assigns those of `partitions` that have not ended.
    pub(super) fn assign(
        &self,
        consumer: &mut Consumer,
        partitions: Vec<TopicPartition>,
    ) -> weir_client::Result<()> {
        consumer.assign(partitions.into_iter().filter(|id| !self.ended.contains(id)))
    }
}
