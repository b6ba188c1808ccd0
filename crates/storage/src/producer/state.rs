//! What a log remembers of idempotent and transactional producers: last sequences, open and aborted transactions.
//!
//! Checks come first ([`ProducerState::check`] changes nothing), then the batch is written, then
//! [`ProducerState::apply`] updates the state. Recovery applies without checking: what is on disk has been accepted
//! before. Method and rules are those of KIP-98, KIP-360 and Kafka 4.x: a producer that is not known may begin with
//! any sequence.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_protocol::records::BatchHeader;

use crate::error::StorageError;
use crate::producer::control::{ControlMarker, MarkerType};
use crate::producer::entry::{BatchMetadata, ProducerEntry};
use crate::producer::quota::ProducerIdQuota;
use crate::producer::snapshot::SnapshotEntry;
use crate::producer::table::{RETRY_MS, Seen};
use crate::segment::transaction_index::AbortedTxn;
use crate::topic_partition::TopicPartition;

/// The most ended transactions above the high watermark that a log tells apart.
const MAX_UNREPLICATED: usize = 256;

/// The source of an append, which decides which producer checks apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendOrigin {
    /// The batch comes from a producer, so both its epoch and its sequence are checked.
    Client,
    /// The batch comes from a coordinator on this broker, so its epoch is checked but its sequence is not.
    Coordinator,
    /// The batch comes from the partition's leader, or from the log itself during recovery, so nothing is checked.
    Replication,
}

/// One producer in a DescribeProducers response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActiveProducer {
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
    /// The producer's last sequence number, or -1 for none.
    pub last_sequence: i32,
    /// The timestamp of the producer's last batch.
    pub last_timestamp: i64,
    /// The epoch of the producer's transaction coordinator, or -1 for none.
    pub coordinator_epoch: i32,
    /// The first offset of the producer's open transaction, or -1 for none.
    pub current_txn_start_offset: i64,
}

impl ActiveProducer {
    fn of(entry: SnapshotEntry) -> Self {
        ActiveProducer {
            producer_id: entry.producer_id,
            producer_epoch: entry.producer_epoch,
            last_sequence: entry.last_sequence,
            last_timestamp: entry.timestamp,
            coordinator_epoch: entry.coordinator_epoch,
            current_txn_start_offset: entry.current_txn_first_offset,
        }
    }
}

/// The result for a batch that passes the check against its producer's state: it is either new or a duplicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    Accept,
    Duplicate(BatchMetadata),
}

/// A transaction that a commit or abort marker has ended, with its range of offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CompletedTxn {
    pub(crate) producer_id: i64,
    pub(crate) first_offset: i64,
    pub(crate) last_offset: i64,
    pub(crate) aborted: bool,
}

/// The state of the idempotent and transactional producers that have written to one log.
#[derive(Debug)]
pub(crate) struct ProducerState {
    quota: Arc<ProducerIdQuota>,
    /// The number that identifies this log's producer entries in the table that all logs share.
    log: u64,
    /// A lower bound on when any producer of this log last wrote, so that most expiry checks need not scan the entries.
    earliest_seen_ms: i64,
    /// When log recovery last restored producer entries of this log.
    recovered_ms: i64,
    /// Maps the first offset of each open transaction to its producer id.
    ongoing: BTreeMap<i64, i64>,
    /// Maps the first offset to the last offset for each transaction that ended at or above the high watermark.
    unreplicated: BTreeMap<i64, i64>,
    /// The producer state reflects all batches below this offset.
    map_end_offset: i64,
}

impl ProducerState {
    pub(crate) fn new(quota: Arc<ProducerIdQuota>) -> Self {
        Self {
            log: quota.register_log(),
            quota,
            earliest_seen_ms: i64::MAX,
            recovered_ms: i64::MIN,
            ongoing: BTreeMap::new(),
            unreplicated: BTreeMap::new(),
            map_end_offset: 0,
        }
    }

    pub(crate) fn clear(&mut self, end_offset: i64) {
        self.quota.entries(self.log, |id, _| id).for_each(|id| self.quota.remove((self.log, id)));
        self.ongoing.clear();
        self.unreplicated.clear();
        self.map_end_offset = end_offset;
    }

