//! The phases in which a log is loaded, in their order.

use std::sync::Arc;

use super::files::{self, Files};
use super::{Loaded, Loader};
use crate::counters::count;
use crate::dir::partition_metadata;
use crate::error::{IoContext, StorageError};
use crate::fs::reserve::ReserveGuard;
use crate::log::Damage;
use crate::log::leader_epoch::LeaderEpochs;
use crate::producer::state::ProducerState;
use crate::segment::scan::LOOKUP_WINDOW_BYTES;
use crate::segment::{FindError, IndexBuilder, LOG_SUFFIX, Segment, scan_window_bytes, transaction_index};

/// The state of one log that the phases of log recovery have built so far.
struct Recovery {
    segments: Vec<Arc<Segment>>,
    epochs: LeaderEpochs,
    damages: Vec<Damage>,
    /// The log end offset and the state of the active segment's indexes, once they are known.
    end: Option<(i64, IndexBuilder)>,
    /// Whether the previous shutdown was clean and the active segment's content is consistent with that.
    is_clean: bool,
    recovery_point: i64,
    /// The offset from which batches were checked, or `i64::MAX` if none were.
    checked_from: i64,
    /// Whether loading the log may have created or changed files.
    touched: bool,
}

impl Loader<'_> {
    pub(super) fn load(&self) -> Result<Loaded, StorageError> {
        let (disk, dir) = (self.shared.handles.disk(), &self.options.dir);
        let files = self.open_directory()?;
        let is_new = files.segments.is_empty();
        // Creating a new log must not use the reserved disk space, because it would keep that space and free none.
        let _no_reserve = is_new.then(ReserveGuard::none);
        let topic_id_unsynced = self.ensure_topic_id(is_new)?;
        let mut log = self.recover_segments(&files)?;

        let start_floor = self.apply_checkpointed_start(&mut log)?;
        self.ensure_active_segment(&mut log, start_floor)?;
        let Recovery { segments, mut epochs, end, .. } = log;
        let (log_end, index) = end.unwrap_or((start_floor, IndexBuilder::new()));
        if let Some(active) = segments.last() {
            active.set_max_timestamp(index.largest);
        }
        let first_base = segments.first().map_or(0, |segment| segment.base_offset);
        let log_start = self.log_start(start_floor, first_base, log_end);
        let has_later_epoch = epochs.latest().is_some_and(|latest| latest.start_offset > log_end);
        epochs.truncate_from_end(log_end);
        epochs.truncate_from_start(log_start);
        if has_later_epoch || self.epochs_fault.get().is_some() {
            epochs.write_if_behind(disk, dir, log_end)?;
        }
        epochs.write_if_missing(disk, dir)?;

        // A snapshot after a gap may include batches that a power failure has lost, such as a transaction's marker.
        // `load_producers` writes the segments' snapshots again from the batches that remain. Without a recovery point,
        // every gap of compaction is unverified, and only the snapshots know what the cleaner has removed.
        let complete_end =
            self.unverified_gap.get().filter(|_| self.options.recovery_point >= 0).unwrap_or(log_end);
        let has_later_files = files.segments.last() > segments.last().map(|it| &it.base_offset)
            || files.snapshots.last() > Some(&complete_end);
        let mut snapshots = files.snapshots;
        files::remove_snapshots_above(disk, dir, &mut snapshots, complete_end)?;
        // The checkpoint is about to drop a log start offset that the first segment implies.
        let is_start_implied = log.touched && !self.is_tiered && (1..=first_base).contains(&start_floor);
        if has_later_files || is_start_implied {
            // If a power failure brought removed files back, the next recovery would join them to the log.
            disk.sync_dir(dir).context("sync", dir)?;
        }
        let mut producers = ProducerState::new(Arc::clone(&self.shared.producer_ids));
        let mut indexed = files.transaction_indexes;
        indexed.retain(|base| segments.binary_search_by_key(base, |it| it.base_offset).is_ok());
        let checked = (log.checked_from, &indexed[..]);
        let aborts = self.load_producers(&mut producers, &mut snapshots, &segments, log_end, checked)?;
        files::remove_stray_snapshots(disk, dir, &mut snapshots, &segments)?;
        for segment in &segments {
            segment.close_handles();
        }
        Ok(Loaded {
            segments,
            snapshots,
            epochs,
            producers,
            index,
            log_start,
            log_end,
            recovery_point: if log.is_clean { log_end } else { log.recovery_point.min(log_end) },
            touched: log.touched,
            is_new,
            topic_id_unsynced,
            aborts,
            damages: log.damages,
        })
    }

    /// The log start offset of a log that cannot start below `start_floor`, and whose first segment begins at `first_base`.
    pub(super) fn log_start(&self, start_floor: i64, first_base: i64, log_end: i64) -> i64 {
        if self.is_tiered { start_floor } else { start_floor.max(first_base) }.min(log_end)
    }

    /// Lists the partition's directory and removes leftover files from it, or creates the directory.
    fn open_directory(&self) -> Result<Files, StorageError> {
        let (disk, dir) = (self.shared.handles.disk(), &self.options.dir);
        match files::list(disk, dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let _no_reserve = ReserveGuard::none();
                // Do not create missing parents: the log directory may be on a disk that is gone.
                disk.create_dir(dir).context("create", dir)?;
                Ok(Files::default())
            }
            listed => files::remove_leftovers(disk, dir, listed.context("list", dir)?),
        }
    }

    /// Checks or writes `partition.metadata`, and returns whether the file still has to be synced.
    fn ensure_topic_id(&self, is_new: bool) -> Result<bool, StorageError> {
        let Some(topic_id) = self.options.topic_id else { return Ok(false) };
        let is_written =
            partition_metadata::ensure(self.shared.handles.disk(), &self.options.dir, topic_id, is_new)?;
        // Also sync `partition.metadata` after a crash if the log was never flushed, because the file may never have been
        // synced.
        Ok(is_written || (!self.options.clean && self.options.recovery_point <= 0))
    }

    /// Opens the segments and the leader epochs, and finds the end of the log. After a crash it checks the unflushed tail.
    fn recover_segments(&self, files: &Files) -> Result<Recovery, StorageError> {
        let (disk, base_offsets) = (self.shared.handles.disk(), &files.segments);
        let mut segments = Vec::with_capacity(base_offsets.len().max(1));
        for base_offset in base_offsets {
            let path = self.place(*base_offset).path(LOG_SUFFIX);
            let length = disk.length(&path).context("stat", &path)?;
            let segment = Segment::existing(*base_offset, length, self.segment_account.add());
            segment.set_roll_marker(files.roll_markers.binary_search(base_offset).is_ok());
            segments.push(Arc::new(segment));
        }
        let mut window = vec![0; LOOKUP_WINDOW_BYTES];
        self.set_aside_failed_rolls(&mut segments, &mut window)?;
        let mut log = Recovery {
            epochs: self.load_epochs(&segments)?,
            segments,
            damages: Vec::new(),
            end: None,
            is_clean: self.options.clean,
            recovery_point: self.options.recovery_point.max(0),
            checked_from: i64::MAX,
            touched: base_offsets.is_empty(),
        };
        // A clean shutdown leaves the recovery point in a sealed segment only at a gap that the leader has yet to verify.
        let active_base = base_offsets.last().copied().unwrap_or(0);
        log.is_clean &= !(self.is_replicated && (0..active_base).contains(&self.options.recovery_point));
        if log.is_clean {
            self.verify_clean_end(&mut log, !files.transaction_indexes.is_empty(), &mut window)?;
        }
        let flushed = if log.is_clean {
            log.segments.len().saturating_sub(1)
        } else {
            log.segments
                .partition_point(|segment| segment.base_offset <= log.recovery_point)
                .saturating_sub(1)
        };
        let recovery_point = (!log.is_clean).then_some(log.recovery_point);
        self.check_sealed(&log.segments, flushed, recovery_point, &log.epochs, &mut window)?;
        if !log.is_clean && !log.segments.is_empty() {
            window.resize(scan_window_bytes(&log.segments), 0);
            self.recover_tail(&mut log, flushed, &mut window)?;
        }
        self.complete_epochs(&mut log.epochs, &log.segments)?;
        Ok(log)
    }

    /// Whether the transaction index of `segment` has an abort marker at `offset` or later. A corrupt index is rebuilt when it
    /// is used.
    fn has_abort_from(&self, segment: &Segment, offset: i64) -> Result<bool, StorageError> {
        match transaction_index::has_entry_from(self.place(segment.base_offset), offset) {
            Err(StorageError::CorruptFile { .. }) => Ok(false),
            found => found,
        }
    }

    /// Finds the log end after a clean shutdown. If the active segment's indexes or the recovery point contradict it, as in a
    /// partition that was restored from a copy, the shutdown counts as unclean.
    fn verify_clean_end(
        &self,
        log: &mut Recovery,
        has_transactions: bool,
        window: &mut [u8],
    ) -> Result<(), StorageError> {
        let Some(active) = log.segments.last() else { return Ok(()) };
        match self.find_end(active, window) {
            Ok(found) if log.recovery_point > found.next_offset => {
                tracing::error!(
                    partition = %self.name(),
                    expected_end = log.recovery_point,
                    found_end = found.next_offset,
                    "records at the end of the log are missing"
                );
                log.is_clean = false;
            }
            Ok(found) => {
                self.check_epoch(&log.epochs, found.next_offset - 1, found.last_epoch);
                let (end, index) = (found.next_offset, self.resume_index(active, found)?);
                if index.largest.offset < end && !(has_transactions && self.has_abort_from(active, end)?) {
                    log.end = Some((end, index));
                } else {
                    tracing::warn!(partition = %self.name(), end, "an index is ahead of the active segment, recovering it");
                    (log.is_clean, log.recovery_point) = (false, active.base_offset);
                }
            }
            Err(FindError::Io(error)) => return Err(self.io("read", active.base_offset, error)),
            Err(error) => {
                tracing::warn!(
                    partition = %self.name(),
                    ?error,
                    "the active segment does not match the clean shutdown, recovering it"
                );
                log.is_clean = false;
                log.recovery_point = log.recovery_point.max(active.base_offset);
            }
        }
        Ok(())
    }

    /// Verifies the batches from the recovery point on, and truncates the log at the first invalid one. `flushed` is the
    /// index of the segment that contains the recovery point.
    fn recover_tail(
        &self,
        log: &mut Recovery,
        flushed: usize,
        window: &mut [u8],
    ) -> Result<(), StorageError> {
        count(&self.shared.counters.logs_recovered, 1);
        let flushed_base = log.segments.get(flushed).map_or(0, |segment| segment.base_offset);
        let (end, index) = self.check_tail(
            &mut log.segments,
            flushed,
            log.recovery_point,
            &mut log.epochs,
            &mut log.damages,
            window,
        )?;
        log.checked_from =
            flushed_base.max(log.recovery_point.min(self.unverified_gap.get().unwrap_or(i64::MAX)));
        if end < log.recovery_point {
            count(&self.shared.counters.gaps_found, 1);
            tracing::warn!(
                partition = %self.name(),
                recovery_point = log.recovery_point,
                end,
                "the log ends below its recovery point; rebuilding the indexes of its last segment"
            );
            // The segment and its transaction index may be from different times, so the index is rebuilt. If the segment has
            // corrupt batches, only the index knows the aborts among them.
            log.checked_from = if log.damages.is_empty() { flushed_base } else { end };
        }
        log.end = Some((end, index));
        log.touched = true;
        if let Some(active) = log.segments.last() {
            self.release_preallocation(active);
        }
        Ok(())
    }

    /// Returns the offset below which the log cannot start. A checkpointed start beyond the log end is ignored after a clean
    /// shutdown, and empties the log after a crash.
    fn apply_checkpointed_start(&self, log: &mut Recovery) -> Result<i64, StorageError> {
        let checkpointed_start = self.options.log_start_offset.max(0);
        let log_end = match log.end {
            Some((log_end, _)) if checkpointed_start > log_end => log_end,
            _ => return Ok(checkpointed_start),
        };
        if log.is_clean {
            tracing::warn!(
                partition = %self.name(),
                checkpointed_start,
                log_end,
                "the checkpointed log start offset is beyond the log end offset, ignoring it"
            );
            count(&self.shared.counters.files_rebuilt, 1);
            return Ok(0);
        }
        tracing::warn!(
            partition = %self.name(),
            checkpointed_start,
            log_end,
            "all records of the log were deleted before the crash, removing its segments"
        );
        for segment in log.segments.drain(..) {
            files::set_aside(self.shared.handles.disk(), self.place(segment.base_offset))?;
        }
        log.epochs.clear();
        log.end = None;
        Ok(checkpointed_start)
    }

    /// Creates an empty segment at `base_offset` if the log has no segment.
    fn ensure_active_segment(&self, log: &mut Recovery, base_offset: i64) -> Result<(), StorageError> {
        if log.segments.is_empty() {
            let segment = Segment::create(self.place(base_offset), self.segment_account.add())
                .map_err(|error| self.io("create", base_offset, error))?;
            log.segments.push(Arc::new(segment));
            log.end = Some((base_offset, IndexBuilder::new()));
            log.touched = true;
        }
        Ok(())
    }
}
