//! An established session: decrypts what the socket has and encrypts what it can take, several records per system call.
//!
//! Both happen in a window that is held only during the call. Between calls a session holds, under leases:
//! - at most one incoming record, partial or not yet read, because no read asks the socket for more than its caller takes;
//! - outgoing records that the socket did not take. That is rare, because only what fits in its buffer is encrypted.
//!
//! A read that gets no lease still takes the complete records that fit its caller's buffer, so small requests never wait.

use std::io::{self, IoSliceMut};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use std::{fmt, mem};

use parking_lot::Mutex;
use rustix::net::SendFlags;
use weir_budget::{Budget, ChunkPool, Holder, Lease, LeaseFuture};

use super::engine::{Engine, PLAINTEXT_BYTES, RECORD_BYTES, record_bytes, whole_records};
use super::error::{TlsError, explain};
use super::windows::Windows;
use crate::transport::Transport;

/// The memory of an idle session: rustls's state and keys. The peer's certificates are charged in addition.
pub(crate) const SESSION_BYTES: u64 = 5 * 1024;
/// The memory of one incoming record, in up to two allocations.
const INCOMING_BYTES: u64 = 24 * 1024;
/// The most plaintext bytes that are encrypted for one write to the socket.
const SEND_BYTES: usize = 8 * PLAINTEXT_BYTES;
/// The position in the encryption buffer at which plaintext begins. Encrypted records are written from the buffer's start,
/// and never overwrite unencrypted bytes.
const PLAINTEXT_START: usize = PLAINTEXT_BYTES + 1024;
/// The size of the buffer in which records are encrypted and decrypted. Each thread uses at most one at a
/// time.
pub const TLS_WINDOW_BYTES: usize = PLAINTEXT_START + SEND_BYTES;
/// For a send of up to this many bytes, the TLS session does not first ask the socket how much free space it has.
const SMALL_SEND_BYTES: usize = 4096;
/// The maximum number of socket reads in one read of a TLS session, so that TLS records without plaintext cannot keep a
/// thread busy.
const MAX_READS: usize = 16;

/// The memory budgets and the buffer pool that TLS sessions share.
#[derive(Debug, Clone)]
pub struct TlsMemory {
    sessions: Budget,
    pub(super) buffers: Budget,
    windows: Windows,
}

impl TlsMemory {
    /// Creates the memory that TLS sessions share. Session state is charged to the budget `sessions`, and buffered records
    /// to `buffers`. The caller accounts for [`TLS_WINDOW_BYTES`] per thread.
    pub fn new(sessions: Budget, buffers: Budget) -> Self {
        TlsMemory {
            sessions,
            buffers,
            windows: Windows { pool: ChunkPool::of(TLS_WINDOW_BYTES), are_kept: false },
        }
    }

    /// Lets each thread keep its encryption buffer until it ends, so that threads share no lock. A copy from
    /// [`TlsMemory::with_budgets`] does not inherit this, because it may serve threads for which no buffer is planned.
    #[must_use]
    pub fn kept_by_threads(mut self) -> Self {
        self.windows.are_kept = true;
        self
    }

    /// Returns a copy that charges TLS memory to other budgets, but shares the same pool of encryption buffers.
    #[must_use]
    pub fn with_budgets(&self, sessions: Budget, buffers: Budget) -> Self {
        TlsMemory { sessions, buffers, windows: Windows { are_kept: false, ..self.windows.clone() } }
    }
}

pub(crate) struct Session {
    state: Mutex<State>,
    memory: TlsMemory,
    connection: u64,
    /// The socket's `TCP_NOTSENT_LOWAT`.
    pub(crate) unsent_limit: Option<usize>,
    _lease: Lease,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

struct State {
    engine: Box<Engine>,
    /// Received bytes that rustls has not consumed: fragments of a handshake message, then a partial record.
    partial: Vec<u8>,
    /// Where the incomplete TLS record begins among the received bytes that rustls has not consumed.
    boundary: usize,
    /// Decrypted bytes that did not fit in the last read's buffer. Those from the index `taken` on are still unread.
    decrypted: Vec<u8>,
    taken: usize,
    incoming: Option<Lease>,
    keeps_incoming: bool,
    /// The pending request for memory to hold an incoming TLS record, while memory is short.
    starved: Option<LeaseFuture>,
    /// Encrypted TLS records that the socket has not accepted yet.
    unsent: Vec<u8>,
    /// The number of plaintext bytes in the encrypted records that wait for the socket. They are reported as sent once the
    /// socket has taken those records.
    accepted: usize,
    outgoing: Option<Lease>,
    /// The time at which the session last completed a TLS record's worth of bytes, and the bytes transferred since then. It
    /// is set only while the session holds a buffer.
    progress: Option<(Instant, usize)>,
    is_closed: bool,
    failure: Option<String>,
}

/// The caller's buffers, into which one read copies decrypted bytes.
struct Destination<'a, 'b> {
    slices: &'a mut [IoSliceMut<'b>],
    capacity: usize,
    filled: usize,
}

