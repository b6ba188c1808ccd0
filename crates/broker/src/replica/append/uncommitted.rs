//! A batch that is in the leader's log, and whose producer waits for the in-sync replicas or for the disk.

use std::sync::Arc;

use weir_protocol::messages::ErrorCode;

use crate::replica::Partition;

/// A batch that awaits replication or a sync. A duplicate of an idempotent batch also waits, because the original may
/// still be waiting.
#[derive(Debug)]
pub(crate) struct Uncommitted {
    pub(crate) partition: Arc<Partition>,
    pub(super) last_offset: i64,
    /// A leader epoch in which this broker led the partition and had the batch in its log.
    pub(super) leader_epoch: i32,
    /// Whether the producer waits for the high watermark, and not only for the sync that `flush.messages` requires.
    pub(super) is_acks_all: bool,
    /// Whether a retry would store the batch again, because it has no producer id.
    pub(super) retry_duplicates: bool,
}

impl Uncommitted {
    /// Creates the pending result of a produced batch that this broker refused because it no longer leads the partition. Its
    /// outcome is always NOT_LEADER_OR_FOLLOWER.
    pub(crate) fn refused(partition: Arc<Partition>) -> Self {
        Self {
            partition,
            last_offset: i64::MAX,
            leader_epoch: -1,
            is_acks_all: true,
            retry_duplicates: false,
        }
    }

    /// Whether the batch would be stored twice if another broker took over before the response.
    pub(crate) fn risks_duplicate(&self) -> bool {
        self.retry_duplicates && self.partition.has_other_replicas()
    }

    /// The result to send to the producer, or `None` if it is not known yet and needs a further change of the partition.
    pub(crate) fn outcome(&self) -> Option<ErrorCode> {
        let partition = &self.partition;
        let Some(epoch) = partition.leading_epoch(-1).ok().filter(|_| !partition.is_out_of_service()) else {
            // A move to another log directory closes the partition within its leader epoch. What was committed by then stays so.
            // On a standalone server, that includes what the move itself syncs.
            let may_sync = !partition.is_replicated()
                && !partition.is_out_of_service()
                && !partition.has_failed_to_sync(self.last_offset);
            let is_kept = partition.leader_epoch() == self.leader_epoch;
            if is_kept && partition.high_watermark().get() > self.last_offset {
                return Some(ErrorCode::NONE);
            }
            return (!(is_kept && may_sync)).then_some(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        };
        if epoch != self.leader_epoch {
            // A reassignment raises the leader epoch without changing the leader. But this broker may instead have followed
            // another leader meanwhile and replaced the batch, so check that the log still has it in its epoch.
            let end = partition.end_offset_for_epoch(self.leader_epoch);
            if !end.is_some_and(|(found, end)| found == self.leader_epoch && end > self.last_offset) {
                return Some(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
        }
        if partition.has_failed_to_sync(self.last_offset) {
            return Some(ErrorCode::KAFKA_STORAGE_ERROR);
        } else if !self.is_acks_all {
            return (partition.log().acknowledgeable_end() > self.last_offset).then_some(ErrorCode::NONE);
        }
        let is_committed = partition.is_committed(self.last_offset, epoch);
        // Kafka waits for the ISR to recover. An early error frees the connection for other partitions, if its retry is harmless.
        if (is_committed || !self.retry_duplicates) && partition.is_below_min_isr() {
            return Some(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND);
        }
        is_committed.then_some(ErrorCode::NONE)
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use weir_protocol::records::{BatchBuilder, BatchHeader, Codec, HEADER_SIZE_BYTES};
    use weir_replication::leader::PartitionState;
    use weir_storage::disk::Disk;
    use weir_storage::{AppendOrigin, LogManager, LogManagerConfig, TopicPartition};

    use super::*;
    use crate::replica::Leadership;

    /// Broker 1's replica of a partition on brokers 1 and 2. It leads in epoch 1, and its producer waits for offset 0.
    fn waiting(root: &std::path::Path, min_insync_replicas: i32) -> (LogManager, Uncommitted) {
        let logs =
            LogManager::lock(&Disk::new(), &[root.to_path_buf()], &LogManagerConfig::default()).unwrap();
        let log = logs.get_or_create(&TopicPartition::new("t", 0), None, None, Arc::default(), 0).unwrap();
        let partition = Partition::test_replica(log);
        let batch = Uncommitted {
            partition,
            last_offset: 0,
            leader_epoch: 1,
            is_acks_all: true,
            retry_duplicates: false,
        };
        apply(&batch, true, 1, &[1, 2], min_insync_replicas);
        append(&batch.partition);
        assert_eq!(batch.outcome(), None);
        (logs, batch)
    }

    fn apply(batch: &Uncommitted, is_leader: bool, epoch: i32, isr: &[i32], min_insync_replicas: i32) {
        let state = PartitionState {
            leader_epoch: epoch,
            partition_epoch: epoch,
            replicas: &[1, 2],
            isr,
            is_recovering: false,
        };
        batch.partition.apply(1, Leadership { is_leader, epoch }, state, min_insync_replicas);
    }

    fn append(partition: &Partition) {
        let mut builder = BatchBuilder::new(Codec::None);
        builder.append(0, None, Some(b"x"), &[]).unwrap();
        let bytes = builder.build().unwrap();
        let header = BatchHeader::parse(bytes.first_chunk().unwrap()).unwrap();
        partition
            .append(&header, &[IoSlice::new(&bytes[HEADER_SIZE_BYTES..])], (AppendOrigin::Client, -1), 0)
            .unwrap();
    }

    #[test]
    fn a_leader_that_was_deposed_and_wrote_the_offset_again_does_not_acknowledge_the_old_batch() {
        let root = tempfile::tempdir().unwrap();
        let (_logs, batch) = waiting(root.path(), 1);
        apply(&batch, false, 2, &[1, 2], 1);
        batch.partition.with_follower_role(2, |log| log.truncate_to(0, 0).unwrap()).unwrap();
        apply(&batch, true, 3, &[1], 1);
        append(&batch.partition);
        assert_eq!(batch.partition.high_watermark().get(), 1);
        assert_eq!(batch.outcome(), Some(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    }

    #[test]
    fn a_new_epoch_of_the_same_leader_keeps_the_producer_waiting() {
        for (min, code) in [(1, ErrorCode::NONE), (2, ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND)] {
            let root = tempfile::tempdir().unwrap();
            let (_logs, batch) = waiting(root.path(), min);
            apply(&batch, true, 2, &[1, 2], min);
            assert_eq!(batch.outcome(), None);
            apply(&batch, true, 3, &[1], min);
            assert_eq!(batch.outcome(), Some(code));
        }
    }
}
