//! The state transitions of a transactional id, as pure functions from a command to the next state or an
//! error.

use std::sync::Arc;

use weir_protocol::messages::ErrorCode;

use super::TransactionState::{CompleteAbort, CompleteCommit, Ongoing, PrepareAbort, PrepareCommit};
use super::metadata::EPOCH_BUMP_VERSION;
use super::{Partitions, Producer, TransactionMetadata, TransactionReply};

/// A transactional id's next state to write to the log, and the response to send once that record is committed.
pub(super) type Transition = (TransactionMetadata, TransactionReply);
/// The outcome of a transaction request: a state change to write, or as `Err` a response that needs no record.
pub(super) type Decision = Result<Transition, TransactionReply>;

const FENCED: TransactionReply = TransactionReply::Refused(ErrorCode::PRODUCER_FENCED);
const BUSY: TransactionReply = TransactionReply::Refused(ErrorCode::CONCURRENT_TRANSACTIONS);
const INVALID_STATE: TransactionReply = TransactionReply::Refused(ErrorCode::INVALID_TXN_STATE);

/// The inputs of a state transition besides the request and the transactional id's current state.
#[derive(Clone, Copy)]
pub(super) struct Context {
    pub(super) wall_ms: i64,
    pub(super) transaction_version: i16,
    pub(super) unused_producer_id: Option<i64>,
}

impl Context {
    fn new_producer(&self) -> Result<Producer, TransactionReply> {
        self.unused_producer_id.map(|id| Producer { id, epoch: 0 }).ok_or(TransactionReply::NeedsProducerId)
    }
}

fn done(next: TransactionMetadata) -> Decision {
    let response = TransactionReply::Done(next.next_producer());
    Ok((next, response))
}

fn client_version(bumps_epoch: bool) -> i16 {
    if bumps_epoch { EPOCH_BUMP_VERSION } else { 0 }
}

/// Handles InitProducerId for an unknown transactional id.
pub(super) fn create(timeout_ms: i32, context: Context) -> Decision {
    done(TransactionMetadata::new(context.new_producer()?, timeout_ms, context.wall_ms))
}

impl TransactionMetadata {
    pub(super) fn init(&self, timeout_ms: i32, expected: Option<Producer>, context: Context) -> Decision {
        let is_retry = expected.is_some_and(|it| {
            (it.id == self.producer.id && it.epoch == self.last_epoch && it.epoch >= 0)
                || self.is_before_rotation(it)
        });
        if expected.is_some_and(|it| it != self.producer) && !is_retry {
            return Err(FENCED);
        }
        if self.state.is_prepared() {
            return Err(BUSY);
        }
        let last_epoch = expected.map_or(-1, |it| it.epoch);
        if self.state == Ongoing {
            // Abort the open transaction and respond with CONCURRENT_TRANSACTIONS. The client retries InitProducerId, and
            // then gets an epoch that no marker has.
            return Ok((Self { last_epoch, ..self.fenced(context) }, BUSY));
        }
        let (producer, previous_producer_id) = if is_retry && self.producer.epoch < i16::MAX {
            (self.producer, self.previous_producer_id)
        } else if self.is_exhausted() {
            // Only the producer that requested the epoch bump may retry its InitProducerId; any other is fenced.
            (context.new_producer()?, expected.map_or(-1, |it| it.id))
        } else {
            (Producer { epoch: self.producer.epoch + 1, ..self.producer }, self.previous_producer_id)
        };
        done(Self { previous_producer_id, last_epoch, ..Self::new(producer, timeout_ms, context.wall_ms) })
    }

    /// Whether `producer` is the previous producer id at its last epoch, which has just been replaced because it ran out of
    /// epochs.
    fn is_before_rotation(&self, producer: Producer) -> bool {
        producer.id == self.previous_producer_id && producer.epoch == i16::MAX - 1 && self.producer.epoch == 0
    }

    /// Checks that `producer` may write to or extend the transaction now.
    pub(super) fn check_writer(&self, producer: Producer) -> Result<(), ErrorCode> {
        if producer.id != self.producer.id {
            // When a producer id runs out of epochs, the client receives its next producer id before the transaction is
            // complete, and must retry if it uses that id too early.
            let is_early = self.state.is_prepared() && producer == self.next_producer();
            Err(if is_early {
                ErrorCode::CONCURRENT_TRANSACTIONS
            } else {
                ErrorCode::INVALID_PRODUCER_ID_MAPPING
            })
        } else if producer.epoch != self.producer.epoch || producer.epoch == i16::MAX {
            Err(ErrorCode::PRODUCER_FENCED)
        } else if self.state.is_prepared() {
            Err(ErrorCode::CONCURRENT_TRANSACTIONS)
        } else {
            Ok(())
        }
    }

