//! One partition's log: its segments, its offsets, its producers, and their locking.
//!
//! Writers (appends, truncation, retention) take turns on one lock per log and hold it across one `pwritev`. A flush
//! releases it for its sync; closing, truncating and the repair after a failed sync hold it across theirs.
//! Readers do not take it: they use the types in `state/`, each of which states its invariant, and
//! the size of a segment moves only after a batch is completely written. The calls are spread over `append.rs`,
//! `read.rs`, `time.rs`, `flush.rs`, `repair.rs`, `truncate.rs`, `maintenance.rs`; how a log is opened is in
//! `recovery/`.
//!
//! `sync/rank.rs` has the order of the locks, and `invariants.rs` what must hold before each write.
//!
//! A watcher registers before it reads the log end, with a memory fence on each side, or it could miss an append
//! between the two. A batch is readable before the log end offset has moved past it, so an offset beyond the end is
//! checked again under the writer's lock.
//!
//! A new topic can reuse the file paths of a deleted one. A closed log therefore opens no file (`HandleSlot::retire`),
//! and files are removed under the removal lock of `Lifecycle`.

mod abort_check;
mod aborted;
pub(crate) mod append;
mod body;
pub mod capture;
pub(crate) mod checked_read;
pub(crate) mod cleaner;
mod compacted;
mod flush;
mod invariants;
pub mod leader_epoch;
mod log_file;
pub(crate) mod maintenance;
pub(crate) mod mirror;
pub(crate) mod partial;
pub(crate) mod read;
mod recent;
pub(crate) mod recovery;
mod repair;
pub(crate) mod replicated;
mod roll;
mod roll_marker;
#[cfg(test)]
mod schedules;
pub(crate) mod scrub;
mod spooled;
mod state;
pub(crate) mod tiered;
pub(crate) mod time;
mod truncate;
mod watermark;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use weir_protocol::wire::Uuid;

use crate::config::LogConfig;
use crate::counters::StorageCounters;
use crate::dir::log_dir::LogDir;
use crate::error::StorageError;
use crate::fs::disk::Disk;
use crate::fs::file_handles::FileHandles;
use crate::fs::preallocation::{Preallocation, RoomQuota};
use crate::log::leader_epoch::LeaderEpochs;
use crate::log::partial::Excess;
use crate::log::recent::RecentBatches;
use crate::log::state::{Aborts, Integrity, Lifecycle, Offsets, SegmentList, Unsynced};
use crate::offsets::{HighWatermark, LastStableOffset, LogEndOffset, LogStartOffset, RecoveryPoint};
use crate::producer::quota::ProducerIdQuota;
use crate::producer::state::{ActiveProducer, ProducerState};
use crate::segment::index_file::Place;
use crate::segment::quota::{SegmentAccount, SegmentQuota};
use crate::segment::{IndexBuilder, Segment};
use crate::sync::rank::{ABORTS_CHECK, ABORTS_REBUILD, RECENT_BATCHES, SHORTENING, SPOOL_COPY, WRITER};
use crate::sync::{Mutex, RwLock};
use crate::topic_partition::TopicPartition;

/// The most disk space preallocated by all logs together.
const PREALLOCATION_BYTES: u64 = 1 << 30;

/// The caches and limits that all logs of a process share.
#[derive(Debug)]
pub struct LogShared {
    /// The cache of open files that all logs share.
    pub handles: FileHandles,
    /// The producer state of all logs, and its limit.
    pub producer_ids: Arc<ProducerIdQuota>,
    /// The quota that counts and limits the segments of all logs together.
    pub segments: Arc<SegmentQuota>,
    /// The quota of preallocated disk space.
    pub room: Arc<RoomQuota>,
    /// `producer.id.expiration.ms`.
    pub producer_id_expiration_ms: AtomicI64,
    /// How long a read-only log waits before it tries to write again, in milliseconds.
    pub probe_interval_ms: i64,
    /// The event counters of all logs.
    pub counters: StorageCounters,
    captured: capture::Captured,
}

impl LogShared {
    /// Uses the defaults: segments are unlimited, producer ids expire after a day, and a read-only log retries every second.
    pub fn new(handles: FileHandles, producer_ids: Arc<ProducerIdQuota>) -> Self {
        Self {
            handles,
            producer_ids,
            segments: SegmentQuota::new(usize::MAX),
            room: RoomQuota::new(PREALLOCATION_BYTES),
            producer_id_expiration_ms: AtomicI64::new(86_400_000),
            probe_interval_ms: 1000,
            counters: StorageCounters::default(),
            captured: capture::Captured::default(),
        }
    }
}

