//! Truncates a log to an offset, or empties it and restarts it at a new offset.
//!
//! Lookups wait while files are truncated. A file range that was handed out before may end early or, as in Kafka, show newer
//! batches; its reader has the CRCs and the leader epochs. Checkpoints above the new end are lowered first, or a recovery
//! would trust what is appended next. A truncation that fails halfway keeps the log read-only until it is repeated.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::dir::checkpoint::{
    CLEANER_OFFSET_CHECKPOINT, RECOVERY_POINT_CHECKPOINT, REPLICATION_OFFSET_CHECKPOINT,
};
use crate::error::{IoContext, StorageError};
use crate::fs::file_handles::Access;
use crate::log::log_file::LogFile;
use crate::log::partial::Excess;
use crate::log::roll::jitter;
use crate::log::{Log, Writer};
use crate::producer::loader::ProducerLoader;
use crate::segment::quota::RollReason;
use crate::segment::scan::LOOKUP_WINDOW_BYTES;
use crate::segment::time_index::TimestampOffset;
use crate::segment::{Find, FindError, IndexBuilder, Segment};

/// A truncation of the log that has begun but not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Truncation {
    To(i64),
    /// Removes all records and restarts the log at this offset.
    Full(i64),
}

impl Log {
    /// Removes everything from the batch that holds `offset` on. Returns the new log end offset, which is `offset` or, when
    /// that is inside of a batch, the beginning of the batch. At or above the log end, it only removes a leader epoch that
    /// has no batch.
    ///
    /// # Errors
    /// [`StorageError::OffsetOutOfRange`] below the log start; [`StorageError::Io`].
    pub fn truncate_to(&self, offset: i64, now_ms: i64) -> Result<i64, StorageError> {
        self.finish_truncation(now_ms)?;
        {
            let _reserve = self.log_dir.use_reserve();
            let mut writer = self.writer.lock();
            self.ensure_in_service(&writer)?;
            let (start, end) = (self.local_start_offset(), self.log_end_offset().get());
            if offset >= end {
                return self.truncate_epochs(&mut writer, end).map(|()| end);
            }
            if offset < start {
                let topic_partition = self.topic_partition.clone();
                return Err(StorageError::OffsetOutOfRange { topic_partition, offset, start, end });
            }
        }
        self.truncate(Some(Truncation::To(offset)), now_ms).map(|()| self.log_end_offset().get())
    }

    /// Removes all records and lets the log begin at `offset`: for a replica that is too far behind, and for a
    /// metadata log that continues from a snapshot.
    ///
    /// # Errors
    /// [`StorageError::Io`], [`StorageError::Closed`].
    pub fn truncate_fully_and_start_at(&self, offset: i64, now_ms: i64) -> Result<(), StorageError> {
        self.truncate(Some(Truncation::Full(offset)), now_ms)
    }

    /// Whether the log end offset may promise records that the disk lacks, because they await the sync that
    /// `flush.messages` requires or a truncation has failed halfway. It never blocks.
    pub fn is_end_unsettled(&self) -> bool {
        self.awaits_sync() || self.lifecycle.has_failed_truncation()
    }

    /// Ends the state of [`Self::is_end_unsettled`], which may change the log end offset.
    ///
    /// # Errors
    /// As [`Self::truncate_to`] and [`Self::flush`].
    pub fn settle_end(&self, now_ms: i64) -> Result<(), StorageError> {
        self.finish_truncation(now_ms)?;
        self.flush(now_ms).map(drop)
    }

    /// Repeats a truncation that failed halfway, if there is one.
    pub(crate) fn finish_truncation(&self, now_ms: i64) -> Result<(), StorageError> {
        if self.lifecycle.has_failed_truncation() { self.truncate(None, now_ms) } else { Ok(()) }
    }

