//! The batches of one partition: their order, sequence numbers, retries, splits and expiry. No I/O, no clock.
//!
//! The rules that keep an idempotent producer's records in order and free of duplicates:
//! - A batch keeps its sequence number until it has a result or is known not to be in the log.
//! - Batches are pipelined only after the broker has acknowledged one in this epoch. A broker without state for the
//!   producer accepts any sequence number, so it could append the second batch after refusing the first.
//! - Retries are sent one at a time, so the broker's five remembered batches always include the oldest unresolved one.
//! - Only the first batch's error counts. The errors of later ones may follow from it.
//! - A batch that fails leaves a gap in the sequence. Batches sent before that are resolved in the old epoch; the rest
//!   start a new one (KIP-360).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use weir_protocol::records::increment_sequence;

use super::config::Settings;
use super::delivery::{Ack, Outcome, Tally};
use super::payload::Payload;
use crate::cluster::Backoff;
use crate::{Error, ErrorCode, Result};

/// For this long after a broker has acknowledged a batch, the producer assumes that the broker still has its producer state.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) id: i64,
    pub(super) epoch: i16,
}

/// Advances the producer to an epoch that no partition has used, or to `None` if its epochs are used up and it needs a new
/// producer id.
pub(super) fn bump_epoch(identity: &mut Option<Identity>) {
    *identity = identity.and_then(|old| Some(Identity { epoch: old.epoch.checked_add(1)?, ..old }));
}

/// What became of one attempt to send a batch.
#[derive(Debug, Clone)]
pub(super) enum Response {
    Written(Ack),
    /// The broker refused the batch, or no response for the batch was received.
    Failed(Error),
    /// The attempt to send the batch failed before any of it was written to a socket.
    NotSent(Error),
}

pub(super) struct Batch {
    pub(super) outcome: Arc<Outcome>,
    /// The batch's bytes, or `None` while the batch is in flight.
    pub(super) payload: Option<Payload>,
    /// The number of the batch's records that have no result yet. It is 0 if the batch failed while in flight.
    pub(super) records: u32,
    /// When the batch is sent even if it is not full.
    pub(super) due: Instant,
    expires: Instant,
    /// How many of the batch's records are sent per request: all of them, unless the batch was split. It is 0 until the
    /// first attempt.
    piece: u32,
    sequence: Option<i32>,
    failures: u32,
    is_retry: bool,
    /// Whether an attempt to send the batch with its current sequence number may have reached the partition's log, or may
    /// still reach it.
    may_be_written: bool,
    /// Whether the batch was split although it may be in the log whole. Its first piece then keeps the sequence number, which
    /// the broker accepts only if the whole batch is not there.
    is_probing: bool,
}

impl Batch {
    pub(super) fn new(outcome: Arc<Outcome>, payload: Payload, settings: &Settings, now: Instant) -> Self {
        Self {
            outcome,
            payload: Some(payload),
            records: 0,
            due: now + settings.config.linger,
            expires: now + settings.config.delivery_timeout,
            piece: 0,
            sequence: None,
            failures: 0,
            is_retry: false,
            may_be_written: false,
            is_probing: false,
        }
    }

    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.piece == 0
    }

    fn forget_attempts(&mut self) {
        (self.sequence, self.is_retry, self.may_be_written) = (None, false, false);
        self.is_probing = false;
    }
}

/// One attempt to send a batch to a broker. Whatever its outcome, it must be passed to [`Queue::resolve`].
pub(super) struct Attempt {
    pub(super) outcome: Arc<Outcome>,
    pub(super) payload: Payload,
    pub(super) records: u32,
    pub(super) producer: Option<(Identity, i32)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    None,
    /// A batch that already had a sequence number has failed and is certainly not in the log, so the sequence has a gap.
    Certain,
    /// The failed batch may be in the log, or may still be appended with the batches that were sent after it.
    Uncertain,
}

