//! The order in which a thread may take this crate's locks. Builds with assertions check it at each acquisition that can wait.

use std::cell::Cell;

macro_rules! ranks {
    ($($(#[$doc:meta])* $name:ident,)+) => {
        #[expect(non_camel_case_types, clippy::upper_case_acronyms, reason = "it only numbers the constants")]
        enum Order { $($name),+ }
        $($(#[$doc])* pub(crate) const $name: u8 = Order::$name as u8;)+
        const NAMES: &[&str] = &[$(stringify!($name)),+];
    };
}

ranks! {
    NEXT_TICK,
    /// The creation, deletion and move of one partition's log.
    LOG_CHANGES,
    PLACEMENT,
    LAST_CHECKPOINTS,
    SPOOL_COPY,
    TRUNCATION,
    /// The removal and renaming of a log's files.
    REMOVAL,
    /// The cleaner's lock on the files (`Log::pin_files`).
    FILES,
    /// A step of the check for lost aborts.
    ABORTS_CHECK,
    /// The rebuild of a transaction index.
    ABORTS_REBUILD,
    SYNC_TURN,
    WRITER,
    SHORTENING,
    CHECKPOINTING,
    LOG_STARTS_FILE,
    LOGS,
    /// The manager's tables of moves and of unopened logs.
    MANAGER_TABLE,
    DIR_LOCK,
    SEGMENTS,
    RECENT_BATCHES,
    INDEX_REBUILD,
    INDEX,
    FILE_HANDLE,
    /// A lock under which a thread waits for no other.
    LEAF,
}

thread_local! {
    /// How many locks of each rank this thread holds.
    pub(super) static HELD: Cell<[u8; NAMES.len()]> = const { Cell::new([0; NAMES.len()]) };
}

/// Panics unless this thread may wait for a lock of `rank`. A recursive read lock that it has already never makes it wait.
#[track_caller]
#[inline]
pub(crate) fn check(rank: u8, is_recursive: bool) {
    if cfg!(any(debug_assertions, test)) {
        let (held, rank) = (HELD.get(), usize::from(rank));
        if let Some(later) = held[rank..].iter().position(|count| *count > 0) {
            assert!(
                is_recursive && later == 0,
                "lock order: {} is taken under {}",
                NAMES[rank],
                NAMES[rank + later]
            );
        }
    }
}

/// The record that this thread holds a lock of the rank `R`.
#[derive(Debug)]
pub(crate) struct Held<const R: u8>(());

impl<const R: u8> Held<R> {
    pub(crate) fn new() -> Self {
        Self::count(1);
        Self(())
    }

    fn count(change: i8) {
        if cfg!(any(debug_assertions, test)) {
            let mut held = HELD.get();
            held[usize::from(R)] = held[usize::from(R)].saturating_add_signed(change);
            HELD.set(held);
        }
    }
}

impl<const R: u8> Drop for Held<R> {
    fn drop(&mut self) {
        Self::count(-1);
        #[cfg(test)]
        super::explore::note_release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::{Mutex, RecursiveRwLock};

    #[test]
    #[should_panic = "lock order: REMOVAL is taken under WRITER"]
    fn only_a_wait_against_the_order_panics() {
        let (files, writer) = (RecursiveRwLock::<(), FILES>::default(), Mutex::<(), WRITER>::default());
        drop((files.read(), writer.lock(), files.read()));
        let _writer = writer.lock();
        assert!(Mutex::<(), SPOOL_COPY>::default().try_lock().is_some());
        drop(Mutex::<(), REMOVAL>::default().lock());
    }
}
