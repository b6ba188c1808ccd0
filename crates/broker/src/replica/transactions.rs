//! Transactions in one partition: markers, and the guards that keep a verified batch from following its marker (KIP-890).
//!
//! A guard is taken before the coordinator is asked, and a marker revokes its producer's guards before it is appended. So
//! a batch either precedes the marker or is refused, however long it takes to arrive.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use weir_coordinator::transaction::{Marker, Producer};
use weir_protocol::records::{
    BatchBuilder, BatchError, BatchHeader, Codec, ControlRecordType, EndTxnMarker, HEADER_SIZE_BYTES,
};
use weir_storage::{AppendInfo, AppendOrigin, StorageError};

use super::Partition;
use crate::runtime::task::block_in_place;

/// How often the last stable offset is checked again while its update waits for the log's writer.
const CHECK_STABLE_OFFSET_EVERY: Duration = Duration::from_millis(10);

#[derive(Debug)]
struct Permit {
    producer: Producer,
    bumps_epoch: bool,
    /// Whether this permit represents a marker that is being appended. Such a permit allows no batch.
    is_marker: bool,
    /// The leader epoch in which the permit was issued. A follower's copy of a transaction marker revokes no verification
    /// guard, so a guard must end with the leadership.
    leader_epoch: i32,
    /// Whether the transaction verification still holds. The mutex stays locked while the verified batch is appended.
    is_valid: Mutex<bool>,
}

/// The transaction verification guards (KIP-890) of one partition.
#[derive(Debug, Default)]
pub(super) struct Guards(Mutex<Vec<Arc<Permit>>>);

/// Allows a transactional batch to be appended until its producer's next marker.
#[derive(Debug)]
pub(crate) struct VerificationGuard {
    partition: Arc<Partition>,
    permit: Arc<Permit>,
}

impl VerificationGuard {
    /// Creates a transaction verification guard for a producer. `bumps_epoch` means that the producer starts every
    /// transaction with a new epoch, at sequence 0.
    pub(crate) fn new(partition: &Arc<Partition>, producer: Producer, bumps_epoch: bool) -> Self {
        Self::register(partition, producer, bumps_epoch, false)
    }

    fn register(partition: &Arc<Partition>, producer: Producer, bumps_epoch: bool, is_marker: bool) -> Self {
        let leader_epoch = partition.leader_epoch();
        let permit =
            Arc::new(Permit { producer, bumps_epoch, is_marker, leader_epoch, is_valid: Mutex::new(true) });
        partition.guards.0.lock().push(Arc::clone(&permit));
        VerificationGuard { partition: Arc::clone(partition), permit }
    }

    /// Whether the producer has an open transaction of its epoch in the partition, so that its coordinator need not be
    /// asked again. Any marker that ends that transaction revokes this guard.
    pub(crate) async fn continues_transaction(&self) -> bool {
        let Producer { id: producer_id, epoch } = self.permit.producer;
        // Check for a transaction marker that is being appended: it may have revoked the producer's verification guards
        // before this guard existed.
        let is_ending =
            self.partition.guards.0.lock().iter().any(|it| it.is_marker && it.producer.id == producer_id);
        let known = || Ok::<_, StorageError>(self.partition.active_producer(producer_id));
        !is_ending
            && self
                .partition
                .disk
                .write(known)
                .await
                .ok()
                .flatten()
                .is_some_and(|it| it.current_txn_start_offset >= 0 && it.producer_epoch == epoch)
    }

    /// Whether each transaction has a new epoch (KIP-890), so that an unknown producer must begin with sequence 0.
    pub(crate) fn bumps_epoch(&self) -> bool {
        self.permit.bumps_epoch
    }

    /// Whether a transaction marker has arrived since this verification guard was taken.
    pub(crate) fn is_revoked(&self) -> bool {
        !*self.permit.is_valid.lock()
    }

    /// Runs `append` under the protection of the transaction `guard`. Without a guard, it runs `append` directly.
    pub(crate) fn protect(
        guard: Option<&Self>,
        header: &BatchHeader,
        append: impl FnOnce() -> Result<AppendInfo, StorageError>,
    ) -> Result<AppendInfo, StorageError> {
        let Some(Self { partition, permit }) = guard else { return append() };
        let (producer_id, epoch) = (header.producer_id, header.producer_epoch);
        if partition.leader_epoch() != permit.leader_epoch {
            return Err(StorageError::Closed { topic_partition: partition.name().clone() });
        }
        let is_valid = permit.is_valid.lock();
        if !*is_valid {
            let topic_partition = partition.name().clone();
            return Err(match partition.active_producer(producer_id).map(|it| it.producer_epoch) {
                Some(last_epoch) if last_epoch > epoch => {
                    StorageError::InvalidProducerEpoch { topic_partition, producer_id, epoch, last_epoch }
                }
                _ => StorageError::InvalidTxnState { topic_partition, producer_id },
            });
        }
        // The log accepts any sequence of an unknown producer, and would then refuse the retry of its first batch.
        if permit.bumps_epoch && header.base_sequence > 0 && partition.active_producer(producer_id).is_none()
        {
            let (topic_partition, sequence) = (partition.name().clone(), header.base_sequence);
            // Check the leadership before reporting a sequence error, because a log that has moved to another directory
            // knows no producer.
            if partition.check_leader(permit.leader_epoch).is_err() {
                return Err(StorageError::Closed { topic_partition });
            }
            return Err(StorageError::OutOfOrderSequence {
                topic_partition,
                producer_id,
                epoch,
                sequence,
                last_sequence: -1,
            });
        }
        append()
    }
}

