//! Decides which requests for memory are granted, and how much each pool may ask its brokers for.

use std::time::{Duration, Instant};

use super::{Allowance, FIRST_TICKET, MAX_TURN, Pace, Policy, Purpose, Want};

/// A pool that has needed no memory for this long takes no share from others. It may be paused, or its broker silent.
const QUIET_AFTER: Duration = Duration::from_secs(2);
/// A pool whose data was halved expects the same again for this long.
const HALVED_FOR: Duration = Duration::from_secs(10);

/// What the pools demand at one instant.
struct Demand {
    /// The bytes that batches must leave for decompression and for small requests.
    headroom: usize,
    /// The bytes of the batches of slow pools.
    slow_bytes: usize,
    /// The number of pools that are reading and are not known to be slow.
    fast_readers: usize,
}

/// The waiting requests that are served before one particular request.
#[derive(Default)]
struct Ahead {
    bytes: usize,
    /// The bytes that slow pools wait for, including those that exceed their part of the limit and so delay no other pool.
    slow_bytes: usize,
    /// Whether one request needs so much memory that even pools within their reserve have to wait.
    has_large: bool,
}

impl Policy {
    /// The bytes within which a pool does not queue behind others.
    pub(in crate::consumer::memory) fn reserve(&self) -> usize {
        self.limit / 4 / self.open.max(1)
    }

    /// The bytes that batches and codec states leave for decompressed records and for pools within their reserve.
    fn margin(&self) -> usize {
        self.limit / 16
    }

    /// Whether the records that the application holds of one pool take more than all held records leave. Such a pool gets no
    /// more memory.
    pub(in crate::consumer::memory) fn is_hoarding(&self, id: u64) -> bool {
        self.open > 1 && self.members[&id].usage.held > self.limit - self.total.held
    }

    /// The most that a pool may prefetch. Pools that are idle or slow do not lower the share of a fast one.
    pub(in crate::consumer::memory) fn allowance(&self, id: u64, now: Instant) -> Allowance {
        let member = &self.members[&id];
        let uncounted = usize::from(!member.usage.is_reading);
        let divided = |readers: usize| self.limit / 2 / (readers + uncounted).max(2);
        let rivals =
            if member.pace(now) == Pace::Slow { self.reading } else { self.demand(now).fast_readers };
        Allowance { bytes: divided(rivals), equal_bytes: divided(self.reading) }
    }

    /// Whether a pool should fetch only when it has nothing to deliver, because the response would wait for long or be
    /// discarded.
    pub(in crate::consumer::memory) fn delays_fetch(&self, id: u64, now: Instant) -> bool {
        let member = &self.members[&id];
        member.halved_at.is_some_and(|at| now - at < HALVED_FOR)
            || member.pace(now) != Pace::Fast
                && member.batch_bytes > self.reserve()
                && self.queue.values().any(|want| want.purpose == Purpose::Batch)
    }

    /// The part of the limit for batches that arrive slowly. It leaves enough for any other batch.
    pub(super) fn slow_transfer_bytes(&self, now: Instant) -> usize {
        let capacity = self.limit - self.demand(now).headroom;
        let largest = self.members.values().map(|member| member.batch_bytes).max().unwrap_or(0);
        capacity.saturating_sub(largest.max(capacity / 3))
    }

    /// The pools to wake: the first waiter of each kind, if its request fits. Each wakes the next when it has its memory.
    pub(in crate::consumer::memory) fn due(&self, now: Instant) -> impl Iterator<Item = u64> {
        let kinds = [
            (Purpose::Output, false),
            (Purpose::State, false),
            (Purpose::Batch, false),
            (Purpose::Batch, true),
        ];
        kinds.into_iter().filter_map(move |(purpose, is_slow)| {
            let is_of_kind = |want: &&Want| want.purpose == purpose && self.is_confined(want, now) == is_slow;
            self.queue.values().find(is_of_kind).filter(|want| self.fits(want, now)).map(|want| want.member)
        })
    }

