//! Log maintenance: DeleteRecords, retention and producer expiration.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::config::LogConfig;
use crate::counters::count;
use crate::error::{IoContext, StorageError};
use crate::log::log_file::LogFile;
use crate::log::tiered::Tiering;
use crate::log::{Log, Writer};
use crate::offsets::LogStartOffset;
use crate::producer::snapshot;
use crate::segment::offset_index::INDEX_SUFFIX;
use crate::segment::quota::RollReason;
use crate::segment::time_index::TIME_INDEX_SUFFIX;
use crate::segment::transaction_index::TXN_INDEX_SUFFIX;
use crate::segment::{LOG_SUFFIX, Segment};

/// How long an idle log keeps its preallocated space.
const PREALLOCATION_IDLE_MS: i64 = 60_000;

/// What a retention pass removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retained {
    /// The number of segments that the retention pass deleted.
    pub deleted_segments: usize,
    /// The total size of the deleted segments.
    pub deleted_bytes: u64,
}

/// A log start offset that was advanced but is not durable yet.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct MovedLogStart {
    version: u64,
}

impl Log {
    pub(crate) fn remove_snapshot(&self, writer: &mut Writer, offset: i64) -> Result<(), StorageError> {
        let path = snapshot::path(&self.dir, offset);
        self.shared.handles.disk().remove_file(&path).context("remove", &path)?;
        writer.snapshots.retain(|other| *other != offset);
        Ok(())
    }

    /// Deletes the records below `offset` (-1: below the high watermark). The new log start is durable when this
    /// returns. An offset below the log start changes nothing.
    ///
    /// # Errors
    /// [`StorageError::OffsetOutOfRange`] above the high watermark or below -1; [`StorageError::Io`] when the checkpoint
    /// cannot be written: the records may reappear after a crash, so the caller must retry.
    pub fn delete_records(&self, offset: i64) -> Result<LogStartOffset, StorageError> {
        let moved = self.move_log_start(offset)?;
        self.persist_log_start(moved)
    }

    /// The first half of [`Self::delete_records`]: the records are gone, and [`Self::persist_log_start`] makes that durable.
    /// If this is first called for several logs of one directory, one checkpoint write covers them all.
    ///
    /// # Errors
    /// As [`Self::delete_records`], except that no checkpoint is written.
    pub fn move_log_start(&self, offset: i64) -> Result<MovedLogStart, StorageError> {
        let mut writer = self.writer.lock();
        self.ensure_in_service(&writer)?;
        self.ensure_invariants(&mut writer)?;
        let high_watermark = self.high_watermark().get();
        let target = if offset == -1 { high_watermark } else { offset };
        if target < 0 || target > high_watermark {
            return Err(StorageError::OffsetOutOfRange {
                topic_partition: self.topic_partition.clone(),
                offset,
                start: self.log_start_offset().get(),
                end: high_watermark,
            });
        }
        self.advance_log_start(&mut writer, target);
        Ok(MovedLogStart { version: self.note_log_start(&writer) })
    }

    /// Returns once the log start is on the disk.
    ///
    /// # Errors
    /// [`StorageError::Io`] when the checkpoint cannot be written.
    pub fn persist_log_start(&self, moved: MovedLogStart) -> Result<LogStartOffset, StorageError> {
        self.log_dir.persist_log_starts(moved.version)?;
        Ok(self.log_start_offset())
    }

    /// Moves the log start up to `target` in memory.
    pub(super) fn advance_log_start(&self, writer: &mut Writer, target: i64) {
        if target > self.log_start_offset().get() {
            self.capture_bounds(writer);
            self.offsets.set_log_start(target);
            self.epochs.lock().truncate_from_start(target);
            writer.touched = true;
        }
    }

    /// Records the log start offset for the checkpoint, unless the first segment implies it. Does nothing for a closed log,
    /// because another log may have its name by now.
    pub(super) fn note_log_start(&self, writer: &Writer) -> u64 {
        if writer.closed {
            return 0;
        }
        let start = self.log_start_offset().get();
        let first_base = self.segments.first_base_on_disk();
        let is_needed = start > first_base || self.tiering() != Tiering::Off;
        self.log_dir.set_log_start(&self.topic_partition, is_needed.then_some(start))
    }

