//! Builds a server's Tokio runtime, with as many threads as the memory plan provides for.

use std::io;

use tokio::runtime::{Builder, Runtime};

use crate::plan::Layout;

/// The number of tasks that a worker runs before it polls the sockets again. A task may hold its thread for about a
/// millisecond, which is the time to write a batch of 1 MiB into the page cache. With this interval, a small request
/// should wait no more than a few milliseconds. Tokio's default is 61.
const EVENT_INTERVAL: u32 = 5;

/// Builds the Tokio runtime for a server with this plan. Blocking work beyond the plan's thread count waits for a free
/// thread.
/// Each thread calls `on_start` first.
///
/// # Errors
/// The operating system's error if a thread cannot be started.
pub fn runtime(layout: &Layout, on_start: impl Fn() + Send + Sync + 'static) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(layout.threads.workers)
        .max_blocking_threads(layout.threads.blocking)
        .event_interval(EVENT_INTERVAL)
        .on_thread_start(on_start)
        .enable_all()
        .build()
}