impl Destination<'_, '_> {
    /// Copies as much of `bytes` as fits, and returns how many bytes that was.
    fn put(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.capacity);
        let mut rest = &bytes[..count];
        while !rest.is_empty() {
            let part = rest.len().min(self.slices[0].len());
            self.slices[0][..part].copy_from_slice(&rest[..part]);
            IoSliceMut::advance_slices(&mut self.slices, part);
            rest = &rest[part..];
        }
        self.capacity -= count;
        self.filled += count;
        count
    }
}

impl Session {
    /// The cipher suite and the protocol, under Java's names.
    pub(crate) fn cipher(&self) -> Option<(String, String)> {
        let state = self.state.lock();
        let common = state.engine.common();
        let (suite, protocol) = (common.negotiated_cipher_suite()?.suite(), common.protocol_version()?);
        Some((format!("{suite:?}").replace("TLS13_", "TLS_"), format!("{protocol:?}").replace('_', ".")))
    }

    /// Creates a TLS session from the state of a finished handshake.
    pub(super) fn new(engine: Box<Engine>, memory: &TlsMemory, connection: u64) -> Result<Self, TlsError> {
        let certificates = engine.common().peer_certificates().unwrap_or_default();
        let extra: usize = certificates.iter().map(|it| 64 + it.len() * 5 / 4).sum();
        let holder = Holder::new("tls session", connection);
        let _lease = memory.sessions.try_lease(SESSION_BYTES + extra as u64, holder)?;
        let state = State {
            engine,
            partial: Vec::new(),
            boundary: 0,
            decrypted: Vec::new(),
            taken: 0,
            incoming: None,
            keeps_incoming: false,
            starved: None,
            unsent: Vec::new(),
            accepted: 0,
            outgoing: None,
            progress: None,
            is_closed: false,
            failure: None,
        };
        Ok(Session {
            state: Mutex::new(state),
            memory: memory.clone(),
            connection,
            unsent_limit: None,
            _lease,
        })
    }

    fn holder(&self) -> Holder {
        Holder::new("tls record", self.connection)
    }

    /// Returns `Ready(true)` if a read from the TLS session can complete without reading the socket. Returns `Pending` while
    /// the session waits for memory.
    pub(crate) fn poll_buffered(&self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let state = &mut *self.state.lock();
        if let Some(waiting) = &mut state.starved {
            let lease = ready!(Pin::new(waiting).poll(context));
            state.starved = None;
            state.incoming = Some(lease.map_err(TlsError::from)?);
            state.progress.get_or_insert_with(|| (Instant::now(), 0));
        }
        Poll::Ready(Ok(!state.decrypted.is_empty() || state.is_closed || state.failure.is_some()))
    }

    /// How many more bytes must arrive on the socket before `bytes` bytes of plaintext can be read, not counting the
    /// overhead of TLS records.
    pub(crate) fn missing(&self, bytes: usize) -> usize {
        // Report no missing bytes while the TLS session is in use or waits for memory, because it is then not waiting for
        // its peer.
        let Some(state) = self.state.try_lock().filter(|state| state.starved.is_none()) else { return 0 };
        match bytes.saturating_sub(state.decrypted.len() - state.taken) {
            0 => 0,
            missing => missing.saturating_sub(state.partial.len()).max(1),
        }
    }

    /// How long the TLS session has held a buffer without making progress.
    pub(crate) fn stalled_for(&self) -> Option<Duration> {
        self.state.try_lock()?.progress.map(|(since, _)| since.elapsed())
    }

