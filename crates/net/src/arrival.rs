//! Counts the unread bytes of a socket, and waits until many have arrived.
//!
//! With `SO_RCVLOWAT`, the kernel reports a socket as readable only when it holds that many bytes. They are then read at once,
//! while they are in the CPU's cache, into memory that is held only briefly.

use std::io;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::sockopt;

/// Whether the socket holds at least `bytes` unread bytes.
pub(super) fn has_arrived(socket: &TcpStream, bytes: usize) -> bool {
    rustix::io::ioctl_fionread(socket).is_ok_and(|unread| unread >= bytes as u64)
}

/// Waits until `bytes` more bytes are in the socket, or as many as its buffer surely holds, for at most `timeout`.
pub(super) async fn wait_for(socket: &TcpStream, bytes: usize, timeout: Duration) {
    if has_arrived(socket, bytes) {
        return;
    }
    // Wait for at most a quarter of the receive buffer's reported size, which includes the kernel's overhead for each
    // packet. The buffer grows with what is read from it; a higher `SO_RCVLOWAT` would enlarge it for any peer that declares
    // a large size.
    let bytes = bytes.min(SockRef::from(socket).recv_buffer_size().unwrap_or(0) / 4);
    let _low_water = LowWater::set(socket, bytes);
    // Check the socket's unread bytes again inside `try_io`. If too few have arrived, that clears Tokio's earlier readiness
    // of the socket.
    let look = || if has_arrived(socket, bytes) { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) };
    if socket.try_io(Interest::READABLE, look).is_err() {
        let _ = tokio::time::timeout(timeout, socket.readable()).await;
    }
}

/// A guard that raises `SO_RCVLOWAT`. While it lives, the socket is readable only with the requested number of bytes, at end
/// of stream, or when its buffer is full.
struct LowWater<'a>(&'a TcpStream);

impl<'a> LowWater<'a> {
    fn set(socket: &'a TcpStream, bytes: usize) -> Self {
        set_low_water(socket, bytes);
        LowWater(socket)
    }
}

impl Drop for LowWater<'_> {
    fn drop(&mut self) {
        set_low_water(self.0, 1);
    }
}

/// Sets `SO_RCVLOWAT` (socket(7)). If that fails, the socket is readable at every byte.
fn set_low_water(socket: &TcpStream, bytes: usize) {
    let _ = sockopt::set(socket, libc::SOL_SOCKET, libc::SO_RCVLOWAT, bytes);
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::pin::pin;
    use std::task::Poll;

    use super::*;
    use crate::receive::tests::connected;

    /// Asserts that a single byte wakes a task that waits for the socket.
    async fn assert_tells_of_one_byte(peer: &mut std::net::TcpStream, socket: &TcpStream) {
        while socket.try_read(&mut [0; 4096]).is_ok() {}
        let mut readable = pin!(socket.readable());
        let is_pending =
            std::future::poll_fn(|context| Poll::Ready(readable.as_mut().poll(context).is_pending()));
        assert!(is_pending.await);
        peer.write_all(&[1]).unwrap();
        tokio::time::timeout(Duration::from_secs(60), readable).await.expect("a byte has come").unwrap();
    }

    /// A timeout longer than any test takes, so a test that finishes did not wait for it.
    const LONG: Duration = Duration::from_secs(600);
    const SHORT: Duration = Duration::from_millis(10);

    #[tokio::test]
    async fn much_is_waited_for_and_then_every_byte_counts_again() {
        const BYTES: usize = 20_000;
        let (mut peer, receiver) = connected().await;
        let socket = receiver.transport.socket();
        let sender = std::thread::spawn(move || {
            for _ in 0..10 {
                peer.write_all(&[1; BYTES / 10]).unwrap();
                std::thread::sleep(Duration::from_millis(1));
            }
            peer
        });
        wait_for(socket, BYTES, LONG).await;
        assert!(has_arrived(socket, BYTES) && !has_arrived(socket, BYTES + 1));
        assert_tells_of_one_byte(&mut sender.join().unwrap(), socket).await;
    }

    #[tokio::test]
    async fn a_peer_that_sends_too_little_is_not_waited_for_long() {
        let (mut peer, receiver) = connected().await;
        let socket = receiver.transport.socket();
        peer.write_all(&[1; 10]).unwrap();
        wait_for(socket, 1000, SHORT).await;
        assert!(!has_arrived(socket, 1000));
        assert_tells_of_one_byte(&mut peer, socket).await;
    }

    #[tokio::test]
    async fn a_peer_that_has_gone_is_not_waited_for() {
        let (mut peer, receiver) = connected().await;
        let socket = receiver.transport.socket();
        let goes = std::thread::spawn(move || {
            peer.write_all(&[1; 10]).unwrap();
            std::thread::sleep(Duration::from_millis(5));
        });
        wait_for(socket, 1000, LONG).await;
        goes.join().unwrap();
    }

    #[tokio::test]
    async fn no_more_is_waited_for_than_the_socket_takes_and_it_does_not_grow_for_it() {
        let (mut peer, receiver) = connected().await;
        let socket = receiver.transport.socket();
        peer.set_nonblocking(true).unwrap();
        while peer.write(&[1; 1000]).is_ok() {}
        let room = SockRef::from(socket).recv_buffer_size().unwrap();
        wait_for(socket, 10 << 20, SHORT).await;
        assert_eq!(SockRef::from(socket).recv_buffer_size().unwrap(), room);
    }
}
