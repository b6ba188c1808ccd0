//! A follower's decisions: where to truncate, and how far its offsets may advance.
//!
//! They apply to a response only while the leader epoch and the log end are those of its request. A request's
//! `LastFetchedEpoch` is the epoch of the last batch in the log: an epoch that this replica led without an append does not
//! count, or the leader would report a divergence that no truncation removes.

use crate::EpochEnd;

/// The offset to which a follower truncates its log after a Fetch response with a `DivergingEpoch`, given as `leader`
/// (KIP-595).
///
/// `own` is where that epoch ends in the follower's log. The next fetch may report an earlier divergence.
pub fn truncation_offset(leader: EpochEnd, own: Option<EpochEnd>, log_end: i64, high_watermark: i64) -> i64 {
    if leader.end_offset < 0 {
        return high_watermark.min(log_end);
    }
    let own_end = own.filter(|_| leader.epoch >= 0).map_or(log_end, |own| own.end_offset);
    leader.end_offset.min(own_end).min(log_end)
}

/// The follower's high watermark after the appends of a response without an error or a divergence.
///
/// It never falls, although a new leader's may be lower for a while: only truncation lowers it.
pub fn high_watermark(current: i64, leader_high_watermark: i64, log_end: i64) -> i64 {
    current.max(leader_high_watermark).min(log_end)
}

/// The follower's log start offset after a fetch response without an error or a divergence. It never passes the follower's
/// high watermark.
pub fn log_start_offset(current: i64, leader_log_start: i64, high_watermark: i64) -> i64 {
    current.max(leader_log_start.min(high_watermark))
}

/// Whether a follower must make its new log start offset durable before it fetches again. `high_watermark` is its own from
/// before the response. The records between the two may diverge without the leader's knowledge, so a crash must not restore them.
pub fn must_persist_log_start(log_start: i64, high_watermark: i64) -> bool {
    log_start > high_watermark
}

/// How a follower continues after OFFSET_OUT_OF_RANGE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reset {
    /// The follower is ahead of the leader, after an unclean election: truncate to this offset.
    Truncate(i64),
    /// The leader has deleted the follower's next record: empty the log and start at this offset.
    Restart(i64),
    /// The follower's fetch offset is within the leader's log by now, so it can fetch again.
    Retry,
}

/// Chooses how to continue after OFFSET_OUT_OF_RANGE, from the leader's earliest and latest offsets.
pub fn out_of_range(log_end: i64, leader_log_start: i64, leader_log_end: i64) -> Reset {
    if leader_log_end < log_end {
        Reset::Truncate(leader_log_end)
    } else if leader_log_start > log_end {
        Reset::Restart(leader_log_start)
    } else {
        Reset::Retry
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::records::{FetchedBatchError, check_fetched_batch};

    use super::*;

    fn end(epoch: i32, end_offset: i64) -> EpochEnd {
        EpochEnd { epoch, end_offset }
    }

    #[test]
    fn truncation_goes_to_the_earlier_end_of_the_common_epoch() {
        assert_eq!(truncation_offset(end(3, 50), Some(end(3, 70)), 90, 10), 50);
        assert_eq!(truncation_offset(end(3, 80), Some(end(3, 70)), 90, 10), 70);
        assert_eq!(truncation_offset(end(3, 80), Some(end(1, 20)), 90, 10), 20);
        assert_eq!(truncation_offset(end(3, 99), None, 90, 10), 90);
        assert_eq!(truncation_offset(end(-1, 40), Some(end(0, 5)), 90, 10), 40);
        assert_eq!(truncation_offset(end(-1, -1), None, 90, 10), 10);
    }

    #[test]
    fn only_batches_up_to_the_epoch_of_the_request_and_from_the_log_end_are_appended() {
        assert_eq!(check_fetched_batch(4, 10, 4, 10), Ok(()));
        assert_eq!(check_fetched_batch(4, 10, 2, 15), Ok(()));
        assert_eq!(check_fetched_batch(4, 10, 5, 10), Err(FetchedBatchError::LaterEpoch));
        assert_eq!(check_fetched_batch(4, 10, 4, 9), Err(FetchedBatchError::Overlaps));
    }

    #[test]
    fn offsets_follow_the_leader_within_the_own_log() {
        assert_eq!(
            [(5, 8, 10), (5, 20, 10), (5, 2, 10)].map(|(a, b, c)| high_watermark(a, b, c)),
            [8, 10, 5]
        );
        assert_eq!(
            [(5, 8, 10), (5, 20, 10), (5, 2, 10)].map(|(a, b, c)| log_start_offset(a, b, c)),
            [8, 10, 5]
        );
        assert_eq!(out_of_range(10, 0, 7), Reset::Truncate(7));
        assert_eq!(out_of_range(10, 12, 20), Reset::Restart(12));
        assert_eq!(out_of_range(10, 10, 10), Reset::Retry);
    }
}
