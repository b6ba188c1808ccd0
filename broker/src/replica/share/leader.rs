//! A share partition under one leader epoch: its state machine behind a lock, its lease, and who is woken by a change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_budget::Lease;
use weir_coordinator::share::{DeliverySettings, ShareKey, SharePartition};
use weir_protocol::messages::ErrorCode;

use crate::replica::Partition;

/// The owners of a share partition that no session uses: the table and its task.
const OWNERS_WHEN_UNUSED: usize = 2;

/// What a change of the state machine needs besides its own arguments.
pub(crate) struct Context<'a> {
    pub(crate) now_ms: i64,
    pub(crate) grow: &'a mut dyn FnMut(usize) -> bool,
}

struct State {
    /// `None` while it is being read, and an error once it is closed.
    records: Result<Option<SharePartition>, ErrorCode>,
    lease: Lease,
}

pub(crate) struct ShareLeader {
    pub(crate) key: ShareKey,
    pub(crate) partition: Arc<Partition>,
    pub(crate) epoch: i32,
    /// There is something to write.
    pub(crate) dirty: Notify,
    /// An update was written, or it was closed.
    pub(crate) progress: Notify,
    /// Stands for a connection in remote reads, because any member may fetch what another one's request has downloaded.
    pub(super) reader_id: u64,
    began: Instant,
    fixed_bytes: u64,
    state: Mutex<State>,
}

impl ShareLeader {
    pub(crate) fn now_ms(&self) -> i64 {
        self.began.elapsed().as_millis() as i64
    }

    /// Installs the state that was read. False without memory.
    pub(crate) fn loaded(&self, records: SharePartition) -> bool {
        let mut state = self.state.lock();
        let fits = state.lease.try_cover(self.fixed_bytes + records.memory_bytes() as u64).is_ok();
        if fits && let Ok(slot) = &mut state.records {
            *slot = Some(records);
            self.partition.watchers.wake();
        }
        fits
    }

    /// `None` while the state is being read.
    pub(crate) fn look<R>(&self, look: impl FnOnce(&SharePartition) -> R) -> Result<Option<R>, ErrorCode> {
        self.state.lock().records.as_ref().map(|records| records.as_ref().map(look)).map_err(|code| *code)
    }

    /// Changes the state, and wakes the fetches and the task that this concerns. `None` while it is being read.
    pub(crate) fn change<R>(
        &self,
        settings: &DeliverySettings,
        change: impl FnOnce(&mut SharePartition, Context<'_>) -> R,
    ) -> Result<Option<R>, ErrorCode> {
        let State { records, lease } = &mut *self.state.lock();
        let Some(records) = records.as_mut().map_err(|code| *code)? else { return Ok(None) };
        let end = self.partition.high_watermark().get();
        let next_offset =
            |records: &SharePartition| records.wanted(1, settings).map_or(end, |(first, _)| first.min(end));
        let (version, offset) = (records.version(), next_offset(records));
        records.skip_to(self.partition.log_start_offset().get());
        let grow = &mut |bytes| lease.try_cover(self.fixed_bytes + bytes as u64).is_ok();
        let result = change(records, Context { now_ms: self.now_ms(), grow });
        lease.shrink_to(self.fixed_bytes + records.memory_bytes() as u64);
        if records.version() != version {
            self.dirty.notify_one();
        }
        if next_offset(records) < offset {
            self.partition.watchers.wake();
        }
        Ok(Some(result))
    }

    /// Waits until the share coordinator has all changes up to `version`.
    pub(crate) async fn written(&self, version: u64) -> Result<(), ErrorCode> {
        loop {
            let progress = self.progress.notified();
            if self.look(|records| records.is_written(version))? == Some(true) {
                return Ok(());
            }
            progress.await;
        }
    }

    pub(crate) fn is_led(&self) -> bool {
        self.partition.check_leader(self.epoch).is_ok() && !self.partition.is_out_of_service()
    }

    fn is_unused(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) <= OWNERS_WHEN_UNUSED && self.look(SharePartition::is_idle) != Ok(Some(false))
    }

    fn close(&self, code: ErrorCode) {
        self.state.lock().records = Err(code);
        self.progress.notify_waiters();
        self.partition.watchers.wake();
    }
}

/// The open share partitions. An unused one is closed, because an administrator may then reset its state.
#[derive(Default)]
pub(crate) struct ShareLeaders {
    table: Mutex<BTreeMap<ShareKey, Arc<ShareLeader>>>,
    opened: AtomicU64,
    /// Each share partition's task holds a clone.
    pub(crate) tasks: Arc<()>,
}

impl ShareLeaders {
    /// Its block and its entry in the table.
    pub(crate) const ENTRY_BYTES: usize = 2 * size_of::<ShareLeader>() + 3 * size_of::<ShareKey>();

    pub(crate) fn count(&self) -> usize {
        self.table.lock().len()
    }

    pub(crate) fn get(&self, key: &ShareKey) -> Option<Arc<ShareLeader>> {
        self.table.lock().get(key).cloned()
    }

    /// Finds or opens a share partition. `lease` pays for a new one, and `start` starts its task.
    pub(crate) fn open(
        &self,
        key: ShareKey,
        (partition, epoch): (Arc<Partition>, i32),
        lease: impl FnOnce() -> Option<Lease>,
        start: impl FnOnce(Arc<ShareLeader>),
    ) -> Option<Arc<ShareLeader>> {
        let mut table = self.table.lock();
        if let Some(known) = table.get(&key).filter(|it| it.is_led() && !it.is_unused()) {
            return Some(Arc::clone(known));
        }
        let mut lease = lease()?;
        let fixed_bytes = lease.bytes();
        // Otherwise share partitions that wait for this could fill the budget.
        lease.try_grow(SharePartition::new(&Default::default(), 0).memory_bytes() as u64).ok()?;
        let leader = Arc::new(ShareLeader {
            key: key.clone(),
            partition,
            epoch,
            dirty: Notify::new(),
            progress: Notify::new(),
            reader_id: u64::MAX - 1 - 2 * self.opened.fetch_add(1, Ordering::Relaxed),
            began: Instant::now(),
            fixed_bytes,
            state: Mutex::new(State { records: Ok(None), lease }),
        });
        if let Some(former) = table.insert(key, Arc::clone(&leader)) {
            former.close(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        start(Arc::clone(&leader));
        Some(leader)
    }

    /// Closes it if it has failed, has another leader, or is unused.
    pub(crate) fn review(&self, leader: &Arc<ShareLeader>, failure: Option<ErrorCode>) {
        let mut table = self.table.lock();
        let is_over = failure.is_some() || !leader.is_led() || leader.is_unused();
        if is_over && table.get(&leader.key).is_some_and(|it| Arc::ptr_eq(it, leader)) {
            table.remove(&leader.key);
            leader.close(failure.unwrap_or(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        }
    }

    /// For shutdown: closes all, and returns whether a task is still running.
    pub(crate) fn close_all(&self) -> bool {
        std::mem::take(&mut *self.table.lock())
            .values()
            .for_each(|it| it.close(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        Arc::strong_count(&self.tasks) > 1
    }
}
