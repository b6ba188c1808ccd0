//! Sizes one socket's kernel buffers and admits its sends, so that all connections stay within one memory limit.
//!
//! A buffer starts at a minimum and grows with the bytes that pass through it, up to its share of the limit. Sizes are as the
//! kernel counts them, which is twice the value of `SO_RCVBUF` or `SO_SNDBUF`.
//!
//! The kernel may exceed a send buffer by one segment of up to 64 KiB. Only a limited number of sockets may do so. The sends of
//! the others are *metered*: each is shortened to the free space of the buffer, which costs a system call.

mod kernel;
mod total;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use socket2::SockRef;
use tokio::net::TcpStream;

pub use self::total::SocketBuffers;
use crate::sockopt;

const KIB: u32 = 1024;
const MIN_BYTES: u32 = 16 * KIB;
/// The minimum size of a metered send buffer, which is the smallest that the kernel allows.
const METERED_MIN_BYTES: u32 = 4608;
/// The largest buffer of a socket that transfers a few KiB at a time.
const MEDIUM_BYTES: u32 = 256 * KIB;
/// While shares are at least this large, an idle buffer keeps its size for the next burst.
const AMPLE_BYTES: u32 = 4 * KIB * KIB;
/// The kernel can queue one segment of this size beyond a buffer's size.
const SEGMENT_BYTES: u32 = 64 * KIB;
/// A read or a send of at least this many bytes makes the socket's kernel buffer grow.
pub(crate) const BULK_BYTES: usize = 4096;
/// A buffer wants this multiple of what it moves in a round, the time between two adjustments of the sizes.
const DEMAND_FACTOR: u32 = 4;
/// For each direction, the rounds with little traffic after which a buffer may shrink. A receive buffer waits longer, because
/// the kernel drops what a peer sends into a window that has shrunk.
const IDLE_ROUNDS: [u8; 2] = [10, 1];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Receive,
    Send,
}

/// How a socket's sends are admitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Sends {
    /// No send has had [`BULK_BYTES`] yet.
    #[default]
    Small,
    /// The peer has taken all larger sends, and none was recent.
    Drained,
    Unmetered,
    Metered,
}

#[derive(Clone, Copy, Debug, Default)]
struct Buffer {
    size: u32,
    /// The bytes that this socket buffer has reserved from the memory limit that all sockets share. After the buffer
    /// shrinks, the reservation still covers the bytes queued in it.
    granted: u32,
    /// What has passed in this round.
    moved_kib: u16,
    /// The binary logarithm of the smallest size to which this buffer has shrunk; 0 if it has never shrunk.
    shrunk_log2: u8,
    /// The binary logarithm of the size that the buffer's traffic calls for.
    wanted_log2: u8,
    idle_rounds: u8,
    /// Whether the buffer may use the reserve. Both buffers of a socket have the same value.
    is_preferred: bool,
    /// Only for the send buffer.
    sends: Sends,
    /// Whether a send was admitted and has not returned yet.
    is_sending: bool,
}

impl Buffer {
    /// The index of this buffer's kind in the total's counters.
    fn kind(&self) -> usize {
        usize::from(self.is_preferred)
    }

    fn wanted(&self) -> u32 {
        1 << self.wanted_log2
    }

    fn moved(&self) -> u32 {
        u32::from(self.moved_kib) * KIB
    }

    fn count(&mut self, bytes: usize) {
        self.moved_kib =
            self.moved_kib.saturating_add(u16::try_from(bytes.div_ceil(1024)).unwrap_or(u16::MAX));
    }

    fn apply_size(&self, socket: &TcpStream, direction: Direction) {
        let withheld = if self.sends == Sends::Metered { MIN_BYTES - METERED_MIN_BYTES } else { 0 };
        kernel::set_size(socket, direction, self.size - withheld);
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
        let mut usage = total.usage();
        usage.sockets += 1;
        usage.demands[0][0] += 2;
        drop(usage);
        // Start from the receive window that the TCP handshake offered.
        let initial = SockRef::from(socket).recv_buffer_size().map_or(MIN_BYTES, |bytes| bytes as u32);
        for (direction, size) in [(Direction::Receive, initial), (Direction::Send, MIN_BYTES)] {
            kernel::set_size(socket, direction, size);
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
            let (granted, wanted) = (u64::from(buffer.granted), usize::from(buffer.wanted_log2));
            usage.granted = [usage.granted[0] - granted, usage.granted[1] + granted];
            usage.demands[0][wanted] -= 1;
            usage.demands[1][wanted] += 1;
            buffer.is_preferred = true;
        }
    }

