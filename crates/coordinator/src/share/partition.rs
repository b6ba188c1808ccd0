//! The records of a share partition that are in flight on its leader: locks, delivery counts and acknowledgements.
//!
//! They are kept as runs of offsets with one state, without a gap from the start offset on. A change applies at once and
//! gets a version; the broker confirms an acknowledgement when that version is written. A released record is delivered
//! again only after that, so its delivery count survives the leader. As in Kafka, locks are not written.
//!
//! Methods that add runs first ask `grow` whether the partition may take a number of bytes.

use std::ops::Range;

use weir_protocol::messages::ErrorCode;

use super::state::{DeliveryState, combine};
use super::{ShareState, StateBatch};

/// The maximum number of runs (offset ranges with one delivery state) in a share partition. It exceeds any
/// `share.partition.max.record.locks`, so only a larger batch with mixed acknowledgements reaches it.
const MAX_RUNS: usize = 16_384;
/// The memory accounted per run (an offset range with one delivery state): its slot in a vector that may be half empty, and
/// its copy in an update for the share coordinator.
const RUN_BYTES: usize = 2 * size_of::<Run>() + 96;
/// The most runs (offset ranges with one delivery state) that acquiring records from one batch can add.
const RUNS_PER_BATCH: usize = 4;

/// The acknowledge types. A gap is an offset without a record.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// An acknowledgement of a range of records: the first offset, the last offset, and either one acknowledge type for all
/// offsets or one for each.
pub type Acknowledgement<'a> = (i64, i64, &'a [i8]);

/// A record batch that a fetch has read from the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchedBatch {
    /// The batch's first offset.
    pub first_offset: i64,
    /// The batch's last offset, inclusive.
    pub last_offset: i64,
    /// Whether the batch belongs to an aborted transaction.
    pub is_aborted: bool,
}

impl FetchedBatch {
    /// Creates the description of a fetched batch that spans `first_offset` to `last_offset`.
    pub fn new(first_offset: i64, last_offset: i64, is_aborted: bool) -> Self {
        FetchedBatch { first_offset, last_offset, is_aborted }
    }
}

/// The share group configs that a partition's leader applies when it delivers records. The default values are Kafka's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliverySettings {
    /// `share.record.lock.duration.ms`.
    pub lock_duration_ms: i32,
    /// `share.delivery.count.limit`.
    pub delivery_limit: i16,
    /// The limit on a share partition's record locks (`share.partition.max.record.locks`).
    pub max_record_locks: i64,
    /// `share.renew.acknowledge.enable`.
    pub allows_renewal: bool,
    /// `share.isolation.level` is `read_committed`.
    pub read_committed: bool,
    /// Whether the group has a dead-letter topic (`errors.deadletterqueue.topic.name` is set).
    pub has_dead_letter_topic: bool,
}

impl Default for DeliverySettings {
    fn default() -> Self {
        Self {
            lock_duration_ms: 30_000,
            delivery_limit: 5,
            max_record_locks: 2_000,
            allows_renewal: true,
            read_committed: false,
            has_dead_letter_topic: false,
        }
    }
}

/// The member and the remaining limits with which a share fetch acquires records.
#[derive(Debug, Clone, Copy, Default)]
pub struct Acquisition {
    /// Identifies the member that acquires the records.
    pub owner: u64,
    /// The maximum number of records to acquire. The last batch may exceed it unless `is_strict` is set.
    pub max_records: i64,
    /// Whether `max_records` is a strict limit, as with `share.acquire.mode=record_limit` (KIP-1206).
    pub is_strict: bool,
    /// The maximum number of offset ranges that one acquisition of records may return.
    pub max_ranges: usize,
    /// ShareFetch's `BatchSize`: a range of new records ends with the batch in which it reaches this many offsets, while
    /// `max_ranges` allows another range. It has no effect if it is not positive, or if `is_strict` is set.
    pub batch_size: i32,
}

