//! The socket calls that only Linux has.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use libc::{c_int, socklen_t};
use rustix::io::Errno;
use rustix::net::SendFlags;

use super::Arrivals;

/// The send flag that makes the kernel hold back a last short packet, because more data follows.
pub(crate) const MORE: SendFlags = SendFlags::MORE;
/// The send flag that makes a send to a closed peer return an error instead of raising SIGPIPE.
pub(crate) const NO_SIGNAL: SendFlags = SendFlags::NOSIGNAL;

const SO_BUF_LOCK: c_int = 72;

/// Chooses the buffers that the kernel does not tune: 1 is the send buffer, and 2 the receive buffer. It requires Linux 5.14.
pub(crate) fn lock_buffers(socket: &impl AsFd, locks: usize) -> io::Result<()> {
    super::set(socket, libc::SOL_SOCKET, SO_BUF_LOCK, locks)
}

/// The buffers that the kernel does not tune, as for [`lock_buffers`].
pub(crate) fn buffer_locks(socket: &impl AsFd) -> io::Result<usize> {
    get(socket, libc::SOL_SOCKET, SO_BUF_LOCK).map(|[locks]| locks as usize)
}

/// Limits the TCP receive window that the socket advertises to `bytes`.
pub(crate) fn clamp_window(socket: &impl AsFd, bytes: usize) -> io::Result<()> {
    super::set(socket, libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, bytes)
}

/// `TCP_NOTSENT_LOWAT`, if it is set.
pub(crate) fn unsent_limit(socket: &impl AsFd) -> Option<usize> {
    let limit = socket2::SockRef::from(socket).tcp_notsent_lowat().ok();
    limit.filter(|bytes| *bytes > 0).map(|bytes| bytes as usize)
}

/// Sends up to `bytes` bytes of `file`, and advances `offset` past what was sent.
pub(crate) fn send_file(
    socket: &impl AsFd,
    file: BorrowedFd<'_>,
    offset: &mut u64,
    bytes: usize,
) -> io::Result<usize> {
    match rustix::fs::sendfile(socket, file, Some(&mut *offset), bytes) {
        // The file system has no splice support, or a seccomp profile denies the call.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM) => {
            super::copy_file(socket, file, offset, bytes)
        }
        sent => Ok(sent?),
    }
}

/// Kernel memory in the receive queue and in the send queue: `r` and `w` of `ss -m`. The second value is `rb`. All are zero if
/// the kernel does not report them.
pub(crate) fn queued_bytes_and_receive_size(socket: &impl AsFd) -> ([u32; 2], u32) {
    let [receive, receive_size, _, _, _, send] = memory_info(socket);
    ([receive, send], receive_size)
}

/// The free space in the socket's send buffer, in bytes. Zero if the kernel does not report it.
pub(crate) fn free_send_bytes(socket: &impl AsFd) -> usize {
    let [_, _, _, size, _, queued] = memory_info(socket);
    size.saturating_sub(queued) as usize
}

/// The bytes of the send queue that have not left yet, which `TCP_NOTSENT_LOWAT` limits. Zero if the kernel does not report it.
pub(crate) fn unsent_bytes(socket: &impl AsFd) -> usize {
    const SIOCOUTQNSD: libc::Ioctl = 0x894b;
    let mut bytes: c_int = 0;
    // SAFETY: the socket's descriptor is open, and this ioctl writes one `c_int`.
    unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), SIOCOUTQNSD, &raw mut bytes) };
    bytes.max(0) as usize
}

/// Reads `TCP_INFO`. A field is zero if the kernel does not report it.
pub(crate) fn arrivals(socket: &impl AsFd) -> Arrivals {
    // The positions in `struct tcp_info`, in units of 32 bits.
    const SND_MSS: usize = 4;
    const RCV_MSS: usize = 5;
    const LAST_DATA_RECV: usize = 13;
    const DATA_SEGS_IN: usize = 38;
    let info = get(socket, libc::IPPROTO_TCP, libc::TCP_INFO).unwrap_or([0; DATA_SEGS_IN + 1]);
    let segment_bytes = info[SND_MSS].max(info[RCV_MSS]);
    Arrivals { segments: info[DATA_SEGS_IN], segment_bytes, silence_ms: info[LAST_DATA_RECV] }
}

/// The first fields of `SO_MEMINFO` (sock_diag(7)).
fn memory_info(socket: &impl AsFd) -> [u32; 6] {
    get(socket, libc::SOL_SOCKET, libc::SO_MEMINFO).unwrap_or_default()
}

fn get<const N: usize>(socket: &impl AsFd, level: c_int, name: c_int) -> io::Result<[u32; N]> {
    let mut values = [0_u32; N];
    let (descriptor, mut length) = (socket.as_fd().as_raw_fd(), size_of_val(&values) as socklen_t);
    // SAFETY: the descriptor is open, and the kernel writes at most `length` bytes, which is the size of `values`.
    match unsafe { libc::getsockopt(descriptor, level, name, values.as_mut_ptr().cast(), &mut length) } {
        0 => Ok(values),
        _ => Err(io::Error::last_os_error()),
    }
}
