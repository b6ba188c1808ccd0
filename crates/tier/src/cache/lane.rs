//! One share of the cache: its entries, and the claims of readers on them. It does no I/O, and time is an argument.
//!
//! An object is cut into units, and an entry is one unit. A claim is queued, then holds a run of units, which cannot be
//! evicted meanwhile. These rules make every reader progress:
//!
//! - Claims are admitted in arrival order, and get all the units that they need at once.
//! - A reader that needs units beyond its claim gives the claim up before it queues: there is no hold-and-wait.
//! - Claims grow (read-ahead) only while the queue is empty, and each one expires a grace time after its last download.
//! - If nothing else is admitted, the first claim may exceed the capacity, so a batch of any size can be read.
//!
//! A plug-in's stream stays open for a moment after a download. So that few streams are opened, the next unit of the same
//! object follows at once, for a run of limited length.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use weir_storage::{FileHandle, FileRange};

use super::{Lookup, Wait};
use crate::store::StoreError;

const MAX_READ_AHEAD_BYTES: u64 = 128 << 20;
/// A run of downloads from one stream ends at each multiple of this many units, so that other readers get its slot.
const RUN_UNITS: u64 = 8;
/// A failed download is reported to readers for this long before it is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A reader's place in the queue for cache space, or a recorded download failure, is dropped if no reader polls it for this
/// long.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);
/// How long this part of the cache keeps a reduced capacity after its disk was full.
const SHRINK_DURATION: Duration = Duration::from_secs(10);

/// A temporarily lowered capacity for one part of the tiered storage cache, which applies after the cache's disk was full.
#[derive(Clone, Copy, Debug)]
struct ReducedCapacity {
    bytes: u64,
    until: Instant,
}

/// The limits of one part (lane) of the cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) capacity_bytes: u64,
    /// The maximum number of cache entries, which separately also limits the readers' claims on entries.
    pub(super) max_entries: usize,
    pub(super) unit_bytes: u64,
    pub(super) grace: Duration,
    /// How many downloads that continue a stream may run at once. It is 0 if the store keeps no stream open.
    pub(super) max_continued: usize,
}

/// Identifies a cache entry or a reader's claim on entries: the object's key, with the chunk's number or the reader's id.
type Id = (Arc<str>, u64);

pub(super) struct Lane {
    shape: Shape,
    entries: HashMap<Id, Entry>,
    claims: HashMap<Id, Claim>,
    /// Invalidated cache files, whose space stays counted until the responses that use them end.
    retired: Vec<FileRange>,
    /// Cache files to close. The task that runs the downloads closes them outside the cache's lock.
    pub(super) files_to_close: Vec<FileRange>,
    /// Notifies waiting readers when the table of claims on cache space has room for another claim.
    vacancy: Arc<Notify>,
    reduced_capacity: Option<ReducedCapacity>,
    /// The units that follow the downloads that have just finished.
    continuable: Vec<Id>,
    /// The number of running downloads that were started from `continuable`.
    continued: usize,
    sequence: u64,
    pub(super) used_bytes: u64,
    /// Whether the first reader in the queue is waiting for cache space.
    pub(super) is_blocked: bool,
    pub(super) hits: u64,
    pub(super) misses: u64,
    pub(super) evictions: u64,
}

struct Entry {
    content: Content,
    bytes: u64,
    holders: u32,
    used_at: Instant,
}

enum Content {
    Reserved,
    /// This chunk of the object is being downloaded; the value is the download's number.
    Loading(u64),
    Ready(FileRange),
}

struct Claim {
    state: State,
    /// The position of this reader's claim in the queue for cache space.
    order: u64,
    size_bytes: Option<u64>,
    /// The chunks of the remote object that must be in the cache before this reader's request can be served.
    need: Range<u64>,
    /// The chunk up to which to read ahead for this reader, if the cache has space.
    want_end: u64,
    held: Range<u64>,
    /// Whether the bytes that the reader last asked for were not cached.
    is_waiting: bool,
    served_bytes: u64,
    requested_at: Instant,
    changed: Arc<Notify>,
}

enum State {
    Queued { since: Instant },
    Admitted { loaded_at: Option<Instant> },
    Failed { error: StoreError, at: Instant, is_reported: bool },
}

