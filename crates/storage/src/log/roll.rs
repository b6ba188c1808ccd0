//! Decides when a log starts a new segment, and starts it.
//!
//! If the limit on the segments of all logs is reached, a roll is deferred and the active segment keeps growing. Retention
//! still works then, in coarser steps, because each log has memory set aside for one spare segment: retention can roll to a
//! new segment and delete the old one.

use std::io;
use std::sync::Arc;

use weir_protocol::records::BatchHeader;

use crate::config::LogConfig;
use crate::counters::count;
use crate::error::StorageError;
use crate::fs::file_handles::Access;
use crate::log::roll_marker::ROLL_MARKER_SUFFIX;
use crate::log::{Log, Writer};
use crate::producer::snapshot;
use crate::segment::offset_index::INDEX_SUFFIX;
use crate::segment::quota::{Counted, FULL_SEGMENT_BYTES, RollReason};
use crate::segment::time_index::TIME_INDEX_SUFFIX;
use crate::segment::{IndexBuilder, LOG_SUFFIX, Segment};

impl Log {
    /// Rolls if the batch, whose offsets are final, requires it and the quota allows it.
    pub(super) fn roll_before_append(
        &self,
        writer: &mut Writer,
        header: &BatchHeader,
        now_ms: i64,
        config: &LogConfig,
    ) -> Result<(), StorageError> {
        let size_bytes = header.size_bytes() as u64;
        if header.base_offset < writer.producers.map_end_offset() {
            // The log was prepared to continue at a later offset, and the snapshot from then would hide this batch.
            self.remove_snapshots_after(writer, header.base_offset)?;
            self.unsynced.mark_dir_changed();
        }
        // An empty segment begins after the log end if the batch for which it was created was not appended.
        let fits = header.base_offset >= writer.active.base_offset
            && self.fits_active(&writer.active, size_bytes, header.last_offset());
        if fits && !self.should_roll(writer, config, size_bytes, header.max_timestamp, now_ms) {
            return Ok(());
        }
        let has_retention = config.delete && (config.retention_bytes >= 0 || config.retention_ms >= 0);
        let counted = match writer.active.size_bytes() {
            0 => Some(self.segment_account.add()),
            size if !fits && has_retention => self.segment_account.try_add(if size > FULL_SEGMENT_BYTES {
                RollReason::Full
            } else {
                RollReason::Retention
            }),
            _ => self.segment_account.try_add(self.roll_reason(writer, config, now_ms)),
        };
        if let Some(counted) = counted {
            return self.roll_locked(writer, counted, header.base_offset, now_ms, config);
        }
        self.defer_roll(now_ms);
        if fits {
            return Ok(());
        }
        let (quota, topic_partition) = (&self.shared.segments, self.topic_partition.clone());
        Err(if quota.is_at_cap() {
            StorageError::TooManySegments { topic_partition, limit: quota.limit() }
        } else {
            StorageError::SegmentMemoryExhausted { topic_partition }
        })
    }

    /// Whether a batch can certainly be appended without a segment roll, once `unwritten_bytes` more have been written to
    /// the active segment.
    pub(super) fn can_follow_unwritten(
        &self,
        writer: &mut Writer,
        unwritten_bytes: u64,
        header: &BatchHeader,
        now_ms: i64,
        config: &LogConfig,
    ) -> bool {
        let (size, more_bytes) = (writer.active.size_bytes(), unwritten_bytes + header.size_bytes() as u64);
        size > 0
            && !may_fill_index(size + unwritten_bytes, config)
            && self.fits_active(&writer.active, more_bytes, header.last_offset())
            && !self.should_roll(writer, config, more_bytes, header.max_timestamp, now_ms)
    }

    /// Returns [`RollReason::Retention`] once the active segment holds records that should be deleted.
    fn roll_reason(&self, writer: &mut Writer, config: &LogConfig, now_ms: i64) -> RollReason {
        let too_large =
            u64::try_from(config.retention_bytes).is_ok_and(|limit| writer.active.size_bytes() >= limit);
        let first_ms =
            Some(self.first_timestamp(writer)).filter(|ms| *ms >= 0).unwrap_or(writer.segment_created_ms);
        let too_old = config.retention_ms >= 0 && now_ms.saturating_sub(first_ms) > config.retention_ms;
        if (config.delete && (too_large || too_old))
            || self.log_start_offset().get() > writer.active.base_offset
        {
            RollReason::Retention
        } else {
            RollReason::Settings
        }
    }

