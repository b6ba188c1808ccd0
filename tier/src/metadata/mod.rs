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
#[non_exhaustive]
pub struct PartitionId {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The topic's id.
    pub topic_id: Uuid,
    /// The partition's index.
    pub partition: i32,
}

impl PartitionId {
    /// `topic` must be a legal topic name: it becomes a part of object keys.
    pub fn new(topic: Arc<str>, topic_id: Uuid, partition: i32) -> Self {
        Self { topic, topic_id, partition }
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// The states of a remote segment, with Kafka's ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// Its objects may be incomplete.
    CopyStarted = 0,
    /// The only state in which it is read.
    CopyFinished = 1,
    /// Its objects may be gone.
    DeleteStarted = 2,
    /// Its objects are gone.
    DeleteFinished = 3,
}

impl SegmentState {
    fn from_id(id: i8) -> Option<Self> {
        let all = [Self::CopyStarted, Self::CopyFinished, Self::DeleteStarted, Self::DeleteFinished];
        all.into_iter().find(|state| *state as i8 == id)
    }

    /// Whether Kafka allows the transition.
    pub fn may_become(self, next: Self) -> bool {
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
#[non_exhaustive]
pub struct Annotation {
    /// The broker that copied the segment.
    pub broker_id: i32,
    /// When the copy started or finished.
    pub event_ms: i64,
    /// What the plug-in returned for the copy.
    pub custom_metadata: Option<Box<[u8]>>,
}

impl Annotation {
    /// With these fields.
    pub fn new(broker_id: i32, event_ms: i64, custom_metadata: Option<Box<[u8]>>) -> Self {
        Self { broker_id, event_ms, custom_metadata }
    }
}

/// All that is recorded about a segment: Kafka's `RemoteLogSegmentMetadata`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Described {
    /// Whose segment.
    pub partition: PartitionId,
    /// The segment.
    pub segment: RemoteSegment,
    /// Its leader epochs, in order.
    pub epochs: Vec<EpochEntry>,
    /// The default, unless its table keeps annotations.
    pub annotation: Annotation,
}

/// One remote segment, in 64 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteSegment {
    /// Distinguishes copies of the same offsets.
    pub id: Uuid,
    /// Its base offset.
    pub start_offset: i64,
    /// Its last offset, inclusive.
    pub end_offset: i64,
    /// Its largest timestamp.
    pub max_timestamp_ms: i64,
    /// The metadata partition needs no record below this offset for it.
    pub record_offset: i64,
    /// The size of its log object.
    pub size_bytes: u32,
    /// Its state according to the metadata log.
    pub state: SegmentState,
    /// True if it is known to have no transaction index (KIP-1058).
    pub txn_index_empty: bool,
    /// True if it is known to have one. For a segment of Kafka 3.9 neither is known.
    pub has_txn_index: bool,
    /// True if it is known that another broker copied it.
    pub is_foreign: bool,
    /// It is about to be deleted, which the metadata log may not show yet.
    is_doomed: bool,
    /// Its first leader epoch, -1 for none.
    first_epoch: i32,
}

impl RemoteSegment {
    /// A segment whose copy starts.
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

    /// Whether its objects are complete and will stay.
    pub fn is_finished(&self) -> bool {
        self.state == SegmentState::CopyFinished && !self.is_doomed
    }

    /// Whether it waits for deletion.
    pub fn is_deleting(&self) -> bool {
        self.is_doomed || self.state == SegmentState::DeleteStarted
    }
}
