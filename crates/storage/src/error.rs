//! Errors of this crate: one enum, with the location and the limit in each message.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::topic_partition::TopicPartition;

/// Every error of this crate.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The operating system refused `action` on `path`.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The failed operation, as a verb: "read", "rename".
        action: &'static str,
        /// The file or directory on which the operation failed.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The log rejects writes because an earlier write failed. Reads continue, and the log retries writing
    /// automatically.
    #[error("{topic_partition} is read-only because a write failed: {reason}")]
    ReadOnly {
        /// The partition whose log is read-only.
        topic_partition: TopicPartition,
        /// The message of the write error that made the log read-only.
        reason: Arc<str>,
    },
    /// The log was closed or deleted.
    #[error("the log of {topic_partition} is closed")]
    Closed {
        /// The partition whose log was closed or deleted.
        topic_partition: TopicPartition,
    },
    /// The offset is outside the log's range.
    #[error("offset {offset} of {topic_partition} is out of range: the log holds {start} to {end}")]
    OffsetOutOfRange {
        /// The partition whose log does not contain the requested offset.
        topic_partition: TopicPartition,
        /// The offset that was asked for.
        offset: i64,
        /// The log start offset.
        start: i64,
        /// The upper bound of the valid offset range, which is the log end offset or the high watermark.
        end: i64,
    },
    /// Expected records are missing: a file was truncated or removed externally.
    #[error("{topic_partition} has an offset gap: offset {offset} is missing, the next one found is {next} ({})", path.display())]
    SegmentGap {
        /// The partition whose log lacks records.
        topic_partition: TopicPartition,
        /// The offset that was requested but is missing from the log.
        offset: i64,
        /// The next offset that the log contains after the gap.
        next: i64,
        /// The segment that should contain the missing offset.
        path: PathBuf,
    },
    /// A batch on disk is corrupt.
    #[error("the batch at byte {position} of {} (offset {offset} of {topic_partition}) is corrupt: {reason}", path.display())]
    CorruptBatch {
        /// The partition whose log contains the corrupt batch.
        topic_partition: TopicPartition,
        /// The requested offset, or the first offset of the corrupt batch.
        offset: i64,
        /// The segment file that contains the corrupt batch.
        path: PathBuf,
        /// The batch's byte position in the segment.
        position: u64,
        /// A description of what is wrong with the batch.
        reason: String,
    },
    /// A small file (checkpoint, snapshot, index, properties) has invalid content.
    #[error("{} is corrupt: {reason}", path.display())]
    CorruptFile {
        /// The path of the corrupt file.
        path: PathBuf,
        /// A description of what is wrong with the file's content.
        reason: String,
    },
    /// The sequence number of an idempotent producer does not follow its last one.
    #[error(
        "sequence {sequence} of producer {producer_id} (epoch {epoch}) in {topic_partition} does not follow {last_sequence}"
    )]
    OutOfOrderSequence {
        /// The partition to which the out-of-order batch was sent.
        topic_partition: TopicPartition,
        /// The id of the producer that sent the out-of-order batch.
        producer_id: i64,
        /// The producer epoch of the out-of-order batch.
        epoch: i16,
        /// The first sequence number of the out-of-order batch.
        sequence: i32,
        /// The last sequence number appended, or -1 for none.
        last_sequence: i32,
    },
    /// The batch has an older producer epoch than the log has seen.
    #[error(
        "epoch {epoch} of producer {producer_id} in {topic_partition} is below the last seen {last_epoch}"
    )]
    InvalidProducerEpoch {
        /// The partition to which the fenced producer sent its batch.
        topic_partition: TopicPartition,
        /// The id of the fenced producer.
        producer_id: i64,
        /// The producer epoch of the rejected batch.
        epoch: i16,
        /// The latest epoch that the log has seen from this producer.
        last_epoch: i16,
    },
    /// The transaction marker comes from a fenced transaction coordinator.
    #[error(
        "coordinator epoch {epoch} of producer {producer_id} in {topic_partition} is below the last seen {last_epoch}"
    )]
    TransactionCoordinatorFenced {
        /// The partition to which the rejected transaction marker was sent.
        topic_partition: TopicPartition,
        /// The id of the producer whose transaction the rejected marker would end.
        producer_id: i64,
        /// The coordinator epoch of the marker.
        epoch: i32,
        /// The coordinator epoch that the log has seen.
        last_epoch: i32,
    },
    /// A batch that is not transactional while its producer has an open transaction.
    #[error(
        "producer {producer_id} sent a non-transactional batch to {topic_partition} inside a transaction"
    )]
    InvalidTxnState {
        /// The partition to which the non-transactional batch was sent.
        topic_partition: TopicPartition,
        /// The id of the producer that has an open transaction.
        producer_id: i64,
    },
    /// The batch's header is invalid, for example a producer id without epoch or sequence, or decreasing
    /// offsets.
    #[error("invalid batch for {topic_partition}: {reason}")]
    InvalidBatch {
        /// The partition to which the invalid batch was sent.
        topic_partition: TopicPartition,
        /// A description of what is wrong with the batch's header.
        reason: String,
    },
    /// The number of producer ids that this process remembers has reached its cap, or their memory is full.
    #[error("cannot add a producer id to {topic_partition}: {}", limit.map_or_else(
        || "the producers that may still retry do not fit in memory".to_owned(),
        |limit| format!("the limit of {limit} producer ids is reached"),
    ))]
    TooManyProducerIds {
        /// The partition on which a new producer id was refused.
        topic_partition: TopicPartition,
        /// The maximum number of producer ids in all logs together, or `None` if memory is the limit.
        limit: Option<usize>,
    },
    /// The active segment is full, and `max.segments` allows no new segment.
    #[error("cannot roll a full segment of {topic_partition}: max.segments = {limit} is reached")]
    TooManySegments {
        /// The partition whose log cannot start a new segment.
        topic_partition: TopicPartition,
        /// The maximum number of segments in all logs together.
        limit: usize,
    },
    /// The active segment is full, and there is no memory for a new segment.
    #[error(
        "{topic_partition} has a full segment and no memory for another: raise memory.budget.bytes or delete segments"
    )]
    SegmentMemoryExhausted {
        /// The partition whose log has no memory for a new segment.
        topic_partition: TopicPartition,
    },
    /// The segments on disk do not fit in the memory budget.
    #[error(
        "the log directories hold {segments} segments, which need {needed_bytes} bytes of memory; segments may use at most {limit_bytes} bytes: raise memory.budget.bytes"
    )]
    SegmentsExceedBudget {
        /// The number of segments found on disk.
        segments: usize,
        /// The memory that the segments on disk need, in bytes.
        needed_bytes: u64,
        /// The limit of the memory budget for segments, in bytes.
        limit_bytes: u64,
    },
    /// There are more segments on disk than `max.segments` allows.
    #[error(
        "the log directories hold {segments} segments besides the active ones, but max.segments is {limit}: raise or unset it"
    )]
    SegmentsExceedCap {
        /// The number of sealed segments found on disk.
        segments: usize,
        /// The configured value of `max.segments`.
        limit: usize,
    },
    /// The batch is larger than the maximum segment size.
    #[error(
        "a batch of {size_bytes} bytes does not fit into a segment of {limit_bytes} bytes ({topic_partition})"
    )]
    BatchTooLarge {
        /// The partition to which the oversized batch was sent.
        topic_partition: TopicPartition,
        /// The size of the oversized batch, in bytes.
        size_bytes: u64,
        /// The topic's `segment.bytes`, which the batch exceeds.
        limit_bytes: u64,
    },
    /// `append_as_is` was given an offset below the log end.
    #[error("offset {offset} cannot be appended to {topic_partition}: the log ends at {expected}")]
    UnexpectedOffset {
        /// The partition to which a batch with an unexpected offset was appended.
        topic_partition: TopicPartition,
        /// The base offset of the rejected batch.
        offset: i64,
        /// The log end offset.
        expected: i64,
    },
    /// Another process (or another part of this one) uses the log directory.
    #[error(
        "log directory {} is in use by another process (its {} file is locked)", path.display(), crate::dir::log_dir::LOCK_FILE
    )]
    DirLocked {
        /// The path of the log directory that is already locked.
        path: PathBuf,
    },
    /// The same log directory is configured under two paths.
    #[error("{} and {} are the same directory: list it only once", path.display(), other.display())]
    DirNamedTwice {
        /// The later of the two configured paths that name the same log directory.
        path: PathBuf,
        /// The earlier of the two configured paths that name the same log directory.
        other: PathBuf,
    },
    /// `meta.properties` is missing something, or belongs to another node or cluster.
    #[error("{}: {reason}", path.display())]
    MetaProperties {
        /// The path of the `meta.properties` file.
        path: PathBuf,
        /// What is wrong with `meta.properties`, and how to fix it.
        reason: String,
    },
    /// A partition's directory belongs to an earlier or later topic of the same name, which has another topic id.
    #[error("{} belongs to topic id {found}, not {expected}", path.display())]
    TopicIdMismatch {
        /// The partition directory that has the unexpected topic id.
        path: PathBuf,
        /// The topic id found in the directory's `partition.metadata` file.
        found: weir_protocol::wire::Uuid,
        /// The topic id according to the cluster metadata.
        expected: weir_protocol::wire::Uuid,
    },
    /// The operation does not apply to this partition, for example because it has no log on this broker.
    #[error("{topic_partition}: {reason}")]
    UnknownLog {
        /// The partition that the refused operation named.
        topic_partition: TopicPartition,
        /// The reason why the refused operation does not apply to this partition.
        reason: &'static str,
    },
    /// The log is in a directory that cannot be used now; it must not be recreated in another.
    #[error("{topic_partition} is in the log directory with id {directory}, which is missing or offline")]
    HomeOffline {
        /// The partition whose log directory is offline.
        topic_partition: TopicPartition,
        /// The `directory.id` of the log directory that holds the partition.
        directory: weir_protocol::wire::Uuid,
    },
    /// No log directory is usable.
    #[error("no usable log directory: {reason}")]
    NoLogDir {
        /// The reason why no log directory is usable.
        reason: String,
    },
}

