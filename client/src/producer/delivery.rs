//! The result of sending a batch, which all its records share, and the tracking of failures that the application has not
//! seen yet.

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::{Error, Result, TopicPartition};

/// The most failed batches that are remembered individually until the application sees their error. Older ones are only
/// counted.
const MAX_LISTED_FAILURES: usize = 1024;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Ack {
    pub(super) base_offset: Option<i64>,
    pub(super) log_append_time_ms: Option<i64>,
}

#[derive(Debug)]
struct Failure {
    error: Error,
    unobserved: AtomicU32,
}

/// The result of the records from `start` to `end`. A batch has several if it was split.
#[derive(Debug)]
struct Part {
    start: u32,
    end: u32,
    result: Result<Ack, Arc<Failure>>,
}

#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) partition: TopicPartition,
    /// The delivery result of the batch's last records. The batch is complete once this is set, and reading it takes no
    /// lock.
    last: OnceLock<Part>,
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    parts: Vec<Part>,
    /// One waker for each delivery that was polled before the batch had its result.
    wakers: Vec<Waker>,
}

impl Outcome {
    pub(super) fn new(partition: TopicPartition) -> Arc<Self> {
        Arc::new(Self { partition, last: OnceLock::new(), pending: Mutex::default() })
    }

    /// Sets the result of the batch's next `records` records. Waiting deliveries are woken only when the batch's last
    /// records get theirs.
    pub(super) fn settle(&self, records: u32, is_last: bool, result: Result<Ack>, tally: &mut Tally) {
        let result = match result {
            Ok(ack) => {
                tally.delivered_records += u64::from(records);
                Ok(ack)
            }
            Err(error) => Err(tally.fail(records, error)),
        };
        let mut pending = self.pending.lock();
        let start = pending.parts.last().map_or(0, |part| part.end);
        let part = Part { start, end: start + records, result };
        if !is_last {
            return pending.parts.push(part);
        }
        self.last.get_or_init(|| part);
        let wakers = std::mem::take(&mut pending.wakers);
        drop(pending);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Waits until all of the batch's records have a result, without marking a failure as reported to the application.
    pub(super) async fn settled(&self) {
        let mut slot = None;
        std::future::poll_fn(|cx| self.poll_last(&mut slot, cx).map(drop)).await;
    }

    #[inline]
    fn poll_last(&self, slot: &mut Option<usize>, cx: &Context<'_>) -> Poll<&Part> {
        if let Some(last) = self.last.get() {
            return Poll::Ready(last);
        }
        let mut pending = self.pending.lock();
        if let Some(last) = self.last.get() {
            return Poll::Ready(last);
        }
        match *slot {
            Some(slot) => pending.wakers[slot].clone_from(cx.waker()),
            None => {
                *slot = Some(pending.wakers.len());
                pending.wakers.push(cx.waker().clone());
            }
        }
        Poll::Pending
    }
}

impl Part {
    #[inline]
    fn observe(&self, index: u32) -> Result<Ack> {
        match &self.result {
            Ok(ack) => {
                let base_offset =
                    ack.base_offset.map(|base| base.saturating_add(i64::from(index - self.start)));
                Ok(Ack { base_offset, ..*ack })
            }
            Err(failure) => {
                failure.unobserved.fetch_sub(1, Ordering::Relaxed);
                Err(failure.error.clone())
            }
        }
    }
}

/// The future result of one record. Dropping it does not cancel the record; if the record then fails, the next
/// [`flush`](crate::Producer::flush) or [`close`](crate::Producer::close) reports it.
///
/// After an [`Error::Timeout`] or a lost connection, the record may or may not be in the log.
#[derive(Debug)]
pub struct Delivery {
    outcome: Option<Arc<Outcome>>,
    index: u32,
    timestamp_ms: i64,
    waker_slot: Option<usize>,
}

impl Delivery {
    #[inline]
    pub(super) fn new(outcome: Arc<Outcome>, index: u32, timestamp_ms: i64) -> Self {
        Self { outcome: Some(outcome), index, timestamp_ms, waker_slot: None }
    }