    /// Whether a pool waits near enough to the head of the queue to take memory from others.
    pub(in crate::consumer::memory) fn is_near_head(&self, id: u64, now: Instant) -> bool {
        self.want(id).is_some_and(|want| {
            let is_slow = self.is_confined(&want, now);
            let older = self.queue.values().take_while(|other| other.member != id);
            let mut rivals =
                older.filter(|it| it.purpose == want.purpose && self.is_confined(it, now) == is_slow);
            rivals.nth(2).is_none()
        })
    }

    pub(in crate::consumer::memory) fn is_satisfiable(&self, id: u64, now: Instant) -> bool {
        self.want(id).is_some_and(|want| self.fits(&want, now))
    }

    pub(super) fn fits(&self, want: &Want, now: Instant) -> bool {
        if want.bytes > self.limit - self.used() || self.is_hoarding(want.member) {
            return false;
        }
        let ahead = if want.purpose <= Purpose::Batch {
            let Some(ahead) = self.admit_batch(want, now) else { return false };
            ahead
        } else {
            self.ahead_of_decoder(want)
        };
        self.is_within_reserve(want) && !ahead.has_large
            || self.total.working() + ahead.bytes + self.needed_bytes(want) <= self.limit
    }

    /// The bytes that must be free for a request: its own, and those that it has to leave for decompressed records.
    pub(super) fn needed_bytes(&self, want: &Want) -> usize {
        let output_bytes = match want.purpose {
            Purpose::Output => return want.bytes,
            Purpose::State => self.members[&want.member].decoding_bytes.saturating_sub(want.bytes),
            Purpose::Prefetch | Purpose::Batch => 0,
        };
        want.bytes + output_bytes.max(self.margin()).min(self.half_of_rest(want))
    }

    /// Whether a request has to wait until batches are freed, however little memory decompression takes.
    pub(super) fn waits_for_batches(&self, want: &Want, now: Instant) -> bool {
        want.purpose == Purpose::Batch && self.admit_batch(want, now).is_none()
    }

    /// Returns the requests that precede a batch, or `None` if batches may not take that much more of the limit.
    fn admit_batch(&self, want: &Want, now: Instant) -> Option<Ahead> {
        let (member, demand) = (&self.members[&want.member], self.demand(now));
        let ahead = self.ahead_of_batch(want, &demand, now);
        let taken = self.total.prefetched + self.total.held + want.bytes;
        let is_only_batch = self.total.prefetched == member.usage.prefetched && ahead.bytes == 0;
        let headroom =
            if is_only_batch { demand.headroom.min(self.half_of_rest(want)) } else { demand.headroom };
        let is_admitted = if ahead.has_large {
            false
        } else if self.is_within_reserve(want) {
            // The reserves shrink as pools open, so those of the earlier pools add up to more than their part of the limit.
            let may_stay = want.purpose == Purpose::Prefetch && member.pace(now) != Pace::Fast;
            let spare = if may_stay { self.limit / 4 } else { 0 };
            taken + headroom.saturating_sub(self.margin()) + spare <= self.limit
        } else if self.is_confined(want, now) && self.exceeds_slow_part(want, &demand, &ahead) {
            false
        } else {
            // Prefetched batches are not taken back, so they must leave memory for the pools that have yet to ask.
            let spare = match want.purpose {
                Purpose::Prefetch if taken == want.bytes => 0,
                Purpose::Prefetch if member.pace(now) == Pace::Fast => self.margin(),
                Purpose::Prefetch if self.with_own(want) <= self.limit / self.reading.max(1) => {
                    self.limit / 4
                }
                Purpose::Prefetch => self.limit,
                _ => 0,
            };
            taken + ahead.bytes + headroom + spare <= self.limit
        };
        is_admitted.then_some(ahead)
    }

