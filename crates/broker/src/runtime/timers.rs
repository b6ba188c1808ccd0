//! Timeouts for waits that most requests have, and that seldom time out.
//!
//! Tokio takes one lock of the whole runtime to start or cancel a timer, but none to postpone it. So each thread keeps a few
//! timers running after their waits have ended, and postpones one for the next wait.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

/// The most timers that a thread keeps. They take 2 KiB of the memory that is planned for it.
const MAX_SPARE_TIMERS: usize = 16;

/// Sorted by deadline.
type Spares = Mutex<Vec<(Pin<Box<Sleep>>, Id)>>;

thread_local! {
    static SPARES: Arc<Spares> = Arc::default();
}

struct Timer {
    sleep: Pin<Box<Sleep>>,
    runtime: Id,
    /// A timer returns to the thread that started it, because one thread may keep starting the waits that another ends.
    home: Arc<Spares>,
}

impl Timer {
    fn start(deadline: Instant) -> Self {
        let (runtime, home) = (Handle::current().id(), SPARES.with(Arc::clone));
        let mut spares = home.lock();
        let earlier = spares.partition_point(|(it, _)| it.deadline() <= deadline);
        let spare = earlier.checked_sub(1).map(|latest| spares.remove(latest));
        drop(spares);
        let sleep = match spare {
            Some((mut sleep, owner)) if owner == runtime => {
                sleep.as_mut().reset(deadline);
                sleep
            }
            _ => Box::pin(sleep_until(deadline)),
        };
        Timer { sleep, runtime, home }
    }

    fn keep(self) {
        let Timer { mut sleep, runtime, home } = self;
        // The timer must forget its task, which it would otherwise wake and keep allocated.
        let context = &mut Context::from_waker(Waker::noop());
        let _ = pin!(unconstrained(sleep.as_mut())).poll(context);
        let spares = &mut *home.lock();
        if spares.len() == MAX_SPARE_TIMERS {
            // An expired timer saves only an allocation. Of the others, the latest suits the fewest waits.
            drop(spares.remove(if spares[0].0.is_elapsed() { 0 } else { spares.len() - 1 }));
        }
        spares.insert(spares.partition_point(|(it, _)| it.deadline() <= sleep.deadline()), (sleep, runtime));
    }
}

pin_project_lite::pin_project! {
    struct Until<F> {
        #[pin]
        wait: F,
        deadline: Instant,
        timer: Option<Timer>,
    }
}

impl<F: Future> Future for Until<F> {
    type Output = Option<F::Output>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let result = match this.wait.poll(context) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => {
                let timer = this.timer.get_or_insert_with(|| Timer::start(*this.deadline));
                ready!(timer.sleep.as_mut().poll(context));
                None
            }
        };
        if let Some(timer) = this.timer.take() {
            timer.keep();
        }
        Poll::Ready(result)
    }
}

/// Returns the result of `wait`, or `None` once `deadline` has passed.
pub(crate) fn until<F: Future>(
    deadline: impl Into<Instant>,
    wait: F,
) -> impl Future<Output = Option<F::Output>> {
    Until { wait, deadline: deadline.into(), timer: None }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn wait(timeout_ms: u64, wait_ms: u64) {
        let (began, ms) = (Instant::now(), Duration::from_millis);
        let result = until(began + ms(timeout_ms), tokio::time::sleep(ms(wait_ms))).await;
        assert_eq!((result.is_some(), began.elapsed()), (wait_ms <= timeout_ms, ms(wait_ms.min(timeout_ms))));
    }

    #[test]
    fn a_reused_timer_expires_on_time_also_in_another_runtime() {
        for _ in 0..2 {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder.enable_time().start_paused(true).build().unwrap().block_on(async {
                for turn in 0..500 {
                    wait([25, 500, 30_000][turn % 3], [1, 24, 26, 499, 501, 2, 40_000][turn % 7]).await;
                }
            });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn successive_waits_share_one_timer_and_a_thread_keeps_few() {
        for _ in 0..100 {
            wait(500, 10).await;
        }
        assert_eq!(SPARES.with(|it| it.lock().len()), 1);
        futures_util::future::join_all((0..100).map(|_| wait(500, 10))).await;
        assert_eq!(SPARES.with(|it| it.lock().len()), MAX_SPARE_TIMERS);
    }
}
