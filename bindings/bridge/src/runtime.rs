//! The threads that consumers share, and the tasks that one consumer has on them.

use std::num::NonZero;
use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{AbortHandle, JoinHandle};
use weir_client::origin;

use crate::{Error, Kind, Result};

/// The most background threads that consumers share. They only receive and check batches; the application's threads
/// decompress and parse them.
const MAX_THREADS: usize = 8;

/// The Tokio runtime that consumers share. It shuts down when the last of them is dropped.
pub(crate) struct Threads {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Threads {
    pub(crate) fn start() -> Result<Self> {
        let count = std::thread::available_parallelism().map_or(1, NonZero::get).div_ceil(2).min(MAX_THREADS);
        let built = Builder::new_multi_thread()
            .worker_threads(count)
            .thread_name("weir-consumer")
            .enable_all()
            .build();
        let runtime = built.map_err(|error| {
            Error::new(Kind::Internal, format!("cannot start the consumers' threads: {error}"))
        })?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }
}

/// Shuts the runtime down without waiting for its threads, because a DNS lookup may hang.
impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// One consumer's handle to the shared background threads. Dropping it cancels the tasks that it has spawned.
pub(crate) struct Tasks {
    threads: Arc<Threads>,
    spawned: Mutex<Vec<AbortHandle>>,
}

impl Tasks {
    pub(crate) fn new(threads: Arc<Threads>) -> Self {
        Self { threads, spawned: Mutex::default() }
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let task = self.threads.handle.spawn(origin::inherit(task));
        let mut spawned = self.spawned.lock();
        spawned.retain(|task| !task.is_finished());
        spawned.push(task.abort_handle());
        task
    }
}

impl Deref for Tasks {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.threads.handle
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.spawned.get_mut().iter().for_each(AbortHandle::abort);
    }
}
