//! The memory that is accounted for one connection, partition, segment or other unit of broker state.

use weir_storage::{ProducerIdQuota, SegmentQuota};

/// Bytes charged for a connection: its task, socket registration, request context and small buffer.
pub(crate) const CONNECTION_BYTES: u64 = 2688;
/// Bytes charged for one open partition: its log with one segment, its last batches, its directory name, its table
/// entries, and its lines in a checkpoint. While the partition is being created, its metadata records use the memory of
/// the log that is not open yet. Includes a spare segment, so that retention can always roll.
pub const PARTITION_BYTES: u64 = 2560 + SEGMENT_BYTES;
/// Bytes charged for a partition on a cluster member, which also has a leader's state with the positions of its
/// followers.
pub(crate) const REPLICA_BYTES: u64 = PARTITION_BYTES + 448;
/// Bytes charged for each further segment of a partition: its sizes, its two indexes and the slots for their files.
pub const SEGMENT_BYTES: u64 = SegmentQuota::SEGMENT_BYTES;
/// Bytes charged for one producer id on one partition, including its last five batches.
pub(crate) const PRODUCER_ID_BYTES: u64 = ProducerIdQuota::ENTRY_BYTES;
/// The bytes of memory charged for one partition in a fetch session. The rest of a session's memory is counted in multiples
/// of this amount.
pub(crate) const SESSION_PARTITION_BYTES: u64 = 160;
/// Bytes charged for one waiting fetch request: its future, timer and watch. A request with many partitions and no
/// session counts as several.
pub const WAITING_BYTES: u64 = 1920;
/// Bytes charged for one open file of a log, including its path.
pub(crate) const FILE_BYTES: u64 = 512;
