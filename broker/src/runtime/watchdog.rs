//! Keeps sockets polled while a worker is stuck in a write to a slow disk.
//!
//! Appends run on the worker that received them, because handing each to another thread costs a third more CPU time. If
//! that worker was the one polling the sockets, Tokio's idle workers sleep on. An empty task from outside wakes one.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use tokio::runtime::Handle;

const INTERVAL: Duration = Duration::from_millis(25);

/// Its thread ends when this is dropped.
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
                // They must not pile up while all workers are stuck.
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
        // Until all workers are at rest: one that is about to look at the sockets would do so again.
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
