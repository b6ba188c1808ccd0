//! A share partition on its leader: the state machine behind a lock, its memory charge, and the waiters that a change
//! wakes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_coordinator::share::{DeliverySettings, ShareKey, SharePartition};
use weir_protocol::messages::ErrorCode;

use super::Session;
use super::memory::{Account, Charge, Purpose};
use crate::replica::Partition;

/// The reference count of a share partition that no session uses: one for the map of open share partitions, and one for its
/// background task.
const OWNERS_WHEN_UNUSED: usize = 2;
/// A share partition that was changed within this time is not evicted for other groups.
const QUIET_MS: i64 = 1_000;
/// A share partition with records to deliver stays open at least this long, so that a fetch can get them.
const TURN_MS: i64 = 5_000;
/// The maximum number of share partitions that a group closes at a time to free memory for its other share partitions.
const MAX_RECYCLED: usize = 32;

/// The clock and the memory callback that every change of a share partition's record state needs.
pub(crate) struct Context<'a> {
    pub(crate) now_ms: i64,
    pub(crate) grow: &'a mut dyn FnMut(usize) -> bool,
}

struct State {
    /// The delivery state of the share partition's records. It is `None` while that state is being read, and an error once
    /// the share partition is closed.
    records: Result<Option<SharePartition>, ErrorCode>,
    charge: Charge,
    changed_ms: i64,
}

pub(crate) struct ShareLeader {
    pub(crate) key: ShareKey,
    /// The underlying partition. A move between log directories replaces it.
    partition: ArcSwap<Partition>,
    /// The leader epoch under which the state was read. As in Kafka, all writes carry it.
    pub(crate) epoch: i32,
    /// The leader epoch since which this broker must have led the underlying partition without a break for the record locks
    /// to be valid.
    led_epoch: AtomicI32,
    is_moving: AtomicBool,
    /// The start offset, set once the share partition is closed to free memory.
    evicted_at: OnceLock<i64>,
    /// Notified when the share partition has state changes to write to the share coordinator.
    pub(crate) dirty: Notify,
    /// Notified when a state update has been written to the share coordinator, or when the share partition is closed.
    pub(crate) progress: Notify,
    /// The id under which the share partition reads remote segments. It replaces the connection id, because any group member
    /// may fetch what another member's request has downloaded.
    pub(super) reader_id: u64,
    began: Instant,
    fixed_bytes: u64,
    state: Mutex<State>,
}

impl ShareLeader {
    pub(crate) fn partition(&self) -> Arc<Partition> {
        self.partition.load_full()
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.began.elapsed().as_millis() as i64
    }

    /// Installs the share partition's state that was read from the share coordinator. Returns false if there is no memory
    /// for it.
    pub(crate) fn loaded(&self, records: SharePartition) -> bool {
        let mut state = self.state.lock();
        let fits = state.charge.cover(Purpose::Records, self.fixed_bytes + records.memory_bytes() as u64);
        if fits && let Ok(slot) = &mut state.records {
            *slot = Some(records);
            self.partition().watchers.wake();
        }
        fits
    }

    /// Calls `read` with the share partition's record state. Returns `None` while that state is still being loaded.
    pub(crate) fn inspect<R>(&self, read: impl FnOnce(&SharePartition) -> R) -> Result<Option<R>, ErrorCode> {
        self.state.lock().records.as_ref().map(|records| records.as_ref().map(read)).map_err(|code| *code)
    }

