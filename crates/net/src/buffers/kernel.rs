//! Fixes the size of a socket buffer, and hands the buffer back to the kernel's tuning, which is possible from Linux 5.14 on.
//!
//! `net.core.rmem_max` caps `SO_RCVBUF`, at 208 KiB on most systems. A receive buffer gets a larger size through `SO_RCVLOWAT`:
//! while the kernel tunes the buffer, it grows at once to hold that many bytes.

use std::io;
use std::sync::OnceLock;

use socket2::SockRef;
use tokio::net::TcpStream;

use super::Direction;
use crate::sockopt;

/// The window of a small buffer is limited only by its free space. A clamped window grows again only when data arrives, and a
/// peer sends none into a window below its segment size, which can be 64 KiB.
const MIN_CLAMP_BYTES: usize = 128 << 10;

pub(super) fn size(socket: &TcpStream, direction: Direction) -> u32 {
    let bytes = match direction {
        Direction::Receive => SockRef::from(socket).recv_buffer_size(),
        Direction::Send => SockRef::from(socket).send_buffer_size(),
    };
    bytes.unwrap_or(0) as u32
}

/// Limits a buffer to `bytes`, and makes it as large as the kernel allows within that.
pub(super) fn set_size(socket: &TcpStream, direction: Direction, bytes: u32) {
    // After an error, the socket is closed or its buffer stays at the kernel's cap.
    let _ = match direction {
        Direction::Receive => set_receive_size(socket, bytes as usize),
        Direction::Send => SockRef::from(socket).set_send_buffer_size(bytes as usize / 2),
    };
}

/// Whether [`set_size`] can give a receive buffer more than `net.core.rmem_max`. An older kernel would shrink it for good.
pub(super) fn can_set_large_sizes(socket: &TcpStream) -> bool {
    static HAS_LOCKS: OnceLock<bool> = OnceLock::new();
    *HAS_LOCKS.get_or_init(|| sockopt::buffer_locks(socket).is_ok())
}

/// Lets the kernel tune a buffer again, starting from `bytes`. An older kernel keeps that size.
pub(super) fn tune_from(socket: &TcpStream, direction: Direction, bytes: u32) {
    set_size(socket, direction, bytes);
    let _ = unlock(socket, direction);
}

/// Makes a receive buffer that the kernel tunes large enough for `payload_bytes`.
pub(super) fn make_room(socket: &TcpStream, payload_bytes: usize) {
    // A reader that is waiting with a mark of its own only wakes earlier.
    for mark in [payload_bytes, 1] {
        let _ = sockopt::set(socket, libc::SOL_SOCKET, libc::SO_RCVLOWAT, mark);
    }
}

fn set_receive_size(socket: &TcpStream, bytes: usize) -> io::Result<()> {
    let options = SockRef::from(socket);
    options.set_recv_buffer_size(bytes / 2)?;
    // The kernel adds its overhead to the low-water mark, which doubles it on most devices but can be far more.
    for payload_bytes in [bytes / 2, bytes / 4, bytes / 8] {
        if options.recv_buffer_size()? >= payload_bytes {
            break;
        }
        let Ok(locks) = unlock(socket, Direction::Receive) else { break };
        make_room(socket, payload_bytes);
        sockopt::lock_buffers(socket, locks)?;
        if options.recv_buffer_size()? > bytes {
            options.set_recv_buffer_size(bytes / 2)?;
        }
    }
    sockopt::clamp_window(socket, bytes.max(MIN_CLAMP_BYTES))
}

/// Returns the locks that the socket had.
fn unlock(socket: &TcpStream, direction: Direction) -> io::Result<usize> {
    const SEND_LOCK: usize = 1;
    const RECEIVE_LOCK: usize = 2;
    let locks = sockopt::buffer_locks(socket)?;
    let kept = if direction == Direction::Send { RECEIVE_LOCK } else { SEND_LOCK };
    sockopt::lock_buffers(socket, locks & kept).map(|()| locks)
}