/// A reader's request to the cache for bytes of a remote object.
pub(super) struct ReadRequest {
    pub(super) key: Arc<str>,
    pub(super) owner: u64,
    /// The size in bytes of the remote object. It is `None` if the reader requests the whole object rather than a range.
    pub(super) size_bytes: Option<u64>,
    /// The byte range that the reader must have. It is not empty, and lies within the object.
    pub(super) need: Range<u64>,
    pub(super) want_end: u64,
    /// Whether the reader will go on reading this remote object. If so, the cache keeps the object's chunks and reads ahead.
    pub(super) is_sequential: bool,
}

/// A download that the cache has started from the remote store. If `size_bytes` is `None`, the download only asks for the
/// object's size.
#[derive(Debug)]
pub(super) struct Download {
    pub(super) key: Arc<str>,
    pub(super) range: Range<u64>,
    pub(super) size_bytes: Option<u64>,
    unit: u64,
    number: u64,
    is_continued: bool,
}

pub(super) enum Outcome {
    Size(u64),
    Loaded(Arc<FileHandle>, u64),
    Failed(StoreError),
}

fn is_pinned(range: &FileRange) -> bool {
    Arc::strong_count(&range.file) > 1
}

fn wait_for(notify: &Arc<Notify>) -> Wait {
    Wait(Box::pin(Arc::clone(notify).notified_owned()))
}

impl Lane {
    pub(super) fn new(shape: Shape) -> Self {
        Lane {
            shape,
            entries: HashMap::new(),
            claims: HashMap::new(),
            retired: Vec::new(),
            files_to_close: Vec::new(),
            vacancy: Arc::default(),
            reduced_capacity: None,
            continuable: Vec::new(),
            continued: 0,
            sequence: 0,
            used_bytes: 0,
            is_blocked: false,
            hits: 0,
            misses: 0,
            evictions: 0,
        }
    }

    pub(super) fn entry_count(&self) -> usize {
        self.entries.len() + self.retired.len()
    }

    pub(super) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    pub(super) fn waiting_reads(&self) -> usize {
        let waits = |claim: &Claim| claim.is_waiting && !matches!(claim.state, State::Failed { .. });
        self.claims.iter().filter(|(id, claim)| waits(claim) && !self.has_all(&id.0, &claim.need)).count()
    }

    /// Returns the cached file ranges for a read request, or records which bytes the reader waits for.
    pub(super) fn request(&mut self, request: &ReadRequest, now: Instant) -> Lookup<Vec<FileRange>> {
        let id = (Arc::clone(&request.key), request.owner);
        // One response must not pin so much of the cache that others cannot read. Limit it to a quarter of this cache lane's
        // capacity, or to the bytes that the reader needs if that is more.
        let end =
            request.want_end.min(request.need.start + self.shape.capacity_bytes / 4).max(request.need.end);
        let end = if request.size_bytes.is_some() { end } else { request.want_end };
        match self.cached(&request.key, &request.need, end, now) {
            Some(ranges) => {
                self.served(id, request, ranges.iter().map(|range| u64::from(range.length)).sum(), now);
                Lookup::Ready(ranges)
            }
            None => self.missed(id, request, now),
        }
    }

    /// Waits like [`Lane::request`], but only until the first `bytes` that the reader needs are cached, and serves nothing.
    pub(super) fn request_start(&mut self, request: &ReadRequest, bytes: u64, now: Instant) -> Lookup<()> {
        let start = request.need.start..request.need.end.min(request.need.start + bytes);
        if self.has_all(&request.key, &self.units(&start)) {
            return Lookup::Ready(());
        }
        self.missed((Arc::clone(&request.key), request.owner), request, now)
    }

    /// Prefetches the start of a remote object that the reader will need next, unless other readers are waiting for cache
    /// space.
    pub(super) fn prefetch(&mut self, request: &ReadRequest, now: Instant) {
        let id = (Arc::clone(&request.key), request.owner);
        if self.claims.contains_key(&id)
            || self.claims.len() >= self.shape.max_entries / 2
            || self.first_queued().is_some()
        {
            return;
        }
        let mut claim = self.new_claim(request, now);
        claim.want_end = self.read_ahead_end(&claim, request, 0, self.share());
        claim.state = State::Admitted { loaded_at: None };
        self.claims.insert(id, claim);
    }