    /// Truncates the log as `wanted` says. If `wanted` is `None`, completes an unfinished earlier truncation, if there is
    /// one.
    fn truncate(&self, wanted: Option<Truncation>, now_ms: i64) -> Result<(), StorageError> {
        let _reserve = self.log_dir.use_reserve();
        let mut no_lookups = self.segments.truncations().write();
        let unfinished = self.writer.lock().truncation;
        let Some(wanted) = wanted.or(unfinished) else { return Ok(()) };
        *no_lookups += 1;
        let cleaned = self.cleaner_checkpoint().unwrap_or(-1);
        let _no_swap = self.interrupt_cleaning(match wanted {
            Truncation::To(offset) => offset,
            Truncation::Full(_) => -1,
        });
        // Find the truncation point before taking the writer's lock, because the lookup may repair an index, which needs
        // that lock.
        let (truncation, position) = match wanted {
            Truncation::To(offset) => self.find_cut(offset)?,
            full => (full, 0),
        };
        let mut writer = self.writer.lock();
        self.ensure_in_service(&writer)?;
        self.ensure_invariants(&mut writer)?;
        (writer.truncation, writer.touched) = (Some(truncation), true);
        let (Truncation::To(end_offset) | Truncation::Full(end_offset)) = truncation;
        let removes_files = unfinished.is_some() || self.has_files_after(&writer, end_offset);
        let done = self.lower_checkpoints(&mut writer, end_offset, unfinished.is_none().then_some(cleaned));
        let done = done.and_then(|()| match truncation {
            // Retention may have deleted the segment since it was looked up.
            Truncation::To(_) if end_offset >= self.segment_for(end_offset).0.base_offset => {
                if removes_files {
                    self.remove_files_after(&mut writer, end_offset)?;
                }
                let ends_in_gap = self.cut(&mut writer, end_offset, position, now_ms)?;
                drop(no_lookups);
                self.sync_cut(&mut writer, now_ms)?;
                self.truncate_epochs(&mut writer, end_offset)?;
                self.reload_producers(&mut writer, end_offset, now_ms)?;
                if ends_in_gap { self.roll_after_gap(&mut writer, end_offset, now_ms) } else { Ok(()) }
            }
            _ => self.restart_empty(&mut writer, end_offset, now_ms),
        });
        self.unsynced.mark_dir_changed();
        self.lifecycle.set_failed_truncation(done.is_err());
        done.map_err(|error| self.note_failure(&mut writer, "truncate", error, now_ms))?;
        if end_offset <= self.integrity.unverified_gap() {
            self.forget_unverified_gap();
        }
        writer.truncation = None;
        Ok(())
    }

    /// Plans a truncation that removes everything from the first batch that ends at or after `offset`. Also returns that
    /// batch's position in its segment.
    fn find_cut(&self, offset: i64) -> Result<(Truncation, u64), StorageError> {
        let segment = self.segment_for(offset).0;
        let (place, size) = (self.place(segment.base_offset), segment.size_bytes());
        let mut window = [0; LOOKUP_WINDOW_BYTES];
        Ok(
            match self.with_index(&segment, offset, size, || {
                segment.find(place, offset, size, false, &mut window)
            })? {
                Find::Found(batch) => (Truncation::To(batch.header.base_offset.min(offset)), batch.position),
                Find::Hole { .. } | Find::PastEnd { .. } => (Truncation::To(offset), size),
            },
        )
    }

    /// Lowers the log's checkpointed offsets to `end_offset` for a truncation. `cleaned` is the cleaner's checkpoint before
    /// the truncation, or `None` if an earlier attempt has already lowered the offsets in memory.
    fn lower_checkpoints(
        &self,
        writer: &mut Writer,
        end_offset: i64,
        cleaned: Option<i64>,
    ) -> Result<(), StorageError> {
        writer.syncing_to = writer.syncing_to.min(end_offset);
        let recovery_point = self.unsynced.lower_recovery_point(end_offset);
        let high_watermark = self.offsets.lower_high_watermark(end_offset);
        for (name, before, now) in [
            (RECOVERY_POINT_CHECKPOINT, recovery_point, end_offset),
            (REPLICATION_OFFSET_CHECKPOINT, high_watermark, end_offset),
            (CLEANER_OFFSET_CHECKPOINT, cleaned.unwrap_or(-1), self.cleaner_checkpoint().unwrap_or(0)),
        ] {
            if before > end_offset || cleaned.is_none() {
                self.log_dir.lower_checkpoint(name, &self.topic_partition, now)?;
            }
        }
        Ok(())
    }

