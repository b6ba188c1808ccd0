//! Moves the records of a copy from the consumer to the producer, and keeps track of what the target has acknowledged.
//!
//! Invariant: each record of a partition before [`Progress::next`] is acknowledged, or does not belong to the copy.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weir_client::{Consumer, Delivery, Error, ErrorCode, Producer, ProducerRecord, Record, TopicPartition};

use crate::commands::progress_bar;
use crate::commands::retention::Retention;
use crate::console::{FLUSH_AFTER_SIGNAL, Signals, show_warnings};

const POLL_TIMEOUT: Duration = Duration::from_millis(20);
const POLL_RECORDS: usize = 2000;
/// The most records that await their acknowledgement. It bounds their entries to 2 MiB.
const MAX_PENDING_RECORDS: usize = 1 << 15;
/// The most that a batch with one record exceeds that record, as a share of the record and in bytes.
const BATCH_OVERHEAD: (usize, usize) = (64, 128);

/// The state of one partition's copy. All offsets are the source's.
pub(super) struct Progress {
    pub(super) offsets: Range<i64>,
    /// Where a later copy continues.
    pub(super) next: i64,
    /// The number of acknowledged records before `next`.
    pub(super) copied: u64,
    /// The number of records from `next` on that are or may be in the target.
    pub(super) doubtful: u64,
    /// The offset before which all records have been given to the producer.
    sent: i64,
    /// The offset of the first record that the target has not acknowledged.
    failed: Option<i64>,
}

impl Progress {
    pub(super) fn new(offsets: Range<i64>) -> Self {
        Self { next: offsets.start, sent: offsets.start, offsets, copied: 0, doubtful: 0, failed: None }
    }
}

/// What makes the target refuse a record.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) batch_bytes: usize,
    pub(super) needs_keys: bool,
}

pub(super) struct Pump<'a> {
    pub(super) consumer: Consumer,
    pub(super) producer: Producer,
    pub(super) target: &'a str,
    /// The timestamps of the records to copy.
    pub(super) times: Range<i64>,
    pub(super) retention: Retention,
    pub(super) limits: Limits,
    pub(super) poll_bytes: usize,
    /// How long the source may yield nothing.
    pub(super) timeout: Duration,
}

/// A record that awaits its acknowledgement.
struct Pending {
    partition: usize,
    offset: i64,
    timestamp_ms: i64,
    delivery: Delivery,
}

/// The records that were sent, oldest first, and the progress that their results make.
struct Ledger<'a> {
    progress: &'a mut [Progress],
    pending: VecDeque<Pending>,
    failure: Option<String>,
}

impl Ledger<'_> {
    /// Takes the results that are ready, and waits for more until at most `limit` records are pending. Cancel-safe.
    async fn settle(&mut self, limit: usize) -> Result<(), String> {
        while let count = self.pending.len()
            && let Some(first) = self.pending.front_mut()
            && (count > limit || first.delivery.is_ready())
        {
            let (result, progress) = ((&mut first.delivery).await, &mut self.progress[first.partition]);
            let (reason, may_be_written) = match result {
                Ok(written) if written.timestamp_ms() == first.timestamp_ms => (None, true),
                Ok(_) => (Some("the target has replaced its timestamp".to_owned()), true),
                Err(error) if error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE) => (
                    Some(format!(
                        "{error}; raise the target's max.message.bytes, or give --target-command-property compression.type=zstd"
                    )),
                    false,
                ),
                Err(error) => (Some(error.to_string()), error.is_retriable() || error.code().is_none()),
            };
            if let Some(reason) = reason {
                progress.failed.get_or_insert(first.offset);
                self.failure.get_or_insert_with(|| {
                    format!("offset {} of partition {}: {reason}", first.offset, first.partition)
                });
            }
            match progress.failed {
                None => progress.copied += 1,
                Some(_) => progress.doubtful += u64::from(may_be_written),
            }
            self.pending.pop_front();
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Gives up the records that are still pending, and sets where each partition continues.
    fn close(self) {
        for Pending { partition, offset, .. } in self.pending {
            self.progress[partition].failed.get_or_insert(offset);
            self.progress[partition].doubtful += 1;
        }
        self.progress.iter_mut().for_each(|it| it.next = it.failed.unwrap_or(it.sent));
    }
}

