//! Keeps the bytes that the kernel queues for all sockets within one limit.
//!
//! Until the queues hold half of the limit, the kernel sizes every buffer. From then on, each queue has a ceiling: a share of
//! the bytes that are still free, most of which go to the queues that move data. Replication also shares a reserve. If the
//! limit is exceeded all the same, stalled peers are closed. Requests that wait for this process are never discarded.
//!
//! `rule` decides, and this module applies its verdict to one socket. Sizes are as the kernel counts them, which is
//! twice the value of `SO_RCVBUF` or `SO_SNDBUF`.

mod kernel;
mod rule;
mod total;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::net::TcpStream;

pub(crate) use self::rule::Stall;
use self::rule::{Measurement, Verdict};
pub use self::total::SocketBuffers;
use crate::sockopt::{self, Arrivals};

const KIB: u32 = 1024;
/// The first size of a receive buffer. It is a little above Kafka's default, which is above the kernel's.
const INITIAL_BYTES: u32 = 256 * KIB;
/// The lowest ceiling for each direction. The kernel allows no smaller send buffer.
const MIN_BYTES: [u32; 2] = [16 * KIB, 4 * KIB];
/// A sender stalls on a window below its segment size, which is 64 KiB on loopback. A busy receive buffer has room for this many.
const MIN_SEGMENTS: u32 = 2;
/// A socket measures its own queues whenever this much has passed through them.
const MEASURE_EVERY_BYTES: u16 = 32 * 1024;
/// A segment was dropped if it has arrived since the last rebalance, although the socket has accepted none for this long.
const SILENCE_MS: u32 = 750;
/// The least space that a receive buffer gets for the segments that it has dropped.
const RETRANSMISSION_BYTES: u32 = 128 * KIB;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Receive,
    Send,
}

#[derive(Clone, Copy, Debug, Default)]
struct Queue {
    /// The last measurement, which is part of the total.
    queued_bytes: u32,
    /// The bytes that were read or sent. They are halved every second.
    passed_bytes: u32,
    /// Zero unless there is a shortage.
    ceiling_kib: u16,
    /// The buffer's size before its last shortage; zero if there was none.
    tuned_kib: u16,
}

/// What a receive buffer must have room for during a shortage, however small its share is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Need {
    #[default]
    Nothing,
    /// The socket was read during this shortage, so it needs [`MIN_SEGMENTS`] while it is busy.
    Segments,
    /// The buffer keeps its ceiling until it has accepted a segment, and all of that counts as queued.
    Retransmission,
}

/// Every connection has one, so its fields are small.
#[derive(Debug, Default)]
struct State {
    queues: [Queue; 2],
    unmeasured_bytes: u16,
    /// For each direction, whether the total counts the queue as busy.
    is_busy: [bool; 2],
    is_replication: bool,
    need: Need,
    /// The number of segments that had arrived at the last check for drops, modulo 256.
    arrived_segments: u8,
    /// The second in which the passed bytes were last halved, modulo 256.
    halved_second: u8,
}

impl State {
    /// The size of a receive buffer that waits for a retransmission, or else zero.
    fn promised_bytes(&self) -> u32 {
        let ceiling_bytes = u32::from(self.queues[Direction::Receive as usize].ceiling_kib) * KIB;
        if self.need == Need::Retransmission { ceiling_bytes } else { 0 }
    }
}

/// The kernel's receive buffer and send buffer of one socket.
#[derive(Debug)]
pub(crate) struct Buffers {
    total: Arc<SocketBuffers>,
    state: Mutex<State>,
}

impl Buffers {
    pub(crate) fn new(total: &Arc<SocketBuffers>, socket: &TcpStream) -> Self {
        let buffers = Buffers { total: Arc::clone(total), state: Mutex::default() };
        buffers.counter(false, false).fetch_add(2, Relaxed);
        kernel::make_room(socket, INITIAL_BYTES as usize / 2);
        for direction in [Direction::Receive, Direction::Send] {
            if let Some(bytes) = total.fixed_bytes[direction as usize] {
                kernel::set_size(socket, direction, bytes);
            }
        }
        buffers.rebalance(socket);
        buffers
    }