    /// Records a read of `bytes`, which are part of a transfer of `whole_bytes`, and grows the buffer if needed.
    pub(crate) fn received(&self, socket: &TcpStream, bytes: usize, whole_bytes: usize) {
        let buffer = &mut self.lock()[Direction::Receive as usize];
        buffer.count(bytes);
        // While memory is plentiful, the first step is to about Kafka's default size, which holds a client's pipelined requests.
        let is_first_step = buffer.wanted() <= MIN_BYTES && self.total.is_mostly_free();
        let least = if is_first_step { MEDIUM_BYTES / DEMAND_FACTOR } else { 0 };
        self.grow(socket, Direction::Receive, buffer, buffer.moved().max(least), whole_bytes);
    }

    /// Prepares for a send of `bytes`, and returns whether that must be shortened to the buffer's free space. Call
    /// [`Buffers::sent`] afterwards.
    pub(crate) fn admit(&self, socket: &TcpStream, bytes: usize) -> bool {
        let buffer = &mut self.lock()[Direction::Send as usize];
        buffer.is_sending = true;
        if bytes < BULK_BYTES {
            return buffer.sends == Sends::Metered;
        }
        let was_drained = buffer.sends == Sends::Drained;
        if was_drained || buffer.sends == Sends::Small {
            self.set_sends(socket, buffer, Sends::Unmetered);
        }
        let mut moved = buffer.moved()
            + bytes.min(if was_drained { MEDIUM_BYTES } else { SEGMENT_BYTES } as usize) as u32;
        // Unless most of the memory is free, only what the peer has acknowledged counts, so that dead peers get no shares.
        if !was_drained
            && self.demand(Direction::Send, moved, bytes) > buffer.wanted()
            && !self.total.is_mostly_free()
        {
            moved = buffer.moved().saturating_sub(sockopt::queued_bytes(socket)[Direction::Send as usize]);
        }
        self.grow(socket, Direction::Send, buffer, moved, bytes);
        buffer.sends == Sends::Metered
    }

    /// Records that the socket has taken `bytes` of an admitted send.
    pub(crate) fn sent(&self, bytes: usize) {
        let buffer = &mut self.lock()[Direction::Send as usize];
        buffer.count(bytes);
        buffer.is_sending = false;
    }

    /// The size for a buffer that moves `moved` bytes in a round, in transfers of `whole_bytes`.
    fn demand(&self, direction: Direction, moved: u32, whole_bytes: usize) -> u32 {
        let most = if whole_bytes < SEGMENT_BYTES as usize / 2 { MEDIUM_BYTES } else { 1 << 31 };
        // A buffer at its minimum moves too little to show its demand, so any traffic earns the next size.
        let least = if moved > 0 { 2 * MIN_BYTES } else { 0 };
        moved.saturating_mul(DEMAND_FACTOR).clamp(least, most).min(self.total.max_bytes[direction as usize])
    }

    fn grow(
        &self,
        socket: &TcpStream,
        direction: Direction,
        buffer: &mut Buffer,
        moved: u32,
        whole_bytes: usize,
    ) {
        let wanted = self.demand(direction, moved, whole_bytes);
        if wanted > buffer.wanted() {
            buffer.idle_rounds = 0;
            self.want(buffer, wanted);
            self.resize(socket, direction, buffer);
        }
    }

    fn want(&self, buffer: &mut Buffer, bytes: u32) {
        let demands = &mut self.total.usage().demands[buffer.kind()];
        demands[usize::from(buffer.wanted_log2)] -= 1;
        buffer.wanted_log2 = bytes.next_power_of_two().ilog2() as u8;
        demands[usize::from(buffer.wanted_log2)] += 1;
    }

    /// Ends a round: follows the changes of the share, and returns what this socket does not use and others need.
    pub(crate) fn rebalance(&self, socket: &TcpStream) {
        for (buffer, direction) in self.lock().iter_mut().zip([Direction::Receive, Direction::Send]) {
            let moved = u32::from(std::mem::take(&mut buffer.moved_kib)) * KIB;
            let half = buffer
                .wanted()
                .min(buffer.size.saturating_add(1).checked_next_power_of_two().unwrap_or(u32::MAX))
                / 2;
            let is_used = self.demand(direction, moved, usize::MAX) > half;
            buffer.idle_rounds = if is_used { 0 } else { buffer.idle_rounds.saturating_add(1) };
            if buffer.wanted() > MIN_BYTES
                && buffer.idle_rounds > IDLE_ROUNDS[direction as usize]
                && self.total.share(buffer.is_preferred) < AMPLE_BYTES
            {
                self.want(buffer, half);
            }
            if buffer.wanted() > MIN_BYTES || buffer.granted > 0 {
                self.resize(socket, direction, buffer);
            }
            if !buffer.is_sending {
                self.review_sends(socket, buffer, moved > 0);
            }
        }
    }

