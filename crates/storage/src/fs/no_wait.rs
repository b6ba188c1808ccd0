//! Runs a lookup so that it gives up instead of waiting for the disk, or for a thread that does.
//!
//! The mode is a property of the thread, so one lookup serves both modes. A miss discards the whole result, also if the
//! lookup has ignored the error.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use crate::sync::{Mutex, MutexGuard};

/// A lookup that must not wait for the disk gives up on a lock after this long, assuming that its holder waits for the disk.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Off,
    On,
    Missed,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Off) };
}

/// Runs `lookup` and returns its result, or `None` if it would have to wait for the disk.
pub(crate) fn attempt<T>(lookup: impl FnOnce() -> T) -> Option<T> {
    /// Restores the thread's previous mode, even after a panic.
    struct Restore(State);
    impl Drop for Restore {
        fn drop(&mut self) {
            STATE.set(self.0);
        }
    }
    let _restore = Restore(STATE.replace(State::On));
    let found = lookup();
    (STATE.get() == State::On).then_some(found)
}

pub(crate) fn is_on() -> bool {
    STATE.get() != State::Off
}

/// Marks the current lookup as failed because it would have to wait for the disk, and returns a `WouldBlock` error.
pub(crate) fn miss() -> io::Error {
    STATE.set(State::Missed);
    io::ErrorKind::WouldBlock.into()
}

/// Fails if the current thread must not wait for the disk. Call it before work that certainly needs the disk.
pub(crate) fn may_block() -> io::Result<()> {
    if is_on() { Err(miss()) } else { Ok(()) }
}

/// Locks a mutex that other threads hold during disk I/O. If this thread must not wait for the disk, it gives up after a
/// short timeout.
pub(crate) fn lock<T, const R: u8>(mutex: &Mutex<T, R>) -> io::Result<MutexGuard<'_, T, R>> {
    if is_on() { mutex.try_lock_for(LOCK_TIMEOUT).ok_or_else(miss) } else { Ok(mutex.lock()) }
}

/// Opens a file for reading if the kernel has its path cached (Linux 5.12).
pub(crate) fn open(path: &Path) -> io::Result<File> {
    match rustix::fs::openat2(
        CWD,
        path,
        OFlags::RDONLY | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::CACHED,
    ) {
        Ok(file) => Ok(file.into()),
        Err(Errno::NOENT) => Err(Errno::NOENT.into()),
        Err(_) => Err(miss()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_discards_the_result_even_if_the_lookup_ignores_it() {
        let mutex = Mutex::<_>::new(7);
        assert_eq!(attempt(|| lock(&mutex).map_or(0, |it| *it)), Some(7));
        let _held = mutex.lock();
        assert_eq!(attempt(|| lock(&mutex).map_or(0, |it| *it)), None);
        assert!(may_block().is_ok());
    }
}