    /// The most bytes that the cache reads ahead for one additional reader, given how many readers it has now.
    fn share(&self) -> u64 {
        self.shape.capacity_bytes / (2 * (self.claims.len() as u64 + 1)).max(4)
    }

    /// Returns an object's cached bytes from the start of the range `need` up to at most `end`, or `None` unless all of
    /// `need` is cached.
    pub(super) fn cached(
        &mut self,
        key: &Arc<str>,
        need: &Range<u64>,
        end: u64,
        now: Instant,
    ) -> Option<Vec<FileRange>> {
        if !self.has_all(key, &self.units(need)) {
            return None;
        }
        let (mut ranges, unit_bytes) = (Vec::new(), self.shape.unit_bytes);
        for unit in self.units(&(need.start..end)) {
            let Some(Entry { content: Content::Ready(whole), used_at, .. }) =
                self.entries.get_mut(&(Arc::clone(key), unit))
            else {
                break;
            };
            *used_at = now;
            let stop = (end - unit * unit_bytes).min(u64::from(whole.length));
            let skip = need.start.saturating_sub(unit * unit_bytes).min(stop);
            let file = Arc::clone(&whole.file);
            ranges.push(FileRange { file, position: whole.position + skip, length: (stop - skip) as u32 });
        }
        Some(ranges)
    }

    fn served(&mut self, id: Id, request: &ReadRequest, bytes: u64, now: Instant) {
        let claim = self.claims.remove(&id);
        self.hits += u64::from(!claim.as_ref().is_some_and(|claim| claim.is_waiting));
        let (end, need) = (request.need.start + bytes, self.units(&request.need));
        let goes_on = request.is_sequential
            && Some(end) != request.size_bytes
            && self.claims.len() < self.shape.max_entries;
        let mut claim = claim.unwrap_or_else(|| self.new_claim(request, now));
        let is_within = claim.held.contains(&need.start);
        if !goes_on || (!is_within && self.first_queued().is_some()) {
            return self.close(&id.0, claim);
        }
        let held = need.start..if is_within { claim.held.end } else { need.end };
        self.hold(&id.0, &mut claim, held, now);
        if !is_within {
            claim.state = State::Admitted { loaded_at: None };
        }
        claim.served_bytes += bytes;
        claim.want_end = self.read_ahead_end(&claim, request, end, self.share());
        (claim.need, claim.is_waiting, claim.requested_at) = (need, false, now);
        self.claims.insert(id, claim);
    }

    fn missed<T>(&mut self, id: Id, request: &ReadRequest, now: Instant) -> Lookup<T> {
        if !self.claims.contains_key(&id) && !self.make_claim_slot() {
            return Lookup::Pending(wait_for(&self.vacancy));
        }
        let mut claim = self.claims.remove(&id).unwrap_or_else(|| self.new_claim(request, now));
        let need = self.units(&request.need);
        match &mut claim.state {
            State::Failed { error, at, is_reported }
                if claim.need == need && (!*is_reported || now < *at + RETRY_AFTER) =>
            {
                *is_reported = true;
                let error = error.clone();
                self.claims.insert(id, claim);
                return Lookup::Failed(error);
            }
            State::Queued { .. } => {}
            State::Admitted { .. } if claim.held.start <= need.start && need.end <= claim.held.end => {
                let held = need.start..claim.held.end;
                self.hold(&id.0, &mut claim, held, now);
            }
            _ => {
                self.hold(&id.0, &mut claim, 0..0, now);
                (claim.state, claim.order) = (State::Queued { since: now }, self.next_number());
            }
        }
        self.misses += u64::from(!claim.is_waiting);
        // Give each reader a large share of the cache, even when many readers compete. A reader may have to download its
        // last chunk again for its next read, and that cost should be small compared with its share.
        let share = self.shape.capacity_bytes / (2 * (self.claims.len() as u64 + 1)).clamp(4, 16);
        claim.want_end = self.read_ahead_end(&claim, request, request.need.start, share).max(need.end);
        (claim.need, claim.is_waiting, claim.requested_at) = (need, true, now);
        let wait = wait_for(&claim.changed);
        self.claims.insert(id, claim);
        Lookup::Pending(wait)
    }