    /// Changes the share partition's record state, and wakes the affected fetches and its background task. Returns `None`
    /// while that state is still being loaded.
    pub(crate) fn change<R>(
        &self,
        settings: &DeliverySettings,
        change: impl FnOnce(&mut SharePartition, Context<'_>) -> R,
    ) -> Result<Option<R>, ErrorCode> {
        self.change_for(Purpose::Records, settings, change)
    }

    /// Changes the share partition's record state as [`Self::change`] does, but may also use the memory that the share group
    /// reserves for acknowledgements.
    pub(crate) fn acknowledge<R>(
        &self,
        settings: &DeliverySettings,
        change: impl FnOnce(&mut SharePartition, Context<'_>) -> R,
    ) -> Result<Option<R>, ErrorCode> {
        self.change_for(Purpose::Acknowledgement, settings, change)
    }

    fn change_for<R>(
        &self,
        purpose: Purpose,
        settings: &DeliverySettings,
        change: impl FnOnce(&mut SharePartition, Context<'_>) -> R,
    ) -> Result<Option<R>, ErrorCode> {
        let State { records, charge, changed_ms } = &mut *self.state.lock();
        let Some(records) = records.as_mut().map_err(|code| *code)? else { return Ok(None) };
        let partition = self.partition.load();
        let end = partition.high_watermark().get();
        *changed_ms = self.now_ms();
        let next_offset =
            |records: &SharePartition| records.wanted(1, settings).map_or(end, |(first, _)| first.min(end));
        let (version, offset) = (records.version(), next_offset(records));
        // A dead letter outlives its record.
        let pending = records.next_dead_letters().map_or(i64::MAX, |it| it.first_offset);
        records.skip_to(partition.log_start_offset().get().min(pending));
        let grow = &mut |bytes| charge.cover(purpose, self.fixed_bytes + bytes as u64);
        let result = change(records, Context { now_ms: *changed_ms, grow });
        charge.shrink_to(self.fixed_bytes + records.memory_bytes() as u64);
        if records.version() != version {
            self.dirty.notify_one();
        }
        if next_offset(records) < offset {
            partition.watchers.wake();
        }
        Ok(Some(result))
    }

    /// Waits until the share coordinator has all changes up to `version`.
    pub(crate) async fn written(&self, version: u64) -> Result<(), ErrorCode> {
        loop {
            let progress = self.progress.notified();
            match self.inspect(|records| records.is_written(version)) {
                Ok(Some(true)) => return Ok(()),
                // Eviction counts as success here, because a share partition is evicted only once all its changes are
                // written.
                Err(code) => return self.evicted_at().map(drop).ok_or(code),
                Ok(_) => progress.await,
            }
        }
    }

    /// Whether this broker has led the partition continuously since it read the share partition's state. Only then are its
    /// record locks valid.
    pub(crate) fn is_led(&self) -> bool {
        self.is_moving() || {
            let partition = self.partition.load();
            partition.leadership.has_led_since(self.led_epoch.load(Ordering::Acquire))
                && !partition.is_out_of_service()
        }
    }

    /// Whether the log is being reopened in another directory. The share partition accepts acknowledgements meanwhile,
    /// but delivers no records.
    pub(crate) fn is_moving(&self) -> bool {
        self.is_moving.load(Ordering::Acquire)
    }

    /// If the share partition was closed to free memory, the offset before which it has nothing to deliver.
    pub(crate) fn evicted_at(&self) -> Option<i64> {
        self.evicted_at.get().copied()
    }

    /// Closes the share partition if it is idle, so that no state is lost, and has not changed for `quiet_ms`. Returns the
    /// bytes of memory that it held.
    fn evict(&self, quiet_ms: i64) -> Option<u64> {
        let (mut state, now_ms) = (self.state.lock(), self.now_ms());
        let start_offset = state.records.as_ref().ok()?.as_ref().filter(|it| it.is_idle())?.start_offset();
        let has_records = start_offset < self.partition.load().high_watermark().get();
        if now_ms - state.changed_ms < quiet_ms || (has_records && now_ms < TURN_MS) {
            return None;
        }
        self.evicted_at.get_or_init(|| start_offset);
        state.records = Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        self.progress.notify_waiters();
        Some(state.charge.bytes())
    }

    fn account(&self) -> Arc<Account> {
        Arc::clone(&self.state.lock().charge.account)
    }

    fn is_unused(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) <= OWNERS_WHEN_UNUSED
            && self.inspect(SharePartition::is_idle) != Ok(Some(false))
    }

    fn close(&self, code: ErrorCode) {
        self.state.lock().records = Err(code);
        self.progress.notify_waiters();
        self.partition().watchers.wake();
    }
}

/// The share partitions that are open on this broker. An unused share partition is closed, because an administrator may then
/// reset its state.
#[derive(Default)]
pub(crate) struct ShareLeaders {
    table: Mutex<BTreeMap<ShareKey, Arc<ShareLeader>>>,
    opened: AtomicU64,
    /// Tracks the running tasks of share partitions: each of them holds a clone of this `Arc`.
    pub(crate) tasks: Arc<()>,
}

impl ShareLeaders {
    /// The memory for a share partition's allocation and its entry in the map of open share partitions.
    pub(crate) const ENTRY_BYTES: usize = 2 * size_of::<ShareLeader>() + 3 * size_of::<ShareKey>();

    pub(crate) fn count(&self) -> usize {
        self.table.lock().len()
    }

    pub(crate) fn get(&self, key: &ShareKey) -> Option<Arc<ShareLeader>> {
        self.table.lock().get(key).cloned()
    }

    /// Finds or opens a share partition. A new one is charged `fixed_bytes` of memory in addition to its record state, and
    /// the callback `start` starts its background task.
    pub(crate) fn open(
        &self,
        key: ShareKey,
        (partition, epoch): (Arc<Partition>, i32),
        (session, fixed_bytes): (&Session, u64),
        start: impl FnOnce(Arc<ShareLeader>),
    ) -> Option<Arc<ShareLeader>> {
        let mut table = self.table.lock();
        if let Some(known) = table.get(&key).filter(|it| it.is_led() && !it.is_unused()) {
            return Some(Arc::clone(known));
        }
        // Charge the memory of the initial record state up front. Otherwise share partitions that wait for that memory could
        // fill the budget.
        let first_bytes = SharePartition::new(&Default::default(), 0).memory_bytes() as u64;
        let charge = Charge::new(&session.account, Purpose::Partition, fixed_bytes + first_bytes)?;
        let leader = Arc::new(ShareLeader {
            key: key.clone(),
            partition: ArcSwap::new(partition),
            epoch,
            led_epoch: epoch.into(),
            is_moving: false.into(),
            evicted_at: OnceLock::new(),
            dirty: Notify::new(),
            progress: Notify::new(),
            reader_id: u64::MAX - 1 - 2 * self.opened.fetch_add(1, Ordering::Relaxed),
            began: Instant::now(),
            fixed_bytes,
            state: Mutex::new(State { records: Ok(None), charge, changed_ms: 0 }),
        });
        if let Some(former) = table.insert(key, Arc::clone(&leader)) {
            former.close(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        start(Arc::clone(&leader));
        Some(leader)
    }

    /// Closes a share partition if it has failed, has another leader, or is unused.
    pub(crate) fn close_if_finished(&self, leader: &Arc<ShareLeader>, failure: Option<ErrorCode>) {
        let mut table = self.table.lock();
        let is_finished = failure.is_some() || !leader.is_led() || leader.is_unused();
        if is_finished && table.get(&leader.key).is_some_and(|it| Arc::ptr_eq(it, leader)) {
            table.remove(&leader.key);
            leader.close(failure.unwrap_or(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        }
    }

    /// Closes idle share partitions: first some of each group that lacks memory, so that it can open others, and then
    /// `excess_bytes` from any group, large groups first. Returns whether any was closed.
    pub(crate) fn evict_idle(&self, mut excess_bytes: u64) -> bool {
        let mut table = self.table.lock();
        let count = table.len();
        let (mut group_id, mut allowance) = (None, 0);
        table.retain(|key, leader| {
            if group_id.as_ref() != Some(&key.group_id) {
                let is_short = leader.account().is_short.swap(false, Ordering::Relaxed);
                (group_id, allowance) =
                    (Some(Arc::clone(&key.group_id)), usize::from(is_short) * MAX_RECYCLED);
            }
            let is_evicted = allowance > 0 && leader.evict(0).is_some();
            allowance -= usize::from(is_evicted);
            !is_evicted
        });
        for only_large in [true, false] {
            table.retain(|_, leader| {
                let is_candidate = excess_bytes > 0 && (!only_large || leader.account().is_large());
                let Some(bytes) = is_candidate.then(|| leader.evict(QUIET_MS)).flatten() else { return true };
                leader.account().forget_partitions();
                excess_bytes = excess_bytes.saturating_sub(bytes);
                false
            });
        }
        table.len() < count
    }

    /// Preserves the share groups' record locks on `partition` while its log is reopened in another directory, until
    /// [`Self::end_move`].
    pub(crate) fn begin_move(&self, partition: &Arc<Partition>) {
        for leader in self.table.lock().values().filter(|it| Arc::ptr_eq(&it.partition(), partition)) {
            leader.is_moving.store(leader.is_led(), Ordering::Release);
        }
    }

    /// Ends a log's move between directories, and hands its share partitions to `successor`. That is `None` if the log could
    /// not be reopened.
    pub(crate) fn end_move(&self, former: &Arc<Partition>, successor: Option<&Arc<Partition>>) {
        for leader in self.table.lock().values().filter(|it| Arc::ptr_eq(&it.partition(), former)) {
            if let Some(successor) = successor.filter(|_| leader.is_moving()) {
                leader.partition.store(Arc::clone(successor));
                leader.led_epoch.store(successor.leader_epoch(), Ordering::Release);
            }
            leader.is_moving.store(false, Ordering::Release);
        }
    }

    /// Closes all share partitions at shutdown. Returns whether a task is still running.
    pub(crate) fn close_all(&self) -> bool {
        std::mem::take(&mut *self.table.lock())
            .values()
            .for_each(|it| it.close(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        Arc::strong_count(&self.tasks) > 1
    }
}