    fn defer_roll(&self, now_ms: i64) {
        let quota = &self.shared.segments;
        self.segment_account.set_deferring(true);
        if quota.count_deferred_roll(now_ms) {
            let limit = if quota.is_at_cap() {
                format!("max.segments = {}", quota.limit())
            } else {
                "memory.budget.bytes".to_owned()
            };
            tracing::warn!(
                partition = %self.topic_partition,
                "segments grow beyond segment.bytes and segment.ms: {limit} is reached; retention deletes in larger steps"
            );
        }
    }

    /// Performs a segment roll that was postponed for lack of capacity, if the segment quota now allows it.
    pub(crate) fn retry_deferred_roll(&self, now_ms: i64) {
        if !self.segment_account.is_deferring() {
            return;
        }
        let config = self.config();
        let mut writer = self.writer.lock();
        if writer.closed || writer.active.size_bytes() == 0 {
            self.segment_account.set_deferring(false);
        }
        if self.segment_account.is_deferring()
            && writer.read_only.is_none()
            && self.log_dir.is_online()
            && let Some(counted) =
                self.segment_account.try_add(self.roll_reason(&mut writer, &config, now_ms))
        {
            // Ignore a failed roll here: it is logged and makes the log read-only.
            let _ = self.roll_locked(&mut writer, counted, self.log_end_offset().get(), now_ms, &config);
        }
    }

    fn first_timestamp(&self, writer: &mut Writer) -> i64 {
        *writer.first_timestamp.get_or_insert_with(|| self.first_timestamp_of(&writer.active))
    }

    /// Whether positions and offsets of a batch can be expressed in the active segment.
    fn fits_active(&self, segment: &Segment, size_bytes: u64, last_offset: i64) -> bool {
        const MOST: i64 = i32::MAX as i64;
        segment.size_bytes() + size_bytes <= MOST as u64 && last_offset - segment.base_offset <= MOST
    }

    fn should_roll(
        &self,
        writer: &mut Writer,
        config: &LogConfig,
        size_bytes: u64,
        max_timestamp: i64,
        now_ms: i64,
    ) -> bool {
        let size = writer.active.size_bytes();
        if size == 0 {
            return false;
        }
        if size + size_bytes > u64::from(config.segment_bytes) {
            return true;
        }
        let first_timestamp = self.first_timestamp(writer);
        let segment = &writer.active;
        let waited = if first_timestamp >= 0 {
            max_timestamp.saturating_sub(first_timestamp)
        } else {
            now_ms.saturating_sub(writer.segment_created_ms)
        };
        if waited > config.segment_ms.saturating_sub(writer.jitter_ms) {
            return true;
        }
        // Skip the check for a full index if the segment is too small to have filled one.
        if !may_fill_index(size, config) {
            return false;
        }
        let place = self.place(segment.base_offset);
        let entries = |count: io::Result<u32>| u64::from(count.unwrap_or(0));
        let most = u64::from(config.segment_index_bytes);
        entries(segment.offset_index.0.entries(place)) >= most / 8
            || entries(segment.time_index.0.entries(place)) + 1 >= most / 12
    }

    /// Timestamp of the first batch of a segment, -1 when it has none.
    pub(super) fn first_timestamp_of(&self, segment: &Segment) -> i64 {
        let mut window = [0; 256];
        let place = self.place(segment.base_offset);
        let Ok(handle) = segment.handle(place, Access::Read) else { return -1 };
        let disk = self.shared.handles.disk();
        let mut scanner =
            crate::segment::scan::Scanner::new(disk, &handle, &mut window, 0, segment.size_bytes());
        scanner.next_batch().ok().flatten().map_or(-1, |batch| batch.header.max_timestamp)
    }

