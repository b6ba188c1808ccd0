//! Tracks a connection's progress, so that a peer that stalls while it holds contended resources can be disconnected.
//!
//! A connection that waits for its peer's bytes is disconnected by shutting its read side down. Bytes that arrived earlier
//! are still read, so a complete request gets its response.
//!
//! If a peer's socket buffer shrank and filled while it waited, the kernel may have dropped segments. The peer then gets
//! as long again as it waited, up to 2 minutes, to retransmit them.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_budget::CHUNK_BYTES;

use crate::principal::Principal;
use crate::transport::Transport;

/// A pause in reading that is shorter than this cannot delay a TCP retransmission enough to matter.
const LONG_PAUSE_MS: u64 = 1000;
/// The longest time between two TCP retransmissions on Linux.
const MAX_RETRANSMISSION_MS: u64 = 120_000;

/// A connection's progress, shared between its task and the reaper that disconnects stalled peers.
#[derive(Debug)]
pub struct ConnectionState {
    /// The connection's id, counted from 1 since startup.
    pub id: u64,
    /// The peer's address.
    pub peer: SocketAddr,
    /// The index of the listener that accepted the connection.
    pub listener: usize,
    clock: Instant,
    last_active_ms: AtomicU64,
    /// While the connection holds resources such as reserved memory, the time of its last progress in milliseconds, plus
    /// one; otherwise 0.
    holding_since_ms: AtomicU64,
    /// The time in milliseconds until which the peer may be waiting to retransmit segments that this host has dropped.
    excused_until_ms: AtomicU64,
    holding: AtomicU32,
    /// Microseconds that the current request has waited for something other than its peer.
    waited_us: AtomicU32,
    /// The socket, used to check how many bytes have arrived.
    socket: OnceLock<Weak<Transport>>,
    /// While the connection waits for its peer, the bytes that must arrive to count as progress; otherwise 0.
    awaited: AtomicU32,
    /// Set once the read side is shut down, so that only bytes that have already arrived are read.
    is_read_shut_down: AtomicBool,
    /// The authenticated principal. `AssertUnwindSafe` is sound because the value is only ever replaced
    /// whole.
    principal: AssertUnwindSafe<Mutex<Principal>>,
}

impl ConnectionState {
    /// Creates the state of a newly opened connection.
    pub fn new(id: u64, peer: SocketAddr, listener: usize) -> Self {
        ConnectionState {
            id,
            peer,
            listener,
            clock: Instant::now(),
            last_active_ms: AtomicU64::new(0),
            holding_since_ms: AtomicU64::new(0),
            excused_until_ms: AtomicU64::new(0),
            holding: AtomicU32::new(0),
            waited_us: AtomicU32::new(0),
            socket: OnceLock::new(),
            awaited: AtomicU32::new(0),
            is_read_shut_down: AtomicBool::new(false),
            principal: AssertUnwindSafe(Mutex::new(Principal::ANONYMOUS)),
        }
    }

    /// Returns the principal of the connection's peer, which is `User:ANONYMOUS` until the peer has authenticated.
    pub fn principal(&self) -> Principal {
        self.principal.lock().clone()
    }

    /// Sets the connection's authenticated principal. The caller must reserve [`Principal::heap_bytes`] for it in the memory
    /// budget.
    pub fn set_principal(&self, principal: Principal) {
        *self.principal.lock() = principal;
    }

    /// Milliseconds since the connection opened.
    pub fn now_ms(&self) -> u64 {
        self.clock.elapsed().as_millis() as u64
    }

