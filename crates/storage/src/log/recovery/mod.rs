//! Opens a log: leftover files, segments, the check of the unflushed tail, epochs and producers.
//!
//! After a clean shutdown nothing is checked but what costs a few reads: that the index of the active segment leads to its
//! end, and that no segment ends before the next one begins. After a crash everything from the recovery point on is read:
//! CRC, magic, offsets that grow without gap or overlap; the first batch that fails ends the log there. Recovery time is
//! proportional to the unflushed tail. Whatever else is corrupt (indexes, snapshots, epochs) is rebuilt with a warning.
//! None of this is needed for a log that has not changed since it was summarized (`summarized.rs`).
//!
//! However a log is opened, no index, snapshot or checkpoint refers to an offset beyond its end afterwards. Files that were
//! copied one by one can do so even below the recovery point, or beside a clean-shutdown marker.
//!
//! Recovery points advance at each recovery, so repeated crashes do not make it longer.

mod epochs;
pub(crate) mod files;
mod phases;
mod producers;
mod sealed;
pub(crate) mod summarized;
mod tail;

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use self::summarized::Origin;
use crate::counters::count;
use crate::dir::log_dir::LogDir;
use crate::dir::summary::LogSummary;
use crate::error::StorageError;
use crate::fs::file_handles::Access;
use crate::fs::preallocation::{self, Preallocation};
use crate::log::cleaner::Cleaning;
use crate::log::leader_epoch::LeaderEpochs;
use crate::log::partial::Excess;
use crate::log::recent::RecentBatches;
use crate::log::roll::jitter;
use crate::log::state::{Aborts, Integrity, Lifecycle, Offsets, SegmentList, Unsynced, UnsyncedMetadata};
use crate::log::tiered::TierState;
use crate::log::{Damage, Log, LogOptions, LogShared, Writer};
use crate::producer::state::ProducerState;
use crate::segment::index_file::Place;
use crate::segment::quota::SegmentAccount;
use crate::segment::{FindError, IndexBuilder, LOG_SUFFIX, Segment, SegmentEnd};
use crate::sync::{Mutex, RwLock};
use crate::topic_partition::TopicPartition;

impl Log {
    /// Opens or creates the log in `options.dir`. It uses a 64 KiB read buffer while it runs.
    ///
    /// # Errors
    /// [`StorageError::TopicIdMismatch`] when the directory belongs to another topic id; [`StorageError::Io`]. Corruption
    /// is repaired or truncated. With `synced_appends`, corruption that is followed by more records is a
    /// `StorageError::CorruptFile` instead.
    pub fn open(
        shared: Arc<LogShared>,
        log_dir: Arc<LogDir>,
        options: LogOptions,
    ) -> Result<Arc<Self>, StorageError> {
        Self::open_as(shared, log_dir, options, false, None, None)
    }

