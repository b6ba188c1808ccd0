//! The local part of a tiered log (KIP-405): its own start offset, its retention, and the segments to copy.
//!
//! `log start <= local start`. Only the caller knows what is between them. As in Kafka, the log start of a tiered log
//! is always checkpointed, and the leader epochs reach back to it.

use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::config::LogConfig;
use crate::counters::count;
use crate::error::{IoContext, StorageError};
use crate::log::Log;
use crate::log::leader_epoch::{EpochEntry, LEADER_EPOCH_CHECKPOINT, LeaderEpochs};
use crate::log::read::FileRange;
use crate::producer::loader::ProducerLoader;
use crate::producer::snapshot;
use crate::producer::state::ProducerState;
use crate::segment::offset_index::INDEX_SUFFIX;
use crate::segment::time_index::TIME_INDEX_SUFFIX;
use crate::segment::transaction_index::TXN_INDEX_SUFFIX;
use crate::segment::{LOG_SUFFIX, Segment};
use crate::sync::{AtomicI64, Mutex};

/// How a log uses remote storage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Tiering {
    /// Tiered storage is disabled for this log, so the whole log is on the local disk.
    #[default]
    Off,
    /// Remote segments stay readable and nothing more is copied. Retention moves the log start, as for a local log.
    ReadOnly,
    /// Closed segments are copied, and local retention deletes only copied segments.
    Copying {
        /// `local.retention.ms`, -1 for no limit.
        local_retention_ms: i64,
        /// `local.retention.bytes`, -1 for no limit.
        local_retention_bytes: i64,
    },
}

/// A log's tiered storage state: its tiering mode and the offsets that separate its local and remote parts.
#[derive(Debug)]
pub(crate) struct TierState {
    /// The log's tiered storage mode. It is changed only while the log's writer lock is held.
    mode: Mutex<Tiering>,
    /// No local segment begins below this offset.
    pub(super) local_floor: AtomicI64,
    /// Everything below this offset is durable in remote storage.
    pub(super) copied_end: AtomicI64,
}

impl TierState {
    pub(super) fn new(is_tiered: bool, first_base: i64) -> Self {
        // Creates a log's initial tiering state. No local segment is deleted until the caller has set the mode and reported
        // what is copied.
        let waiting = Tiering::Copying { local_retention_ms: -1, local_retention_bytes: -1 };
        Self {
            mode: Mutex::new(if is_tiered { waiting } else { Tiering::Off }),
            local_floor: AtomicI64::new(if is_tiered { first_base } else { 0 }),
            copied_end: AtomicI64::new(0),
        }
    }
}

/// A closed segment with its files open, so that they stay readable whatever happens to the log.
#[derive(Debug)]
pub struct SealedSegment {
    /// The segment's base offset.
    pub base_offset: i64,
    /// The base offset of the next segment.
    pub next_offset: i64,
    /// The size of the batches in the segment's `.log` file, in bytes.
    pub size_bytes: u64,
    /// The segment's largest timestamp or, if it has none, the time of its last write.
    pub max_timestamp_ms: i64,
    /// The segment's open `.log` file.
    pub log: File,
    /// The segment's open `.index` file.
    pub offset_index: File,
    /// The segment's open `.timeindex` file.
    pub time_index: File,
    /// The `.txnindex` file, if a transaction was aborted in this segment.
    pub transaction_index: Option<File>,
    /// The producer snapshot as of the end of this segment.
    pub producer_snapshot: File,
    /// The leader epochs from the log start offset to the end of this segment.
    pub leader_epochs: LeaderEpochs,
}

/// The offsets, leader epochs and producer snapshot that a follower restores from tiered storage, so that its local log can
/// start after a remote segment.
#[derive(Debug)]
pub struct RemoteStart {
    offsets: Range<i64>,
    leader_epochs: LeaderEpochs,
    producer_snapshot: FileRange,
}