    /// Deletes the oldest segments as `retention.ms`, `retention.bytes` and the log start allow. The active segment is
    /// rolled and deleted last: a roll needs the disk space and the quota that the sealed segments free.
    ///
    /// # Errors
    /// [`StorageError::Io`]; a file that cannot be removed is tried again by the next call.
    pub fn apply_retention(&self, now_ms: i64) -> Result<Retained, StorageError> {
        let _reserve = self.log_dir.use_reserve();
        if self.log_dir.is_nearly_full() && self.awaits_sync() {
            // Retention stops at the high watermark, which waits for a flush that may lack space without the reserve. If it
            // fails here too, the segments below the high watermark are still deleted.
            let _ = self.flush(now_ms);
        }
        let config = self.config();
        self.load_segment_ages(&self.local_retention(Arc::clone(&config)), now_ms);
        let is_active_due = self.take_due_segments(&config, now_ms, false)?;
        let mut retained = Retained::default();
        let mut removed = self.delete_pending_segments(&mut retained);
        if is_active_due {
            self.take_due_segments(&config, now_ms, true)?;
            // This deletion also retries the segment files that could not be removed earlier in this call.
            removed = self.delete_pending_segments(&mut retained);
        }
        self.retry_deferred_roll(now_ms);
        removed.map(|()| retained)
    }

    /// The log start offset once `retention.ms` and `retention.bytes` have deleted closed local segments from `start` on, whether
    /// or not they are copied to remote storage. Nothing is deleted while records from `start` on are only remote.
    pub fn retained_local_start(&self, mut start: i64, now_ms: i64) -> i64 {
        let config = self.config();
        let _no_truncation = self.segments.truncations().read();
        let _no_swap = self.pin_files();
        let segments = self.all_segments();
        let Some(first) = segments.partition_point(|it| it.base_offset <= start).checked_sub(1) else {
            return start;
        };
        let total: u64 = segments[first..].iter().map(|segment| segment.size_bytes()).sum();
        let limit = u64::try_from(config.retention_bytes).ok().filter(|_| config.delete);
        let mut excess = limit.map_or(0, |limit| total.saturating_sub(limit));
        for [segment, next] in segments[first..].array_windows() {
            let size = segment.size_bytes();
            let is_due = (excess > 0 && excess >= size) || self.is_too_old(segment, &config, now_ms);
            if !is_due || next.base_offset > self.high_watermark().get() {
                break;
            }
            (start, excess) = (next.base_offset, excess.saturating_sub(size));
        }
        start
    }

    /// Applies `retention.bytes` early, as soon as it frees a segment, while the limit on segments is postponing a roll.
    /// Otherwise the active segment, which cannot be deleted without a roll, would keep growing until the next retention
    /// check.
    pub(super) fn free_segment_for_deferred_roll(&self, config: &LogConfig, now_ms: i64) {
        if !self.segment_account.is_deferring() || !config.delete {
            return;
        }
        let Ok(limit) = u64::try_from(config.retention_bytes) else { return };
        let after_oldest: u64 = self.segments.read().iter().skip(1).map(|segment| segment.size_bytes()).sum();
        if after_oldest >= limit.max(1)
            && let Err(error) = self.apply_retention(now_ms)
        {
            tracing::debug!(partition = %self.topic_partition, %error, "retention failed; the periodic check will retry");
        }
    }

