//! The one list of the files that make a log durable, and how each of them is synced and rewritten.
//!
//! A flush and the repair after a failed sync both walk this list, so that neither can omit a file.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::dir::partition_metadata::{self, PARTITION_METADATA};
use crate::error::{IoContext, StorageError};
use crate::fs::file_handles::{Access, FileHandle};
use crate::log::Log;
use crate::log::leader_epoch::LEADER_EPOCH_CHECKPOINT;
use crate::producer::snapshot;
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, ScanError, Scanner};
use crate::segment::transaction_index::TXN_INDEX_SUFFIX;
use crate::segment::{Find, LOG_SUFFIX, Segment};

/// A file or directory that must be durable before the recovery point moves.
#[derive(Clone, Copy)]
pub(super) enum LogFile<'a> {
    Segment {
        segment: &'a Segment,
        file: SegmentFile,
        is_active: bool,
    },
    /// The producer snapshot at this base offset of a segment. Once retention or compaction has removed the
    /// earlier records, only this snapshot has their producers.
    Snapshot(i64),
    LeaderEpochs,
    /// `partition.metadata`. Without it, the records could be mistaken for those of a later topic with the
    /// same name.
    TopicId,
    PartitionDir,
    LogDir,
}

#[derive(Clone, Copy)]
pub(super) enum SegmentFile {
    Records,
    OffsetAndTimeIndex,
    TransactionIndex,
}

impl Log {
    /// The segments that a flush must sync. They include one that ends at the recovery point, because it may have been sealed
    /// since, which completes its indexes. They also include those that retention has yet to delete, because recovery would
    /// end the log at a torn one.
    pub(super) fn unflushed_segments(&self) -> Vec<Arc<Segment>> {
        let recovery_point = self.unsynced.recovery_point();
        let mut unflushed = self.segments.pending_deletes_above(recovery_point);
        let segments = self.segments.read();
        let first =
            segments.partition_point(|segment| segment.base_offset < recovery_point).saturating_sub(1);
        unflushed.extend_from_slice(&segments[first..]);
        unflushed
    }

