//! A request that runs in the background while the application waits for it in short time slices.

use std::pin::Pin;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;

use crate::events::Scope;
use crate::{Error, Result};

/// A consumer call that is running in the background. [`Consumer::wait`](crate::Consumer::wait) returns its result.
///
/// Dropping it cancels a lookup and the retries of a commit, but not an `unsubscribe` or a `close`.
#[must_use]
pub struct Request<T> {
    pub(crate) state: State<T>,
    pub(crate) scope: Scope,
    lookup: Option<Lookup>,
}

pub(crate) enum State<T> {
    Running(Pin<Box<dyn Future<Output = Result<T>> + Send>>),
    Ended(Result<T>),
    Returned,
}

struct Lookup(AbortHandle);

impl Drop for Lookup {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<T: Send + 'static> Request<T> {
    pub(crate) fn ended(result: Result<T>) -> Self {
        Self { state: State::Ended(result), scope: Scope::Lookup, lookup: None }
    }

    pub(crate) fn running(task: JoinHandle<Result<T>>, scope: Scope) -> Self {
        let lookup = (scope != Scope::All).then(|| Lookup(task.abort_handle()));
        let result = async {
            task.await.unwrap_or_else(|error| {
                Err(error
                    .try_into_panic()
                    .map_or_else(|_| Error::closed(), |payload| Error::panicked(&*payload)))
            })
        };
        Self { state: State::Running(Box::pin(result)), scope, lookup }
    }

    /// Returns this request with `convert` applied to its result.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U + Send + 'static) -> Request<U> {
        let state = match self.state {
            State::Running(result) => State::Running(Box::pin(async { result.await.map(convert) })),
            State::Ended(result) => State::Ended(result.map(convert)),
            State::Returned => State::Returned,
        };
        Request { state, scope: self.scope, lookup: self.lookup }
    }
}

/// The instant after `timeout`. Timeouts that would overflow mean about 30 years.
pub(crate) fn deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(Duration::from_secs(1 << 30))
}
