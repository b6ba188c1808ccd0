//! Decides when an upload that a storage plug-in has failed is retried. It does no I/O.
//!
//! As in Kafka, each retry has a new segment id, and the failed one takes memory until it is deleted. While the store is
//! down, deletions fail too. The retries then slow down, so that the ids grow only with the square root of the time.
//!
//! Beyond [`PROMPT_UPLOADS`], each retry waits one `remote.log.manager.task.interval.ms` longer than the one before.

use weir_tier::store::StoreError;

/// A segment is retried in every round of the copy task until it has this many undeleted uploads.
const PROMPT_UPLOADS: usize = 16;

/// A partition's last upload through a plug-in, which has failed.
#[derive(Debug)]
pub(in crate::replica) struct FailedUpload {
    pub(in crate::replica) base_offset: i64,
    error: StoreError,
    skipped_rounds: usize,
}

impl FailedUpload {
    pub(in crate::replica) fn new(base_offset: i64, error: StoreError) -> Self {
        Self { base_offset, error, skipped_rounds: 0 }
    }

    /// Call it once in each round. Returns the upload's error if this round is skipped. `undeleted` counts the segment's
    /// uploads that are still recorded.
    pub(in crate::replica) fn check_retry(&mut self, undeleted: usize) -> Result<(), StoreError> {
        if self.skipped_rounds >= undeleted.saturating_sub(PROMPT_UPLOADS) {
            return Ok(());
        }
        self.skipped_rounds += 1;
        Err(self.error.clone())
    }
}

#[cfg(test)]
mod tests {
    use weir_tier::store::ErrorKind;

    use super::*;

    #[test]
    fn an_outage_adds_few_ids_and_deletions_end_the_pause() {
        let new = || FailedUpload::new(0, StoreError::new(ErrorKind::Unavailable, "key", "down"));
        let (mut failed, mut undeleted, mut counts) = (new(), 1, Vec::new());
        for round in 1..=7 * 2880 {
            if failed.check_retry(undeleted).is_ok() {
                (failed, undeleted) = (new(), undeleted + 1);
            }
            // By default, a day has 2,880 rounds.
            if [16, 2880, 7 * 2880].contains(&round) {
                counts.push(undeleted);
            }
        }
        assert_eq!(counts, [17, 91, 216]);
        assert!(new().check_retry(undeleted).is_err() && new().check_retry(0).is_ok());
    }
}