    /// The files of the unflushed `segments` and of the whole log, in the order in which they are synced.
    pub(super) fn unflushed_files<'a>(
        &'a self,
        segments: &'a [Arc<Segment>],
    ) -> impl Iterator<Item = LogFile<'a>> {
        let of_segments = segments.iter().enumerate().flat_map(move |(index, segment)| {
            let (base_offset, is_active) = (segment.base_offset, index + 1 == segments.len());
            let files =
                [SegmentFile::Records, SegmentFile::OffsetAndTimeIndex, SegmentFile::TransactionIndex]
                    .map(|file| LogFile::Segment { segment, file, is_active });
            let snapshot =
                self.may_have_unsynced_snapshot(base_offset).then_some(LogFile::Snapshot(base_offset));
            files.into_iter().chain(snapshot)
        });
        of_segments.chain([LogFile::LeaderEpochs, LogFile::TopicId, LogFile::PartitionDir, LogFile::LogDir])
    }

    /// Whether no flush may have covered the producer snapshot that the roll at `base_offset` took.
    pub(super) fn may_have_unsynced_snapshot(&self, base_offset: i64) -> bool {
        base_offset > 0 && base_offset >= self.unsynced.recovery_point()
    }

    /// Syncs `file` if it needs a sync. The caller must count a failure, as `repair.rs` describes.
    pub(super) fn sync_file(&self, file: LogFile<'_>) -> Result<(), StorageError> {
        let disk = self.shared.handles.disk();
        match file {
            LogFile::Segment { segment, file, is_active } => {
                match self.sync_segment_file(segment, file, is_active) {
                    // If retention has deleted the segment meanwhile, make that deletion durable instead.
                    Err(error) if error.kind() == io::ErrorKind::NotFound && self.is_removed(segment) => {
                        self.unsynced.mark_dir_changed();
                        Ok(())
                    }
                    synced => synced.map_err(|error| self.io_error("sync", segment.base_offset, error)),
                }
            }
            LogFile::Snapshot(offset) => snapshot::sync(disk, &self.dir, offset).map(drop),
            LogFile::LeaderEpochs => self.unsynced.sync_epochs(|| {
                let path = self.dir.join(LEADER_EPOCH_CHECKPOINT);
                // Not simulated: Kafka cannot rebuild a torn checkpoint, and the local batches lack the epochs of remote segments.
                disk.sync_if_present(&path).context("sync", &path)
            }),
            // Not simulated (directory): a cluster member needs the name before its first flush.
            LogFile::TopicId => self.unsynced.sync_topic_id(|| partition_metadata::sync(disk, &self.dir)),
            LogFile::PartitionDir => {
                self.unsynced.sync_dir(|| disk.sync_dir(&self.dir).context("sync", &self.dir))
            }
            LogFile::LogDir => self.unsynced.sync_parent(|| self.log_dir.sync_entries()),
        }
    }

    /// Writes again, in place, whatever a failed sync of `file` may have dropped.
    pub(super) fn rewrite_file(&self, file: LogFile<'_>, window: &mut [u8]) -> Result<(), StorageError> {
        let disk = self.shared.handles.disk();
        let mut rewrite = |path: &Path| disk.rewrite_if_present(path, window).context("rewrite", path);
        match file {
            LogFile::Segment { segment, file, .. } => self.rewrite_segment_file(segment, file, window),
            LogFile::Snapshot(offset) => rewrite(&snapshot::path(&self.dir, offset)),
            LogFile::LeaderEpochs if self.unsynced.has_epochs() => {
                rewrite(&self.dir.join(LEADER_EPOCH_CHECKPOINT))
            }
            LogFile::TopicId if self.unsynced.has_topic_id() => rewrite(&self.dir.join(PARTITION_METADATA)),
            LogFile::LeaderEpochs | LogFile::TopicId => Ok(()),
            // A directory cannot be rewritten. It stays marked as unsynced, so it is synced again.
            LogFile::PartitionDir | LogFile::LogDir => Ok(()),
        }
    }

    fn is_removed(&self, segment: &Segment) -> bool {
        segment.has_ended() || segment.base_offset < self.segment_for(-1).0.base_offset
    }

    fn sync_segment_file(&self, segment: &Segment, file: SegmentFile, is_active: bool) -> io::Result<()> {
        let (disk, place) = (self.shared.handles.disk(), self.place(segment.base_offset));
        match file {
            SegmentFile::Records => self.sync_records(segment)?,
            SegmentFile::OffsetAndTimeIndex => {
                // Recovery can do without the last entries of the active segment's indexes, but it would trust
                // removed ones that came back. A sealed segment's indexes are final, so they must be synced.
                let (offsets, times) = (&segment.offset_index.0, &segment.time_index.0);
                if !is_active {
                    offsets.sync(place)?;
                    times.sync(place)?;
                } else if offsets.was_shortened() || times.was_shortened() {
                    offsets.sync_written(place)?;
                    times.sync_written(place)?;
                }
            }
            SegmentFile::TransactionIndex => {
                // Recovery does not look for aborted transactions below the recovery point, so one that a power
                // failure took from the index would count as committed.
                if !is_active || (self.unsynced.has_aborts() && self.aborts.has_indexes()) {
                    disk.sync_if_present(&place.path(TXN_INDEX_SUFFIX))?;
                }
            }
        }
        Ok(())
    }

    fn rewrite_segment_file(
        &self,
        segment: &Segment,
        file: SegmentFile,
        window: &mut [u8],
    ) -> Result<(), StorageError> {
        let (disk, place) = (self.shared.handles.disk(), self.place(segment.base_offset));
        let failed = |error: io::Error| self.io_error("rewrite", segment.base_offset, error);
        match file {
            SegmentFile::Records => self.rewrite_records(segment, window),
            SegmentFile::OffsetAndTimeIndex => {
                segment.offset_index.0.rewrite(place, window).map_err(failed)?;
                segment.time_index.0.rewrite(place, window).map_err(failed)
            }
            SegmentFile::TransactionIndex => {
                disk.rewrite_if_present(&place.path(TXN_INDEX_SUFFIX), window).map_err(failed)
            }
        }
    }

    fn sync_records(&self, segment: &Segment) -> io::Result<()> {
        let (disk, place) = (self.shared.handles.disk(), self.place(segment.base_offset));
        let handle = segment.handle(place, Access::Read)?;
        let (was_evicted, size_bytes) = (segment.take_evicted_writes(), segment.size_bytes());
        disk.sync_data(handle.file(), handle.path())?;
        if was_evicted {
            // The file was closed after a write, so the sync may have missed a write-back error. The cached pages are then
            // gone too, so reading the unflushed batches verifies what is on disk.
            let _no_shortening = self.shortening.lock();
            let verified = self.verify_unflushed(segment, &handle, &mut [0; 4 * LOOKUP_WINDOW_BYTES]);
            verified.map_err(io::Error::other)?;
            if handle.file().metadata()?.len() > size_bytes {
                // The rest is a batch that is still being written, which the next flush must verify.
                segment.mark_evicted_writes();
            }
        }
        Ok(())
    }

    /// Reads a segment's batches from the recovery point on, checks them and writes them again.
    fn rewrite_records(&self, segment: &Segment, window: &mut [u8]) -> Result<(), StorageError> {
        let (disk, place) = (self.shared.handles.disk(), self.place(segment.base_offset));
        let failed = |error: io::Error| self.io_error("rewrite", segment.base_offset, error);
        let handle = segment.handle(place, Access::Write).map_err(failed)?;
        let size = segment.size_bytes();
        let mut position = self.verify_unflushed(segment, &handle, window)?;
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
}