impl Acquisition {
    fn is_full_range(&self, range: &StateBatch) -> bool {
        let offsets = range.last_offset - range.first_offset + 1;
        !self.is_strict && range.delivery_count == 1 && (1..=offsets).contains(&i64::from(self.batch_size))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Available,
    Acquired {
        owner: u64,
        deadline_ms: i64,
    },
    Acknowledged,
    /// The records wait to be written to the dead-letter topic. `is_rejected` is not persisted, so it is `None` after the
    /// state is loaded again.
    Archiving {
        is_rejected: Option<bool>,
    },
    Archived,
}

#[derive(Debug, Clone, Copy)]
struct Run {
    first: i64,
    /// The offset after the last record of this range of in-flight records.
    end: i64,
    state: State,
    deliveries: i16,
    /// The total number of records in the first delivery that included this offset range. It is 0 once the range's records
    /// are finished.
    delivered_with: i32,
    /// The version number of this offset range's last change, or 0 once the share coordinator has stored that change.
    unwritten: u64,
}

impl Run {
    fn fresh(first: i64, end: i64) -> Run {
        Run { first, end, state: State::Available, deliveries: 0, delivered_with: 0, unwritten: 0 }
    }

    fn len(&self) -> i64 {
        self.end - self.first
    }

    fn is_done(&self) -> bool {
        matches!(self.state, State::Acknowledged | State::Archived)
    }

    fn is_available(&self) -> bool {
        self.state == State::Available && self.unwritten == 0
    }

    /// Whether the run waits for a delivery, a dead letter or a write.
    fn is_open(&self) -> bool {
        matches!(self.state, State::Available | State::Archiving { .. }) || self.unwritten > 0
    }

    fn is_held_by(&self, member: u64) -> bool {
        matches!(self.state, State::Acquired { owner, .. } if owner == member)
    }

    /// Ends the delivery of a range of records according to its acknowledge type, which must not be a renewal.
    fn settle(&mut self, kind: i8, settings: &DeliverySettings, version: &mut u64) {
        self.state = match kind {
            ACCEPT => State::Acknowledged,
            RELEASE if self.deliveries < settings.delivery_limit => State::Available,
            RELEASE | REJECT if settings.has_dead_letter_topic => {
                State::Archiving { is_rejected: Some(kind == REJECT) }
            }
            _ => State::Archived,
        };
        if self.state != State::Available {
            self.delivered_with = 0;
        }
        *version += 1;
        self.unwritten = *version;
    }

    /// The limit on the number of records in the next delivery of this offset range, if any. Records that keep failing are
    /// delivered in ever smaller portions and finally alone, so that one bad record does not make its neighbours fail too.
    fn portion(&self, settings: &DeliverySettings) -> Option<i64> {
        let from = (settings.delivery_limit - settings.delivery_limit / 2).max(2);
        match self.deliveries {
            count if count < from => None,
            count if count >= settings.delivery_limit - 1 => Some(1),
            count => Some((i64::from(self.delivered_with) >> (count - from + 1).min(32)).max(1)),
        }
    }

    fn to_batch(self) -> StateBatch {
        let delivery_state = match self.state {
            State::Available => DeliveryState::Available,
            State::Acquired { .. } => DeliveryState::Acquired,
            State::Acknowledged => DeliveryState::Acknowledged,
            State::Archiving { .. } => DeliveryState::Archiving,
            State::Archived => DeliveryState::Archived,
        };
        StateBatch {
            first_offset: self.first,
            last_offset: self.end - 1,
            delivery_state: delivery_state as i8,
            delivery_count: self.deliveries,
        }
    }
}

/// The in-flight records of one share partition. See the module documentation.
#[derive(Debug)]
pub struct SharePartition {
    start_offset: i64,
    runs: Vec<Run>,
    /// A range of offsets that covers all open runs, and all that have changed since [`Self::coalesce`]. An acknowledgement reads only
    /// these runs, however many others are locked or finished.
    open: Range<i64>,
    version: u64,
    written: u64,
}

impl SharePartition {
    /// Restores a share partition from its stored state batches, which are untrusted. If `start_offset` differs from the
    /// stored one, the change is written to the share coordinator.
    pub fn new(stored: &ShareState, start_offset: i64) -> Self {
        let mut partition = SharePartition {
            start_offset: start_offset.max(0),
            runs: Vec::new(),
            open: 0..i64::MAX,
            version: 0,
            written: 0,
        };
        for batch in combine(&stored.batches, start_offset) {
            partition.extend_to(batch.first_offset);
            let mut run = Run {
                deliveries: batch.delivery_count.max(0),
                ..Run::fresh(batch.first_offset, batch.last_offset + 1)
            };
            match DeliveryState::from_code(batch.delivery_state) {
                DeliveryState::Acknowledged => run.state = State::Acknowledged,
                DeliveryState::Archiving => run.state = State::Archiving { is_rejected: None },
                DeliveryState::Archived => run.state = State::Archived,
                DeliveryState::Available | DeliveryState::Acquired => {
                    run.delivered_with = run.len().try_into().unwrap_or(i32::MAX)
                }
            }
            partition.runs.push(run);
        }
        partition.coalesce();
        partition.version = u64::from(partition.start_offset != stored.start_offset);
        partition
    }

