//! Limits the share of the broker's workers that sending remote records takes.
//!
//! Connections are served in turn, so among 200 readers of old records a follower would get a 200th of the bandwidth, and
//! drop out of the ISR while it fetches one large batch. Here the readers queue separately, and only a few of them at a time
//! compete with the other connections. A turn is never held while waiting for a peer, and idle capacity is not withheld.

use weir_queue::{Queue, Wait};

/// All readers of remote records together get the same share of the broker's workers as this many other connections.
const AT_ONCE: usize = 16;

/// The queue that senders of remote records share.
#[derive(Clone, Debug)]
pub struct SendTurns(Queue);

impl Default for SendTurns {
    fn default() -> Self {
        Self(Queue::new(Wait::RemoteReaders, AT_ONCE))
    }
}

impl SendTurns {
    /// The most bytes to send after one [`SendTurns::wait`].
    pub const TURN_BYTES: u64 = 512 * 1024;

    /// Waits for the caller's turn, in arrival order, and then yields so that other ready tasks run first.
    pub async fn wait(&self) {
        let _turn = self.0.acquire(1).await;
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[tokio::test]
    async fn many_readers_weigh_as_much_as_a_few_connections_and_all_progress() {
        const ROUNDS: usize = 100;
        let turns = SendTurns::default();
        let taken: Arc<[AtomicUsize]> = (0..200).map(|_| AtomicUsize::new(0)).collect();
        for reader in 0..taken.len() {
            let (turns, taken) = (turns.clone(), Arc::clone(&taken));
            tokio::spawn(async move {
                loop {
                    turns.wait().await;
                    taken[reader].fetch_add(1, Relaxed);
                }
            });
        }
        let follower = tokio::spawn(async move {
            for _ in 0..ROUNDS {
                tokio::task::yield_now().await;
            }
            taken.iter().map(|count| count.load(Relaxed)).collect::<Vec<_>>()
        });
        let taken = follower.await.unwrap();
        assert!(taken.iter().sum::<usize>() <= 2 * AT_ONCE * ROUNDS, "{taken:?}");
        assert!(taken.iter().all(|count| *count > 0), "{taken:?}");
    }
}