pub(super) struct Queue {
    pub(super) batches: VecDeque<Batch>,
    in_flight: usize,
    /// The broker to which the batches in flight were sent.
    broker: i32,
    identity: Option<Identity>,
    next_sequence: i32,
    confirmed_at: Option<Instant>,
    gap: Gap,
    /// Whether all batches get new sequence numbers once none is in flight, because the first one is known not to be in the
    /// log.
    must_renumber: bool,
    /// Whether a transactional producer took back a sequence number that the log may hold. If it aborted and kept its epoch,
    /// the broker could take the next transaction's first batch for a duplicate.
    has_rewound: bool,
    backoff: Backoff,
    pub(super) retry_at: Option<Instant>,
    last_error: Option<Box<Error>>,
}

impl Queue {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            batches: VecDeque::new(),
            in_flight: 0,
            broker: -1,
            identity: None,
            next_sequence: 0,
            confirmed_at: None,
            gap: Gap::None,
            must_renumber: false,
            has_rewound: false,
            backoff: settings.backoff.clone(),
            retry_at: None,
            last_error: None,
        }
    }

    /// The index of the queued batch that may be sent to `leader` next, or `None` if no batch may. The caller checks whether
    /// that batch is due.
    pub(super) fn candidate(&self, leader: i32, now: Instant) -> Option<usize> {
        self.batches.get(self.in_flight)?;
        if self.in_flight == 0 {
            return Some(0);
        }
        let is_confirmed = self.confirmed_at.is_some_and(|at| now < at + CONFIRMATION_LIFETIME);
        let is_first_attempt =
            |batch: &Batch| batch.payload.is_none() && !batch.is_retry && batch.piece == batch.records;
        (leader == self.broker
            && (self.identity.is_none() || is_confirmed && self.gap == Gap::None && !self.must_renumber)
            && self.batches.range(..self.in_flight).all(is_first_attempt)
            && !self.batches[self.in_flight].is_retry)
            .then_some(self.in_flight)
    }

    /// Takes the batch at `index` for a request, splitting it if its body exceeds `body_bytes`. Returns `None` if it needs a
    /// producer id and epoch that are not available yet.
    pub(super) fn dispatch(
        &mut self,
        index: usize,
        leader: i32,
        body_bytes: usize,
        identity: &mut Option<Identity>,
        settings: &Settings,
    ) -> Option<Attempt> {
        let batch = &mut self.batches[index];
        let needs_sequence = settings.is_idempotent && batch.sequence.is_none();
        if needs_sequence && (self.identity.is_none() || self.gap != Gap::None) {
            if self.identity == *identity {
                bump_epoch(identity);
            }
            self.identity = Some((*identity)?);
            (self.next_sequence, self.confirmed_at, self.gap) = (0, None, Gap::None);
        }
        let payload = batch.payload.take()?;
        if batch.is_open() {
            batch.piece = batch.records.div_ceil(payload.size_bytes().div_ceil(body_bytes.max(1)) as u32);
        }
        if needs_sequence {
            batch.sequence = Some(self.next_sequence);
            self.next_sequence = increment_sequence(self.next_sequence, batch.piece as i32);
        }
        (self.in_flight, self.broker, self.retry_at) = (self.in_flight + 1, leader, None);
        let producer = self.identity.zip(batch.sequence);
        Some(Attempt { outcome: batch.outcome.clone(), payload, records: batch.piece, producer })
    }

    /// Applies the response to an attempt. Returns true if the batch was split because it is too large.
    pub(super) fn resolve(
        &mut self,
        attempt: Attempt,
        response: Response,
        settings: &Settings,
        tally: &mut Tally,
        now: Instant,
    ) -> bool {
        let index = (self.batches.iter().position(|batch| Arc::ptr_eq(&batch.outcome, &attempt.outcome)))
            .expect("a batch stays in its queue while it is in flight");
        if matches!(response, Response::Written(_)) {
            tally.delivered_bytes += attempt.payload.sealed().0.size_bytes() as u64;
        }
        self.batches[index].payload = Some(attempt.payload);
        self.in_flight -= 1;
        let mut is_split = false;
        match response {
            // DUPLICATE_SEQUENCE_NUMBER has no offset, and may refer to the whole batch.
            Response::Written(Ack { base_offset: None, .. }) if self.batches[index].is_probing => {
                let error =
                    Error::broker("producing a split batch", ErrorCode::DUPLICATE_SEQUENCE_NUMBER, None);
                self.fail(index, error, tally);
            }
            Response::Written(ack) => {
                self.must_renumber |= self.batches[index].is_probing;
                (self.confirmed_at, self.last_error) = (Some(now), None);
                self.backoff.reset();
                self.settle(index, Ok(ack), tally);
            }
            Response::NotSent(error) => {
                let batch = &self.batches[index];
                if batch.records > 0 && (error.is_retriable() || index > 0 && batch.sequence.is_some()) {
                    self.retry(index, error, now);
                } else {
                    self.fail(index, error, tally);
                }
            }
            Response::Failed(error) => is_split = self.refused(index, error, settings, tally, now),
        }
        if self.must_renumber && self.in_flight == 0 {
            self.renumber(settings);
        }
        is_split
    }

    fn refused(
        &mut self,
        index: usize,
        error: Error,
        settings: &Settings,
        tally: &mut Tally,
        now: Instant,
    ) -> bool {
        let batch = &mut self.batches[index];
        let has_sequence = batch.sequence.is_some();
        let is_out_of_sequence = has_sequence
            && matches!(
                error.code(),
                Some(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER | ErrorCode::UNKNOWN_PRODUCER_ID)
            );
        let is_too_large =
            matches!(error.code(), Some(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE));
        batch.may_be_written |= !is_out_of_sequence && !is_too_large && may_follow_append(&error);
        let is_first = index == 0 && !self.must_renumber;
        if batch.records == 0 {
            self.fail(index, error, tally);
        } else if has_sequence && !is_first {
            self.retry(index, error, now);
        } else if is_too_large && batch.piece > 1 {
            tracing::debug!(%error, records = batch.piece, "splitting a batch");
            batch.piece = batch.piece.div_ceil(2);
            // A transactional producer keeps the sequence number anyway, and aborts if the broker refuses it.
            batch.is_probing = has_sequence && batch.may_be_written && !settings.is_transactional();
            self.must_renumber = has_sequence && !batch.is_probing;
            return true;
        } else if is_out_of_sequence {
            if settings.is_transactional()
                || batch.is_probing
                || self.gap == Gap::Uncertain && batch.may_be_written
            {
                self.fail(index, error, tally);
                return false;
            }
            if self.gap == Gap::None {
                tracing::warn!(%error, "the broker lost the producer's state or acknowledged records; starting a new epoch");
                self.retry(index, error, now);
            }
            self.must_renumber = true;
        } else if error.is_retriable() && batch.failures < settings.config.retries {
            batch.failures += 1;
            tally.retries += 1;
            self.retry(index, error, now);
        } else {
            self.fail(index, error, tally);
        }
        false
    }

    fn retry(&mut self, index: usize, error: Error, now: Instant) {
        self.batches[index].is_retry = true;
        if self.retry_at.is_none() {
            tracing::debug!(%error, "retrying a batch");
            self.postpone(error, now);
        }
    }

    /// Delays the partition's next attempt by the retry backoff, and remembers `error` so that a later timeout can report it
    /// as the cause.
    pub(super) fn postpone(&mut self, error: Error, now: Instant) {
        self.retry_at = Some(now + self.backoff.next_delay());
        self.last_error = Some(error.into());
    }

    fn renumber(&mut self, settings: &Settings) {
        self.must_renumber = false;
        match self.batches.front().and_then(|batch| batch.sequence) {
            // A transactional producer reuses the failed batch's sequence number, because only the coordinator can give it a
            // new epoch.
            Some(sequence) if settings.is_transactional() => {
                self.next_sequence = sequence;
                self.has_rewound |= self.batches.iter().any(|batch| batch.may_be_written);
            }
            _ => self.gap = self.gap.max(Gap::Certain),
        }
        self.batches.iter_mut().for_each(Batch::forget_attempts);
    }

    /// Fails the records of the batch's last attempt, or all of them if sending the others could duplicate them.
    fn fail(&mut self, index: usize, error: Error, tally: &mut Tally) {
        let batch = &mut self.batches[index];
        if batch.is_probing {
            batch.piece = batch.records;
        }
        if batch.records > 0 {
            tracing::warn!(%error, records = batch.piece, "records were not delivered");
        }
        self.gap = self.gap.max(gap_of(batch));
        self.settle(index, Err(error), tally);
    }

    fn settle(&mut self, index: usize, result: Result<Ack>, tally: &mut Tally) {
        let batch = &mut self.batches[index];
        if batch.records > 0 {
            batch.records -= batch.piece;
            batch.outcome.settle(batch.piece, batch.records == 0, result, tally);
        }
        if batch.records == 0 {
            self.batches.remove(index);
            return;
        }
        batch.piece = batch.piece.min(batch.records);
        batch.failures = 0;
        batch.forget_attempts();
        batch.payload.iter_mut().for_each(Payload::discard_sealed);
    }

    /// When the next batch reaches `delivery.timeout.ms`.
    pub(super) fn expires(&self) -> Option<Instant> {
        self.batches.iter().find(|batch| batch.records > 0).map(|batch| batch.expires)
    }

    pub(super) fn expire(&mut self, settings: &Settings, tally: &mut Tally, now: Instant) {
        let Some(batch) = self.batches.front().filter(|_| self.expires().is_some_and(|at| at <= now)) else {
            return;
        };
        let operation = format!("delivery to {}", batch.outcome.partition);
        let error =
            Error::timeout(operation, settings.config.delivery_timeout, self.last_error.as_deref().cloned());
        tracing::warn!(%error, "records were not delivered");
        self.fail_while(|batch| batch.expires <= now, &error, tally);
    }

    /// Fails the leading batches for which `applies` holds. Those in flight stay queued until their response shows whether
    /// they left a gap in the sequence numbers.
    pub(super) fn fail_while(&mut self, applies: impl Fn(&Batch) -> bool, error: &Error, tally: &mut Tally) {
        let mut index = 0;
        while let Some(batch) = self.batches.get_mut(index).filter(|batch| applies(batch)) {
            if batch.records > 0 {
                batch.outcome.settle(std::mem::take(&mut batch.records), true, Err(error.clone()), tally);
            }
            if batch.payload.is_none() {
                index += 1;
            } else {
                self.gap = self.gap.max(gap_of(batch));
                self.batches.remove(index);
            }
        }
    }

    pub(super) fn has_gap(&self) -> bool {
        self.gap != Gap::None || self.has_rewound
    }

    /// Restarts the partition at sequence 0 with the producer's next id and epoch. No batch may have a sequence number yet.
    pub(super) fn forget_identity(&mut self) {
        (self.identity, self.gap, self.has_rewound) = (None, Gap::None, false);
    }
}

fn gap_of(batch: &Batch) -> Gap {
    match batch.sequence {
        None => Gap::None,
        Some(_) if batch.may_be_written => Gap::Uncertain,
        Some(_) => Gap::Certain,
    }
}

/// Whether the batch may be in the log despite `error`. A leader that steps down while it waits for its replicas
/// responds NOT_LEADER_OR_FOLLOWER, for example.
fn may_follow_append(error: &Error) -> bool {
    error.is_retriable() || error.code().is_none_or(|code| code == ErrorCode::UNKNOWN_SERVER_ERROR)
}
