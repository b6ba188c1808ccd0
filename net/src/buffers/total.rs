//! Divides the limit on all socket buffers by demand.
//!
//! A buffer that wants less than the fair share gets what it wants, and the others share the rest equally. Shares take three
//! quarters of the limit. The rest is for what sockets hold without one, and grows to half with the number of sockets.
//!
//! A full receive buffer cannot give its share back, so producers that wait could leave nothing for the replication that they
//! wait for. While there are preferred sockets, a quarter of the shares' total is therefore reserved for those.

use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use socket2::SockRef;

use super::{Direction, KIB, METERED_MIN_BYTES, MIN_BYTES, SEGMENT_BYTES, kernel};
use crate::sockopt;

const MAX_BYTES: u32 = 8 * KIB * KIB;
/// What a blocked socket can hold without a share: two minimum buffers, and a segment beyond its send buffer.
const UNSHARED_BYTES: u32 = 2 * MIN_BYTES + SEGMENT_BYTES;
/// What an unmetered send queue can hold without a share.
const UNMETERED_BYTES: u64 = (MIN_BYTES + SEGMENT_BYTES) as u64;
/// This many shares stay free for buffers that become busy before the sizes are next adjusted.
const SPARE_SHARES: u64 = 4;

/// The number of buffers that want each size, indexed by its binary logarithm.
type Demands = [u64; 32];

/// A memory limit that the kernel socket buffers of many connections share.
#[derive(Debug)]
pub struct SocketBuffers {
    limit: u64,
    /// The maximum buffer size for each direction.
    pub(super) max_bytes: [u32; 2],
    usage: Arc<Mutex<Usage>>,
}

/// What the sockets hold. The pairs are indexed by whether the sockets are preferred.
#[derive(Debug, Default)]
pub(super) struct Usage {
    pub(super) granted: [u64; 2],
    pub(super) demands: [Demands; 2],
    pub(super) sockets: u64,
    pub(super) preferred_sockets: u64,
    /// The sockets whose send queue may exceed their share by a minimum buffer and a segment.
    pub(super) unmetered: u64,
    pub(super) metered: u64,
    /// Whether a socket whose peer reads has lacked a useful send buffer.
    pub(super) is_starved: bool,
}

impl SocketBuffers {
    /// Creates a limit of `limit` bytes for all socket buffers together. `receive` and `send` are the largest `SO_RCVBUF`
    /// and `SO_SNDBUF` of one socket, if positive.
    pub fn new(limit: u64, receive: i32, send: i32) -> Arc<Self> {
        let max_bytes = [receive, send].map(max_bytes);
        Arc::new(SocketBuffers { limit, max_bytes, usage: Arc::default() })
    }

    /// Returns a handle that shares this limit on socket buffer memory, for sockets with another maximum `SO_RCVBUF`.
    pub fn with_receive_limit(&self, receive: i32) -> Arc<Self> {
        let max_bytes = [max_bytes(receive), self.max_bytes[Direction::Send as usize]];
        Arc::new(SocketBuffers { limit: self.limit, max_bytes, usage: Arc::clone(&self.usage) })
    }

    /// Makes a listener's connections start with a small receive window. Call it before `listen`.
    pub fn prepare_listener(listener: &impl AsFd) {
        // Setting the receive buffer's size locks it, which fixes the TCP window scale so that the window can never grow. So
        // the size is set only if the kernel can unlock it again; other kernels keep their default initial window.
        let unlock = || sockopt::lock_buffers(listener, 0);
        let shrink = |()| SockRef::from(listener).set_recv_buffer_size(MIN_BYTES as usize / 2);
        let _ = unlock().and_then(shrink).and_then(|()| unlock());
    }

    /// The limit on all socket buffers together, in bytes.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// The bytes by which all socket buffers together exceed their minimum sizes.
    pub fn granted(&self) -> u64 {
        self.usage().granted.iter().sum()
    }

    /// Whether `connections` connections would exceed the limit on socket buffer memory if all of them filled their buffers.
    pub fn is_overcommitted(&self, connections: usize) -> bool {
        self.granted() + connections as u64 * u64::from(2 * (MIN_BYTES + SEGMENT_BYTES)) > self.limit
    }

    /// The kernel settings to raise, if they keep a single busy connection from getting its buffers or, with `for_many`, each
    /// of many from getting its share.
    pub fn missing_sysctls(&self, for_many: bool) -> Option<String> {
        // As in Kafka, the kernel's limits apply to a size that the operator has chosen.
        (self.max_bytes == [MAX_BYTES; 2]).then(|| kernel::missing_sysctls(MAX_BYTES, for_many))?
    }

    /// The bytes that stalled connections should free, because a busy one has lacked a send buffer since the last call.
    pub fn take_shortage(&self) -> u64 {
        let mut usage = self.usage();
        if std::mem::take(&mut usage.is_starved) {
            (self.limit / 8).saturating_sub(self.headroom(&usage))
        } else {
            0
        }
    }

    /// Whether buffers may grow before their traffic has shown the need.
    pub(super) fn is_mostly_free(&self) -> bool {
        self.granted() <= self.limit / 8
    }

    /// Whether one more socket may send unmetered. Such sockets hold at most a quarter of the limit beyond their shares.
    pub(super) fn admits_unmetered(&self, usage: &Usage) -> bool {
        (usage.unmetered + 1) * UNMETERED_BYTES <= self.limit / 4
            && self.ordinary_headroom(usage) >= UNMETERED_BYTES
    }

