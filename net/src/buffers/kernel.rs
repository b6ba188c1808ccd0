//! Gives a socket buffer its size, also beyond `net.core.rmem_max` and `wmem_max`.
//!
//! Those cap `SO_RCVBUF` and `SO_SNDBUF`, at 208 KiB on most systems. TCP's own tuning has the far higher limits of
//! `net.ipv4.tcp_rmem` and `tcp_wmem`. From Linux 5.14 on, a buffer can be handed back to it:
//!
//! - A receive buffer grows at once to hold `SO_RCVLOWAT`, and is then locked again.
//! - A send buffer stays with the kernel while its size covers the most that the kernel would choose.

use std::io;
use std::sync::LazyLock;

use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::TcpStream;

use super::Direction;
use crate::sockopt;

const SEND_LOCK: usize = 1;
const RECEIVE_LOCK: usize = 2;

/// The largest send buffer that the kernel chooses.
static MAX_TUNED_SEND_BYTES: LazyLock<usize> = LazyLock::new(|| {
    let sizes = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_wmem").unwrap_or_default();
    sizes.split_whitespace().nth(2).and_then(|it| it.parse().ok()).unwrap_or(usize::MAX)
});

/// Limits a buffer to `bytes`, and makes it as large as the kernel allows within that.
pub(super) fn set_size(socket: &TcpStream, direction: Direction, bytes: u32) {
    // After an error, the socket is closed or its buffer stays at the kernel's cap.
    let _ = match direction {
        Direction::Send => set_send_size(socket, bytes as usize),
        Direction::Receive => set_receive_size(socket, bytes as usize),
    };
}

fn set_send_size(socket: &TcpStream, bytes: usize) -> io::Result<()> {
    let options = SockRef::from(socket);
    options.set_send_buffer_size(bytes / 2)?;
    if bytes >= *MAX_TUNED_SEND_BYTES && options.send_buffer_size()? < *MAX_TUNED_SEND_BYTES {
        sockopt::lock_buffers(socket, RECEIVE_LOCK)?;
    }
    Ok(())
}

fn set_receive_size(socket: &TcpStream, bytes: usize) -> io::Result<()> {
    let options = SockRef::from(socket);
    options.set_recv_buffer_size(bytes / 2)?;
    // The kernel adds its overhead to the low-water mark, which doubles it on most devices but can be far more.
    for low_water in [bytes / 2, bytes / 4, bytes / 8] {
        if options.recv_buffer_size()? >= low_water || grow_receive_buffer(socket, low_water).is_err() {
            break;
        }
        if options.recv_buffer_size()? > bytes {
            options.set_recv_buffer_size(bytes / 2)?;
        }
    }
    sockopt::clamp_window(socket, bytes)
}

fn grow_receive_buffer(socket: &TcpStream, low_water: usize) -> io::Result<()> {
    let locks = sockopt::buffer_locks(socket)?;
    sockopt::lock_buffers(socket, locks & SEND_LOCK)?;
    // A reader that is waiting with a mark of its own only wakes earlier.
    let set_mark = |bytes| sockopt::set(socket, libc::SOL_SOCKET, libc::SO_RCVLOWAT, bytes);
    set_mark(low_water).and(set_mark(1)).and(sockopt::lock_buffers(socket, locks))
}

/// The settings without which buffers that may have `bytes` stay smaller than the kernel's own tuning would make them. With
/// `for_many`, that includes the send buffers whose share is too small to hand them back.
pub(super) fn missing_sysctls(bytes: u32, for_many: bool) -> Option<String> {
    let (socket, option) = (Socket::new(Domain::IPV4, Type::STREAM, None).ok()?, bytes as usize / 2);
    socket.set_recv_buffer_size(option).and_then(|()| socket.set_send_buffer_size(option)).ok()?;
    let can_tune = sockopt::buffer_locks(&socket).is_ok();
    let can_receive = can_tune || socket.recv_buffer_size().ok()? >= option;
    let can_send = (can_tune && !for_many && *MAX_TUNED_SEND_BYTES <= bytes as usize)
        || socket.send_buffer_size().ok()? >= option;
    (!can_receive || !can_send).then(|| format!("net.core.rmem_max={option} net.core.wmem_max={option}"))
}
