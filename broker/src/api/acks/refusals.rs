//! Lets a producer retry before a sequence gap counts as an error.
//!
//! During a leader change a batch can arrive without its predecessor, which this broker or the old leader has refused.
//! librdkafka responds to OUT_OF_ORDER_SEQUENCE_NUMBER with a new epoch, and so duplicates what its other partitions have
//! stored but not acknowledged (librdkafka issue 4953). NOT_LEADER_OR_FOLLOWER makes it resend both batches in order.

use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;

use crate::replica::append::PartitionResponse;
use crate::runtime::now_ms;

/// The requests that an idempotent producer may have in flight on a connection.
const IN_FLIGHT: usize = 5;
/// How long a gap in a producer's sequence numbers is remembered. It exceeds any usual retry backoff, so that a real gap
/// gets its error.
const GAP_MEMORY_SECONDS: u32 = 60;

/// Tracks the partitions whose batches were recently refused on one connection. Each partition is hashed to one bit of a
/// `u32`; if two partitions share a bit, the producer gets OUT_OF_ORDER_SEQUENCE_NUMBER earlier or later than it otherwise
/// would.
#[derive(Default)]
pub(in crate::api) struct Refusals {
    /// For each of the connection's latest Produce requests, newest first, the set of partitions whose batches were refused.
    recent: [u32; IN_FLIGHT],
    /// A bit mask of the partitions that have had a gap in producer sequence numbers since the wall-clock time
    /// `gaps_since_seconds`.
    gaps: u32,
    gaps_since_seconds: u32,
    /// Counts down the requests that may have been in flight together with one for an unknown topic or partition.
    after_unknown_topic: u8,
}

impl Refusals {
    /// Starts tracking the refused batches of a new Produce request, and forgets those of the oldest request.
    pub(in crate::api) fn begin_request(&mut self) {
        self.recent.copy_within(..IN_FLIGHT - 1, 1);
        self.recent[0] = 0;
        self.after_unknown_topic = self.after_unknown_topic.saturating_sub(1);
    }

    /// Whether a batch for this partition may have been in flight together with a refused one.
    pub(in crate::api) fn follows_refusal(&self, topic: Uuid, index: i32) -> bool {
        self.after_unknown_topic > 0 || self.is_recent(topic, index)
    }

    fn is_recent(&self, topic: Uuid, index: i32) -> bool {
        self.recent.iter().any(|refused| refused & bit_of(topic, index) != 0)
    }

    /// Replaces OUT_OF_ORDER_SEQUENCE_NUMBER with a retriable error if the partition has had no such error for a while, or
    /// if the batch may have been in flight together with a refused one.
    pub(in crate::api) fn review(&mut self, topic: Uuid, index: i32, response: &mut PartitionResponse) {
        self.review_at(topic, index, response, now_ms);
    }

    /// Decides whether a batch's sequence error is replaced with a retriable error. The clock is read only if there is a
    /// sequence error.
    fn review_at(
        &mut self,
        topic: Uuid,
        index: i32,
        response: &mut PartitionResponse,
        now_ms: impl FnOnce() -> i64,
    ) {
        let bit = bit_of(topic, index);
        match response.error_code {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::NOT_ENOUGH_REPLICAS
            | ErrorCode::KAFKA_STORAGE_ERROR => self.recent[0] |= bit,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID => {
                self.after_unknown_topic = IN_FLIGHT as u8;
            }
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER => {
                let now_seconds = (now_ms() / 1000) as u32;
                if now_seconds.wrapping_sub(self.gaps_since_seconds) > GAP_MEMORY_SECONDS {
                    (self.gaps, self.gaps_since_seconds) = (0, now_seconds);
                }
                self.recent[0] |= bit & !self.gaps;
                self.gaps |= bit;
                if self.is_recent(topic, index) {
                    let reason = "an earlier batch for this partition is missing; retry in order";
                    *response = PartitionResponse::error(ErrorCode::NOT_LEADER_OR_FOLLOWER, reason);
                }
            }
            _ => {}
        }
    }
}

fn bit_of(topic: Uuid, index: i32) -> u32 {
    1 << (topic.0[15].wrapping_add(index as u8) % 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GAP: ErrorCode = ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;
    const RETRY: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;

    /// Returns the error code that the producer gets for a request with one batch, whose append had the result `code`.
    fn respond(refusals: &mut Refusals, index: i32, code: ErrorCode, seconds: i64) -> ErrorCode {
        let mut response = PartitionResponse::code(code);
        refusals.begin_request();
        refusals.review_at(Uuid([7; 16]), index, &mut response, || (1_000_000 + seconds) * 1000);
        response.error_code
    }

    /// Counts how often a batch with a sequence gap gets a retriable error before it gets the sequence error.
    fn retries(refusals: &mut Refusals, index: i32, seconds: i64) -> usize {
        (0..100).take_while(|_| respond(refusals, index, GAP, seconds) == RETRY).count()
    }

    #[test]
    fn a_gap_is_retriable_once_a_minute_for_each_partition() {
        let mut refusals = Refusals::default();
        assert_eq!(retries(&mut refusals, 0, 0), IN_FLIGHT);
        assert_eq!(retries(&mut refusals, 1, 30), IN_FLIGHT);
        assert_eq!(retries(&mut refusals, 0, 60), 0);
        assert_eq!(retries(&mut refusals, 0, 61), IN_FLIGHT);
    }

    #[test]
    fn a_gap_in_flight_with_a_refused_batch_is_always_retriable() {
        let mut refusals = Refusals::default();
        retries(&mut refusals, 0, 0);
        for refused in [RETRY, ErrorCode::NOT_ENOUGH_REPLICAS, ErrorCode::KAFKA_STORAGE_ERROR] {
            assert_eq!(respond(&mut refusals, 1, refused, 1), refused);
            assert_eq!(retries(&mut refusals, 0, 1), 0, "another partition was refused");
            assert_eq!(respond(&mut refusals, 0, refused, 1), refused);
            assert_eq!(retries(&mut refusals, 0, 1), IN_FLIGHT - 1);
        }
    }
}
