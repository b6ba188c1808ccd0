//! Decides from measurements how much a socket's queue may hold, and whether its connection is closed: see [`decide`].
//!
//! A shortage begins when the queues hold half of the limit, and ends when they have held less than a quarter of it for five
//! seconds. It spares the receive queues, or the send queues, while they hold less than a quarter of the unused bytes. Paused
//! consumers therefore slow producers only if the limit is nearly used: if they hold 80 % of it, producers may queue 4 %.
//!
//! A receive queue that has dropped segments gets space for them while a quarter of the limit is free.

use std::time::Duration;

/// A queue that has recently moved this many bytes is busy.
pub(super) const BUSY_BYTES: u32 = 4096;
/// A busy queue may hold this multiple of what it has recently moved, so that its rate can rise.
const GROWTH_FACTOR: u64 = 4;
/// A shortage lasts while this multiple of the queued bytes would begin one, because the ceilings keep the queues low.
const LASTING_FACTOR: u64 = 2;
/// A shortage can begin at this part of the limit. The rest is the margin for what is already on its way.
const THRESHOLD_DIVISOR: u64 = 2;
/// A direction whose queues hold less than this part of the unused bytes has no shortage.
const HARMLESS_DIVISOR: u64 = 4;
/// This part of the limit is reserved for replication. Producers that wait for it could otherwise leave it nothing.
const RESERVE_DIVISOR: u64 = 8;
/// Busy queues need this part of the limit to share.
const LEAST_FREE_DIVISOR: u64 = 16;
/// Room for dropped segments must leave this part of the limit free.
const SPARE_DIVISOR: u64 = 4;
/// All queues share this part of the free bytes equally. The busy ones share the rest.
const EQUAL_SHARE_DIVISOR: u64 = 4;
/// A peer that has made progress within this time is not stalled.
const SHORTEST_STALL: Duration = Duration::from_secs(1);

/// The number of queues that share some memory. Each socket has two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) queues: u64,
    pub(super) busy: u64,
}

/// The state of all queues at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) limit_bytes: u64,
    pub(super) queued_bytes: u64,
    /// The part of `queued_bytes` that waits for this process to read it.
    pub(super) unread_bytes: u64,
    pub(super) all: Counts,
    pub(super) replication: Counts,
}

/// The state of one queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measurement {
    pub(super) moved_bytes: u32,
    pub(super) is_replication: bool,
    /// The smallest and the largest size with which the buffer works. The largest takes precedence.
    pub(super) bounds_bytes: (u32, u32),
    pub(super) stall: Option<Stall>,
}

/// How long a peer has kept bytes in its socket's queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stall {
    Brief,
    TimedOut,
}

impl Stall {
    /// A socket with bytes in its receive queue is stalled only if it `waits_for_peer`. Otherwise the delay is ours, and a
    /// reset would discard requests that the peer has sent.
    pub(crate) fn of(
        [received_bytes, sent_bytes]: [u32; 2],
        (silence, timeout): (Duration, Duration),
        waits_for_peer: impl FnOnce() -> bool,
    ) -> Option<Self> {
        let is_stalled =
            silence >= SHORTEST_STALL && if received_bytes > 0 { waits_for_peer() } else { sent_bytes > 0 };
        is_stalled.then_some(if silence >= timeout { Stall::TimedOut } else { Stall::Brief })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The most bytes that the queue may hold.
    Ceiling(u32),
    Close,
}

/// What happens to a queue during a shortage. Unread requests lower every ceiling, but they never get a connection closed.
pub(super) fn decide(usage: &Usage, queue: &Measurement) -> Verdict {
    let of_peers = Usage { queued_bytes: usage.queued_bytes.saturating_sub(usage.unread_bytes), ..*usage };
    match queue.stall {
        Some(Stall::Brief) if of_peers.queued_bytes > usage.limit_bytes => Verdict::Close,
        Some(Stall::TimedOut) if of_peers.is_full() => Verdict::Close,
        _ => {
            let (least_bytes, most_bytes) = queue.bounds_bytes;
            let share_bytes = usage.share_bytes(queue.moved_bytes, queue.is_replication);
            Verdict::Ceiling(share_bytes.max(least_bytes.into()).min(most_bytes.into()) as u32)
        }
    }
}

/// The queued bytes at which a shortage can begin.
pub(super) fn threshold_bytes(limit_bytes: u64) -> u64 {
    limit_bytes / THRESHOLD_DIVISOR
}

/// For the receive queues and for the send queues, whether they have a shortage.
pub(super) fn is_short(limit_bytes: u64, queued_bytes: [u64; 2], was_short: [bool; 2]) -> [bool; 2] {
    let all_bytes = queued_bytes[0] + queued_bytes[1];
    let harmless_bytes = limit_bytes.saturating_sub(all_bytes) / HARMLESS_DIVISOR;
    [0, 1].map(|at| {
        let factor = if was_short[at] { LASTING_FACTOR } else { 1 };
        factor * all_bytes >= threshold_bytes(limit_bytes) && factor * queued_bytes[at] >= harmless_bytes
    })
}

impl Usage {
    fn reserve_bytes(&self) -> u64 {
        if self.replication.queues > 0 { self.limit_bytes / RESERVE_DIVISOR } else { 0 }
    }

    fn free_bytes(&self) -> u64 {
        self.limit_bytes.saturating_sub(self.queued_bytes + self.reserve_bytes())
    }

