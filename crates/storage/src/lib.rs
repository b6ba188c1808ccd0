//! One partition's log in Kafka's own files, and the log directories that hold them.
//!
//! Synchronous code, called by the broker from its threads. Start at [`LogManager`] (all logs of all directories) or
//! [`Log`] (one partition); [`LogDir`] is a locked directory. Files are Kafka's byte for byte, so a directory written
//! by one can be opened by the other. Formats live in the file of their name: `offset_index.rs`, `time_index.rs`,
//! `transaction_index.rs`, `snapshot.rs`, `leader_epoch.rs`, `partition_metadata.rs`, `checkpoint.rs`.
//!
//! Invariants: no file is written outside of [`disk`]; nothing is allocated by a length that a file claims; memory
//! grows only with counts (segments, producer ids), and `memory_bytes` functions say how much; corrupt data that can
//! be derived from the log is rebuilt with a warning and counted in [`StorageCounters`]; other corruption is an
//! explicit error.

mod charge;
mod config;
mod counters;
mod dir;
mod error;
mod fs;
pub mod fuzz;
mod log;
mod manager;
mod offsets;
mod producer;
mod segment;
mod sync;
mod topic_partition;

pub use dir::{checkpoint, log_dir, partition_metadata};
pub use fs::{disk, faults};
pub use log::{capture, leader_epoch};
pub use producer::snapshot as producer_snapshot;
pub use segment::{offset_index, time_index, transaction_index};

pub use config::LogConfig;
pub use counters::{FlushTimes, StorageCounters};
pub use dir::backlog::RecoveryBacklog;
pub use dir::log_dir::{LogDir, MetaProperties};
pub use error::StorageError;
pub use fs::file_handles::{FileHandle, FileHandles};
pub use fs::page_cache::{has_cachestat, load_into_page_cache};
pub use fs::preallocation::RoomQuota;
pub use fs::probe::probe_device;
pub use fs::reserve::ReserveGuard;
pub use fs::spool::Spool;
pub use log::append::{AppendInfo, AppendOptions};
pub use log::checked_read::{CheckResources, check_ahead};
pub use log::cleaner::{CleanerBacklog, CleanerConfig, CleanerError, CleanerStats};
pub use log::maintenance::{MovedLogStart, Retained};
pub use log::partial::PartialBatch;
pub use log::read::{FileRange, Isolation, LogRead};
pub use log::replicated::{Replicated, batch_size_bytes};
pub use log::scrub::{ScrubReport, Scrubber};
pub use log::tiered::{RemoteStart, SealedSegment, Tiering};
pub use log::time::{BatchRange, in_memory};
pub use log::{Damage, Log, LogOptions, LogShared};
pub use manager::{
    Claim, LogManager, LogManagerConfig, LogTopics, MoveError, MovingLog, PlannedMove, StartSummary,
};
pub use offsets::{HighWatermark, LastStableOffset, LogEndOffset, LogStartOffset, RecoveryPoint};
pub use producer::quota::ProducerIdQuota;
pub use producer::state::{ActiveProducer, AppendOrigin};
pub use segment::LOG_SUFFIX;
pub use segment::quota::SegmentQuota;
pub use topic_partition::{DirName, TopicPartition, parse_dir_name};