    /// Removes the segments that retention should delete from the log's segment list; the active segment only if `may_roll`
    /// is set. Returns whether the active segment was due for deletion.
    fn take_due_segments(
        &self,
        config: &Arc<LogConfig>,
        now_ms: i64,
        may_roll: bool,
    ) -> Result<bool, StorageError> {
        let mut writer = self.writer.lock();
        if writer.closed || writer.truncation.is_some() {
            return Ok(false);
        }
        self.ensure_invariants(&mut writer)?;
        // Read the local retention settings under the writer's lock, so that they are not applied to a log whose tiering was
        // turned off meanwhile.
        let config = &self.local_retention(Arc::clone(config));
        let deletable_end = self.deletable_end().unwrap_or(i64::MAX);
        let idle_ms = now_ms.saturating_sub(self.last_append_ms.load(Ordering::Relaxed));
        if writer.excess.is_abandoned() || (writer.excess.is_none() && idle_ms >= PREALLOCATION_IDLE_MS) {
            self.trim_active_segment(&mut writer)?;
        }
        let high_watermark = self.high_watermark().get();
        let log_start = self.log_start_offset().get();
        let segments = self.all_segments();
        let total: u64 = segments.iter().map(|segment| segment.size_bytes()).sum();
        let mut excess = match u64::try_from(config.retention_bytes) {
            Ok(limit) if config.delete => total.saturating_sub(limit),
            _ => 0,
        };
        let (mut due, mut awaits_copy) = (0, false);
        for (index, segment) in segments.iter().enumerate() {
            let next_base = segments.get(index + 1).map(|next| next.base_offset);
            let upper = next_base.unwrap_or(self.offsets.log_end());
            let size = segment.size_bytes();
            // Delete an active segment whose records were all deleted if the disk is full, although Kafka keeps such a
            // segment.
            let is_due = (upper <= log_start && (next_base.is_some() || self.log_dir.is_nearly_full()))
                || (excess > 0 && excess >= size)
                || self.is_too_old(segment, config, now_ms);
            // An empty active segment has nothing to delete.
            if !is_due || upper > high_watermark || (next_base.is_none() && size == 0) {
                break;
            }
            awaits_copy = upper > deletable_end;
            if awaits_copy && next_base.is_some() {
                break;
            }
            excess = excess.saturating_sub(size);
            due = index + 1;
        }
        let is_active_due = due == segments.len();
        if is_active_due {
            if may_roll && let Some(counted) = self.segment_account.try_add(RollReason::Retention) {
                self.roll_locked(&mut writer, counted, self.log_end_offset().get(), now_ms, config)?;
                // An expired active segment of a tiered log is rolled so that it can be copied.
                due -= usize::from(awaits_copy);
            } else {
                due -= 1;
            }
        }
        if due > 0 {
            self.take_oldest(&mut writer, due);
        }
        Ok(is_active_due)
    }

    fn take_oldest(&self, writer: &mut Writer, due: usize) {
        // Advance the log start first, so that a reader never finds a segment missing within the log's range.
        let first_base = self.segments.read().get(due).map_or(0, |segment| segment.base_offset);
        if self.deletable_end().is_none() {
            self.advance_log_start(writer, first_base);
        }
        self.tier.local_floor.store(first_base, Ordering::Release);
        self.segments.queue_oldest_for_deletion(due);
        // Keep the log start offset in the checkpoint until the segment files are deleted, so that a startup that still
        // finds those files does not restore their records.
        self.log_dir.set_log_start(&self.topic_partition, Some(self.log_start_offset().get()));
    }

    /// Deletes the files of the segments that retention has removed from the log. A file that cannot be deleted now is tried
    /// again by the next call.
    fn delete_pending_segments(&self, retained: &mut Retained) -> Result<(), StorageError> {
        let mut has_deleted = false;
        loop {
            let _removing = self.lock_removal();
            if self.is_out_of_service() {
                // Stop deleting segment files once the log is closed. The remaining ones are removed with the partition's
                // directory, or at the next startup.
                return Ok(());
            }
            let Some((segment, next_base)) = self.segments.next_pending_delete() else {
                if has_deleted {
                    // The log start offset leaves the checkpoint below, so a power failure must not bring the files back.
                    self.shared.handles.disk().sync_dir(&self.dir).context("sync", &self.dir)?;
                }
                break;
            };
            has_deleted = true;
            if self.may_have_unsynced_snapshot(next_base) {
                self.unlink_unflushed(&segment, next_base)?;
            }
            self.delete_segment_files(&segment)?;
            self.segments.finish_pending_delete();
            tracing::info!(
                partition = %self.topic_partition,
                base_offset = segment.base_offset,
                size_bytes = segment.size_bytes(),
                "deleted a segment"
            );
            count(&self.shared.counters.segments_deleted, 1);
            retained.deleted_segments += 1;
            retained.deleted_bytes += segment.size_bytes();
        }
        self.segments.shrink_pending_deletes();
        let mut writer = self.writer.lock();
        if !writer.closed {
            let first_base = self.segments.first_base_on_disk();
            let gone = writer.snapshots.partition_point(|offset| *offset < first_base);
            for offset in &writer.snapshots[..gone] {
                let path = snapshot::path(&self.dir, *offset);
                self.shared.handles.disk().remove_file(&path).context("remove", &path)?;
            }
            writer.snapshots.drain(..gone);
            writer.snapshots.shrink_to_fit();
            self.note_log_start(&writer);
        }
        Ok(())
    }