    /// The bytes that must be freed, so that busy queues have something to share.
    pub(super) fn missing_bytes(&self) -> u64 {
        let least_free_bytes = if self.all.busy > 0 { self.limit_bytes / LEAST_FREE_DIVISOR } else { 0 };
        least_free_bytes.saturating_sub(self.free_bytes())
    }

    pub(super) fn is_full(&self) -> bool {
        self.queued_bytes > self.limit_bytes || self.missing_bytes() > 0
    }

    /// Whether a queue may have `bytes` beyond its share.
    pub(super) fn can_spare(&self, bytes: u32) -> bool {
        self.free_bytes() >= self.limit_bytes / SPARE_DIVISOR + u64::from(bytes)
    }

    fn share_bytes(&self, moved_bytes: u32, is_replication: bool) -> u64 {
        let reserve_bytes = if is_replication { self.reserve_bytes() } else { 0 };
        self.all.share(self.free_bytes(), moved_bytes) + self.replication.share(reserve_bytes, moved_bytes)
    }
}

impl Counts {
    fn share(self, bytes: u64, moved_bytes: u32) -> u64 {
        let for_all = bytes / EQUAL_SHARE_DIVISOR;
        let for_busy = bytes - for_all;
        let earned = if moved_bytes >= BUSY_BYTES { GROWTH_FACTOR * u64::from(moved_bytes) } else { 0 };
        for_all / self.queues.max(1) + earned.min(for_busy / self.busy.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts<'a>(queues: impl Iterator<Item = &'a (u32, bool)> + Clone) -> Counts {
        let busy = queues.clone().filter(|(moved_bytes, _)| *moved_bytes >= BUSY_BYTES);
        Counts { queues: queues.count() as u64, busy: busy.count() as u64 }
    }

    #[test]
    fn a_shortage_needs_half_of_the_limit_and_spares_nearly_empty_queues() {
        let cases = [
            ([249, 250], false, [false, false]),
            ([250, 250], false, [true, true]),
            ([10, 800], false, [false, true]),
            ([40, 800], false, [true, true]),
            ([10, 240], true, [false, true]),
            ([10, 239], true, [false, false]),
        ];
        for (queued_bytes, was_short, expected) in cases {
            assert_eq!(is_short(1000, queued_bytes, [was_short; 2]), expected, "{queued_bytes:?}");
        }
    }

    #[test]
    fn only_a_silent_peer_that_holds_up_its_queues_is_stalled() {
        let cases = [
            ([500, 0], 60, false, None),
            ([500, 500], 60, false, None),
            ([0, 0], 60, true, None),
            ([500, 500], 0, true, None),
            ([500, 500], 1, true, Some(Stall::Brief)),
            ([0, 500], 9, false, Some(Stall::Brief)),
            ([500, 0], 10, true, Some(Stall::TimedOut)),
        ];
        for (queued_bytes, seconds, waits_for_peer, expected) in cases {
            let times = (Duration::from_secs(seconds), Duration::from_secs(10));
            assert_eq!(Stall::of(queued_bytes, times, || waits_for_peer), expected, "{queued_bytes:?}");
        }
    }

    #[test]
    fn stalled_peers_are_closed_for_their_own_bytes_and_never_for_unread_requests() {
        // The results are for no stall, a brief one, and one that has timed out.
        let cases = [
            (1500, 0, [false, false, false]),
            (1501, 0, [false, false, true]),
            (1601, 0, [false, true, true]),
            (9000, 7500, [false, false, false]),
            (9000, 7000, [false, true, true]),
        ];
        for (queued_bytes, unread_bytes, expected) in cases {
            let all = Counts { queues: 2, busy: 1 };
            let usage = Usage { limit_bytes: 1600, queued_bytes, unread_bytes, all, ..Usage::default() };
            let closes = [None, Some(Stall::Brief), Some(Stall::TimedOut)].map(|stall| {
                let queue =
                    Measurement { moved_bytes: 0, is_replication: false, bounds_bytes: (1, 9), stall };
                decide(&usage, &queue) == Verdict::Close
            });
            assert_eq!(closes, expected, "{usage:?}");
        }
    }

    #[test]
    fn all_ceilings_fit_in_what_is_free_and_quiet_queues_do_not_starve_busy_ones() {
        for seed in 0..500 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (limit_bytes, most_moved_log2) = (1 << random.u32(20..36), random.u32(1..32));
            let queues: Vec<_> = (0..1 << random.u32(0..12))
                .map(|_| (1 << random.u32(..most_moved_log2), random.u8(..20) == 0))
                .collect();
            let usage = Usage {
                limit_bytes,
                queued_bytes: random.u64(..limit_bytes / 4 * 5),
                unread_bytes: 0,
                all: counts(queues.iter()),
                replication: counts(queues.iter().filter(|(_, is_replication)| *is_replication)),
            };
            let growth_bytes: u64 = queues.iter().map(|it| usage.share_bytes(it.0, it.1)).sum();
            let unused_bytes = limit_bytes.saturating_sub(usage.queued_bytes);
            assert!(growth_bytes <= unused_bytes.max(usage.reserve_bytes()), "seed {seed}: {usage:?}");
            for &(moved_bytes, is_replication) in queues.iter().filter(|it| it.0 >= BUSY_BYTES) {
                let equal_bytes = match is_replication {
                    true => limit_bytes / 8 / usage.replication.busy,
                    false => usage.free_bytes() / usage.all.busy,
                };
                let least_bytes = (equal_bytes / 2).min(moved_bytes.into());
                assert!(usage.share_bytes(moved_bytes, is_replication) >= least_bytes, "seed {seed}");
            }
        }
    }
}