    /// Lets this socket use the reserve from now on.
    pub(crate) fn prefer(&self) {
        let mut state = self.lock();
        if !std::mem::replace(&mut state.is_replication, true) {
            for is_busy in state.is_busy {
                self.counter(false, is_busy).fetch_sub(1, Relaxed);
                self.counter(true, is_busy).fetch_add(1, Relaxed);
            }
        }
    }

    /// Prepares for a read of up to `capacity` bytes, by giving the buffer the ceiling that the read will earn. The kernel
    /// announces a window during a read, but not when a buffer grows, so the peer would wait for its next window probe.
    pub(crate) fn prepare_read(&self, socket: &TcpStream, capacity: usize) {
        if !self.total.is_short(Direction::Receive) {
            return;
        }
        let state = &mut *self.lock();
        if state.is_busy[Direction::Receive as usize] && state.need != Need::Nothing {
            return;
        }
        let bytes = rustix::io::ioctl_fionread(socket).unwrap_or(0).min(capacity as u64);
        let queue = &mut state.queues[Direction::Receive as usize];
        if bytes > 0 && u64::from(queue.passed_bytes) + bytes >= rule::BUSY_BYTES.into() {
            queue.passed_bytes = queue.passed_bytes.max(rule::BUSY_BYTES);
            self.apply_rule_to_reader(socket, state);
        }
    }

    /// Records a read of `bytes`.
    pub(crate) fn received(&self, socket: &TcpStream, bytes: usize) {
        let state = &mut *self.lock();
        self.record(socket, state, Direction::Receive, bytes);
        self.apply_rule_to_reader(socket, state);
    }

    fn apply_rule_to_reader(&self, socket: &TcpStream, state: &mut State) {
        if state.need == Need::Nothing && self.total.is_short(Direction::Receive) {
            state.need = Need::Segments;
        }
        self.apply_rule(socket, state, Direction::Receive, None);
    }

    /// Prepares for a send, and returns whether it must be shortened to the buffer's free space. The kernel itself would exceed
    /// the buffer by a segment of up to 64 KiB.
    pub(crate) fn admit(&self, socket: &TcpStream) -> bool {
        let state = &mut *self.lock();
        if self.total.is_short(Direction::Send) {
            self.measure(socket, state);
        }
        self.apply_rule(socket, state, Direction::Send, None);
        state.queues[Direction::Send as usize].ceiling_kib > 0
    }

    /// Records that the socket has taken `bytes`.
    pub(crate) fn sent(&self, socket: &TcpStream, bytes: usize) {
        self.record(socket, &mut self.lock(), Direction::Send, bytes);
    }

    /// Measures the receive queue and the send queue.
    pub(crate) fn queued_bytes(&self, socket: &TcpStream) -> [u32; 2] {
        self.measure(socket, &mut self.lock())
    }

    /// Ages the record of the socket's traffic, and applies the rule although nothing was read or sent.
    pub(crate) fn rebalance(&self, socket: &TcpStream) {
        let (state, second) = (&mut *self.lock(), self.total.second() as u8);
        let is_new_second = std::mem::replace(&mut state.halved_second, second) != second;
        if state.queues.iter().any(|queue| queue.queued_bytes > 0) {
            self.measure(socket, state);
        }
        if !self.total.is_short(Direction::Receive) {
            state.need = Need::Nothing;
        } else if state.queues[Direction::Receive as usize].queued_bytes > 0 {
            self.admit_retransmission(socket, state);
        }
        for direction in [Direction::Receive, Direction::Send] {
            state.queues[direction as usize].passed_bytes >>= u32::from(is_new_second);
            self.count_traffic(state, direction);
            self.apply_rule(socket, state, direction, None);
        }
    }

