//! Decides how much a socket's queue may hold, from the measured bytes of all queues.

/// A queue that has recently moved this many bytes is busy.
pub(super) const BUSY_BYTES: u32 = 4096;
/// A busy queue may hold this multiple of what it has recently moved, so that its rate can rise.
const GROWTH_FACTOR: u64 = 4;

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
    pub(super) all: Counts,
    pub(super) replication: Counts,
}

/// A shortage lasts while this multiple of the queued bytes would begin one, because the ceilings keep the queues low.
const LASTING_FACTOR: u64 = 2;

/// The queued bytes at which a shortage can begin. The other half of the limit is the margin for what is already on its way.
pub(super) fn threshold_bytes(limit_bytes: u64) -> u64 {
    limit_bytes / 2
}

/// For the receive queues and for the send queues, whether they need ceilings. Queues that hold less than a quarter of the
/// unused bytes need none, so that paused consumers do not cost producers their windows.
pub(super) fn is_short(limit_bytes: u64, queued_bytes: [u64; 2], was_short: [bool; 2]) -> [bool; 2] {
    let all_bytes = queued_bytes[0] + queued_bytes[1];
    let harmless_bytes = limit_bytes.saturating_sub(all_bytes) / 4;
    [0, 1].map(|at| {
        let factor = if was_short[at] { LASTING_FACTOR } else { 1 };
        factor * all_bytes >= threshold_bytes(limit_bytes) && factor * queued_bytes[at] >= harmless_bytes
    })
}

impl Usage {
    /// Without a reserve, producers that wait could leave nothing for the replication that they wait for.
    fn reserve_bytes(&self) -> u64 {
        if self.replication.queues > 0 { self.limit_bytes / 8 } else { 0 }
    }

    fn free_bytes(&self) -> u64 {
        self.limit_bytes.saturating_sub(self.queued_bytes + self.reserve_bytes())
    }

    /// The bytes that stalled connections must give up, so that busy ones have something to share.
    pub(super) fn missing_bytes(&self) -> u64 {
        let least_free_bytes = if self.all.busy > 0 { self.limit_bytes / 16 } else { 0 };
        least_free_bytes.saturating_sub(self.free_bytes())
    }

    /// Whether a queue may have `bytes` beyond its share. A quarter of the limit stays free for the shares of all queues.
    pub(super) fn can_spare(&self, bytes: u32) -> bool {
        self.free_bytes() >= self.limit_bytes / 4 + u64::from(bytes)
    }

    /// The most that a queue may hold during a shortage, if it has recently moved `moved_bytes`.
    pub(super) fn ceiling_bytes(&self, moved_bytes: u32, is_replication: bool) -> u64 {
        let reserve_bytes = if is_replication { self.reserve_bytes() } else { 0 };
        self.all.share(self.free_bytes(), moved_bytes) + self.replication.share(reserve_bytes, moved_bytes)
    }
}

impl Counts {
    fn share(self, bytes: u64, moved_bytes: u32) -> u64 {
        let for_all = bytes / 4;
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
                all: counts(queues.iter()),
                replication: counts(queues.iter().filter(|(_, is_replication)| *is_replication)),
            };
            let growth_bytes: u64 = queues.iter().map(|it| usage.ceiling_bytes(it.0, it.1)).sum();
            let unused_bytes = limit_bytes.saturating_sub(usage.queued_bytes);
            assert!(growth_bytes <= unused_bytes.max(usage.reserve_bytes()), "seed {seed}: {usage:?}");
            for &(moved_bytes, is_replication) in queues.iter().filter(|it| it.0 >= BUSY_BYTES) {
                let equal_bytes = match is_replication {
                    true => limit_bytes / 8 / usage.replication.busy,
                    false => usage.free_bytes() / usage.all.busy,
                };
                let least_bytes = (equal_bytes / 2).min(moved_bytes.into());
                assert!(usage.ceiling_bytes(moved_bytes, is_replication) >= least_bytes, "seed {seed}");
            }
        }
    }
}
