//! The state of one assigned partition: its position, its source and its prefetched data.

use std::collections::VecDeque;

use tokio::time::Instant;
use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;

use super::decode::{Chunk, Position};
use super::memory::{History, SHORT_PAUSE};
use crate::cluster::{Backoff, Leadership};
use crate::{Error, OffsetAndMetadata, OffsetSpec};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The group's committed offset has to be looked up.
    Committed,
    Resetting(OffsetSpec),
    /// The position has to be checked against a new leader's log (KIP-320).
    Validating,
    Fetching,
    /// The partition is no longer fetched because of an error. [`Partition::stop`] takes effect once the queued records are
    /// delivered.
    Stopping,
    /// A poll has returned the partition's error. Only a seek resumes reading.
    Stopped,
}

/// Why reading a partition has to stop. It takes effect after the records that were queued before it are delivered.
#[derive(Debug)]
pub(super) enum Stop {
    OutOfRange,
    Failed(Error),
}

/// The number of records delivered from a partition, and their uncompressed size in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Consumed {
    pub(super) records: u64,
    pub(super) bytes: u64,
}

#[derive(Debug)]
pub(super) struct Partition {
    pub(super) phase: Phase,
    /// The version of the partition's state. It changes whenever the results of requests in flight become invalid, and no
    /// two partitions or assignments share a value.
    pub(super) version: u64,
    /// The position after the last delivered record.
    pub(super) position: Option<Position>,
    /// The number of the poll that last advanced `position`, and the position before it did.
    pub(super) before_poll: Option<(u64, Position)>,
    /// The position at which the partition started after its last seek or offset lookup.
    pub(super) start_offset: i64,
    /// Whether the position must be validated against the leader's log even if its leader epoch is the current one.
    pub(super) is_unverified: bool,
    /// After an offset reset, reading starts this many offsets before the offset that the reset found.
    pub(super) tail: i64,
    /// The offset that the application has stored as processed since the last seek or lookup.
    pub(super) stored: Option<OffsetAndMetadata>,
    /// The partition's end offset that `recv_event` last reported to the application.
    pub(super) announced_end: Option<i64>,
    /// The offset after the last received batch.
    pub(super) fetch_offset: i64,
    /// The high watermark, or the last stable offset under `read_committed`.
    pub(super) end_offset: Option<i64>,
    pub(super) log_start_offset: Option<i64>,
    pub(super) consumed: Consumed,

    pub(super) leadership: Leadership,
    pub(super) topic_id: Uuid,
    /// Whether the topic was deleted and created again. The group may then have a committed offset that belongs to the
    /// former topic.
    pub(super) is_recreated: bool,
    /// The follower to fetch from, and until when (KIP-392).
    pub(super) preferred_replica: Option<(i32, Instant)>,
    /// The version of the partition's state for which an offset lookup is in flight.
    pub(super) lookup: Option<u64>,
    pub(super) retry_at: Option<Instant>,
    pub(super) backoff: Backoff,
    /// The partition's last error that was returned to the application. The same error is not returned again until a request
    /// succeeds.
    pub(super) reported: Option<ErrorCode>,
    /// Why the last request failed, or why the partition is stopped.
    pub(super) failure: Option<Box<Error>>,

    pub(super) paused_since: Option<Instant>,
    /// When the partition's last pause began and ended, and the consumer's position during that pause.
    last_pause: Option<(Instant, Instant, Option<i64>)>,
    pub(super) queue: VecDeque<Chunk>,
    pub(super) queued_bytes: usize,
    pub(super) stop: Option<Stop>,
    /// Set if the partition was left out of a fetch because it had more than its share of prefetched data. It is fetched
    /// again when its queued bytes fall below this value.
    pub(super) rejoin_below: Option<usize>,
    /// The memory of the batches that the decoder last took from the queue.
    pub(super) taken_bytes: usize,
    pub(super) history: History,
    /// A sequence number for when the partition last received data. Fetches list the least recently served partition first.
    pub(super) served: u64,
    /// Whether the partition is in the round-robin queue of partitions with records to deliver.
    pub(super) is_ready: bool,
    /// Whether a seek has dropped its data, so that it is not fetched until it reaches the front of that queue.
    pub(super) awaits_turn: bool,
    /// The bytes that the partition may still deliver before the next partition gets its turn (deficit round robin).
    pub(super) credit: isize,
}

impl Partition {
    pub(super) fn new(version: u64, backoff: Backoff) -> Self {
        Self {
            phase: Phase::Committed,
            version,
            position: None,
            before_poll: None,
            start_offset: -1,
            is_unverified: false,
            tail: 0,
            stored: None,
            announced_end: None,
            fetch_offset: -1,
            end_offset: None,
            log_start_offset: None,
            consumed: Consumed::default(),
            leadership: Leadership::NONE,
            topic_id: Uuid::default(),
            is_recreated: false,
            preferred_replica: None,
            lookup: None,
            retry_at: None,
            backoff,
            reported: None,
            failure: None,
            paused_since: None,
            last_pause: None,
            queue: VecDeque::new(),
            queued_bytes: 0,
            stop: None,
            rejoin_below: None,
            taken_bytes: 0,
            history: History::default(),
            served: 0,
            is_ready: false,
            awaits_turn: false,
            credit: 0,
        }
    }