    /// Seals the active segment and begins a new one at `base_offset`.
    pub(super) fn roll_locked(
        &self,
        writer: &mut Writer,
        counted: Counted,
        base_offset: i64,
        now_ms: i64,
        config: &LogConfig,
    ) -> Result<(), StorageError> {
        self.replace_active(writer, counted, base_offset, now_ms, config)
            .map_err(|error| self.note_failure(writer, "roll", error, now_ms))
    }

    pub(super) fn replace_active(
        &self,
        writer: &mut Writer,
        counted: Counted,
        base_offset: i64,
        now_ms: i64,
        config: &LogConfig,
    ) -> Result<(), StorageError> {
        let old = Arc::clone(&writer.active);
        self.trim_active_segment(writer)?;
        old.seal(self.place(old.base_offset))
            .map_err(|error| self.io_error("seal", old.base_offset, error))?;
        self.remove_snapshots_after(writer, base_offset)?;
        writer.producers.set_map_end_offset(base_offset);
        self.take_snapshot(writer)?;
        let place = self.place(base_offset);
        let has_marker =
            self.mark_roll(&old, base_offset).map_err(|error| self.io_error("create", base_offset, error))?;
        let segment = Segment::create(place, counted).map_err(|error| {
            // Remove the new files. The log may continue in the old segment, and after a restart an empty segment
            // inside its offset range would hide records.
            if base_offset != old.base_offset {
                for suffix in [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, ROLL_MARKER_SUFFIX] {
                    // If removing the new segment's file fails, the next startup sets it aside.
                    let _ = self.shared.handles.disk().remove_file(&place.path(suffix));
                }
            }
            self.io_error("create", base_offset, error)
        })?;
        segment.set_roll_marker(has_marker);
        let segment = Arc::new(segment);
        self.segments.roll(&old, Arc::clone(&segment));
        self.recent.lock().clear();
        self.segment_account.set_deferring(false);
        writer.active = segment;
        writer.index = IndexBuilder::new();
        writer.first_timestamp = None;
        writer.segment_created_ms = now_ms;
        writer.jitter_ms = jitter(config, base_offset, &self.topic_partition);
        count(&self.shared.counters.segments_rolled, 1);
        self.unsynced.mark_rolled();
        if old.size_bytes() == 0 && old.base_offset != base_offset {
            self.delete_segment_files(&old)?;
        }
        Ok(())
    }

    /// Rolls the active segment if it holds anything, even when the segment quota is exhausted.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::ReadOnly`], [`StorageError::Closed`].
    pub fn roll(&self, now_ms: i64) -> Result<(), StorageError> {
        let config = self.config();
        let mut writer = self.writer.lock();
        self.ensure_writable(&mut writer, now_ms)?;
        if writer.active.size_bytes() > 0 {
            let base_offset = self.offsets.log_end_relaxed();
            self.roll_locked(&mut writer, self.segment_account.add(), base_offset, now_ms, &config)?;
        }
        Ok(())
    }

    /// Writes a producer snapshot at the producer state's end offset, unless one exists.
    pub(crate) fn take_snapshot(&self, writer: &mut Writer) -> Result<(), StorageError> {
        let offset = writer.producers.map_end_offset();
        if writer.snapshots.last().is_some_and(|last| *last >= offset) {
            return Ok(());
        }
        let entries = writer.producers.snapshot_entries();
        snapshot::write(self.shared.handles.disk(), &self.dir, offset, entries)?;
        writer.snapshots.push(offset);
        Ok(())
    }
}

fn may_fill_index(segment_bytes: u64, config: &LogConfig) -> bool {
    let interval = u64::from(config.index_interval_bytes).max(1);
    (segment_bytes / interval + 1) * 12 >= u64::from(config.segment_index_bytes)
}

/// How much earlier than `segment.ms` a segment rolls: spread evenly over the partitions and segments, and
/// deterministic, so that no random number is needed.
pub(crate) fn jitter(
    config: &LogConfig,
    base_offset: i64,
    name: &crate::topic_partition::TopicPartition,
) -> i64 {
    use std::hash::{Hash, Hasher};
    let most = config.segment_jitter_ms.min(config.segment_ms);
    if most <= 0 {
        return 0;
    }
    let mut hasher = std::hash::DefaultHasher::new();
    (name, base_offset).hash(&mut hasher);
    (hasher.finish() % most as u64) as i64
}