    pub(super) fn add(
        &self,
        producer: Producer,
        more: Partitions,
        bumps_epoch: bool,
        context: Context,
    ) -> Decision {
        self.check_writer(producer).map_err(TransactionReply::Refused)?;
        let is_open = self.state == Ongoing;
        if is_open && more.iter().all(|(topic, index)| self.partitions.contains(topic, index)) {
            return Err(TransactionReply::Done(producer));
        }
        done(Self {
            state: Ongoing,
            partitions: Arc::new(self.partitions.union(more)),
            start_ms: if is_open { self.start_ms } else { context.wall_ms },
            update_ms: context.wall_ms,
            client_version: client_version(bumps_epoch),
            ..*self
        })
    }

    /// Handles EndTxn for a producer that keeps its epoch from one transaction to the next.
    pub(super) fn end(&self, producer: Producer, commit: bool, context: Context) -> Decision {
        match self.check_writer(producer) {
            Ok(()) | Err(ErrorCode::CONCURRENT_TRANSACTIONS) => {}
            Err(code) => return Err(TransactionReply::Refused(code)),
        }
        match (self.state, commit) {
            (Ongoing, _) => done(self.prepared(commit, false, context)),
            (CompleteCommit, true) | (CompleteAbort, false) => Err(TransactionReply::Done(self.producer)),
            (PrepareCommit, true) | (PrepareAbort, false) => Err(BUSY),
            _ => Err(INVALID_STATE),
        }
    }

    /// Handles EndTxn for a producer that gets a new epoch for each transaction (KIP-890).
    pub(super) fn end_with_bump(&self, producer: Producer, commit: bool, context: Context) -> Decision {
        let is_after_rotation = self.is_before_rotation(producer);
        if producer.id != self.producer.id && !is_after_rotation {
            return Err(TransactionReply::Refused(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
        }
        if is_after_rotation || producer.epoch.checked_add(1) == Some(self.producer.epoch) {
            return Err(match (self.state, commit) {
                (CompleteAbort, false) if self.producer.epoch == i16::MAX => FENCED,
                (CompleteCommit, true) | (CompleteAbort, false) => TransactionReply::Done(self.producer),
                (PrepareCommit, true) | (PrepareAbort, false) => BUSY,
                (CompleteCommit | CompleteAbort | PrepareCommit | PrepareAbort, _) => INVALID_STATE,
                _ => FENCED,
            });
        }
        self.check_writer(producer).map_err(TransactionReply::Refused)?;
        // Accept an abort although no transaction is open, because a client may abort without knowing whether its first
        // batch arrived.
        if commit && self.state != Ongoing {
            return Err(INVALID_STATE);
        }
        done(Self {
            producer: Producer { epoch: producer.epoch + 1, ..producer },
            last_epoch: producer.epoch,
            next_producer_id: if self.is_exhausted() { context.new_producer()?.id } else { -1 },
            start_ms: if self.state == Ongoing { self.start_ms } else { context.wall_ms },
            ..self.prepared(commit, true, context)
        })
    }

    fn prepared(&self, commit: bool, bumps_epoch: bool, context: Context) -> Self {
        Self {
            state: if commit { PrepareCommit } else { PrepareAbort },
            update_ms: context.wall_ms,
            client_version: client_version(bumps_epoch),
            ..self.clone()
        }
    }

    /// Aborts the open transaction under a higher epoch, so that its producer can write no more.
    pub(super) fn fenced(&self, context: Context) -> Self {
        let can_resume = context.transaction_version >= EPOCH_BUMP_VERSION;
        Self {
            producer: Producer { epoch: self.producer.epoch.saturating_add(1), ..self.producer },
            last_epoch: if can_resume { self.producer.epoch } else { -1 },
            ..self.prepared(false, can_resume, context)
        }
    }

    /// The state after every marker of the prepared transaction is committed.
    pub(super) fn completed(&self, wall_ms: i64) -> Self {
        let rotates = self.next_producer_id >= 0;
        Self {
            state: if self.state == PrepareCommit { CompleteCommit } else { CompleteAbort },
            producer: self.next_producer(),
            previous_producer_id: if rotates { self.producer.id } else { self.previous_producer_id },
            next_producer_id: -1,
            last_epoch: if rotates { -1 } else { self.last_epoch },
            partitions: Arc::default(),
            update_ms: wall_ms,
            ..*self
        }
    }
}
