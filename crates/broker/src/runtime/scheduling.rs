//! Keeps the runtime working while a worker is blocked in a write to a slow disk. Only this module relies on scheduling
//! behaviour that Tokio does not promise.
//!
//! Appends run on the worker that received them, because handing each to another thread costs a third more CPU time. A
//! worker that blocks holds on to three things that no other worker takes over:
//!
//! | Tokio's behaviour | remedy |
//! |---|---|
//! | The task that a worker woke last waits in its LIFO slot. | [`release_lifo_slot`] displaces the task with an empty one. |
//! | A task that has yielded waits in a list of its worker. | [`Watchdog`] wakes the task from outside. |
//! | Idle workers do not poll the sockets in place of a busy one. | [`Watchdog`] wakes a worker with an empty task. |
//!
//! The tests of this module fail if an upgrade of Tokio changes the first two behaviours, or if a remedy stops working.
//!
//! Yield with this module's [`yield_now`], which tells the watchdog about the task; `clippy.toml` bans Tokio's own. Work
//! that is known to be slow calls `task::block_in_place`.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

const INTERVAL: Duration = Duration::from_millis(25);

/// If each task wakes the next, a worker runs this many of them from its LIFO slot before it shares one with other workers.
pub(crate) const LIFO_CHAIN_LENGTH: usize = 3;

/// The wakers of the tasks that have yielded since the last check by the watchdog, which wakes them in case their Tokio
/// worker is blocked.
static YIELDED: Mutex<Vec<Waker>> = Mutex::new(Vec::new());

fn note_yield(context: &Context<'_>) {
    let mut yielded = YIELDED.lock();
    if !yielded.last().is_some_and(|last| last.will_wake(context.waker())) {
        yielded.push(context.waker().clone());
    }
}

/// Yields to other Tokio tasks. The calling task still resumes if one of them then blocks this worker thread.
#[expect(clippy::disallowed_methods, reason = "the watchdog learns of this yield")]
pub(crate) async fn yield_now() {
    std::future::poll_fn(|context| {
        note_yield(context);
        Poll::Ready(())
    })
    .await;
    tokio::task::yield_now().await;
}

/// Runs a future of another crate that calls Tokio's `yield_now`, so that the caller continues even if this worker blocks.
pub(crate) fn watch_yields<F: Future>(mut future: Pin<&mut F>) -> impl Future<Output = F::Output> {
    std::future::poll_fn(move |context| {
        let polled = future.as_mut().poll(context);
        if polled.is_pending() {
            note_yield(context);
        }
        polled
    })
}

/// Lets other workers steal the task that this worker woke last. Call it before work that may block the worker.
///
/// Tokio keeps that task in a slot that only this worker reads. Waking a newer task moves it to the worker's queue.
pub(crate) fn release_lifo_slot() {
    thread_local! {
        /// An empty task that last ran on this thread, and is therefore idle. Waking it costs a quarter of spawning one.
        static SPARE: RefCell<Option<WakeOnDrop>> = const { RefCell::new(None) };
    }
    if SPARE.take().is_none() {
        tokio::spawn(std::future::poll_fn(|context| {
            SPARE.with_borrow_mut(|spare| match spare {
                Some(_) => Poll::Ready(()),
                None => {
                    *spare = Some(WakeOnDrop(context.waker().clone()));
                    Poll::Pending
                }
            })
        }));
    }
}

/// The task of a thread that ends is woken too, and then ends or moves to another thread.
struct WakeOnDrop(Waker);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake_by_ref();
    }
}

pin_project_lite::pin_project! {
    /// A task wrapper that tells the watchdog when Tokio's cooperative scheduling forces the task to yield.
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
    checks: mpsc::Sender<Check>,
}

type Check = Box<dyn FnMut() -> Duration + Send>;

impl Watchdog {
    /// # Errors
    /// If the thread cannot be created.
    pub(crate) fn start(runtime: Handle) -> io::Result<Watchdog> {
        let (checks, added) = mpsc::channel::<Check>();
        std::thread::Builder::new().name("weir-watch".to_string()).spawn(move || {
            let mut last = runtime.spawn(async {});
            let (mut interval, mut checks) = (INTERVAL, Vec::new());
            loop {
                match added.recv_timeout(interval) {
                    Ok(check) => checks.push(check),
                    Err(RecvTimeoutError::Timeout) => {
                        interval = checks.iter_mut().map(|check| check()).fold(INTERVAL, Duration::min);
                    }
                    Err(RecvTimeoutError::Disconnected) => return,
                }
                let yielded = std::mem::take(&mut *YIELDED.lock());
                yielded.into_iter().for_each(Waker::wake);
                // The empty tasks that the watchdog spawns must not pile up while all workers are stuck.
                if last.is_finished() && is_any_worker_busy(&runtime) {
                    last = runtime.spawn(async {});
                }
            }
        })?;
        Ok(Watchdog { checks })
    }

    /// Runs `check`, which must not block, whenever the watchdog's thread wakes. It returns the longest time until its next run.
    pub(crate) fn also_run(&self, check: impl FnMut() -> Duration + Send + 'static) {
        // The thread lives as long as this handle.
        let _ = self.checks.send(Box::new(check));
    }
}