    /// Returns the chunk up to which the cache reads ahead for a reader. The read-ahead distance grows with the bytes that
    /// the reader has read so far, up to the reader's `share` of the cache.
    fn read_ahead_end(&self, claim: &Claim, request: &ReadRequest, from: u64, share: u64) -> u64 {
        let (Some(size_bytes), true) = (request.size_bytes, request.is_sequential) else { return 0 };
        let distance = (request.want_end - request.need.start).max(claim.served_bytes.saturating_mul(4));
        // Round the read-ahead up to a multiple of this batch's size, because the next batches are probably as large and a
        // partial batch is useless.
        let distance = distance
            .min(share)
            .min(MAX_READ_AHEAD_BYTES)
            .next_multiple_of(request.need.end - request.need.start);
        (from + distance).min(size_bytes).div_ceil(self.shape.unit_bytes)
    }

    fn new_claim(&mut self, request: &ReadRequest, now: Instant) -> Claim {
        Claim {
            state: State::Queued { since: now },
            order: self.next_number(),
            size_bytes: request.size_bytes,
            need: 0..0,
            want_end: 0,
            held: 0..0,
            is_waiting: false,
            served_bytes: 0,
            requested_at: now,
            changed: Arc::default(),
        }
    }

    /// Whether the cache can track one more reader's reservation of space. If it is at its limit, it first drops a
    /// reservation for which no reader waits.
    fn make_claim_slot(&mut self) -> bool {
        if self.claims.len() < self.shape.max_entries {
            return true;
        }
        let is_spare = |claim: &Claim| {
            !claim.is_waiting || matches!(claim.state, State::Failed { is_reported: true, .. })
        };
        let spare = self
            .claims
            .iter()
            .filter(|(_, claim)| is_spare(claim))
            .min_by_key(|(_, claim)| claim.requested_at);
        spare.map(|(id, _)| id.clone()).inspect(|id| self.remove_claim(id)).is_some()
    }

    fn remove_claim(&mut self, id: &Id) {
        if let Some(claim) = self.claims.remove(id) {
            self.close(&id.0, claim);
        }
    }

    fn close(&mut self, key: &Arc<str>, claim: Claim) {
        self.release(key, claim.held);
        claim.changed.notify_waiters();
    }

    /// Pins the chunks in `units`, and no others, in the cache for the reader that owns `claim`. It reserves cache space for
    /// the chunks that are not cached yet.
    fn hold(&mut self, key: &Arc<str>, claim: &mut Claim, units: Range<u64>, now: Instant) {
        for unit in units.clone() {
            let bytes = self.unit_size(claim.size_bytes, unit);
            let entry = self.entries.entry((Arc::clone(key), unit)).or_insert_with(|| {
                self.used_bytes += bytes;
                Entry { content: Content::Reserved, bytes, holders: 0, used_at: now }
            });
            entry.holders += 1;
        }
        self.release(key, std::mem::replace(&mut claim.held, units));
    }

    fn release(&mut self, key: &Arc<str>, units: Range<u64>) {
        for id in units.map(|unit| (Arc::clone(key), unit)) {
            let entry = self.entries.get_mut(&id).expect("a held unit has an entry");
            entry.holders -= 1;
            if entry.holders == 0 && matches!(entry.content, Content::Reserved) {
                self.remove_entry(&id);
            }
        }
    }

    fn remove_entry(&mut self, id: &Id) {
        let Some(entry) = self.entries.remove(id) else { return };
        self.used_bytes -= entry.bytes;
        if let Content::Ready(range) = entry.content {
            self.files_to_close.push(range);
        }
    }

    /// Expires readers' reservations of cache space, evicts files, admits queued readers and queues read-ahead downloads. No
    /// further reader is admitted while as many as `backlog` downloads are still waiting to start.
    pub(super) fn schedule(&mut self, backlog: usize, now: Instant) {
        for range in self.retired.extract_if(.., |range| !is_pinned(range)) {
            self.used_bytes -= u64::from(range.length);
            self.files_to_close.push(range);
        }
        self.reduced_capacity = self.reduced_capacity.filter(|it| now < it.until);
        self.expire(now);
        if self.claims.len() < self.shape.max_entries {
            self.vacancy.notify_waiters();
        }
        self.is_blocked = false;
        while let Some(id) = self.first_queued() {
            if self.entries.values().filter(|entry| matches!(entry.content, Content::Reserved)).count()
                >= backlog
            {
                return;
            }
            if !self.admit(id, now) {
                self.is_blocked = true;
                return;
            }
        }
        self.evict_for(&Arc::default(), None, 0..0);
        let growing =
            |claim: &Claim| matches!(claim.state, State::Admitted { .. }) && claim.want_end > claim.held.end;
        let ids: Vec<Id> =
            self.claims.iter().filter(|(_, claim)| growing(claim)).map(|(id, _)| id.clone()).collect();
        for id in ids {
            let Some(mut claim) = self.claims.remove(&id) else { continue };
            let units = claim.held.start..claim.want_end;
            if self.evict_for(&id.0, claim.size_bytes, units.clone()) {
                self.hold(&id.0, &mut claim, units, now);
                claim.state = State::Admitted { loaded_at: None };
            }
            claim.want_end = claim.held.end;
            self.claims.insert(id, claim);
        }
    }

