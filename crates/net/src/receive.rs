//! Receives from one connection without ever holding more memory than was reserved for it.
//!
//! An idle connection owns no buffer. Arriving bytes are read into a window, which is a read buffer from a shared pool, if
//! one is free. Otherwise they are read into the connection's own small buffer, which the memory plan counts per connection.
//! Before the connection waits for its peer again, its unread bytes move into the small buffer and the window is released,
//! so no peer can hold a window, and nothing waits for one. What does not fit into the small buffer belongs to a batch or a
//! control frame and is read directly into the memory reserved for that; a connection whose batches are larger than a window
//! takes none. A short read has drained the socket, which is not read again until it is reported readable.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use weir_budget::{Budget, Chunk, ChunkChain, ChunkPool, Holder, Lease};

use crate::progress::{Awaited, ConnectionState};
use crate::transport::Transport;

/// The size in bytes of each connection's own small read buffer. Frames up to this size never wait for memory.
pub const SMALL_BYTES: usize = 1024;

/// The size in bytes of a read window, which is a read buffer borrowed from a shared pool. What a producer of small records
/// sends within its linger fits in one, and is then appended without a copy.
pub const WINDOW_BYTES: usize = 64 * 1024;

/// The maximum bytes of one socket read. It fits a whole batch of the usual maximum size, because every
/// partial read sends its own TCP window update.
const READ_WINDOW_BYTES: usize = 1024 * 1024;

/// How long the broker waits for a whole batch to arrive in the socket before it reserves memory for the batch anyway. 1 MiB
/// takes 8 ms at 1 Gbit/s.
const ARRIVAL_TIMEOUT: Duration = Duration::from_millis(50);

thread_local! {
    /// The small buffer that a connection on this thread released last.
    static SPARE: Cell<Option<Box<[u8; SMALL_BYTES]>>> = const { Cell::new(None) };
}

/// Why a connection cannot receive any more bytes.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Debug)]
enum Storage {
    None,
    Small(Box<[u8; SMALL_BYTES]>),
    // The buffer is declared before its memory lease, so that it returns to the pool before the lease is released.
    Window(Chunk, #[expect(dead_code, reason = "held for its drop")] Lease),
}

impl Storage {
    fn bytes(&self) -> &[u8] {
        match self {
            Storage::None => &[],
            Storage::Small(small) => &small[..],
            Storage::Window(chunk, _) => chunk,
        }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        match self {
            Storage::None => &mut [],
            Storage::Small(small) => &mut small[..],
            Storage::Window(chunk, _) => chunk,
        }
    }
}

/// The receiving half of a connection and its buffer.
#[derive(Debug)]
pub struct Receiver {
    /// The connection's socket. The sending half uses it too, but never at the same time.
    pub transport: Arc<Transport>,
    /// The connection's progress, by which a stalled peer is detected.
    pub state: Arc<ConnectionState>,
    windows: Budget,
    // The shared pool from which read buffers are borrowed.
    pool: ChunkPool,
    storage: Storage,
    start: usize,
    end: usize,
    // Set if the last batch was larger than a pooled read buffer. Only the next batch's header should then be buffered.
    batches_are_large: bool,
    // Whether to release the pooled read buffer as soon as its bytes are consumed.
    is_draining: bool,
}

impl Receiver {
    /// Creates a receiver for `transport`. It borrows read buffers of [`WINDOW_BYTES`] from `pool`, and charges them to the
    /// memory budget `windows`.
    pub fn new(transport: Transport, state: Arc<ConnectionState>, windows: Budget, pool: ChunkPool) -> Self {
        let transport = Arc::new(transport);
        state.reads_from(&transport);
        let storage = Storage::None;
        Receiver {
            transport,
            state,
            windows,
            pool,
            storage,
            start: 0,
            end: 0,
            batches_are_large: false,
            is_draining: false,
        }
    }

    /// Bytes received and not yet consumed.
    pub fn available(&self) -> &[u8] {
        &self.storage.bytes()[self.start..self.end]
    }

    /// Consumes the first `count` of the bytes that were received and not yet read.
    pub fn consume(&mut self, count: usize) {
        self.start += count;
        debug_assert!(self.start <= self.end);
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
        }
    }