    /// Sets the position after a seek or an offset lookup, and forgets what applied to the former one.
    pub(super) fn start_at(&mut self, position: Option<Position>) {
        (self.position, self.before_poll, self.retry_at) = (position, None, None);
        (self.stored, self.announced_end, self.failure) = (None, None, None);
        (self.is_unverified, self.tail) = (false, 0);
        self.start_offset = position.map_or(-1, |position| position.offset);
    }

    /// The id of the broker to fetch this partition from: the preferred read replica if there is one, or else the leader. It
    /// is -1 if neither is known.
    pub(super) fn source(&self) -> i32 {
        self.preferred_replica.map_or(self.leadership.leader, |(replica, _)| replica)
    }

    /// Whether the last request for this partition failed because its topic does not exist.
    pub(super) fn is_topic_missing(&self) -> bool {
        let code = self.failure.as_ref().and_then(|error| error.code());
        matches!(
            code,
            Some(
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                    | ErrorCode::UNKNOWN_TOPIC_ID
                    | ErrorCode::INCONSISTENT_TOPIC_ID
            )
        )
    }

    /// Whether the position has reached the end offset of the last fetch.
    pub(super) fn is_caught_up(&self) -> bool {
        self.position.zip(self.end_offset).is_some_and(|(position, end_offset)| position.offset >= end_offset)
    }

    /// Whether everything up to the end offset of the last fetch has been received.
    pub(super) fn is_fetched(&self) -> bool {
        self.end_offset.is_some_and(|end_offset| self.fetch_offset >= end_offset)
    }

    /// Returns true once when a partition that was left out of a fetch has few enough bytes queued to be fetched again.
    pub(super) fn rejoins(&mut self) -> bool {
        self.rejoin_below.take_if(|below| self.queued_bytes < *below).is_some()
    }

    pub(super) fn has_deliverable(&self) -> bool {
        self.paused_since.is_none() && (!self.queue.is_empty() || self.stop.is_some())
    }

    /// Pauses or resumes the partition. Pauses without a delivery between them count as one long pause. Otherwise a loop
    /// that resumes and pauses before each poll would keep its prefetched records forever.
    pub(super) fn set_paused(&mut self, is_paused: bool, now: Instant) {
        let offset = self.position.map(|position| position.offset);
        if is_paused {
            let last =
                self.last_pause.take().filter(|(_, ended, at)| now - *ended < SHORT_PAUSE && *at == offset);
            self.paused_since.get_or_insert(last.map_or(now, |(since, ..)| since));
        } else if let Some(since) = self.paused_since.take() {
            self.last_pause = Some((since, now, offset));
        }
    }

    pub(super) fn is_paused_for_long(&self) -> bool {
        self.paused_since.is_some_and(|since| since.elapsed() >= SHORT_PAUSE)
    }

    /// Whether the partition's position must be validated, because a newer leader may have truncated records that were
    /// already read.
    pub(super) fn needs_validation(&self) -> bool {
        let end = self.leadership.epoch.saturating_add(self.is_unverified.into());
        self.position.is_some_and(|position| (0..end).contains(&position.epoch))
    }

    pub(super) fn retry_later(&mut self) {
        self.retry_at = Some(Instant::now() + self.backoff.next_delay());
    }

    pub(super) fn succeeded(&mut self) {
        self.backoff.reset();
        self.reported = None;
        self.failure = None;
    }

    pub(super) fn push(&mut self, chunk: Chunk) {
        self.fetch_offset = chunk.end.offset;
        self.queued_bytes += chunk.charged_bytes();
        match self.queue.back_mut() {
            // Skipped batches are not charged to the pool, so they only extend the last queue entry instead of adding one.
            Some(last) if chunk.spans.is_empty() => last.end = chunk.end,
            _ => self.queue.push_back(chunk),
        }
    }

    /// The size of the queued batches as received.
    pub(super) fn unread_bytes(&self) -> usize {
        self.queue.iter().map(Chunk::unread_bytes).sum()
    }

    /// Drops the partition's prefetched batches, so that it is fetched again from `offset`.
    pub(super) fn rewind(&mut self, offset: i64, version: u64) {
        self.version = version;
        self.fetch_offset = offset;
        self.queue = VecDeque::new();
        self.queued_bytes = 0;
        self.rejoin_below = None;
        self.history.rewind();
        if self.stop.take().is_some() {
            self.phase = Phase::Fetching;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn pauses_without_a_delivery_between_them_count_as_one() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut partition = Partition::new(0, Backoff::new(&crate::ClientConfig::new("127.0.0.1:9092")));
        partition.set_paused(true, start);
        partition.set_paused(false, at(100));
        partition.set_paused(true, at(101));
        assert_eq!(partition.paused_since, Some(start));

        partition.set_paused(false, at(200));
        partition.position = Some(Position { offset: 5, epoch: 0 });
        partition.set_paused(true, at(201));
        assert_eq!(partition.paused_since, Some(at(201)));

        partition.set_paused(false, at(300));
        partition.set_paused(true, at(300) + SHORT_PAUSE);
        assert_eq!(partition.paused_since, Some(at(300) + SHORT_PAUSE));
    }
}