impl Pump<'_> {
    /// Copies until the end, a failure or a signal. `progress` is indexed by partition, as `partitions` is.
    pub(super) async fn run(
        mut self,
        partitions: &[TopicPartition],
        progress: &mut [Progress],
    ) -> Result<(), String> {
        show_warnings();
        let mut signals = Signals::install()?;
        let mut ledger = Ledger { progress, pending: VecDeque::new(), failure: None };
        let (mut outcome, is_signalled) = tokio::select! {
            outcome = self.copy(partitions, &mut ledger) => (outcome, false),
            () = signals.next() => (Err("interrupted".to_owned()), true),
        };
        tokio::select! {
            (_, settled) = async { tokio::join!(self.producer.flush(), ledger.settle(0)) } => outcome = outcome.and(settled),
            () = signals.next() => outcome = outcome.and(Err("interrupted".to_owned())),
            () = sleep(FLUSH_AFTER_SIGNAL), if is_signalled => {}
        }
        ledger.close();
        outcome
    }

    async fn copy(&mut self, partitions: &[TopicPartition], ledger: &mut Ledger<'_>) -> Result<(), String> {
        let text = |error: Error| error.to_string();
        let offsets_left = |all: &[Progress]| {
            all.iter().map(|it| it.offsets.end.abs_diff(it.sent)).fold(0, u64::saturating_add)
        };
        let unfinished = |all: &[Progress]| {
            Vec::from_iter(
                partitions
                    .iter()
                    .zip(all)
                    .filter(|(_, it)| it.sent < it.offsets.end)
                    .map(|(id, _)| id.clone()),
            )
        };
        let mut reading = unfinished(ledger.progress);
        self.consumer.assign(reading.clone()).map_err(text)?;
        for id in &reading {
            self.consumer.seek(id, ledger.progress[id.partition as usize].sent).map_err(text)?;
        }
        let (total, mut progressed) = (offsets_left(ledger.progress), Instant::now());
        let bar = progress_bar(total, "Copying {wide_bar} {human_pos} of {human_len} offsets, {eta} left");
        while !reading.is_empty() {
            let left = offsets_left(ledger.progress);
            match self.consumer.poll_batch(POLL_RECORDS, self.poll_bytes, POLL_TIMEOUT).await {
                Ok(records) => {
                    for record in records {
                        self.send(&record, ledger).await?;
                    }
                }
                Err(error) if error.is_retriable() => {}
                Err(error @ Error::RecordTooLarge { .. }) => return Err(too_large(&error)),
                Err(Error::OffsetOutOfRange { partition, offset, .. }) => {
                    return Err(format!("offset {offset} of {partition} was deleted before it was copied"));
                }
                Err(error) => return Err(text(error)),
            }
            // The position also passes transaction markers, aborted records and the gaps of compaction.
            for (id, position) in self.consumer.positions() {
                let progress = &mut ledger.progress[id.partition as usize];
                progress.sent = position.offset.min(progress.offsets.end);
            }
            ledger.settle(MAX_PENDING_RECORDS).await?;
            if offsets_left(ledger.progress) != left {
                (reading, progressed) = (unfinished(ledger.progress), Instant::now());
                self.consumer.assign(reading.clone()).map_err(text)?;
                bar.set_position(total.saturating_sub(offsets_left(ledger.progress)));
            } else if progressed.elapsed() > self.timeout {
                return Err(self.why_stalled(&reading[0]));
            }
        }
        Ok(())
    }

    async fn send(&self, record: &Record, ledger: &mut Ledger<'_>) -> Result<(), String> {
        let (partition, offset, timestamp_ms) =
            (record.partition() as usize, record.offset(), record.timestamp_ms());
        if offset >= ledger.progress[partition].offsets.end || !self.times.contains(&timestamp_ms) {
            return Ok(());
        }
        let failed = |reason: String| format!("offset {offset} of partition {partition}: {reason}");
        ledger.progress[partition].sent = offset;
        self.retention.check(self.target, timestamp_ms).map_err(failed)?;
        if self.limits.needs_keys && record.key().is_none() {
            return Err(failed(format!(
                "the record has no key, which the compacted topic {:?} needs",
                self.target
            )));
        }
        let headers = Vec::from_iter(record.headers().map(|header| (header.key, header.value)));
        let copy = ProducerRecord::new(self.target)
            .partition(record.partition())
            .timestamp_ms(timestamp_ms)
            .nullable_key(record.key())
            .nullable_value(record.value())
            .headers(&headers);
        let delivery = self.producer.send(copy).await.map_err(|error| match error {
            Error::SendTooLarge { .. } => failed(too_large(&error)),
            error => failed(error.to_string()),
        })?;
        ledger.pending.push_back(Pending { partition, offset, timestamp_ms, delivery });
        ledger.progress[partition].sent = offset + 1;
        // A record that the target may refuse is awaited, so that no later one overtakes it.
        let size_bytes = record.size_bytes();
        let may_be_refused =
            size_bytes + size_bytes / BATCH_OVERHEAD.0 + BATCH_OVERHEAD.1 > self.limits.batch_bytes;
        ledger.settle(if may_be_refused { 0 } else { MAX_PENDING_RECORDS }).await
    }

    fn why_stalled(&self, partition: &TopicPartition) -> String {
        let ms = self.timeout.as_millis();
        match (self.consumer.status().error, self.consumer.lag(partition)) {
            (Some(error), _) => format!("no record has arrived for {ms} ms: {error}"),
            (None, Some(0)) => format!(
                "a transaction in {partition} has stayed open for {ms} ms; see `weir transaction list`"
            ),
            (None, _) => format!("no record of {partition} has arrived for {ms} ms"),
        }
    }
}

fn too_large(error: &Error) -> String {
    format!("{error}; the reader and the writer each have half of --buffer-memory")
}
