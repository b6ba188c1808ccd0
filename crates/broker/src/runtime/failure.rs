//! Panics: most end only one connection or command, but one in an essential task stops the server.
//!
//! A panic in a request handler closes its connection, and a panic in a controller decision becomes that command's error.
//! A panic in a component that the whole server needs (the controller, an accept loop, a background task) stops the
//! server, because nothing would restart a server that half works.

use std::any::Any;
use std::panic::PanicHookInfo;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// The number of panics in this process since [`log_panics`] installed the panic hook.
static PANICS: AtomicU64 = AtomicU64::new(0);

/// Installs a panic hook that counts each panic of the process, and writes it to the log instead of standard error.
pub fn log_panics() {
    std::panic::set_hook(Box::new(|info: &PanicHookInfo<'_>| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        let thread = std::thread::current();
        tracing::error!(
            thread = thread.name().unwrap_or("?"),
            location = %info.location().map_or_else(|| "?".to_owned(), ToString::to_string),
            "panic: {}; this is a bug in weir\n{}",
            message(info.payload()),
            std::backtrace::Backtrace::capture()
        );
    }));
}

/// The message of a panic.
pub(crate) fn message(payload: &(dyn Any + Send)) -> &str {
    match (payload.downcast_ref::<&str>(), payload.downcast_ref::<String>()) {
        (Some(text), _) => text,
        (None, Some(text)) => text,
        (None, None) => "no message",
    }
}

/// The number of panics in this process so far.
pub(crate) fn panics() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

/// Records whether an essential component of the server has failed.
#[derive(Debug, Default)]
pub(crate) struct Failure {
    part: OnceLock<&'static str>,
    noted: Notify,
}

impl Failure {
    /// Records that `part` has failed. Only the first failure is kept.
    pub(crate) fn note(&self, part: &'static str) {
        if self.part.set(part).is_ok() {
            tracing::error!("{part} has failed; shutting down the server");
            self.noted.notify_one();
        }
    }

    /// The name of the server component that has failed, if any.
    pub(crate) fn part(&self) -> Option<&'static str> {
        self.part.get().copied()
    }

    /// Waits until a component of the server has failed, and returns that component's name.
    pub(crate) async fn wait(&self) -> &'static str {
        loop {
            if let Some(part) = self.part() {
                return part;
            }
            self.noted.notified().await;
        }
    }

    /// Runs an essential task, and marks the server as failed if the task panics.
    pub(crate) fn watch(
        self: &Arc<Self>,
        part: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        // The future is boxed so that Tokio's task code is compiled once, and not for each background task.
        self.watch_boxed(part, Box::pin(task))
    }

    fn watch_boxed(
        self: &Arc<Self>,
        part: &'static str,
        task: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> JoinHandle<()> {
        let watched = Watched { failure: Arc::clone(self), part };
        tokio::spawn(async move {
            let _watched = watched;
            task.await;
        })
    }
}

struct Watched {
    failure: Arc<Failure>,
    part: &'static str,
}

impl Drop for Watched {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.failure.note(self.part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_panics_is_reported_and_one_that_is_aborted_is_not() {
        let failure = Arc::new(Failure::default());
        let aborted = failure.watch("the first", std::future::pending());
        aborted.abort();
        assert!(aborted.await.unwrap_err().is_cancelled());
        assert_eq!(failure.part(), None);
        let panicked = failure.watch("the second", async {
            crate::runtime::scheduling::yield_now().await;
            panic!("as the test wants");
        });
        assert_eq!(failure.wait().await, "the second");
        assert!(panicked.await.unwrap_err().is_panic());
        // A caller that starts waiting after the failure sees it too.
        assert_eq!(failure.wait().await, "the second");
    }
}
