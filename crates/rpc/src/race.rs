//! Tries all addresses of a name, with staggered starts as in RFC 8305. The first attempt that succeeds wins.
//!
//! An attempt has no timeout of its own, so a slow address can still win. An attempt covers the handshakes too, because
//! a stopped process, or a load balancer without a backend, accepts TCP connections.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::{Error, Result};

/// How long an attempt may take to connect before the next address is tried too (RFC 8305, section 5).
const CONNECT_DELAY: Duration = Duration::from_millis(250);
/// The longer delay for an attempt that has connected. Its handshakes take several round trips.
const HANDSHAKE_DELAY: Duration = Duration::from_secs(1);

/// Whether an attempt has its TCP connection.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<AtomicBool>);

impl Progress {
    pub(crate) fn note_connected(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn is_connected(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

struct Attempt<F> {
    future: Pin<Box<F>>,
    progress: Progress,
    began: Instant,
}

impl<F> Attempt<F> {
    fn next_is_due_at(&self) -> Instant {
        self.began + if self.progress.is_connected() { HANDSHAKE_DELAY } else { CONNECT_DELAY }
    }
}

/// Runs `open` for the addresses in their order. Returns `None` if there is no address.
///
/// If no attempt succeeds, the result is the error that says the most: the first that is not retriable, or else the first of an
/// attempt that had connected. After an error that is not retriable, the last address gets no more time than the others.
pub(crate) async fn race<A, T, F: Future<Output = Result<T>>>(
    addresses: Vec<A>,
    open: impl Fn(A, Progress) -> F,
) -> Option<Result<T>> {
    let (mut untried, mut running) = (addresses.into_iter(), Vec::<Attempt<F>>::new());
    let mut failure = None::<((bool, bool), Error)>;
    let mut timer = pin!(None);
    poll_fn(|context| {
        loop {
            let mut index = 0;
            while let Some(attempt) = running.get_mut(index) {
                match attempt.future.as_mut().poll(context) {
                    Poll::Pending => index += 1,
                    Poll::Ready(Err(error)) => {
                        let rank = (!error.is_retriable(), running.remove(index).progress.is_connected());
                        if failure.as_ref().is_none_or(|(highest, _)| rank > *highest) {
                            failure = Some((rank, error));
                        }
                    }
                    Poll::Ready(result) => return Poll::Ready(Some(result)),
                }
            }
            if let Some(newest) = running.last() {
                if untried.len() == 0 && failure.as_ref().is_none_or(|(_, error)| error.is_retriable()) {
                    return Poll::Pending;
                }
                timer.set(Some(sleep_until(newest.next_is_due_at())));
                if timer.as_mut().as_pin_mut().is_some_and(|timer| timer.poll(context).is_pending()) {
                    return Poll::Pending;
                }
            }
            let Some(address) = untried.next() else {
                return Poll::Ready(failure.take().map(|(_, error)| Err(error)));
            };
            let progress = Progress::default();
            let future = Box::pin(open(address, progress.clone()));
            running.push(Attempt { future, progress, began: Instant::now() });
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::io;

    use tokio::time::sleep;

    use super::*;

    /// What an address does. A response takes this many milliseconds.
    #[derive(Clone, Copy)]
    enum Peer {
        Drops,
        Refuses,
        Hangs,
        Closes,
        Rejects,
        Responds(u64),
    }
    use Peer::*;

    /// Returns the winner's index or the error, and the elapsed time in tenths of a second.
    fn run(peers: &[Peer]) -> (Option<Result<usize, String>>, u128) {
        let open = async |(index, peer): (usize, Peer), progress: Progress| {
            let address = index.to_string().into();
            if !matches!(peer, Drops | Refuses) {
                progress.note_connected();
            }
            match peer {
                Drops | Hangs => std::future::pending().await,
                Refuses | Closes => Err(Error::connection(&address, io::Error::other("no"))),
                Rejects => Err(Error::Tls { address, reason: "no".to_owned() }),
                Responds(ms) => {
                    sleep(Duration::from_millis(ms)).await;
                    Ok(index)
                }
            }
        };
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).build().unwrap().block_on(async {
            let began = Instant::now();
            let result = race(peers.iter().copied().enumerate().collect(), open).await;
            (result.map(|it| it.map_err(|error| error.to_string())), began.elapsed().as_millis() / 100)
        })
    }

    #[test]
    fn a_dead_address_delays_the_next_one_only_briefly() {
        assert_eq!(run(&[Refuses, Responds(0)]), (Some(Ok(1)), 0));
        assert_eq!(run(&[Closes, Responds(0)]), (Some(Ok(1)), 0));
        assert_eq!(run(&[Rejects, Responds(500)]), (Some(Ok(1)), 5));
        assert_eq!(run(&[Drops, Refuses, Drops, Responds(0)]), (Some(Ok(3)), 5));
        assert_eq!(run(&[Hangs, Responds(0)]), (Some(Ok(1)), 10));
    }

    #[test]
    fn a_slow_address_is_not_given_up() {
        assert_eq!(run(&[Responds(900), Responds(0)]), (Some(Ok(0)), 9));
        assert_eq!(run(&[Responds(8000), Refuses, Drops]), (Some(Ok(0)), 80));
    }

    #[test]
    fn the_most_telling_error_is_reported() {
        let failed = |text: &str| (Some(Err(text.to_owned())), 0);
        assert_eq!(run(&[Refuses, Closes, Closes, Refuses]), failed("connection to 1 failed: no"));
        assert_eq!(run(&[Refuses, Refuses]), failed("connection to 0 failed: no"));
        assert_eq!(run(&[Closes, Rejects]), failed("TLS handshake with 1 failed: no"));
        assert_eq!(run(&[Rejects, Drops]), (Some(Err("TLS handshake with 0 failed: no".to_owned())), 2));
        assert_eq!(run(&[]), (None, 0));
    }
}
