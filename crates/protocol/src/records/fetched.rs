//! Decides whether a batch that a follower has fetched may continue its log.

/// Why a follower must not append a fetched batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchedBatchError {
    /// The batch has a later leader epoch than the request, so the leader did not check it for divergence (KAFKA-18723).
    LaterEpoch,
    /// The batch begins below the follower's log end.
    Overlaps,
}

/// Checks a batch that was fetched under the leader epoch `request_epoch`. It may begin above `log_end`, because compaction
/// leaves gaps.
///
/// # Errors
/// The reason why the follower must not append the batch.
pub fn check_fetched_batch(
    request_epoch: i32,
    log_end: i64,
    batch_epoch: i32,
    base_offset: i64,
) -> Result<(), FetchedBatchError> {
    if batch_epoch > request_epoch {
        Err(FetchedBatchError::LaterEpoch)
    } else if base_offset < log_end {
        Err(FetchedBatchError::Overlaps)
    } else {
        Ok(())
    }
}