    /// Waits until at least `count` bytes are available. `count` must not exceed [`SMALL_BYTES`]. Cancel-safe.
    pub fn ensure(&mut self, count: usize) -> impl Future<Output = Result<(), ReceiveError>> {
        let mut awaited = None;
        poll_fn(move |context| match self.end - self.start >= count {
            true => Poll::Ready(Ok(())),
            false => self.poll_missing(context, count, &mut awaited),
        })
    }

    /// Reads until `count` bytes are available, which they are not yet. The caller keeps `awaited` between polls.
    pub(crate) fn poll_missing(
        &mut self,
        context: &mut Context<'_>,
        count: usize,
        awaited: &mut Option<Awaited>,
    ) -> Poll<Result<(), ReceiveError>> {
        debug_assert!(count <= SMALL_BYTES);
        let missing = awaited.get_or_insert_with(|| self.state.awaits(count - (self.end - self.start)));
        while self.end - self.start < count {
            let before = self.end - self.start;
            ready!(self.poll_fill(context))?;
            missing.read(self.end - self.start - before);
        }
        *awaited = None;
        Poll::Ready(Ok(()))
    }

    /// Reads at least one more byte into the buffer.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ReceiveError>> {
        loop {
            // This poll is also pending when the task's Tokio cooperative budget is used up, so a peer that never pauses
            // cannot starve other tasks.
            if self.transport.poll_readable(context)?.is_pending() {
                self.release_window_if_idle();
                return Poll::Pending;
            }
            self.prepare_buffer();
            match self.transport.try_read(&mut self.storage.bytes_mut()[self.end..]) {
                Ok(0) => return Poll::Ready(Err(ReceiveError::Closed)),
                Ok(count) => {
                    self.end += count;
                    return Poll::Ready(Ok(()));
                }
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }

    /// Ensures a read buffer with free space: one from the shared pool if available now, or else the connection's own small
    /// buffer.
    fn prepare_buffer(&mut self) {
        if self.is_draining {
            self.release_window_if_idle();
        }
        let pending = self.end - self.start;
        if let Storage::None | Storage::Small(_) = self.storage
            && !self.batches_are_large
            && !self.is_draining
            && let Ok(lease) =
                self.windows.try_lease(WINDOW_BYTES as u64, Holder::new("window", self.state.id))
        {
            let mut chunk = self.pool.take();
            chunk[..pending].copy_from_slice(self.available());
            self.storage = Storage::Window(chunk, lease);
            (self.start, self.end) = (0, pending);
        }
        if let Storage::None = self.storage {
            self.storage = Storage::Small(SPARE.take().unwrap_or_else(|| Box::new([0; SMALL_BYTES])));
        }
        let (start, end) = (self.start, self.end);
        let bytes = self.storage.bytes_mut();
        if end == bytes.len() {
            bytes.copy_within(start..end, 0);
            (self.start, self.end) = (0, end - start);
        }
    }

    /// Returns the read buffer to its pool before a wait, if the unread bytes fit in the connection's own small buffer.
    /// Without unread bytes, no buffer is kept.
    fn release_window_if_idle(&mut self) {
        let pending = self.end - self.start;
        if pending == 0 {
            self.storage = Storage::None;
        } else if matches!(self.storage, Storage::Window(..)) && pending <= SMALL_BYTES {
            let mut small = Box::new([0; SMALL_BYTES]);
            small[..pending].copy_from_slice(self.available());
            self.storage = Storage::Small(small);
        } else {
            return;
        }
        (self.start, self.end) = (0, pending);
    }

    /// Completes when the peer has closed the connection, or a little later if unread bytes precede the
    /// close. Reads nothing. Cancel-safe.
    pub async fn peer_gone(&self) {
        self.transport.read_closed().await;
        // Our own shutdown of the read side does not mean that the peer is gone.
        if self.state.is_given_up() {
            std::future::pending().await
        }
    }

    /// Records the size of a batch, as a prediction of the next one's size.
    pub fn note_batch(&mut self, bytes: usize) {
        self.batches_are_large = bytes > WINDOW_BYTES - SMALL_BYTES;
    }

    /// Returns the read buffer to its pool before a long pause. Returns false if more than [`SMALL_BYTES`] of it are unread;
    /// no more is then read into a pooled buffer until a call returns true.
    pub fn release_window(&mut self) -> bool {
        self.release_window_if_idle();
        self.is_draining = matches!(self.storage, Storage::Window(..));
        !self.is_draining
    }

    /// Returns the read buffer to its pool if it is empty. Called before a request waits for something other than the peer.
    pub fn release_if_empty(&mut self) {
        if self.start == self.end
            && let Storage::Small(small) = std::mem::replace(&mut self.storage, Storage::None)
        {
            SPARE.set(Some(small));
        }
    }

    /// Fills the buffers of `chain` completely: first from the read buffer, then straight from the socket. `on_bytes` is
    /// called with the filled length after each portion. Not cancel-safe: a cancelled read loses the bytes read so far, so
    /// the connection must end.
    pub async fn read_chain(
        &mut self,
        chain: &mut ChunkChain,
        mut on_bytes: impl FnMut(&ChunkChain),
    ) -> Result<(), ReceiveError> {
        let taken = chain.extend(self.available());
        self.consume(taken);
        if taken > 0 {
            on_bytes(chain);
        }
        let mut awaited = self.state.awaits(chain.missing());
        while chain.missing() > 0 {
            self.release_window_if_idle();
            let transport = &self.transport;
            let before = chain.len();
            let read = chain.fill_with(READ_WINDOW_BYTES, |slices| transport.try_read_vectored(slices));
            match read {
                Ok(0) => return Err(ReceiveError::Closed),
                Ok(_) => {
                    awaited.record_read(chain.len() - before);
                    on_bytes(chain);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    poll_fn(|context| transport.poll_readable(context)).await?
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Whether the next `count` bytes can be read without waiting for the peer.
    pub fn has_arrived(&self, count: usize) -> bool {
        self.transport.has_arrived(count.saturating_sub(self.end - self.start))
    }

    /// Waits briefly for the next `count` bytes, up to the size of one read. Cancel-safe.
    pub async fn await_arrival(&mut self, count: usize) {
        let missing = count.saturating_sub(self.end - self.start);
        if missing == 0 {
            return;
        }
        self.release_window_if_idle();
        if !matches!(self.storage, Storage::Window(..)) {
            let _awaited = self.state.awaits(missing);
            self.transport.await_arrival(missing.min(READ_WINDOW_BYTES), ARRIVAL_TIMEOUT).await;
        }
    }

    /// Reads bytes that have already arrived, without waiting; 0 if there are none.
    pub(crate) fn read_arrived(&mut self, out: &mut [u8]) -> Result<usize, ReceiveError> {
        let buffered = self.available().len().min(out.len());
        if buffered > 0 || out.is_empty() {
            out[..buffered].copy_from_slice(&self.available()[..buffered]);
            self.consume(buffered);
            self.release_if_empty();
            return Ok(buffered);
        }
        match self.transport.try_read(out) {
            Ok(0) => Err(ReceiveError::Closed),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                Ok(0)
            }
            read => Ok(read?),
        }
    }

    /// Waits for at least one byte. A large `out` is filled straight from the socket. Cancel-safe.
    pub(crate) async fn read(&mut self, out: &mut [u8]) -> Result<usize, ReceiveError> {
        if out.len() < WINDOW_BYTES / 4 {
            self.ensure(1).await?;
        }
        loop {
            if self.start == self.end {
                self.release_if_empty();
                poll_fn(|context| self.transport.poll_readable(context)).await?;
            }
            match self.read_arrived(out)? {
                0 if !out.is_empty() => {}
                count => return Ok(count),
            }
        }
    }

    /// Appends exactly `count` bytes to `out`, whose memory the caller leased; it grows as the bytes arrive.
    pub async fn read_into(&mut self, out: &mut Vec<u8>, count: usize) -> Result<(), ReceiveError> {
        let target = out.len() + count;
        let mut awaited = self.state.awaits(count);
        while out.len() < target {
            if self.start == self.end {
                poll_fn(|context| self.poll_fill(context)).await?;
            }
            let part = (target - out.len()).min(self.end - self.start);
            if out.capacity() - out.len() < part {
                let grown = (out.capacity() * 2).clamp(out.len() + part, target);
                out.reserve_exact(grown - out.len());
            }
            out.extend_from_slice(&self.storage.bytes()[self.start..self.start + part]);
            self.consume(part);
            awaited.record_read(part);
        }
        Ok(())
    }

    /// Reads past `count` bytes, holding none of them.
    pub async fn skip(&mut self, mut count: usize) -> Result<(), ReceiveError> {
        if count <= self.end - self.start {
            self.consume(count);
            return Ok(());
        }
        let mut awaited = self.state.awaits(count);
        while count > 0 {
            if self.start == self.end {
                poll_fn(|context| self.poll_fill(context)).await?;
            }
            let part = count.min(self.end - self.start);
            self.consume(part);
            count -= part;
            awaited.record_read(part);
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::io::Write;
    use std::sync::atomic::{AtomicU64, Ordering};

    use weir_budget::CHUNK_BYTES;

    use super::*;

    const HELD: u32 = 1;

    #[test]
    fn a_peer_that_sends_without_a_pause_is_read_to_its_end_and_leaves_turns_to_others() {
        let (done, turns) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            done.send(runtime.block_on(read_a_lot())).unwrap();
        });
        // Time out from outside the runtime, because a reader that never yields would also block that runtime's timers.
        let turns = turns.recv_timeout(Duration::from_secs(60)).expect("the reader did not come to an end");
        // The input fills 1024 read buffers, and Tokio makes a cooperative reader yield after at most 128 reads.
        assert!(turns >= 6, "the other task had {turns} turns");
    }

    /// Opens a test connection within this process, and returns the peer's end and the receiver.
    pub(crate) async fn connected() -> (std::net::TcpStream, Receiver) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        peer.set_nodelay(true).unwrap();
        let (stream, address) = listener.accept().await.unwrap();
        let state = Arc::new(ConnectionState::new(1, address, 0));
        let windows = Budget::root("windows", 16 * WINDOW_BYTES as u64);
        (peer, Receiver::new(Transport::plaintext(stream), state, windows, ChunkPool::of(WINDOW_BYTES)))
    }

    #[tokio::test]
    async fn a_window_takes_what_has_come_and_a_connection_of_large_batches_takes_no_window() {
        const REQUEST: usize = 40_000;
        let (mut peer, mut receiver) = connected().await;
        for (batch, most) in [(REQUEST, REQUEST), (WINDOW_BYTES, SMALL_BYTES), (REQUEST, REQUEST)] {
            receiver.note_batch(batch);
            peer.write_all(&[7; REQUEST]).unwrap();
            wait_for_unread(&receiver.transport, REQUEST as u64);
            receiver.ensure(1).await.unwrap();
            assert_eq!(receiver.available().len(), most);
            assert_eq!(receiver.windows.used() > 0, most > SMALL_BYTES);
            receiver.skip(REQUEST).await.unwrap();
            receiver.release_if_empty();
            assert_eq!(receiver.windows.used(), 0);
        }
    }

    async fn is_pending<F: Future>(mut future: std::pin::Pin<&mut F>) -> bool {
        poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx).is_pending())).await
    }