    /// Opens a log like [`Self::open`], but it may be tiered or replicated. A tiered log keeps its checkpointed start offset
    /// and its leader epochs, even below the first local segment. A replicated log starts with its checkpoint's
    /// `high_watermark`, which appends do not move. `summary` is used only if it still describes the log.
    pub(crate) fn open_as(
        shared: Arc<LogShared>,
        log_dir: Arc<LogDir>,
        options: LogOptions,
        is_tiered: bool,
        high_watermark: Option<i64>,
        summary: Option<&LogSummary<'_>>,
    ) -> Result<Arc<Self>, StorageError> {
        let segment_account = shared.segments.open_account();
        let is_replicated = high_watermark.is_some();
        let loader = Loader {
            is_replicated,
            shared: &shared,
            options: &options,
            is_tiered,
            high_watermark: high_watermark.unwrap_or(i64::MAX),
            segment_account: &segment_account,
            log_dir: &log_dir,
            compacted: Cell::new(options.compacted || options.config.compact),
            unverified_gap: Cell::new(None),
            epochs_fault: OnceCell::new(),
            origin: Cell::new(Origin::Files),
        };
        let mut loaded = match summary.and_then(|summary| loader.load_summary(summary)) {
            Some(loaded) => loaded,
            None => {
                let _reserve = log_dir.use_reserve();
                loader.load()?
            }
        };
        let origin = loader.origin.get();
        let (compacted, unverified_gap) = (loader.compacted.get(), loader.unverified_gap.get());
        // Give the log a cleaner checkpoint entry if it was compacted although its settings say otherwise, so that the next
        // startup accepts its offset gaps.
        let cleaning = Cleaning::new(options.compacted || (compacted && !options.config.compact));
        let active = match loaded.segments.last() {
            Some(active) => Arc::clone(active),
            None => unreachable!("a loaded log has an active segment"),
        };
        loaded.segments.shrink_to_fit();
        loaded.snapshots.shrink_to_fit();
        let jitter_ms = jitter(&options.config, active.base_offset, &options.topic_partition);
        let first_base = loaded.segments.first().map_or(0, |segment| segment.base_offset);
        log_dir.set_log_start(
            &options.topic_partition,
            (is_tiered || loaded.log_start > first_base).then_some(loaded.log_start),
        );
        let high_watermark = loader.high_watermark.max(loaded.log_start).max(first_base).min(loaded.log_end);
        loaded.producers.on_high_watermark(high_watermark);
        let offsets = Offsets::new(loaded.log_start, high_watermark, loaded.log_end);
        offsets.set_high_watermark_manual(is_replicated);
        offsets.set_first_unstable(loaded.producers.first_unstable_offset());
        let metadata = UnsyncedMetadata {
            dir: loaded.touched,
            parent: loaded.is_new || loaded.topic_id_unsynced,
            topic_id: loaded.topic_id_unsynced,
        };
        if metadata.parent {
            log_dir.mark_entry_unsynced();
        }
        let writer = Writer {
            active,
            snapshots: loaded.snapshots,
            index: loaded.index,
            first_timestamp: None,
            segment_created_ms: options.now_ms,
            jitter_ms,
            current_epoch: loaded.epochs.latest().map_or(-1, |entry| entry.epoch),
            read_only: None,
            excess: Excess::None,
            preallocation: Preallocation::new(&shared.room),
            closed: false,
            has_violation: false,
            touched: loaded.touched,
            syncing_to: 0,
            truncation: None,
            producers: loaded.producers,
        };
        let log = Arc::new(Self {
            shared: Arc::clone(&shared),
            log_dir,
            topic_partition: options.topic_partition,
            topic_id: options.topic_id,
            dir: options.dir,
            is_replicated,
            has_synced_appends: options.synced_appends,
            config: RwLock::new(options.config),
            writer: Mutex::new(writer),
            segments: SegmentList::new(loaded.segments),
            offsets,
            unsynced: Unsynced::new(loaded.recovery_point, loaded.log_end, &metadata, options.now_ms),
            lifecycle: Lifecycle::default(),
            integrity: Integrity::new(loaded.damages, compacted, unverified_gap),
            tier: TierState::new(is_tiered, first_base),
            cleaning,
            epochs: Mutex::new(loaded.epochs),
            recent: Mutex::new(RecentBatches::default()),
            spool_copy: Mutex::default(),
            shortening: Mutex::default(),
            aborts: loaded.aborts,
            aborts_check: Mutex::default(),
            aborts_rebuild: Mutex::default(),
            last_append_ms: AtomicI64::new(options.now_ms),
            segment_account,
            origin,
            recovered_end: if options.clean && !loaded.touched { -1 } else { loaded.log_end },
        });
        log.unsynced.set_flush_messages(log.config().flush_messages);
        log.set_only_copy(!is_replicated);
        log.flush_recovered(options.now_ms);
        Ok(log)
    }
}

struct Loaded {
    segments: Vec<Arc<Segment>>,
    snapshots: Vec<i64>,
    epochs: LeaderEpochs,
    producers: ProducerState,
    index: IndexBuilder,
    log_start: i64,
    log_end: i64,
    recovery_point: i64,
    touched: bool,
    is_new: bool,
    topic_id_unsynced: bool,
    aborts: Aborts,
    damages: Vec<Damage>,
}

/// The state shared by the steps that open and recover a log.
pub(crate) struct Loader<'a> {
    pub(crate) shared: &'a LogShared,
    pub(crate) options: &'a LogOptions,
    pub(super) compacted: Cell<bool>,
    /// The first offset of the first gap that recovery accepted between two segments above the recovery point.
    unverified_gap: Cell<Option<i64>>,
    /// Why the leader epochs must be rebuilt from the batches, if they must.
    epochs_fault: OnceCell<String>,
    origin: Cell<Origin>,
    is_tiered: bool,
    is_replicated: bool,
    high_watermark: i64,
    segment_account: &'a Arc<SegmentAccount>,
    pub(super) log_dir: &'a LogDir,
}