    fn expire(&mut self, now: Instant) {
        let (entries, grace) = (&self.entries, self.shape.grace);
        // Expire an idle reader's claim on cache space soon. An active consumer fetches again as soon as it has its
        // response, so this one has left or is in no hurry.
        let max_idle = grace / if self.is_blocked { 100 } else { 10 };
        let mut expired = Vec::new();
        for (id, claim) in &mut self.claims {
            let file = |unit| ready(entries, &id.0, unit);
            let idle = now.saturating_duration_since(claim.requested_at);
            let is_expired = match &mut claim.state {
                State::Queued { .. } => Arc::strong_count(&claim.changed) == 1 && idle > ABANDONED_AFTER,
                State::Failed { at, is_reported, .. } => {
                    now > *at + if *is_reported { RETRY_AFTER } else { ABANDONED_AFTER }
                }
                State::Admitted { loaded_at } => {
                    if loaded_at.is_none() && claim.held.clone().all(|unit| file(unit).is_some()) {
                        *loaded_at = Some(now);
                    }
                    let is_sending = file(claim.need.start).is_some_and(is_pinned);
                    if is_sending {
                        claim.requested_at = now;
                    }
                    loaded_at.is_some_and(|at| now > at + grace)
                        || (!claim.is_waiting && !is_sending && idle > max_idle)
                }
            };
            if is_expired {
                expired.push(id.clone());
            }
        }
        expired.iter().for_each(|id| self.remove_claim(id));
    }

    fn first_queued(&self) -> Option<Id> {
        let queued = self.claims.iter().filter(|(_, claim)| matches!(claim.state, State::Queued { .. }));
        queued.min_by_key(|(_, claim)| claim.order).map(|(id, _)| id.clone())
    }

    fn admit(&mut self, id: Id, now: Instant) -> bool {
        let mut claim = self.claims.remove(&id).expect("the claim is queued");
        let (need, wanted) = (claim.need.clone(), claim.need.start..claim.want_end.max(claim.need.end));
        let is_alone = !self.claims.values().any(|other| matches!(other.state, State::Admitted { .. }));
        let units = if self.evict_for(&id.0, claim.size_bytes, wanted.clone()) {
            Some(wanted)
        } else if is_alone {
            // Decide whether to admit a reader whose data does not fit in the cache. At this point only responses being sent
            // and abandoned downloads hold cache space, and admitting the reader exceeds the capacity by at most one batch.
            let never_fits = !self.fits(self.missing(None, claim.size_bytes, need.clone()));
            let is_overdue = matches!(claim.state, State::Queued { since } if now > since + self.shape.grace);
            let (bytes, count) = self.missing(Some(&id.0), claim.size_bytes, need.clone());
            let (own_bytes, own_count) = self.missing(None, claim.size_bytes, need.clone());
            let others =
                (self.used_bytes.saturating_sub(own_bytes - bytes), self.entry_count() - (own_count - count));
            let may_exceed = (never_fits || is_overdue) && self.fits(others);
            (may_exceed || self.evict_for(&id.0, claim.size_bytes, need.clone())).then_some(need)
        } else {
            None
        };
        let is_admitted = units.is_some();
        if let Some(units) = units {
            self.hold(&id.0, &mut claim, units, now);
            claim.state = State::Admitted { loaded_at: None };
        }
        self.claims.insert(id, claim);
        is_admitted
    }