    /// Adds the time since `began` to the time that the current request has waited for something other than the connection's
    /// peer.
    pub fn waited(&self, began: Instant) {
        let us = u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX);
        self.waited_us.fetch_add(us, Ordering::Relaxed);
    }

    /// Returns the microseconds that the current request has waited, and resets the count for the next
    /// request.
    pub fn take_waited_us(&self) -> u32 {
        self.waited_us.swap(0, Ordering::Relaxed)
    }

    /// Records that a request began or ended, which resets the idle time.
    pub fn active(&self) {
        self.last_active_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Marks the connection as holding `resources`, a bit set that the caller defines. The peer must make
    /// progress until the guard is dropped.
    pub fn holds(self: &Arc<Self>, resources: impl Into<u32>) -> HoldGuard {
        let resources = resources.into();
        let added = resources & !self.holding.fetch_or(resources, Ordering::Relaxed);
        self.progressed();
        HoldGuard { state: Arc::clone(self), added }
    }

    /// The bit set of the limited resources that the connection currently holds.
    pub fn held(&self) -> u32 {
        self.holding.load(Ordering::Relaxed)
    }

    /// The time since the connection last had a request or made progress.
    pub fn idle(&self) -> Duration {
        Duration::from_millis(self.now_ms().saturating_sub(self.last_active_ms.load(Ordering::Relaxed)))
    }

    /// Returns the connection's transport, or `None` if the connection is not open.
    pub fn transport(&self) -> Option<Arc<Transport>> {
        self.socket.get()?.upgrade()
    }

    /// Suspends the progress deadline until the result is dropped, because a wait for memory is not the
    /// peer's fault.
    pub fn waits_for_memory(self: &Arc<Self>) -> MemoryWait {
        let held = self.holding_since_ms.swap(0, Ordering::Relaxed) > 0;
        MemoryWait { state: held.then(|| Arc::clone(self)) }
    }

    /// Records the socket that the connection reads from, as a weak reference.
    pub(crate) fn reads_from(&self, socket: &Arc<Transport>) {
        self.socket.get_or_init(|| Arc::downgrade(socket));
    }

    /// Marks the connection as waiting for `bytes` bytes from its peer until the result is dropped.
    pub(crate) fn awaits(self: &Arc<Self>, bytes: usize) -> Awaited {
        let mut awaited = Awaited { state: Arc::clone(self), rest: bytes, portion: 0 };
        awaited.begin_portion();
        awaited
    }

    /// Whether the read side was shut down, so that only bytes that have already arrived are read.
    pub fn is_given_up(&self) -> bool {
        self.is_read_shut_down.load(Ordering::Relaxed)
    }

    /// Whether the connection waits for bytes from its peer.
    pub fn is_awaiting(&self) -> bool {
        self.awaited.load(Ordering::Acquire) > 0
    }

    /// Whether the bytes that the connection waits for have arrived but were not read yet.
    pub fn is_ready_to_read(&self) -> bool {
        let awaited = self.awaited.load(Ordering::Acquire);
        awaited > 0 && self.transport().is_some_and(|transport| transport.has_arrived(awaited as usize))
    }

    /// Whether the connection is blocked on its peer. False while a request is processed, and when the
    /// awaited bytes have arrived but were not read yet.
    pub(crate) fn waits_for_peer(&self) -> bool {
        self.transport().is_some_and(|transport| match self.awaited.load(Ordering::Acquire) {
            0 => transport.waits_for_reader(),
            awaited => !transport.has_arrived(awaited as usize),
        })
    }

    /// Whether bytes have arrived that wait for this process, and not for the peer. Closing would discard them.
    pub fn has_unread_requests(&self) -> bool {
        self.transport().is_some_and(|transport| transport.has_arrived(1)) && !self.waits_for_peer()
    }

    /// The time until which the peer's silence is this host's fault, because it may have dropped the awaited segments.
    pub(crate) fn excused_until_ms(&self) -> u64 {
        if self.is_awaiting() { self.excused_until_ms.load(Ordering::Relaxed) } else { 0 }
    }

    /// Whether the connection holds one of the `contended` resources and its peer made no progress for `timeout_ms`.
    pub fn is_stalled(&self, contended: u32, now_ms: u64, timeout_ms: u64) -> bool {
        let since = self.holding_since_ms.load(Ordering::Acquire);
        since > 0
            && self.held() & contended != 0
            && now_ms.saturating_sub(self.excused_until_ms().max(since - 1)) >= timeout_ms
            && self.waits_for_peer()
            // Check the time of the last progress again, because a read in the meantime counts as progress.
            && self.holding_since_ms.load(Ordering::Acquire) == since
    }

    /// Disconnects a peer. Returns true if the connection is waiting for the peer's bytes: it then reads what
    /// has arrived, responds if that is a whole request, and closes. Otherwise the caller must end its task.
    pub fn give_up(&self) -> bool {
        if !self.is_awaiting() {
            return false;
        }
        let Some(socket) = self.transport() else { return false };
        self.is_read_shut_down.store(true, Ordering::Relaxed);
        socket.shutdown(rustix::net::Shutdown::Read).is_ok()
    }

    /// Records that the peer has made progress on the transfer for which the connection holds resources. This restarts the
    /// time after which a stalled peer is disconnected.
    pub fn progressed(&self) {
        self.holding_since_ms.store(self.end_pause() + 1, Ordering::Release);
    }

    /// Resets the idle time after a wait that may have been ours, and returns the time.
    fn end_pause(&self) -> u64 {
        let now = self.now_ms();
        // TCP doubles the time between retransmissions. A peer whose segments were dropped while nobody read them can
        // therefore stay silent for as long again, through no fault of its own.
        let pause = now.saturating_sub(self.last_active_ms.load(Ordering::Relaxed));
        if pause >= LONG_PAUSE_MS && self.transport().is_some_and(|transport| transport.may_have_dropped()) {
            self.excused_until_ms.fetch_max(now + pause.min(MAX_RETRANSMISSION_MS), Ordering::Relaxed);
        }
        self.last_active_ms.store(now, Ordering::Relaxed);
        now
    }

    /// Records progress like [`ConnectionState::progressed`] if the connection holds resources. Otherwise it only resets the
    /// connection's idle time.
    pub fn progressed_if_holding(&self) {
        if self.holding_since_ms.load(Ordering::Relaxed) > 0 {
            self.progressed();
        } else {
            self.end_pause();
        }
    }
}

