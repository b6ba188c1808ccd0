//! Looks up aborted transactions in the transaction indexes, and rebuilds an index that is wrong.
//!
//! Memory depends on the size of the result and on the number of open transactions, but not on the size of an index.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::counters::count;
use crate::error::StorageError;
use crate::log::Log;
use crate::producer::loader::ProducerLoader;
use crate::segment::Segment;
use crate::segment::transaction_index::{self, AbortedTxn, Reader, TXN_INDEX_SUFFIX};

impl Log {
    /// The aborted transactions that a `read_committed` reader of the offsets from `from` to below `to` must know.
    ///
    /// # Errors
    /// [`StorageError::Io`]; a wrong transaction index is rebuilt first.
    pub fn aborted_transactions(&self, from: i64, to: i64) -> Result<Vec<AbortedTxn>, StorageError> {
        self.retry_on_removal(|| {
            self.check_aborts(from..to, usize::MAX)?;
            Ok(self.aborted_in(from..to, usize::MAX)?.0)
        })
    }

    /// Whether recovery found that the open transaction at `first_offset` was aborted, and that the log has lost its marker.
    pub fn has_lost_abort_marker(&self, first_offset: i64) -> bool {
        self.aborts.has_lost_marker(first_offset)
    }

    /// Lists the aborted transactions that overlap a prefix of `offsets`, and returns them with the end of that prefix. It ends
    /// after the marker of the `most`-th transaction, so the list exceeds `most` only by the transactions that are open there.
    /// [`Self::check_aborts`] must have covered the batches for which the result is used.
    pub(super) fn aborted_in(
        &self,
        offsets: Range<i64>,
        most: usize,
    ) -> Result<(Vec<AbortedTxn>, i64), StorageError> {
        let (mut aborted, mut end) = (Vec::new(), offsets.end);
        let (mut next_base, mut is_complete) = (self.segment_for(offsets.start).0.base_offset, false);
        while !is_complete && let Some(base_offset) = self.aborts.next_indexed(next_base) {
            next_base = base_offset + 1;
            let segment = self.segment_for(base_offset).0;
            if segment.base_offset != base_offset {
                // Retention has removed the segment, and with it every batch before its markers.
                continue;
            }
            let before = (aborted.len(), end);
            let mut search = || {
                aborted.truncate(before.0);
                end = before.1;
                let mut index = self.open_transaction_index(&segment)?;
                index.seek(offsets.start)?;
                while let Some(entry) = index.next_below(i64::MAX)? {
                    if entry.last_offset >= offsets.start && entry.first_offset < end {
                        aborted.push(entry);
                        if aborted.len() >= most {
                            end = end.min(entry.last_offset + 1);
                        }
                    }
                    if entry.last_stable_offset >= end {
                        return Ok(true);
                    }
                }
                Ok(false)
            };
            is_complete = match search() {
                Err(StorageError::CorruptFile { reason, .. }) => {
                    self.rebuild_transaction_index(&segment, &reason)?;
                    search()?
                }
                searched => searched?,
            };
        }
        aborted.shrink_to_fit();
        Ok((aborted, end))
    }

