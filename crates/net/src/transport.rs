//! The byte stream of a connection: reads, writes and file ranges. Nothing above it touches the socket.
//!
//! After a TLS handshake the same calls carry the session's plaintext.
//!
//! Reads use poll functions, which respect Tokio's cooperative budget; a loop over `try_*` calls must yield. A short
//! read means that the socket is drained, so the transport clears Tokio's readiness, which saves a read that would
//! fail.

use std::io::{self, IoSlice, IoSliceMut, Write};
use std::os::fd::BorrowedFd;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::net::{RecvFlags, SendFlags, Shutdown};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::buffers::{Buffers, SocketBuffers, Stall};
use crate::progress::ConnectionState;
use crate::tls::Session;
use crate::{arrival, sockopt};

/// The maximum bytes of a file passed to one `sendfile` call.
const SEND_WINDOW_BYTES: usize = 512 * 1024;

/// About what the kernel counts for a queued segment in addition to its bytes.
const SEGMENT_OVERHEAD_BYTES: usize = 1024;

/// How often to poll for a close while unread bytes keep the socket readable.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A connected byte stream. One task uses it at a time.
#[derive(Debug)]
pub struct Transport {
    stream: TcpStream,
    send_blocked: AtomicBool,
    buffers: Option<Buffers>,
    tls: OnceLock<Box<AssertUnwindSafe<Session>>>,
}

impl Transport {
    /// Wraps a TCP stream, which is unencrypted until a handshake of [`crate::tls`] has run on it.
    pub fn plaintext(stream: TcpStream) -> Self {
        Transport { stream, send_blocked: AtomicBool::new(false), buffers: None, tls: OnceLock::new() }
    }

    /// Installs a TLS session, through which all later reads and writes pass.
    pub(crate) fn secure(&self, mut session: Session) {
        session.unsent_limit = sockopt::unsent_limit(&self.stream);
        assert!(self.tls.set(Box::new(AssertUnwindSafe(session))).is_ok(), "a connection has one handshake");
    }

    /// For how long a TLS session has held a partial, unread or unsent record without progress.
    pub fn tls_stalled_for(&self) -> Option<Duration> {
        self.tls.get()?.stalled_for()
    }

    /// The cipher suite and the protocol of a TLS session, under Java's names.
    pub fn tls_cipher(&self) -> Option<(String, String)> {
        self.tls.get()?.cipher()
    }

    /// Whether the runtime has seen the peer close or reset the connection. Any thread may call it.
    pub fn is_closed_by_peer(&self) -> bool {
        let ready = std::pin::pin!(self.stream.ready(Interest::READABLE));
        match ready.poll(&mut Context::from_waker(std::task::Waker::noop())) {
            Poll::Ready(ready) => ready.map_or(true, tokio::io::Ready::is_read_closed),
            Poll::Pending => false,
        }
    }

    /// Counts the socket's queues against the shared memory limit `total`.
    pub fn with_buffers(mut self, total: &Arc<SocketBuffers>) -> Self {
        self.buffers = Some(Buffers::new(total, &self.stream));
        self
    }

    /// Gives the socket's buffers their ceilings while the memory for all sockets is short, and lifts those afterwards. Call it
    /// a few times a second, after `measure_queues` of all sockets.
    pub fn rebalance_buffers(&self) {
        if let Some(buffers) = &self.buffers {
            buffers.rebalance(&self.stream);
        }
    }

    /// Whether the kernel may have dropped segments from the peer for lack of space in the receive buffer.
    pub(crate) fn may_have_dropped(&self) -> bool {
        self.buffers.as_ref().is_some_and(|buffers| buffers.may_have_dropped(&self.stream))
    }

