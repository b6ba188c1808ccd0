//! Socket calls that `socket2` and `rustix` do not offer, or offer only on Linux.
#![expect(unsafe_code, reason = "no library has these options")]

#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "portable.rs")]
mod system;

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use libc::{c_int, socklen_t};

pub(crate) use self::system::{
    MORE, NO_SIGNAL, arrivals, buffer_locks, clamp_window, free_send_bytes, lock_buffers,
    queued_bytes_and_receive_size, send_file, unsent_bytes, unsent_limit,
};

/// What the kernel knows about the data segments from a socket's peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Arrivals {
    /// The number that have arrived, including dropped ones.
    pub(crate) segments: u32,
    /// An estimate of their largest size.
    pub(crate) segment_bytes: u32,
    /// The time since the socket last accepted one.
    pub(crate) silence_ms: u32,
}

/// Sends up to `bytes` bytes of `file` through a buffer, and advances `offset` past what was sent. It is not inlined, so that only
/// its callers have that buffer on their stacks.
#[inline(never)]
pub(crate) fn copy_file(
    socket: &impl AsFd,
    file: BorrowedFd<'_>,
    offset: &mut u64,
    bytes: usize,
) -> io::Result<usize> {
    let mut window = [0; 16 * 1024];
    let length = bytes.min(window.len());
    let read = rustix::io::pread(file, &mut window[..length], *offset)?;
    let sent = rustix::net::send(socket, &window[..read], NO_SIGNAL)?;
    *offset += sent as u64;
    Ok(sent)
}

/// Kernel memory in the receive queue and in the send queue.
pub(crate) fn queued_bytes(socket: &impl AsFd) -> [u32; 2] {
    queued_bytes_and_receive_size(socket).0
}

/// Sets an integer option.
pub(crate) fn set(socket: &impl AsFd, level: c_int, name: c_int, value: usize) -> io::Result<()> {
    let value = c_int::try_from(value).unwrap_or(c_int::MAX);
    let (descriptor, length) = (socket.as_fd().as_raw_fd(), size_of_val(&value) as socklen_t);
    // SAFETY: the descriptor is open for as long as `socket`, and the pointer and length are those of a live `c_int`.
    match unsafe { libc::setsockopt(descriptor, level, name, (&raw const value).cast(), length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Whether the socket is writable or has failed. If not, the kernel will signal when it is, as after a failed send.
pub(crate) fn is_writable(socket: &impl AsFd) -> bool {
    let mut entry = libc::pollfd { fd: socket.as_fd().as_raw_fd(), events: libc::POLLOUT, revents: 0 };
    // SAFETY: the pointer is that of one live `pollfd`.
    unsafe { libc::poll(&raw mut entry, 1, 0) != 0 }
}