    /// The bytes of memory that this share partition needs now. The figure changes in steps of eight offset ranges.
    pub fn memory_bytes(&self) -> usize {
        self.bytes_with(0)
    }

    fn bytes_with(&self, more_runs: usize) -> usize {
        (self.runs.len() + more_runs + RUNS_PER_BATCH).next_multiple_of(8) * RUN_BYTES
    }

    fn may_add(&self, runs: usize, grow: &mut dyn FnMut(usize) -> bool) -> bool {
        self.runs.len() + runs <= MAX_RUNS && grow(self.bytes_with(runs))
    }

    fn end_offset(&self) -> i64 {
        self.runs.last().map_or(self.start_offset, |run| run.end)
    }

    fn free_locks(&self, settings: &DeliverySettings) -> i64 {
        settings.max_record_locks - (self.end_offset() - self.start_offset)
    }

    /// The first and the last offset that a fetch of `max_records` should read; `None` while all locks are taken.
    pub fn wanted(&self, max_records: i64, settings: &DeliverySettings) -> Option<(i64, i64)> {
        let end = self.end_offset();
        let fresh = Run::fresh(end, end.saturating_add(self.free_locks(settings)));
        let (mut wanted, mut left) = (None, max_records);
        for run in self.runs[self.open_indexes()].iter().chain([&fresh]).filter(|run| run.is_available()) {
            let count = run.len().min(left);
            if count <= 0 {
                break;
            }
            wanted = Some((wanted.map_or(run.first, |(first, _)| first), run.first + count - 1));
            left -= count;
        }
        wanted
    }

    /// Locks available records of `batches`, which a read at offset `from` has returned. Offsets that compaction has
    /// removed and aborted batches are archived instead.
    pub fn acquire(
        &mut self,
        now_ms: i64,
        mut from: i64,
        batches: impl IntoIterator<Item = FetchedBatch>,
        fetch: &Acquisition,
        settings: &DeliverySettings,
        grow: &mut dyn FnMut(usize) -> bool,
    ) -> Vec<StateBatch> {
        let lock = State::Acquired {
            owner: fetch.owner,
            deadline_ms: now_ms.saturating_add(settings.lock_duration_ms.into()),
        };
        let (mut acquired, mut left) = (Vec::new(), fetch.max_records);
        for FetchedBatch { first_offset: first, last_offset, is_aborted } in batches {
            let end = last_offset.saturating_add(1);
            // Acquire the records at the start offset without reserving memory, because the share partition frees memory
            // once they are finished.
            if left <= 0 || !(from <= self.start_offset || self.may_add(0, grow)) {
                break;
            }
            if let free @ 1.. = self.free_locks(settings) {
                if first >= self.end_offset() {
                    left = left.min(free);
                }
                self.extend_to(end);
            }
            for index in self.split(from, if is_aborted { end } else { first }) {
                if self.runs[index].state == State::Available {
                    self.runs[index].settle(GAP, settings, &mut self.version);
                }
            }
            for index in self.split(first, end) {
                let run = self.runs[index];
                if left <= 0 || !run.is_available() {
                    continue;
                }
                let portion = run.portion(settings);
                let continues = acquired.last().is_some_and(|it: &StateBatch| {
                    it.last_offset + 1 == run.first
                        && it.delivery_count - 1 == run.deliveries
                        && !(run.first == first
                            && fetch.is_full_range(it)
                            && acquired.len() < fetch.max_ranges)
                });
                if !continues
                    && (acquired.len() >= fetch.max_ranges || (portion.is_some() && !acquired.is_empty()))
                {
                    left = 0;
                    break;
                }
                left = left.min(portion.unwrap_or(i64::MAX));
                let count =
                    if fetch.is_strict || portion.is_some() { run.len().min(left) } else { run.len() };
                left -= count;
                self.split_at(run.first + count);
                let run = &mut self.runs[index];
                (run.state, run.deliveries) = (lock, run.deliveries.saturating_add(1));
                match acquired.last_mut().filter(|_| continues) {
                    Some(range) => range.last_offset = run.end - 1,
                    None => acquired.push(run.to_batch()),
                }
            }
            from = from.max(end);
            self.coalesce();
        }
        for run in self.runs.iter_mut().filter(|run| run.state == lock && run.delivered_with == 0) {
            run.delivered_with = run.len().try_into().unwrap_or(i32::MAX);
        }
        acquired
    }

