//! A list of watchers that an append need not lock while it is empty.
//!
//! `crates/broker/tests/orderings` compiles this file with loom's types, so it takes them from its parent.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{AtomicBool, Mutex, fence};

#[derive(Debug, Default)]
pub(super) struct WatcherList<W> {
    any: AtomicBool,
    list: Mutex<Vec<Arc<W>>>,
}

impl<W> WatcherList<W> {
    pub(super) fn add(&self, watcher: &Arc<W>) {
        let mut list = self.list.lock();
        list.push(Arc::clone(watcher));
        self.any.store(true, Ordering::Relaxed);
        drop(list);
        fence(Ordering::SeqCst);
    }

    pub(super) fn remove(&self, watcher: &Arc<W>) {
        let mut list = self.list.lock();
        if let Some(at) = list.iter().position(|other| Arc::ptr_eq(other, watcher)) {
            list.swap_remove(at);
        }
        if list.is_empty() {
            // Every written partition has had a watcher, and its charge does not cover this list.
            list.shrink_to_fit();
            self.any.store(false, Ordering::Relaxed);
        }
    }

    pub(super) fn wake(&self, notify: impl Fn(&W)) {
        // This memory fence pairs with the one in the method that adds a watcher: either the waking thread sees the new
        // watcher, or the watcher, which checks the log after registering, sees the append.
        fence(Ordering::SeqCst);
        if self.any.load(Ordering::Relaxed) {
            self.list.lock().iter().for_each(|watcher| notify(watcher));
        }
    }
}