    pub(crate) fn map_end_offset(&self) -> i64 {
        self.map_end_offset
    }

    pub(crate) fn set_map_end_offset(&mut self, offset: i64) {
        self.map_end_offset = offset;
    }

    pub(crate) fn len(&self) -> usize {
        self.quota.entries(self.log, |_, _| ()).count()
    }

    fn get(&self, producer_id: i64) -> Option<ProducerEntry> {
        self.quota.get((self.log, producer_id))
    }

    /// Whether `header` belongs to the last data batch of a known producer. If the producer has no data batch in its current
    /// epoch, a transaction marker of that epoch counts instead.
    pub(crate) fn is_last_batch(&self, header: &BatchHeader) -> bool {
        self.get(header.producer_id).is_some_and(|entry| match entry.batches().last() {
            Some(last) => last.last_offset == header.last_offset(),
            None => header.is_control() && header.producer_epoch == entry.producer_epoch,
        })
    }

    fn update<T>(
        &mut self,
        producer_id: i64,
        seen: Seen,
        now_ms: i64,
        change: impl FnOnce(&mut ProducerEntry) -> T,
    ) -> T {
        let (Seen::Appended(seen_ms) | Seen::Recovered(seen_ms)) = seen;
        self.earliest_seen_ms = self.earliest_seen_ms.min(seen_ms);
        if let Seen::Recovered(_) = seen {
            self.recovered_ms = now_ms;
        }
        self.quota.update((self.log, producer_id), seen, now_ms, change)
    }

    /// Checks whether the batch may be appended. Duplicates are recognised among the last five batches of the
    /// producer.
    pub(crate) fn check(
        &self,
        name: &TopicPartition,
        header: &BatchHeader,
        marker: Option<&ControlMarker>,
        origin: AppendOrigin,
    ) -> Result<Check, StorageError> {
        if !header.has_producer_id() || origin == AppendOrigin::Replication {
            return Ok(Check::Accept);
        }
        let producer_id = header.producer_id;
        let entry = self.get(producer_id);
        if let (AppendOrigin::Client, Some(entry)) = (origin, &entry)
            && header.producer_epoch == entry.producer_epoch
        {
            let (first, last) = (header.base_sequence, header.last_sequence());
            let same =
                |batch: &&BatchMetadata| batch.first_sequence() == first && batch.last_sequence == last;
            if let Some(batch) = entry.batches().iter().find(same) {
                return Ok(Check::Duplicate(*batch));
            }
        }
        let Some(entry) = entry else {
            self.quota
                .admit(header, origin == AppendOrigin::Client)
                .map_err(|limit| StorageError::TooManyProducerIds { topic_partition: name.clone(), limit })?;
            return Ok(Check::Accept);
        };
        if header.producer_epoch < entry.producer_epoch {
            return Err(StorageError::InvalidProducerEpoch {
                topic_partition: name.clone(),
                producer_id,
                epoch: header.producer_epoch,
                last_epoch: entry.producer_epoch,
            });
        }
        if let Some(marker) = marker {
            if marker.coordinator_epoch < entry.coordinator_epoch {
                return Err(StorageError::TransactionCoordinatorFenced {
                    topic_partition: name.clone(),
                    producer_id,
                    epoch: marker.coordinator_epoch,
                    last_epoch: entry.coordinator_epoch,
                });
            }
            return Ok(Check::Accept);
        }
        if origin == AppendOrigin::Client {
            self.check_sequence(name, header, &entry)?;
        }
        if entry.has_open_transaction() && !header.is_transactional() && !header.is_control() {
            return Err(StorageError::InvalidTxnState { topic_partition: name.clone(), producer_id });
        }
        Ok(Check::Accept)
    }

    fn check_sequence(
        &self,
        name: &TopicPartition,
        header: &BatchHeader,
        entry: &ProducerEntry,
    ) -> Result<(), StorageError> {
        let first = header.base_sequence;
        let last = entry.last_sequence();
        let fits = if header.producer_epoch != entry.producer_epoch {
            // A new epoch must start at sequence 0, unless the producer had no epoch.
            first == 0 || entry.producer_epoch == -1
        } else {
            // Accept any sequence from a producer without an epoch: retention has deleted all its batches, so nothing is
            // known about it.
            entry.producer_epoch == -1
                || i64::from(first) == i64::from(last) + 1
                || (first == 0 && last == i32::MAX)
        };
        if fits {
            return Ok(());
        }
        Err(StorageError::OutOfOrderSequence {
            topic_partition: name.clone(),
            producer_id: header.producer_id,
            epoch: header.producer_epoch,
            sequence: first,
            last_sequence: last,
        })
    }

