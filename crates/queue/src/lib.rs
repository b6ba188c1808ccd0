//! The queue in which the broker's work waits for anything other than memory.
//!
//! Each [`Queue`] has a name, which is a [`Wait`], and counts its waiters and their waiting time under that name.

mod wait;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::Semaphore;
pub use tokio::sync::{OwnedSemaphorePermit as OwnedPermit, SemaphorePermit as Permit};

pub use self::wait::{Wait, WaitReport, Waiter};

/// A fixed number of permits, which callers get in the order of their arrival. Clones share the permits.
#[derive(Clone, Debug)]
pub struct Queue {
    name: Wait,
    permits: Arc<Semaphore>,
    returned: Arc<Returned>,
}

/// Free permits that stay out of the semaphore while nobody waits, because adding one there takes a lock.
///
/// A waiter counts itself and then looks for such permits, and [`Queue::release`] does the reverse. So one sees the other.
#[derive(Debug, Default)]
struct Returned {
    permits: AtomicUsize,
    waiters: AtomicUsize,
}

struct Waiting<'a>(&'a Returned);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, SeqCst);
    }
}

impl Queue {
    /// Creates a queue with `permits` free permits.
    pub fn new(name: Wait, permits: usize) -> Self {
        Self { name, permits: Arc::new(Semaphore::new(permits)), returned: Arc::default() }
    }

    /// Waits for `count` permits. A cancelled call loses its place and nothing else.
    pub async fn acquire(&self, count: u32) -> Permit<'_> {
        if let Some(permit) = self.try_acquire(count) {
            return permit;
        }
        let _waiter = self.name.begin();
        self.acquire_uncounted(count).await
    }

    /// Like [`Queue::acquire`], for a caller that waits in another queue too and is counted there.
    pub async fn acquire_uncounted(&self, count: u32) -> Permit<'_> {
        let _waiting = self.begin_wait();
        self.permits.acquire_many(count).await.expect("it is never closed")
    }

    /// Takes `count` permits if they are free and nobody waits for them.
    pub fn try_acquire(&self, count: u32) -> Option<Permit<'_>> {
        self.collect_returned();
        self.permits.try_acquire_many(count).ok()
    }

    /// Waits for one permit that can move to another task or thread.
    pub async fn acquire_owned(&self) -> OwnedPermit {
        if let Some(permit) = self.try_acquire_owned() {
            return permit;
        }
        let _waiter = self.name.begin();
        self.acquire_owned_uncounted().await
    }

    /// Like [`Queue::acquire_owned`], for a caller that waits in another queue too and is counted there.
    pub async fn acquire_owned_uncounted(&self) -> OwnedPermit {
        let _waiting = self.begin_wait();
        Arc::clone(&self.permits).acquire_owned().await.expect("it is never closed")
    }

    /// Takes one permit that can move to another task or thread, if one is free.
    pub fn try_acquire_owned(&self) -> Option<OwnedPermit> {
        self.collect_returned();
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    /// Takes one permit if it is free, and keeps it until [`Queue::release`]. Neither takes a lock while nobody waits.
    pub fn try_keep(&self) -> bool {
        self.returned.permits.try_update(SeqCst, SeqCst, |count| count.checked_sub(1)).is_ok()
            || self.try_acquire(1).map(Permit::forget).is_some()
    }

    /// Returns a permit that was kept with [`Queue::try_keep`] or [`Permit::forget`].
    pub fn release(&self) {
        self.returned.permits.fetch_add(1, SeqCst);
        if self.returned.waiters.load(SeqCst) > 0 {
            self.collect_returned();
        }
    }

    fn begin_wait(&self) -> Waiting<'_> {
        self.returned.waiters.fetch_add(1, SeqCst);
        self.collect_returned();
        Waiting(&self.returned)
    }

    fn collect_returned(&self) {
        if self.returned.permits.load(SeqCst) > 0 {
            self.permits.add_permits(self.returned.permits.swap(0, SeqCst));
        }
    }

    /// The number of free permits.
    pub fn available(&self) -> usize {
        self.permits.available_permits() + self.returned.permits.load(SeqCst)
    }

    /// Whether a clone of this queue or one of its owned permits exists.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.permits) > 1
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_released_permit_reaches_earlier_and_later_waiters() {
        let queue = Queue::new(Wait::Writes, 2);
        assert_eq!([(); 3].map(|()| queue.try_keep()), [true, true, false]);
        queue.release();
        assert_eq!(queue.available(), 1);
        let mut both = std::pin::pin!(queue.acquire_uncounted(2));
        assert!(timeout(Duration::ZERO, &mut both).await.is_err());
        queue.release();
        assert!(!queue.try_keep(), "it does not pass the waiter");
        drop(timeout(Duration::ZERO, both).await.unwrap());
        assert_eq!(queue.available(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_are_served_in_order_and_counted_while_they_wait() {
        let (queue, second) = (Queue::new(Wait::Codecs, 2), Duration::from_secs(1));
        let counts = || {
            let WaitReport { waiters, waits, time } = Wait::Codecs.report();
            (waiters, waits, time.as_secs())
        };
        let held = queue.acquire(1).await;
        assert_eq!(counts(), (0, 0, 0));
        let mut large = std::pin::pin!(queue.acquire(2));
        assert!(timeout(second, &mut large).await.is_err());
        assert_eq!(counts(), (1, 1, 1));
        assert!(timeout(second, queue.acquire_owned()).await.is_err(), "it does not pass the first waiter");
        assert_eq!(counts(), (1, 2, 3));
        assert!(timeout(Duration::ZERO, queue.acquire_uncounted(1)).await.is_err());
        assert!(timeout(Duration::ZERO, queue.acquire_owned_uncounted()).await.is_err());
        drop(held);
        drop(large.await);
        tokio::time::sleep(second).await;
        assert_eq!((counts(), queue.available(), queue.is_shared()), ((0, 2, 3), 2, false));
    }
}
