//! Which thread polls a consumer, and how long that thread has waited for it.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

thread_local! {
    /// The address of the consumer that this thread polled last. The address of the variable identifies the thread.
    static LAST_POLLED: Cell<usize> = const { Cell::new(0) };
}

/// The thread that a binding's polls block.
#[derive(Debug, Default)]
pub(super) struct Caller {
    pub(super) thread: Option<usize>,
    pub(super) has_changed_threads: bool,
    pub(super) polls_others: bool,
    /// Since when the thread has polled only this consumer, and without a result.
    pub(super) waiting_since: Option<Instant>,
    /// How long all polls since the last result have waited for memory. Many short timeouts hold up the thread as a long one does.
    pub(super) waited: Duration,
}

impl Caller {
    pub(super) fn begin_poll(&mut self) {
        let this = std::ptr::from_ref(self).addr();
        let (thread, last) = LAST_POLLED.with(|last| (last.as_ptr().addr(), last.replace(this)));
        self.has_changed_threads |= self.thread.replace(thread).is_some_and(|former| former != thread);
        if last != this {
            (self.polls_others, self.waiting_since) = (last != 0, None);
        }
    }
}