/// The options with which a partition's log is opened.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// The partition that the log stores.
    pub topic_partition: TopicPartition,
    /// The topic's id, for `partition.metadata`. `None` for logs that have none (the metadata log).
    pub topic_id: Option<Uuid>,
    /// The partition's directory, created if it is missing.
    pub dir: PathBuf,
    /// The topic's log configuration.
    pub config: Arc<LogConfig>,
    /// Whether the previous shutdown was clean, so that no recovery is needed.
    pub clean: bool,
    /// The log's recovery point from `recovery-point-offset-checkpoint`; 0 when unknown. With -1, recovery also keeps the
    /// segments after an offset gap.
    pub recovery_point: i64,
    /// The log start offset from `log-start-offset-checkpoint`; 0 when unknown.
    pub log_start_offset: i64,
    /// True when the log was compacted at some time, so that offsets may have gaps.
    pub compacted: bool,
    /// True when every append was synced before the next one (the metadata log): only the last batch can be torn. Startup then
    /// refuses to truncate whole batches that follow a corrupt one.
    pub synced_appends: bool,
    /// The wall clock, ms.
    pub now_ms: i64,
}

/// The reason and retry state of a read-only log.
#[derive(Debug, Clone)]
pub(crate) struct ReadOnly {
    /// The free bytes of the disk at the last failure, if that was for lack of space.
    free_bytes: Option<u64>,
    reason: Arc<str>,
    last_probe_ms: i64,
}

/// The mutable state of a log that appends, truncation and retention use under the log's writer lock.
#[derive(Debug)]
pub(crate) struct Writer {
    active: Arc<Segment>,
    producers: ProducerState,
    /// The offsets of the log's producer snapshot files, in ascending order.
    snapshots: Vec<i64>,
    index: IndexBuilder,
    /// Timestamp of the first batch of the active segment, once known.
    first_timestamp: Option<i64>,
    segment_created_ms: i64,
    jitter_ms: i64,
    current_epoch: i32,
    read_only: Option<ReadOnly>,
    excess: Excess,
    /// The blocks preallocated after the end of the active segment.
    preallocation: Preallocation,
    closed: bool,
    /// Whether an invariant was found violated, after which the log accepts no change.
    has_violation: bool,
    /// Whether anything was written since the log was opened.
    touched: bool,
    /// The offset up to which the sync in progress makes the log durable. A truncation lowers it.
    syncing_to: i64,
    /// A truncation that failed halfway. The log rejects writes until it is finished.
    truncation: Option<truncate::Truncation>,
}

/// The position and the offset range of a batch that is known to be corrupt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The base offset of the segment that contains the corrupt batch.
    pub segment_base_offset: i64,
    /// Where in the segment the corrupt batch begins.
    pub position: u64,
    /// The first offset of the corrupt range, which cannot be read.
    pub first_offset: i64,
    /// The first offset after the corrupt range that is known to be readable.
    pub end_offset: i64,
    /// A description of what is wrong with the corrupt batch.
    pub reason: String,
}

/// One partition's log.
pub struct Log {
    shared: Arc<LogShared>,
    log_dir: Arc<LogDir>,
    topic_partition: TopicPartition,
    topic_id: Option<Uuid>,
    dir: PathBuf,
    /// The log belongs to a cluster member rather than a standalone server.
    is_replicated: bool,
    /// [`LogOptions::synced_appends`].
    has_synced_appends: bool,
    config: RwLock<Arc<LogConfig>>,
    writer: Mutex<Writer, WRITER>,
    segments: SegmentList,
    offsets: Offsets,
    unsynced: Unsynced,
    lifecycle: Lifecycle,
    integrity: Integrity,
    tier: tiered::TierState,
    cleaning: cleaner::Cleaning,
    epochs: Mutex<LeaderEpochs>,
    recent: Mutex<RecentBatches, RECENT_BATCHES>,
    /// A lock that is held while a large batch is copied from its temporary spool file into the log.
    spool_copy: Mutex<(), SPOOL_COPY>,
    /// Keeps a truncation from shortening a segment whose batches a flush is verifying.
    shortening: Mutex<(), SHORTENING>,
    aborts: Aborts,
    /// Held during a step of [`Self::check_aborts`], so that readers share it.
    aborts_check: Mutex<(), ABORTS_CHECK>,
    /// Held while a transaction index is rebuilt, because all rebuilds of it use one temporary file.
    aborts_rebuild: Mutex<(), ABORTS_REBUILD>,
    last_append_ms: AtomicI64,
    segment_account: Arc<SegmentAccount>,
    origin: recovery::summarized::Origin,
    /// [`Self::recovered_end`], or -1.
    recovered_end: i64,
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log")
            .field("topic_partition", &self.topic_partition)
            .field("log_start", &self.log_start_offset())
            .field("log_end", &self.log_end_offset())
            .finish_non_exhaustive()
    }
}

