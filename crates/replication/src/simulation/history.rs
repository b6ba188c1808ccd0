//! The partition's committed batches, and the comparison of a replica's log with them.

use std::collections::BTreeMap;
use std::ops::Range;

use fastrand::Rng;
use weir_protocol::records::{BatchBuilder, BatchHeader, Codec, ControlRecordType, EndTxnMarker};
use weir_storage::{Log, StorageError, batch_size_bytes};

use super::Violation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Records { key: u64 },
    Marker { commits: bool },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) header: BatchHeader,
    pub(super) bytes: Vec<u8>,
}

impl Batch {
    fn parse(bytes: &[u8]) -> Self {
        Batch { header: BatchHeader::parse_prefix(bytes).unwrap().unwrap(), bytes: bytes.to_vec() }
    }

    /// Each produced batch has its own timestamp, which compaction keeps.
    pub(super) fn id(&self) -> i64 {
        self.header.max_timestamp
    }
}

/// Reads as a leader does for a follower. The last batch may be incomplete.
pub(super) fn read_bytes(log: &Log, offset: i64, max_bytes: u32) -> Result<Vec<u8>, StorageError> {
    let Some(range) = log.read_for_follower(offset, max_bytes, true)?.range else { return Ok(Vec::new()) };
    let mut bytes = vec![0; range.length as usize];
    assert_eq!(range.read_at(&mut bytes, 0).unwrap(), bytes.len());
    Ok(bytes)
}

/// The batches of `log` that begin in `offsets`, by their base offsets.
fn read_batches(log: &Log, offsets: Range<i64>) -> Result<BTreeMap<i64, Batch>, StorageError> {
    let (mut batches, mut offset) = (BTreeMap::new(), offsets.start);
    while offset < offsets.end {
        let bytes = read_bytes(log, offset, 1 << 20)?;
        if bytes.is_empty() {
            break;
        }
        let mut rest = &bytes[..];
        while let Some(size) = batch_size_bytes(rest) {
            let batch = Batch::parse(&rest[..size]);
            (offset, rest) = (batch.header.next_offset(), &rest[size..]);
            batches.insert(batch.header.base_offset, batch);
        }
    }
    batches.retain(|offset, _| offsets.contains(offset));
    Ok(batches)
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The content of every produced batch, by its id.
    contents: Vec<Content>,
    /// The batches that have been below any replica's high watermark, by their base offsets.
    pub(super) committed: BTreeMap<i64, Batch>,
    /// The first marker's id and the outcome of each producer's transaction that is decided and has no committed marker.
    decisions: BTreeMap<i64, (i64, bool)>,
    /// The highest offset of any DeleteRecords request.
    pub(super) deleted_end: i64,
    /// Where a power failure has left a gap in a compacted log. Its uncommitted offsets stay unused if that replica leads next.
    pub(super) gaps: Vec<Range<i64>>,
}

impl History {
    /// Builds a batch as the coordinators write them: plain records, records of a transaction, or a marker.
    ///
    /// As with a real coordinator, a decision is final, and the producer waits until one of its markers is committed. A deposed
    /// leader gets only plain records, because it would take a later transaction's marker for that of an earlier one.
    pub(super) fn next_batch(&mut self, is_compacted: bool, is_deposed: bool, rng: &mut Rng) -> Batch {
        let (id, producer_id) = (self.contents.len() as i64, rng.i64(1..=3));
        let is_marker = !is_deposed && rng.u32(..8) == 0;
        let mut batch = BatchBuilder::new(Codec::None);
        if is_marker || (!is_deposed && !self.decisions.contains_key(&producer_id) && rng.bool()) {
            batch = batch.producer(producer_id, 0, if is_marker { -1 } else { 0 }).transactional();
        }
        if is_marker {
            let (_, commits) = *self.decisions.entry(producer_id).or_insert((id, rng.bool()));
            let marker = if commits { ControlRecordType::Commit } else { ControlRecordType::Abort };
            batch.append_control(id, marker, &EndTxnMarker { coordinator_epoch: 0 }.value()).unwrap();
            self.contents.push(Content::Marker { commits });
        } else {
            // Half of the keys are never written again, so that compaction cannot explain the loss of their records.
            let key = if rng.bool() { rng.u64(..4) } else { rng.u64(..) };
            for _ in 0..if is_compacted { 1 } else { rng.u32(1..4) } {
                batch.append(id, Some(&key.to_be_bytes()), Some(&id.to_be_bytes()), &[]).unwrap();
            }
            self.contents.push(Content::Records { key });
        }
        Batch::parse(&batch.build().unwrap())
    }

    pub(super) fn end(&self) -> i64 {
        self.committed.last_key_value().map_or(0, |(_, batch)| batch.header.next_offset())
    }

