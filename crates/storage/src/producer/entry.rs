//! The state of one producer id on one partition.

use weir_protocol::records::increment_sequence;

use crate::producer::snapshot::SnapshotEntry;

/// The number of recent batches per producer that are kept to detect duplicates.
pub(crate) const BATCHES_TO_RETAIN: usize = 5;

/// One appended batch of a producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct BatchMetadata {
    /// The sequence number of the batch's last record.
    pub last_sequence: i32,
    /// The offset of the batch's last record.
    pub last_offset: i64,
    /// The batch's last offset minus its first offset.
    pub offset_delta: i32,
    /// The largest timestamp in the batch.
    pub timestamp: i64,
}

impl BatchMetadata {
    /// The sequence number of the batch's first record.
    pub(crate) fn first_sequence(&self) -> i32 {
        increment_sequence(self.last_sequence, -self.offset_delta)
    }

    /// The offset of the batch's first record.
    pub(crate) fn first_offset(&self) -> i64 {
        self.last_offset - i64::from(self.offset_delta)
    }
}

/// The state of one producer id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProducerEntry {
    /// The producer epoch, or -1 when only a marker without one was seen.
    pub(crate) producer_epoch: i16,
    /// The coordinator epoch of the producer's last marker, or -1 for none.
    pub(crate) coordinator_epoch: i32,
    /// The timestamp of the producer's last batch or marker.
    pub(crate) last_timestamp: i64,
    /// The first offset of the producer's open transaction, or -1 for none.
    pub(crate) current_txn_first_offset: i64,
    batches: [BatchMetadata; BATCHES_TO_RETAIN],
    batch_count: u8,
}

impl ProducerEntry {
    pub(super) fn empty() -> Self {
        Self {
            producer_epoch: -1,
            coordinator_epoch: -1,
            last_timestamp: -1,
            current_txn_first_offset: -1,
            batches: Default::default(),
            batch_count: 0,
        }
    }

    pub(super) fn from_snapshot(stored: &SnapshotEntry) -> Self {
        let mut entry = Self {
            producer_epoch: stored.producer_epoch,
            coordinator_epoch: stored.coordinator_epoch,
            last_timestamp: stored.timestamp,
            current_txn_first_offset: stored.current_txn_first_offset.max(-1),
            ..Self::empty()
        };
        if stored.last_offset >= 0 {
            entry.push(BatchMetadata {
                last_sequence: stored.last_sequence,
                last_offset: stored.last_offset,
                offset_delta: stored.offset_delta,
                timestamp: stored.timestamp,
            });
        }
        entry
    }

    pub(super) fn to_snapshot(&self, producer_id: i64) -> SnapshotEntry {
        let last = self.batches().last();
        SnapshotEntry {
            producer_id,
            producer_epoch: self.producer_epoch,
            last_sequence: self.last_sequence(),
            last_offset: last.map_or(-1, |batch| batch.last_offset),
            offset_delta: last.map_or(0, |batch| batch.offset_delta),
            timestamp: self.last_timestamp,
            coordinator_epoch: self.coordinator_epoch,
            current_txn_first_offset: self.current_txn_first_offset,
        }
    }

    pub(super) fn has_open_transaction(&self) -> bool {
        self.current_txn_first_offset >= 0
    }

    /// The producer's last batches, oldest first, at most [`BATCHES_TO_RETAIN`].
    pub(crate) fn batches(&self) -> &[BatchMetadata] {
        self.batches.get(..usize::from(self.batch_count)).unwrap_or_default()
    }

    /// Sequence of the last record, -1 for none.
    pub(crate) fn last_sequence(&self) -> i32 {
        self.batches().last().map_or(-1, |batch| batch.last_sequence)
    }

    pub(super) fn push(&mut self, batch: BatchMetadata) {
        if usize::from(self.batch_count) == BATCHES_TO_RETAIN {
            self.batches.rotate_left(1);
            self.batch_count -= 1;
        }
        self.batches[usize::from(self.batch_count)] = batch;
        self.batch_count += 1;
    }

    pub(super) fn set_epoch(&mut self, epoch: i16) {
        if self.producer_epoch != epoch {
            self.batch_count = 0;
            self.producer_epoch = epoch;
        }
    }
}
