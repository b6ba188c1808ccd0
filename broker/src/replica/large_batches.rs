//! Admits the large batches of one log directory a few at a time, in the order of their arrival.
//!
//! Batches that share the disk equally all finish late, their spool files outlive the page cache, and they reach the followers
//! at once. Here a batch passes two stages of limited size:
//!
//! | stage | ends | ends early if |
//! |---|---|---|
//! | receiving | when the next stage has room | the sender is slow; the batch is then received beside the others |
//! | replicating | when the in-sync followers have the batch | those followers have stopped fetching |
//!
//! Each log directory receives 256 MiB at a time, but at least four batches, and half as much may be on its way to the
//! followers.

use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use super::counted::Counted;

/// Smaller batches pass without a turn, so that they do not wait behind much larger ones.
const LARGE_BYTES: usize = 8 << 20;
const RECEIVING_MIB: u32 = 256;
const REPLICATING_MIB: u32 = 128;
/// The most that one batch counts for, so that at least four are received and two are replicated at a time.
const MOST_MIB: u32 = 64;
/// How long a sender may make its batch wait in all, and keep its place in the receiving stage.
const PATIENCE: Duration = Duration::from_secs(1);
/// The longest single wait after which a sender keeps its place, while few batches are queued.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// The longest pause is divided by one more for this many queued batches, so that many stalled senders pass in seconds.
const QUEUED_PER_STEP: u32 = 32;
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// An appended batch that has a place in the replicating stage.
struct Appended {
    mib: u32,
    is_replicating: Box<dyn Fn() -> bool + Send>,
}

/// The two stages of one log directory.
pub(crate) struct LargeBatches {
    receiving: Semaphore,
    replicating: Semaphore,
    /// The number of batches that wait for the receiving stage.
    queued: AtomicU64,
    /// The MiB of received batches that wait for the replicating stage.
    received_mib: AtomicU64,
    /// Held by the first of those batches, which alone checks for room.
    first_received: AsyncMutex<()>,
    appended: Mutex<Vec<Appended>>,
}

impl fmt::Debug for LargeBatches {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("LargeBatches").field("queued", &self.queued).finish_non_exhaustive()
    }
}

impl Default for LargeBatches {
    fn default() -> Self {
        Self {
            receiving: Semaphore::new(RECEIVING_MIB as usize),
            replicating: Semaphore::new(REPLICATING_MIB as usize),
            queued: AtomicU64::new(0),
            received_mib: AtomicU64::new(0),
            first_received: AsyncMutex::new(()),
            appended: Mutex::default(),
        }
    }
}

impl LargeBatches {
    /// The number of batches that wait for their turn to be received.
    pub(crate) fn queued(&self) -> u64 {
        self.queued.load(Relaxed)
    }

    /// The place of a batch that has not asked for its turn. It never waits.
    pub(super) fn outside(&self) -> Place<'_> {
        Place { stages: self, mib: 0, permit: None, patience: PATIENCE }
    }

    /// Waits for the turn of a batch of `bytes` to be received. A batch below [`LARGE_BYTES`] never waits.
    pub(super) async fn enter(&self, bytes: usize) -> Place<'_> {
        let mut place = self.outside();
        if bytes >= LARGE_BYTES {
            let _queued = Counted::new(&self.queued, 1);
            place.mib = bytes.div_ceil(1 << 20).min(MOST_MIB as usize) as u32;
            place.permit = self.receiving.acquire_many(place.mib).await.ok();
            // The batches of slow senders have left the receiving stage, and would otherwise pile up before the next one.
            while self.received_mib.load(Relaxed) >= u64::from(RECEIVING_MIB) {
                sleep(CHECK_EVERY).await;
            }
        }
        place
    }

    fn release_replicated(&self) {
        let replicated = |it: &mut Appended| !(it.is_replicating)();
        let mib: u32 = self.appended.lock().extract_if(.., replicated).map(|it| it.mib).sum();
        self.replicating.add_permits(mib as usize);
    }
}

/// A batch's place in one of the two stages. Dropping it gives the place up.
pub(super) struct Place<'a> {
    stages: &'a LargeBatches,
    mib: u32,
    permit: Option<SemaphorePermit<'a>>,
    patience: Duration,
}

