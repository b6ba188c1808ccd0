//! Makes a log durable: the flush with group commit, and the clean shutdown.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::counters::count;
use crate::error::StorageError;
use crate::log::log_file::LogFile;
use crate::log::{Log, Writer};
use crate::offsets::RecoveryPoint;
use crate::segment::scan::LOOKUP_WINDOW_BYTES;
use crate::segment::{Find, Segment};

/// A flush takes a snapshot of the producers when more than this was appended since the last one, so that a recovery need
/// not replay the whole segment to rebuild the producer state.
const SNAPSHOT_DISTANCE_BYTES: u64 = 16 << 20;
/// How long after an append a sync that its records await is left to the appender.
const ABANDONED_AFTER_MS: i64 = 2000;

impl Log {
    /// Makes everything that is in the log durable.
    ///
    /// # Errors
    /// As [`Self::flush_to`].
    pub fn flush(&self, now_ms: i64) -> Result<RecoveryPoint, StorageError> {
        self.flush_to(self.log_end_offset().get(), now_ms)
    }

    /// Makes everything below `offset` durable. Concurrent callers share one sync (group commit), and appends continue
    /// during it. Returns immediately if the offset is already durable.
    ///
    /// # Errors
    /// [`StorageError::Closed`] when the log was closed or deleted with something left to flush; [`StorageError::Io`] after
    /// a disk failure: the log becomes read-only, and unsynced data is rewritten before the next append.
    pub fn flush_to(&self, offset: i64, now_ms: i64) -> Result<RecoveryPoint, StorageError> {
        let is_done = || self.unsynced.recovery_point() >= offset && !self.unsynced.is_flush_requested();
        if is_done() {
            return Ok(self.recovery_point());
        }
        let Some(_turn) = self.unsynced.take_turn(is_done) else {
            count(&self.shared.counters.flushes_joined, 1);
            return Ok(self.recovery_point());
        };
        let _reserve = self.reserve_for_appends();
        self.sync(now_ms)
    }

    /// Syncs everything above the recovery point.
    fn sync(&self, now_ms: i64) -> Result<RecoveryPoint, StorageError> {
        let segments = {
            let mut writer = self.writer.lock();
            self.ensure_in_service(&writer)?;
            self.ensure_consistent(&mut writer)?;
            if self.needs_repair() {
                self.repair_for_flush(&mut writer, now_ms)?;
            }
            self.prepare_sync(&mut writer)?
        };
        let synced = self.sync_and_measure(&segments);
        let mut writer = self.writer.lock();
        // A truncation syncs the same file, and has counted its failure by the time it releases the lock.
        if let Err(error) = synced.and_then(|()| self.ensure_no_other_failed_sync(0)) {
            // The sync also fails if a topic deletion has renamed the partition's directory meanwhile. Check for that
            // first, because it is not a disk failure.
            self.ensure_in_service(&writer)?;
            return Err(self.note_failed_sync(&mut writer, error, now_ms));
        }
        let synced_end = writer.syncing_to;
        self.publish_flush(&mut writer, synced_end, now_ms);
        Ok(self.recovery_point())
    }

    /// Writes what a sync must cover, and returns the segments to sync.
    fn prepare_sync(&self, writer: &mut Writer) -> Result<Vec<Arc<Segment>>, StorageError> {
        if writer.active.has_evicted_writes() {
            // The check of an evicted file in `sync_records` does not cover the parts of a batch.
            self.discard_partial(writer);
        }
        self.unsynced.clear_flush_request();
        let place = self.place(writer.active.base_offset);
        writer
            .active
            .prepare_indexes(place)
            .map_err(|error| self.io_error("index", place.base_offset, error))?;
        self.checkpoint_epochs(writer, self.log_end_offset().get())?;
        if writer.active.size_bytes().saturating_sub(self.last_snapshot_position(writer))
            > SNAPSHOT_DISTANCE_BYTES
        {
            self.take_middle_snapshot(writer)?;
        }
        writer.syncing_to = self.offsets.log_end();
        Ok(self.unflushed_segments())
    }

    pub(crate) fn ensure_in_service(&self, writer: &Writer) -> Result<(), StorageError> {
        if writer.closed {
            return Err(StorageError::Closed { topic_partition: self.topic_partition.clone() });
        }
        Ok(())
    }

    /// Syncs the files of a flush, and records that flush in the metrics.
    fn sync_and_measure(&self, segments: &[Arc<Segment>]) -> Result<(), StorageError> {
        let began = Instant::now();
        self.sync_files(segments, 0)?;
        count(&self.shared.counters.flushes, 1);
        self.shared.counters.flush_times.note(began.elapsed());
        Ok(())
    }

    /// Syncs `partition.metadata` if needed.
    pub(crate) fn sync_topic_id(&self) -> Result<(), StorageError> {
        if !self.unsynced.has_topic_id() {
            return Ok(());
        }
        self.sync_before_flush(LogFile::TopicId, || self.sync_file(LogFile::TopicId))
    }

    /// Syncs the records that recovery has found if the high watermark waits for that, because the process may have ended
    /// between their append and their sync.
    pub(super) fn flush_recovered(&self, now_ms: i64) {
        let synced_end = self.recovery_point().get();
        self.await_flush_messages(&self.config());
        if self.awaits_sync()
            && let Err(error) = self.flush(now_ms)
        {
            tracing::warn!(partition = %self.topic_partition, %error, "cannot flush the recovered log");
            // On a full disk the records stay visible, because retention deletes only below the high watermark.
            if !error.is_out_of_space() {
                let wanted = self.offsets.lower_high_watermark(synced_end.max(self.local_start_offset()));
                self.offsets.advance_high_watermark(wanted, &self.unsynced);
            }
        }
    }