    fn demand(&self, now: Instant) -> Demand {
        let mut demand = Demand { headroom: self.margin(), slow_bytes: 0, fast_readers: 0 };
        for member in self.members.values().filter(|member| member.usage.is_reading) {
            if member.usage.is_compressed || member.decoding_bytes > 0 {
                // One huge record must not keep the batches of all other pools out for as long as its pool has a backlog.
                let bytes =
                    (member.decoding_bytes + 2 * self.margin()).clamp(self.limit / 3, self.limit / 4 * 3);
                demand.headroom = demand.headroom.max(bytes);
            }
            match member.pace(now) {
                Pace::Slow => demand.slow_bytes += member.usage.prefetched + member.usage.held,
                _ => demand.fast_readers += usize::from(now - member.demanded_at < QUIET_AFTER),
            }
        }
        demand
    }

    fn ahead_of_batch(&self, want: &Want, demand: &Demand, now: Instant) -> Ahead {
        let ticket = self.members[&want.member].ticket.filter(|_| want.purpose == Purpose::Batch);
        let mut ahead = Ahead::default();
        for (_, other) in self.queue.range(..ticket.unwrap_or(u64::MAX)) {
            if other.purpose > Purpose::Batch {
                let own = self.members[&other.member].usage.decoding;
                ahead.has_large |= own + self.needed_bytes(other) + self.margin() > demand.headroom;
                continue;
            }
            let is_slow = self.is_confined(other, now);
            if !(is_slow && self.exceeds_slow_part(other, demand, &ahead)) {
                ahead.bytes += other.bytes;
                ahead.has_large |= self.with_own(other) + demand.headroom > self.limit / 4 * 3;
            }
            ahead.slow_bytes += if is_slow { other.bytes } else { 0 };
        }
        ahead
    }

    fn ahead_of_decoder(&self, want: &Want) -> Ahead {
        let ticket = self.members[&want.member].ticket.unwrap_or(u64::MAX);
        let mut ahead = Ahead::default();
        for (position, other) in self.queue.iter().filter(|(_, other)| other.member != want.member) {
            if other.purpose > want.purpose || other.purpose == want.purpose && *position < ticket {
                ahead.bytes += other.bytes;
                ahead.has_large |= self.with_own(other) > self.limit / 3;
            }
        }
        ahead
    }

    /// Whether a request must fit in the part of the limit that slow pools share.
    fn is_confined(&self, want: &Want, now: Instant) -> bool {
        want.purpose <= Purpose::Batch && {
            let member = &self.members[&want.member];
            let is_urgent = |ticket| ticket < FIRST_TICKET || now - member.waiting_since >= MAX_TURN;
            member.pace(now) == Pace::Slow && !member.ticket.is_some_and(is_urgent)
        }
    }

    /// Slow pools leave a quarter of the memory for batches to fast ones, if there are any.
    fn exceeds_slow_part(&self, want: &Want, demand: &Demand, ahead: &Ahead) -> bool {
        let (part, taken) = (self.slow_part(demand), demand.slow_bytes + ahead.slow_bytes);
        demand.fast_readers > 0 && taken + want.bytes.min(part / 2) > part
    }

    /// Whether slow pools have more than their part, which they take while no fast pool is reading.
    pub(super) fn have_slow_pools_excess(&self, now: Instant) -> bool {
        let demand = self.demand(now);
        demand.slow_bytes > self.slow_part(&demand)
    }

    fn slow_part(&self, demand: &Demand) -> usize {
        (self.limit - demand.headroom) / 4 * 3
    }

    fn is_within_reserve(&self, want: &Want) -> bool {
        self.with_own(want) <= self.reserve()
    }

    fn with_own(&self, want: &Want) -> usize {
        self.members[&want.member].usage.working() + want.bytes
    }

    /// The most that a request has to leave free, so that one of nearly the whole limit can be granted.
    fn half_of_rest(&self, want: &Want) -> usize {
        self.limit.saturating_sub(self.with_own(want)) / 2
    }
}