    /// Opens the transaction index of a segment. It is corrupt if it has lost entries since the log was opened.
    pub(super) fn open_transaction_index(&self, segment: &Segment) -> Result<Reader<'_>, StorageError> {
        let (place, expected) =
            (self.place(segment.base_offset), self.aborts.entry_count(segment.base_offset));
        let index = Reader::open(place)?;
        let found = index.entry_count();
        if found < expected {
            let reason = format!("it has {found} of its {expected} entries");
            return Err(StorageError::corrupt(&place.path(TXN_INDEX_SUFFIX), reason));
        }
        self.aborts.update_entry_count(segment.base_offset, |known| known.max(found));
        Ok(index)
    }

    fn replayer<'a>(&'a self, segments: &'a [Arc<Segment>]) -> ProducerLoader<'a> {
        ProducerLoader {
            handles: &self.shared.handles,
            counters: &self.shared.counters,
            dir: &self.dir,
            segments,
            now_ms: 0,
            high_watermark: i64::MAX,
        }
    }

    /// Rebuilds the transaction index of a segment if it is corrupt, and returns whether it did. With `compares`, its entries
    /// below `end` must also match the markers in the log.
    pub(super) fn check_transaction_index(
        &self,
        segment: &Segment,
        end: i64,
        compares: bool,
    ) -> Result<bool, StorageError> {
        let (mut stored, mut replayed) = (0, 0);
        let read = self.open_transaction_index(segment).and_then(|mut index| {
            index.for_each_below(end, |entry| stored = transaction_index::digest(stored, entry))
        });
        let reason = match read {
            Ok(()) if !compares => return Ok(false),
            Ok(()) => {
                let (base_offset, mut snapshots) =
                    (segment.base_offset, self.writer.lock().snapshots.clone());
                let add = &mut |entry: &AbortedTxn| replayed = transaction_index::digest(replayed, entry);
                let (_, is_intact) = self.replayer(&self.all_segments()).aborts_of(
                    base_offset,
                    &mut snapshots,
                    base_offset,
                    end,
                    add,
                )?;
                if replayed == stored || (!is_intact && stored != 0) {
                    return Ok(false);
                }
                "it does not match the transaction markers in the log".to_owned()
            }
            Err(StorageError::CorruptFile { reason, .. }) => reason,
            Err(error) => return Err(error),
        };
        self.rebuild_transaction_index(segment, &reason).map(|()| true)
    }

    /// Rebuilds the transaction index of a segment from the markers in the log. The writer's lock is held only for what was
    /// appended meanwhile. If the log is corrupt, an index with valid entries is kept, because only it knows the aborts there.
    pub(super) fn rebuild_transaction_index(
        &self,
        segment: &Segment,
        reason: &str,
    ) -> Result<(), StorageError> {
        self.may_block(segment)?;
        let (base_offset, place) = (segment.base_offset, self.place(segment.base_offset));
        let ensure_present = || match segment.has_ended() {
            true => Err(self.io_error("read", base_offset, io::ErrorKind::NotFound.into())),
            false => Ok(()),
        };
        let _turn = self.aborts_rebuild.lock();
        ensure_present()?;
        let path = place.path(TXN_INDEX_SUFFIX);
        tracing::warn!(path = %path.display(), reason, "rebuilding the transaction index from the log");
        count(&self.shared.counters.files_rebuilt, 1);
        let mut snapshots = self.writer.lock().snapshots.clone();
        // The segments are listed first, so that one which is sealed in that list ends below `end`.
        let (segments, end) = (self.all_segments(), self.log_end_offset().get());
        let (replayer, mut no_appends, mut is_kept) = (self.replayer(&segments), None, false);
        let has_valid_entries = || {
            let index = self.open_transaction_index(segment);
            index.is_ok_and(|mut it| it.entry_count() > 0 && it.for_each_below(i64::MAX, |_| {}).is_ok())
        };
        let replaced = transaction_index::replace(place, |add| {
            let (mut state, is_intact) =
                replayer.aborts_of(base_offset, &mut snapshots, base_offset, end, add)?;
            is_kept = !is_intact && has_valid_entries();
            if is_kept {
                return Err(StorageError::corrupt(&path, "its segment is corrupt"));
            }
            self.ensure_in_service(no_appends.insert(self.writer.lock()))?;
            ensure_present()?;
            let appended = end..self.log_end_offset().get();
            if segments.last().is_some_and(|last| last.base_offset == base_offset) && !appended.is_empty() {
                replayer.replay(&mut state, &mut snapshots, appended, &mut |_, entry| add(&entry))?;
            }
            Ok(())
        });
        if is_kept {
            tracing::warn!(path = %path.display(), "keeping the transaction index, because its segment is corrupt");
            return Ok(());
        }
        let entry_count = replaced?;
        self.aborts.update_entry_count(base_offset, |_| entry_count);
        Ok(())
    }

    /// Removes the entries of a segment's transaction index whose markers are at or above `end_offset`.
    pub(super) fn truncate_transaction_index(
        &self,
        segment: &Segment,
        end_offset: i64,
    ) -> Result<(), StorageError> {
        let place = self.place(segment.base_offset);
        let truncated = transaction_index::has_entry_from(place, end_offset).and_then(|is_needed| {
            let copy = |add: &mut dyn FnMut(&AbortedTxn)| {
                self.open_transaction_index(segment)?.for_each_below(end_offset, add)
            };
            is_needed.then(|| transaction_index::replace(place, copy)).transpose()
        });
        let entry_count = match truncated {
            // A count that no file reaches makes the next lookup rebuild the index.
            Err(StorageError::CorruptFile { .. }) => Some(u64::MAX),
            truncated => truncated?,
        };
        if let Some(entry_count) = entry_count {
            self.aborts.update_entry_count(segment.base_offset, |_| entry_count);
        }
        Ok(())
    }
}
