//! Gives backlog readers a small share of the broker while producers of a log directory wait for their turn or for followers.
//!
//! Readers of old records take all that they are offered. Hundreds of them would leave the few connections that carry
//! replication a hundredth of the CPU time each.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::Semaphore;

use super::counted::Counted;

/// The number of backlog readers that send at a time under overload.
const READERS: usize = 4;
/// A reader that has not taken its window after this long continues without a turn, so that slow readers do not block others.
const LONGEST_TURN: Duration = Duration::from_millis(50);

/// Whether a log directory is overloaded, and the turns of its backlog readers.
#[derive(Debug)]
pub(crate) struct Overload {
    waiting_producers: AtomicU64,
    turns: Semaphore,
}

impl Default for Overload {
    fn default() -> Self {
        Self { waiting_producers: AtomicU64::new(0), turns: Semaphore::new(READERS) }
    }
}

impl Overload {
    /// Counts the directory as overloaded until the guard is dropped.
    pub(super) fn producer_waits(&self) -> Counted<'_> {
        Counted::new(&self.waiting_producers, 1)
    }

    pub(crate) fn is_active(&self) -> bool {
        self.waiting_producers.load(Relaxed) > 0
    }

    /// Waits for a backlog reader's turn, and sends one window in it. `waiting` is dropped when the turn begins.
    pub(crate) async fn in_turn<T>(&self, waiting: impl Sized, send: impl Future<Output = T>) -> T {
        let turn = self.turns.acquire().await;
        drop(waiting);
        let mut send = std::pin::pin!(send);
        if let Ok(sent) = tokio::time::timeout(LONGEST_TURN, &mut send).await {
            return sent;
        }
        drop(turn);
        send.await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn readers_send_a_few_at_a_time_and_a_slow_one_loses_its_turn() {
        for (send_ms, all_ms) in [(10, 100), (5000, 9 * 50 + 5000)] {
            let (overload, began) = (Arc::new(Overload::default()), Instant::now());
            let mut readers = tokio::task::JoinSet::new();
            for _ in 0..10 * READERS {
                let overload = Arc::clone(&overload);
                let send = async move { sleep(Duration::from_millis(send_ms)).await };
                readers.spawn(async move { overload.in_turn((), send).await });
            }
            readers.join_all().await;
            assert_eq!(began.elapsed(), Duration::from_millis(all_ms));
        }
    }
}
