//! Stand-ins for `linux.rs` on other Unix systems, which run the client. The kernel keeps its own buffer sizes.

use std::io;
use std::os::fd::AsFd;

use rustix::net::SendFlags;

use super::Arrivals;
pub(crate) use super::copy_file as send_file;

pub(crate) const MORE: SendFlags = SendFlags::empty();
/// No send flag is needed to suppress SIGPIPE, because Rust programs ignore that signal.
pub(crate) const NO_SIGNAL: SendFlags = SendFlags::empty();

pub(crate) fn buffer_locks(_: &impl AsFd) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn lock_buffers(_: &impl AsFd, _: usize) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn clamp_window(_: &impl AsFd, _: usize) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn unsent_limit(_: &impl AsFd) -> Option<usize> {
    None
}

pub(crate) fn queued_bytes_and_receive_size(_: &impl AsFd) -> ([u32; 2], u32) {
    ([0, 0], 0)
}

pub(crate) fn free_send_bytes(_: &impl AsFd) -> usize {
    0
}

pub(crate) fn unsent_bytes(_: &impl AsFd) -> usize {
    0
}

pub(crate) fn arrivals(_: &impl AsFd) -> Arrivals {
    Arrivals::default()
}