    /// Waits until the receiver's socket holds `bytes` unread bytes, as it does when the connection's task is
    /// not scheduled.
    fn wait_for_unread(receiver_socket: &Transport, bytes: u64) {
        let deadline = std::time::Instant::now() + Duration::from_secs(60);
        while rustix::io::ioctl_fionread(receiver_socket.socket()).unwrap() != bytes {
            assert!(std::time::Instant::now() < deadline, "{bytes} bytes do not come");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Lets the reading task run until it has read all bytes that have arrived.
    async fn read_what_came<F: Future>(socket: &Transport, mut reading: std::pin::Pin<&mut F>) {
        while rustix::io::ioctl_fionread(socket.socket()).unwrap() > 0 {
            assert!(is_pending(reading.as_mut()).await);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(is_pending(reading).await);
    }

    /// Sleeps briefly and returns the time on the connection's clock, so that the result is later than all events so far.
    fn moment(state: &ConnectionState) -> u64 {
        std::thread::sleep(Duration::from_millis(3));
        state.now_ms()
    }

    /// A test connection that is receiving a batch of `body` bytes, and holds the memory for it.
    struct Receiving {
        peer: std::net::TcpStream,
        receiver: Receiver,
        chain: ChunkChain,
    }

    impl Receiving {
        async fn begin(body: usize) -> Receiving {
            let (peer, receiver) = connected().await;
            let lease = Budget::root("receive", 1 << 20)
                .try_lease(ChunkChain::lease_bytes(body), Holder::new("batch", 1))
                .unwrap();
            Receiving { peer, receiver, chain: ChunkChain::new(&ChunkPool::new(), lease, body) }
        }
    }

    #[tokio::test]
    async fn what_has_arrived_and_is_not_read_yet_is_the_peers_progress() {
        const BODY: usize = 2 * CHUNK_BYTES + 10;
        let Receiving { mut peer, mut receiver, mut chain } = Receiving::begin(BODY).await;
        let (state, socket) = (Arc::clone(&receiver.state), Arc::clone(&receiver.transport));
        // Whether the connection has made no progress since the given time.
        let stalled_since = |moment: u64| state.is_stalled(HELD, moment, 1);
        let _owes_progress = state.holds(HELD);
        let began = state.now_ms();
        let mut reading = Box::pin(receiver.read_chain(&mut chain, |_| ()));
        assert!(is_pending(reading.as_mut()).await);
        assert!(!state.is_stalled(HELD, began, 1), "it holds the memory since this moment");
        let then = moment(&state);
        assert!(stalled_since(then), "nothing has come");
        assert!(!state.is_stalled(0, then, 1), "nobody waits for what it holds");
        peer.write_all(&[1; 100]).unwrap();
        wait_for_unread(&socket, 100);
        assert!(stalled_since(then), "a few bytes are no progress, read or not");
        assert!(!state.is_ready_to_read());
        peer.write_all(&vec![1; CHUNK_BYTES - 100]).unwrap();
        wait_for_unread(&socket, CHUNK_BYTES as u64);
        assert!(!stalled_since(then), "a chunk lies in the socket");
        assert!(state.is_ready_to_read());
        let then = moment(&state);
        read_what_came(&socket, reading.as_mut()).await;
        assert!(!stalled_since(then), "it was read");
        let then = moment(&state);
        assert!(stalled_since(then), "it was read, and nothing has come since");
        // A peer that sends one byte at a time still counts as stalled, even though each byte is read at once.
        for _ in 0..10 {
            peer.write_all(&[1]).unwrap();
            wait_for_unread(&socket, 1);
            read_what_came(&socket, reading.as_mut()).await;
            assert!(stalled_since(then), "a dribble is no progress");
        }
        peer.write_all(&[1; CHUNK_BYTES]).unwrap();
        wait_for_unread(&socket, CHUNK_BYTES as u64);
        assert!(!stalled_since(then), "the rest lies in the socket");
        reading.await.unwrap();
        assert_eq!(chain.len(), BODY);
        assert!(!stalled_since(moment(&state)), "all has come: what is done with it is not up to the peer");
        assert!(!state.is_ready_to_read(), "it waits for no bytes");
    }

    #[tokio::test]
    async fn what_is_passed_over_is_progress_by_the_chunk_too() {
        let (mut peer, mut receiver) = connected().await;
        let (state, socket) = (Arc::clone(&receiver.state), Arc::clone(&receiver.transport));
        let _owes_progress = state.holds(HELD);
        let then = moment(&state);
        let mut skipping = Box::pin(receiver.skip(1 << 20));
        for _ in 0..40 {
            peer.write_all(&[1]).unwrap();
            wait_for_unread(&socket, 1);
            read_what_came(&socket, skipping.as_mut()).await;
        }
        assert!(state.is_stalled(HELD, then, 1), "bytes one at a time hold memory for ever");
        assert!(!state.is_stalled(!HELD, then, 1), "nobody waits for what it holds");
    }

    #[tokio::test]
    async fn bytes_that_cross_the_decision_to_give_their_peer_up_are_read() {
        const BODY: usize = CHUNK_BYTES + 10;
        for first in [0, 1, BODY - 1] {
            let Receiving { mut peer, mut receiver, mut chain } = Receiving::begin(BODY).await;
            let (state, socket) = (Arc::clone(&receiver.state), Arc::clone(&receiver.transport));
            let _owes_progress = state.holds(HELD);
            let mut reading = Box::pin(receiver.read_chain(&mut chain, |_| ()));
            peer.write_all(&vec![1; first]).unwrap();
            wait_for_unread(&socket, first as u64);
            read_what_came(&socket, reading.as_mut()).await;
            assert!(state.give_up());
            peer.write_all(&vec![1; BODY - first]).unwrap();
            wait_for_unread(&socket, (BODY - first) as u64);
            reading.await.unwrap();
            assert_eq!(chain.len(), BODY);
            // Check that the peer still receives its response before the connection closes.
            socket.socket().writable().await.unwrap();
            assert_eq!(socket.try_send(b"answer").unwrap(), 6);
            assert!(!state.give_up(), "it waits for nothing");
            assert!(matches!(receiver.ensure(4).await, Err(ReceiveError::Closed)));
            drop((receiver, socket));
            let mut answer = Vec::new();
            std::io::Read::read_to_end(&mut peer, &mut answer).unwrap();
            assert_eq!(answer, b"answer");
        }
    }

    #[tokio::test]
    async fn a_peer_that_is_given_up_and_sends_no_whole_request_is_read_no_further() {
        const BODY: usize = CHUNK_BYTES + 10;
        let Receiving { mut peer, mut receiver, mut chain } = Receiving::begin(BODY).await;
        let (state, socket) = (Arc::clone(&receiver.state), Arc::clone(&receiver.transport));
        let mut reading = Box::pin(receiver.read_chain(&mut chain, |_| ()));
        assert!(is_pending(reading.as_mut()).await);
        assert!(state.give_up());
        peer.write_all(&vec![1; BODY - 1]).unwrap();
        wait_for_unread(&socket, BODY as u64 - 1);
        let limit = tokio::time::timeout(Duration::from_secs(60), reading);
        assert!(matches!(
            limit.await.expect("it waits for a peer that was given up"),
            Err(ReceiveError::Closed)
        ));
    }

    #[tokio::test]
    async fn the_end_of_reading_is_not_taken_for_the_end_of_the_peer() {
        let (peer, receiver) = connected().await;
        let awaited = receiver.state.awaits(4);
        assert!(receiver.state.give_up());
        drop(awaited);
        let mut gone = Box::pin(receiver.peer_gone());
        receiver.transport.socket().readable().await.unwrap();
        assert!(is_pending(gone.as_mut()).await, "a request that is in hand would lose its answer");
        drop(peer);
    }

    /// Skips 64 MiB of input while another task counts how often it gets to run.
    async fn read_a_lot() -> u64 {
        const BYTES: usize = 64 << 20;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let sender = std::thread::spawn(move || {
            let mut stream = std::net::TcpStream::connect(address).unwrap();
            stream.write_all(&vec![7; BYTES]).unwrap();
            stream
        });
        let (stream, peer) = listener.accept().await.unwrap();
        let state = Arc::new(ConnectionState::new(1, peer, 0));
        let windows = Budget::root("windows", 16 * WINDOW_BYTES as u64);
        let mut receiver =
            Receiver::new(Transport::plaintext(stream), state, windows.clone(), ChunkPool::of(WINDOW_BYTES));
        // Wait until the socket holds enough data for one poll to run for very long.
        let deadline = std::time::Instant::now() + Duration::from_secs(60);
        while rustix::io::ioctl_fionread(receiver.transport.socket()).unwrap() < 64 << 10 {
            assert!(std::time::Instant::now() < deadline, "nothing comes");
            std::thread::sleep(Duration::from_millis(1));
        }
        let turns = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&turns);
        let other = tokio::spawn(async move {
            loop {
                counted.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
            }
        });
        receiver.skip(BYTES).await.unwrap();
        other.abort();
        drop(sender.join().unwrap());
        assert!(matches!(receiver.ensure(1).await, Err(ReceiveError::Closed)));
        drop(receiver);
        assert_eq!(windows.used(), 0);
        turns.load(Ordering::Relaxed)
    }
}
