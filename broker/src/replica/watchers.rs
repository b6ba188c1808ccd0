//! The delayed fetches that wait for one partition.

use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::subscription::Subscribers;

/// The long polls that wait for one partition.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    any: AtomicBool,
    /// Set while a task waits for a delayed update of the last stable offset, in order to wake the waiting fetches
    /// afterwards.
    pub(super) awaits_stable_offset: AtomicBool,
    list: Mutex<Vec<Arc<Notify>>>,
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
        let mut list = self.list.lock();
        list.push(Arc::clone(watcher));
        self.any.store(true, Ordering::Relaxed);
        drop(list);
        fence(Ordering::SeqCst);
    }

    pub(super) fn remove(&self, watcher: &Arc<Notify>) {
        let mut list = self.list.lock();
        if let Some(at) = list.iter().position(|other| Arc::ptr_eq(other, watcher)) {
            list.swap_remove(at);
        }
        if list.is_empty() {
            list.shrink_to(4);
            self.any.store(false, Ordering::Relaxed);
        }
    }

    pub(super) fn wake(&self) {
        // This memory fence pairs with the one in the method that adds a watcher: either the waking thread sees the new
        // watcher, or the watcher, which checks the log after registering, sees the append.
        fence(Ordering::SeqCst);
        if self.any.load(Ordering::Relaxed) {
            self.list.lock().iter().for_each(|watcher| watcher.notify_one());
        }
        if let Some(subscribers) = self.subscribers.get() {
            subscribers.signal();
        }
    }
}