impl StorageError {
    /// Whether the storage operation that failed with this error may succeed if it is retried unchanged.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Io { .. }
            | Self::ReadOnly { .. }
            | Self::TooManyProducerIds { .. }
            | Self::SegmentMemoryExhausted { .. }
            | Self::TooManySegments { .. }
            | Self::HomeOffline { .. }
            | Self::Closed { .. } => true,
            Self::OffsetOutOfRange { .. }
            | Self::SegmentGap { .. }
            | Self::CorruptBatch { .. }
            | Self::CorruptFile { .. }
            | Self::OutOfOrderSequence { .. }
            | Self::InvalidProducerEpoch { .. }
            | Self::TransactionCoordinatorFenced { .. }
            | Self::InvalidTxnState { .. }
            | Self::InvalidBatch { .. }
            | Self::BatchTooLarge { .. }
            | Self::UnexpectedOffset { .. }
            | Self::SegmentsExceedBudget { .. }
            | Self::SegmentsExceedCap { .. }
            | Self::DirLocked { .. }
            | Self::DirNamedTwice { .. }
            | Self::MetaProperties { .. }
            | Self::TopicIdMismatch { .. }
            | Self::UnknownLog { .. }
            | Self::NoLogDir { .. } => false,
        }
    }

    /// True when the disk is the cause (full, read-only, broken), so that a producer should get a storage error.
    pub fn is_disk_failure(&self) -> bool {
        matches!(self, Self::Io { .. } | Self::ReadOnly { .. } | Self::HomeOffline { .. })
    }

    pub(crate) fn is_out_of_space(&self) -> bool {
        matches!(self, Self::Io { source, .. } if crate::fs::reserve::is_out_of_space(source))
    }

    pub(crate) fn corrupt(path: &Path, reason: impl Into<String>) -> Self {
        Self::CorruptFile { path: path.to_path_buf(), reason: reason.into() }
    }
}

/// Adds the failed operation and its path to an operating system error.
pub(crate) trait IoContext<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, StorageError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, StorageError> {
        self.map_err(|source| StorageError::Io { action, path: path.to_path_buf(), source })
    }
}