/// Tracks a connection's wait for bytes from its peer. Receiving a whole chunk, or all that remains, counts as progress.
#[derive(Debug)]
pub(crate) struct Awaited {
    state: Arc<ConnectionState>,
    rest: usize,
    portion: usize,
}

impl Awaited {
    fn begin_portion(&mut self) {
        self.portion = self.rest.min(CHUNK_BYTES);
        self.state.awaited.store(self.portion as u32, Ordering::Release);
    }

    /// Records that `count` more bytes were read from the peer. It counts as progress once all the bytes that the connection
    /// was waiting for have arrived.
    pub(crate) fn record_read(&mut self, count: usize) {
        if count >= self.portion {
            // Record progress before waiting for the next chunk, so that the task that disconnects stalled peers never sees
            // the new wait with the old timestamp.
            // The wait that ends here was the peer's own, so it is not counted as a pause in reading.
            self.state.active();
            self.state.progressed_if_holding();
        }
        self.read(count);
    }

    /// Records that `count` more bytes were read, without counting them as progress.
    pub(crate) fn read(&mut self, count: usize) {
        self.rest = self.rest.saturating_sub(count);
        if count >= self.portion {
            self.begin_portion();
        } else {
            self.portion -= count;
            self.state.awaited.store(self.portion as u32, Ordering::Release);
        }
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        self.state.awaited.store(0, Ordering::Relaxed);
    }
}

/// A guard that suspends the connection's progress deadline. Dropping it restarts the deadline, if there was one.
#[derive(Debug)]
pub struct MemoryWait {
    state: Option<Arc<ConnectionState>>,
}

impl Drop for MemoryWait {
    fn drop(&mut self) {
        if let Some(state) = &self.state {
            state.progressed();
        }
    }
}

/// A guard that requires the connection's peer to make progress. Dropping it lifts that requirement, or restores the
/// requirement of an outer guard.
#[derive(Debug)]
pub struct HoldGuard {
    state: Arc<ConnectionState>,
    added: u32,
}

impl Drop for HoldGuard {
    fn drop(&mut self) {
        match self.state.holding.fetch_and(!self.added, Ordering::Relaxed) & !self.added {
            0 => self.state.holding_since_ms.store(0, Ordering::Relaxed),
            _ => self.state.progressed(),
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::buffers::SocketBuffers;

    #[tokio::test]
    async fn a_peer_gets_time_to_retransmit_what_a_shrunk_buffer_may_have_dropped() {
        for (limit_bytes, is_short) in [(1 << 30, false), (64 << 10, true)] {
            let total = SocketBuffers::new(limit_bytes, -1, -1);
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (socket, address) = listener.accept().await.unwrap();
            let transport = Arc::new(Transport::plaintext(socket).with_buffers(&total));
            peer.set_nonblocking(true).unwrap();
            while peer.write(&[0; 1 << 16]).is_ok() {}
            weir_testkit::wait_until_or(
                || transport.queued_bytes() >= 32 << 10,
                || "too little has arrived".to_owned(),
            );
            transport.rebalance_buffers();

            let state = Arc::new(ConnectionState::new(1, address, 0));
            state.reads_from(&transport);
            std::thread::sleep(Duration::from_millis(LONG_PAUSE_MS));
            let _holding = state.holds(1_u32);
            let excused_until_ms = state.excused_until_ms.load(Ordering::Relaxed);
            assert_eq!(excused_until_ms >= 2 * LONG_PAUSE_MS, is_short);
        }
    }
}
