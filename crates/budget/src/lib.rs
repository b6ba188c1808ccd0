//! Named memory budgets: leases, recycled chunks and the plan that is their sum.
//!
//! Whoever holds bytes holds a [`Lease`] on a [`Budget`]. A budget has a fixed size, or a reserve beyond which it
//! borrows from a [`Pool`]. Nothing here is specific to Kafka.
//!
//! Invariants: ownership ensures that a lease is released exactly once; transient budgets are empty when the process
//! is idle; nobody waits for memory while it holds a part of what it waits for ([`Budget::lease`] grants all or
//! nothing, in arrival order).

mod account;
mod chain;
mod chunk;
mod counting;
mod credit;
mod error;
mod holders;
mod lease;
mod ledger;
mod lock;
mod plan;
mod pool;
mod purge;
mod report;
#[cfg(test)]
mod schedules;
mod shard;
mod size;
mod tally;
#[cfg(test)]
mod tests;

pub use account::{Accounted, accounted_bytes};
pub use chain::ChunkChain;
pub use chunk::{CHUNK_BYTES, Chunk, ChunkPool};
pub use counting::{
    CountingAllocator, allocated_bytes, peak_allocated_bytes, peak_unaccounted_bytes, reset_peaks,
};
pub use error::BudgetError;
pub use lease::{Budget, Lease, LeaseFuture};
pub use ledger::Lifetime;
pub use plan::{Plan, PlanError, Term};
pub use pool::{Pool, PoolReport};
pub use purge::set_allocator_purge;
pub use report::{BudgetReport, Holder, HolderReport};
pub use shard::{count_shared_lock, own_shard};
pub use size::parse_size;
pub use tally::batch_counts;
