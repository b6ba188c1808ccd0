//! What a partition's leader holds for share groups: sessions, and the share partitions with their record locks.
//!
//! Locks are taken in the order session table, session, partition table, share partition, account.

mod leader;
mod memory;
mod read;
mod sessions;

pub(crate) use self::leader::{ShareLeader, ShareLeaders};
pub(crate) use self::memory::PERIOD as ACCOUNT_PERIOD;
pub(crate) use self::read::{Delivery, SCAN_BYTES};
pub(crate) use self::sessions::{FINAL_EPOCH, INITIAL_EPOCH, Session, ShareSessions, Slot};

/// A topic's id and a partition's index.
pub(crate) type PartitionId = (weir_protocol::wire::Uuid, i32);