    /// Adds the batches that the high watermark of `log` is the first to pass.
    pub(super) fn extend(&mut self, log: &Log) -> Result<(), Violation> {
        for (offset, batch) in read_batches(log, self.end()..log.high_watermark().get())? {
            let follows_gap = |gap: &Range<i64>| gap.start <= self.end() && offset <= gap.end;
            if offset != self.end() && !self.gaps.iter().any(follows_gap) {
                return Err(Violation::Lost(self.end()));
            }
            self.decisions.retain(|producer_id, (first_id, _)| {
                *producer_id != batch.header.producer_id || batch.id() < *first_id
            });
            self.committed.insert(offset, batch);
        }
        Ok(())
    }

    fn content(&self, batch: &Batch) -> Content {
        self.contents[batch.id() as usize]
    }

    /// Whether `read_committed` consumers get a batch of records; `None` if its transaction is still open at `end`.
    fn is_visible_at(&self, batch: &Batch, end: i64) -> Option<bool> {
        if !batch.header.is_transactional() {
            return Some(true);
        }
        self.committed.range(batch.header.base_offset..end).find_map(|(_, it)| match self.content(it) {
            Content::Marker { commits } if it.header.producer_id == batch.header.producer_id => Some(commits),
            _ => None,
        })
    }

    /// The decided outcome of a batch. A replica may act on it before its marker is committed, because a producer snapshot does
    /// not list the transactions that ended above the high watermark.
    fn is_visible(&self, batch: &Batch) -> Option<bool> {
        self.is_visible_at(batch, i64::MAX).or_else(|| Some(self.decisions.get(&batch.header.producer_id)?.1))
    }

    /// Whether compaction may turn `batch` into `stored`. No marker is old enough to be removed.
    fn may_compact(&self, batch: &Batch, stored: Option<&Batch>) -> bool {
        let identity = |it: &Batch| (it.id(), it.header.partition_leader_epoch, it.header.producer_id);
        let is_same = |it: &Batch| identity(it) == identity(batch);
        if batch.header.is_control() {
            return stored.is_some_and(|it| is_same(it) && it.header.delete_horizon().is_some());
        }
        let replaces = |it| self.content(it) == self.content(batch) && self.is_visible(it) == Some(true);
        let is_obsolete = self.is_visible(batch) == Some(false)
            || self.committed.range(batch.header.next_offset()..).any(|(_, it)| replaces(it));
        is_obsolete && stored.is_none_or(|it| is_same(it) && it.header.record_count == 0)
    }

    /// Checks that `log` has the committed bytes and leader epochs at `offsets`, apart from what was deleted or compacted.
    pub(super) fn compare(&self, log: &Log, offsets: Range<i64>) -> Result<(), Violation> {
        let (log_start, log_end) = (log.log_start_offset().get(), log.log_end_offset().get());
        if log_start > self.deleted_end {
            return Err(Violation::Lost(self.deleted_end));
        }
        let start = offsets.start.max(log_start).min(offsets.end);
        let mut stored = read_batches(log, start..offsets.end.min(log_end))?;
        for (offset, batch) in self.committed.range(start..offsets.end) {
            let found = stored.remove(offset);
            let is_right = found.as_ref() == Some(batch)
                || (log.config().compact && self.may_compact(batch, found.as_ref()));
            match found {
                None if !is_right => return Err(Violation::Lost(*offset)),
                Some(_) if !is_right => return Err(Violation::Disagreement(*offset)),
                Some(it) if log.epoch_for_offset(*offset) != Some(it.header.partition_leader_epoch) => {
                    return Err(Violation::WrongEpoch(*offset));
                }
                _ => {}
            }
        }
        stored.keys().next().map_or(Ok(()), |offset| Err(Violation::Disagreement(*offset)))
    }

    /// Checks what a `read_committed` consumer gets from `log`.
    pub(super) fn check_transactions(&self, log: &Log) -> Result<(), Violation> {
        let (start, stable, end) =
            (log.log_start_offset().get(), log.last_stable_offset().get(), log.high_watermark().get());
        let aborted = log.aborted_transactions(start, end)?;
        for (offset, batch) in read_batches(log, start..stable)? {
            let BatchHeader { producer_id, record_count, .. } = batch.header;
            let is_aborted = aborted.iter().any(|it| {
                it.producer_id == producer_id && (it.first_offset..it.last_offset).contains(&offset)
            });
            if !batch.header.is_control() && record_count > 0 && self.is_visible(&batch) != Some(!is_aborted)
            {
                return Err(Violation::WrongOutcome(offset));
            }
        }
        let is_open = |it: &Batch| self.is_visible_at(it, end).is_none();
        let is_held_back = stable < end && !self.committed.range(..end).any(|(_, it)| is_open(it));
        if is_held_back { Err(Violation::WrongOutcome(stable)) } else { Ok(()) }
    }
}
