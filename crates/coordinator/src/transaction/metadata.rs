//! The state of one transactional id, and its record in `__transaction_state`.

use std::sync::Arc;

use weir_protocol::messages::transaction_records::{
    PartitionsSchema, TransactionLogKey, TransactionLogValue,
};
use weir_protocol::wire::{DecodeError, EncodeError, Reader, put_i16, put_string};

use super::{Partitions, Producer};
use crate::command::CoordinatorRecord;
use crate::error::ReplayError;

/// From this `transaction.version` on, every transaction has its own epoch (KIP-890).
pub(super) const EPOCH_BUMP_VERSION: i16 = 2;

/// The states of a transaction, numbered as in Kafka's `__transaction_state` records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionState {
    /// The producer is initialized and has not begun a transaction.
    Empty = 0,
    /// A transaction is open.
    Ongoing = 1,
    /// The transaction is committed, and its markers are being written.
    PrepareCommit = 2,
    /// The transaction is aborted, and its markers are being written.
    PrepareAbort = 3,
    /// The last transaction was committed.
    CompleteCommit = 4,
    /// The last transaction was aborted.
    CompleteAbort = 5,
    /// The transactional id has expired. weir never keeps a transactional id in this state.
    Dead = 6,
    /// The producer is about to be fenced. weir never keeps a transactional id in this state.
    PrepareEpochFence = 7,
}

impl TransactionState {
    /// All transaction states, indexed by their numbers in `__transaction_state` records.
    pub const ALL: [Self; 8] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
        Self::Dead,
        Self::PrepareEpochFence,
    ];

    /// The transaction state's name in DescribeTransactions and ListTransactions responses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
            Self::Dead => "Dead",
            Self::PrepareEpochFence => "PrepareEpochFence",
        }
    }

    pub(super) fn is_prepared(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    pub(super) fn is_idle(self) -> bool {
        self != Self::Ongoing && !self.is_prepared()
    }
}

/// The state of one transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionMetadata {
    /// The current producer id and epoch.
    pub producer: Producer,
    /// The state of the current or last transaction.
    pub state: TransactionState,
    /// `transaction.timeout.ms`.
    pub timeout_ms: i32,
    /// When the last transaction began, in milliseconds since 1970; -1 for none.
    pub start_ms: i64,
    /// The partitions of the transaction that have no marker yet.
    pub partitions: Arc<Partitions>,
    pub(super) update_ms: i64,
    /// The producer id that this transactional id used before that id ran out of epochs, or -1.
    pub(super) previous_producer_id: i64,
    /// The producer id to use after the current transaction if the present one has run out of epochs, or -1.
    pub(super) next_producer_id: i64,
    /// The producer epoch that a retried InitProducerId may still send, or -1. It is not stored in the log.
    pub(super) last_epoch: i16,
    pub(super) client_version: i16,
}

impl TransactionMetadata {
    pub(super) fn new(producer: Producer, timeout_ms: i32, wall_ms: i64) -> Self {
        TransactionMetadata {
            producer,
            state: TransactionState::Empty,
            timeout_ms,
            start_ms: -1,
            partitions: Arc::default(),
            update_ms: wall_ms,
            previous_producer_id: -1,
            next_producer_id: -1,
            last_epoch: -1,
            client_version: 0,
        }
    }

    /// Whether the producer id has run out of epochs. The highest epoch is reserved for fencing, and never given to a
    /// client.
    pub(super) fn is_exhausted(&self) -> bool {
        self.producer.epoch >= i16::MAX - 1
    }

    /// The producer id and epoch that apply once the prepared transaction is complete.
    pub(super) fn next_producer(&self) -> Producer {
        if self.next_producer_id >= 0 {
            Producer { id: self.next_producer_id, epoch: 0 }
        } else {
            self.producer
        }
    }

