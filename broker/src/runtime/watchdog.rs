//! Keeps sockets polled while a worker is stuck in a write to a slow disk.
//!
//! Appends run on the worker that received them, because handing each to another thread costs a third more CPU time. If
//! that worker was the one polling the sockets, Tokio's idle workers sleep on. An empty task from outside wakes one.
//!
//! Tokio also keeps the tasks that have yielded on a list of their worker's, from which no other worker takes them. They
//! are woken from outside too.
//!
//! Yield with this module's `yield_now`, because Tokio's own leaves the task with a worker that may block next. Work
//! that is known to be slow calls `task::block_in_place`.

use std::io;
use std::pin::Pin;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

const INTERVAL: Duration = Duration::from_millis(25);

/// The tasks that have yielded in this interval.
static YIELDED: Mutex<Vec<Waker>> = Mutex::new(Vec::new());

fn note_yield(context: &Context<'_>) {
    let mut yielded = YIELDED.lock();
    if !yielded.last().is_some_and(|last| last.will_wake(context.waker())) {
        yielded.push(context.waker().clone());
    }
}

/// Lets other tasks run. The caller continues even if one of them blocks this worker.
pub(crate) async fn yield_now() {
    std::future::poll_fn(|context| {
        note_yield(context);
        Poll::Ready(())
    })
    .await;
    tokio::task::yield_now().await;
}

pin_project_lite::pin_project! {
    /// A task that notes the yields which Tokio's cooperative budget forces.
    pub(super) struct Watched<F> {
        #[pin]
        future: F,
    }
}

impl<F> Watched<F> {
    pub(super) fn new(future: F) -> Self {
        Self { future }
    }
}

impl<F: Future> Future for Watched<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let polled = self.project().future.poll(context);
        if polled.is_pending() && !tokio::task::coop::has_budget_remaining() {
            note_yield(context);
        }
        polled
    }
}

/// The handle of the watchdog thread. Dropping it ends the thread.
pub(crate) struct Watchdog {
    _running: mpsc::Sender<()>,
}

impl Watchdog {
    /// # Errors
    /// If the thread cannot be created.
    pub(crate) fn start(runtime: Handle) -> io::Result<Watchdog> {
        let (_running, stopped) = mpsc::channel();
        std::thread::Builder::new().name("weir-watch".to_string()).spawn(move || {
            let mut last = runtime.spawn(async {});
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let yielded = std::mem::take(&mut *YIELDED.lock());
                yielded.into_iter().for_each(Waker::wake);
                // The empty tasks must not pile up while all workers are stuck.
                if last.is_finished() && is_any_worker_busy(&runtime) {
                    last = runtime.spawn(async {});
                }
            }
        })?;
        Ok(Watchdog { _running })
    }
}

fn is_any_worker_busy(runtime: &Handle) -> bool {
    let metrics = runtime.metrics();
    // The count is odd while a worker is parked.
    (0..metrics.num_workers()).any(|worker| metrics.worker_park_unpark_count(worker).is_multiple_of(2))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use tokio::net::TcpListener;
    use tokio::runtime::Builder;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn idle_workers_are_not_woken() {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let _watchdog = Watchdog::start(runtime.handle().clone()).unwrap();
        let parks = || [0, 1].map(|worker| runtime.metrics().worker_park_count(worker));
        let is_quiet = |_| {
            let before = parks();
            std::thread::sleep(20 * INTERVAL);
            parks() == before
        };
        assert!((0..20).any(is_quiet));
    }

    #[test]
    fn a_task_that_has_yielded_goes_on_while_its_worker_is_stuck() {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let _watchdog = Watchdog::start(runtime.handle().clone()).unwrap();
        let (release, released) = mpsc::channel();
        let yielding = runtime.spawn(async move {
            let stuck = tokio::spawn(async move { released.recv_timeout(TIMEOUT) });
            yield_now().await;
            release.send(()).unwrap();
            stuck.await.unwrap()
        });
        assert_eq!(runtime.block_on(yielding).unwrap(), Ok(()));
    }

    #[test]
    fn a_task_that_is_stuck_keeps_nobody_from_its_socket() {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let _watchdog = Watchdog::start(runtime.handle().clone()).unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let mut peers = Vec::new();
        let (release, released) = mpsc::channel::<()>();
        let mut stuck_in = Some(released);
        let (arrived, stuck) = mpsc::channel();
        for _ in 0..2 {
            let peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (stream, _) = runtime.block_on(listener.accept()).unwrap();
            let (released, arrived) = (stuck_in.take(), arrived.clone());
            let echo = async move {
                loop {
                    stream.readable().await.unwrap();
                    let mut byte = [0];
                    match stream.try_read(&mut byte) {
                        Ok(0) => return,
                        Ok(_) => {}
                        Err(_) => continue,
                    }
                    if let Some(released) = &released {
                        arrived.send(()).unwrap();
                        let _ = released.recv();
                    }
                    assert_eq!(stream.try_write(&byte).unwrap(), 1);
                }
            };
            runtime.spawn(echo);
            peers.push(peer);
        }
        // Wait until all workers are idle, because one that is about to poll the sockets would poll them again.
        std::thread::sleep(Duration::from_millis(200));
        peers[0].write_all(&[1]).unwrap();
        // Alone on the socket's worker: nothing else makes the runtime wake another one.
        stuck.recv_timeout(TIMEOUT).unwrap();
        peers[1].set_read_timeout(Some(TIMEOUT)).unwrap();
        for byte in 0..100 {
            let mut echoed = [0];
            peers[1].write_all(&[byte]).unwrap();
            peers[1].read_exact(&mut echoed).expect("nobody looks at the sockets");
            assert_eq!(echoed, [byte]);
        }
        drop(release);
        let mut echoed = [0];
        peers[0].set_read_timeout(Some(TIMEOUT)).unwrap();
        peers[0].read_exact(&mut echoed).unwrap();
    }
}
