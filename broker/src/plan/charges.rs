//! The bytes that one unit of each kind of state is charged.

use weir_storage::{ProducerIdQuota, SegmentQuota};

/// A connection's task, socket registration, request context and small buffer.
pub const CONNECTION_BYTES: u64 = 2688;
/// One open partition: its log with one segment, its last batches, its directory's name, its place in the tables, and
/// its lines in a checkpoint. While it is created, the records of its creation use the memory of what is not open yet.
/// Includes a spare segment, so that retention can always roll.
pub const PARTITION_BYTES: u64 = 2560 + SEGMENT_BYTES;
/// A partition on a cluster member: it also has a leader's state, with the positions of its followers.
pub(crate) const REPLICA_BYTES: u64 = PARTITION_BYTES + 448;
/// One more segment of a partition: its sizes, its two indexes and the places of their files.
pub const SEGMENT_BYTES: u64 = SegmentQuota::SEGMENT_BYTES;
/// One producer id on one partition: its last five batches.
pub const PRODUCER_ID_BYTES: u64 = ProducerIdQuota::ENTRY_BYTES;
/// One unit of a fetch session: a partition; `fetch_sessions` counts what else a session holds in such units.
pub const SESSION_PARTITION_BYTES: u64 = 160;
/// One fetch request that waits: its future, timer and watch. One with many partitions and no session counts for several.
pub const WAITING_BYTES: u64 = 1920;
/// One open file of a log, its path included.
pub const FILE_BYTES: u64 = 512;
