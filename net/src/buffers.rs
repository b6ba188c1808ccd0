//! Sizes the kernel's socket buffers so that all connections together stay within one memory limit.
//!
//! Kernel autotuning is off. A buffer starts at a minimum and grows when bulk data passes through it, up to an equal share
//! of three quarters of the limit. The rest is for what the minimum buffers hold, and grows to half of the limit with the
//! number of sockets. Sizes are as the kernel counts them, which is twice the value of `SO_RCVBUF` or `SO_SNDBUF`.
//!
//! A full receive buffer cannot give its share back, so producers that wait could leave nothing for the replication that they
//! wait for. While there are preferred sockets, a quarter of the shares' total is therefore reserved for those.
//!
//! The kernel may exceed a send buffer by one segment of up to 64 KiB, so a socket with minimum buffers can hold 96 KiB. When
//! those sockets are overcommitted, the broker measures their queues twice a second and closes stalled connections.

use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use socket2::SockRef;
use tokio::net::TcpStream;

use crate::sockopt;

const KIB: u32 = 1024;
const MIN_BYTES: u32 = 16 * KIB;
/// The size of the kernel buffer for a socket that transfers a few KiB at a time.
const MEDIUM_BYTES: u32 = 256 * KIB;
const MAX_BYTES: u32 = 8 * KIB * KIB;
/// The kernel can queue one segment of this size beyond a buffer's size.
const SEGMENT_BYTES: u32 = 64 * KIB;
/// What a blocked socket holds without a share: two minimum buffers, and a segment beyond its send buffer.
const UNSHARED_BYTES: u32 = 2 * MIN_BYTES + SEGMENT_BYTES;
/// A read or a send of at least this many bytes makes the socket's kernel buffer grow.
pub(crate) const BULK_BYTES: usize = 4096;
/// The memory limit for socket buffers is divided into equal shares. This many shares stay free for buffers that become busy
/// before the buffer sizes are next adjusted.
const SPARE_SHARES: u64 = 4;
/// The number of periodic buffer size adjustments without a large transfer after which a socket buffer may lose its share of
/// the memory limit.
const IDLE_ROUNDS: u8 = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Receive,
    Send,
}

/// A memory limit that the kernel socket buffers of many connections share.
#[derive(Debug)]
pub struct SocketBuffers {
    limit: u64,
    /// The maximum buffer size for each direction.
    max_bytes: [u32; 2],
    usage: Arc<Mutex<Usage>>,
}

/// What the ordinary sockets and the preferred ones hold, indexed by whether they are preferred.
#[derive(Debug, Default)]
struct Usage {
    granted: [u64; 2],
    /// The number of socket buffers whose traffic calls for more than the minimum size.
    busy: [u64; 2],
    sockets: u64,
    preferred_sockets: u64,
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
        let unlock = || sockopt::unlock_buffers(listener);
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

    fn grantable(&self, usage: &Usage) -> u64 {
        self.limit - (usage.sockets * u64::from(UNSHARED_BYTES)).clamp(self.limit / 4, self.limit / 2)
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reserve(&self, usage: &Usage) -> u64 {
        if usage.preferred_sockets > 0 { self.grantable(usage) / 4 } else { 0 }
    }

    /// A preferred socket gets the larger of an equal share among all sockets and an equal share of the reserve.
    fn share(&self, is_preferred: bool) -> u32 {
        let usage = self.usage();
        let ([ordinary, preferred], reserve) = (usage.busy, self.reserve(&usage));
        let equal = self.grantable(&usage) / (ordinary + preferred + SPARE_SHARES);
        let share = if is_preferred {
            equal.max(reserve / (preferred + SPARE_SHARES))
        } else {
            equal.min((self.grantable(&usage) - reserve) / (ordinary + SPARE_SHARES))
        };
        u32::try_from(share).unwrap_or(u32::MAX) / MIN_BYTES * MIN_BYTES
    }

    /// Grants up to `bytes`, but at most half of what is free, so that every connection in a burst gets something.
    fn grant(&self, is_preferred: bool, bytes: u32) -> u32 {
        let mut usage = self.usage();
        let [ordinary, preferred] = usage.granted;
        let held = ordinary + if is_preferred { preferred } else { preferred.max(self.reserve(&usage)) };
        // Ordinary sockets may hold what was granted while there were fewer sockets, which must not cost the reserve.
        let grantable = if is_preferred { self.limit / 4 * 3 } else { self.grantable(&usage) };
        let bytes = u64::from(bytes).min(grantable.saturating_sub(held) / 2);
        usage.granted[usize::from(is_preferred)] += bytes;
        bytes as u32
    }
}

fn max_bytes(option: i32) -> u32 {
    if option > 0 { option as u32 * 2 } else { MAX_BYTES }
}

#[derive(Clone, Copy, Debug, Default)]
struct Buffer {
    /// The size that this socket buffer should have for its current traffic; 0 unless the buffer is busy.
    wanted: u32,
    size: u32,
    /// The bytes that this socket buffer has reserved from the memory limit that all sockets share. After the buffer
    /// shrinks, the reservation still covers the bytes queued in it.
    granted: u32,
    /// The smallest size to which this socket buffer has shrunk, in KiB; 0 if it has never shrunk.
    shrunk_kib: u16,
    idle_rounds: u8,
    /// Whether the buffer may use the reserve. Both buffers of a socket have the same value.
    is_preferred: bool,
}

impl Buffer {
    /// The index of this buffer's kind in [`Usage`].
    fn kind(&self) -> usize {
        usize::from(self.is_preferred)
    }
}

/// The kernel's receive buffer and send buffer of one socket.
#[derive(Debug)]
pub(crate) struct Buffers {
    total: Arc<SocketBuffers>,
    both: Mutex<[Buffer; 2]>,
}

impl Buffers {
    pub(crate) fn new(total: &Arc<SocketBuffers>, socket: &TcpStream) -> Self {
        let buffers = Buffers { total: Arc::clone(total), both: Mutex::default() };
        total.usage().sockets += 1;
        // Start from the receive window that the TCP handshake offered.
        let initial = SockRef::from(socket).recv_buffer_size().map_or(MIN_BYTES, |bytes| bytes as u32);
        for (direction, size) in [(Direction::Receive, initial), (Direction::Send, MIN_BYTES)] {
            set_size(socket, direction, size);
            buffers.lock()[direction as usize].size = size;
        }
        buffers
    }