    /// The total size and number of the chunks in `units` that are not cached for the object `key`. Without a key, all of
    /// the chunks count.
    fn missing(&self, key: Option<&Arc<str>>, size_bytes: Option<u64>, units: Range<u64>) -> (u64, usize) {
        let missing =
            units.filter(|unit| key.is_none_or(|key| !self.entries.contains_key(&(Arc::clone(key), *unit))));
        missing.fold((0, 0), |(bytes, count), unit| (bytes + self.unit_size(size_bytes, unit), count + 1))
    }

    fn fits(&self, (bytes, count): (u64, usize)) -> bool {
        bytes <= self.reduced_capacity.map_or(self.shape.capacity_bytes, |it| it.bytes)
            && count <= self.shape.max_entries
    }

    /// Evicts the least recently used cache files to make room for the chunks `units` of the object `key`. Returns whether
    /// those chunks now fit in the cache.
    fn evict_for(&mut self, key: &Arc<str>, size_bytes: Option<u64>, units: Range<u64>) -> bool {
        let (bytes, count) = self.missing(Some(key), size_bytes, units.clone());
        if count == 0 && !units.is_empty() {
            return true;
        }
        while !self.fits((self.used_bytes + bytes, self.entry_count() + count)) {
            let spare = self
                .entries
                .iter()
                .filter(|(id, entry)| entry.is_spare() && !(units.contains(&id.1) && id.0 == *key));
            let Some(id) = spare.min_by_key(|(id, entry)| (entry.used_at, id.1)).map(|(id, _)| id.clone())
            else {
                return false;
            };
            self.remove_entry(&id);
            self.evictions += 1;
        }
        true
    }

    /// Evicts the cached files that were last used before `cutoff`.
    pub(super) fn evict_idle(&mut self, cutoff: Instant) {
        let idle = self.entries.iter().filter(|(_, entry)| entry.used_at < cutoff && entry.is_spare());
        idle.map(|(id, _)| id.clone()).collect::<Vec<_>>().iter().for_each(|id| self.remove_entry(id));
    }

    /// Temporarily reduces the capacity of this part of the cache to three quarters of what it has stored, after the disk
    /// was full.
    pub(super) fn shrink_after_full_disk(&mut self, now: Instant) {
        let stored = self.entries.values().filter(|entry| matches!(entry.content, Content::Ready(_)));
        let bytes = stored.map(|entry| entry.bytes).sum::<u64>() / 4 * 3;
        self.reduced_capacity = Some(ReducedCapacity {
            bytes: bytes.min(self.shape.capacity_bytes),
            until: now + SHRINK_DURATION,
        });
    }

    /// Starts the download that continues a stream, or else the most urgent one.
    pub(super) fn start_download(&mut self, may_read_ahead: bool) -> Option<Download> {
        let continuation = self.continuation();
        let is_continued = continuation.is_some();
        let (id, size_bytes) = continuation.or_else(|| self.most_urgent(may_read_ahead))?;
        let number = self.next_number();
        let entry = self.entries.get_mut(&id)?;
        entry.content = Content::Loading(number);
        self.continued += usize::from(is_continued);
        let ((key, unit), bytes) = (id, entry.bytes);
        let start = unit * self.shape.unit_bytes;
        Some(Download { key, range: start..start + bytes, size_bytes, unit, number, is_continued })
    }

    /// A reserved unit at which an open stream stands, with the size of its object.
    fn continuation(&mut self) -> Option<(Id, Option<u64>)> {
        while let Some(id) = self.continuable.pop() {
            if self.continued < self.shape.max_continued
                && self.entries.get(&id).is_some_and(|entry| matches!(entry.content, Content::Reserved))
                && let Some((_, holder)) =
                    self.claims.iter().find(|(other, claim)| claim.held.contains(&id.1) && other.0 == id.0)
            {
                return Some((id, holder.size_bytes));
            }
        }
        None
    }

    /// The reserved unit to download next, with the size of its object. Bytes that readers wait for come first, in order of
    /// arrival, followed by the read-ahead nearest to its reader. A unit that a running stream is about to reach comes last.
    fn most_urgent(&self, may_read_ahead: bool) -> Option<(Id, Option<u64>)> {
        let candidates = self.claims.iter().filter_map(|((key, _), claim)| {
            let content = |unit| self.entries.get(&(Arc::clone(key), unit)).map(|entry| &entry.content);
            let unit = claim.held.clone().find(|unit| matches!(content(*unit), Some(Content::Reserved)))?;
            let distance = (unit + 1).saturating_sub(claim.need.end);
            let has_stream = self.shape.max_continued > 0
                && matches!(unit.checked_sub(1).and_then(content), Some(Content::Loading(_)));
            let rank = (has_stream, distance, claim.order);
            (distance == 0 || may_read_ahead).then_some((rank, key, unit, claim.size_bytes))
        });
        candidates.min().map(|(_, key, unit, size_bytes)| ((Arc::clone(key), unit), size_bytes))
    }

