//! A future that survives the cancellation of the poll that drives it.

use std::fmt;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

/// Holds a future that successive calls of the consumer's `poll` drive, so that it survives their cancellation.
#[derive(Default)]
pub(super) struct Slot(Mutex<Option<Parked>>);

struct Parked {
    future: BoxFuture<'static, ()>,
    is_detached: bool,
}

impl Slot {
    pub(super) fn put(&self, future: BoxFuture<'static, ()>) {
        *self.0.lock() = Some(Parked { future, is_detached: false });
    }

    /// Polls the stored future without holding the lock on it. Returns `Ready` at once if no future is stored.
    pub(super) fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        let Some(mut parked) = self.0.lock().take() else { return Poll::Ready(()) };
        let poll = parked.future.as_mut().poll(context);
        if poll.is_pending() {
            *self.0.lock() = Some(parked);
        }
        poll
    }

    /// Takes the future, unless it was detached before, and leaves `placeholder` to be driven instead.
    pub(super) fn detach(&self, placeholder: BoxFuture<'static, ()>) -> Option<BoxFuture<'static, ()>> {
        let mut slot = self.0.lock();
        let future = slot.take_if(|parked| !parked.is_detached)?.future;
        *slot = Some(Parked { future: placeholder, is_detached: true });
        Some(future)
    }

    pub(super) fn is_filled(&self) -> bool {
        self.0.lock().is_some()
    }

    pub(super) fn clear(&self) {
        let parked = self.0.lock().take();
        drop(parked);
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Slot")
    }
}