    /// Whether records await a sync that their appender has given up, for example because its connection was closed. A
    /// read-only log is left to [`Self::probe`].
    fn is_sync_abandoned(&self, now_ms: i64) -> bool {
        let idle_ms = now_ms.saturating_sub(self.last_append_ms.load(Ordering::Relaxed));
        self.awaits_sync()
            && idle_ms.saturating_abs() >= ABANDONED_AFTER_MS
            && !self.is_read_only()
            && !self.unsynced.is_syncing()
    }

    /// True when `flush.ms` has passed with something to flush, a segment was rolled, or nobody makes a sync that records
    /// await.
    pub fn is_flush_due(&self, now_ms: i64) -> bool {
        if self.unsynced.is_flush_requested() || self.is_sync_abandoned(now_ms) {
            return true;
        }
        let unflushed = self.log_end_offset().get() > self.recovery_point().get();
        let waited = now_ms.saturating_sub(self.unsynced.last_flush_ms());
        // If the clock was set back, the elapsed time is unknown, so the flush is due.
        unflushed && !(0..self.config.read().flush_ms).contains(&waited)
    }

    /// The byte position in the active segment at which the last producer snapshot was taken, or 0 if the snapshot precedes
    /// that segment.
    fn last_snapshot_position(&self, writer: &Writer) -> u64 {
        let base = writer.active.base_offset;
        let Some(offset) = writer.snapshots.last().copied().filter(|offset| *offset > base) else { return 0 };
        match self.find_in_active(writer, offset) {
            Some(Find::Found(batch)) => batch.position,
            _ => writer.active.size_bytes(),
        }
    }

    fn find_in_active(&self, writer: &Writer, offset: i64) -> Option<Find> {
        let mut window = [0; LOOKUP_WINDOW_BYTES];
        let segment = &writer.active;
        let place = self.place(segment.base_offset);
        segment.find(place, offset, segment.size_bytes(), self.is_contiguous(), &mut window).ok()
    }

    fn take_middle_snapshot(&self, writer: &mut Writer) -> Result<(), StorageError> {
        let base = writer.active.base_offset;
        let previous = writer.snapshots.last().copied().filter(|offset| *offset > base);
        self.take_snapshot(writer)?;
        if let Some(previous) = previous
            && writer.snapshots.last() != Some(&previous)
        {
            self.remove_snapshot(writer, previous)?;
        }
        Ok(())
    }

    /// Closes the log: seals the active segment, writes the snapshot of the producers and the epochs, syncs (unless the
    /// caller syncs the whole file system: `wait` false). Appends are refused from here on.
    ///
    /// # Errors
    /// [`StorageError::Io`]: then the log directory must not get its clean-shutdown marker.
    pub fn close(&self, now_ms: i64, wait: bool) -> Result<(), StorageError> {
        let turn = self.unsynced.take_turn(|| false);
        {
            // The writer's lock is held across the sync, so that no append or truncation can follow it.
            let mut writer = self.writer.lock();
            if writer.closed {
                return Ok(());
            }
            self.ensure_consistent(&mut writer)?;
            self.repair(&mut writer)?;
            let active = Arc::clone(&writer.active);
            let place = self.place(active.base_offset);
            self.trim_active_segment(&mut writer)?;
            if writer.touched {
                active.seal(place).map_err(|error| self.io_error("seal", active.base_offset, error))?;
            }
            // Take a snapshot even if all records were deleted. Otherwise startup would replay the remaining segments to
            // rebuild the producer state.
            let first_base = self.segments.read().first().map_or(0, |segment| segment.base_offset);
            if self.log_end_offset().get() > first_base || writer.producers.len() > 0 {
                self.take_snapshot(&mut writer)?;
            }
            let log_end = self.offsets.log_end();
            self.checkpoint_epochs(&writer, log_end)?;
            if writer.touched || self.unsynced.is_flush_requested() {
                let segments = self.prepare_sync(&mut writer)?;
                if wait {
                    self.sync_and_measure(&segments)
                        .map_err(|error| self.note_failed_sync(&mut writer, error, now_ms))?;
                    let failed = |error: io::Error| self.io_error("sync", active.base_offset, error);
                    // Not simulated: the `syncfs` of a shutdown covers both, but is not reliable everywhere.
                    active.offset_index.0.sync(place).map_err(failed)?;
                    active.time_index.0.sync(place).map_err(failed)?;
                }
                self.publish_flush(&mut writer, log_end, now_ms);
            }
            if wait {
                self.all_segments().iter().try_for_each(|segment| self.remove_roll_marker(segment))?;
            }
            writer.closed = true;
        }
        // Release the sync lock before taking the log out of service. That step takes the lock for removing files, which
        // comes earlier in the lock order.
        drop(turn);
        self.end_service();
        for segment in self.all_segments() {
            segment.close_handles();
        }
        Ok(())
    }

    /// Whether [`Self::close`] syncs files of this log.
    pub(crate) fn must_sync_to_close(&self) -> bool {
        self.unsynced.is_flush_requested() || self.writer.lock().touched
    }

    /// Refuses writes from here on and closes the files permanently without writing anything: the directory is being
    /// removed, and a topic of the same name may recreate it. From then on, no holder of this log accesses a file by its
    /// path.
    pub(crate) fn abandon(&self) {
        self.writer.lock().closed = true;
        self.end_service();
        for segment in self.all_segments() {
            segment.end();
        }
    }
}
