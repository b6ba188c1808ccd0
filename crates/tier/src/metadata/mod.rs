//! Which segments are in remote storage: the records of `__remote_log_metadata`, and the table that they build.

mod partitioner;
pub mod record;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use weir_protocol::wire::Uuid;
use weir_storage::leader_epoch::EpochEntry;

pub use partitioner::metadata_partition;
pub use table::{Readable, SegmentTable};

/// A partition of one incarnation of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionId {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The topic's id.
    pub topic_id: Uuid,
    /// The partition's index.
    pub partition: i32,
}

impl PartitionId {
    /// Creates a partition id. `topic` must be a legal topic name: it becomes a part of object keys.
    pub fn new(topic: Arc<str>, topic_id: Uuid, partition: i32) -> Self {
        Self { topic, topic_id, partition }
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// The states of a remote segment. Each has the numeric id that Kafka gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// The copy has started, so the segment's objects may be incomplete.
    CopyStarted = 0,
    /// The copy is complete. A segment is read only in this state.
    CopyFinished = 1,
    /// The deletion has started, so the segment's objects may be gone.
    DeleteStarted = 2,
    /// The segment's objects are deleted.
    DeleteFinished = 3,
}

impl SegmentState {
    fn from_id(id: i8) -> Option<Self> {
        let all = [Self::CopyStarted, Self::CopyFinished, Self::DeleteStarted, Self::DeleteFinished];
        all.into_iter().find(|state| *state as i8 == id)
    }

    /// Whether Kafka allows this change of a remote segment's state.
    pub(crate) fn may_become(self, next: Self) -> bool {
        use SegmentState::{CopyFinished, CopyStarted, DeleteFinished, DeleteStarted};
        self == next
            || matches!(
                (self, next),
                (CopyStarted, CopyFinished)
                    | (CopyStarted | CopyFinished, DeleteStarted)
                    | (DeleteStarted, DeleteFinished)
            )
    }
}

/// What a segment's metadata has beyond [`RemoteSegment`]. Only a plug-in needs it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Annotation {
    /// The broker that copied the segment.
    pub broker_id: i32,
    /// The time at which the segment's copy to remote storage started or finished, in milliseconds.
    pub event_ms: i64,
    /// The custom metadata that the storage plug-in returned when it copied the segment.
    pub custom_metadata: Option<Box<[u8]>>,
}

impl Annotation {
    /// Creates the additional metadata of a remote segment that the broker `broker_id` copied.
    pub fn new(broker_id: i32, event_ms: i64, custom_metadata: Option<Box<[u8]>>) -> Self {
        Self { broker_id, event_ms, custom_metadata }
    }
}

/// All that is recorded about a segment: Kafka's `RemoteLogSegmentMetadata`.
#[derive(Clone, Debug)]
pub struct Described {
    /// The partition to which the segment belongs.
    pub partition: PartitionId,
    /// The remote segment that this metadata describes.
    pub segment: RemoteSegment,
    /// The segment's leader epochs, in order.
    pub epochs: Vec<EpochEntry>,
    /// The extra segment metadata that only a storage plug-in needs. It has default values unless the partition's list of
    /// remote segments was created to keep it.
    pub annotation: Annotation,
}

/// The metadata of one remote segment. It takes 64 bytes of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteSegment {
    /// The segment's id, which distinguishes copies of the same offsets.
    pub id: Uuid,
    /// The segment's base offset.
    pub start_offset: i64,
    /// The segment's last offset, inclusive.
    pub end_offset: i64,
    /// The largest timestamp in the segment.
    pub max_timestamp_ms: i64,
    /// An offset in this segment's partition of `__remote_log_metadata`. No record below it is needed to rebuild the
    /// segment's metadata.
    pub record_offset: i64,
    /// The size of the segment's log object.
    pub size_bytes: u32,
    /// The remote segment's state according to the remote log metadata.
    pub state: SegmentState,
    /// True if the segment is known to have no transaction index (KIP-1058).
    pub txn_index_empty: bool,
    /// True if the segment is known to have a transaction index. For a segment copied by Kafka 3.9, neither this nor
    /// `txn_index_empty` is set.
    pub has_txn_index: bool,
    /// True if another broker is known to have copied the segment.
    pub is_foreign: bool,
    /// The segment is about to be deleted, which the metadata log may not show yet.
    is_doomed: bool,
    /// The segment's first leader epoch, or -1 for none.
    first_epoch: i32,
}

impl RemoteSegment {
    /// Creates the metadata of a remote segment in the `CopyStarted` state.
    pub fn new(
        id: Uuid,
        offsets: RangeInclusive<i64>,
        max_timestamp_ms: i64,
        size_bytes: u32,
        txn_index_empty: bool,
    ) -> Self {
        Self {
            id,
            start_offset: *offsets.start(),
            end_offset: *offsets.end(),
            max_timestamp_ms,
            record_offset: 0,
            size_bytes,
            state: SegmentState::CopyStarted,
            txn_index_empty,
            has_txn_index: false,
            is_foreign: false,
            is_doomed: false,
            first_epoch: -1,
        }
    }

    /// Whether the segment is completely copied and not marked for deletion.
    pub fn is_finished(&self) -> bool {
        self.state == SegmentState::CopyFinished && !self.is_doomed
    }

    /// Whether the segment is marked for deletion or being deleted.
    pub fn is_deleting(&self) -> bool {
        self.is_doomed || self.state == SegmentState::DeleteStarted
    }
}