    /// Reads plaintext like a non-blocking socket. `WouldBlock` does not imply that the socket is drained.
    ///
    /// A caller that `must_fill` its buffers holds memory until it has. The session keeps its lease for that long, because it
    /// could otherwise lose it to a connection that then waits for the caller's memory.
    pub(crate) fn try_read(
        &self,
        socket: &Transport,
        slices: &mut [IoSliceMut<'_>],
        must_fill: bool,
    ) -> io::Result<usize> {
        let state = &mut *self.state.lock();
        let capacity = slices.iter().map(|slice| slice.len()).sum();
        let mut out = Destination { slices, capacity, filled: 0 };
        state.taken += out.put(&state.decrypted[state.taken..]);
        if state.taken == state.decrypted.len() {
            (state.decrypted, state.taken) = (Vec::new(), 0);
        }
        let received = self.receive(state, socket, &mut out);
        state.keeps_incoming = must_fill && out.capacity > 0;
        if let Err(error) = self.settle(state, out.filled) {
            state.failure = Some(error.to_string());
        }
        if out.filled > 0 {
            return Ok(out.filled);
        }
        state.check()?;
        received?;
        if state.is_closed || capacity == 0 { Ok(0) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    fn receive(
        &self,
        state: &mut State,
        socket: &Transport,
        out: &mut Destination<'_, '_>,
    ) -> io::Result<()> {
        let mut window = None;
        for _ in 0..MAX_READS {
            // Do not read a part of a TLS record just to fill the last bytes of a buffer, because that costs two more system
            // calls.
            let is_full = out.capacity < if out.filled == 0 { 1 } else { PLAINTEXT_BYTES };
            if is_full || state.is_closed || state.failure.is_some() {
                break;
            }
            let window = window.get_or_insert_with(|| self.memory.windows.take());
            if state.incoming.is_none() {
                state.incoming = self.memory.buffers.try_lease(INCOMING_BYTES, self.holder()).ok();
            }
            let held = state.partial.len();
            let mut wanted = out.capacity.saturating_sub(held).min(TLS_WINDOW_BYTES - held);
            if state.incoming.is_some() {
                let record = &state.partial[state.boundary..];
                wanted =
                    wanted.max(record_bytes(record).min(RECORD_BYTES).saturating_sub(record.len())).max(1);
                state.starved = None;
            } else if let peeked @ 1.. = socket.peek_socket(&mut window[..wanted])? {
                wanted = whole_records(&window[..peeked]);
                if wanted == 0 {
                    if out.filled == 0 && state.starved.is_none() {
                        state.starved = Some(self.memory.buffers.lease(INCOMING_BYTES, self.holder()));
                    }
                    break;
                }
            }
            let count = socket.read_socket(&mut window[held..held + wanted])?;
            window[..held].copy_from_slice(&mem::take(&mut state.partial));
            state.is_closed = count == 0;
            state.decrypt(&mut window[..held + count], socket, out);
            if count < wanted {
                break;
            }
        }
        Ok(())
    }

    /// Resizes the session's memory leases to match its buffers, and records that `moved` bytes were transferred.
    fn settle(&self, state: &mut State, moved: usize) -> Result<(), TlsError> {
        if state.partial.is_empty() && state.decrypted.is_empty() {
            state.incoming.take_if(|_| !state.keeps_incoming);
        } else if state.incoming.is_none() {
            state.incoming = Some(self.memory.buffers.try_lease(INCOMING_BYTES, self.holder())?);
        }
        match (state.unsent.capacity() as u64 * 5 / 4, &mut state.outgoing) {
            (0, outgoing) => *outgoing = None,
            (bytes, Some(lease)) => lease.try_cover(bytes)?,
            (bytes, outgoing) => *outgoing = Some(self.memory.buffers.try_lease(bytes, self.holder())?),
        }
        state.progress = match state.progress {
            _ if state.incoming.is_none() && state.outgoing.is_none() => None,
            Some((since, bytes)) if bytes + moved < PLAINTEXT_BYTES => Some((since, bytes + moved)),
            _ => Some((Instant::now(), 0)),
        };
        Ok(())
    }

    /// Sends up to `length` bytes like a non-blocking socket. `fill` writes the first of them into its argument and returns
    /// their number. After `WouldBlock` the next call must offer the same bytes, which may be encrypted already.
    pub(crate) fn try_send(
        &self,
        socket: &Transport,
        length: usize,
        more: bool,
        fill: impl FnOnce(&mut [u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let state = &mut *self.state.lock();
        state.check()?;
        let sent = state.flush(socket).and_then(|()| {
            if state.accepted == 0 && length > 0 {
                self.encrypt_and_send(state, socket, length, more, fill)?;
            }
            Ok(mem::take(&mut state.accepted))
        });
        if let Err(error) = &sent
            && matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
            && state.decrypted.is_empty()
        {
            // After a failed send, read once more, because the peer may have sent a TLS alert with its reason for closing.
            let mut nowhere = [0];
            let slices = &mut [IoSliceMut::new(&mut nowhere)];
            let _ = self.receive(state, socket, &mut Destination { slices, capacity: 1, filled: 0 });
            state.decrypted = Vec::new();
            state.check()?;
            state.failure = Some(error.to_string());
        }
        self.settle(state, *sent.as_ref().unwrap_or(&0))?;
        sent
    }

    fn encrypt_and_send(
        &self,
        state: &mut State,
        socket: &Transport,
        length: usize,
        more: bool,
        fill: impl FnOnce(&mut [u8]) -> io::Result<usize>,
    ) -> io::Result<()> {
        let mut count = length.min(SEND_BYTES);
        if count > SMALL_SEND_BYTES {
            // Fill only seven eighths of the socket's free space, and leave the rest for the kernel's overhead per packet.
            let free = socket.send_capacity(2 * PLAINTEXT_BYTES, self.unsent_limit)? / 8 * 7;
            count = count.min(if free < PLAINTEXT_BYTES {
                free.max(SMALL_SEND_BYTES)
            } else {
                free - free % PLAINTEXT_BYTES
            });
        }
        let mut window = self.memory.windows.take();
        let count = fill(&mut window[PLAINTEXT_START..PLAINTEXT_START + count])?;
        let mut written = 0;
        for start in (0..count).step_by(PLAINTEXT_BYTES) {
            let (records, plaintext) = window.split_at_mut(PLAINTEXT_START + start);
            let plaintext = &plaintext[..PLAINTEXT_BYTES.min(count - start)];
            let encrypted =
                state.engine.encrypt(&mut state.partial, Some(plaintext), &mut records[written..]);
            written += encrypted.map_err(TlsError::from)?;
        }
        state.accepted = count;
        // Let the kernel hold back only small sends for more data, because held-back bytes must not keep the socket from
        // becoming writable.
        let flags =
            if more && length <= SMALL_SEND_BYTES { crate::sockopt::MORE } else { SendFlags::empty() };
        let sent = match socket.send_socket(&window[..written], flags) {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => 0,
            sent => sent?,
        };
        state.unsent = window[sent..written].to_vec();
        state.flush(socket)
    }

    /// Sends close_notify if the socket takes it at once.
    pub(crate) fn close(&self, socket: &Transport) {
        let (state, mut alert) = (&mut *self.state.lock(), [0; 128]);
        if state.failure.is_none()
            && state.unsent.is_empty()
            && !std::thread::panicking()
            && let Ok(count) = state.engine.encrypt(&mut state.partial, None, &mut alert)
        {
            let _ = socket.send_socket(&alert[..count], SendFlags::empty());
        }
    }
}

impl State {
    fn check(&self) -> Result<(), TlsError> {
        self.failure.clone().map_or(Ok(()), |reason| Err(TlsError::Rejected(reason)))
    }

    /// Decrypts the complete TLS records of `input`, and keeps an incomplete last record for the next call. `input` begins
    /// with the bytes that the previous call kept.
    fn decrypt(&mut self, input: &mut [u8], socket: &Transport, out: &mut Destination<'_, '_>) {
        // Find the record boundary before rustls processes the input, because it overwrites headers when it
        // joins fragments.
        let boundary = self.boundary + whole_records(&input[self.boundary..]);
        self.boundary = 0;
        let processed = self.engine.process(input, &mut self.unsent, &mut |plaintext| {
            let rest = &plaintext[out.put(plaintext)..];
            self.decrypted.reserve_exact(rest.len());
            self.decrypted.extend_from_slice(rest);
        });
        match processed {
            Ok(processed) if processed.is_closed => self.is_closed = true,
            Ok(processed) if input.len() - processed.consumed > RECORD_BYTES => {
                self.failure =
                    Some(format!("a message after the TLS handshake exceeds {RECORD_BYTES} bytes"));
            }
            Ok(processed) => {
                self.partial = input[processed.consumed..].to_vec();
                self.boundary = boundary.saturating_sub(processed.consumed);
            }
            Err(error) => self.failure = Some(explain(&error)),
        }
        // Any output from processing received records is a TLS alert. If the socket does not take it now, the next send
        // flushes it.
        if self.accepted == 0 {
            let _ = self.flush(socket);
        }
    }

    fn flush(&mut self, socket: &Transport) -> io::Result<()> {
        while !self.unsent.is_empty() {
            let sent = socket.send_socket(&self.unsent, SendFlags::empty())?;
            self.unsent.drain(..sent);
        }
        self.unsent = Vec::new();
        Ok(())
    }
}
