//! Runs blocking work on batches in files, so that it takes neither all threads nor all memory.
//!
//! A job waits for its turn first and for memory second, and holds no memory while it waits.

use weir_budget::{Budget, BudgetError, Holder};
use weir_protocol::records::{BatchError, InflateLimits, READ_WINDOW_BYTES, Scratch};
use weir_storage::StorageError;

use super::disk::{DiskQueue, Permit};
use crate::runtime::lease_with_timeout;
use crate::runtime::task::block_in_place;

/// Decompression limits so high that only the size of the scratch memory restricts decompression.
pub(super) const UNLIMITED: InflateLimits = InflateLimits {
    max_inflated_bytes: u64::MAX,
    max_zstd_window_log: 27,
    max_snappy_history_bytes: usize::MAX,
};
/// The size of the codecs' working memory that is tried first for a batch. It is enough for default gzip, lz4 and snappy.
/// Four times as much fits a zstd window of 2 MiB, and 16 times as much fits one of 8 MiB.
const FIRST_SCRATCH_BYTES: u64 = 640 << 10;

/// Why work on a batch failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// There is not enough memory for the batch now. The client should retry.
    #[error("not enough memory is available now; retry, or raise memory.budget.bytes")]
    MemoryInUse,
    /// Neither memory nor spool space is available for the batch now. The client should retry.
    #[error("neither memory nor spool space is available now; retry, or raise max.spool.bytes")]
    SpoolFull,
    /// The batch needs more memory than the broker can ever give it, so a retry cannot succeed.
    #[error("{0}; use a lower compression level, or raise memory.budget.bytes")]
    BudgetTooSmall(String),
}

impl From<BudgetError> for JobError {
    fn from(error: BudgetError) -> Self {
        if error.is_retriable() { Self::MemoryInUse } else { Self::BudgetTooSmall(error.to_string()) }
    }
}

/// The decompression memory to try after `error` occurred with `bytes` of it; `None` if more memory would not help.
pub(super) fn larger_scratch(error: &BatchError, bytes: u64) -> Option<u64> {
    matches!(error, BatchError::DecompressMemory { limit, .. } if *limit <= bytes && *limit < 1 << UNLIMITED.max_zstd_window_log)
        .then(|| (4 * bytes).max(FIRST_SCRATCH_BYTES))
}

/// A permit to run blocking work on a batch.
pub(super) struct Turn<'a> {
    _thread: Permit<'a>,
    memory: &'a Budget,
}

impl<'a> Turn<'a> {
    pub(super) async fn take(queue: &'a DiskQueue, memory: &'a Budget) -> Result<Self, StorageError> {
        Ok(Turn { _thread: queue.admit().await?, memory })
    }

    /// Runs `work` with memory leased for a read buffer, a decompression buffer and `extra_bytes`. The buffer size that a
    /// batch needs shows only during decompression, so `work` is retried with a larger decompression buffer whenever it
    /// fails for lack of memory. If the batch `may_be_compressed`, the first attempt has such a buffer unless memory is short.
    pub(super) async fn run<T>(
        &self,
        holder: Holder,
        may_be_compressed: bool,
        extra_bytes: u64,
        mut work: impl FnMut(&mut Scratch) -> Result<T, JobError>,
    ) -> Result<T, JobError> {
        let fixed_bytes = READ_WINDOW_BYTES as u64 + extra_bytes;
        // Blocking work on one batch uses at most three quarters of the memory budget. The rest is left to small batches,
        // and to the requests that wait for this work.
        let usable = |bytes: u64| (bytes / 4 * 3).saturating_sub(fixed_bytes);
        let has_room = usable(self.memory.available()) >= FIRST_SCRATCH_BYTES;
        let mut bytes = if may_be_compressed && has_room { FIRST_SCRATCH_BYTES } else { 0 };
        loop {
            let _lease = lease_with_timeout(self.memory, fixed_bytes + bytes, holder).await?;
            let error = match block_in_place(|| work(&mut Scratch::with_limit(bytes as usize))) {
                Err(JobError::Batch(error)) => error,
                done => return done,
            };
            let Some(wanted) = larger_scratch(&error, bytes) else { return Err(error.into()) };
            let (now, ever) = (usable(self.memory.attainable()), usable(self.memory.limit()));
            if now <= bytes {
                let fits_later = 2 * now < ever
                    || matches!(error, BatchError::DecompressMemory { needed, .. } if needed + FIRST_SCRATCH_BYTES <= ever);
                return Err(if fits_later {
                    JobError::MemoryInUse
                } else {
                    JobError::BudgetTooSmall(error.to_string())
                });
            }
            bytes = wanted.min(now);
        }
    }
}
