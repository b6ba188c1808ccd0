//! Tasks that end with their handle, and work that blocks a thread.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;

use super::scheduling::Watched;

/// A task of the current runtime. Dropping the handle cancels it, and a panic ends only this task.
#[derive(Debug)]
pub(crate) struct Task(JoinHandle<()>);

impl Task {
    pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Task {
        Task(tokio::spawn(Watched::new(future)))
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// Cancels the task and waits until it no longer runs.
    pub(crate) async fn cancel(mut self) {
        self.0.abort();
        // The task's result is ignored: if the task panicked, the panic hook has already logged that.
        let _ = (&mut self.0).await;
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs work that may block this thread for long. The thread's other tasks move to another one.
pub(crate) fn block_in_place<R>(work: impl FnOnce() -> R) -> R {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// What Tokio allocates for a task: a header, the future or its result, and a trailer, in whole cache line pairs.
#[cfg(test)]
pub(crate) fn task_bytes(future_bytes: usize) -> usize {
    (96 + future_bytes.max(32)).next_multiple_of(128)
}

/// Runs `work` on a thread that exists only for it, and whose stack `stack` covers. Returns `None` if `work` panics.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    name: &str,
    stack: weir_budget::Lease,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<Option<T>> {
    let (done, finished) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let _stack = stack;
        // During shutdown, nobody waits for the result.
        let _ = done.send(work());
    })?;
    Ok(finished.await.ok())
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    fn waiting_task() -> (Task, oneshot::Receiver<()>) {
        let (held, dropped) = oneshot::channel();
        let task = Task::spawn(async move {
            let _held = held;
            std::future::pending().await
        });
        (task, dropped)
    }

    #[tokio::test]
    async fn a_task_ends_with_its_handle() {
        let (task, dropped) = waiting_task();
        drop(task);
        assert!(dropped.await.is_err());
    }

    #[tokio::test]
    async fn a_cancelled_task_has_dropped_what_it_held() {
        let (task, mut dropped) = waiting_task();
        task.cancel().await;
        assert_eq!(dropped.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    }
}
