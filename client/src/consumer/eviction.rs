//! Frees the batches that a consumer has received and not delivered. They are fetched again later.

use super::assignment::Assignment;
use super::decode::Decoder;
use super::memory::{Account, Load};
use super::partition::Partition;
use crate::TopicPartition;

impl Assignment {
    /// Discards the data of all partitions. Returns whether there was any.
    pub(super) fn evict_all(&mut self) -> bool {
        let with_data = self.partitions.iter().filter(|(id, partition)| self.has_data(id, partition));
        let ids = Vec::from_iter(with_data.map(|(id, _)| id.clone()));
        ids.iter().for_each(|id| self.discard(id));
        !ids.is_empty()
    }

    /// Discards the longest queue of prefetched batches, except for the batches being decoded. Returns whether there was
    /// such a queue.
    pub(super) fn evict_longest_queue(&mut self) -> bool {
        let version = self.next_version();
        let longest = self.partitions.iter_mut().max_by_key(|(_, partition)| partition.queued_bytes);
        let Some((id, partition)) = longest.filter(|(_, partition)| partition.queued_bytes > 0) else {
            return false;
        };
        let decoding = self.decoder.current().filter(|(current, _)| *current == id).map(|(_, end)| end);
        self.pool.count_discarded(partition.unread_bytes());
        partition.rewind(decoding.or(partition.position).map_or(-1, |position| position.offset), version);
        true
    }

    /// Halves the data of the partition that has the most, among those that `select` picks. Returns whether there was one.
    ///
    /// The partition keeps its next records. An application that reads a few records from each partition in turn would
    /// otherwise fetch a whole batch for each of those reads.
    pub(super) fn halve_largest(
        &mut self,
        account: &Account,
        select: impl Fn(&Partition, &Load) -> bool,
    ) -> bool {
        let decoded_bytes = |id| if self.is_decoding(id) { self.decoder.unread_bytes() } else { 0 };
        let largest = (self.partitions.iter())
            .filter(|(id, partition)| {
                self.has_data(id, partition) && select(partition, &self.load(id, partition))
            })
            .max_by_key(|(id, partition)| partition.queued_bytes + decoded_bytes(id));
        let Some(id) = largest.map(|(id, _)| id.clone()) else { return false };
        if self.is_decoding(&id) {
            self.put_back(&id);
        }
        if self.returned.has(&id) || self.halve(&id, account).is_none() {
            self.discard(&id);
        }
        self.decoder.release_unused();
        account.withdraw_decoding();
        true
    }

    fn halve(&mut self, id: &TopicPartition, account: &Account) -> Option<()> {
        let version = self.next_version();
        let partition = self.partitions.get_mut(id)?;
        let kept = match partition.queue.len() {
            0 | 1 => {
                let decoder = if self.decoder.current().is_none() {
                    &mut self.decoder
                } else {
                    &mut Decoder::default()
                };
                vec![decoder.excerpt(id, partition.queue.front()?, partition.position?, account)?]
            }
            len => partition.queue.iter().take(len / 2).cloned().collect(),
        };
        let (unread_bytes, end) = (partition.unread_bytes(), kept.last()?.end.offset);
        let has_lost_records = end < partition.fetch_offset;
        if has_lost_records {
            partition.rewind(end, version);
        }
        (partition.queue, partition.queued_bytes) = Default::default();
        kept.into_iter().for_each(|chunk| partition.push(chunk));
        if has_lost_records {
            self.pool.count_discarded(unread_bytes.saturating_sub(partition.unread_bytes()));
        }
        Some(())
    }
}