    /// Whether the acknowledgements are well-formed. Renewals are valid only if `may_renew` is set.
    pub fn are_valid<'a>(
        mut acknowledgements: impl Iterator<Item = Acknowledgement<'a>>,
        may_renew: bool,
    ) -> bool {
        let (mut previous, known) = (-1, GAP..=if may_renew { RENEW } else { REJECT });
        acknowledgements.all(|(first, last, kinds)| {
            (std::mem::replace(&mut previous, last)..=last).contains(&first)
                && last < i64::MAX - 1
                && (kinds.len() == 1 || kinds.len() as i64 == last - first + 1)
                && kinds.iter().all(|kind| known.contains(kind))
        })
    }

    /// Applies all of a member's acknowledgements, or none. Input is untrusted.
    ///
    /// # Errors
    /// INVALID_RECORD_STATE unless the member holds the locks, INVALID_REQUEST for offsets that were never delivered, and
    /// COORDINATOR_NOT_AVAILABLE without memory.
    pub fn acknowledge<'a>(
        &mut self,
        now_ms: i64,
        owner: u64,
        acknowledgements: impl Iterator<Item = Acknowledgement<'a>> + Clone,
        settings: &DeliverySettings,
        grow: &mut dyn FnMut(usize) -> bool,
    ) -> Result<(), ErrorCode> {
        if !Self::are_valid(acknowledgements.clone(), true) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let start_offset = self.start_offset;
        let mut spans =
            acknowledgements.clone().flat_map(spans).filter(move |(_, end, _)| *end > start_offset);
        let (mut splits, mut previous_end) = (0, i64::MIN);
        for acknowledgement in acknowledgements.filter(|(_, last, _)| *last >= start_offset) {
            if acknowledgement.1 >= self.end_offset() {
                return Err(if self.runs.is_empty() {
                    ErrorCode::INVALID_RECORD_STATE
                } else {
                    ErrorCode::INVALID_REQUEST
                });
            }
            for (first, end, kind) in self::spans(acknowledgement).filter(|(_, end, _)| *end > start_offset) {
                let runs = &self.runs[self.index_of(first)..=self.index_of(end - 1)];
                if first < previous_end
                    || !runs.iter().all(|run| run.is_held_by(owner))
                    || (kind == RENEW && !settings.allows_renewal)
                {
                    return Err(ErrorCode::INVALID_RECORD_STATE);
                }
                splits += usize::from(runs[0].first < first && first != previous_end)
                    + usize::from(runs[runs.len() - 1].end > end);
                previous_end = end;
            }
        }
        if splits > 0 && !self.may_add(splits, grow) {
            // An acknowledgement that finishes the share partition's first records only advances the start offset, so it
            // needs no memory.
            let finishes =
                |kind| matches!(kind, GAP | ACCEPT) || (kind == REJECT && !settings.has_dead_letter_topic);
            let end = spans.try_fold(start_offset, |done, (first, end, kind)| {
                (first <= done && finishes(kind)).then_some(end)
            });
            return end.map(|end| self.skip_to(end)).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        let deadline_ms = now_ms.saturating_add(settings.lock_duration_ms.into());
        for (first, end, kind) in spans {
            for index in self.split(first, end) {
                match kind {
                    RENEW => self.runs[index].state = State::Acquired { owner, deadline_ms },
                    _ => self.runs[index].settle(kind, settings, &mut self.version),
                }
            }
        }
        self.coalesce();
        Ok(())
    }

    /// Releases the records of a member whose session has ended.
    pub fn release(&mut self, owner: u64, settings: &DeliverySettings) {
        self.release_if(settings, |run| run.is_held_by(owner));
    }

    /// Releases the records whose locks have expired.
    pub fn expire(&mut self, now_ms: i64, settings: &DeliverySettings) {
        self.release_if(
            settings,
            |run| matches!(run.state, State::Acquired { deadline_ms, .. } if deadline_ms <= now_ms),
        );
    }

    fn release_if(&mut self, settings: &DeliverySettings, is_released: impl Fn(&Run) -> bool) {
        for run in self.runs.iter_mut().filter(|run| is_released(run)) {
            run.settle(RELEASE, settings, &mut self.version);
        }
        self.touch(0, i64::MAX);
        self.coalesce();
    }

    /// When the next lock expires.
    pub fn next_deadline_ms(&self) -> Option<i64> {
        let deadline = |run: &Run| {
            if let State::Acquired { deadline_ms, .. } = run.state { Some(deadline_ms) } else { None }
        };
        self.runs.iter().filter_map(deadline).min()
    }

    /// Drops the share partition's in-flight state for the records that retention has deleted.
    pub fn skip_to(&mut self, log_start_offset: i64) {
        if log_start_offset > self.start_offset {
            let deleted = self.split_at(log_start_offset);
            self.runs.drain(..deleted);
            self.start_offset = log_start_offset;
            self.version += 1;
            self.coalesce();
        }
    }

    /// The first range of records that is ready to be written to the dead-letter topic.
    pub fn next_dead_letters(&self) -> Option<StateBatch> {
        self.runs[self.open_indexes()]
            .iter()
            .find(|run| matches!(run.state, State::Archiving { .. }) && run.unwritten == 0)
            .map(|run| run.to_batch())
    }

    /// Whether a member has rejected the record at `offset`, which is due for the dead-letter topic. If an
    /// earlier leader made that decision, it is inferred from the delivery count.
    pub fn is_rejected(&self, offset: i64, settings: &DeliverySettings) -> bool {
        self.runs.get(self.index_of(offset)).is_some_and(|run| match run.state {
            State::Archiving { is_rejected } => {
                is_rejected.unwrap_or(run.deliveries < settings.delivery_limit)
            }
            _ => false,
        })
    }

    /// Archives the offsets from `first` to `last` once their dead letters are written or abandoned.
    pub fn archive(&mut self, first: i64, last: i64) {
        for index in self.split(first, last.saturating_add(1)) {
            if matches!(self.runs[index].state, State::Archiving { .. }) {
                self.runs[index].settle(GAP, &DeliverySettings::default(), &mut self.version);
            }
        }
        self.coalesce();
    }

    /// The share partition's start offset. All records before it are done.
    pub fn start_offset(&self) -> i64 {
        self.start_offset
    }

    /// The version number of the share partition's latest change.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Whether the share coordinator has all changes up to `version`.
    pub fn is_written(&self, version: u64) -> bool {
        self.written >= version
    }

    /// Whether the partition can be dropped from memory without losing state.
    pub fn is_idle(&self) -> bool {
        self.is_written(self.version) && self.runs.iter().all(|run| run.is_done() || run.is_available())
    }

    /// Returns the changes up to [`SharePartition::version`] that have not been written to the share coordinator, or `None`
    /// if there are none. The epoch fields of the result are not filled in.
    pub fn unwritten(&self) -> Option<ShareState> {
        (!self.is_written(self.version)).then(|| {
            let done: i64 = self.runs.iter().filter(|run| run.is_done()).map(Run::len).sum();
            let changed = self.runs[self.open_indexes()].iter().filter(|run| run.unwritten > 0);
            ShareState {
                start_offset: self.start_offset,
                delivery_complete_count: done.try_into().unwrap_or(i32::MAX),
                batches: changed.map(|run| run.to_batch()).collect(),
                ..Default::default()
            }
        })
    }

    /// Records that the share coordinator has committed the update of `version`.
    pub fn written(&mut self, version: u64) {
        self.written = version;
        let open = self.open_indexes();
        self.runs[open].iter_mut().filter(|run| run.unwritten <= version).for_each(|run| run.unwritten = 0);
        self.coalesce();
    }

    fn extend_to(&mut self, end: i64) {
        if end > self.end_offset() {
            self.touch(self.end_offset(), end);
            self.runs.push(Run::fresh(self.end_offset(), end));
        }
    }

    fn touch(&mut self, first: i64, end: i64) {
        self.open = if self.open.is_empty() {
            first..end
        } else {
            self.open.start.min(first)..self.open.end.max(end)
        };
    }

    fn open_indexes(&self) -> Range<usize> {
        let first = self.index_of(self.open.start);
        first..first + self.runs[first..].partition_point(|run| run.first < self.open.end)
    }

    fn index_of(&self, offset: i64) -> usize {
        self.runs.partition_point(|run| run.end <= offset)
    }

    /// Splits the in-flight offset ranges so that one starts at `offset`, and returns the number of ranges before it.
    fn split_at(&mut self, offset: i64) -> usize {
        let index = self.index_of(offset);
        let Some(run) = self.runs.get_mut(index).filter(|run| run.first < offset) else { return index };
        let rest = Run { first: offset, ..*run };
        run.end = offset;
        self.runs.insert(index + 1, rest);
        index + 1
    }

    /// Splits the in-flight offset ranges at `first` and `end`, and returns the indexes of the ranges between them, which the caller
    /// may change.
    fn split(&mut self, first: i64, end: i64) -> Range<usize> {
        if first >= end {
            return 0..0;
        }
        self.touch(first, end);
        self.split_at(first)..self.split_at(end)
    }

    /// Advances the start offset past finished records, and merges adjacent offset ranges that have the same state.
    fn coalesce(&mut self) {
        let done = self.runs.iter().take_while(|run| run.is_done()).count();
        self.start_offset = self.runs.drain(..done).next_back().map_or(self.start_offset, |run| run.end);
        let kind = |run: &Run| (run.state, run.deliveries, run.delivered_with, run.unwritten == 0);
        let open = self.open_indexes();
        let (mut kept, end) = (open.start.saturating_sub(1), self.runs.len().min(open.end + 1));
        for index in kept + 1..end {
            let (next, run) = (self.runs[index], &mut self.runs[kept]);
            if kind(&next) == kind(run) {
                (run.end, run.unwritten) = (next.end, run.unwritten.max(next.unwritten));
            } else {
                kept += 1;
                self.runs[kept] = next;
            }
        }
        self.runs.drain(end.min(kept + 1)..end);
        let mut open = self.runs[self.open_indexes()].iter().filter(|run| run.is_open());
        self.open = open.next().map_or(0..0, |first| first.first..open.next_back().unwrap_or(first).end);
        debug_assert!(self.runs.iter().all(|run| !run.is_open() || self.open.contains(&run.first)));
        self.runs.shrink_to(2 * (self.runs.len() + RUNS_PER_BATCH));
    }
}

/// Splits a valid acknowledgement into ranges of one type: first offset, exclusive end offset and type.
fn spans((mut first, last, kinds): Acknowledgement<'_>) -> impl Iterator<Item = (i64, i64, i8)> {
    kinds.chunk_by(|a, b| a == b).map(move |same| {
        let end = if kinds.len() == 1 { last + 1 } else { first + same.len() as i64 };
        (std::mem::replace(&mut first, end), end, same[0])
    })
}
