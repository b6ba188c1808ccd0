//! The delayed fetches that wait for one partition.

mod list;

use std::sync::atomic::{AtomicBool, fence};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;

use self::list::WatcherList;
use super::subscription::Subscribers;

/// The long polls that wait for one partition.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    /// Set while a task waits for a delayed update of the last stable offset, in order to wake the waiting fetches
    /// afterwards.
    pub(super) awaits_stable_offset: AtomicBool,
    list: WatcherList<Notify>,
    subscribers: OnceLock<Arc<Subscribers>>,
}

impl Watchers {
    pub(super) fn subscribers(&self) -> &Arc<Subscribers> {
        self.subscribers.get_or_init(Arc::default)
    }

    /// Whether the fetch of a consumer waits for this partition, or was woken and has not run yet.
    pub(super) fn has_waiting_consumer(&self) -> bool {
        self.subscribers.get().is_some_and(|it| it.is_any_waiting())
    }

    pub(super) fn add(&self, watcher: &Arc<Notify>) {
        self.list.add(watcher);
    }

    pub(super) fn remove(&self, watcher: &Arc<Notify>) {
        self.list.remove(watcher);
    }

    pub(super) fn wake(&self) {
        self.list.wake(Notify::notify_one);
        if let Some(subscribers) = self.subscribers.get() {
            subscribers.signal();
        }
    }
}