    fn has_files_after(&self, writer: &Writer, end_offset: i64) -> bool {
        writer.active.base_offset > end_offset
            || writer.snapshots.last().is_some_and(|last| *last > end_offset)
    }

    pub(super) fn remove_snapshots_after(
        &self,
        writer: &mut Writer,
        end_offset: i64,
    ) -> Result<(), StorageError> {
        while let Some(later) = writer.snapshots.last().copied().filter(|offset| *offset > end_offset) {
            self.remove_snapshot(writer, later)?;
        }
        Ok(())
    }

    /// Removes the snapshots and segments after `end_offset`, durably. If a power failure brought one back, recovery would
    /// join it to the records that are appended next.
    fn remove_files_after(&self, writer: &mut Writer, end_offset: i64) -> Result<(), StorageError> {
        self.remove_snapshots_after(writer, end_offset)?;
        self.recent.lock().clear();
        // Delete the newest segment first, so that a crash leaves a prefix of the log.
        for later in self.all_segments().iter().rev().take_while(|it| it.base_offset > end_offset) {
            self.delete_segment_files(later)?;
            self.segments.remove(|segments| segments.pop().into_iter().collect());
        }
        self.shared.handles.disk().sync_dir(&self.dir).context("sync", &self.dir)
    }

    /// Truncates the last segment to `end_offset`. `position` is the byte position of that offset in its segment file. Returns
    /// whether the remaining batches end before `end_offset`, as they can after compaction.
    fn cut(
        &self,
        writer: &mut Writer,
        end_offset: i64,
        position: u64,
        now_ms: i64,
    ) -> Result<bool, StorageError> {
        self.recent.lock().clear();
        let segment = self.segment_for(end_offset).0;
        writer.active = Arc::clone(&segment);
        let (disk, place) = (self.shared.handles.disk(), self.place(segment.base_offset));
        let failed = |error: io::Error| self.io_error("truncate", segment.base_offset, error);
        let handle = segment.handle(place, Access::Write).map_err(failed)?;
        {
            let _no_verification = self.shortening.lock();
            disk.set_length(handle.file(), handle.path(), position).map_err(failed)?;
            segment.set_size_bytes(position);
        }
        self.publish_truncation(end_offset);
        if end_offset < self.log_start_offset().get() {
            self.offsets.set_log_start(end_offset);
            self.log_dir.persist_log_starts(self.note_log_start(writer))?;
        }
        writer.excess = Excess::None;
        writer.preallocation.forget();
        self.integrity
            .retain_damages(|it| it.segment_base_offset != segment.base_offset || it.position < position);
        segment.offset_index.truncate_to_position(place, position).map_err(failed)?;
        segment.time_index.truncate_to_offset(place, end_offset).map_err(failed)?;
        self.truncate_transaction_index(&segment, end_offset)?;

        writer.index = IndexBuilder::new();
        writer.index.largest = segment
            .time_index
            .last(place)
            .map_err(failed)?
            .unwrap_or(TimestampOffset { timestamp: -1, offset: -1 });
        let found = segment.find_end(place, position, false, &mut [0; LOOKUP_WINDOW_BYTES]);
        let ends_in_gap = found.as_ref().is_ok_and(|end| end.next_offset < end_offset);
        match found {
            Ok(end) if end.largest.timestamp > writer.index.largest.timestamp => {
                writer.index.largest = end.largest
            }
            Err(FindError::Io(error)) => return Err(failed(error)),
            // Ignore corruption before the truncation point here, because reads report it.
            _ => {}
        }
        writer.index.bytes_since_entry = self.bytes_since_last_entry(&segment);
        segment.set_max_timestamp(writer.index.largest);
        writer.first_timestamp = None;
        writer.segment_created_ms = now_ms;
        Ok(ends_in_gap)
    }

