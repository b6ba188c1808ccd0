//! Makes a log durable: flush with group commit, the repair after a failed sync, the clean shutdown.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::counters::count;
use crate::dir::partition_metadata;
use crate::error::{IoContext, StorageError};
use crate::fs::file_handles::{Access, FileHandle};
use crate::log::leader_epoch::LEADER_EPOCH_CHECKPOINT;
use crate::log::{Log, Writer};
use crate::offsets::RecoveryPoint;
use crate::producer::snapshot;
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, SCAN_WINDOW_BYTES, ScanError, Scanner};
use crate::segment::transaction_index::TXN_INDEX_SUFFIX;
use crate::segment::{Find, LOG_SUFFIX, Segment};

/// A flush takes a snapshot of the producers when more than this was appended since the last one, so that a recovery need
/// not replay the whole segment to rebuild the producer state.
const SNAPSHOT_DISTANCE_BYTES: u64 = 16 << 20;
/// How long after an append the sync that `flush.messages` requires is left to the appender.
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

    /// Writes all buffered data and syncs everything above the recovery point.
    fn sync(&self, now_ms: i64) -> Result<RecoveryPoint, StorageError> {
        let segments = {
            let mut writer = self.writer.lock();
            self.ensure_in_service(&writer)?;
            self.ensure_consistent(&mut writer)?;
            if writer.read_only.as_ref().is_some_and(|read_only| read_only.rewrite_unflushed) {
                // A read-only log retries a flush no more often than an append, because after a failed sync every waiting
                // flush gets here.
                self.ensure_writable(&mut writer, now_ms)?;
                self.resume_writes(&mut writer);
            }
            self.prepare_sync(&mut writer)?
        };
        match self.sync_files(&segments) {
            Ok(()) => {
                let mut writer = self.writer.lock();
                let synced_end = writer.syncing_to;
                self.publish_flush(&mut writer, synced_end, now_ms);
                Ok(self.recovery_point())
            }
            Err(error) => {
                let mut writer = self.writer.lock();
                // The sync also fails if a topic deletion has renamed the partition's directory meanwhile. Check for that
                // first, because it is not a disk failure.
                self.ensure_in_service(&writer)?;
                Err(self.note_failed_sync(&mut writer, error, now_ms))
            }
        }
    }

    /// Writes all buffered data, and returns the segments to sync.
    fn prepare_sync(&self, writer: &mut Writer) -> Result<Vec<Arc<Segment>>, StorageError> {
        if writer.active.has_evicted_writes() {
            // The check of an evicted file in `sync_segment` does not cover the parts of a batch.
            self.discard_partial(writer);
        }
        self.unsynced.clear_flush_request();
        let place = self.place(writer.active.base_offset);
        let tails = writer.active.offset_index.0.flush_tail(place);
        tails
            .and_then(|()| writer.active.time_index.0.flush_tail(place))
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

    /// Makes the log read-only until its unflushed records are written again.
    pub(super) fn note_failed_sync(
        &self,
        writer: &mut Writer,
        error: StorageError,
        now_ms: i64,
    ) -> StorageError {
        // A failed sync may have lost the parts of a batch, which are not written again with the rest.
        self.discard_partial(writer);
        let error = self.note_failure(writer, "flush", error, now_ms);
        if let Some(read_only) = &mut writer.read_only {
            // After a failed sync the kernel may mark the pages clean although they are not on the disk.
            read_only.rewrite_unflushed = true;
        }
        error
    }

    /// The segments that a flush must sync. They include one that ends at the recovery point, because it may have been sealed
    /// since, which completes its indexes. They also include those that retention has yet to delete, because recovery would
    /// end the log at a torn one.
    fn unflushed_segments(&self) -> Vec<Arc<Segment>> {
        let recovery_point = self.unsynced.recovery_point();
        let mut unflushed = self.segments.pending_deletes_above(recovery_point);
        let segments = self.segments.read();
        let first =
            segments.partition_point(|segment| segment.base_offset < recovery_point).saturating_sub(1);
        unflushed.extend_from_slice(&segments[first..]);
        unflushed
    }

    pub(crate) fn ensure_in_service(&self, writer: &Writer) -> Result<(), StorageError> {
        if writer.closed {
            return Err(StorageError::Closed { topic_partition: self.topic_partition.clone() });
        }
        Ok(())
    }

    fn sync_files(&self, segments: &[Arc<Segment>]) -> Result<(), StorageError> {
        let (disk, began) = (self.shared.handles.disk(), Instant::now());
        for (index, segment) in segments.iter().enumerate() {
            match self.sync_segment(segment, index + 1 == segments.len()) {
                // If retention has deleted the segment meanwhile, make that deletion durable instead.
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound
                        && (segment.has_ended()
                            || segment.base_offset < self.segment_for(-1).0.base_offset) =>
                {
                    self.unsynced.mark_dir_changed()
                }
                other => other.map_err(|error| self.io_error("sync", segment.base_offset, error))?,
            }
            // Once retention or compaction has removed the earlier records, only this snapshot has their producers.
            if self.may_have_unsynced_snapshot(segment.base_offset) {
                snapshot::sync(disk, &self.dir, segment.base_offset)?;
            }
        }
        self.unsynced.sync_epochs(|| {
            let path = self.dir.join(LEADER_EPOCH_CHECKPOINT);
            // Not simulated: Kafka cannot rebuild a torn checkpoint, and the local batches lack the epochs of remote segments.
            disk.sync_if_present(&path).context("sync", &path)
        })?;
        self.sync_topic_id()?;
        self.unsynced.sync_dir(|| disk.sync_dir(&self.dir).context("sync", &self.dir))?;
        let parent = self.log_dir.path();
        // Not simulated: a log that is created at run time can be flushed before a checkpoint syncs this directory.
        self.unsynced.sync_parent(|| disk.sync_dir(parent).context("sync", parent))?;
        count(&self.shared.counters.flushes, 1);
        count(&self.log_dir.flushes, 1);
        self.shared.counters.flush_times.note(began.elapsed());
        Ok(())
    }

    /// Whether no flush may have covered the producer snapshot that the roll at `base_offset` took.
    pub(super) fn may_have_unsynced_snapshot(&self, base_offset: i64) -> bool {
        base_offset > 0 && base_offset >= self.unsynced.recovery_point()
    }

    /// Syncs `partition.metadata` if needed. Without it, the records could be mistaken for those of a later topic with the
    /// same name.
    pub(crate) fn sync_topic_id(&self) -> Result<(), StorageError> {
        self.unsynced.sync_topic_id(|has_failed| {
            let (disk, path) =
                (self.shared.handles.disk(), self.dir.join(partition_metadata::PARTITION_METADATA));
            if has_failed {
                disk.rewrite_if_present(&path, &mut [0; 64]).context("rewrite", &path)?;
            }
            // Not simulated (directory): a cluster member needs the name before its first flush.
            partition_metadata::sync(disk, &self.dir)
        })
    }

    fn sync_segment(&self, segment: &Segment, is_active: bool) -> io::Result<()> {
        let (disk, place) = (self.shared.handles.disk(), self.place(segment.base_offset));
        let handle = segment.handle(place, Access::Read)?;
        let (was_evicted, size_bytes) = (segment.take_evicted_writes(), segment.size_bytes());
        disk.sync_data(handle.file(), handle.path())?;
        if was_evicted {
            // The file was closed after a write, so the sync may have missed a write-back error. The cached pages are then
            // gone too, so reading the unflushed batches verifies what is on disk.
            let verified = self.verify_unflushed(segment, &handle, &mut [0; 4 * LOOKUP_WINDOW_BYTES]);
            verified.map_err(io::Error::other)?;
            if handle.file().metadata()?.len() > size_bytes {
                // The rest is a batch that is still being written, which the next flush must verify.
                segment.mark_evicted_writes();
            }
        }
        // Recovery can do without the last entries of these two indexes in the active segment, but it would trust removed ones
        // that came back. A sealed segment's indexes are final, so they must be synced.
        if !is_active || segment.offset_index.0.was_shortened() || segment.time_index.0.was_shortened() {
            segment.offset_index.0.sync(place)?;
            segment.time_index.0.sync(place)?;
        }
        // Recovery does not look for aborted transactions below the recovery point, so one that a power failure took from
        // the index would count as committed.
        if !is_active || (self.unsynced.has_aborts() && self.may_have_aborted.load(Ordering::Acquire)) {
            disk.sync_if_present(&place.path(TXN_INDEX_SUFFIX))?;
        }
        Ok(())
    }

    /// Syncs the records that recovery has found if `flush.messages` requires that, because the process may have ended between
    /// their append and their sync.
    pub(super) fn flush_recovered(&self, now_ms: i64) {
        let unflushed = self.recovery_point().get()..self.log_end_offset().get();
        if self.reaches_flush_messages(unflushed.end, &self.config()) {
            self.unsynced.await_sync(unflushed.clone());
            if let Err(error) = self.flush(now_ms) {
                tracing::warn!(partition = %self.topic_partition, %error, "cannot flush the recovered log");
                // On a full disk the records stay visible, because retention deletes only below the high watermark.
                if !error.is_out_of_space() {
                    let wanted =
                        self.offsets.lower_high_watermark(unflushed.start.max(self.local_start_offset()));
                    self.offsets.advance_high_watermark(wanted, &self.unsynced);
                }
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

    /// True when `flush.ms` has passed with something to flush, a segment was rolled, or nobody makes the sync that
    /// `flush.messages` requires.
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

    /// Repairs the log after a failed sync: reads the data above the recovery point, checks it and writes it again.
    pub(crate) fn rewrite_unflushed(&self, writer: &mut Writer) -> Result<(), StorageError> {
        let disk = self.shared.handles.disk();
        let segments = &self.unflushed_segments();
        let mut window = vec![0; SCAN_WINDOW_BYTES];
        for segment in segments {
            let place = self.place(segment.base_offset);
            let failed = |error: io::Error| self.io_error("rewrite", segment.base_offset, error);
            let handle = segment.handle(place, Access::Write).map_err(failed)?;
            let size = segment.size_bytes();
            let mut position = self.verify_unflushed(segment, &handle, &mut window)?;
            while position < size {
                let length = usize::try_from(size - position).unwrap_or(usize::MAX).min(window.len());
                let bytes = window.get_mut(..length).unwrap_or_default();
                let count = disk.read_at(handle.file(), handle.path(), bytes, position).map_err(failed)?;
                let bytes = bytes.get(..count).unwrap_or_default();
                if bytes.is_empty() {
                    break;
                }
                disk.write_all_at(handle.file(), handle.path(), bytes, position).map_err(failed)?;
                position += count as u64;
            }
            segment.offset_index.0.rewrite(place, &mut window).map_err(failed)?;
            segment.time_index.0.rewrite(place, &mut window).map_err(failed)?;
            disk.rewrite_if_present(&place.path(TXN_INDEX_SUFFIX), &mut window).map_err(failed)?;
            if self.may_have_unsynced_snapshot(segment.base_offset) {
                let path = snapshot::path(&self.dir, segment.base_offset);
                disk.rewrite_if_present(&path, &mut window).context("rewrite", &path)?;
            }
        }
        if self.unsynced.has_epochs() {
            let path = self.dir.join(LEADER_EPOCH_CHECKPOINT);
            disk.rewrite_if_present(&path, &mut window).context("rewrite", &path)?;
        }
        // Write the leader epoch checkpoint before the recovery point moves past batches whose epoch that file lacks.
        self.checkpoint_epochs(writer, self.log_end_offset().get())?;
        self.sync_files(segments)?;
        self.publish_flush(writer, self.offsets.log_end(), self.unsynced.last_flush_ms());
        if let Some(read_only) = &mut writer.read_only {
            read_only.rewrite_unflushed = false;
        }
        Ok(())
    }

    /// Checks the CRCs of a segment's batches from the recovery point on. Returns the position at which they begin.
    fn verify_unflushed(
        &self,
        segment: &Segment,
        handle: &FileHandle,
        window: &mut [u8],
    ) -> Result<u64, StorageError> {
        let recovery_point = self.unsynced.recovery_point();
        let start = self.flushed_bytes(segment, recovery_point);
        let mut scanner =
            Scanner::new(self.shared.handles.disk(), handle, window, start, segment.size_bytes());
        while let Some(batch) =
            scanner.next_batch().map_err(|error| self.lost(segment, recovery_point, error))?
        {
            let lost = |error| self.lost(segment, batch.header.base_offset, error);
            if batch.header.last_offset() >= recovery_point && !scanner.has_valid_crc(&batch).map_err(lost)? {
                let reason = "its CRC is wrong after a failed write-back".to_owned();
                return Err(lost(ScanError::Bad { position: batch.position, reason }));
            }
        }
        Ok(start)
    }

    /// Where in a segment the batch with the recovery point begins, 0 when that is not known.
    fn flushed_bytes(&self, segment: &Segment, recovery_point: i64) -> u64 {
        if recovery_point <= segment.base_offset {
            return 0;
        }
        let mut window = [0; LOOKUP_WINDOW_BYTES];
        let (place, size) = (self.place(segment.base_offset), segment.size_bytes());
        match segment.find(place, recovery_point, size, self.is_contiguous(), &mut window) {
            Ok(Find::Found(batch)) => batch.position,
            Ok(Find::PastEnd { next_offset }) if next_offset == recovery_point => size,
            _ => 0,
        }
    }

    fn lost(&self, segment: &Segment, offset: i64, error: ScanError) -> StorageError {
        match error {
            ScanError::Io(source) => self.io_error("read", segment.base_offset, source),
            ScanError::Bad { position, reason } => StorageError::CorruptBatch {
                topic_partition: self.topic_partition.clone(),
                offset,
                path: self.place(segment.base_offset).path(LOG_SUFFIX),
                position,
                reason,
            },
        }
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
            if writer.read_only.as_ref().is_some_and(|read_only| read_only.rewrite_unflushed) {
                self.rewrite_unflushed(&mut writer)?;
            }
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
                    self.sync_files(&segments)
                        .map_err(|error| self.note_failed_sync(&mut writer, error, now_ms))?;
                    let failed = |error: io::Error| self.io_error("sync", active.base_offset, error);
                    // Not simulated: the `syncfs` of a shutdown covers both, but reports no error before Linux 5.8.
                    active.offset_index.0.sync(place).map_err(failed)?;
                    active.time_index.0.sync(place).map_err(failed)?;
                }
                self.publish_flush(&mut writer, log_end, now_ms);
            }
            writer.closed = true;
        }
        // Release the sync lock before taking the log out of service. That step takes the lock for removing files, which
        // comes earlier in the lock order.
        drop(turn);
        self.lifecycle.end_service();
        for segment in self.all_segments() {
            segment.close_handles();
        }
        Ok(())
    }

    /// Whether [`Self::close`] syncs files of this log.
    pub(crate) fn must_sync_to_close(&self) -> bool {
        self.unsynced.is_flush_requested() || self.writer.lock().touched
    }

    /// Whether a sync of this log has failed and its unsynced records have not been rewritten since. Without a rewrite, no
    /// later sync makes those records durable.
    pub(crate) fn has_failed_sync(&self) -> bool {
        self.writer.lock().read_only.as_ref().is_some_and(|read_only| read_only.rewrite_unflushed)
    }

    /// Refuses writes from here on and closes the files permanently without writing anything: the directory is being
    /// removed, and a topic of the same name may recreate it. From then on, no holder of this log accesses a file by its
    /// path.
    pub(crate) fn abandon(&self) {
        self.writer.lock().closed = true;
        self.lifecycle.end_service();
        for segment in self.all_segments() {
            segment.end();
        }
    }
}