impl Log {
    /// The partition that this log stores.
    pub fn topic_partition(&self) -> &TopicPartition {
        &self.topic_partition
    }

    /// The topic's id.
    pub fn topic_id(&self) -> Option<Uuid> {
        self.topic_id
    }

    /// The partition's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The log directory that contains this log.
    pub fn log_dir(&self) -> &Arc<LogDir> {
        &self.log_dir
    }

    /// The current log configuration.
    pub fn config(&self) -> Arc<LogConfig> {
        Arc::clone(&self.config.read())
    }

    /// Replaces the log configuration. It applies from the next operation on.
    pub fn set_config(&self, config: Arc<LogConfig>) {
        if config.compact {
            self.integrity.mark_compacted();
        }
        self.unsynced.set_flush_messages(config.flush_messages);
        *self.config.write() = config;
    }

    /// The first offset that can be read.
    pub fn log_start_offset(&self) -> LogStartOffset {
        LogStartOffset(self.offsets.log_start())
    }

    /// The offset that the next record will get.
    pub fn log_end_offset(&self) -> LogEndOffset {
        LogEndOffset(self.offsets.log_end())
    }

    /// The log end offset that recovery found, if the log was new, or was opened after a crash or from a copy. Any later
    /// records from before are lost, and new ones have their offsets.
    pub fn recovered_end(&self) -> Option<i64> {
        Some(self.recovered_end).filter(|end| *end >= 0)
    }

    /// The first offset that is not on all in-sync replicas; with one replica the log end offset.
    pub fn high_watermark(&self) -> HighWatermark {
        HighWatermark(self.offsets.high_watermark())
    }

    /// The first offset of an open transaction, between the log start and the high watermark.
    pub fn last_stable_offset(&self) -> LastStableOffset {
        self.refresh_first_unstable();
        LastStableOffset(self.offsets.last_stable())
    }

    /// The offset below which everything is synced to disk.
    pub fn recovery_point(&self) -> RecoveryPoint {
        RecoveryPoint(self.unsynced.recovery_point())
    }

    /// Whether the log currently refuses writes with [`StorageError::ReadOnly`].
    pub fn is_read_only(&self) -> bool {
        self.lifecycle.is_read_only()
    }

    /// Why writes fail, if they do.
    pub fn read_only_reason(&self) -> Option<Arc<str>> {
        if !self.is_read_only() {
            return None;
        }
        self.writer.lock().read_only.as_ref().map(|read_only| Arc::clone(&read_only.reason))
    }

    /// The total size of the log's segments in bytes, excluding their indexes.
    pub fn size_bytes(&self) -> u64 {
        self.segments.read().iter().map(|segment| segment.size_bytes()).sum()
    }

    /// The number of segments.
    pub fn segment_count(&self) -> usize {
        self.segments.read().len()
    }

    /// Base offset and size of each segment, oldest first.
    pub fn segments(&self) -> Vec<(i64, u64)> {
        self.segments.read().iter().map(|segment| (segment.base_offset, segment.size_bytes())).collect()
    }

    /// The base offset of the active segment.
    pub fn active_base_offset(&self) -> i64 {
        self.segments.read().last().map_or(0, |segment| segment.base_offset)
    }

    /// The newest leader epoch that the log has seen.
    pub fn latest_epoch(&self) -> Option<i32> {
        self.epochs.lock().latest().map(|entry| entry.epoch)
    }