    #[cfg(test)]
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.measure_queues().into_iter().map(u64::from).sum()
    }

    /// Measures the kernel memory in the socket's receive queue and send queue, in bytes. It includes any room that is kept for
    /// dropped segments.
    pub(crate) fn measure_queues(&self) -> [u32; 2] {
        match &self.buffers {
            Some(buffers) => buffers.queued_bytes(&self.stream),
            None => sockopt::queued_bytes(&self.stream),
        }
    }

    /// Whether the limit on all socket buffers needs the memory of this stalled connection. The caller must then close it.
    pub(crate) fn is_evicted(&self, stall: Stall) -> bool {
        self.buffers.as_ref().is_some_and(|buffers| buffers.evicts(&self.stream, stall))
    }

    /// Makes closing reset the connection, so that the kernel drops unsent data at once.
    pub fn reset_on_close(&self) -> io::Result<()> {
        socket2::SockRef::from(&self.stream).set_linger(Some(Duration::ZERO))
    }

    /// Lets this connection's socket buffers grow even if those of other connections have taken all that they may. A broker
    /// calls it for the connections that carry replication.
    pub fn prefer_buffers(&self) {
        if let Some(buffers) = &self.buffers {
            buffers.prefer();
        }
    }

    /// Calls `send` with as many of `length` bytes as the limit on all socket buffers admits, and with whether the send is
    /// metered. The kernel must not hold back a metered send, because its bytes could keep the socket from becoming writable.
    fn send_admitted(
        &self,
        length: usize,
        send: impl FnOnce(usize, bool) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let Some(buffers) = &self.buffers else { return send(length, false) };
        let sent = if buffers.admit(&self.stream) {
            let fitting =
                |free: usize| free.saturating_sub(SEGMENT_OVERHEAD_BYTES).max(SEGMENT_OVERHEAD_BYTES);
            self.send_capacity(length + SEGMENT_OVERHEAD_BYTES, None)
                .and_then(|free| send(length.min(fitting(free)), true))
        } else {
            send(length, false)
        };
        sent.inspect(|count| buffers.sent(&self.stream, *count))
    }

    pub(crate) fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(tls) = self.tls.get()
            && ready!(tls.poll_buffered(context))?
        {
            return Poll::Ready(Ok(()));
        }
        self.stream.poll_read_ready(context)
    }

    pub(crate) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.tls.get() {
            Some(tls) => tls.try_read(self, &mut [IoSliceMut::new(buffer)], false),
            None => self.read_socket(buffer),
        }
    }

    /// Waits for the socket's first byte without reading it. False if the peer closes instead.
    pub(crate) async fn has_first_byte(&self) -> bool {
        matches!(self.stream.peek(&mut [0]).await, Ok(1..))
    }

    /// Peeks at the socket's raw bytes without consuming them.
    pub(crate) fn peek_socket(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream
            .try_io(Interest::READABLE, || Ok(rustix::net::recv(&self.stream, buffer, RecvFlags::PEEK)?.0))
    }

    /// Reads the socket's raw bytes, which are encrypted under TLS.
    pub(crate) fn read_socket(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_with(buffer.len(), || Ok(rustix::net::recv(&self.stream, buffer, RecvFlags::empty())?.0))
    }

    /// Reads into `slices`, which the caller will go on to fill.
    pub(crate) fn try_read_vectored(&self, slices: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        if let Some(tls) = self.tls.get() {
            return tls.try_read(self, slices, true);
        }
        let capacity = slices.iter().map(|slice| slice.len()).sum();
        self.read_with(capacity, || Ok(rustix::io::readv(&self.stream, slices)?))
    }

    fn read_with(&self, capacity: usize, read: impl FnOnce() -> io::Result<usize>) -> io::Result<usize> {
        let Some(buffers) = &self.buffers else { return try_read(&self.stream, capacity, read) };
        let count = try_read(&self.stream, capacity, || {
            buffers.prepare_read(&self.stream, capacity);
            read()
        })?;
        buffers.received(&self.stream, count);
        Ok(count)
    }

    /// Whether `bytes` bytes can be read without waiting.
    pub(crate) fn has_arrived(&self, bytes: usize) -> bool {
        arrival::has_arrived(&self.stream, self.missing(bytes))
    }

    /// The number of raw bytes that the socket must hold so that `bytes` plaintext bytes can be read.
    fn missing(&self, bytes: usize) -> usize {
        self.tls.get().map_or(bytes, |tls| tls.missing(bytes))
    }

    /// Waits up to `timeout` for `bytes` bytes, without reading them.
    pub(crate) fn await_arrival(&self, bytes: usize, timeout: Duration) -> impl Future<Output = ()> {
        arrival::wait_for(&self.stream, self.missing(bytes), timeout)
    }

    /// Returns when the read side has closed; a little later if unread bytes precede the end. Cancel-safe.
    pub(crate) async fn read_closed(&self) {
        if !matches!(self.stream.peek(&mut [0]).await, Ok(1..)) {
            return;
        }
        // Unread bytes keep the socket readable, so check periodically whether the peer has closed it.
        while self.stream.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed()) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    pub(crate) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        Ok(rustix::net::shutdown(&self.stream, how)?)
    }

    /// Whether sending on this socket is blocked until the peer reads.
    pub(crate) fn is_send_blocked(&self) -> bool {
        self.send_blocked.load(Ordering::Relaxed)
    }

    /// Whether a blocked send still could not continue. The peer may have read while this process got no CPU time.
    pub(crate) fn waits_for_reader(&self) -> bool {
        self.is_send_blocked() && !sockopt::is_writable(&self.stream)
    }

    /// After a send has returned `WouldBlock`, waits until another attempt may succeed.
    pub async fn writable(&self) -> io::Result<()> {
        self.send_blocked.store(true, Ordering::Relaxed);
        let ready = std::future::poll_fn(|context| self.stream.poll_write_ready(context)).await;
        self.send_blocked.store(false, Ordering::Relaxed);
        ready
    }

    /// Sends raw bytes to the socket. Under TLS they must already be encrypted.
    pub(crate) fn send_socket(&self, bytes: &[u8], flags: SendFlags) -> io::Result<usize> {
        let flags = flags | sockopt::NO_SIGNAL;
        self.stream.try_io(Interest::WRITABLE, || Ok(rustix::net::send(&self.stream, bytes, flags)?))
    }

    /// Estimates how many bytes the socket would accept now. Returns `WouldBlock` if that is less than `enough` and the
    /// socket is not writable.
    pub(crate) fn send_capacity(&self, enough: usize, unsent_limit: Option<usize>) -> io::Result<usize> {
        self.stream.try_io(Interest::WRITABLE, || {
            let allowed =
                unsent_limit.map_or(usize::MAX, |it| it.saturating_sub(sockopt::unsent_bytes(&self.stream)));
            match sockopt::free_send_bytes(&self.stream).min(allowed) {
                free if free >= enough || sockopt::is_writable(&self.stream) => Ok(free),
                _ => Err(io::ErrorKind::WouldBlock.into()),
            }
        })
    }

    fn send_some(&self, bytes: &[u8], more: bool) -> io::Result<usize> {
        self.send_admitted(bytes.len(), |length, is_metered| {
            let more = more && !is_metered;
            match self.tls.get() {
                Some(tls) => tls.try_send(self, length, more, |window| {
                    window.copy_from_slice(&bytes[..window.len()]);
                    Ok(window.len())
                }),
                None => {
                    self.send_socket(&bytes[..length], if more { sockopt::MORE } else { SendFlags::empty() })
                }
            }
        })
    }

    /// Sends as much of `bytes` as the socket takes without a wait. The next send must begin with the rest.
    pub fn try_send(&self, bytes: &[u8]) -> io::Result<usize> {
        match self.send_some(bytes, false) {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                Ok(0)
            }
            sent => sent,
        }
    }

    /// Sends all of `bytes`. With `more` the kernel holds back a last short packet, since a file range follows.
    /// Not cancel-safe: a cancelled send leaves half a frame on the wire, so the connection must end.
    pub async fn send_bytes(&self, state: &ConnectionState, mut bytes: &[u8], more: bool) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.send_some(bytes, more) {
                Ok(count) => {
                    bytes = &bytes[count..];
                    state.progressed_if_holding();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable().await?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Sends all of `parts` in few system calls. Not cancel-safe, like [`Transport::send_bytes`].
    pub async fn send_vectored(&self, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        /// The kernel's limit on the number of slices in one vectored send.
        const MAX_PARTS: usize = 1024;
        while !parts.is_empty() {
            let some = &parts[..parts.len().min(MAX_PARTS)];
            let whole = some.iter().map(|part| part.len()).sum();
            let sent = self.send_admitted(whole, |length, _| match self.tls.get() {
                Some(tls) => tls.try_send(self, length, false, |mut window| window.write_vectored(some)),
                None if length < whole => {
                    self.send_socket(&some[0][..length.min(some[0].len())], SendFlags::empty())
                }
                None => self.stream.try_io(Interest::WRITABLE, || {
                    Ok(rustix::net::sendmsg(&self.stream, some, &mut Default::default(), sockopt::NO_SIGNAL)?)
                }),
            });
            match sent {
                Ok(count) => IoSlice::advance_slices(&mut parts, count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable().await?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Sends up to `length` bytes of `file` from `position` on; without TLS, they are not copied into this process. It may block on
    /// reading the file, but never waits for the socket. It fails with `UnexpectedEof` if the file is shorter.
    /// Returns the bytes sent, or `WouldBlock`. The next send must begin with the unsent bytes.
    pub fn try_send_file(&self, file: BorrowedFd<'_>, mut position: u64, length: u64) -> io::Result<u64> {
        let window = length.min(SEND_WINDOW_BYTES as u64) as usize;
        let sent = self.send_admitted(window, |window, _| match self.tls.get() {
            Some(tls) => {
                tls.try_send(self, window, false, |window| Ok(rustix::io::pread(file, window, position)?))
            }
            None => self
                .stream
                .try_io(Interest::WRITABLE, || sockopt::send_file(&self.stream, file, &mut position, window)),
        });
        match sent {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(0),
            sent => sent.map(|count| count as u64),
        }
    }

    #[cfg(test)]
    pub(crate) fn socket(&self) -> &TcpStream {
        &self.stream
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        // The kernel would keep a blocked send queue for minutes, outside the total, and its last message is incomplete anyway.
        if self.buffers.is_some() && self.is_send_blocked() {
            let _ = self.reset_on_close();
        }
        if let Some(tls) = self.tls.get() {
            tls.close(self);
        }
    }
}

/// Reads with `read`, whose buffer has `capacity` bytes. A short read has drained the socket, so Tokio's readiness is cleared
/// as if a further read had returned `WouldBlock`.
fn try_read(
    stream: &TcpStream,
    capacity: usize,
    read: impl FnOnce() -> io::Result<usize>,
) -> io::Result<usize> {
    let mut drained = None;
    let outcome = stream.try_io(Interest::READABLE, || match read()? {
        count if (1..capacity).contains(&count) => {
            drained = Some(count);
            Err(io::ErrorKind::WouldBlock.into())
        }
        count => Ok(count),
    });
    drained.map_or(outcome, Ok)
}
