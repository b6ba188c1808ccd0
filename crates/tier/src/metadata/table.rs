//! The remote segments of one partition, ordered by offset and charged to a budget.
//!
//! Replicas roll at different offsets, so segments may overlap, and after an unclean election they may hold records that
//! the log no longer has. A segment serves an offset only where its leader epochs agree with the log's.

use std::collections::{BTreeMap, VecDeque};

use weir_budget::{BudgetError, Lease};
use weir_protocol::wire::Uuid;
use weir_storage::leader_epoch::EpochEntry;

use super::record::{Change, Record};
use super::{Annotation, Described, PartitionId, RemoteSegment, SegmentState};

/// The fixed memory of one partition's table of remote segments, including the struct that owns it, the partition's name,
/// and its entries in maps and queues.
const BASE_BYTES: usize = 1024;
/// The memory per entry in the map of segments' leader epochs, whose B-tree nodes may be half empty.
const EPOCHS_ENTRY_BYTES: usize = 96;
/// The memory per entry of the `annotations` map, including the allocator's rounding of the custom metadata.
const ANNOTATION_BYTES: usize = 128;
/// The memory of the root node of the B-tree that holds the segments' plug-in metadata.
const ANNOTATIONS_BASE_BYTES: usize = 640;

/// A remote segment, and the offset up to which its records are part of the partition's current log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readable {
    /// The remote segment from which the requested records can be read.
    pub segment: RemoteSegment,
    /// The offset after the segment's last one, unless the log's leader epochs diverge earlier.
    pub end: i64,
}

/// The remote segments of one partition. In its methods, `chain` is always the log's leader epochs.
#[derive(Debug)]
pub struct SegmentTable {
    /// The partition's remote segments, sorted by start offset.
    segments: VecDeque<RemoteSegment>,
    /// The leader epochs of the segments that have more than one.
    epochs: BTreeMap<Uuid, Box<[EpochEntry]>>,
    /// For each segment, the broker that copied it, the time of the copy and the plug-in's custom metadata. It is `None`
    /// unless a storage plug-in stores the segments.
    annotations: Option<BTreeMap<Uuid, Annotation>>,
    /// The memory used by the maps of the segments' leader epochs and plug-in metadata.
    map_bytes: usize,
    /// An upper bound on the distance between any segment's start and end offsets.
    longest: i64,
    highest_copied_offset: Option<i64>,
    lease: Lease,
}

fn epochs_bytes(epochs: &[EpochEntry]) -> usize {
    if epochs.len() > 1 { EPOCHS_ENTRY_BYTES + size_of_val(epochs) } else { 0 }
}

fn annotation_bytes(annotation: &Annotation) -> usize {
    ANNOTATION_BYTES + annotation.custom_metadata.as_deref().map_or(0, <[u8]>::len)
}

fn epoch_at(epochs: &[EpochEntry], offset: i64) -> Option<i32> {
    let after = epochs.partition_point(|entry| entry.start_offset <= offset);
    epochs.get(after.checked_sub(1)?).map(|entry| entry.epoch)
}

impl SegmentTable {
    /// Creates an empty table of remote segments, which charges its memory to `lease`.
    pub fn new(mut lease: Lease) -> Self {
        // Ignore a refused memory lease here, because adding the first segment then fails too.
        let _ = lease.try_cover(BASE_BYTES as u64);
        Self {
            segments: VecDeque::new(),
            epochs: BTreeMap::new(),
            annotations: None,
            map_bytes: 0,
            longest: 0,
            highest_copied_offset: None,
            lease,
        }
    }

    /// Creates an empty table of remote segments that also keeps each segment's [`Annotation`].
    pub fn with_annotations(lease: Lease) -> Self {
        Self { annotations: Some(BTreeMap::new()), map_bytes: ANNOTATIONS_BASE_BYTES, ..Self::new(lease) }
    }

    /// Whether the table was created by [`Self::with_annotations`].
    pub fn has_annotations(&self) -> bool {
        self.annotations.is_some()
    }

    /// Applies a record. Applying it twice is harmless. Returns false where [`Self::advance`] does.
    ///
    /// # Errors
    /// The budget has no memory for it; apply it again later.
    pub fn apply(&mut self, record: Record) -> Result<bool, BudgetError> {
        match record.change {
            Change::Added(segment, epochs) => {
                self.add(segment, &epochs)?;
                if self.annotation(segment.id).is_none() {
                    self.annotate(segment.id, record.annotation)?;
                }
                Ok(true)
            }
            Change::Moved(id, state) => {
                // Keep the plug-in metadata from the record that finished the copy, because Kafka also passes it to the
                // plug-in when it deletes the segment.
                if state == SegmentState::CopyFinished {
                    self.annotate(id, record.annotation)?;
                }
                Ok(self.advance(id, state))
            }
        }
    }

