//! The orderings. Each writer makes the calls of `crates/storage/src/log/watermark.rs`.

#[path = "../../src/replica/watchers/list.rs"]
mod list;
#[path = "../../../storage/src/log/state/offsets.rs"]
mod offsets;
#[path = "../../../storage/src/log/state/unsynced.rs"]
mod unsynced;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use loom::sync::atomic::fence;

use self::list::WatcherList;
use self::offsets::Offsets;
use self::unsynced::{Unsynced, UnsyncedMetadata};
use crate::sync::{AtomicBool, Mutex};

/// A log with five records, of which three are below the high watermark.
struct Log {
    offsets: Offsets,
    unsynced: Unsynced,
    watchers: WatcherList<AtomicBool>,
}

impl Log {
    fn append(&self) {
        self.offsets.begin_append(6);
        self.offsets.finish_append(6);
    }

    fn advance(&self) {
        self.offsets.advance_high_watermark(6, &self.unsynced);
    }
}

/// Runs `first` and `second` concurrently, and then `check` with the result of `second`.
fn race<T: 'static>(first: fn(&Log), second: fn(&Log) -> T, check: fn(&Log, T)) {
    loom::model(move || {
        let unsynced =
            Unsynced::new(5, 5, &UnsyncedMetadata { dir: false, parent: false, topic_id: false }, 0);
        let log =
            Arc::new(Log { offsets: Offsets::new(0, 3, 5), unsynced, watchers: WatcherList::default() });
        let shared = Arc::clone(&log);
        let thread = loom::thread::spawn(move || second(&shared));
        first(&log);
        check(&log, thread.join().unwrap());
    });
}

#[test]
fn the_last_stable_offset_never_passes_an_open_transaction() {
    let begin_transaction = |log: &Log| {
        log.offsets.set_first_unstable(Some(5));
        log.append();
        log.advance();
    };
    race(begin_transaction, |log| log.offsets.last_stable(), |_, stable| assert!(stable <= 5));
}

#[test]
fn the_high_watermark_never_passes_a_batch_that_awaits_its_sync() {
    let append = |log: &Log| {
        log.unsynced.await_sync(5..6);
        log.append();
    };
    race(append, Log::advance, |log, ()| assert_eq!(log.offsets.high_watermark(), 5));
}

#[test]
fn an_outdated_first_unstable_offset_stays_marked() {
    let advance_without_writer = |log: &Log| {
        log.advance();
        log.offsets.set_first_unstable_stale(true);
    };
    let refresh = |log: &Log| {
        let seen = log.offsets.high_watermark();
        log.offsets.mark_first_unstable_current(seen);
        seen
    };
    race(advance_without_writer, refresh, |log, seen| {
        assert!(seen == 5 || log.offsets.is_first_unstable_stale())
    });
}

#[test]
fn a_watcher_sees_an_append_or_is_woken() {
    let append = |log: &Log| {
        log.append();
        log.watchers.wake(|is_woken| is_woken.store(true, Relaxed));
    };
    let watch = |log: &Log| {
        let is_woken = Arc::default();
        log.watchers.add(&is_woken);
        (log.offsets.log_end(), is_woken)
    };
    race(append, watch, |_, (end, is_woken)| assert!(end == 6 || is_woken.load(Relaxed)));
}
