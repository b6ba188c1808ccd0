//! Rebuilds a log's producer state up to an offset: loads the last valid snapshot, then replays the batch headers
//! after it.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use crate::counters::{StorageCounters, count};
use crate::error::{IoContext, StorageError};
use crate::fs::file_handles::{Access, FileHandles};
use crate::producer::control::{ControlMarker, MARKER_WINDOW_BYTES};
use crate::producer::quota::ProducerIdQuota;
use crate::producer::snapshot::{self, SnapshotEntry};
use crate::producer::state::ProducerState;
use crate::segment::index_file::Place;
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, ScanError, Scanner};
use crate::segment::transaction_index::AbortedTxn;
use crate::segment::{Find, LOG_SUFFIX, Segment, scan_window_bytes};

/// The parts of a log that are needed to load its producer state.
pub(crate) struct ProducerLoader<'a> {
    pub(crate) handles: &'a FileHandles,
    pub(crate) counters: &'a StorageCounters,
    pub(crate) dir: &'a Path,
    pub(crate) segments: &'a [Arc<Segment>],
    pub(crate) now_ms: i64,
    /// The log's high watermark. Transactions that ended below it are not kept in the producer state.
    pub(crate) high_watermark: i64,
}

impl ProducerLoader<'_> {
    /// Loads the last snapshot that is not above `end` and `latest_snapshot`, replays what follows up to `end`, and
    /// reports each aborted transaction with the base offset of the segment that holds its marker. Corrupt snapshots
    /// are removed with a warning.
    ///
    /// Batches below the log start are replayed as long as their segment exists: a producer whose last batch
    /// DeleteRecords removed still continues with the next sequence.
    ///
    /// Returns false if it skipped corrupt bytes or met a corrupt marker, so that the aborted transactions may be wrong.
    pub(crate) fn load(
        &self,
        state: &mut ProducerState,
        snapshots: &mut Vec<i64>,
        end: i64,
        latest_snapshot: i64,
        on_aborted: &mut dyn FnMut(i64, AbortedTxn),
    ) -> Result<bool, StorageError> {
        let start = self.segments.first().map_or(0, |segment| segment.base_offset);
        let mut from = start;
        state.clear(start);
        while let Some(offset) = snapshots.iter().copied().rfind(|offset| *offset <= end.min(latest_snapshot))
        {
            if self.read_or_remove(snapshots, offset, |entry| state.restore(entry, self.now_ms))? {
                from = offset.max(start);
                break;
            }
        }
        let is_intact = from >= end || self.replay(state, snapshots, from..end, on_aborted)?;
        state.set_map_end_offset(end);
        Ok(is_intact)
    }

    /// Passes to `each` the aborted transactions whose markers are in the segment at `base_offset` and below `end`, from the
    /// snapshot on that [`Self::load`] chooses. Returns the open transactions after them, and the result of that call.
    pub(crate) fn aborts_of(
        &self,
        base_offset: i64,
        snapshots: &mut Vec<i64>,
        latest_snapshot: i64,
        end: i64,
        each: &mut dyn FnMut(&AbortedTxn),
    ) -> Result<(ProducerState, bool), StorageError> {
        let next = self.segments.get(self.segments.partition_point(|it| it.base_offset <= base_offset));
        let end = next.map_or(end, |next| next.base_offset.min(end));
        // With a limit of zero producer ids, the replay remembers only producers with open transactions.
        let mut state = ProducerState::new(ProducerIdQuota::new(0));
        let is_intact = self.load(&mut state, snapshots, end, latest_snapshot, &mut |base, entry| {
            if base == base_offset {
                each(&entry);
            }
        })?;
        Ok((state, is_intact))
    }

    /// Reads the snapshot at `offset`. If it is corrupt, removes it and returns false.
    fn read_or_remove(
        &self,
        snapshots: &mut Vec<i64>,
        offset: i64,
        each: impl FnMut(&SnapshotEntry),
    ) -> Result<bool, StorageError> {
        let disk = self.handles.disk();
        match snapshot::read(disk, self.dir, offset, each) {
            Err(StorageError::CorruptFile { path, reason }) => {
                tracing::warn!(path = %path.display(), reason, "ignoring a producer snapshot");
                count(&self.counters.files_rebuilt, 1);
                disk.remove_file(&path).context("remove", &path)?;
                snapshots.retain(|other| *other != offset);
                Ok(false)
            }
            read => read.map(|()| true),
        }
    }

    /// Writes the snapshots at the segments' base offsets from `from` on again if a power failure has lost or torn them. Once
    /// retention has deleted the earlier segments, nothing else has their producers. It overwrites `state`.
    pub(crate) fn restore_snapshots(
        &self,
        state: &mut ProducerState,
        snapshots: &mut Vec<i64>,
        from: i64,
    ) -> Result<(), StorageError> {
        // A torn snapshot at the log end counts too, because the next roll would keep it.
        let unflushed = snapshots[snapshots.partition_point(|offset| *offset < from)..].to_vec();
        for offset in unflushed {
            self.read_or_remove(snapshots, offset, |_| {})?;
        }
        for offset in
            self.segments.iter().skip(1).map(|segment| segment.base_offset).filter(|base| *base >= from)
        {
            if snapshots.binary_search(&offset).is_ok() {
                continue;
            }
            self.load(state, snapshots, offset, offset, &mut |_, _| {})?;
            match snapshot::write(self.handles.disk(), self.dir, offset, state.snapshot_entries()) {
                Ok(()) => snapshots.insert(snapshots.partition_point(|other| *other < offset), offset),
                // A full disk must not prevent the startup, which is the way to free space.
                Err(error) if error.is_out_of_space() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Applies the batches at `offsets` to `state`. The cleaner removes markers too, so after compacted batches it continues
    /// from the snapshot of the next segment. Returns whether all markers were intact.
    pub(crate) fn replay(
        &self,
        state: &mut ProducerState,
        snapshots: &mut Vec<i64>,
        offsets: Range<i64>,
        on_aborted: &mut dyn FnMut(i64, AbortedTxn),
    ) -> Result<bool, StorageError> {
        let (disk, Range { start: from, end }) = (self.handles.disk(), offsets);
        let mut window = vec![0; scan_window_bytes(self.segments)];
        let first = self.segments.partition_point(|segment| segment.base_offset <= from).saturating_sub(1);
        let (mut expected, mut is_compacted, mut is_intact) = (from, false, true);
        for segment in self.segments.get(first..).unwrap_or_default() {
            let base_offset = segment.base_offset;
            is_compacted |= base_offset > expected;
            if is_compacted
                && base_offset <= end
                && snapshots.binary_search(&base_offset).is_ok()
                && self.read_or_remove(snapshots, base_offset, |_| {})?
            {
                state.clear(base_offset);
                snapshot::read(disk, self.dir, base_offset, |entry| state.restore(entry, self.now_ms))?;
                (expected, is_compacted) = (base_offset, false);
            }
            if base_offset >= end {
                break;
            }
            let place = Place { handles: self.handles, dir: self.dir, base_offset: segment.base_offset };
            let size = segment.size_bytes();
            let mut small = [0; LOOKUP_WINDOW_BYTES];
            let start = if from <= segment.base_offset || size == 0 {
                0
            } else {
                match segment.find(place, from, size, false, &mut small) {
                    Ok(Find::Found(batch)) => batch.position,
                    Ok(Find::PastEnd { .. }) => continue,
                    _ => 0,
                }
            };
            let failed = |error: std::io::Error| StorageError::Io {
                action: "read",
                path: place.path(LOG_SUFFIX),
                source: error,
            };
            let handle = segment.handle(place, Access::Read).map_err(failed)?;
            let mut scanner = Scanner::new(disk, &handle, &mut window, start, size);
            loop {
                let batch = match scanner.next_batch() {
                    Ok(Some(batch)) => batch,
                    Ok(None) => break,
                    Err(ScanError::Io(error)) => return Err(failed(error)),
                    Err(ScanError::Bad { position, reason }) => {
                        tracing::warn!(
                            path = %place.path(LOG_SUFFIX).display(),
                            position,
                            reason,
                            "cannot restore producer state from corrupt batches"
                        );
                        is_intact = false;
                        let Some(behind) =
                            segment.indexed_batch_after(place, position, size).map_err(failed)?
                        else {
                            break;
                        };
                        scanner = Scanner::new(disk, &handle, &mut window, behind.position, size);
                        continue;
                    }
                };
                if batch.header.base_offset >= end {
                    return Ok(is_intact);
                }
                if batch.header.last_offset() < from {
                    continue;
                }
                is_compacted |=
                    batch.is_v2() && (batch.header.base_offset > expected || batch.header.record_count == 0);
                expected = batch.header.next_offset();
                if !batch.header.has_producer_id() {
                    continue;
                }
                let mut body = [0; MARKER_WINDOW_BYTES];
                let marker = if batch.header.is_control() {
                    is_intact &= scanner.has_valid_crc(&batch).unwrap_or(false);
                    let body = scanner.body_prefix(&batch, &mut body).map_err(failed)?;
                    ControlMarker::parse(body, batch.header.base_timestamp)
                } else {
                    None
                };
                if let Some(completed) = state.replay(&batch.header, marker.as_ref(), self.now_ms)
                    && let Some(aborted) = state.complete(&completed)
                {
                    on_aborted(segment.base_offset, aborted);
                }
                if batch.header.base_offset < self.high_watermark {
                    state.on_high_watermark(self.high_watermark);
                }
            }
        }
        Ok(is_intact)
    }
}