impl<'a> Loader<'a> {
    pub(crate) fn place(&self, base_offset: i64) -> Place<'a> {
        Place { handles: &self.shared.handles, dir: &self.options.dir, base_offset }
    }

    pub(crate) fn name(&self) -> &TopicPartition {
        &self.options.topic_partition
    }

    pub(crate) fn is_contiguous(&self) -> bool {
        !self.compacted.get()
    }

    pub(crate) fn io(&self, action: &'static str, base_offset: i64, source: std::io::Error) -> StorageError {
        StorageError::Io { action, path: self.place(base_offset).path(LOG_SUFFIX), source }
    }

    /// Releases the preallocated space that a crash has left. A failure is harmless.
    fn release_preallocation(&self, active: &Segment) {
        let (place, size) = (self.place(active.base_offset), active.size_bytes());
        let cut = active.handle(place, Access::Read).and_then(|handle| {
            if !preallocation::has_preallocated_blocks(handle.file(), size) {
                return Ok(());
            }
            let handle = active.handle(place, Access::Write)?;
            self.shared.handles.disk().set_length(handle.file(), handle.path(), size)
        });
        if let Err(error) = cut {
            tracing::debug!(partition = %self.name(), %error, "cannot release the preallocated space of the segment");
        }
    }

    /// Sets aside the empty segment files left by failed rolls. The log continued in the previous segment, so such a
    /// file's base offset lies inside that segment and would hide the records after it.
    fn set_aside_failed_rolls(
        &self,
        segments: &mut Vec<Arc<Segment>>,
        window: &mut [u8],
    ) -> Result<(), StorageError> {
        let mut index = 1;
        while let Some(segment) = segments.get(index).cloned() {
            let before = segments.get(index - 1).filter(|_| segment.size_bytes() == 0);
            let end = match before.map(|before| self.find_end(before, window)) {
                Some(Ok(end)) => end.next_offset,
                Some(Err(FindError::Io(error))) => return Err(self.io("read", segment.base_offset, error)),
                _ => segment.base_offset,
            };
            if end <= segment.base_offset {
                index += 1;
                continue;
            }
            tracing::warn!(
                partition = %self.name(),
                segment = segment.base_offset,
                end_before = end,
                "setting aside an empty segment that overlaps the previous segment"
            );
            files::set_aside(self.shared.handles.disk(), self.place(segment.base_offset))?;
            segments.remove(index);
        }
        Ok(())
    }

    /// Finds the end of a segment with [`Segment::find_end`]. If the index is wrong, rebuilds it and tries once more.
    fn find_end(&self, segment: &Segment, window: &mut [u8]) -> Result<SegmentEnd, FindError> {
        let place = self.place(segment.base_offset);
        let size = segment.size_bytes();
        match segment.find_end(place, size, self.is_contiguous(), window) {
            Err(FindError::BadIndex(reason)) => {
                count(&self.shared.counters.index_rebuilds, 1);
                tracing::warn!(
                    partition = %self.name(),
                    segment = segment.base_offset,
                    reason,
                    "an index is missing or corrupt, rebuilding it from the log"
                );
                let interval = self.options.config.index_interval_bytes;
                segment.rebuild_indexes(place, size, interval, segment.rebuild_count())?;
                segment.find_end(place, size, self.is_contiguous(), window)
            }
            other => other,
        }
    }

    /// Rebuilds the state needed to continue adding index entries to a recovered segment. `end` describes the segment's end.
    fn resume_index(&self, segment: &Segment, end: SegmentEnd) -> Result<IndexBuilder, StorageError> {
        let place = self.place(segment.base_offset);
        let size = segment.size_bytes();
        let mut index = IndexBuilder::new();
        index.largest = end.largest;
        if size == 0 {
            return Ok(index);
        }
        let rebuild = || {
            let interval = self.options.config.index_interval_bytes;
            match segment.rebuild_indexes(place, size, interval, segment.rebuild_count()) {
                Ok(()) => segment.known_max_timestamp(),
                Err(error) => {
                    tracing::warn!(partition = %self.name(), ?error, "the time index cannot be rebuilt");
                    None
                }
            }
        };
        let has_offset_entries = || segment.offset_index.0.entries(place).is_ok_and(|count| count > 0);
        let last = match segment.time_index.last(place) {
            // A clean shutdown writes the largest timestamp to the time index, so this one was emptied. `end` covers only
            // the batches from the last offset index entry on.
            Ok(None) if end.largest.timestamp > 0 && has_offset_entries() => {
                count(&self.shared.counters.index_rebuilds, 1);
                tracing::warn!(partition = %self.name(), segment = segment.base_offset, "the time index is empty, rebuilding it from the log");
                rebuild()
            }
            Ok(last) => last,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => rebuild(),
            Err(error) => return Err(self.io("read the time index of", segment.base_offset, error)),
        };
        if let Some(last) = last
            && last.timestamp > index.largest.timestamp
        {
            index.largest = last;
        }
        let entry = segment.offset_index.lookup(place, i64::MAX).ok().flatten();
        index.bytes_since_entry = size - entry.map_or(0, |entry| u64::from(entry.position)).min(size);
        Ok(index)
    }
}
