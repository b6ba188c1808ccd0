//! The state that a partition's leader keeps for share groups: share sessions, and share partitions with their record locks.
//!
//! Mutexes are taken in this order: the session table, a session, the partition table, a share partition, a group's memory
//! account.

mod leader;
mod memory;
mod read;
mod sessions;

pub(crate) use self::leader::{ShareLeader, ShareLeaders};
pub(crate) use self::memory::PERIOD as ACCOUNT_PERIOD;
pub(crate) use self::read::{Delivery, SCAN_BYTES};
pub(crate) use self::sessions::{FINAL_EPOCH, INITIAL_EPOCH, PartitionChanges, Session, ShareSessions, Slot};

/// A topic's id and a partition's index.
pub(crate) type PartitionId = (weir_protocol::wire::Uuid, i32);