    /// Applies the rule to a stalled peer, and returns whether it must be closed. Its queues then leave the total at once, so
    /// that no more peers are closed than necessary.
    pub(crate) fn evicts(&self, socket: &TcpStream, stall: Stall) -> bool {
        let state = &mut *self.lock();
        let closes =
            |direction| self.apply_rule(socket, state, direction, Some(stall)) == Some(Verdict::Close);
        let is_evicted = [Direction::Receive, Direction::Send].into_iter().any(closes);
        if is_evicted {
            self.count(state, [0, 0]);
        }
        is_evicted
    }

    /// Whether the kernel may have dropped segments from the peer. It does so when a receive buffer fills that has shrunk below
    /// the window that the peer was offered.
    pub(crate) fn may_have_dropped(&self, socket: &TcpStream) -> bool {
        let at = Direction::Receive as usize;
        self.lock().queues[at].tuned_kib > 0 && sockopt::queued_bytes(socket)[at] >= MIN_BYTES[at] / 2
    }

    /// Enlarges a receive buffer that is dropping segments. TCP doubles its wait after each loss, so the peer would otherwise
    /// stay silent long after its request has got memory, and so delay the requests that wait for that memory.
    fn admit_retransmission(&self, socket: &TcpStream, state: &mut State) {
        let ([queued_bytes, _], size) = sockopt::queued_bytes_and_receive_size(socket);
        let Arrivals { segments, silence_ms, .. } = sockopt::arrivals(socket);
        let has_arrivals = std::mem::replace(&mut state.arrived_segments, segments as u8) != segments as u8;
        if queued_bytes == 0 || silence_ms < SILENCE_MS {
            if state.need == Need::Retransmission {
                state.need = Need::Segments;
            }
            return;
        }
        let queue = &mut state.queues[Direction::Receive as usize];
        // The kernel offers no window while less than a sixteenth of a buffer is free.
        let room_bytes = RETRANSMISSION_BYTES + queued_bytes / 6;
        let is_full = |size| size < queued_bytes + room_bytes / 2;
        if !(has_arrivals && is_full(size) && queue.ceiling_kib > 0) {
            return;
        }
        // Above `net.core.rmem_max`, the kernel may give only half of a size.
        for bytes in [1, 2].map(|factor| factor * (queued_bytes + room_bytes)) {
            if !self.total.usage().can_spare(bytes - queued_bytes) {
                break;
            }
            kernel::set_size(socket, Direction::Receive, bytes);
            let size = kernel::size(socket, Direction::Receive);
            if !is_full(size) {
                (queue.ceiling_kib, state.need) = (kib(size), Need::Retransmission);
                self.measure(socket, state);
                return;
            }
        }
        kernel::set_size(socket, Direction::Receive, size);
    }

    fn record(&self, socket: &TcpStream, state: &mut State, direction: Direction, bytes: usize) {
        let queue = &mut state.queues[direction as usize];
        queue.passed_bytes = queue.passed_bytes.saturating_add(bytes.try_into().unwrap_or(u32::MAX));
        state.unmeasured_bytes = state.unmeasured_bytes.saturating_add(bytes.try_into().unwrap_or(u16::MAX));
        if state.unmeasured_bytes >= MEASURE_EVERY_BYTES {
            self.measure(socket, state);
        }
    }

    fn measure(&self, socket: &TcpStream, state: &mut State) -> [u32; 2] {
        let (measured, receive_size) = sockopt::queued_bytes_and_receive_size(socket);
        state.unmeasured_bytes = 0;
        let counted = [measured[0].max(state.promised_bytes()), measured[1]];
        self.count(state, counted);
        // One batch can make the kernel choose 32 MiB, which a throttled producer then fills. The kernel grows a buffer during
        // a read and its window only later, so this takes back nothing that the peer was offered.
        let largest_bytes = self.total.largest_bytes(Direction::Receive);
        if receive_size > largest_bytes.max(INITIAL_BYTES).max(state.promised_bytes())
            && kernel::can_set_large_sizes(socket)
        {
            kernel::set_size(socket, Direction::Receive, largest_bytes);
        }
        counted
    }

