//! Tracks which partitions of a consumer's fetch session have changed, so that a fetch need not look at the others.
//!
//! A partition is identified by its position in the session. A change marks that position as due, and a fetch clears the
//! mark before it reads the partition.
//!
//! A fetch still visits all of its partitions once a second, after a change of metadata, and before it times out.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, fence};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::wakeup::{Waiter, Wakeup, wake_all};

type Subscriber = (Arc<Changes>, usize);

/// The memory for tracking changes to one partition of a fetch session: its entry in the subscription, its entry in the
/// partition's subscriber list, which may be half empty, and its change flag.
pub(crate) const POSITION_BYTES: usize = size_of::<usize>() + 2 * size_of::<Subscriber>() + 1;
/// How often a fetch checks all of its partitions. Some changes are not signalled, such as a log start offset that
/// retention has moved.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// The change flags that partitions set and that a fetch waits for.
#[derive(Debug)]
pub(crate) struct Changes {
    due: SmallVec<AtomicU64, 1>,
    wakeup: Wakeup<Self>,
}

impl Waiter for Changes {
    fn wakeup(&self) -> &Wakeup<Self> {
        &self.wakeup
    }
}

impl Changes {
    fn mark(&self, position: usize) {
        self.due[position / 64].fetch_or(1 << (position % 64), SeqCst);
    }

    /// Waits until a partition has changed since planning of the last Fetch response began, or until the subscription has
    /// ended.
    pub(crate) async fn wait(&self) {
        if self.wakeup.is_set() {
            // Yield, so that a fetch whose partitions change during every attempt does not keep the worker thread from its
            // other tasks.
            crate::runtime::scheduling::yield_now().await;
        }
        self.wakeup.wait().await;
    }
}

/// The fetch sessions that are subscribed to one partition.
#[derive(Debug, Default)]
pub(super) struct Subscribers(Mutex<Vec<Subscriber>>);

impl Subscribers {
    pub(super) fn signal(&self) {
        wake_all(self.0.lock().iter().map(|(changes, position)| {
            changes.mark(*position);
            Arc::clone(changes)
        }));
    }

    pub(super) fn is_any_waiting(&self) -> bool {
        self.0.lock().iter().any(|(changes, _)| changes.wakeup.is_awaited())
    }

    fn add(&self, changes: &Arc<Changes>, position: usize) {
        let list = &mut *self.0.lock();
        if list.len() == list.capacity() {
            list.reserve_exact(list.len() / 2 + 1);
        }
        list.push((Arc::clone(changes), position));
    }

    fn remove(&self, changes: &Arc<Changes>, position: usize) {
        let list = &mut *self.0.lock();
        if let Some(at) = list.iter().rposition(|it| Arc::ptr_eq(&it.0, changes) && it.1 == position) {
            list.swap_remove(at);
        }
        if list.capacity() > 2 * list.len() + 2 {
            list.shrink_to(list.len() * 3 / 2 + 2);
        }
    }
}

/// A fetch session's subscription to changes of its partitions. It does not keep a deleted partition alive.
#[derive(Debug)]
pub(super) struct Subscription {
    pub(super) changes: Arc<Changes>,
    /// Empty until a partition is followed, which a fetch without a session needs only if it waits.
    partitions: Box<[Option<Arc<Subscribers>>]>,
    count: usize,
    /// The time at which all partitions of the fetch session were last marked as changed, and the metadata log offset at
    /// that time.
    swept: Option<(Instant, i64)>,
}

impl Subscription {
    pub(super) fn new(count: usize) -> Self {
        let due = match count {
            ..=64 => SmallVec::from([AtomicU64::new(0)]),
            _ => SmallVec::from(Vec::from_iter((0..count.div_ceil(64)).map(|_| AtomicU64::new(0)))),
        };
        let changes = Arc::new(Changes { due, wakeup: Wakeup::new() });
        Subscription { changes, partitions: Box::default(), count, swept: None }
    }

    /// Begins planning a Fetch response. All of the session's partitions are marked to be checked for changes if `all` is
    /// set, if the metadata has changed, or if that was last done a second or more ago.
    pub(super) fn begin(&mut self, all: bool, now: Instant, metadata_offset: i64) {
        self.changes.wakeup.clear();
        if all || self.swept.is_none_or(|(at, offset)| offset != metadata_offset || now - at >= SWEEP_EVERY) {
            self.swept = Some((now, metadata_offset));
            self.changes.due.iter().for_each(|word| word.store(u64::MAX, SeqCst));
        }
    }

