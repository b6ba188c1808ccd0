//! The delivery state of share groups (KIP-932), as two pure state machines.
//!
//! A partition's leader keeps the records in flight in a [`SharePartition`]. It writes their durable part, a
//! [`ShareState`], to the [`ShareShard`] that owns the key's partition of `__share_group_state`.

mod partition;
mod records;
mod shard;
mod state;
#[cfg(test)]
mod tests;

pub use self::partition::{Acknowledgement, Acquisition, DeliverySettings, FetchedBatch, SharePartition};
pub(crate) use self::shard::snapshot_charge_bytes;
pub use self::shard::{ShareEffects, ShareShard, StateCommand};
pub use self::state::{ShareKey, ShareState, StateBatch};