impl Drop for VerificationGuard {
    fn drop(&mut self) {
        let mut permits = self.partition.guards.0.lock();
        permits.retain(|permit| !Arc::ptr_eq(permit, &self.permit));
        if permits.is_empty() {
            *permits = Vec::new();
        }
    }
}

impl Partition {
    /// Appends a batch that the broker has built itself, if it leads under `leader_epoch`.
    pub(crate) fn append_built(
        &self,
        batch: Result<Vec<u8>, BatchError>,
        guard: Option<&VerificationGuard>,
        leader_epoch: i32,
        now_ms: i64,
    ) -> Result<AppendInfo, StorageError> {
        let invalid = |reason| StorageError::InvalidBatch { topic_partition: self.name().clone(), reason };
        let bytes = batch.map_err(|error| invalid(error.to_string()))?;
        let (header, body) =
            bytes.split_first_chunk::<HEADER_SIZE_BYTES>().expect("a built batch has a header");
        let header = BatchHeader::parse(header).map_err(|error| invalid(error.to_string()))?;
        VerificationGuard::protect(guard, &header, || {
            self.append(&header, &[IoSlice::new(body)], (AppendOrigin::Coordinator, leader_epoch), now_ms)
        })
        .inspect(|_| self.traffic.appended(header.record_count as u32, bytes.len()))
    }

    /// If a busy log writer has delayed the update of the last stable offset, spawns a task that wakes the delayed fetches
    /// after that update. A `read_committed` fetch calls this before it reads.
    ///
    /// The number of these tasks is bounded, because each one waits for a thread that is blocked in a write.
    pub(super) fn wake_when_stable(self: &Arc<Self>) {
        if !self.log().is_last_stable_offset_late()
            || self.watchers.awaits_stable_offset.swap(true, Ordering::AcqRel)
        {
            return;
        }
        let partition = Arc::clone(self);
        tokio::spawn(async move {
            while partition.log().is_last_stable_offset_late() {
                tokio::time::sleep(CHECK_STABLE_OFFSET_EVERY).await;
            }
            partition.watchers.awaits_stable_offset.store(false, Ordering::Release);
            partition.watchers.wake();
        });
    }

    /// Ends a producer's transaction in this partition.
    pub(crate) fn append_marker(
        self: &Arc<Self>,
        Marker { producer, commit, bumps_epoch }: Marker,
        coordinator_epoch: i32,
        leader_epoch: i32,
        now_ms: i64,
    ) -> Result<AppendInfo, StorageError> {
        let append = || {
            if let Some(known) = self.active_producer(producer.id) {
                // A late duplicate of a transaction marker must not end the next transaction, which has the marker's epoch.
                let is_next = bumps_epoch && known.current_txn_start_offset >= 0 && producer.epoch < i16::MAX;
                if producer.epoch < known.producer_epoch
                    || (is_next && producer.epoch == known.producer_epoch)
                {
                    return Err(StorageError::InvalidProducerEpoch {
                        topic_partition: self.name().clone(),
                        producer_id: producer.id,
                        epoch: producer.epoch,
                        last_epoch: known.producer_epoch,
                    });
                }
            }
            let _in_progress = VerificationGuard::register(self, producer, bumps_epoch, true);
            // If the marker bumps the producer epoch, keep the verification guards of the new epoch: they belong to the next
            // transaction, whose first batch may be on its way already.
            let is_ended =
                |it: Producer| it.id == producer.id && !(bumps_epoch && it.epoch >= producer.epoch);
            let permits: Vec<_> =
                self.guards.0.lock().iter().filter(|it| is_ended(it.producer)).cloned().collect();
            for permit in permits {
                *permit.is_valid.try_lock().unwrap_or_else(|| block_in_place(|| permit.is_valid.lock())) =
                    false;
            }
            let kind = if commit { ControlRecordType::Commit } else { ControlRecordType::Abort };
            let mut batch =
                BatchBuilder::new(Codec::None).producer(producer.id, producer.epoch, -1).transactional();
            let built = batch.append_control(now_ms, kind, &EndTxnMarker { coordinator_epoch }.value());
            self.append_built(built.and_then(|batch| batch.build()), None, leader_epoch, now_ms)
        };
        if self.is_copying() { block_in_place(append) } else { append() }
    }
}