    /// Lets this socket use the reserve from now on.
    pub(crate) fn prefer(&self) {
        let mut both = self.lock();
        if both[0].is_preferred {
            return;
        }
        let mut usage = self.total.usage();
        usage.preferred_sockets += 1;
        for buffer in both.iter_mut() {
            let (granted, busy) = (u64::from(buffer.granted), u64::from(buffer.wanted > 0));
            usage.granted = [usage.granted[0] - granted, usage.granted[1] + granted];
            usage.busy = [usage.busy[0] - busy, usage.busy[1] + busy];
            buffer.is_preferred = true;
        }
    }

    /// Records a read or a send of at least [`BULK_BYTES`], and grows the socket's kernel buffer for that direction if
    /// needed.
    pub(crate) fn transfer(&self, socket: &TcpStream, direction: Direction, bytes: usize) {
        let wanted = if bytes < SEGMENT_BYTES as usize / 2 { MEDIUM_BYTES } else { u32::MAX };
        let wanted = wanted.min(self.total.max_bytes[direction as usize]);
        let buffer = &mut self.lock()[direction as usize];
        buffer.idle_rounds = 0;
        if wanted > buffer.wanted {
            self.total.usage().busy[buffer.kind()] += u64::from(buffer.wanted == 0);
            buffer.wanted = wanted;
            self.resize(socket, direction, buffer);
        }
    }

    pub(crate) fn rebalance(&self, socket: &TcpStream) {
        for (buffer, direction) in self.lock().iter_mut().zip([Direction::Receive, Direction::Send]) {
            buffer.idle_rounds = buffer.idle_rounds.saturating_add(1);
            if buffer.wanted > 0
                && buffer.idle_rounds > IDLE_ROUNDS
                && self.total.share(buffer.is_preferred) < MEDIUM_BYTES
            {
                self.total.usage().busy[buffer.kind()] -= 1;
                buffer.wanted = 0;
            }
            if buffer.wanted > 0 || buffer.granted > 0 {
                self.resize(socket, direction, buffer);
            }
        }
    }

    /// Whether the kernel may have dropped segments from the peer. It does so when a receive buffer fills that has shrunk below
    /// the window that the peer was offered.
    pub(crate) fn may_have_dropped(&self, socket: &TcpStream) -> bool {
        let shrunk_bytes = u32::from(self.lock()[Direction::Receive as usize].shrunk_kib) * KIB;
        shrunk_bytes > 0 && sockopt::queued_bytes(socket)[Direction::Receive as usize] >= shrunk_bytes / 2
    }

