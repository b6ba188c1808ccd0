//! Linux socket options that `socket2` and `rustix` do not offer.
#![expect(unsafe_code, reason = "no library has these options")]

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use libc::{c_int, socklen_t};

/// Which buffer sizes the kernel must not tune (Linux 5.14).
pub(crate) const SO_BUF_LOCK: c_int = 72;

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

/// Kernel memory in the receive queue and in the send queue: `r` and `w` of `ss -m`. Zero if the kernel does not tell.
pub(crate) fn queued_bytes(socket: &impl AsFd) -> [u32; 2] {
    let [receive, _, _, _, _, send] = memory_info(socket);
    [receive, send]
}

/// The send buffer's size less what is queued in it. Zero if the kernel does not tell.
pub(crate) fn free_send_bytes(socket: &impl AsFd) -> usize {
    let [_, _, _, size, _, queued] = memory_info(socket);
    size.saturating_sub(queued) as usize
}

/// The bytes of the send queue that have not left yet, which `TCP_NOTSENT_LOWAT` limits. Zero if the kernel does not tell.
pub(crate) fn unsent_bytes(socket: &impl AsFd) -> usize {
    const SIOCOUTQNSD: libc::Ioctl = 0x894b;
    let mut bytes: c_int = 0;
    // SAFETY: the descriptor is open, and this request writes one `c_int`.
    unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), SIOCOUTQNSD, &raw mut bytes) };
    bytes.max(0) as usize
}

/// Whether the socket is writable or has failed. If not, the kernel will signal when it is, as after a failed send.
pub(crate) fn is_writable(socket: &impl AsFd) -> bool {
    let mut entry = libc::pollfd { fd: socket.as_fd().as_raw_fd(), events: libc::POLLOUT, revents: 0 };
    // SAFETY: the pointer is that of one live `pollfd`.
    unsafe { libc::poll(&raw mut entry, 1, 0) != 0 }
}

/// The first fields of `SO_MEMINFO` (sock_diag(7)).
fn memory_info(socket: &impl AsFd) -> [u32; 6] {
    let mut info = [0_u32; 6];
    let (descriptor, mut length) = (socket.as_fd().as_raw_fd(), size_of_val(&info) as socklen_t);
    // SAFETY: the descriptor is open, and the kernel writes at most `length` bytes, which is the size of `info`.
    unsafe {
        libc::getsockopt(
            descriptor,
            libc::SOL_SOCKET,
            libc::SO_MEMINFO,
            info.as_mut_ptr().cast(),
            &mut length,
        )
    };
    info
}
