//! Loads the producer state of a log that is opened, and corrects the transaction indexes of its recovered segments.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Loader;
use crate::counters::count;
use crate::error::StorageError;
use crate::log::state::Aborts;
use crate::producer::loader::ProducerLoader;
use crate::producer::state::ProducerState;
use crate::segment::Segment;
use crate::segment::transaction_index::{self, AbortedTxn, Reader, digest};

/// The transaction index of a recovered segment, beside what the replay finds.
#[derive(Clone, Copy, Default)]
struct Compared {
    /// The stored entries whose markers are below this offset are kept.
    kept_end: i64,
    is_corrupt: bool,
    /// The digest of the other stored entries.
    stored: u64,
    /// The digest of the replayed entries from `kept_end` on.
    replayed: u64,
}

impl Loader<'_> {
    /// Loads the producer state, and rewrites the transaction indexes that disagree with the batches from `checked_from` on.
    /// `indexed` are the ascending base offsets of the segments that have such an index.
    pub(super) fn load_producers(
        &self,
        producers: &mut ProducerState,
        snapshots: &mut Vec<i64>,
        segments: &[Arc<Segment>],
        log_end: i64,
        (checked_from, indexed): (i64, &[i64]),
    ) -> Result<Aborts, StorageError> {
        let loader = ProducerLoader {
            handles: &self.shared.handles,
            counters: &self.shared.counters,
            dir: &self.options.dir,
            segments,
            now_ms: self.options.now_ms,
            high_watermark: self.high_watermark.min(log_end),
        };
        loader.restore_snapshots(producers, snapshots, checked_from)?;
        let aborts = Aborts::new(indexed, checked_from.min(log_end));
        if checked_from == i64::MAX {
            return loader.load(producers, snapshots, log_end, i64::MAX, &mut |_, _| {}).map(|_| aborts);
        }
        let first = segments.partition_point(|segment| segment.base_offset <= checked_from).saturating_sub(1);
        let first_base = segments.get(first).map_or(0, |segment| segment.base_offset);
        let (mut indexes, mut unended) = (BTreeMap::new(), Vec::new());
        for base_offset in indexed.iter().filter(|it| **it >= first_base) {
            let index = self.read_transaction_index(*base_offset, checked_from, |entry| {
                if entry.first_offset < log_end && entry.last_offset >= log_end {
                    unended.push(*entry);
                }
            })?;
            indexes.insert(*base_offset, index);
        }
        // A log with aborts is replayed from the start of the segment, as in Kafka, because its index may be an older copy.
        let has_base_snapshot = first_base == 0 || snapshots.binary_search(&first_base).is_ok();
        let is_corrupt = indexes.get(&first_base).is_some_and(|it| it.is_corrupt);
        let replay_from =
            if is_corrupt || (!indexed.is_empty() && has_base_snapshot) { first_base } else { checked_from };
        loader.load(producers, snapshots, log_end, replay_from, &mut |base_offset, entry| {
            if base_offset >= first_base {
                let index = indexes.entry(base_offset).or_default();
                if entry.last_offset >= index.kept_end {
                    index.replayed = digest(index.replayed, &entry);
                }
            }
        })?;
        unended.retain(|it| {
            producers
                .active_producer(it.producer_id)
                .is_some_and(|open| open.current_txn_start_offset == it.first_offset)
        });
        aborts.set_lost_markers(unended.iter().map(|it| it.first_offset).collect());
        for (base_offset, index) in
            indexes.into_iter().filter(|(_, it)| it.is_corrupt || it.stored != it.replayed)
        {
            let (place, kept_end) = (self.place(base_offset), index.kept_end);
            let entry_count = transaction_index::replace(place, |add| {
                if kept_end > 0 {
                    Reader::open(place)?.for_each_below(kept_end, &mut *add)?;
                }
                let add_later = &mut |entry: &AbortedTxn| {
                    if entry.last_offset >= kept_end {
                        add(entry);
                    }
                };
                loader
                    .aborts_of(base_offset, snapshots, replay_from.max(base_offset), log_end, add_later)
                    .map(drop)
            })?;
            aborts.update_entry_count(base_offset, |_| entry_count);
        }
        Ok(aborts)
    }

    /// Reads the index of a segment that is recovered from the offset `checked_from` on, and passes its entries to `each`.
    fn read_transaction_index(
        &self,
        base_offset: i64,
        checked_from: i64,
        mut each: impl FnMut(&AbortedTxn),
    ) -> Result<Compared, StorageError> {
        let mut index = Compared::default();
        let read = Reader::open(self.place(base_offset))?.for_each_below(i64::MAX, |entry| {
            each(entry);
            if entry.last_offset < checked_from {
                index.kept_end = entry.last_offset + 1;
            } else {
                index.stored = digest(index.stored, entry);
            }
        });
        match read {
            Err(StorageError::CorruptFile { reason, .. }) => {
                tracing::warn!(partition = %self.name(), segment = base_offset, reason, "rebuilding the transaction index from the log");
                count(&self.shared.counters.files_rebuilt, 1);
                Ok(Compared { is_corrupt: true, ..Compared::default() })
            }
            read => read.map(|()| index),
        }
    }
}