    /// Resizes a socket buffer toward its fair share of the shared limit, as far as that limit allows.
    fn resize(&self, socket: &TcpStream, direction: Direction, buffer: &mut Buffer) {
        let total = &self.total;
        let mut size = buffer.wanted.min(total.share(buffer.is_preferred)).max(MIN_BYTES);
        if size < buffer.size && direction == Direction::Receive {
            // Do not shrink the buffer below two TCP segments if those are large, as on loopback. A sender stalls on a
            // window below its segment size.
            let has_large_segments = SockRef::from(socket).tcp_mss().is_ok_and(|mss| mss > MIN_BYTES / 4);
            size = size.max(if has_large_segments { buffer.size.min(2 * SEGMENT_BYTES) } else { 0 });
        }
        let missing = (size - MIN_BYTES).saturating_sub(buffer.granted);
        if missing > 0 {
            buffer.granted += total.grant(buffer.is_preferred, missing);
            size = size.min((MIN_BYTES + buffer.granted).max(buffer.size));
        }
        if size != buffer.size {
            set_size(socket, direction, size);
            let kib = u16::try_from(size / KIB).unwrap_or(u16::MAX);
            if size < buffer.size && (buffer.shrunk_kib == 0 || kib < buffer.shrunk_kib) {
                buffer.shrunk_kib = kib;
            }
            buffer.size = size;
        }
        if MIN_BYTES + buffer.granted > size {
            let queued = sockopt::queued_bytes(socket)[direction as usize];
            let surplus = (MIN_BYTES + buffer.granted).saturating_sub(size.max(queued));
            buffer.granted -= surplus;
            total.usage().granted[buffer.kind()] -= u64::from(surplus);
        }
    }

    fn lock(&self) -> MutexGuard<'_, [Buffer; 2]> {
        self.both.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Buffers {
    fn drop(&mut self) {
        let (both, mut usage) = (self.lock(), self.total.usage());
        usage.sockets -= 1;
        usage.preferred_sockets -= u64::from(both[0].is_preferred);
        for buffer in both.iter() {
            usage.granted[buffer.kind()] -= u64::from(buffer.granted);
            usage.busy[buffer.kind()] -= u64::from(buffer.wanted > 0);
        }
    }
}

/// Sets a socket buffer's size, which the kernel caps at `net.core.rmem_max` or `wmem_max`. The call fails
/// only for a closed socket.
fn set_size(socket: &TcpStream, direction: Direction, bytes: u32) {
    let (options, bytes) = (SockRef::from(socket), bytes as usize);
    let _ = match direction {
        Direction::Send => options.set_send_buffer_size(bytes / 2),
        Direction::Receive => {
            options.set_recv_buffer_size(bytes / 2).and_then(|()| sockopt::clamp_window(socket, bytes))
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn busy_sockets_converge_on_equal_shares_and_idle_ones_give_theirs_up() {
        let total = SocketBuffers::new(5 << 20, -1, -1);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut all = Vec::new();
        for _ in 0..20 {
            let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let buffers = Buffers::new(&total, &socket);
            buffers.transfer(&socket, Direction::Send, 1 << 20);
            assert!(total.granted() <= total.limit() / 4 * 3);
            all.push((socket, buffers));
        }
        let size = |socket: &TcpStream| SockRef::from(socket).send_buffer_size().unwrap() as u32;
        let rebalance = || all.iter().for_each(|(socket, buffers)| buffers.rebalance(socket));
        rebalance();
        assert!(all.iter().all(|(socket, _)| size(socket) == 128 * KIB));
        for _ in 0..=IDLE_ROUNDS {
            all[0].1.transfer(&all[0].0, Direction::Send, 1 << 20);
            rebalance();
        }
        assert_eq!((size(&all[0].0), size(&all[1].0)), (MEDIUM_BYTES, MIN_BYTES));
        drop(all);
        assert_eq!((total.granted(), total.usage().busy), (0, [0, 0]));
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

    #[tokio::test]
    async fn a_preferred_socket_grows_although_the_others_never_give_their_shares_back() {
        let total = SocketBuffers::new(10 << 20, -1, -1);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut all = Vec::new();
        for _ in 0..40 {
            let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            all.push((Buffers::new(&total, &socket), socket));
        }
        all[0].0.prefer();
        for (buffers, socket) in all.iter().rev() {
            buffers.transfer(socket, Direction::Send, 1 << 20);
        }
        let size = |index: usize| all[index].0.lock()[Direction::Send as usize].size;
        assert!(size(0) >= MEDIUM_BYTES && size(1) < 2 * MIN_BYTES, "{} and {}", size(0), size(1));
        all[39].0.prefer();
        assert!(total.granted() <= total.limit() - 40 * u64::from(UNSHARED_BYTES));
        drop(all);
        let usage = total.usage();
        assert_eq!(
            (usage.granted, usage.busy, usage.preferred_sockets, usage.sockets),
            ([0, 0], [0, 0], 0, 0)
        );
    }
}