fn is_any_worker_busy(runtime: &Handle) -> bool {
    let metrics = runtime.metrics();
    // Tokio's park and unpark count of a worker is odd while that worker is parked.
    (0..metrics.num_workers()).any(|worker| metrics.worker_park_unpark_count(worker).is_multiple_of(2))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::pin::pin;
    use std::time::Instant;

    use tokio::net::TcpListener;
    use tokio::runtime::{Builder, Runtime};
    use tokio::task::coop;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn two_workers() -> Runtime {
        Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
    }

    fn wait_until(what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition() {
            assert!(Instant::now() < deadline, "timed out waiting until {what}");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Blocks the calling worker until the other one has woken up, has run every task that it can steal, and has parked.
    fn let_the_other_worker_steal() {
        let runtime = Handle::current();
        let outside = runtime.clone();
        let task = std::thread::spawn(move || outside.spawn(async {})).join().unwrap();
        wait_until("the other worker runs a task", || task.is_finished());
        let is_parked = |worker| !runtime.metrics().worker_park_unpark_count(worker).is_multiple_of(2);
        wait_until("the other worker parks", || is_parked(0) || is_parked(1));
    }

    #[test]
    fn tokio_keeps_the_last_woken_task_for_its_worker_until_the_slot_is_released() {
        let runtime = two_workers();
        let blocking = runtime.spawn(async {
            let woken = tokio::spawn(async {});
            let_the_other_worker_steal();
            assert!(!woken.is_finished(), "Tokio now steals from the LIFO slot; remove `release_lifo_slot`");
            release_lifo_slot();
            wait_until("the other worker steals the released task", || woken.is_finished());
        });
        runtime.block_on(blocking).unwrap();
    }

    #[test]
    fn one_empty_task_releases_the_slot_again_and_again() {
        let runtime = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        for _ in 0..5 {
            let (order, ran) = mpsc::channel();
            runtime.spawn(async move {
                for (name, order) in [("queued", order.clone()), ("displaced", order)] {
                    tokio::spawn(async move { order.send(name).unwrap() });
                }
                release_lifo_slot();
            });
            assert_eq!(ran.iter().collect::<Vec<_>>(), ["queued", "displaced"]);
        }
        wait_until("only the empty task is left", || runtime.metrics().num_alive_tasks() == 1);
    }

    #[test]
    fn tokio_runs_a_chain_of_woken_tasks_before_the_tasks_in_its_queue() {
        fn chain(length: usize, order: mpsc::Sender<&'static str>) {
            if length > 0 {
                tokio::spawn(async move {
                    order.send("chained").unwrap();
                    chain(length - 1, order);
                });
            }
        }
        let runtime = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let (order, ran) = mpsc::channel();
        runtime.spawn(async move {
            let queued = order.clone();
            tokio::spawn(async move { queued.send("queued").unwrap() });
            chain(2 * LIFO_CHAIN_LENGTH, order);
        });
        assert_eq!(ran.iter().position(|task| task == "queued"), Some(LIFO_CHAIN_LENGTH));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test shows why the method is banned")]
    fn tokio_keeps_a_task_that_has_yielded_for_its_worker_until_it_is_woken_from_outside() {
        let runtime = two_workers();
        let yielding = runtime.spawn(async {
            let waker = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
            let (resume, resumed) = mpsc::channel();
            let blocking = tokio::spawn(async move {
                let_the_other_worker_steal();
                assert!(resumed.try_recv().is_err(), "Tokio now steals yielded tasks; remove `YIELDED`");
                std::thread::spawn(move || waker.wake()).join().unwrap();
                resumed.recv_timeout(TIMEOUT).expect("a wake from outside resumes a task that has yielded");
            });
            tokio::task::yield_now().await;
            resume.send(()).unwrap();
            blocking.await.unwrap();
        });
        runtime.block_on(yielding).unwrap();
    }

    #[test]
    fn tokio_reports_an_empty_budget_after_it_has_forced_a_yield() {
        let runtime = two_workers();
        let exhausting = runtime.spawn(std::future::poll_fn(|context| {
            assert!(coop::has_budget_remaining());
            let is_forced = (0..100_000).any(|_| pin!(coop::consume_budget()).poll(context).is_pending());
            Poll::Ready(is_forced && !coop::has_budget_remaining())
        }));
        assert!(runtime.block_on(exhausting).unwrap(), "`Watched` no longer detects forced yields");
    }

    #[test]
    fn tokio_reports_whether_a_worker_is_parked() {
        let runtime = two_workers();
        wait_until("all workers park", || !is_any_worker_busy(runtime.handle()));
        let is_busy = runtime.spawn(async { is_any_worker_busy(&Handle::current()) });
        assert!(runtime.block_on(is_busy).unwrap());
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "it stands for a yield in another crate")]
    fn a_watched_future_that_has_yielded_continues_while_its_worker_is_blocked() {
        let runtime = two_workers();
        let _watchdog = Watchdog::start(runtime.handle().clone()).unwrap();
        let (release, released) = mpsc::channel();
        let yielding = runtime.spawn(async move {
            let blocking = tokio::spawn(async move { released.recv_timeout(TIMEOUT) });
            watch_yields(pin!(tokio::task::yield_now())).await;
            release.send(()).unwrap();
            blocking.await.unwrap()
        });
        assert_eq!(runtime.block_on(yielding).unwrap(), Ok(()));
    }

    #[test]
    fn idle_workers_are_not_woken() {
        let runtime = two_workers();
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
        let runtime = two_workers();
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
        let runtime = two_workers();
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
        // The blocking task is alone on the worker that polled the socket, so nothing else makes the runtime wake another
        // worker.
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
