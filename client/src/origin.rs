//! Tells which consumer a thread is working for, so that consumers which share a runtime keep separate logs.

use std::any::Any;
use std::cell::RefCell;
use std::sync::Arc;

/// What a language binding knows a consumer by.
pub type Origin = Arc<dyn Any + Send + Sync>;

thread_local! {
    static CURRENT: RefCell<Option<Origin>> = const { RefCell::new(None) };
}

/// Restores the thread's previous origin when it is dropped.
#[derive(Debug)]
pub struct Entered(Option<Origin>);

impl Drop for Entered {
    fn drop(&mut self) {
        let _ = CURRENT.try_with(|current| current.replace(self.0.take()));
    }
}

/// Makes the current thread work for `origin` until the result is dropped.
pub fn enter(origin: Origin) -> Entered {
    Entered(CURRENT.try_with(|current| current.replace(Some(origin))).ok().flatten())
}

/// What the current thread is working for.
pub fn current() -> Option<Origin> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Makes `task` work for the current origin, on whichever thread it runs.
pub fn inherit<F: Future>(task: F) -> impl Future<Output = F::Output> {
    let (origin, mut task) = (current(), Box::pin(task));
    std::future::poll_fn(move |context| {
        let _entered = origin.clone().map(enter);
        task.as_mut().poll(context)
    })
}
