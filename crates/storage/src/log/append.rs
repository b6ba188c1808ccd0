//! Appends a batch to a log: checks the producer state, assigns offsets, rolls the segment if needed, writes with one
//! `pwritev` and updates the indexes.
//!
//! A failed or short write is truncated, so that no torn batch remains. After a disk failure the log is read-only: reads
//! continue, appends are refused with the reason, and every `probe_interval_ms` one append tries again, after truncating
//! what the failed write may have left.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use weir_protocol::records::{BatchHeader, TimestampType};

use crate::config::LogConfig;
use crate::counters::count;
use crate::error::StorageError;
use crate::fs::file_handles::Access;
use crate::fs::reserve::{self, Need, ReserveGuard};
use crate::log::body::Body;
use crate::log::partial::Excess;
use crate::log::recent::RecentBatch;
use crate::log::{Log, ReadOnly, Writer};
use crate::offsets::LogStartOffset;
use crate::producer::control::ControlMarker;
use crate::producer::state::{AppendOrigin, Check};
use crate::segment::Segment;
use crate::segment::transaction_index;

/// What an append needs to know besides the batch.
#[derive(Debug, Clone, Copy)]
pub struct AppendOptions {
    /// The epoch of the leader, stamped into the batch.
    pub leader_epoch: i32,
    /// The source of the batch, which decides which producer checks apply.
    pub origin: AppendOrigin,
    /// The wall-clock time of the append, in milliseconds.
    pub now_ms: i64,
}

/// The result of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendInfo {
    /// The offset of the appended batch's first record.
    pub first_offset: i64,
    /// The offset of the appended batch's last record.
    pub last_offset: i64,
    /// The append time when the batch carries it (`message.timestamp.type=LogAppendTime`), else -1.
    pub log_append_time_ms: i64,
    /// The log start offset.
    pub log_start_offset: LogStartOffset,
    /// The batch is a duplicate. Nothing was written, and the offsets are those of the original append.
    pub duplicate: bool,
    /// `flush.messages` is reached, so even a producer with `acks=1` waits for [`Log::acknowledgeable_end`].
    pub needs_flush: bool,
}

/// A log that failed for lack of space retries immediately once this much more space is free.
const FREED_BYTES: u64 = 1 << 20;

