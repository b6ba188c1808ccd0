//! Divides one memory limit among the pools of many consumers. It is a pure state machine: time is an argument.
//!
//! Invariants:
//! - A pool borrows before it charges, and reports after it has freed. All borrowed memory together never exceeds the limit.
//! - A pool that is refused memory gets a ticket, its position in the wait queue, and keeps it until it has delivered a
//!   record. Only a pool that keeps asking stays in the queue, so one that is not polled delays nobody.
//! - A batch gets all its memory or none, and leaves enough for decompression. So whoever has a batch can finish it, and the
//!   others wait with their responses in their sockets.
//! - Slow consumers and slow connections each get only a part of the limit, so that fast ones do not queue behind them.
//!
//! `admission` decides who gets memory, `reclaim` who gives it back, and `transfers` confines slow connections.
//! `partitions` divides what one consumer gets.

mod admission;
#[cfg(test)]
mod generated;
mod partitions;
mod reclaim;
#[cfg(test)]
mod simulation;
mod transfers;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub(in crate::consumer) use self::partitions::{
    Allowance, CHUNK_BYTES, Excess, History, Load, Paused, QUANTUM_BYTES, Receipt, SMALL_FETCH_BYTES, Shares,
};
pub(super) use self::reclaim::MIN_THREAD_WAIT;
pub(in crate::consumer) use self::reclaim::{Holding, Need, Release, SHORT_PAUSE};
pub(in crate::consumer) use self::transfers::Link;
pub(super) use self::transfers::{CHECK_INTERVAL, Progress, SlowTransfers};

/// A waiting pool that has not asked for memory for this long leaves the wait queue. It regains its position when it asks
/// again.
const STALE_AFTER: Duration = Duration::from_millis(250);
/// A pool is slow if its batches stay in memory for longer than this.
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// A pool that begins to read this much later than another does not belong to the same wave of consumers.
const LATE_AFTER: Duration = Duration::from_secs(2);
/// After a pool has waited this long, one that has had its batches for as long must give them up.
const MAX_TURN: Duration = Duration::from_secs(30);
/// The limit is reported as too low when pools have waited for this long in total.
const WARN_AFTER: Duration = Duration::from_secs(1);
/// That total falls by a second in this many seconds without a wait, so that rare shortages never add up to a warning.
const CONTENTION_DECAY: u32 = 100;
/// Tickets count up from here. Those that go to the head of the wait queue count down.
const FIRST_TICKET: u64 = 1 << 63;

/// The stage of decoding for which a consumer borrows memory. Later stages have priority, because they free the memory of
/// earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    /// Received batches that no poll needs yet. A request for them never joins the wait queue.
    Prefetch,
    /// The received batches of a consumer that has nothing else to deliver.
    Batch,
    /// A codec's decompression state.
    State,
    /// Decompressed records.
    Output,
}

/// One pool's memory use in bytes, and its activity.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Usage {
    pub(super) prefetched: usize,
    pub(super) decoding: usize,
    pub(super) held: usize,
    /// Freed buffers that are kept for reuse.
    pub(super) idle: usize,
    pub(super) is_open: bool,
    /// Whether a consumer of the pool has something to read.
    pub(super) is_reading: bool,
    /// Whether the application has recently polled a consumer of the pool.
    pub(super) is_active: bool,
    /// Whether the last batch that arrived is compressed.
    pub(super) is_compressed: bool,
}

impl Usage {
    fn working(&self) -> usize {
        self.prefetched + self.decoding + self.held
    }

