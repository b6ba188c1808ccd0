//! Tells which consumer a thread is working for, so that consumers which share a runtime keep separate logs.

use std::any::Any;
use std::cell::RefCell;
use std::sync::Arc;

/// An opaque value by which a language binding identifies a consumer.
pub type Origin = Arc<dyn Any + Send + Sync>;

thread_local! {
    static CURRENT: RefCell<Option<Origin>> = const { RefCell::new(None) };
}

/// A guard that, when dropped, restores the thread's previous record of which consumer it is working for.
#[derive(Debug)]
pub struct Entered(Option<Origin>);

impl Drop for Entered {
    fn drop(&mut self) {
        let _ = CURRENT.try_with(|current| current.replace(self.0.take()));
    }
}

/// Marks the current thread as working for the consumer `origin`, until the result is dropped.
pub fn enter(origin: Origin) -> Entered {
    Entered(CURRENT.try_with(|current| current.replace(Some(origin))).ok().flatten())
}

/// The consumer that the current thread is working for, if any.
pub fn current() -> Option<Origin> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Wraps `task` so that it counts as working for the current thread's consumer, on whichever thread it runs.
pub fn inherit<F: Future>(task: F) -> impl Future<Output = F::Output> {
    let (origin, mut task) = (current(), Box::pin(task));
    std::future::poll_fn(move |context| {
        let _entered = origin.clone().map(enter);
        task.as_mut().poll(context)
    })
}
