//! Describes the assigned partitions to the policy that divides the consumer's memory among them.

use super::assignment::Assignment;
use super::memory::{Load, Paused, Shares};
use super::partition::Partition;
use super::shared::Shared;
use crate::TopicPartition;

impl Shared {
    pub(super) fn shares(&self, assignment: &Assignment) -> Shares {
        Shares::new(self.account.allowance(), self.config.max_partition_fetch_bytes, assignment.loads())
    }
}

impl Assignment {
    pub(super) fn loads(&self) -> impl ExactSizeIterator<Item = Load> + Clone {
        self.partitions.iter().map(|(id, partition)| self.load(id, partition))
    }

    pub(super) fn load(&self, id: &TopicPartition, partition: &Partition) -> Load {
        // The batches that are being read will soon be freed, unless the application is one that pauses its partitions.
        // After a seek, they delay the next fetch.
        let may_stay = (self.has_paused_data || partition.history.is_after_seek()) && self.is_decoding(id);
        Load {
            history: partition.history,
            held_bytes: partition.queued_bytes + if may_stay { partition.taken_bytes } else { 0 },
            has_backlog: !partition.is_caught_up(),
            is_fetched: partition.is_fetched(),
            is_paused: partition.paused_since.is_some(),
        }
    }

    pub(super) fn paused(&self) -> Paused {
        let (mut bytes, mut has_data, mut has_readable) = (0, false, false);
        if self.has_paused_data {
            for (id, partition) in &self.partitions {
                if partition.paused_since.is_some() {
                    bytes += partition.queued_bytes;
                    has_data |= self.has_data(id, partition);
                } else {
                    has_readable |= partition.queued_bytes > 0;
                }
            }
        }
        Paused { bytes, is_blocking: has_data && !has_readable && self.has_active_partition() }
    }
}