impl RemoteStart {
    /// Creates the state that a follower restores from a remote segment. `offsets` range from the leader's log start to the
    /// end of that segment. The snapshot is untrusted.
    pub fn new(offsets: Range<i64>, leader_epochs: LeaderEpochs, producer_snapshot: FileRange) -> Self {
        Self { offsets, leader_epochs, producer_snapshot }
    }
}

impl Log {
    /// How the log uses remote storage.
    pub fn tiering(&self) -> Tiering {
        *self.tier.mode.lock()
    }

    /// Changes how the log uses remote storage. [`Tiering::Off`] moves the log start to the local start.
    pub fn set_tiering(&self, mode: Tiering) {
        let mut writer = self.writer.lock();
        *self.tier.mode.lock() = mode;
        if mode == Tiering::Off {
            self.tier.copied_end.store(0, Ordering::Release);
            self.advance_log_start(&mut writer, self.local_start_offset());
        }
        self.note_log_start(&writer);
    }

    /// The first offset that can be read from local segments.
    pub fn local_start_offset(&self) -> i64 {
        self.tier.local_floor.load(Ordering::Acquire).max(self.log_start_offset().get())
    }

    /// Lets local retention delete the segments below `offset`. Their remote copies, and the metadata of those copies, must
    /// already be durable.
    pub fn set_copied_end(&self, offset: i64) {
        self.tier.copied_end.store(offset, Ordering::Release);
    }

    /// The log configuration that governs the deletion of local segments. While the log is copied to remote storage, it has
    /// the local retention limits.
    pub(super) fn local_retention(&self, config: Arc<LogConfig>) -> Arc<LogConfig> {
        match self.tiering() {
            Tiering::Copying { local_retention_ms, local_retention_bytes } => Arc::new(LogConfig {
                retention_ms: local_retention_ms,
                retention_bytes: local_retention_bytes,
                ..LogConfig::clone(&config)
            }),
            _ => config,
        }
    }

    /// If segments are being copied to remote storage, the offset from which they are not copied yet, so that retention must
    /// keep them.
    pub(super) fn deletable_end(&self) -> Option<i64> {
        let copied_end = self.tier.copied_end.load(Ordering::Acquire);
        matches!(self.tiering(), Tiering::Copying { .. })
            .then(|| copied_end.max(self.log_start_offset().get()))
    }

    /// Returns the number and the total bytes of the sealed segments that end above `offset`, and the bytes of the active
    /// segment.
    pub fn segments_above(&self, offset: i64) -> (usize, u64, u64) {
        let segments = self.segments.read();
        let first = segments.partition_point(|segment| segment.base_offset <= offset).saturating_sub(1);
        let Some((active, closed)) = segments.get(first..).unwrap_or_default().split_last() else {
            return (0, 0, 0);
        };
        (closed.len(), closed.iter().map(|segment| segment.size_bytes()).sum(), active.size_bytes())
    }

    /// The segment that holds `offset`, if it is closed and ends at or below the last stable offset. It is synced first:
    /// a crash must not leave the local log shorter than the remote one.
    ///
    /// # Errors
    /// [`StorageError::Io`], [`StorageError::Closed`]; [`StorageError::CorruptFile`] for an index that cannot be rebuilt.
    pub fn segment_to_copy(&self, offset: i64, now_ms: i64) -> Result<Option<SealedSegment>, StorageError> {
        self.retry_on_removal(|| self.segment_to_copy_once(offset, now_ms))
    }

