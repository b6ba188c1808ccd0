//! The parts of a log's state that threads share without the writer's lock.
//!
//! Each type keeps its fields private and states its invariant.

mod aborts;
mod integrity;
mod lifecycle;
mod offsets;
mod segment_list;
mod unsynced;

pub(super) use aborts::{Aborts, Walk};
pub(super) use integrity::Integrity;
pub(super) use lifecycle::Lifecycle;
pub(super) use offsets::Offsets;
pub(super) use segment_list::SegmentList;
pub(super) use unsynced::{Unsynced, UnsyncedMetadata};
