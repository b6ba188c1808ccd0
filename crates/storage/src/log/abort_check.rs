//! Checks that the transaction indexes list the aborted batches from before the log was opened.
//!
//! A missing or shortened index looks like one of a segment with fewer aborts, and only the markers tell the difference. So the
//! first reader of such batches walks their headers until their transactions have ended, and finds each abort marker in its
//! index. That does not depend on who wrote the log. The walk goes in steps, which later readers continue.

use std::collections::BTreeMap;
use std::ops::Range;

use weir_protocol::records::HEADER_SIZE_BYTES;

use crate::error::StorageError;
use crate::fs::file_handles::Access;
use crate::log::Log;
use crate::log::state::Walk;
use crate::producer::control::{ControlMarker, MarkerType};
use crate::producer::snapshot;
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, ScanError, Scanner};
use crate::segment::transaction_index::Reader;
use crate::segment::{Find, Segment};

/// One step of a walk covers this many bytes, or the rest of a segment.
pub(super) const STEP_BYTES: u64 = 1 << 20;

impl Log {
    /// Makes sure that the indexes list every aborted batch at `offsets`, and rebuilds those that do not. It gives up after
    /// `max_steps`, and returns the first offset that is still in doubt. The caller must keep segments from being truncated
    /// or replaced.
    pub(super) fn check_aborts(&self, offsets: Range<i64>, max_steps: usize) -> Result<i64, StorageError> {
        let mut from = self.aborts.first_unverified(offsets.start);
        for _ in 0..max_steps {
            if from >= offsets.end {
                break;
            }
            self.may_block(&self.segment_for(from).0)?;
            let _turn = self.aborts_check.lock();
            if self.aborts.first_unverified(from) == from {
                let mut walk = self.aborts.walk_at(from).map_or_else(|| self.begin_walk(from), Ok)?;
                let (segment, next_base) = self.segment_for(walk.next);
                walk.next = self.step(&segment, &mut walk)?.or(next_base).unwrap_or(i64::MAX);
                if walk.next >= self.aborts.unverified_end {
                    (walk.next, walk.open) = (i64::MAX, BTreeMap::new());
                }
                self.aborts.store_walk(walk);
            }
            from = self.aborts.first_unverified(from);
        }
        Ok(from)
    }

    fn begin_walk(&self, start: i64) -> Result<Walk, StorageError> {
        let mut walk = Walk { start, next: start, open: BTreeMap::new(), rebuilt: None };
        let base_offset = self.segment_for(start).0.base_offset;
        if start < base_offset {
            // The batches are in remote storage, and only the snapshot has their open transactions.
            let read = snapshot::read(self.shared.handles.disk(), &self.dir, base_offset, |entry| {
                if entry.current_txn_first_offset >= 0 {
                    walk.open.insert(entry.producer_id, entry.current_txn_first_offset);
                }
            });
            if !matches!(read, Err(StorageError::CorruptFile { .. })) {
                read?;
            }
        }
        Ok(walk)
    }

    /// Walks a part of `segment`. Returns the offset at which the walk continues, or `None` at the end of the segment.
    fn step(&self, segment: &Segment, walk: &mut Walk) -> Result<Option<i64>, StorageError> {
        let from = walk.next;
        let (disk, place) = (self.shared.handles.disk(), self.place(segment.base_offset));
        let failed = |error| self.io_error("read", segment.base_offset, error);
        let (size, mut window) = (segment.size_bytes(), [0; 4 * LOOKUP_WINDOW_BYTES]);
        let found = (from > segment.base_offset)
            .then(|| segment.find(place, from, size, false, &mut window[..LOOKUP_WINDOW_BYTES]));
        let start = match found {
            Some(Ok(Find::Found(batch))) => batch.position,
            Some(Ok(Find::PastEnd { .. })) => size,
            _ => 0,
        };
        let handle = segment.handle(place, Access::Read).map_err(failed)?;
        let mut scanner = Scanner::new(disk, &handle, &mut window, start, size);
        // The kernel does not read ahead for headers that are far apart.
        handle.read_ahead(start);
        let (mut index, mut walked_bytes) = (None, 0);
        loop {
            let batch = match scanner.next_batch() {
                Ok(Some(batch)) => batch,
                Ok(None) => return Ok(None),
                Err(ScanError::Io(error)) => return Err(failed(error)),
                // Reads report a corrupt batch.
                Err(ScanError::Bad { position, .. }) => {
                    let Some(next) = segment.indexed_batch_after(place, position, size).map_err(failed)?
                    else {
                        return Ok(None);
                    };
                    scanner = Scanner::new(disk, &handle, &mut window, next.position, size);
                    continue;
                }
            };
            let (header, offset) = (batch.header, batch.header.base_offset);
            if header.last_offset() < from {
                continue;
            } else if offset > from && (walked_bytes >= STEP_BYTES || offset >= self.aborts.unverified_end) {
                return Ok(Some(offset));
            }
            walked_bytes += batch.size_bytes;
            if !header.is_transactional() || header.record_count == 0 {
                continue;
            } else if !header.is_control() {
                walk.open.entry(header.producer_id).or_insert(offset);
                continue;
            }
            let Some(first_offset) = walk.open.remove(&header.producer_id) else { continue };
            let body = scanner.buffered(&batch).map_err(failed)?.and_then(|it| it.get(HEADER_SIZE_BYTES..));
            let marker = body.and_then(|body| ControlMarker::parse(body, header.base_timestamp));
            if walk.rebuilt == Some(segment.base_offset)
                || marker.is_none_or(|it| it.kind != MarkerType::Abort)
            {
                continue;
            }
            let reason = match self.is_listed(segment, &mut index, header.producer_id, first_offset..offset) {
                Ok(true) => continue,
                Ok(false) => format!("it lacks the transaction aborted at offset {offset}"),
                Err(StorageError::CorruptFile { reason, .. }) => reason,
                Err(error) => return Err(error),
            };
            self.rebuild_transaction_index(segment, &reason)?;
            walk.rebuilt = Some(segment.base_offset);
        }
    }

    /// Whether the segment's index lists the producer's batches at `offsets`, whose marker follows them. It advances `index`,
    /// which it opens if needed.
    fn is_listed<'a>(
        &'a self,
        segment: &Segment,
        index: &mut Option<Reader<'a>>,
        producer_id: i64,
        offsets: Range<i64>,
    ) -> Result<bool, StorageError> {
        let index = match index {
            Some(index) => index,
            None => {
                let index = index.insert(self.open_transaction_index(segment)?);
                index.seek(offsets.end)?;
                index
            }
        };
        index.for_each_below(offsets.end, |_| {})?;
        let entry = index.next_below(offsets.end + 1)?;
        Ok(entry.is_some_and(|it| it.producer_id == producer_id && it.first_offset <= offsets.start))
    }
}