    /// A copy of the leader epochs.
    pub fn leader_epochs(&self) -> LeaderEpochs {
        self.epochs.lock().clone()
    }

    /// The leader epoch that contains `offset`.
    pub fn epoch_for_offset(&self, offset: i64) -> Option<i32> {
        self.epochs.lock().epoch_for_offset(offset)
    }

    /// The end offset of a leader epoch, from [`LeaderEpochs::end_offset_for`].
    pub fn end_offset_for_epoch(&self, epoch: i32) -> Option<(i32, i64)> {
        let log_end = self.settled_log_end().get();
        self.epochs.lock().end_offset_for(epoch, log_end)
    }

    /// Notes that a leader epoch begins at the log end, before its first batch.
    ///
    /// # Errors
    /// [`StorageError::Io`] when the checkpoint cannot be written; the epoch is still recorded in memory.
    pub fn begin_leader_epoch(&self, epoch: i32) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        // A leader's log is right by definition.
        self.forget_unverified_gap();
        // Recovery would accept a complete batch of the previous leader, and it would then lie within this epoch.
        self.discard_partial(&mut writer);
        self.assign_epoch(&mut writer, epoch, self.log_end_offset().get())
    }

    pub(crate) fn assign_epoch(
        &self,
        writer: &mut Writer,
        epoch: i32,
        offset: i64,
    ) -> Result<(), StorageError> {
        if epoch <= writer.current_epoch {
            return Ok(());
        }
        if self.epochs.lock().assign(epoch, offset) {
            writer.current_epoch = epoch;
            self.write_epochs(writer, |epochs, disk| epochs.write_if_missing(disk, &self.dir))?;
        }
        Ok(())
    }

    /// Writes the leader epoch checkpoint file, unless the file is already up to date for the log end offset `log_end`.
    pub(crate) fn checkpoint_epochs(&self, writer: &Writer, log_end: i64) -> Result<(), StorageError> {
        if !self.epochs.lock().is_file_behind(log_end) {
            return Ok(());
        }
        self.write_epochs(writer, |epochs, disk| epochs.write_if_behind(disk, &self.dir, log_end))
    }

    /// Writes the leader epoch checkpoint from a copy of the epochs, so that no reader of them waits for the disk. Only the
    /// holder of the writer's lock changes them.
    fn write_epochs(
        &self,
        _writer: &Writer,
        write: impl FnOnce(&mut LeaderEpochs, &Disk) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut epochs = self.leader_epochs();
        write(&mut epochs, self.shared.handles.disk())?;
        let mut current = self.epochs.lock();
        // The copy differs only if it was written to the file.
        if *current != epochs {
            self.unsynced.mark_epochs_written();
        }
        *current = epochs;
        Ok(())
    }

    /// The path of the active segment's `.log` file.
    pub(crate) fn active_segment_path(&self) -> PathBuf {
        let base_offset = self.segments.read().last().map_or(0, |segment| segment.base_offset);
        self.place(base_offset).path(crate::segment::LOG_SUFFIX)
    }

    /// The producers that the log remembers, as DescribeProducers shows them. They are limited to `most` entries, because producers may have been added since the caller counted
    /// them.
    pub fn active_producers(&self, most: usize) -> Vec<ActiveProducer> {
        self.writer.lock().producers.active_producers(most)
    }

    /// The state of one producer, as DescribeProducers shows it.
    pub fn active_producer(&self, producer_id: i64) -> Option<ActiveProducer> {
        self.writer.lock().producers.active_producer(producer_id)
    }

    /// The number of producer ids for which the log keeps state.
    pub fn producer_count(&self) -> usize {
        self.writer.lock().producers.len()
    }

    /// The corrupt ranges that reads and the scrub have found.
    pub fn damages(&self) -> Vec<Damage> {
        self.integrity.damages()
    }

    /// The first offset of a gap that recovery found between two segments of a compacted log, above its recovery point.
    /// Compaction leaves such gaps, but so does a power failure that loses the end of a segment and keeps the next one. Without
    /// a roll marker, as in a log of Kafka, only another replica can tell the two apart.
    /// A cluster member finds the gap again after each restart, until it is forgotten.
    pub fn unverified_gap(&self) -> Option<i64> {
        Some(self.integrity.unverified_gap())
            .filter(|gap| (self.local_start_offset()..self.log_end_offset().get()).contains(gap))
    }

    /// The offset from which the next recovery must check the log: the recovery point, or an earlier [`Self::unverified_gap`].
    pub(crate) fn verified_end(&self) -> i64 {
        let gap = self.unverified_gap().filter(|_| self.is_replicated);
        self.recovery_point().get().min(gap.unwrap_or(i64::MAX))
    }

    /// Makes [`Self::unverified_gap`] return `None` from now on.
    pub fn forget_unverified_gap(&self) {
        self.integrity.forget_unverified_gap();
    }

    /// Records a corrupt range.
    pub(crate) fn record_corruption(&self, damage: Damage) {
        self.integrity.record(damage, &self.topic_partition, &self.shared.counters);
    }

    /// The estimated memory of this log in bytes, for the broker's memory accounting.
    pub fn memory_bytes(&self) -> usize {
        let segments: usize = {
            let segments = self.segments.read();
            segments.iter().map(|segment| segment.memory_bytes() + 16).sum::<usize>()
                + (segments.capacity() - segments.len()) * 8
        };
        let writer = {
            let writer = self.writer.lock();
            writer.producers.memory_bytes() + writer.snapshots.capacity() * 8
        };
        let epochs = self.epochs.lock().memory_bytes();
        std::mem::size_of::<Self>()
            + self.dir.as_os_str().len()
            + segments
            + writer
            + epochs
            + self.aborts.memory_bytes()
            + self.recent.lock().memory_bytes()
    }

    pub(crate) fn place(&self, base_offset: i64) -> Place<'_> {
        Place { handles: &self.shared.handles, dir: &self.dir, base_offset }
    }

    /// Whether every offset between the log start and the log end must exist, which holds unless the log is marked as
    /// compacted.
    pub(crate) fn is_contiguous(&self) -> bool {
        !self.integrity.is_compacted()
    }

    pub(crate) fn io_error(
        &self,
        action: &'static str,
        base_offset: i64,
        source: std::io::Error,
    ) -> StorageError {
        StorageError::Io { action, path: self.place(base_offset).path(crate::segment::LOG_SUFFIX), source }
    }

    /// Returns the segment that covers `offset`, and the base offset of the next segment if there is one.
    pub(crate) fn segment_for(&self, offset: i64) -> (Arc<Segment>, Option<i64>) {
        let segments = self.segments.read();
        let index = segments.partition_point(|segment| segment.base_offset <= offset).saturating_sub(1);
        let next = segments.get(index + 1).map(|segment| segment.base_offset);
        // The index is valid, because a log always has at least its active segment.
        (Arc::clone(&segments[index]), next)
    }

    /// Runs a lookup that reads the log's bounds and then the list of segments. If it fails while segments are being removed,
    /// it may have seen inconsistent state or a deleted file, so it is retried. If it fails because the log is closed, the
    /// error says so.
    pub(crate) fn retry_on_removal<T, E: From<StorageError>>(
        &self,
        mut lookup: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        let _no_truncation = self.segments.truncations().read();
        let _no_swap = self.pin_files();
        loop {
            let seen = self.segments.removals();
            let found = lookup();
            if found.is_ok() {
                return found;
            }
            if self.is_out_of_service() {
                return Err(StorageError::Closed { topic_partition: self.topic_partition.clone() }.into());
            }
            if self.segments.removals() == seen {
                return found;
            }
        }
    }

    /// True once the log is closed, or its partition deleted.
    pub fn is_out_of_service(&self) -> bool {
        self.lifecycle.is_out_of_service()
    }

    /// The log end offset after any append in progress. That batch is readable before the log end moves, and a reader that has
    /// read it must not get an out-of-range error.
    pub(crate) fn settled_log_end(&self) -> LogEndOffset {
        let written_end = self.offsets.written_end();
        // Wait only briefly for the append in progress, because it may be blocked on writing an index entry.
        let timeout = if self.log_dir.is_hung() { Duration::ZERO } else { Duration::from_millis(100) };
        if written_end > self.log_end_offset().get() && self.writer.try_lock_for(timeout).is_none() {
            return LogEndOffset(written_end);
        }
        self.log_end_offset()
    }

    /// All segments of the log, oldest first.
    pub(crate) fn all_segments(&self) -> Vec<Arc<Segment>> {
        self.segments.read().clone()
    }
}