    /// Replaces a segment's annotation, if the table keeps them and has the segment.
    ///
    /// # Errors
    /// The budget has no memory for it; nothing changes.
    pub fn annotate(&mut self, id: Uuid, annotation: Annotation) -> Result<(), BudgetError> {
        if self.has_annotations() && self.position(id).is_some() {
            let bytes = annotation_bytes(&annotation);
            self.lease.try_cover(self.bytes_for(self.segments.capacity()) + bytes as u64)?;
            let replaced = self.annotations.as_mut().and_then(|all| all.insert(id, annotation));
            self.map_bytes = self.map_bytes + bytes - replaced.as_ref().map_or(0, annotation_bytes);
            self.lease.shrink_to(self.bytes_for(self.segments.capacity()));
        }
        Ok(())
    }

    /// The extra metadata of a segment that only a storage plug-in needs.
    pub fn annotation(&self, id: Uuid) -> Option<&Annotation> {
        self.annotations.as_ref()?.get(&id)
    }

    /// Looks up the remote segment with this start offset and id, whatever its state.
    pub fn get(&self, start_offset: i64, id: Uuid) -> Option<&RemoteSegment> {
        self.around(start_offset).find(|segment| segment.id == id)
    }

    /// Returns the complete metadata of a remote segment in this table, including its leader epochs.
    pub fn describe(&self, partition: &PartitionId, segment: &RemoteSegment) -> Described {
        Described {
            partition: partition.clone(),
            segment: *segment,
            epochs: self.with_epochs(segment, <[EpochEntry]>::to_vec),
            annotation: self.annotation(segment.id).cloned().unwrap_or_default(),
        }
    }