    /// Records how a download ended, and wakes the readers that it concerns.
    pub(super) fn finish(&mut self, download: &Download, outcome: Outcome, now: Instant) {
        let (key, unit) = (&download.key, download.unit);
        self.continued -= usize::from(download.is_continued);
        let id = (Arc::clone(key), unit);
        let is_current = |entry: &&mut Entry| matches!(entry.content, Content::Loading(number) if number == download.number);
        let Some(entry) = self.entries.get_mut(&id).filter(is_current) else {
            // Discard this download, because its cache entry was invalidated while it ran.
            self.used_bytes -= download.range.end - download.range.start;
            return;
        };
        if let Outcome::Loaded(file, position) = outcome {
            entry.content = Content::Ready(FileRange { file, position, length: entry.bytes as u32 });
            entry.used_at = now;
            if self.shape.max_continued > 0 && !(unit + 1).is_multiple_of(RUN_UNITS) {
                self.continuable.push((Arc::clone(key), unit + 1));
            }
            let concerned =
                self.claims.iter().filter(|(id, claim)| claim.need.contains(&unit) && id.0 == *key);
            let complete = concerned.filter(|(_, claim)| self.has_all(key, &claim.need));
            return complete.for_each(|(_, claim)| claim.changed.notify_waiters());
        }
        let holders = self.claims.extract_if(|id, claim| claim.held.contains(&unit) && id.0 == *key);
        for (id, mut claim) in holders.collect::<Vec<_>>() {
            let kept = if claim.need.contains(&unit) { 0..0 } else { claim.held.start..unit };
            self.hold(key, &mut claim, kept, now);
            claim.want_end = claim.held.end;
            match &outcome {
                Outcome::Size(size_bytes) => {
                    (claim.size_bytes, claim.state) = (Some(*size_bytes), State::Queued { since: now });
                }
                Outcome::Failed(error) if claim.held.is_empty() => {
                    claim.state = State::Failed { error: error.clone(), at: now, is_reported: false };
                    claim.changed.notify_waiters();
                }
                _ => {}
            }
            self.claims.insert(id, claim);
        }
        self.remove_entry(&id);
    }

    /// Forgets the objects whose key begins with `prefix`.
    pub(super) fn invalidate(&mut self, prefix: &str) {
        for (id, claim) in self.claims.extract_if(|id, _| id.0.starts_with(prefix)).collect::<Vec<_>>() {
            self.close(&id.0, claim);
        }
        // The invalidated objects' remaining entries are cached files or running downloads. The cache space of both kinds is
        // released later, not here.
        for (_, entry) in self.entries.extract_if(|id, _| id.0.starts_with(prefix)) {
            if let Content::Ready(range) = entry.content {
                self.retired.push(range);
            }
        }
    }

    fn has_all(&self, key: &Arc<str>, units: &Range<u64>) -> bool {
        units.clone().all(|unit| ready(&self.entries, key, unit).is_some())
    }

    fn units(&self, bytes: &Range<u64>) -> Range<u64> {
        bytes.start / self.shape.unit_bytes..bytes.end.div_ceil(self.shape.unit_bytes)
    }

    fn unit_size(&self, size_bytes: Option<u64>, unit: u64) -> u64 {
        size_bytes.unwrap_or(0).saturating_sub(unit * self.shape.unit_bytes).min(self.shape.unit_bytes)
    }

    fn next_number(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }
}

impl Entry {
    fn is_spare(&self) -> bool {
        self.holders == 0 && matches!(&self.content, Content::Ready(range) if !is_pinned(range))
    }
}

fn ready<'a>(entries: &'a HashMap<Id, Entry>, key: &Arc<str>, unit: u64) -> Option<&'a FileRange> {
    match &entries.get(&(Arc::clone(key), unit))?.content {
        Content::Ready(range) => Some(range),
        _ => None,
    }
}