    fn encode(&self, transaction_version: i16) -> Result<Vec<u8>, EncodeError> {
        let topics = self.partitions.by_topic().iter().map(|(topic, indexes)| PartitionsSchema {
            topic: topic.to_string(),
            partition_ids: indexes.clone(),
            ..PartitionsSchema::default()
        });
        let mut value = TransactionLogValue {
            producer_id: self.producer.id,
            producer_epoch: self.producer.epoch,
            transaction_timeout_ms: self.timeout_ms,
            transaction_status: self.state as i8,
            transaction_partitions: (self.state != TransactionState::Empty).then(|| topics.collect()),
            transaction_last_update_timestamp_ms: self.update_ms,
            transaction_start_timestamp_ms: self.start_ms,
            ..TransactionLogValue::default()
        };
        let version = transaction_version.clamp(0, 1);
        if version == 1 {
            value.previous_producer_id = self.previous_producer_id;
            value.next_producer_id = self.next_producer_id;
            value.client_transaction_version = self.client_version;
        }
        let mut bytes = Vec::with_capacity(128);
        put_i16(&mut bytes, version);
        value.encode(&mut bytes, version)?;
        Ok(bytes)
    }
}

/// Encodes the `__transaction_state` record of a transactional id, or its tombstone if `metadata` is `None`.
pub(super) fn encode(
    id: &str,
    metadata: Option<&TransactionMetadata>,
    transaction_version: i16,
) -> Result<CoordinatorRecord, EncodeError> {
    let mut key = Vec::with_capacity(4 + id.len());
    put_i16(&mut key, TransactionLogKey::KEY);
    put_string(&mut key, false, id)?;
    Ok(CoordinatorRecord { key, value: metadata.map(|it| it.encode(transaction_version)).transpose()? })
}

fn reader(bytes: &[u8]) -> Reader<'_> {
    // The decode budget is a multiple of the record's size, because the decoded elements of a list may be larger than their
    // encoded bytes.
    Reader::new(bytes, bytes.len().saturating_mul(32).saturating_add(1024))
}

/// The transactional id of a key; `None` for a record of an unknown type. Input is untrusted.
pub(super) fn decode_key(key: &[u8]) -> Result<Option<String>, ReplayError> {
    let malformed = |error: DecodeError| ReplayError::Malformed {
        what: TransactionLogKey::NAME,
        reason: error.to_string(),
    };
    let mut reader = reader(key);
    if reader.i16().map_err(malformed)? != TransactionLogKey::KEY {
        return Ok(None);
    }
    Ok(Some(TransactionLogKey::decode(&mut reader, 0).map_err(malformed)?.transactional_id))
}

/// Decodes a transactional id's state from the value of a `__transaction_state` record; `None` if the id has expired. Input
/// is untrusted.
pub(super) fn decode_value(value: &[u8]) -> Result<Option<TransactionMetadata>, ReplayError> {
    let what = TransactionLogValue::NAME;
    let malformed = |reason: String| ReplayError::Malformed { what, reason };
    let mut reader = reader(value);
    let version = reader.i16().map_err(|error| malformed(error.to_string()))?;
    let value = TransactionLogValue::decode(&mut reader, version).map_err(|it| malformed(it.to_string()))?;
    let state = match TransactionState::ALL.into_iter().find(|it| *it as i8 == value.transaction_status) {
        None => return Err(malformed(format!("unknown state {}", value.transaction_status))),
        Some(TransactionState::Dead) => return Ok(None),
        Some(TransactionState::PrepareEpochFence) => TransactionState::Ongoing,
        Some(state) => state,
    };
    let topics = value.transaction_partitions.filter(|_| !state.is_idle()).unwrap_or_default();
    Ok(Some(TransactionMetadata {
        producer: Producer { id: value.producer_id, epoch: value.producer_epoch },
        state,
        timeout_ms: value.transaction_timeout_ms,
        start_ms: value.transaction_start_timestamp_ms,
        partitions: Arc::new(Partitions::of(
            topics.into_iter().map(|it| (it.topic.into(), it.partition_ids)),
        )),
        update_ms: value.transaction_last_update_timestamp_ms,
        previous_producer_id: value.previous_producer_id,
        next_producer_id: value.next_producer_id,
        last_epoch: -1,
        client_version: value.client_transaction_version,
    }))
}