    /// Begins an empty segment at `end_offset`, because only its name can tell the next startup that the log ends there. At the
    /// limit on segments, the next append has to record the end instead.
    fn roll_after_gap(&self, writer: &mut Writer, end_offset: i64, now_ms: i64) -> Result<(), StorageError> {
        let Some(counted) = self.segment_account.try_add(RollReason::Retention) else { return Ok(()) };
        self.replace_active(writer, counted, end_offset, now_ms, &self.config())
    }

    /// Makes the last segment's new length durable. Otherwise a power failure could bring its removed batches back and keep a
    /// segment that was rolled since, and the leader would see no divergence in that mixture.
    pub(super) fn sync_cut(&self, writer: &mut Writer, now_ms: i64) -> Result<(), StorageError> {
        let (base_offset, disk) = (writer.active.base_offset, self.shared.handles.disk());
        let handle = writer.active.handle(self.place(base_offset), Access::Write);
        handle
            .and_then(|it| disk.sync_data(it.file(), it.path()))
            .map_err(|error| self.note_failed_sync(writer, self.io_error("sync", base_offset, error), now_ms))
    }

    /// Removes the leader epochs that begin at `end_offset` or later. It also updates their checkpoint file, because
    /// recovery only adds epochs to that file and never removes any.
    pub(super) fn truncate_epochs(&self, writer: &mut Writer, end_offset: i64) -> Result<(), StorageError> {
        self.epochs.lock().truncate_from_end(end_offset);
        writer.current_epoch = self.latest_epoch().unwrap_or(-1);
        self.checkpoint_epochs(writer, end_offset)
    }

    pub(super) fn reload_producers(
        &self,
        writer: &mut Writer,
        end_offset: i64,
        now_ms: i64,
    ) -> Result<(), StorageError> {
        let segments = self.all_segments();
        let loader = ProducerLoader {
            handles: &self.shared.handles,
            counters: &self.shared.counters,
            dir: &self.dir,
            segments: &segments,
            now_ms,
            high_watermark: self.high_watermark().get(),
        };
        loader.load(&mut writer.producers, &mut writer.snapshots, end_offset, i64::MAX, &mut |_, _| {})?;
        self.publish_first_unstable(writer, self.high_watermark().get());
        Ok(())
    }

    fn restart_empty(&self, writer: &mut Writer, offset: i64, now_ms: i64) -> Result<(), StorageError> {
        // A startup takes a recovery point above 0 for proof that the topic id and the directory's name are synced.
        self.sync_topic_id()?;
        self.sync_file(LogFile::LogDir)?;
        let config = self.config();
        let (old, old_start) = (self.all_segments(), self.log_start_offset().get());
        writer.active.offset_index.0.flush_tail(self.place(writer.active.base_offset)).ok();
        self.recent.lock().clear();
        self.remove_snapshots_after(writer, -1)?;
        while let Some((segment, _)) = self.segments.next_pending_delete() {
            self.delete_segment_files(&segment)?;
            self.segments.finish_pending_delete();
        }
        for segment in &old {
            self.delete_segment_files(segment)?;
        }
        let segment = Arc::new(
            Segment::create(self.place(offset), self.segment_account.add())
                .map_err(|error| self.io_error("create", offset, error))?,
        );
        self.shared.handles.disk().sync_dir(&self.dir).context("sync", &self.dir)?;
        self.segments.remove(|segments| std::mem::replace(segments, vec![Arc::clone(&segment)]));
        writer.active = segment;
        writer.index = IndexBuilder::new();
        writer.first_timestamp = None;
        writer.segment_created_ms = now_ms;
        writer.jitter_ms = jitter(&config, offset, &self.topic_partition);
        writer.excess = Excess::None;
        writer.preallocation.forget();
        writer.current_epoch = -1;
        writer.producers.clear(offset);
        self.publish_truncation(offset);
        self.offsets.set_log_start(offset);
        self.tier.local_floor.store(offset, Ordering::Release);
        self.offsets.set_high_watermark(offset);
        self.unsynced.restart_at(offset);
        self.offsets.set_first_unstable(None);
        self.epochs.lock().clear();
        self.checkpoint_epochs(writer, offset)?;
        let version = self.note_log_start(writer);
        if offset < old_start { self.log_dir.persist_log_starts(version) } else { Ok(()) }
    }
}