    /// Moves the right to send unmetered from idle and stalled sockets to busy ones.
    fn review_sends(&self, socket: &TcpStream, buffer: &mut Buffer, has_moved: bool) {
        match (buffer.sends, has_moved) {
            (Sends::Small | Sends::Drained, _) | (Sends::Unmetered, true) => {}
            (Sends::Metered, true) => {
                self.set_sends(socket, buffer, Sends::Unmetered);
                self.total.usage().is_starved |=
                    buffer.sends == Sends::Metered && buffer.size < SEGMENT_BYTES;
            }
            (_, false) => {
                let queued = sockopt::queued_bytes(socket)[Direction::Send as usize];
                let uncharged = queued.saturating_sub(METERED_MIN_BYTES + buffer.granted);
                buffer.granted += uncharged;
                self.total.usage().granted[buffer.kind()] += u64::from(uncharged);
                self.set_sends(socket, buffer, if queued == 0 { Sends::Drained } else { Sends::Metered });
            }
        }
    }

    /// A socket that cannot be unmetered now is metered.
    fn set_sends(&self, socket: &TcpStream, buffer: &mut Buffer, mut sends: Sends) {
        let mut usage = self.total.usage();
        if sends == Sends::Unmetered && !buffer.is_preferred && !self.total.admits_unmetered(&usage) {
            sends = Sends::Metered;
        }
        let old = std::mem::replace(&mut buffer.sends, sends);
        let change = |count: u64, kind| count + u64::from(sends == kind) - u64::from(old == kind);
        (usage.unmetered, usage.metered) =
            (change(usage.unmetered, Sends::Unmetered), change(usage.metered, Sends::Metered));
        drop(usage);
        if (old == Sends::Metered) != (sends == Sends::Metered) {
            buffer.apply_size(socket, Direction::Send);
        }
    }

    /// Whether the kernel may have dropped segments from the peer. It does so when a receive buffer fills that has shrunk below
    /// the window that the peer was offered.
    pub(crate) fn may_have_dropped(&self, socket: &TcpStream) -> bool {
        let shrunk_bytes = 1_u32 << self.lock()[Direction::Receive as usize].shrunk_log2;
        shrunk_bytes > 1 && sockopt::queued_bytes(socket)[Direction::Receive as usize] >= shrunk_bytes / 2
    }