impl Log {
    /// Appends a batch as the partition leader: checks the producer, assigns the offsets from the log end on, stamps the
    /// leader epoch. The rest of `header` and all of `body` go to the file as they are, so they must have been validated; for
    /// LogAppendTime the caller has stamped the header.
    ///
    /// # Errors
    /// Sequence and epoch errors of idempotent producers; [`StorageError::TooManyProducerIds`];
    /// [`StorageError::BatchTooLarge`]; [`StorageError::ReadOnly`] and [`StorageError::Io`] after a disk failure;
    /// [`StorageError::Closed`]. The log is unchanged then.
    pub fn append_as_leader(
        &self,
        header: &BatchHeader,
        body: &[IoSlice<'_>],
        options: &AppendOptions,
    ) -> Result<AppendInfo, StorageError> {
        self.append_body_as_leader(header, Body::Memory(body), options)
    }

    pub(super) fn append_body_as_leader(
        &self,
        header: &BatchHeader,
        body: Body<'_>,
        options: &AppendOptions,
    ) -> Result<AppendInfo, StorageError> {
        let config = self.config();
        let size_bytes = self.check_batch(header, body, options.origin, &config)?;
        let marker = body.marker(header)?;
        self.free_segment_for_deferred_roll(&config, options.now_ms);
        let _reserve = self.reserve_for_appends();
        let mut writer = self.writer.lock();
        self.ensure_writable(&mut writer, options.now_ms)?;
        let check =
            match writer.producers.check(&self.topic_partition, header, marker.as_ref(), options.origin) {
                Err(StorageError::TooManyProducerIds { .. }) => {
                    let expiration_ms = self.shared.producer_id_expiration_ms.load(Ordering::Relaxed);
                    self.shared.producer_ids.free_capacity(options.now_ms, expiration_ms);
                    writer.producers.check(&self.topic_partition, header, marker.as_ref(), options.origin)?
                }
                other => other?,
            };
        if let Check::Duplicate(batch) = check {
            self.await_flush_messages(&config);
            return Ok(AppendInfo {
                first_offset: batch.first_offset(),
                last_offset: batch.last_offset,
                log_append_time_ms: batch.timestamp,
                log_start_offset: self.log_start_offset(),
                duplicate: true,
                needs_flush: self.needs_flush(),
            });
        }
        let mut header = *header;
        header.base_offset = self.offsets.log_end_relaxed();
        header.partition_leader_epoch = options.leader_epoch;
        self.append_locked(&mut writer, &header, body, size_bytes, marker.as_ref(), options.now_ms, &config)
    }

    /// Appends a batch whose offsets and epoch are final: for replication and for the metadata log. The producer state is
    /// updated without checks.
    ///
    /// # Errors
    /// [`StorageError::UnexpectedOffset`] unless the batch begins at the log end (or after it, when the log may have
    /// gaps); else as [`Self::append_as_leader`].
    pub fn append_as_is(
        &self,
        header: &BatchHeader,
        body: &[IoSlice<'_>],
        now_ms: i64,
    ) -> Result<AppendInfo, StorageError> {
        self.append_body_as_is(header, Body::Memory(body), now_ms)
    }

    pub(super) fn append_body_as_is(
        &self,
        header: &BatchHeader,
        body: Body<'_>,
        now_ms: i64,
    ) -> Result<AppendInfo, StorageError> {
        let config = self.config();
        let size_bytes = self.check_batch(header, body, AppendOrigin::Replication, &config)?;
        let marker = body.marker(header)?;
        self.free_segment_for_deferred_roll(&config, now_ms);
        let mut writer = self.writer.lock();
        self.ensure_writable(&mut writer, now_ms)?;
        let expected = self.offsets.log_end_relaxed();
        if header.base_offset < expected || (header.base_offset > expected && self.is_contiguous()) {
            return Err(StorageError::UnexpectedOffset {
                topic_partition: self.topic_partition.clone(),
                offset: header.base_offset,
                expected,
            });
        }
        self.append_locked(&mut writer, header, body, size_bytes, marker.as_ref(), now_ms, &config)
    }

    pub(super) fn invalid(&self, reason: String) -> StorageError {
        StorageError::InvalidBatch { topic_partition: self.topic_partition.clone(), reason }
    }

    fn check_batch(
        &self,
        header: &BatchHeader,
        body: Body<'_>,
        origin: AppendOrigin,
        config: &LogConfig,
    ) -> Result<u64, StorageError> {
        let body_bytes = body.size_bytes();
        if body_bytes != header.body_size_bytes() as u64 {
            let claimed = header.body_size_bytes();
            return Err(self
                .invalid(format!("the header declares a body of {claimed} bytes, but it has {body_bytes}")));
        }
        if header.last_offset_delta < 0 {
            return Err(self.invalid(format!("its last offset delta is {}", header.last_offset_delta)));
        }
        if header.has_producer_id()
            && (header.producer_epoch < 0 || (origin == AppendOrigin::Client && header.base_sequence < 0))
        {
            return Err(self.invalid(format!(
                "producer {} has epoch {} and sequence {}",
                header.producer_id, header.producer_epoch, header.base_sequence
            )));
        }
        let size_bytes = header.size_bytes() as u64;
        let limit_bytes = u64::from(config.segment_bytes);
        if size_bytes > limit_bytes {
            return Err(StorageError::BatchTooLarge {
                topic_partition: self.topic_partition.clone(),
                size_bytes,
                limit_bytes,
            });
        }
        Ok(size_bytes)
    }

    #[expect(clippy::too_many_arguments, reason = "the parts of one append, passed through once")]
    pub(super) fn append_locked(
        &self,
        writer: &mut Writer,
        header: &BatchHeader,
        body: Body<'_>,
        size_bytes: u64,
        marker: Option<&ControlMarker>,
        now_ms: i64,
        config: &LogConfig,
    ) -> Result<AppendInfo, StorageError> {
        let first_offset = header.base_offset;
        let Some(next_offset) = first_offset
            .checked_add(i64::from(header.last_offset_delta))
            .and_then(|last| last.checked_add(1))
        else {
            return Err(self.invalid(format!("its offsets exceed {}", i64::MAX)));
        };
        let last_offset = next_offset - 1;
        self.roll_before_append(writer, header, now_ms, config)?;
        let segment = Arc::clone(&writer.active);
        self.write_at_end(writer, (&segment, 0), &header.to_bytes(), body, config)
            .map_err(|error| self.note_failure(writer, "append", error, now_ms))?;
        self.index_abort(writer, header, marker, now_ms)?;
        self.publish_batch(writer, header, size_bytes, marker, now_ms, config);
        let append_time = header.timestamp_type() == TimestampType::LogAppendTime;
        Ok(AppendInfo {
            first_offset,
            last_offset,
            log_append_time_ms: if append_time { header.max_timestamp } else { -1 },
            log_start_offset: self.log_start_offset(),
            duplicate: false,
            needs_flush: self.needs_flush(),
        })
    }

    /// If a transaction marker that was just written is an abort, adds the transaction to the transaction index. If that
    /// fails, the log is truncated before the marker, because `read_committed` consumers would otherwise get the aborted
    /// records.
    pub(super) fn index_abort(
        &self,
        writer: &mut Writer,
        header: &BatchHeader,
        marker: Option<&ControlMarker>,
        now_ms: i64,
    ) -> Result<(), StorageError> {
        let Some(aborted) = marker.and_then(|marker| writer.producers.aborted_by(header, marker)) else {
            return Ok(());
        };
        let base_offset = writer.active.base_offset;
        let expected = self.aborts.entry_count(base_offset).saturating_add(1);
        let appended = transaction_index::append(self.place(base_offset), &aborted)
            .inspect(|()| self.aborts.update_entry_count(base_offset, |known| known.max(expected)));
        self.unsynced.mark_aborted(aborted.last_offset);
        appended.map_err(|error| {
            writer.excess = Excess::Torn;
            // If truncating the failed write fails too, the next append tries again.
            let _ = self.trim_active_segment(writer).and_then(|()| self.sync_cut(writer, now_ms));
            self.note_failure(writer, "index an aborted transaction of", error, now_ms)
        })
    }

    /// Adds a batch to the log's in-memory state, after its bytes were written at the end of the active segment.
    pub(super) fn publish_batch(
        &self,
        writer: &mut Writer,
        header: &BatchHeader,
        size_bytes: u64,
        marker: Option<&ControlMarker>,
        now_ms: i64,
        config: &LogConfig,
    ) {
        let (first_offset, last_offset, next_offset) =
            (header.base_offset, header.last_offset(), header.next_offset());
        self.capture_bounds(writer);
        let segment = &*writer.active;
        let position = segment.size_bytes();
        if self.reaches_flush_messages(next_offset, config) {
            self.unsynced.await_sync(first_offset..next_offset);
        }
        if self.unsynced.first_awaited().is_some_and(|first| first.max(writer.syncing_to) < first_offset) {
            count(&self.shared.counters.flushes_joined, 1);
        }
        self.offsets.begin_append(next_offset);
        segment.set_size_bytes(position + size_bytes);
        writer.touched = true;
        if position == 0 {
            writer.first_timestamp = Some(header.max_timestamp);
        }
        self.recent.lock().push(RecentBatch {
            base_offset: first_offset,
            last_offset,
            position: position as u32,
            size_bytes: size_bytes as u32,
        });
        let place = self.place(segment.base_offset);
        let indexed =
            writer.index.add(segment, place, header, position, size_bytes, config.index_interval_bytes);
        segment.set_max_timestamp(writer.index.largest);
        let was_read_only = writer.read_only.take().is_some();
        if let Some(completed) = writer.producers.apply(header, marker, now_ms) {
            writer.producers.complete(&completed);
        }
        if header.partition_leader_epoch > writer.current_epoch
            && let Err(error) = self.assign_epoch(writer, header.partition_leader_epoch, first_offset)
        {
            // A failed write of the leader epoch checkpoint does not fail the append: the batch carries its epoch, and the
            // checkpoint is written again later.
            tracing::warn!(partition = %self.topic_partition, %error, "cannot write the leader epoch checkpoint");
        }
        self.publish_append(writer, next_offset);
        self.last_append_ms.store(now_ms, Ordering::Relaxed);
        if let Err(error) = indexed {
            // The batch stays in the log although its index write failed. The index entry is still in memory, and the next
            // successful append writes it.
            let error = self.io_error("index", place.base_offset, error);
            self.note_failure(writer, "index", error, now_ms);
        }
        if was_read_only && writer.read_only.is_none() {
            self.resume_writes(writer);
        }
    }

    /// Whether records lack the sync that `flush.messages` requires.
    pub(super) fn needs_flush(&self) -> bool {
        self.unsynced.first_required().is_some()
    }

    /// Requires a sync of the records that are already in the log, if they reach `flush.messages`.
    pub(super) fn await_flush_messages(&self, config: &LogConfig) {
        let unflushed = self.unsynced.recovery_point()..self.offsets.log_end();
        if self.reaches_flush_messages(unflushed.end, config) {
            self.unsynced.await_sync(unflushed);
        }
    }

    /// Whether at least `flush.messages` records below `end` are not synced yet.
    fn reaches_flush_messages(&self, end: i64, config: &LogConfig) -> bool {
        let unflushed = self.unsynced.records(end);
        unflushed > 0 && config.flush_messages.is_some_and(|most| unflushed >= most)
    }

    /// Writes `prefix` and `body` after the last batch of the active segment and the `written` bytes of a partial batch.
    pub(super) fn write_at_end(
        &self,
        writer: &mut Writer,
        (segment, written): (&Segment, u64),
        prefix: &[u8],
        body: Body<'_>,
        config: &LogConfig,
    ) -> Result<(), StorageError> {
        self.log_dir
            .reserve
            .admit()
            .map_err(|error| self.io_error("append to", segment.base_offset, error))?;
        // A cluster member syncs `partition.metadata` before it writes records, because it can miss the deletion of a topic.
        // A standalone server syncs that file at the first flush.
        if self.is_replicated {
            self.sync_topic_id()?;
        }
        let disk = self.shared.handles.disk();
        let handle = segment
            .handle(self.place(segment.base_offset), Access::Write)
            .map_err(|error| self.io_error("open", segment.base_offset, error))?;
        if written == 0 && !writer.excess.is_none() {
            self.trim_active_segment(writer)?;
        }
        let position = segment.size_bytes() + written;
        let end = position + prefix.len() as u64 + body.size_bytes();
        let most = u64::from(config.segment_bytes);
        writer.preallocation.allocate_ahead(disk, (handle.file(), handle.path()), (position, end), most);
        body.write(disk, &handle, prefix, position).map_err(|error| {
            // Remove any partial write: a later, shorter batch would not overwrite all of it.
            let cut = disk.set_length(handle.file(), handle.path(), segment.size_bytes());
            writer.excess = if cut.is_ok() { Excess::None } else { Excess::Torn };
            writer.preallocation.forget();
            self.io_error("append to", segment.base_offset, error)
        })
    }

    /// Truncates the active segment to its size, dropping a failed or partial write and preallocated blocks. Failing to release
    /// preallocated blocks is not an error.
    pub(crate) fn trim_active_segment(&self, writer: &mut Writer) -> Result<(), StorageError> {
        if writer.excess.is_none() && !writer.preallocation.is_allocated() {
            return Ok(());
        }
        let active = &writer.active;
        let cut = active.handle(self.place(active.base_offset), Access::Write).and_then(|handle| {
            let (disk, size) = (self.shared.handles.disk(), active.size_bytes());
            if writer.excess.is_none() && handle.file().metadata()?.len() < size {
                // Leave a segment file alone if it is shorter than expected, because setting its length would pad it with
                // zeros.
                return Ok(());
            }
            disk.set_length(handle.file(), handle.path(), size)
        });
        match cut {
            Err(error) if !writer.excess.is_none() => {
                Err(self.io_error("truncate a partial write in", active.base_offset, error))
            }
            _ => {
                writer.excess = Excess::None;
                writer.preallocation.forget();
                Ok(())
            }
        }
    }

    /// Lets appends to `__remote_log_metadata` use the reserved disk space, because a local segment can be deleted only
    /// after its copy is recorded in that topic.
    pub(super) fn reserve_for_appends(&self) -> Option<ReserveGuard> {
        (self.topic_partition.topic() == "__remote_log_metadata")
            .then(|| self.log_dir.reserve.enter(Need::Helpful))
    }

    /// Refuses appends to a closed log, and to a read-only one unless it is time to try again.
    pub(crate) fn ensure_writable(&self, writer: &mut Writer, now_ms: i64) -> Result<(), StorageError> {
        self.ensure_in_service(writer)?;
        if let Some(reason) = self.log_dir.offline_reason() {
            return Err(self.read_only_error(reason));
        }
        self.ensure_consistent(writer)?;
        let Some(read_only) = &mut writer.read_only else { return Ok(()) };
        let waited = now_ms.saturating_sub(read_only.last_probe_ms);
        // A log that is read-only for lack of disk space retries at once if this write may use the reserved space, or if
        // space was freed.
        let is_freed =
            |before: u64| self.log_dir.reserve.free_bytes().is_some_and(|now| now > before + FREED_BYTES);
        let may_succeed =
            !self.needs_repair() && (reserve::is_in_use() || read_only.free_bytes.is_some_and(is_freed));
        if (0..self.shared.probe_interval_ms).contains(&waited) && !may_succeed {
            return Err(self.read_only_error(Arc::clone(&read_only.reason)));
        }
        read_only.last_probe_ms = now_ms;
        self.repair(writer).inspect_err(|error| self.note_if_out_of_space(error))?;
        // First write the index entries that an earlier failure left in memory. If that fails again, so does the append.
        let place = self.place(writer.active.base_offset);
        let flushed = writer.active.offset_index.0.flush_tail(place);
        flushed
            .and_then(|()| writer.active.time_index.0.flush_tail(place))
            .map_err(|error| self.io_error("index", place.base_offset, error))
            .inspect_err(|error| self.note_if_out_of_space(error))
    }

    fn note_if_out_of_space(&self, error: &StorageError) {
        if error.is_out_of_space() {
            self.log_dir.reserve.note_lack_of_space();
        }
    }

    /// Tests whether a read-only log can be written again, without waiting for an append. Truncates any partial write and
    /// writes pending data. Returns whether the log is writable.
    pub fn probe(&self, now_ms: i64) -> bool {
        let mut writer = self.writer.lock();
        if writer.closed || writer.read_only.is_none() {
            return !writer.closed;
        }
        let segment = Arc::clone(&writer.active);
        let place = self.place(segment.base_offset);
        let outcome = self.ensure_writable(&mut writer, now_ms).and_then(|()| {
            let disk = self.shared.handles.disk();
            let position = segment.size_bytes();
            segment
                .handle(place, Access::Write)
                .and_then(|handle| {
                    self.log_dir.reserve.admit()?;
                    // Test the disk by writing one byte after the last batch and truncating it again. That needs free space
                    // and a writable disk.
                    disk.write_all_at(handle.file(), handle.path(), &[0], position)?;
                    disk.set_length(handle.file(), handle.path(), position)
                })
                .map_err(|error| self.io_error("write to", segment.base_offset, error))
        });
        match outcome {
            Ok(()) => {
                writer.excess = Excess::None;
                writer.preallocation.forget();
                self.resume_writes(&mut writer);
                true
            }
            Err(error) => {
                writer.excess = Excess::Torn;
                self.note_if_out_of_space(&error);
                tracing::debug!(partition = %self.topic_partition, %error, "the log is still read-only");
                false
            }
        }
    }

    /// Makes a read-only log writable again.
    pub(crate) fn resume_writes(&self, writer: &mut Writer) {
        writer.read_only = None;
        self.lifecycle.set_read_only(false);
        count(&self.shared.counters.recovered_from_read_only, 1);
        tracing::info!(partition = %self.topic_partition, "the log is writable again");
    }

    /// Makes the log read-only after a disk failure, and returns `error`.
    pub(crate) fn note_failure(
        &self,
        writer: &mut Writer,
        what: &str,
        error: StorageError,
        now_ms: i64,
    ) -> StorageError {
        if !error.is_disk_failure() {
            return error;
        }
        count(&self.shared.counters.failed_appends, 1);
        self.note_if_out_of_space(&error);
        let free_bytes = if error.is_out_of_space() { self.log_dir.reserve.free_bytes() } else { None };
        match &mut writer.read_only {
            Some(read_only) => (read_only.last_probe_ms, read_only.free_bytes) = (now_ms, free_bytes),
            None => {
                tracing::error!(partition = %self.topic_partition, %error, "cannot {what} the log; it is now read-only");
                count(&self.shared.counters.went_read_only, 1);
                writer.read_only =
                    Some(ReadOnly { reason: error.to_string().into(), last_probe_ms: now_ms, free_bytes });
                self.lifecycle.set_read_only(true);
            }
        }
        error
    }
}
