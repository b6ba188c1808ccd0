//! Recognizes the batches that may repeat one of a producer whose entry was dropped while it could still retry.
//!
//! A follower's append, a transaction marker and recovery cannot be refused, so they may have to drop such an entry. A retry
//! has the producer id and the timestamp of its original. Newer producers and newer batches are therefore not suspected.

use weir_protocol::records::{BatchHeader, TimestampType};

use crate::producer::entry::ProducerEntry;
use crate::producer::table::RETRY_MS;

/// Upper bounds for the dropped entries of all logs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Forgotten {
    max_producer_id: i64,
    max_timestamp: i64,
    /// None of the producers retries from this time on.
    until_ms: i64,
}

impl Forgotten {
    pub(super) const NONE: Self = Self { max_producer_id: -1, max_timestamp: i64::MIN, until_ms: i64::MIN };

    /// Adds an entry whose producer last wrote at or before `written_ms`.
    pub(super) fn add(&mut self, producer_id: i64, entry: &ProducerEntry, written_ms: i64, now_ms: i64) {
        if let Some(timestamp) = entry.batches().iter().map(|batch| batch.timestamp).max() {
            self.widen([producer_id, timestamp, written_ms.saturating_add(RETRY_MS)], now_ms);
        }
    }

    pub(super) fn widen(&mut self, [producer_id, timestamp, until_ms]: [i64; 3], now_ms: i64) {
        self.expire(now_ms);
        if until_ms > now_ms {
            self.max_producer_id = self.max_producer_id.max(producer_id);
            self.max_timestamp = self.max_timestamp.max(timestamp);
            self.until_ms = self.until_ms.max(until_ms.min(now_ms.saturating_add(RETRY_MS)));
        }
    }

    pub(super) fn bounds(&self, now_ms: i64) -> Option<[i64; 3]> {
        (now_ms < self.until_ms).then_some([self.max_producer_id, self.max_timestamp, self.until_ms])
    }

    pub(super) fn expire(&mut self, now_ms: i64) {
        if now_ms >= self.until_ms {
            *self = Self::NONE;
        }
    }

    /// Whether this batch of an unknown producer may be in the log already.
    pub(super) fn may_include(&self, header: &BatchHeader) -> bool {
        // With LogAppendTime, each attempt gets the broker's time.
        let slack_ms = if header.timestamp_type() == TimestampType::LogAppendTime { RETRY_MS } else { 0 };
        header.producer_id <= self.max_producer_id
            && header.max_timestamp <= self.max_timestamp.saturating_add(slack_ms)
    }
}