    /// Resizes a socket buffer toward its fair share of the shared limit, as far as that limit allows.
    fn resize(&self, socket: &TcpStream, direction: Direction, buffer: &mut Buffer) {
        let total = &self.total;
        let wanted = buffer.wanted().min(total.max_bytes[direction as usize]);
        let mut size = wanted.min(total.share(buffer.is_preferred)).max(MIN_BYTES);
        if size < buffer.size && direction == Direction::Receive {
            // Do not shrink the buffer below two TCP segments if those are large, as on loopback. A sender stalls on a
            // window below its segment size.
            let has_large_segments = SockRef::from(socket).tcp_mss().is_ok_and(|mss| mss > MIN_BYTES / 4);
            size = size.max(if has_large_segments { buffer.size.min(2 * SEGMENT_BYTES) } else { 0 });
        }
        let missing = (size - MIN_BYTES).saturating_sub(buffer.granted);
        if missing > 0 {
            buffer.granted += total.grant(buffer.is_preferred, missing);
            if direction == Direction::Send || buffer.is_preferred {
                let essential = (size.min(MEDIUM_BYTES) - MIN_BYTES).saturating_sub(buffer.granted);
                buffer.granted += total.grant_from_headroom(buffer.is_preferred, essential);
            }
            size = size.min((MIN_BYTES + buffer.granted).max(buffer.size));
        }
        if size != buffer.size {
            let log2 = size.ilog2() as u8;
            if size < buffer.size && (buffer.shrunk_log2 == 0 || log2 < buffer.shrunk_log2) {
                buffer.shrunk_log2 = log2;
            }
            buffer.size = size;
            buffer.apply_size(socket, direction);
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
            usage.demands[buffer.kind()][usize::from(buffer.wanted_log2)] -= 1;
            usage.unmetered -= u64::from(buffer.sends == Sends::Unmetered);
            usage.metered -= u64::from(buffer.sends == Sends::Metered);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use crate::Transport;

    async fn sockets(total: &Arc<SocketBuffers>, count: usize) -> (TcpListener, Vec<(Buffers, TcpStream)>) {
        let (listener, mut all) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Vec::new());
        for _ in 0..count {
            let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            all.push((Buffers::new(total, &socket), socket));
        }
        (listener, all)
    }

    /// Counts two sends that the peer has taken at once.
    fn send((buffers, socket): &(Buffers, TcpStream)) {
        for _ in 0..2 {
            buffers.admit(socket, 1 << 20);
            buffers.sent(1 << 20);
        }
    }

    /// The size of the send buffer, after checking that the kernel has it too, up to `net.core.wmem_max`.
    fn size((buffers, socket): &(Buffers, TcpStream)) -> u32 {
        let (buffer, probe) = (buffers.lock()[Direction::Send as usize], TcpSocket::new_v4().unwrap());
        probe.set_send_buffer_size(1 << 29).unwrap();
        let withheld = if buffer.sends == Sends::Metered { MIN_BYTES - METERED_MIN_BYTES } else { 0 };
        let expected = (buffer.size - withheld).min(probe.send_buffer_size().unwrap()) / 2 * 2;
        assert_eq!(SockRef::from(socket).send_buffer_size().unwrap(), expected as usize);
        buffer.size
    }

    /// What the kernel can queue for a socket: its receive buffer, its send buffer and, unless sends are metered, a segment.
    fn worst_case_bytes((buffers, socket): &(Buffers, TcpStream)) -> u64 {
        let (options, [receive, send]) = (SockRef::from(socket), *buffers.lock());
        let excess = if send.sends == Sends::Metered { 0 } else { SEGMENT_BYTES };
        // These sockets are not from a prepared listener, whose receive buffers start at the minimum.
        u64::from(MIN_BYTES + receive.granted + excess) + options.send_buffer_size().unwrap() as u64
    }

    fn assert_is_unused(total: &SocketBuffers) {
        total.take_shortage();
        assert_eq!(format!("{:?}", total.usage()), format!("{:?}", total::Usage::default()));
    }

    #[tokio::test]
    async fn busy_sockets_converge_on_equal_shares_and_idle_ones_give_theirs_up() {
        let total = SocketBuffers::new(5 << 20, -1, -1);
        let (_listener, all) = sockets(&total, 20).await;
        for busy in [20, 1] {
            for _ in 0..10 {
                all[..busy].iter().for_each(send);
                all.iter().for_each(|(buffers, socket)| buffers.rebalance(socket));
                assert!(total.granted() <= total.limit() / 4 * 3);
            }
            let expected = if busy == 1 { (656, 16, 1) } else { (144, 144, 16) };
            assert_eq!((size(&all[0]) / KIB, size(&all[19]) / KIB, total.usage().unmetered), expected);
            assert!(all[1..].iter().all(|it| size(it) == size(&all[19])));
        }
        drop(all);
        assert_is_unused(&total);
    }

    #[tokio::test]
    async fn a_preferred_socket_grows_although_the_others_never_give_their_shares_back() {
        let total = SocketBuffers::new(10 << 20, -1, -1);
        // Enough sockets to use up the headroom as well as the shares.
        let (_listener, all) = sockets(&total, 80).await;
        all[0].0.prefer();
        all.iter().rev().for_each(send);
        assert!(size(&all[0]) >= MEDIUM_BYTES && size(&all[1]) < 2 * MIN_BYTES, "{all:?}");
        all[79].0.prefer();
        assert!(all.iter().map(worst_case_bytes).sum::<u64>() <= total.limit());
        drop(all);
        assert_is_unused(&total);
    }

    #[tokio::test]
    async fn sends_to_peers_that_read_nothing_stay_within_the_total() {
        let (total, bytes) = (SocketBuffers::new(4 << 20, -1, -1), vec![0; 1 << 20]);
        let (listener, mut all) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Vec::new());
        for _ in 0..200 {
            let peer = TcpSocket::new_v4().unwrap().connect(listener.local_addr().unwrap()).await.unwrap();
            let stream = listener.accept().await.unwrap().0;
            stream.writable().await.unwrap();
            let transport = Transport::plaintext(stream).with_buffers(&total);
            assert!(transport.try_send(&bytes).unwrap() > 0, "every peer gets something");
            while transport.try_send(&bytes).unwrap() > 0 {}
            all.push((transport, peer));
        }
        let queued: u64 = all.iter().map(|(transport, _)| transport.queued_bytes()).sum();
        assert!(queued <= total.limit(), "{queued}");
    }
}