    /// Whether the record has its result, so that awaiting this delivery would return at once.
    #[inline]
    pub fn is_ready(&self) -> bool {
        self.outcome.as_ref().is_some_and(|outcome| outcome.last.get().is_some())
    }
}

impl Future for Delivery {
    type Output = Result<RecordMetadata>;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let index = this.index;
        let outcome = this.outcome.take().expect("a Delivery was polled after it completed");
        let ack = match outcome.poll_last(&mut this.waker_slot, cx) {
            Poll::Pending => {
                this.outcome = Some(outcome);
                return Poll::Pending;
            }
            Poll::Ready(last) if index >= last.start => last.observe(index),
            Poll::Ready(_) => {
                let parts = &outcome.pending.lock().parts;
                parts[parts.partition_point(|part| part.end <= index)].observe(index)
            }
        }?;
        let timestamp_ms = ack.log_append_time_ms.unwrap_or(this.timestamp_ms);
        Poll::Ready(Ok(RecordMetadata { outcome, offset: ack.base_offset, timestamp_ms }))
    }
}

/// Where a record was written.
#[derive(Clone)]
pub struct RecordMetadata {
    outcome: Arc<Outcome>,
    offset: Option<i64>,
    timestamp_ms: i64,
}

impl RecordMetadata {
    /// The topic's name.
    pub fn topic(&self) -> &str {
        &self.outcome.partition.topic
    }

    /// The partition's index.
    pub fn partition(&self) -> i32 {
        self.outcome.partition.partition
    }

    /// The topic and partition to which the record was delivered.
    pub fn topic_partition(&self) -> &TopicPartition {
        &self.outcome.partition
    }

    /// The record's offset. It is `None` with `acks=0`, or if a broker recognized a retry but no longer knows its offset.
    pub fn offset(&self) -> Option<i64> {
        self.offset
    }

    /// The record's timestamp, or the broker's if the topic uses `LogAppendTime`.
    pub fn timestamp_ms(&self) -> i64 {
        self.timestamp_ms
    }
}

impl fmt::Debug for RecordMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordMetadata")
            .field("topic", &self.topic())
            .field("partition", &self.partition())
            .field("offset", &self.offset)
            .field("timestamp_ms", &self.timestamp_ms)
            .finish()
    }
}

/// Counts results, and keeps failures until a delivery or a flush reports them.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) delivered_records: u64,
    pub(super) delivered_bytes: u64,
    pub(super) failed_records: u64,
    pub(super) retries: u64,
    /// The first failure that has not been applied to the transaction yet.
    pub(super) new_failure: Option<Error>,
    listed: Vec<Arc<Failure>>,
    /// The number of failed records that are not listed individually and not yet reported to the application, with the first
    /// of their errors.
    counted: Option<(u64, Error)>,
}

impl Tally {
    fn fail(&mut self, records: u32, error: Error) -> Arc<Failure> {
        self.failed_records += u64::from(records);
        self.new_failure.get_or_insert_with(|| error.clone());
        if self.listed.len() == MAX_LISTED_FAILURES {
            self.count_oldest(MAX_LISTED_FAILURES / 2);
        }
        let failure = Arc::new(Failure { error, unobserved: AtomicU32::new(records) });
        self.listed.push(failure.clone());
        failure
    }

    fn count_oldest(&mut self, failures: usize) {
        for failure in self.listed.drain(..failures) {
            let records = u64::from(failure.unobserved.load(Ordering::Relaxed));
            if records > 0 {
                self.counted.get_or_insert_with(|| (0, failure.error.clone())).0 += records;
            }
        }
    }

    /// Returns an error for the failed records that the application has not been told about. Each failure is reported once.
    pub(super) fn take_unobserved(&mut self) -> Result<()> {
        self.count_oldest(self.listed.len());
        self.counted
            .take()
            .map_or(Ok(()), |(records, first)| Err(Error::Undelivered { records, first: first.into() }))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn unobserved_failures_are_counted_in_bounded_memory_and_reported_once() {
        let mut tally = Tally::default();
        for _ in 0..3 * MAX_LISTED_FAILURES {
            let outcome = Outcome::new(TopicPartition::new("t", 0));
            outcome.settle(3, true, Err(Error::Closed), &mut tally);
            assert!(Delivery::new(outcome, 1, 0).now_or_never().unwrap().is_err());
            assert!(tally.listed.len() <= MAX_LISTED_FAILURES);
        }
        let expected = 6 * MAX_LISTED_FAILURES as u64;
        assert!(
            matches!(tally.take_unobserved(), Err(Error::Undelivered { records, .. }) if records == expected)
        );
        assert!(tally.take_unobserved().is_ok());
    }
}