    /// Removes the records of a segment that a flush would otherwise have to sync. The next flush makes that removal durable.
    fn unlink_unflushed(&self, segment: &Segment, next_base: i64) -> Result<(), StorageError> {
        let (disk, path) = (self.shared.handles.disk(), self.place(segment.base_offset).path(LOG_SUFFIX));
        // Keep the file open until the writer's lock is released, because its last close frees its blocks, which takes long.
        let _open = disk.open_read(&path);
        // A crash can leave the next segment as the first one, also if that is about to be deleted too.
        match self.sync_first_snapshot(next_base) {
            // Delete the segment anyway, because that frees the space which the sync lacks.
            Err(error) if error.is_out_of_space() => {
                tracing::warn!(partition = %self.topic_partition, %error, "cannot sync the producer snapshot before deleting segments");
            }
            synced => synced?,
        }
        let _no_rewrite = self.writer.lock();
        disk.remove_file(&path).context("remove", &path)?;
        segment.end();
        self.unsynced.mark_dir_changed();
        Ok(())
    }

    /// Makes the producer snapshot at `first_base` durable, because it cannot be rebuilt without the segments before it.
    fn sync_first_snapshot(&self, first_base: i64) -> Result<(), StorageError> {
        let disk = self.shared.handles.disk();
        let sync = || snapshot::sync(disk, &self.dir, first_base);
        let has_producers = self.sync_before_flush(LogFile::Snapshot(first_base), sync)?;
        if has_producers {
            // Not simulated: a file system that reorders the changes of a directory could keep the deletion and lose the
            // snapshot's name.
            disk.sync_dir(&self.dir).context("sync", &self.dir)?;
        }
        Ok(())
    }

    /// Loads the unknown ages of old segments, rebuilding their time indexes if needed. Must not run under the writer's lock.
    fn load_segment_ages(&self, config: &LogConfig, now_ms: i64) {
        let _no_truncation = self.segments.truncations().read();
        let _no_swap = self.pin_files();
        let segments = self.all_segments();
        let sealed = segments.split_last().map_or(&[][..], |(_, sealed)| sealed);
        let _ = sealed.iter().find(|segment| !self.is_too_old(segment, config, now_ms));
    }

    fn is_too_old(&self, segment: &Segment, config: &LogConfig, now_ms: i64) -> bool {
        config.delete
            && config.retention_ms >= 0
            && now_ms.saturating_sub(self.age_reference_ms(segment)) > config.retention_ms
    }

    /// The time from which a segment's age is measured: its largest timestamp, or else its file's modification time. A segment
    /// whose time index cannot be read does not expire.
    fn age_reference_ms(&self, segment: &Segment) -> i64 {
        // Use the active segment's largest timestamp from memory. That avoids a rebuild of its time index, which needs the
        // writer's lock.
        match self.max_timestamp_of(segment) {
            Ok((timestamp, _)) if timestamp >= 0 => timestamp,
            Ok(_) => {
                let path = self.place(segment.base_offset).path(LOG_SUFFIX);
                self.shared.handles.disk().modified_ms(&path).unwrap_or(i64::MAX)
            }
            Err(error) => {
                tracing::warn!(partition = %self.topic_partition, %error, "cannot determine the age of a segment");
                i64::MAX
            }
        }
    }

    /// Removes the files of a segment that is no longer in the list; the `.log` file goes first, so that what a crash
    /// leaves is orphaned indexes. Readers that hold the file finish undisturbed.
    pub(crate) fn delete_segment_files(&self, segment: &Segment) -> Result<(), StorageError> {
        // From here on, no lookup opens the segment's files or rebuilds its indexes.
        segment.end();
        let place = self.place(segment.base_offset);
        let disk = self.shared.handles.disk();
        for suffix in [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX] {
            let path = place.path(suffix);
            disk.remove_file(&path).context("remove", &path)?;
        }
        self.remove_roll_marker(segment)?;
        self.aborts.update_entry_count(segment.base_offset, |_| 0);
        self.integrity.retain_damages(|damage| damage.segment_base_offset != segment.base_offset);
        Ok(())
    }

    /// Removes producers that have been idle for `producer.id.expiration.ms`, and returns their number.
    pub fn expire_producers(&self, now_ms: i64) -> usize {
        let mut writer = self.writer.lock();
        let expiration_ms = self.shared.producer_id_expiration_ms.load(Ordering::Relaxed);
        writer.producers.remove_expired(now_ms, expiration_ms)
    }

    /// Frees memory that only a busy log needs, if nothing was appended for `idle_ms`.
    pub fn shrink_if_idle(&self, now_ms: i64, idle_ms: i64) {
        if now_ms.saturating_sub(self.last_append_ms.load(Ordering::Relaxed)) >= idle_ms {
            self.recent.lock().shrink();
        }
    }
}
