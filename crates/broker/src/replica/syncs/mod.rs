//! Syncs the partitions whose high watermark waits for the disk.
//!
//! An append only asks for a sync. Each log directory has one task, which starts the syncs side by side on blocking threads,
//! as far as its disk queue admits them. A sync covers all that was appended before it began. Small and large syncs wait in separate
//! lists that take turns, so that commits and small batches pass a backlog of large ones.
//!
//! Syncs that overlap form a round, at whose end their partitions wake their readers and producers. A consumer of many
//! partitions thus gets one response for the round. A partition that still has unsynced records then queues again.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_storage::StorageError;

use super::Partition;
use crate::runtime::{now_ms, until};
use crate::telemetry::Telemetry;

/// How long a finished sync waits for the rest of its round, so that a large sync does not delay the other partitions.
const ROUND_TIMEOUT: Duration = Duration::from_millis(1);
/// A sync of more bytes is large.
const SMALL_BYTES: u32 = 256 << 10;
/// The capacity that an empty list keeps. Longer lists are part of their partitions' charge.
const KEPT_CAPACITY: usize = 32;

const IDLE: u8 = 0;
const REQUESTED: u8 = 1;
const FAILED: u8 = 2;

/// Whether a partition's sync was requested, or has failed. It stays requested until the end of its round, so a partition
/// is in at most one list of [`Syncs`].
#[derive(Debug, Default)]
pub(super) struct SyncState {
    state: AtomicU8,
    /// The low bits of the log's size when its last sync began. After a deletion of segments, one sync may count as large.
    begun_at_bytes: AtomicU32,
}

impl SyncState {
    /// Every change is a swap, so the end of a round sees the records of each append that found the sync requested.
    fn replace(&self, state: u8) -> u8 {
        self.state.swap(state, Ordering::AcqRel)
    }
}

impl Partition {
    /// Whether the log has records that the high watermark passes only after a sync.
    pub(crate) fn awaits_sync(&self) -> bool {
        self.log().awaits_sync()
    }

    /// Has the log synced if its high watermark waits for that. It never blocks.
    pub(super) fn request_sync(&self) {
        if self.awaits_sync() && self.sync.replace(REQUESTED) != REQUESTED {
            let Syncs { small, large, .. } = &*self.disk.requested_syncs;
            let bytes = (self.log().size_bytes() as u32)
                .wrapping_sub(self.sync.begun_at_bytes.load(Ordering::Relaxed));
            let list = if bytes > SMALL_BYTES { large } else { small };
            list.waiting.lock().push_back(self.this.clone());
            list.requested.notify_one();
        }
    }

    /// Whether the record at `offset` awaits a sync that has failed, or whose directory has timed out. A later sync may still
    /// commit it.
    pub(crate) fn has_failed_to_sync(&self, offset: i64) -> bool {
        (self.sync.state.load(Ordering::Acquire) == FAILED || self.disk.dir().is_timed_out())
            && self.log().acknowledgeable_end() <= offset
    }

    fn end_round(&self, is_synced: bool) {
        if is_synced {
            self.sync.replace(IDLE);
            self.follow_disk();
        } else {
            // The next append or log maintenance tries again.
            self.sync.replace(FAILED);
            self.watchers.wake();
        }
    }
}

#[derive(Debug, Default)]
struct Round {
    running: usize,
    /// The partitions whose sync has ended, and whether it succeeded.
    ended: Vec<(Weak<Partition>, bool)>,
}

/// Partitions whose sync is requested and has not begun.
#[derive(Debug, Default)]
struct List {
    waiting: Mutex<VecDeque<Weak<Partition>>>,
    requested: Notify,
}

/// The requested syncs of one log directory.
#[derive(Debug, Default)]
pub(super) struct Syncs {
    small: List,
    large: List,
    round: Mutex<Round>,
    /// Notified when the first sync of a round ends, and when none runs any more.
    progressed: Notify,
}

/// A sync in a round. Dropping it ends that sync, also after a panic or a refusal of the disk queue.
struct Running {
    partition: Arc<Partition>,
    is_synced: bool,
}

impl Running {
    fn begin(partition: Arc<Partition>) -> Self {
        partition.disk.requested_syncs.round.lock().running += 1;
        Self { partition, is_synced: false }
    }

    fn sync(mut self, telemetry: &Telemetry) {
        self.partition.sync.begun_at_bytes.store(self.partition.log().size_bytes() as u32, Ordering::Relaxed);
        match self.partition.log().flush(now_ms()) {
            Ok(_) => self.is_synced = true,
            Err(StorageError::Closed { .. }) => {}
            Err(error) => telemetry.storage_failed("sync", self.partition.name(), &error),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let syncs = &self.partition.disk.requested_syncs;
        let mut round = syncs.round.lock();
        round.running -= 1;
        round.ended.push((Arc::downgrade(&self.partition), self.is_synced));
        let is_news = round.running == 0 || round.ended.len() == 1;
        drop(round);
        if is_news {
            syncs.progressed.notify_one();
        }
    }
}

impl List {
    async fn start_syncs(&self, telemetry: &Arc<Telemetry>) {
        loop {
            self.requested.notified().await;
            while let Some(partition) = self.next_waiting() {
                let Some(partition) = partition.upgrade() else { continue };
                let (disk, telemetry) = (Arc::clone(&partition.disk), Arc::clone(telemetry));
                let running = Running::begin(partition);
                disk.spawn_sync(move || running.sync(&telemetry)).await;
            }
        }
    }

    fn next_waiting(&self) -> Option<Weak<Partition>> {
        let mut waiting = self.waiting.lock();
        waiting.pop_front().or_else(|| {
            waiting.shrink_to(KEPT_CAPACITY);
            None
        })
    }
}

impl Syncs {
    /// The directory's task. It never returns.
    pub(super) async fn run(self: Arc<Self>, telemetry: Arc<Telemetry>) {
        tokio::join!(
            self.end_rounds(),
            self.small.start_syncs(&telemetry),
            self.large.start_syncs(&telemetry)
        );
    }

    async fn end_rounds(&self) {
        let mut ended = Vec::new();
        loop {
            self.wait_until(|round| !round.ended.is_empty()).await;
            until(Instant::now() + ROUND_TIMEOUT, self.wait_until(|round| round.running == 0)).await;
            std::mem::swap(&mut self.round.lock().ended, &mut ended);
            for (partition, is_synced) in ended.drain(..) {
                partition.upgrade().inspect(|partition| partition.end_round(is_synced));
            }
            ended.shrink_to(KEPT_CAPACITY);
        }
    }

    async fn wait_until(&self, holds: fn(&Round) -> bool) {
        while !holds(&self.round.lock()) {
            self.progressed.notified().await;
        }
    }
}