    /// Updates the state for a batch that is in the log: `header` with its final offsets, `marker` if it is a control
    /// batch with a transaction marker; `seen_ms` is when it was appended. Returns the transaction that it ended, if
    /// any; the caller then calls [`Self::complete`].
    pub(crate) fn apply(
        &mut self,
        header: &BatchHeader,
        marker: Option<&ControlMarker>,
        seen_ms: i64,
    ) -> Option<CompletedTxn> {
        self.apply_seen(header, marker, Seen::Appended(seen_ms), seen_ms)
    }

    /// Updates the producer state like [`Self::apply`], for a batch that is read during log recovery.
    pub(crate) fn replay(
        &mut self,
        header: &BatchHeader,
        marker: Option<&ControlMarker>,
        now_ms: i64,
    ) -> Option<CompletedTxn> {
        self.apply_seen(header, marker, Seen::Recovered(header.max_timestamp.min(now_ms)), now_ms)
    }

    fn apply_seen(
        &mut self,
        header: &BatchHeader,
        marker: Option<&ControlMarker>,
        seen: Seen,
        now_ms: i64,
    ) -> Option<CompletedTxn> {
        self.map_end_offset = header.next_offset();
        if !header.has_producer_id() || (marker.is_none() && header.is_control()) {
            return None;
        }
        let producer_id = header.producer_id;
        if let Some(marker) = marker {
            let first_offset = self.update(producer_id, seen, now_ms, |entry| {
                entry.set_epoch(header.producer_epoch);
                entry.coordinator_epoch = marker.coordinator_epoch;
                entry.last_timestamp = marker.timestamp;
                std::mem::replace(&mut entry.current_txn_first_offset, -1)
            });
            return (first_offset >= 0).then_some(CompletedTxn {
                producer_id,
                first_offset,
                last_offset: header.base_offset,
                aborted: marker.kind == MarkerType::Abort,
            });
        }
        let begins_transaction = self.update(producer_id, seen, now_ms, |entry| {
            entry.set_epoch(header.producer_epoch);
            entry.push(BatchMetadata {
                last_sequence: header.last_sequence(),
                last_offset: header.last_offset(),
                offset_delta: header.last_offset_delta,
                timestamp: header.max_timestamp,
            });
            entry.last_timestamp = header.max_timestamp;
            let begins = header.is_transactional() && !entry.has_open_transaction();
            if begins {
                entry.current_txn_first_offset = header.base_offset;
            }
            begins
        });
        if begins_transaction {
            self.ongoing.insert(header.base_offset, producer_id);
        }
        None
    }

    /// The last stable offset once `txn` has ended: the first offset of another open transaction, or else the offset
    /// after `txn`.
    fn last_stable_offset(&self, txn: &CompletedTxn) -> i64 {
        self.ongoing
            .iter()
            .find(|(_, producer_id)| **producer_id != txn.producer_id)
            .map_or(txn.last_offset + 1, |(first_offset, _)| *first_offset)
    }

    /// Ends a transaction; returns what the transaction index has to remember when it was aborted.
    pub(crate) fn complete(&mut self, txn: &CompletedTxn) -> Option<AbortedTxn> {
        let aborted = self.index_entry(txn);
        self.ongoing.remove(&txn.first_offset);
        // Merging two transactions only delays the last stable offset until the later one is replicated.
        let merged =
            if self.unreplicated.len() >= MAX_UNREPLICATED { self.unreplicated.pop_last() } else { None };
        let first_offset = merged.map_or(txn.first_offset, |(first, _)| first.min(txn.first_offset));
        self.unreplicated.insert(first_offset, txn.last_offset);
        aborted
    }

