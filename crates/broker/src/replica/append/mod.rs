//! Receives, validates and appends the batches of producers.
//!
//! | batch | path |
//! |---|---|
//! | already in the read window | used in place |
//! | up to [`MAX_IN_MEMORY_BYTES`] | leased, then read into chunks (`in_memory`) |
//! | larger, or needs more memory than its lease can grow to | written to a spool file (`spooled`) |
//! | still arriving while a quarter of the memory is in use | written to a spool file |
//!
//! Invariant: whoever holds batch memory never waits for more memory or for spool space. No batch needs more than three
//! quarters of the memory, so one that has arrived does not wait for those that have not.

mod in_memory;
pub(crate) mod pause;
mod pending;
mod response;
mod retry_order;
mod scratch_cache;
mod spool_space;
mod spooled;
mod tail_cache;
mod uncommitted;

use std::sync::Arc;

use weir_budget::{Budget, ChunkPool};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::records::InflateLimits;
use weir_queue::{Queue, Wait};

pub(crate) use self::pending::{ACKS_ALL, PendingBatch};
pub(crate) use self::response::PartitionResponse;
use self::retry_order::RetryOrder;
pub(crate) use self::retry_order::Sequenced;
use self::scratch_cache::ScratchCache;
use self::spool_space::SpoolSpace;
pub(crate) use self::tail_cache::TailCache;
pub(crate) use self::uncommitted::Uncommitted;
use super::jobs::UNLIMITED;
use crate::plan::{Concurrency, Memory, Work};
use crate::replica::leader::Backpressure;
use crate::telemetry::Telemetry;

/// Largest body that is held in memory: a little above the default `message.max.bytes`.
pub(super) const MAX_IN_MEMORY_BYTES: usize = (1 << 20) + (64 << 10);
/// The memory for the future that receives a batch, leased in addition to the batch's bytes.
const FUTURE_BYTES: u64 = 3072;

/// The memory budgets, buffers and limits that all appends of produced batches share.
pub(crate) struct Appender {
    pub(crate) spool_space: SpoolSpace,
    pub(crate) scratches: Arc<ScratchCache>,
    pub(crate) tails: Arc<TailCache>,
    pub(crate) retry_order: RetryOrder,
    receive: Budget,
    streams: Budget,
    chunks: ChunkPool,
    telemetry: Arc<Telemetry>,
    limits: InflateLimits,
    pub(crate) backpressure: Backpressure,
    /// Limits concurrent long decompression and recompression of batches in memory.
    in_memory_jobs: Queue,
}

impl Appender {
    /// Creates the state that all appends share. `spool_files` is the number of file descriptors available for spool files.
    pub(crate) fn new(
        config: &BrokerConfig,
        budgets: &Memory,
        chunks: ChunkPool,
        telemetry: Arc<Telemetry>,
        spool_files: u64,
        concurrency: &Concurrency,
    ) -> Self {
        let max_inflated_bytes = config.get(keys::MAX_DECOMPRESSED_BATCH_BYTES) as u64;
        Self {
            spool_space: SpoolSpace::new(config.get(keys::MAX_SPOOL_BYTES) as u64, spool_files as usize),
            scratches: ScratchCache::new(budgets),
            tails: TailCache::new(budgets, concurrency.of(Work::TailCaches)),
            retry_order: RetryOrder::new(&budgets.sessions, config.is_cluster_member()),
            receive: budgets.receive.clone(),
            streams: budgets.streams.clone(),
            chunks,
            telemetry,
            limits: InflateLimits { max_inflated_bytes, ..UNLIMITED },
            backpressure: Backpressure::new(config),
            in_memory_jobs: Queue::new(Wait::Codecs, concurrency.of(Work::Codecs)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_futures_of_a_batch_fit_in_their_lease() {
        fn size<A, B, C, F>(_function: fn(A, B, C) -> F) -> u64 {
            size_of::<F>() as u64
        }
        for bytes in [size(PendingBatch::receive_in_memory), size(PendingBatch::receive_spooled)] {
            assert!(bytes <= FUTURE_BYTES, "{bytes}");
        }
    }
}