    fn segment_to_copy_once(&self, offset: i64, now_ms: i64) -> Result<Option<SealedSegment>, StorageError> {
        let (segment, next) = self.segment_for(offset);
        let Some(next_offset) = next.filter(|next| *next <= self.last_stable_offset().get()) else {
            return Ok(None);
        };
        self.flush_to(next_offset, now_ms)?;
        let (disk, place) = (self.shared.handles.disk(), self.place(segment.base_offset));
        // Look up each of the segment's three indexes before the copy to remote storage, because a lookup rebuilds an index
        // that is missing or corrupt.
        let (timestamp, _) = self.max_timestamp_of(&segment)?;
        self.check_transaction_index(
            &segment,
            next_offset,
            segment.base_offset < self.aborts.unverified_end,
        )?;
        self.find_in(&segment, next_offset - 1, segment.size_bytes())?;
        let path = place.path(LOG_SUFFIX);
        let max_timestamp_ms =
            if timestamp >= 0 { timestamp } else { disk.modified_ms(&path).context("stat", &path)? };
        let open = |suffix| disk.open_read(&place.path(suffix)).context("open", &place.path(suffix));
        let optional = |path: std::path::PathBuf| match disk.open_read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some).context("open", &path),
        };
        let mut leader_epochs = self.leader_epochs();
        leader_epochs.truncate_from_end(next_offset);
        let sealed = SealedSegment {
            base_offset: segment.base_offset,
            next_offset,
            size_bytes: segment.size_bytes(),
            max_timestamp_ms,
            // Open the optional transaction index before the other files, because a segment's deletion removes it last.
            transaction_index: optional(place.path(TXN_INDEX_SUFFIX))?,
            producer_snapshot: self.durable_snapshot(next_offset, now_ms)?,
            log: open(LOG_SUFFIX)?,
            offset_index: open(INDEX_SUFFIX)?,
            time_index: open(TIME_INDEX_SUFFIX)?,
            leader_epochs,
        };
        // Check that the log was not deleted meanwhile, because the files just opened could then belong to a new topic.
        self.ensure_in_service(&self.writer.lock())?;
        Ok(Some(sealed))
    }

    /// The producer snapshot at `offset`, synced, and rebuilt if it was lost. Once the segments below it are only remote,
    /// nothing else records which transactions are open there.
    fn durable_snapshot(&self, offset: i64, now_ms: i64) -> Result<File, StorageError> {
        let (disk, path) = (self.shared.handles.disk(), snapshot::path(&self.dir, offset));
        match snapshot::read(disk, &self.dir, offset, |_| {}) {
            Err(StorageError::CorruptFile { reason, .. }) => {
                let mut older = {
                    let writer = self.writer.lock();
                    self.ensure_in_service(&writer)?;
                    writer.snapshots.clone()
                };
                tracing::warn!(path = %path.display(), reason, "rebuilding a producer snapshot from the log");
                count(&self.shared.counters.files_rebuilt, 1);
                let (handles, counters, segments) =
                    (&self.shared.handles, &self.shared.counters, &self.all_segments());
                let loader = ProducerLoader {
                    handles,
                    counters,
                    dir: &self.dir,
                    segments,
                    now_ms,
                    high_watermark: offset,
                };
                let mut state = ProducerState::new(Arc::clone(&self.shared.producer_ids));
                loader.load(&mut state, &mut older, offset, offset - 1, &mut |_, _| {})?;
                let mut writer = self.writer.lock();
                self.ensure_in_service(&writer)?;
                snapshot::write(disk, &self.dir, offset, state.snapshot_entries())?;
                if let Err(at) = writer.snapshots.binary_search(&offset) {
                    writer.snapshots.insert(at, offset);
                }
            }
            checked => checked?,
        }
        let file = disk.open_read(&path).context("open", &path)?;
        // Not simulated: no flush covers a snapshot below the recovery point that was rebuilt, or that Kafka wrote.
        disk.sync_data(&file, &path).context("sync", &path)?;
        Ok(file)
    }

    /// Adds the leader epochs of the log's remote segments, oldest first, before the epochs that the log knows. This is
    /// needed because a lost epoch checkpoint is rebuilt from local batches only, and Kafka deletes remote segments whose
    /// epochs it does not know.
    ///
    /// # Errors
    /// [`StorageError::Io`] when the checkpoint cannot be written.
    pub fn restore_epochs(&self, older: &[EpochEntry]) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        let epochs = self.leader_epochs();
        let mut all = LeaderEpochs::default();
        for entry in older.iter().chain(epochs.entries()) {
            all.assign(entry.epoch, entry.start_offset);
        }
        all.truncate_from_start(self.log_start_offset().get());
        all.write_if_missing(self.shared.handles.disk(), &self.dir)?;
        writer.current_epoch = all.latest().map_or(-1, |entry| entry.epoch);
        *self.epochs.lock() = all;
        Ok(())
    }

    /// Removes all local records and continues after a remote segment, with its leader epochs and producers. Until the last
    /// step the log is empty at its start offset, so after a failure or a crash the follower starts from remote storage again.
    ///
    /// # Errors
    /// [`StorageError::CorruptFile`] for the snapshot; otherwise as [`Self::truncate_fully_and_start_at`].
    pub fn start_after_remote(&self, remote: RemoteStart, now_ms: i64) -> Result<(), StorageError> {
        let RemoteStart { offsets, leader_epochs, producer_snapshot } = remote;
        let (disk, start, end) =
            (self.shared.handles.disk(), offsets.start.clamp(0, offsets.end), offsets.end);
        self.set_copied_end(0);
        self.truncate_fully_and_start_at(start, now_ms)?;
        let mut writer = self.writer.lock();
        self.ensure_in_service(&writer)?;
        self.log_dir.persist_log_starts(self.note_log_start(&writer))?;

        let path = snapshot::path(&self.dir, end);
        // Not simulated (directory): a file system that reorders the changes of a directory could keep the new segment without
        // it.
        let copied = disk.replace_buffered(&path, ".tmp", true, |out| {
            let (mut window, mut position) = ([0; 8192], 0);
            loop {
                match producer_snapshot.read_at(&mut window, position)? {
                    0 => return Ok(()),
                    count => {
                        out.write_all(&window[..count])?;
                        position += count as u32;
                    }
                }
            }
        });
        copied.context("write", &path)?;
        // Record the producer snapshot's offset before verifying the file, so that the next attempt removes it after a
        // failure.
        writer.snapshots.push(end);
        writer.producers.set_map_end_offset(end);
        snapshot::read(disk, &self.dir, end, |_| {})?;
        let mut epochs = LeaderEpochs::default();
        for entry in leader_epochs.entries().iter().filter(|entry| entry.start_offset < end) {
            epochs.assign(entry.epoch, entry.start_offset);
        }
        epochs.truncate_from_start(start);
        let path = self.dir.join(LEADER_EPOCH_CHECKPOINT);
        // Not simulated: the local batches lack these epochs, and Kafka deletes remote segments whose epochs it does not know.
        disk.replace(&path, &epochs.format(), true).context("write", &path)?;

        if start < end {
            self.delete_segment_files(&writer.active)?;
            let segment = Segment::create(self.place(end), self.segment_account.add())
                .map_err(|error| self.io_error("create", end, error))?;
            writer.active = Arc::new(segment);
            self.segments.remove(|segments| std::mem::replace(segments, vec![Arc::clone(&writer.active)]));
            self.unsynced.mark_dir_changed();
        }
        writer.current_epoch = epochs.latest().map_or(-1, |entry| entry.epoch);
        *self.epochs.lock() = epochs;
        self.tier.local_floor.store(end, Ordering::Release);
        self.publish_truncation(end);
        self.offsets.set_high_watermark(end);
        self.unsynced.restart_at(end);
        self.reload_producers(&mut writer, end, now_ms)
    }

    /// Lets a log whose directory was lost continue after its remote part, the offsets from `start` to below `end`.
    ///
    /// # Errors
    /// As [`Self::truncate_fully_and_start_at`].
    pub fn resume_after_remote(&self, start: i64, end: i64, now_ms: i64) -> Result<(), StorageError> {
        self.truncate_fully_and_start_at(end, now_ms)?;
        let writer = self.writer.lock();
        self.offsets.set_log_start(start.min(end));
        self.note_log_start(&writer);
        Ok(())
    }
}