    /// The aborted transaction that [`Self::complete`] will return for this transaction marker, which is not applied yet.
    pub(crate) fn aborted_by(&self, header: &BatchHeader, marker: &ControlMarker) -> Option<AbortedTxn> {
        let (producer_id, last_offset) = (header.producer_id, header.base_offset);
        let first_offset =
            self.get(producer_id).filter(|it| it.has_open_transaction())?.current_txn_first_offset;
        self.index_entry(&CompletedTxn {
            producer_id,
            first_offset,
            last_offset,
            aborted: marker.kind == MarkerType::Abort,
        })
    }

    fn index_entry(&self, txn: &CompletedTxn) -> Option<AbortedTxn> {
        txn.aborted.then(|| AbortedTxn {
            producer_id: txn.producer_id,
            first_offset: txn.first_offset,
            last_offset: txn.last_offset,
            last_stable_offset: self.last_stable_offset(txn),
        })
    }

    /// Forgets the ended transactions below the high watermark, which no longer hold back the last stable offset.
    pub(crate) fn on_high_watermark(&mut self, high_watermark: i64) {
        if !self.unreplicated.is_empty() {
            self.unreplicated.retain(|_, last_offset| *last_offset >= high_watermark);
        }
    }

    /// The first offset of a transaction that is open, or ended above the high watermark.
    pub(crate) fn first_unstable_offset(&self) -> Option<i64> {
        let ongoing = self.ongoing.keys().next();
        let unreplicated = self.unreplicated.keys().next();
        ongoing.into_iter().chain(unreplicated).min().copied()
    }

    /// Forgets producers without an open transaction that have been idle for `expiration_ms`. Recovered entries stay
    /// long enough for a retry, because their timestamps are the client's.
    pub(crate) fn remove_expired(&mut self, now_ms: i64, expiration_ms: i64) -> usize {
        let has_passed = |since_ms: i64, duration_ms: i64| now_ms.saturating_sub(since_ms) >= duration_ms;
        if !has_passed(self.earliest_seen_ms, expiration_ms) {
            return 0;
        }
        let keeps_recovered = !has_passed(self.recovered_ms, RETRY_MS.min(expiration_ms));
        let entries = self.quota.entries(self.log, |id, slot| {
            (id, slot.seen_ms, slot.entry.has_open_transaction() || (keeps_recovered && slot.is_recovered()))
        });
        let mut removed = 0;
        self.earliest_seen_ms = i64::MAX;
        for (id, seen_ms, is_kept) in entries {
            if !is_kept && has_passed(seen_ms, expiration_ms) {
                self.quota.remove((self.log, id));
                removed += 1;
            } else {
                self.earliest_seen_ms = self.earliest_seen_ms.min(seen_ms);
            }
        }
        removed
    }

    /// Up to `most` entries for DescribeProducers, ordered by producer id.
    pub(crate) fn active_producers(&self, most: usize) -> Vec<ActiveProducer> {
        let mut active = Vec::with_capacity(self.len().min(most));
        active.extend(self.snapshot_entries().take(most).map(ActiveProducer::of));
        active
    }

    pub(crate) fn active_producer(&self, producer_id: i64) -> Option<ActiveProducer> {
        self.get(producer_id).map(|entry| ActiveProducer::of(entry.to_snapshot(producer_id)))
    }

    /// The log's producer entries as a snapshot stores them, in order of producer id.
    pub(crate) fn snapshot_entries(&self) -> impl Iterator<Item = SnapshotEntry> {
        self.quota.entries(self.log, |id, slot| slot.entry.to_snapshot(id))
    }

    /// Restores a producer from a snapshot's entry. If the quota is full, the oldest producer entry of all logs is dropped.
    pub(crate) fn restore(&mut self, stored: &SnapshotEntry, now_ms: i64) {
        let seen = Seen::Recovered(stored.timestamp.min(now_ms));
        self.update(stored.producer_id, seen, now_ms, |entry| *entry = ProducerEntry::from_snapshot(stored));
        if stored.current_txn_first_offset >= 0 {
            self.ongoing.insert(stored.current_txn_first_offset, stored.producer_id);
        }
    }

    /// The estimated heap memory of this log's producer state, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.len() * ProducerIdQuota::ENTRY_BYTES as usize + self.unreplicated.len() * 32
    }
}

impl Drop for ProducerState {
    fn drop(&mut self) {
        self.clear(0);
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