    /// Replaces this socket's part of the total.
    fn count(&self, state: &mut State, queued_bytes: [u32; 2]) {
        for (at, bytes) in queued_bytes.into_iter().enumerate() {
            let old_bytes = std::mem::replace(&mut state.queues[at].queued_bytes, bytes);
            if bytes != old_bytes {
                self.total.account.queued_bytes[at]
                    .fetch_add(u64::from(bytes).wrapping_sub(old_bytes.into()), Relaxed);
            }
        }
    }

    /// Counts a queue as busy or quiet in the total, and returns the bytes that it has recently moved.
    fn count_traffic(&self, state: &mut State, direction: Direction) -> u32 {
        let queue = state.queues[direction as usize];
        // Only what the peer has acknowledged counts, so that dead peers earn nothing.
        let unacknowledged_bytes = if direction == Direction::Send { queue.queued_bytes } else { 0 };
        let moved_bytes = queue.passed_bytes.saturating_sub(unacknowledged_bytes);
        let is_busy = moved_bytes >= rule::BUSY_BYTES;
        if std::mem::replace(&mut state.is_busy[direction as usize], is_busy) != is_busy {
            self.counter(state.is_replication, !is_busy).fetch_sub(1, Relaxed);
            self.counter(state.is_replication, is_busy).fetch_add(1, Relaxed);
        }
        moved_bytes
    }

    /// Gives a buffer the ceiling of the rule, or lifts it. There is no verdict without a shortage.
    fn apply_rule(
        &self,
        socket: &TcpStream,
        state: &mut State,
        direction: Direction,
        stall: Option<Stall>,
    ) -> Option<Verdict> {
        let verdict = self.total.is_short(direction).then(|| {
            let queue = Measurement {
                moved_bytes: self.count_traffic(state, direction),
                is_replication: state.is_replication,
                bounds_bytes: self.bounds(socket, state, direction),
                stall,
            };
            rule::decide(&self.total.usage(), &queue)
        });
        let queue = &mut state.queues[direction as usize];
        match verdict {
            None => self.resize(socket, queue, direction, 0),
            Some(Verdict::Ceiling(bytes)) => self.resize(socket, queue, direction, bytes),
            Some(Verdict::Close) => {}
        }
        verdict
    }

    /// The smallest and the largest size with which this buffer works.
    fn bounds(&self, socket: &TcpStream, state: &State, direction: Direction) -> (u32, u32) {
        let (at, most_bytes) = (direction as usize, self.total.largest_bytes(direction));
        match (direction, state.promised_bytes()) {
            (Direction::Receive, bytes @ 1..) => (bytes, bytes),
            (Direction::Receive, _) if state.need == Need::Segments && state.is_busy[at] => {
                (MIN_BYTES[at].max(MIN_SEGMENTS * sockopt::arrivals(socket).segment_bytes), most_bytes)
            }
            _ => (MIN_BYTES[at], most_bytes),
        }
    }

    /// A ceiling of zero gives the buffer the size that it had before the shortage.
    fn resize(&self, socket: &TcpStream, queue: &mut Queue, direction: Direction, ceiling_bytes: u32) {
        let ceiling_kib = kib(ceiling_bytes);
        // Changes of less than an eighth are not worth their system calls.
        if ceiling_kib.abs_diff(queue.ceiling_kib) <= ceiling_kib / 8 {
            return;
        }
        if std::mem::replace(&mut queue.ceiling_kib, ceiling_kib) == 0 {
            queue.tuned_kib = kib(kernel::size(socket, direction).max(INITIAL_BYTES));
        }
        match (ceiling_bytes, self.total.fixed_bytes[direction as usize]) {
            (0, None) => kernel::tune_from(socket, direction, u32::from(queue.tuned_kib) * KIB),
            (0, Some(bytes)) | (bytes, _) => kernel::set_size(socket, direction, bytes),
        }
    }

