//! The state of a transaction, and which errors end it or the producer. No I/O.

use std::collections::BTreeSet;

use super::accumulator::Accumulator;
use super::queue::Identity;
use super::topics::Key;
use crate::{Error, ErrorCode, Result};

#[derive(Debug, Clone, Default)]
pub(super) enum Phase {
    #[default]
    Ready,
    Open,
    /// A commit waits for the records to be delivered. The transaction can still be aborted.
    Flushing,
    /// The coordinator may have committed, so only repeating the commit can end the transaction.
    Committing,
    Failed(Error),
    Aborting,
}

#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) phase: Phase,
    /// The partitions with records that the coordinator has yet to add, and those that it has added.
    pub(super) wanted: BTreeSet<Key>,
    added: BTreeSet<Key>,
    /// Whether the coordinator may know of this transaction.
    pub(super) is_started: bool,
    /// Whether the coordinator has confirmed a partition or a group. Only then can the transaction have records or offsets.
    pub(super) is_confirmed: bool,
    /// The number of EndTxn requests that were sent.
    pub(super) ends_sent: u32,
    /// Whether the producer needs a new epoch, because sequence numbers were lost or a request of an earlier transaction may
    /// still arrive.
    pub(super) needs_new_epoch: bool,
    /// Whether the coordinator supports bumping the producer's epoch by naming the current one (KIP-360). That fences a newer
    /// producer with the same `transactional.id` only while it has an open transaction.
    pub(super) supports_bump: bool,
    /// Whether the producer uses version 2 of the transaction protocol (KIP-890), in which records and offsets join the
    /// transaction by themselves, and each EndTxn starts a new epoch.
    pub(super) uses_v2: bool,
}

impl Transaction {
    #[inline]
    pub(super) fn check_is_open(&self) -> Result<()> {
        match self.phase {
            Phase::Open => Ok(()),
            _ => Err(self.wrong_phase()),
        }
    }

    /// The error for a call that the current phase does not allow.
    #[cold]
    pub(super) fn wrong_phase(&self) -> Error {
        let reason = match &self.phase {
            Phase::Failed(cause) => return Error::AbortRequired(cause.clone().into()),
            Phase::Ready => "no transaction is open; call begin_transaction",
            Phase::Open => "a transaction is already open; commit or abort it",
            Phase::Flushing | Phase::Committing => "a commit has not finished; call commit_transaction again",
            Phase::Aborting => "an abort has not finished; call abort_transaction again",
        };
        Error::Usage(reason.to_owned())
    }

    /// Whether the transaction's records may still be sent.
    pub(super) fn is_live(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::Flushing)
    }

    pub(super) fn can_change_epoch(&self) -> bool {
        self.supports_bump && matches!(self.phase, Phase::Ready)
    }

    /// Notes that the transaction has records for a partition. Returns true if the partition is new to the transaction, so
    /// that the coordinator must be told.
    pub(super) fn want(&mut self, key: Key) -> bool {
        !self.includes(key) && self.wanted.insert(key)
    }

    pub(super) fn includes(&self, key: Key) -> bool {
        self.added.contains(&key)
    }

    pub(super) fn confirm(&mut self, keys: &[Key]) {
        self.is_confirmed = true;
        for key in keys {
            self.wanted.remove(key);
            self.added.insert(*key);
        }
    }

    pub(super) fn finish(&mut self) {
        *self = Self {
            needs_new_epoch: self.needs_new_epoch,
            supports_bump: self.supports_bump,
            uses_v2: self.uses_v2,
            ..Self::default()
        };
    }
}

impl Accumulator {
    /// The producer's transaction, or an error if the producer is not transactional, has closed or has failed.
    pub(super) fn transaction(&mut self) -> Result<&mut Transaction> {
        let missing = || Error::Usage("the producer is not transactional; set transactional.id".to_owned());
        match &self.end {
            Some(error) => Err(error.clone()),
            None => self.transaction.as_mut().ok_or_else(missing),
        }
    }

    /// Fails the transaction, if there is one, with all its records. Returns the error for the caller.
    pub(super) fn fail_transaction(&mut self, cause: Error) -> Error {
        let Some(transaction) = &mut self.transaction else { return cause };
        if is_fatal(&cause) {
            return self.fail_producer(cause);
        }
        if transaction.is_live() {
            transaction.phase = Phase::Failed(cause.clone());
            transaction.needs_new_epoch = true;
        }
        let error = Error::AbortRequired(cause.into());
        self.fail_all(&error);
        error
    }

    /// Fails the producer permanently, and returns the error to give to the application.
    pub(super) fn fail_producer(&mut self, mut cause: Error) -> Error {
        if let Error::Broker {
            code:
                ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::INVALID_TXN_STATE,
            message,
            ..
        } = &mut cause
        {
            let hint = "a newer producer has this transactional.id, or the transaction exceeded transaction.timeout.ms";
            message.get_or_insert_with(|| hint.to_owned());
        }
        let error = Error::ProducerFailed(cause.into());
        tracing::error!(%error);
        self.end(error.clone());
        self.fail_all(&error);
        error
    }

    pub(super) fn has_gap(&mut self) -> bool {
        self.topics.iter_mut().any(|topic| topic.partitions.iter().any(|partition| partition.queue.has_gap()))
    }

    /// Starts the sequences of all partitions again. No batch may have a sequence number.
    pub(super) fn change_epoch(&mut self, identity: Identity) {
        self.identity = Some(identity);
        self.transaction.iter_mut().for_each(|transaction| transaction.needs_new_epoch = false);
        for partition in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.queue.forget_identity();
        }
    }
}

/// Whether an error ends the producer, so that aborting the transaction cannot help. INVALID_PRODUCER_EPOCH from a
/// partition's leader does not (KIP-588): the coordinator's response to the abort decides.
fn is_fatal(error: &Error) -> bool {
    matches!(error, Error::Unsupported(_))
        || matches!(
            error.code(),
            Some(
                ErrorCode::PRODUCER_FENCED
                    // INVALID_PRODUCER_ID_MAPPING means that the producer id has expired. It is fatal, because a new epoch
                    // could fence the producer that replaced this one (KAFKA-18019).
                    | ErrorCode::INVALID_PRODUCER_ID_MAPPING
                    | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
                    | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
                    | ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT
                    | ErrorCode::UNSUPPORTED_VERSION
            )
        )
}