impl Place<'_> {
    /// Waits for the batch's sender or for spool space, and leaves the receiving stage if that takes long.
    pub(super) async fn wait_for<T>(&mut self, wait: impl Future<Output = T>) -> T {
        let mut wait = pin!(wait);
        if self.permit.is_some() {
            let steps = 1 + self.stages.queued() as u32 / QUEUED_PER_STEP;
            let began = Instant::now();
            if let Ok(done) = timeout(self.patience.min(LONGEST_PAUSE / steps), &mut wait).await {
                self.patience = self.patience.saturating_sub(began.elapsed());
                if self.patience.is_zero() {
                    self.permit = None;
                }
                return done;
            }
            self.permit = None;
        }
        wait.await
    }

    /// Waits until the received batch may be appended, and moves it to the replicating stage.
    pub(super) async fn received(&mut self) {
        if self.mib == 0 {
            return;
        }
        let stages = self.stages;
        let _received = Counted::new(&stages.received_mib, self.mib.into());
        let _first = stages.first_received.lock().await;
        loop {
            stages.release_replicated();
            if let Ok(permit) = stages.replicating.try_acquire_many(self.mib) {
                return self.permit = Some(permit);
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// Keeps the appended batch in the replicating stage until `is_replicating` returns false.
    pub(super) fn appended(self, is_replicating: impl Fn() -> bool + Send + 'static) {
        if let Some(permit) = self.permit {
            permit.forget();
            let appended = Appended { mib: self.mib, is_replicating: Box::new(is_replicating) };
            self.stages.appended.lock().push(appended);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use tokio::task::JoinSet;

    use super::*;

    const BATCH_BYTES: usize = 79 << 20;
    const MS: Duration = Duration::from_millis(1);

    /// Sends 40 batches at once, each in ten parts that take `part`. Returns the seconds after which each was appended.
    async fn appended_after(part: Duration, replication: Duration) -> Vec<u64> {
        let (stages, began, mut batches) =
            (Arc::new(LargeBatches::default()), Instant::now(), JoinSet::new());
        for number in 0..40 {
            let stages = Arc::clone(&stages);
            batches.spawn(async move {
                let mut place = stages.enter(BATCH_BYTES).await;
                for _ in 0..10 {
                    place.wait_for(sleep(part)).await;
                }
                place.received().await;
                let replicated = Instant::now() + replication;
                place.appended(move || Instant::now() < replicated);
                (number, began.elapsed().as_secs())
            });
        }
        let mut times = batches.join_all().await;
        times.sort_unstable();
        times.into_iter().map(|(_, seconds)| seconds).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn batches_are_appended_in_order_and_two_at_a_time_as_the_followers_take_them() {
        let expected: Vec<_> = (0..40).map(|number| number / 2 * 5).collect();
        assert_eq!(appended_after(10 * MS, 5000 * MS).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_senders_are_received_side_by_side() {
        for (part_ms, most_s) in [(200, 12), (10_000, 103)] {
            let last = appended_after(part_ms * MS, Duration::ZERO).await.into_iter().max();
            assert!(last <= Some(most_s), "{last:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_thousand_stalled_senders_delay_a_batch_by_seconds_and_a_smaller_batch_not_at_all() {
        let (stages, mut stalled) = (Arc::new(LargeBatches::default()), JoinSet::new());
        for _ in 0..1000 {
            let stages = Arc::clone(&stages);
            stalled.spawn(async move { stages.enter(BATCH_BYTES).await.wait_for(pending::<()>()).await });
        }
        sleep(MS).await;
        let began = Instant::now();
        stages.enter(LARGE_BYTES - 1).await.received().await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        stages.enter(LARGE_BYTES).await;
        assert!((MS..10_000 * MS).contains(&began.elapsed()), "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_that_fails_in_either_stage_frees_its_place() {
        let stages = LargeBatches::default();
        drop(stages.enter(BATCH_BYTES).await);
        stages.enter(BATCH_BYTES).await.received().await;
        let free = [&stages.receiving, &stages.replicating].map(Semaphore::available_permits);
        assert_eq!((free, stages.queued()), ([RECEIVING_MIB as usize, REPLICATING_MIB as usize], 0));
    }
}