    /// Iterates over the partition's remote segments in any state, ordered by start offset.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &RemoteSegment> + ExactSizeIterator {
        self.segments.iter()
    }

    /// Whether the table has no segment in any state.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    fn bytes_for(&self, capacity: usize) -> u64 {
        (BASE_BYTES + self.map_bytes + capacity * size_of::<RemoteSegment>()) as u64
    }

    /// Adds a segment, unless the table already has it.
    ///
    /// # Errors
    /// The budget has no memory for it; nothing changes.
    pub fn add(&mut self, mut segment: RemoteSegment, epochs: &[EpochEntry]) -> Result<(), BudgetError> {
        let at = self.segments.partition_point(|other| other.start_offset <= segment.start_offset);
        let mut same_start =
            self.segments.range(..at).rev().take_while(|it| it.start_offset == segment.start_offset);
        if segment.state == SegmentState::DeleteFinished || same_start.any(|other| other.id == segment.id) {
            return Ok(());
        }
        let capacity = self.segments.capacity();
        let more = if self.segments.len() == capacity { capacity / 8 + 4 } else { 0 };
        // Lease memory for the old and the new list of segments, because both may exist while it grows.
        let peak = if more > 0 { 2 * capacity + more } else { capacity };
        self.lease.try_cover(self.bytes_for(peak) + epochs_bytes(epochs) as u64)?;
        self.segments.reserve_exact(more);
        if epochs.len() > 1 {
            self.map_bytes += epochs_bytes(epochs);
            self.epochs.insert(segment.id, epochs.into());
        }
        segment.first_epoch = epochs.first().map_or(-1, |entry| entry.epoch);
        self.longest = self.longest.max(segment.end_offset - segment.start_offset);
        self.segments.insert(at, segment);
        self.lease.shrink_to(self.bytes_for(self.segments.capacity()));
        Ok(())
    }

    /// Finds a segment by id. Copies finish at the end of the list and deletions at its start, so it searches from both
    /// ends.
    fn position(&self, id: Uuid) -> Option<usize> {
        let len = self.segments.len();
        (0..len.div_ceil(2))
            .flat_map(|index| [index, len - 1 - index])
            .find(|index| self.segments[*index].id == id)
    }

    /// Changes a segment's state; DELETE_FINISHED removes it. Returns false for an unknown segment and for a transition
    /// that Kafka drops.
    pub fn advance(&mut self, id: Uuid, state: SegmentState) -> bool {
        let Some(at) = self.position(id).filter(|at| self.segments[*at].state.may_become(state)) else {
            return false;
        };
        self.segments[at].state = state;
        if state == SegmentState::CopyFinished {
            self.highest_copied_offset = self.highest_copied_offset.max(Some(self.segments[at].end_offset));
        } else if state == SegmentState::DeleteFinished {
            self.remove_at(at);
        }
        true
    }

    /// The highest offset whose copy this table has seen finish, even if that segment has been deleted since.
    pub fn highest_copied_offset(&self) -> Option<i64> {
        self.highest_copied_offset
    }

    /// Removes a remote segment from the table because its metadata record could not be written.
    pub fn remove(&mut self, id: Uuid) {
        if let Some(at) = self.position(id) {
            self.remove_at(at);
        }
    }

    fn remove_at(&mut self, at: usize) {
        let Some(RemoteSegment { id, .. }) = self.segments.remove(at) else { return };
        let annotation = self.annotations.as_mut().and_then(|all| all.remove(&id));
        self.map_bytes -= annotation.as_ref().map_or(0, annotation_bytes);
        self.map_bytes -= self.epochs.remove(&id).as_deref().map_or(0, epochs_bytes);
        let (len, capacity) = (self.segments.len(), self.segments.capacity());
        if len <= capacity / 2 && self.lease.try_cover(self.bytes_for(capacity + len)).is_ok() {
            self.segments.shrink_to_fit();
        }
        self.lease.shrink_to(self.bytes_for(self.segments.capacity()));
    }

    /// Marks segments for deletion. They are not read any more.
    pub fn doom(&mut self, is_due: impl Fn(&RemoteSegment) -> bool) {
        for segment in &mut self.segments {
            segment.is_doomed |= is_due(segment);
        }
    }

    /// Remembers that a segment has no transaction index, which Kafka 3.9 does not record.
    pub fn note_no_transaction_index(&mut self, segment: &RemoteSegment) {
        let first = self.segments.partition_point(|other| other.start_offset < segment.start_offset);
        let mut same_start =
            self.segments.range_mut(first..).take_while(|it| it.start_offset == segment.start_offset);
        if let Some(found) = same_start.find(|other| other.id == segment.id) {
            found.txn_index_empty = true;
        }
    }

    fn with_epochs<T>(&self, segment: &RemoteSegment, look: impl FnOnce(&[EpochEntry]) -> T) -> T {
        match self.epochs.get(&segment.id) {
            Some(epochs) => look(epochs),
            None if segment.first_epoch < 0 => look(&[]),
            None => look(&[EpochEntry { epoch: segment.first_epoch, start_offset: segment.start_offset }]),
        }
    }

    /// Finds an unfinished remote copy of the same local segment, so that the upload can be continued under its segment id.
    pub fn unfinished_copy(&self, of: &RemoteSegment, epochs: &[EpochEntry]) -> Option<RemoteSegment> {
        let facts = |it: &RemoteSegment| (it.start_offset, it.end_offset, it.size_bytes, it.max_timestamp_ms);
        let later = self.segments.iter().rev().take_while(|it| it.start_offset >= of.start_offset);
        later.copied().find(|it| {
            it.state == SegmentState::CopyStarted
                && !it.is_doomed
                && facts(it) == facts(of)
                && (of.txn_index_empty || !it.txn_index_empty)
                && (of.has_txn_index || !it.has_txn_index)
                && self
                    .with_epochs(it, |own| own.iter().map(|it| it.epoch).eq(epochs.iter().map(|it| it.epoch)))
        })
    }

    /// Returns the part of a remote segment from `offset` on, if its copy is finished and its leader epoch at that offset
    /// matches the log's. An unknown epoch matches any epoch.
    fn readable(&self, segment: &RemoteSegment, offset: i64, chain: &[EpochEntry]) -> Option<Readable> {
        if !segment.is_finished() || offset > segment.end_offset {
            return None;
        }
        self.with_epochs(segment, |own| {
            let differ =
                |at: i64| matches!((epoch_at(own, at), epoch_at(chain, at)), (Some(a), Some(b)) if a != b);
            let first_difference = |epochs: &[EpochEntry]| {
                let later = &epochs[epochs.partition_point(|entry| entry.start_offset <= offset)..];
                let starts = later.iter().map(|entry| entry.start_offset);
                starts
                    .take_while(|at| *at <= segment.end_offset)
                    .find(|at| differ(*at))
                    .unwrap_or(segment.end_offset + 1)
            };
            (!differ(offset)).then(|| Readable {
                segment: *segment,
                end: first_difference(own).min(first_difference(chain)),
            })
        })
    }

    /// The segments whose offsets include `offset`, latest start first.
    fn around(&self, offset: i64) -> impl Iterator<Item = &RemoteSegment> {
        let after = self.segments.partition_point(|segment| segment.start_offset <= offset);
        let near = move |segment: &&RemoteSegment| offset - segment.start_offset <= self.longest;
        self.segments
            .range(..after)
            .rev()
            .take_while(near)
            .filter(move |segment| segment.end_offset >= offset)
    }

    /// Finds the remote segment from which `offset` is read.
    pub fn find(&self, offset: i64, chain: &[EpochEntry]) -> Option<Readable> {
        self.around(offset).find_map(|segment| self.readable(segment, offset, chain))
    }

    /// The segments that serve offsets from `offset` on and satisfy `filter`, in order.
    pub fn readable_from<'a>(
        &'a self,
        offset: i64,
        chain: &'a [EpochEntry],
        filter: impl Fn(&RemoteSegment) -> bool + 'a,
    ) -> impl Iterator<Item = Readable> + 'a {
        let first = self
            .segments
            .partition_point(|segment| segment.start_offset < offset.saturating_sub(self.longest));
        let candidates = self.segments.range(first..).filter(move |segment| filter(segment));
        candidates.filter_map(move |segment| self.readable(segment, offset.max(segment.start_offset), chain))
    }

    /// The first offset at or after `offset` that cannot be read from any remote segment.
    pub fn copied_end(&self, mut offset: i64, chain: &[EpochEntry]) -> i64 {
        while let Some(found) = self.find(offset, chain) {
            offset = found.end;
        }
        offset
    }

    /// Rebuilds the leader epochs below offset `end` from the remote segments, oldest first. It works backwards from `end`;
    /// where segments disagree, it takes the highest epoch that is at most `latest_epoch`.
    pub fn epochs_below(&self, mut end: i64, mut latest_epoch: i32) -> Vec<EpochEntry> {
        let mut found: Vec<EpochEntry> = Vec::new();
        loop {
            let epoch_there =
                |segment: &RemoteSegment| self.with_epochs(segment, |own| epoch_at(own, end - 1));
            let candidates = self.around(end - 1).filter(|segment| segment.is_finished());
            let best = candidates
                .filter_map(|segment| {
                    Some((epoch_there(segment).filter(|epoch| *epoch <= latest_epoch)?, segment))
                })
                .max_by_key(|(epoch, _)| *epoch);
            let Some((_, segment)) = best else { break };
            self.with_epochs(segment, |own| {
                for entry in own.iter().rev().filter(|entry| entry.start_offset < end) {
                    found.pop_if(|later| later.epoch == entry.epoch);
                    found.push(*entry);
                }
            });
            (end, latest_epoch) = (segment.start_offset, segment.first_epoch);
        }
        found.reverse();
        found
    }

    /// Returns the log start offset after retention. Remote segments expire oldest first, while their largest timestamp is
    /// at most `expired_ms` or the log still has at least `limit_bytes` without them. `local_bytes` is the size of the
    /// records not yet copied to remote storage.
    pub fn retained_start(
        &self,
        log_start: i64,
        chain: &[EpochEntry],
        expired_ms: Option<i64>,
        limit_bytes: Option<u64>,
        local_bytes: u64,
    ) -> i64 {
        let all = || self.readable_from(log_start, chain, |_| true);
        let size = |found: &Readable| u64::from(found.segment.size_bytes);
        let total = || all().map(|found| size(&found)).sum::<u64>() + local_bytes;
        let mut excess = limit_bytes.map_or(0, |limit| total().saturating_sub(limit));
        let mut start = log_start;
        for found in all() {
            let is_expired = expired_ms.is_some_and(|ms| found.segment.max_timestamp_ms <= ms);
            // Stop retention at a gap between remote segments, because the offsets in the gap are still local and have their
            // own age.
            if found.segment.start_offset > start || !(is_expired || (excess > 0 && excess >= size(&found))) {
                break;
            }
            excess = excess.saturating_sub(size(&found));
            start = start.max(found.end);
        }
        start
    }
}