    /// The bytes of batches as they were received. Uncompressed ones count as held once a poll has read from them.
    fn batches(&self) -> usize {
        self.prefetched + if self.is_compressed { 0 } else { self.held }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pace {
    Unknown,
    Fast,
    Slow,
}

#[derive(Debug)]
struct Member {
    usage: Usage,
    ticket: Option<u64>,
    /// When the pool got its ticket.
    waiting_since: Instant,
    /// When the pool last began to have something to read.
    reading_since: Instant,
    /// Whether the pool has dropped out of the wait queue with its ticket, as one does whose polls do not wait.
    was_absent: bool,
    /// A turn lasts until the pool has freed as many bytes of batches as it had when the turn began.
    turn_began: Instant,
    turn_bytes_left: usize,
    last_pace: Pace,
    /// When the pool last asked for memory for a poll, or got any.
    demanded_at: Instant,
    /// When the pool last got memory for a codec's state.
    state_since: Instant,
    /// The most that the pool has needed for one batch, and for decompression, since it last had nothing to read.
    batch_bytes: usize,
    decoding_bytes: usize,
    /// The most delivered records that it has held while it decompressed more, in the same period.
    output_bytes: usize,
    /// The bytes of one batch of each partition, if the paused ones have left the others no memory.
    crowded_bytes: usize,
    /// When the pool, or another of its thread, last had to give up half of a partition's data.
    halved_at: Option<Instant>,
}

impl Member {
    fn turn(&self, now: Instant) -> Duration {
        if self.turn_bytes_left > 0 { now - self.turn_began } else { Duration::ZERO }
    }

    fn pace(&self, now: Instant) -> Pace {
        // A pool that has queued behind slow ones since it began must not take the memory that is left to fast ones.
        let is_queued =
            self.last_pace == Pace::Unknown && self.ticket.is_some() && now - self.waiting_since > LATE_AFTER;
        if self.turn(now) > SLOW_AFTER || is_queued { Pace::Slow } else { self.last_pace }
    }
}

#[derive(Debug, Clone, Copy)]
struct Want {
    member: u64,
    purpose: Purpose,
    bytes: usize,
    asked_at: Instant,
}

#[derive(Debug)]
pub(super) struct Policy {
    pub(super) limit: usize,
    pub(super) peak: usize,
    pub(super) open: usize,
    pub(super) reading: usize,
    pub(super) slow_transfers: SlowTransfers,
    /// The sums of the members' bytes.
    total: Usage,
    next_number: u64,
    members: BTreeMap<u64, Member>,
    /// The requests that wait, by ticket.
    queue: BTreeMap<u64, Want>,
    advanced_at: Instant,
    contended_for: Duration,
    /// The limit that the last warning named.
    advised_bytes: usize,
}

impl Policy {
    pub(super) fn new(limit: usize, now: Instant) -> Self {
        Self {
            limit,
            peak: 0,
            open: 0,
            reading: 0,
            slow_transfers: SlowTransfers::new(limit),
            total: Usage::default(),
            next_number: 0,
            members: BTreeMap::new(),
            queue: BTreeMap::new(),
            advanced_at: now,
            contended_for: Duration::ZERO,
            advised_bytes: 0,
        }
    }

    pub(super) fn join(&mut self, now: Instant) -> u64 {
        self.next_number += 1;
        let member = Member {
            usage: Usage::default(),
            ticket: None,
            waiting_since: now,
            reading_since: now,
            was_absent: false,
            turn_began: now,
            turn_bytes_left: 0,
            last_pace: Pace::Unknown,
            demanded_at: now,
            state_since: now,
            batch_bytes: 0,
            decoding_bytes: 0,
            output_bytes: 0,
            crowded_bytes: 0,
            halved_at: None,
        };
        self.members.insert(self.next_number, member);
        self.next_number
    }

    pub(super) fn leave(&mut self, id: u64, now: Instant) {
        self.queue.retain(|_, want| want.member != id);
        self.report(id, Usage::default(), now);
        self.members.remove(&id);
    }

    pub(super) fn used(&self) -> usize {
        self.total.working() + self.total.idle
    }

    pub(super) fn waiters(&self) -> usize {
        self.queue.len()
    }

    /// Lets time pass: drops the waiters that have stopped asking.
    pub(super) fn advance(&mut self, now: Instant) {
        let elapsed = now - self.advanced_at;
        if elapsed < STALE_AFTER / 25 {
            return;
        }
        self.advanced_at = now;
        self.slow_transfers.max_bytes = self.slow_transfer_bytes(now);
        self.queue.retain(|_, want| {
            let is_stale = now - want.asked_at >= STALE_AFTER;
            if is_stale && want.purpose > Purpose::Batch {
                self.members.entry(want.member).and_modify(|member| member.was_absent = true);
            }
            !is_stale
        });
        if !self.queue.is_empty() || self.slow_transfers.has_waiters() {
            self.contended_for += elapsed;
        } else {
            self.contended_for = self.contended_for.saturating_sub(elapsed / CONTENTION_DECAY);
        }
    }

    /// Lends `bytes` to pool `id` and returns true, or else queues the request and returns false.
    pub(super) fn borrow(&mut self, id: u64, purpose: Purpose, bytes: usize, now: Instant) -> bool {
        self.advance(now);
        let is_early = purpose == Purpose::Batch && !self.members[&id].usage.is_active;
        let purpose = if is_early { Purpose::Prefetch } else { purpose };
        let want = Want { member: id, purpose, bytes, asked_at: now };
        let (fits, is_hoarding) = (self.fits(&want, now), self.is_hoarding(id));
        let Some(member) = self.members.get_mut(&id) else { return false };
        if fits || purpose != Purpose::Prefetch {
            member.demanded_at = now;
        }
        let mut usage = member.usage;
        if purpose <= Purpose::Batch {
            usage.prefetched += bytes;
            member.batch_bytes = member.batch_bytes.max(bytes);
        } else {
            usage.decoding += bytes;
            member.decoding_bytes = member.decoding_bytes.max(usage.decoding);
            member.output_bytes = member.output_bytes.max(usage.held);
        }
        if fits {
            if purpose == Purpose::State {
                member.state_since = now;
            }
            if let Some(ticket) = member.ticket
                && self
                    .queue
                    .get(&ticket)
                    .is_some_and(|it| purpose > Purpose::Batch || it.purpose == Purpose::Batch)
            {
                self.queue.remove(&ticket);
            }
            self.report(id, usage, now);
        } else if purpose != Purpose::Prefetch && usage.is_active && !is_hoarding {
            let ticket = *member.ticket.get_or_insert_with(|| {
                member.waiting_since = now;
                self.next_number += 1;
                FIRST_TICKET + self.next_number
            });
            self.queue.insert(ticket, want);
        }
        fits
    }

    /// Records a pool's usage, which is at most what it has borrowed. Returns whether a waiter may fit because of it.
    pub(super) fn report(&mut self, id: u64, usage: Usage, now: Instant) -> bool {
        let Some(member) = self.members.get_mut(&id) else { return false };
        let old = std::mem::replace(&mut member.usage, usage);
        let freed = old.batches().saturating_sub(usage.batches());
        if freed < member.turn_bytes_left {
            member.turn_bytes_left -= freed;
        } else {
            if freed > 0 {
                member.last_pace = if member.turn(now) > SLOW_AFTER { Pace::Slow } else { Pace::Fast };
            }
            (member.turn_began, member.turn_bytes_left) = (now, usage.batches());
        }
        if !old.is_reading {
            member.reading_since = now;
        }
        if !usage.is_reading {
            (member.batch_bytes, member.crowded_bytes) = (0, 0);
            (member.decoding_bytes, member.output_bytes) = (0, 0);
        }
        let total = &mut self.total;
        total.prefetched = total.prefetched - old.prefetched + usage.prefetched;
        total.decoding = total.decoding - old.decoding + usage.decoding;
        total.held = total.held - old.held + usage.held;
        total.idle = total.idle - old.idle + usage.idle;
        self.open = self.open - usize::from(old.is_open) + usize::from(usage.is_open);
        self.reading = self.reading - usize::from(old.is_reading) + usize::from(usage.is_reading);
        debug_assert!(self.used() <= self.limit);
        self.peak = self.peak.max(self.used());
        usage.working() < old.working() || usage.idle < old.idle
    }

    /// Records that a pool has delivered a record, which ends its ticket. Returns false if it keeps the ticket, because it
    /// already waits for its next batch.
    pub(super) fn progressed(&mut self, id: u64) -> bool {
        if self.want(id).is_some_and(|want| want.purpose == Purpose::Batch) {
            return false;
        }
        if let Some(member) = self.members.get_mut(&id)
            && let Some(ticket) = member.ticket.take()
        {
            member.was_absent = false;
            self.queue.remove(&ticket);
        }
        true
    }

    pub(super) fn withdraw_decoding(&mut self, id: u64) {
        self.queue.retain(|_, want| want.member != id || want.purpose == Purpose::Batch);
    }

    /// Records that a pool has evicted a paused partition's batches for those of another. About ten such evictions
    /// in quick succession cause a warning. `bytes` would hold one batch of each of its partitions.
    fn report_crowding(&mut self, id: u64, bytes: usize, now: Instant) {
        self.advance(now);
        self.members.entry(id).and_modify(|it| it.crowded_bytes = bytes);
        self.contended_for += WARN_AFTER / 10;
    }

    fn want(&self, id: u64) -> Option<Want> {
        self.queue.get(&self.members[&id].ticket?).copied()
    }

    /// A limit under which the pools that are reading would not wait for each other: each has two batches, and decompresses.
    /// Prefetch fills half of any limit, so decompression and its output must fit in the other half.
    pub(super) fn sufficient_bytes(&self) -> usize {
        let bytes = |it: &Member| {
            let decoding_bytes = it.decoding_bytes + it.output_bytes;
            (2 * it.batch_bytes.max(it.crowded_bytes)).max(decoding_bytes) + decoding_bytes / 3 * 4
        };
        self.members.values().map(bytes).sum()
    }

    /// The limit to recommend, if a warning is due. Another one is due only when the demand has grown by a quarter.
    pub(super) fn take_advice(&mut self) -> Option<usize> {
        if self.contended_for < WARN_AFTER {
            return None;
        }
        self.contended_for = Duration::ZERO;
        let bytes = self.sufficient_bytes();
        (bytes > self.limit.max(self.advised_bytes / 4 * 5)).then(|| {
            self.advised_bytes = bytes;
            bytes
        })
    }
}
