//! Wakes the fetches that wait for one partition in chains, where each wakes the next.
//!
//! Tokio then runs them on the worker that appended. Woken together, they would wake other threads, which costs more than a
//! small fetch.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::runtime::scheduling::LIFO_CHAIN_LENGTH;

/// A flag that is set to wake the waiting Fetch request of a fetch session.
#[derive(Debug)]
pub(super) struct Wakeup<S> {
    is_set: AtomicBool,
    notify: Notify,
    /// Waiting fetch sessions wake each other in a chain. While this session's fetch waits, this is `Some` and holds the
    /// next session, if any, which is woken when the wait ends.
    successor: Mutex<Option<Option<Arc<S>>>>,
}

/// The interface through which a partition wakes a fetch session.
pub(super) trait Waiter: Sized {
    fn wakeup(&self) -> &Wakeup<Self>;
}

struct Waiting<'a, S: Waiter>(&'a Wakeup<S>);

impl<S: Waiter> Drop for Waiting<'_, S> {
    fn drop(&mut self) {
        let successor = self.0.successor.lock().take().flatten();
        successor.iter().for_each(|it| it.wakeup().notify.notify_one());
    }
}

impl<S: Waiter> Wakeup<S> {
    pub(super) fn new() -> Self {
        Self { is_set: AtomicBool::new(false), notify: Notify::new(), successor: Mutex::default() }
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(SeqCst)
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.successor.lock().is_some()
    }

    pub(super) fn set(&self) {
        self.is_set.store(true, SeqCst);
        self.notify.notify_one();
    }

    pub(super) fn clear(&self) {
        self.is_set.store(false, SeqCst);
    }

    pub(super) async fn wait(&self) {
        self.successor.lock().get_or_insert(None);
        let _waiting = Waiting(self);
        while !self.is_set() {
            self.notify.notified().await;
        }
    }
}

/// Wakes the waiting Fetch requests of all `sessions` by setting their flags.
pub(super) fn wake_all<S: Waiter>(sessions: impl Iterator<Item = Arc<S>>) {
    let (mut previous, mut woken): (Option<Arc<S>>, usize) = (None, 0);
    for session in sessions {
        // Sessions wake each other in chains. A session's wakeup flag is set before that of the next session in its chain,
        // so that concurrent chains cannot form a cycle.
        let link = previous.as_ref().filter(|_| !woken.is_multiple_of(LIFO_CHAIN_LENGTH)).and_then(|it| {
            Some(it.wakeup().successor.lock())
                .filter(|link| matches!(**link, Some(None)) && it.wakeup().is_set())
        });
        if session.wakeup().is_set.swap(true, SeqCst) {
            continue;
        }
        if link.map(|mut link| *link = Some(Some(Arc::clone(&session)))).is_none() {
            session.wakeup().notify.notify_one();
        }
        (previous, woken) = (Some(session), woken + 1);
    }
}
