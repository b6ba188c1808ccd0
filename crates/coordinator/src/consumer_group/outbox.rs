//! The records of one group that are not in the log yet, and the responses that wait for them.
//!
//! A consumer group changes at once, and its records follow in order, one bounded batch at a time. A batch that fails is
//! written again, so the log always holds a prefix of the group's history. No response leaves before that prefix covers it.

use std::collections::VecDeque;

use crate::charge;
use crate::command::{CoordinatorRecord, Reply, Token};

/// The size limit in bytes for a batch of a group's records, unless the batch has only one record.
const BATCH_BYTES: usize = 128 * 1024;
/// The bytes that a record takes in a batch besides its key and value.
const FRAMING_BYTES: usize = 16;

/// The bytes charged for a record of `size_bytes` while it waits in the outbox.
pub(crate) const fn record_charge_bytes(size_bytes: usize) -> usize {
    2 * size_of::<CoordinatorRecord>() + charge::block(size_bytes) + charge::block(0)
}

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    records: VecDeque<CoordinatorRecord>,
    bytes: usize,
    /// The number of records at the front of the queue whose append is in flight.
    in_flight: usize,
    written: u64,
    /// The responses that are held back until the group's records are in the log. Each may be sent once `written` reaches
    /// the number stored with it.
    waiting: VecDeque<(u64, Token, Reply)>,
    /// When to retry the last failed append.
    retry_ms: Option<i64>,
}

impl Outbox {
    pub(crate) fn extend(&mut self, records: Vec<CoordinatorRecord>) {
        self.bytes += records.iter().map(|record| record_charge_bytes(record.size_bytes())).sum::<usize>();
        self.records.extend(records);
    }

    pub(crate) fn charge_bytes(&self) -> usize {
        charge::block(size_of::<Outbox>())
            + self.bytes
            + size_of::<(u64, Token, Reply)>() * self.waiting.capacity()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether the last append failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.retry_ms.is_some()
    }

    /// Whether some of the group's queued records still have to be submitted to the log or retried. If so, a separate append
    /// for the group could reach the log before them.
    pub(crate) fn has_backlog(&self) -> bool {
        self.is_failing() || self.in_flight < self.records.len()
    }

    /// When [`Outbox::next_batch`] will repeat a failed append.
    pub(crate) fn retry_ms(&self) -> Option<i64> {
        self.retry_ms.filter(|_| self.in_flight == 0)
    }

    /// Holds a response back until all records that the group has queued so far are written to the log.
    pub(crate) fn hold(&mut self, token: Token, response: Reply) {
        self.waiting.push_back((self.written + self.records.len() as u64, token, response));
    }

    /// The group's next batch of queued records to append, if any. A retry begins with a single record, in case the failed
    /// batch was too large.
    pub(crate) fn next_batch(&mut self, now_ms: i64, max_bytes: usize) -> Option<Vec<CoordinatorRecord>> {
        if self.in_flight > 0 || self.is_empty() || self.retry_ms.is_some_and(|retry_ms| now_ms < retry_ms) {
            return None;
        }
        let limit_bytes = if self.is_failing() { 0 } else { max_bytes.min(BATCH_BYTES) };
        let mut size_bytes = 0;
        let fitting = self.records.iter().take_while(|record| {
            size_bytes += record.size_bytes() + FRAMING_BYTES;
            size_bytes <= limit_bytes
        });
        self.in_flight = fitting.count().max(1);
        Some(self.records.iter().take(self.in_flight).cloned().collect())
    }

    /// Marks the batch in flight as written, and returns the responses that waited for it.
    pub(crate) fn written(&mut self) -> impl Iterator<Item = (Token, Reply)> {
        let count = std::mem::take(&mut self.in_flight);
        self.bytes -=
            self.records.drain(..count).map(|it| record_charge_bytes(it.size_bytes())).sum::<usize>();
        self.written += count as u64;
        self.retry_ms = None;
        let ready = self.waiting.partition_point(|(needed, ..)| *needed <= self.written);
        self.waiting.drain(..ready).map(|(_, token, response)| (token, response))
    }

    /// Removes and returns the held responses. The records stay queued.
    pub(crate) fn take_waiting(&mut self) -> impl Iterator<Item = (Token, Reply)> + use<> {
        std::mem::take(&mut self.waiting).into_iter().map(|(_, token, response)| (token, response))
    }

    /// Marks the batch in flight as failed, to be retried at `retry_ms`, and returns all held responses.
    pub(crate) fn failed(&mut self, retry_ms: i64) -> impl Iterator<Item = (Token, Reply)> {
        self.in_flight = 0;
        self.retry_ms = Some(retry_ms);
        self.waiting.drain(..).map(|(_, token, response)| (token, response))
    }
}