    /// Returns the first index in `range` whose partition is marked to be checked by the session's next fetch. It clears
    /// that mark and moves the start of `range` past the index.
    pub(super) fn take(&self, range: &mut std::ops::Range<usize>) -> Option<usize> {
        while range.start < range.end {
            let (word, bit) = (&self.changes.due[range.start / 64], range.start % 64);
            match (word.load(SeqCst) >> bit).trailing_zeros() as usize {
                0 => {
                    word.fetch_and(!(1 << bit), SeqCst);
                    return range.next();
                }
                skipped => range.start += skipped.min(64 - bit),
            }
        }
        None
    }

    /// Makes the session's next fetch check the partition at index `position` of the fetch session. It does not wake a fetch
    /// that is waiting.
    pub(super) fn mark(&self, position: usize) {
        self.changes.mark(position);
    }

    /// Like [`Subscription::follow`], for a partition that has been read already. If a change may have been missed, the fetch
    /// plans again instead of waiting.
    pub(super) fn follow_late(&mut self, position: usize, partition: &Arc<Subscribers>) {
        if self.follow(position, partition) {
            self.changes.wakeup.set();
        }
    }

    /// Subscribes to changes of the partition that is now at `position` in the fetch session, in place of the one that was
    /// there before. Returns false if it was subscribed already.
    pub(super) fn follow(&mut self, position: usize, partition: &Arc<Subscribers>) -> bool {
        if self.partitions.is_empty() {
            self.partitions = vec![None; self.count].into();
        }
        let known = &mut self.partitions[position];
        let is_new = known.as_ref().is_none_or(|it| !Arc::ptr_eq(it, partition));
        if is_new {
            if let Some(former) = known.replace(Arc::clone(partition)) {
                former.remove(&self.changes, position);
            }
            partition.add(&self.changes, position);
            // This fence pairs with the one in `Watchers::wake`, so that either an append sees this subscription or the
            // fetch sees the append.
            fence(SeqCst);
        }
        is_new
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        for (position, partition) in self.partitions.iter().enumerate().rev() {
            partition.iter().for_each(|it| it.remove(&self.changes, position));
        }
        self.changes.wakeup.set();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNT: usize = 200;

    fn due(subscription: &mut Subscription, now: Instant, metadata_offset: i64) -> Vec<usize> {
        subscription.begin(false, now, metadata_offset);
        let mut range = 0..COUNT;
        std::iter::from_fn(|| subscription.take(&mut range)).collect()
    }

    async fn is_woken(changes: &Changes) -> bool {
        tokio::time::timeout(Duration::from_secs(1), changes.wait()).await.is_ok()
    }

    #[test]
    fn between_sweeps_only_changed_partitions_are_due() {
        let (mut subscription, now) = (Subscription::new(COUNT), Instant::now());
        let partitions: Vec<Arc<Subscribers>> = (0..COUNT).map(|_| Arc::default()).collect();
        for position in due(&mut subscription, now, 0) {
            subscription.follow(position, &partitions[position]);
        }
        let changed = [0, 63, 64, 130, 199];
        changed.iter().for_each(|position| partitions[*position].signal());
        assert_eq!(due(&mut subscription, now, 0), changed);
        assert!(due(&mut subscription, now, 0).is_empty());
        assert_eq!(due(&mut subscription, now, 1).len(), COUNT);
        assert_eq!(due(&mut subscription, now + SWEEP_EVERY, 1).len(), COUNT);
        drop(subscription);
        assert!(partitions.iter().all(|it| it.0.lock().is_empty()));
    }

    #[tokio::test(start_paused = true)]
    async fn every_fetch_is_woken_whichever_others_are_cancelled() {
        for cancelled in 0..32 {
            let (partition, mut sessions) = (Arc::default(), [1; 5].map(Subscription::new));
            let fetches = sessions.each_mut().map(|session| {
                session.follow(0, &partition);
                let changes = Arc::clone(&session.changes);
                tokio::spawn(async move { changes.wait().await })
            });
            tokio::time::sleep(Duration::from_millis(1)).await;
            partition.signal();
            fetches
                .iter()
                .enumerate()
                .filter(|(n, _)| (cancelled >> n) & 1 == 1)
                .for_each(|(_, it)| it.abort());
            for fetch in fetches {
                assert!(tokio::time::timeout(Duration::from_secs(1), fetch).await.is_ok());
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetch_is_woken_by_the_current_partition_of_a_name_and_by_the_end_of_its_session() {
        let (mut subscription, deleted, created) = (Subscription::new(COUNT), Arc::default(), Arc::default());
        let changes = Arc::clone(&subscription.changes);
        subscription.follow(7, &deleted);
        subscription.follow(7, &created);
        deleted.signal();
        assert!(!is_woken(&changes).await);
        created.signal();
        assert!(is_woken(&changes).await);
        due(&mut subscription, Instant::now(), 0);
        assert!(!is_woken(&changes).await);
        drop(subscription);
        assert!(is_woken(&changes).await);
    }
}