    /// What no socket can hold now, apart from an eighth of the limit for the minimum receive buffers.
    fn headroom(&self, usage: &Usage) -> u64 {
        let sends = usage.unmetered * UNMETERED_BYTES + usage.metered * u64::from(METERED_MIN_BYTES);
        (self.limit / 8 * 7).saturating_sub(usage.granted.iter().sum::<u64>() + sends)
    }

    /// What preferred sockets can still get although the others have used up the headroom.
    fn guaranteed(&self, usage: &Usage) -> u64 {
        if usage.preferred_sockets > 0 { (self.limit / 16).saturating_sub(usage.granted[1]) } else { 0 }
    }

    fn ordinary_headroom(&self, usage: &Usage) -> u64 {
        self.headroom(usage).saturating_sub(self.guaranteed(usage))
    }

    /// Grants up to `bytes` beyond the shares' total, which stalled peers can hold for long.
    pub(super) fn grant_from_headroom(&self, is_preferred: bool, bytes: u32) -> u32 {
        let mut usage = self.usage();
        let most = if is_preferred { self.headroom(&usage) / 2 } else { self.ordinary_headroom(&usage) / 32 };
        let bytes = u64::from(bytes).min(most);
        usage.granted[usize::from(is_preferred)] += bytes;
        bytes as u32
    }

    fn grantable(&self, usage: &Usage) -> u64 {
        self.limit - (usage.sockets * u64::from(UNSHARED_BYTES)).clamp(self.limit / 4, self.limit / 2)
    }

    pub(super) fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reserve(&self, usage: &Usage) -> u64 {
        if usage.preferred_sockets > 0 { self.grantable(usage) / 4 } else { 0 }
    }

    /// The largest size of a buffer. A preferred socket gets the larger of its share among all sockets and its share of the
    /// reserve.
    pub(super) fn share(&self, is_preferred: bool) -> u32 {
        let usage = self.usage();
        let ([ordinary, preferred], reserve) = (&usage.demands, self.reserve(&usage));
        let among_all =
            fair_share(self.grantable(&usage), &std::array::from_fn(|at| ordinary[at] + preferred[at]));
        let share = if is_preferred {
            among_all.max(fair_share(reserve, preferred))
        } else {
            among_all.min(fair_share(self.grantable(&usage) - reserve, ordinary))
        };
        // Rounding keeps small changes of demand from resizing every buffer.
        let step = (share / 16).next_power_of_two();
        u32::try_from(share / step * step).unwrap_or(u32::MAX).saturating_add(MIN_BYTES)
    }

    /// Grants up to `bytes`, but at most half of what is free, so that every connection in a burst gets something.
    pub(super) fn grant(&self, is_preferred: bool, bytes: u32) -> u32 {
        let mut usage = self.usage();
        let [ordinary, preferred] = usage.granted;
        let held = ordinary + if is_preferred { preferred } else { preferred.max(self.reserve(&usage)) };
        // Ordinary sockets may hold what was granted while there were fewer sockets, which must not cost the reserve.
        let grantable = if is_preferred { self.limit / 4 * 3 } else { self.grantable(&usage) };
        let mut bytes = u64::from(bytes).min(grantable.saturating_sub(held) / 2);
        if is_preferred {
            // Ordinary sockets may hold a part of the reserve as grants from the headroom.
            bytes = bytes.min(self.headroom(&usage).max(self.guaranteed(&usage)) / 2);
        }
        usage.granted[usize::from(is_preferred)] += bytes;
        bytes as u32
    }
}

fn max_bytes(option: i32) -> u32 {
    if option > 0 { option as u32 * 2 } else { MAX_BYTES }
}

/// The most of `bytes` that one buffer gets above its minimum size, if none gets more than it wants.
fn fair_share(mut bytes: u64, demands: &Demands) -> u64 {
    let mut buffers = SPARE_SHARES + demands.iter().sum::<u64>();
    for (log2, count) in demands.iter().enumerate() {
        let wanted = (1_u64 << log2).saturating_sub(MIN_BYTES.into());
        if wanted * buffers > bytes {
            break;
        }
        (bytes, buffers) = (bytes - wanted * count, buffers - count);
    }
    bytes / buffers
}

#[cfg(test)]
mod tests {
    use super::super::MEDIUM_BYTES;
    use super::*;

    #[test]
    fn what_quiet_sockets_do_not_want_goes_to_the_busy_ones() {
        let total = SocketBuffers::new(256 << 20, -1, -1);
        let share_kib = [(3000, 1), (0, 3000), (3000, 3000)].map(|(quiet, busy)| {
            let mut usage = total.usage();
            (usage.sockets, usage.demands[0][15], usage.demands[0][23]) = (quiet + busy, quiet, busy);
            drop(usage);
            total.share(false).min(MAX_BYTES) / KIB
        });
        assert_eq!(share_kib, [8192, 56, 42]);
    }

    #[test]
    fn more_sockets_lower_the_grants_down_to_half_of_the_limit_but_leave_the_reserve() {
        let total = SocketBuffers::new(64 << 20, -1, -1);
        let grantable_mib = [0, 256, 100_000, 1].map(|sockets| {
            total.usage().sockets = sockets;
            total.grantable(&total.usage()) >> 20
        });
        assert_eq!(grantable_mib, [48, 40, 32, 48]);
        total.usage().preferred_sockets = 1;
        while total.grant(false, MAX_BYTES) > 0 {}
        total.usage().sockets = 100_000;
        assert_eq!(
            [false, true].map(|is_preferred| total.grant(is_preferred, MEDIUM_BYTES)),
            [0, MEDIUM_BYTES]
        );
    }
}
