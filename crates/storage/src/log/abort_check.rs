//! Checks that the transaction indexes list the aborted batches from before the log was opened.
//!
//! A missing or shortened index looks like one of a segment with fewer aborts, and only the markers tell the difference. So the
//! first reader of such batches walks their headers until their transactions have ended, and finds each abort marker in its
//! index. The cost is proportional to what is read, and does not depend on who wrote the log.

use std::collections::BTreeMap;
use std::ops::Range;

use weir_protocol::records::HEADER_SIZE_BYTES;

use crate::error::StorageError;
use crate::fs::file_handles::Access;
use crate::log::Log;
use crate::producer::control::{ControlMarker, MarkerType};
use crate::producer::snapshot;
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, ScanError, Scanner};
use crate::segment::transaction_index::Reader;
use crate::segment::{Find, Segment};

/// A check covers at least this many bytes, so that most small reads need none.
pub(super) const CHECK_BYTES: u64 = 1 << 20;

/// The state of one walk over the batches.
struct Check {
    /// The walk continues until the transactions that begin below this offset have ended.
    wanted_end: i64,
    /// The first offset of each open transaction, by producer id.
    open: BTreeMap<i64, i64>,
    /// How many of the open transactions begin below `wanted_end`.
    awaited: usize,
    walked_bytes: u64,
}

impl Check {
    fn begin(&mut self, producer_id: i64, offset: i64) {
        self.open.entry(producer_id).or_insert_with(|| {
            self.awaited += usize::from(offset < self.wanted_end);
            offset
        });
    }

    /// Ends the producer's transaction, and returns its first offset.
    fn end(&mut self, producer_id: i64) -> Option<i64> {
        self.open.remove(&producer_id).inspect(|first| self.awaited -= usize::from(*first < self.wanted_end))
    }
}

impl Log {
    /// Makes sure that the indexes list every aborted batch at `offsets`, and rebuilds those that do not. Returns the offset
    /// up to which that is known now. The caller must keep segments from being truncated or replaced.
    pub(super) fn check_aborts(&self, offsets: Range<i64>) -> Result<i64, StorageError> {
        let from = self.aborts.first_unverified(offsets.start);
        if from >= offsets.end {
            return Ok(from);
        }
        let (mut segment, mut next_base) = self.segment_for(from);
        self.may_block(&segment)?;
        let mut check = Check { wanted_end: offsets.end, open: BTreeMap::new(), awaited: 0, walked_bytes: 0 };
        if from < segment.base_offset {
            // The batches are in remote storage, and only the snapshot has their open transactions.
            let read = snapshot::read(self.shared.handles.disk(), &self.dir, segment.base_offset, |entry| {
                if entry.current_txn_first_offset >= 0 {
                    check.begin(entry.producer_id, entry.current_txn_first_offset);
                }
            });
            if !matches!(read, Err(StorageError::CorruptFile { .. })) {
                read?;
            }
        }
        let end = loop {
            match (self.check_aborts_in(&segment, from, &mut check)?, next_base) {
                (Some(end), _) => break end,
                (None, Some(next)) => (segment, next_base) = self.segment_for(next),
                (None, None) => break i64::MAX,
            }
        };
        self.aborts.mark_verified(from..end);
        Ok(end)
    }

    /// Walks one segment from the offset `from` on. Returns the end of the verified offsets if the check is complete.
    fn check_aborts_in(
        &self,
        segment: &Segment,
        from: i64,
        check: &mut Check,
    ) -> Result<Option<i64>, StorageError> {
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
        let (mut index, mut is_rebuilt, mut prefetched_end) = (None, false, start);
        loop {
            if scanner.position() >= prefetched_end {
                // The kernel does not read ahead for headers that are far apart.
                handle.read_ahead(scanner.position());
                prefetched_end = scanner.position() + CHECK_BYTES;
            }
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
            if offset >= self.aborts.unverified_end {
                return Ok(Some(i64::MAX));
            } else if offset >= check.wanted_end && check.awaited == 0 && check.walked_bytes >= CHECK_BYTES {
                return Ok(Some(check.open.values().copied().fold(offset, i64::min)));
            }
            check.walked_bytes += batch.size_bytes;
            if !header.is_transactional() || header.record_count == 0 {
                continue;
            } else if !header.is_control() {
                check.begin(header.producer_id, offset);
                continue;
            }
            let Some(first_offset) = check.end(header.producer_id) else { continue };
            let body = scanner.buffered(&batch).map_err(failed)?.and_then(|it| it.get(HEADER_SIZE_BYTES..));
            let marker = body.and_then(|body| ControlMarker::parse(body, header.base_timestamp));
            if is_rebuilt || marker.is_none_or(|it| it.kind != MarkerType::Abort) {
                continue;
            }
            let reason = match self.is_listed(segment, &mut index, header.producer_id, first_offset..offset) {
                Ok(true) => continue,
                Ok(false) => format!("it lacks the transaction aborted at offset {offset}"),
                Err(StorageError::CorruptFile { reason, .. }) => reason,
                Err(error) => return Err(error),
            };
            self.rebuild_transaction_index(segment, &reason)?;
            is_rebuilt = true;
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
