//! The transaction coordinator of one partition of `__transaction_state`, as a pure state machine (KIP-98,
//! KIP-360, KIP-890).
//!
//! A [`TransactionShard`] has the lifecycle of a group [`crate::Shard`]: replay, `loaded`, then commands,
//! append results and ticks. An id changes only when its record is committed, and is busy
//! (CONCURRENT_TRANSACTIONS) until then. Once an outcome is committed, the broker takes the markers
//! ([`TransactionShard::take_markers`]), writes them and reports back.

mod command;
mod eviction;
mod markers;
mod metadata;
mod partitions;
mod reconcile;
mod shard;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
mod transitions;

pub use self::command::{
    Producer, TransactionCommand, TransactionConfig, TransactionEffects, TransactionNotice, TransactionReply,
};
pub(crate) use self::eviction::stored_id;
pub use self::markers::{Marker, Markers};
pub use self::metadata::{TransactionMetadata, TransactionState};
pub use self::partitions::Partitions;
pub use self::reconcile::{OpenTransaction, ProducerTraces};
pub use self::shard::{TransactionCounters, TransactionShard};