    fn counter(&self, is_replication: bool, is_busy: bool) -> &AtomicU64 {
        &self.total.account.queues[usize::from(is_replication)][usize::from(is_busy)]
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn kib(bytes: u32) -> u16 {
    bytes.div_ceil(KIB).try_into().unwrap_or(u16::MAX)
}

impl Drop for Buffers {
    fn drop(&mut self) {
        let state = self.lock();
        for (at, queue) in state.queues.iter().enumerate() {
            self.total.account.queued_bytes[at].fetch_sub(queue.queued_bytes.into(), Relaxed);
            self.counter(state.is_replication, state.is_busy[at]).fetch_sub(1, Relaxed);
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::IoSlice;
    use std::time::Duration;

    use socket2::SockRef;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::Transport;

    async fn connect(total: &Arc<SocketBuffers>) -> (Transport, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let stream = listener.accept().await.unwrap().0;
        stream.writable().await.unwrap();
        (Transport::plaintext(stream).with_buffers(total), peer)
    }

    #[tokio::test]
    async fn a_receive_buffer_stops_growing_at_its_largest_size() {
        let (transport, _peer) = connect(&SocketBuffers::new(32 << 20, -1, -1)).await;
        let size = || kernel::size(transport.socket(), Direction::Receive);
        kernel::make_room(transport.socket(), 3 << 20);
        assert!(size() > 2 << 20);
        transport.queued_bytes();
        assert!((1 << 20..=2 << 20).contains(&size()), "{}", size());
    }

    #[tokio::test]
    async fn a_buffer_shrinks_only_during_a_shortage_and_replication_keeps_its_reserve() {
        for (option, locks) in [(-1, 0), (100_000, 3)] {
            let total = SocketBuffers::new(8 << 20, option, option);
            let pairs = [connect(&total).await, connect(&total).await];
            pairs[1].0.prefer_buffers();
            let sizes_at = |queued_bytes| {
                total.account.queued_bytes[Direction::Receive as usize].store(queued_bytes, Relaxed);
                pairs.each_ref().map(|(transport, _)| {
                    transport.rebalance_buffers();
                    kernel::size(transport.socket(), Direction::Receive)
                })
            };
            let first = sizes_at(0);
            assert!(first[0] >= 200_000, "{first:?}");
            assert_eq!(sizes_at(total.threshold_bytes() - 1), first);
            assert_eq!(sizes_at(total.limit()), [16 * KIB, 128 * KIB]);
            assert_eq!(sizes_at(0), first);
            assert_eq!(sockopt::buffer_locks(pairs[0].0.socket()).unwrap(), locks);
        }
    }

    #[tokio::test]
    async fn a_buffer_that_drops_segments_gets_room_for_them_unless_the_total_is_nearly_used() {
        let total = SocketBuffers::new(8 << 20, -1, -1);
        let others = &total.account.queued_bytes[Direction::Receive as usize];
        // With this many queues, each has the lowest ceiling.
        total.account.queues[0][0].fetch_add(1000, Relaxed);
        let (transport, peer) = connect(&total).await;
        let mut peer = peer.into_std().unwrap();
        others.fetch_add(6 << 20, Relaxed);
        transport.rebalance_buffers();
        while std::io::Write::write(&mut peer, &[0; 1 << 16]).is_ok() {}
        let rebalance = || {
            transport.queued_bytes();
            transport.rebalance_buffers();
            u64::from(sockopt::queued_bytes(transport.socket())[0])
        };
        let arrivals = || sockopt::arrivals(transport.socket());
        let wait_until =
            |holds: &dyn Fn() -> bool| weir_testkit::wait_until_or(holds, || format!("{:?}", arrivals()));

        wait_until(&|| rebalance() > 0 && arrivals().silence_ms >= SILENCE_MS);
        let segments = arrivals().segments;
        wait_until(&|| arrivals().segments > segments);
        let stuck_bytes = rebalance();
        assert_eq!(kernel::size(transport.socket(), Direction::Receive), 16 * KIB);

        others.fetch_sub(2 << 20, Relaxed);
        let promised_bytes = || (total.granted() - (4 << 20)).saturating_sub(stuck_bytes);
        wait_until(&|| rebalance() > 0 && promised_bytes() >= u64::from(RETRANSMISSION_BYTES) / 2);
        wait_until(&|| rebalance() > stuck_bytes);
    }

    #[tokio::test]
    async fn a_shrunk_buffer_has_room_for_segments_before_a_large_read_announces_its_window() {
        let total = SocketBuffers::new(8 << 20, -1, -1);
        let (transport, socket) = connect(&total).await;
        let buffers = Buffers::new(&total, &socket);
        transport.send_vectored(&mut [IoSlice::new(&[0; 1 << 16])]).await.unwrap();
        weir_testkit::wait_until_or(
            || rustix::io::ioctl_fionread(&socket) == Ok(1 << 16),
            || "too little has arrived".to_owned(),
        );
        total.account.queued_bytes[Direction::Receive as usize].fetch_add(total.limit(), Relaxed);
        buffers.rebalance(&socket);

        let sizes = [100, 1 << 20].map(|capacity| {
            buffers.prepare_read(&socket, capacity);
            kernel::size(&socket, Direction::Receive)
        });
        assert_eq!(sizes, [16 * KIB, MIN_SEGMENTS * sockopt::arrivals(&socket).segment_bytes]);
    }

    #[tokio::test]
    async fn closing_frees_a_send_queue_only_if_a_send_is_blocked() {
        for (bytes, expected) in [(1000, Ok(1000)), (64 << 20, Err(std::io::ErrorKind::ConnectionReset))] {
            let (transport, peer) = connect(&SocketBuffers::new(1 << 30, -1, -1)).await;
            let message = vec![0; bytes];
            let _ =
                timeout(Duration::from_millis(50), transport.send_vectored(&mut [IoSlice::new(&message)]))
                    .await;
            drop(transport);
            let mut peer = peer.into_std().unwrap();
            peer.set_nonblocking(false).unwrap();
            assert_eq!(std::io::copy(&mut peer, &mut std::io::sink()).map_err(|it| it.kind()), expected);
        }
    }

    #[tokio::test]
    async fn sends_to_peers_that_read_nothing_stay_within_the_total() {
        const SMALLEST_SEND_BUFFER_BYTES: u64 = 4608;
        let (total, bytes, mut all) = (SocketBuffers::new(4 << 20, -1, -1), vec![0; 1 << 20], Vec::new());
        let mut shared_bytes = 0;
        for _ in 0..200 {
            let (transport, peer) = connect(&total).await;
            SockRef::from(transport.socket()).set_tcp_notsent_lowat(128 * KIB).unwrap();
            assert!(transport.try_send(&bytes).unwrap() > 0, "every peer gets something");
            while transport.try_send(&bytes).unwrap() > 0 {}
            // The queue is measured before a delayed ACK shortens it. The kernel's smallest buffer is available beyond the total.
            let queued = transport.queued_bytes();
            shared_bytes += if queued > SMALLEST_SEND_BUFFER_BYTES { queued } else { 0 };
            all.push((transport, peer));
        }
        assert!(shared_bytes <= total.limit(), "{shared_bytes}");
        let queued: u64 = all.iter().map(|(transport, _)| transport.queued_bytes()).sum();
        assert_eq!(queued, total.granted());
        all[0].0.prefer_buffers();
        drop(all);
        assert_eq!(total.usage(), rule::Usage { limit_bytes: total.limit(), ..rule::Usage::default() });
    }
}
