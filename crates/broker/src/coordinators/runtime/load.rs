//! Loads and unloads shards as the leadership of their partitions changes.
//!
//! A partition gets its shard at once, so that clients get COORDINATOR_LOAD_IN_PROGRESS and are not sent to another
//! broker. One blocking thread replays the logs in turn. A partition that cannot be read, or whose state does not fit, is
//! not served in part, because its state would revert to older values. The load is retried.
//!
//! A replay sees only committed records. It pauses at a high watermark below the log end: the shard then serves reads, and
//! takes commands once the rest is committed and replayed. No write could be committed before that anyway.
//!
//! The former leader may have acknowledged the records above a new leader's high watermark. Until those records are
//! committed:
//!
//! - OffsetFetch for an affected group gets COORDINATOR_LOAD_IN_PROGRESS. After 5 s, or below the minimum ISR, it gets the
//!   group's committed offsets if there are any, or UNSTABLE_OFFSET_COMMIT if it asks for stable ones.
//! - The batches of an affected transactional id are not verified, and its markers are not sent.
//! - Groups with offsets of a topic that is deleted meanwhile get COORDINATOR_LOAD_IN_PROGRESS, and lose those offsets
//!   when the wait ends. The offsets stay if the topic is deleted and created again while the log is still being read.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;
use weir_budget::{BudgetError, Holder, Lease};
use weir_coordinator::{ReplayError as ShardError, UncommittedIds};
use weir_metadata::properties::keys;
use weir_storage::StorageError;

use super::{Coordinator, Runtime, Slot, SlotState};
use crate::replica::Partition;
use crate::replica::replay::{ReplayError, StoredBatch};
use crate::telemetry::advice::{SET_BUDGET, SET_PROPERTY};

/// How long after a failed load a coordinator partition is read again.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// How often the loader checks whether a high watermark has reached its log's end.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// How long a replay may wait for the high watermark before it counts as stalled. After an election, live followers move the
/// high watermark well within this time.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// Bytes leased for a batch before loading begins. A larger batch grows the lease.
const USUAL_BATCH_BYTES: u64 = 1 << 20;
/// The number of passes in which a coordinator's log is replayed if its history does not fit in memory. Each pass replays a
/// subset of the ids in the record keys, such as group ids, so that few deleted ids are held at once.
const PASSES: u64 = 32;
/// The memory that replaying a log needs in addition to the largest batch and its decompression: the read buffers for
/// lookups.
const READ_OVERHEAD_BYTES: u64 = 64 * 1024;

/// The load state of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// The shard's log is waiting to be replayed.
    Wanted,
    /// The shard's log is being replayed.
    Running,
    /// The log is replayed up to the high watermark, which is below the log end.
    Paused(Pause),
    /// The shard is loaded and serves requests.
    Done,
    /// Loading the shard failed at the given time, and is retried later.
    Failed(Instant),
    /// The shard is unloaded and will not be loaded again.
    GivenUp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pause {
    offset: i64,
    since: Instant,
    pub(super) is_stalled: bool,
}

/// What a shard remembers of its last [`LoadError`].
pub(super) struct LoadFailure {
    pub(super) text: String,
    pub(super) lacks_memory: bool,
}

/// Why a shard could not be loaded.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error(transparent)]
    Read(#[from] ReplayError),
    #[error(
        "{0}; restore the segment, or restart with {property}=true to discard the records in that batch{SET_PROPERTY}",
        property = keys::SKIP_CORRUPT_COORDINATOR_BATCHES.name
    )]
    Corrupt(ReplayError),
    #[error("reading a batch needs {needed} bytes: {error}")]
    Batch { needed: u64, error: BudgetError },
    #[error("{0}; raise memory.budget.bytes{SET_BUDGET}, which needs no restart")]
    Full(ShardError),
    #[error("this broker is no longer the coordinator for the partition")]
    GivenUp,
    /// Stops reading a shard's log once the last wanted offset was read. A load never returns this error.
    #[error("the last wanted offset was read")]
    End,
}

impl<C: Coordinator> Runtime<C> {
    /// Follows a partition's leadership: unloads its coordinator shard of any other leader epoch, and creates one if this
    /// broker leads. The new shard is loaded after [`Runtime::start_loading`]. Partitions of other topics than the
    /// coordinator's are ignored.
    pub(crate) fn follow(&self, partition: &Arc<Partition>) {
        if partition.name().topic() != C::TOPIC || self.is_stopping.load(Ordering::Acquire) {
            return;
        }
        let (index, epoch) = (partition.index(), partition.leader_epoch());
        let is_current =
            |known: &Arc<Slot<C>>| Arc::ptr_eq(&known.partition, partition) && known.epoch == epoch;
        let is_leader = partition.check_leader(epoch).is_ok();
        if is_leader && self.slots.load().get(&index).is_some_and(is_current) {
            return;
        }
        // Unload the former shard first, so that none of its appends can follow the new shard's replay.
        if let Some(former) = self.replace_slot(index, None) {
            self.unload(&former, &mut former.lock(), Load::GivenUp);
        }
        if is_leader {
            let state = SlotState {
                shard: self.coordinator.new_shard(),
                waiting: Default::default(),
                unwritten: Default::default(),
                uncommitted: Default::default(),
                is_watched: false,
                grace_end_ms: i64::MIN,
                load: Load::Wanted,
                failure: None,
            };
            let slot = Arc::new_cyclic(|this| Slot {
                this: this.clone(),
                partition: Arc::clone(partition),
                epoch,
                state: state.into(),
                wrote: Default::default(),
            });
            self.replace_slot(index, Some(slot));
        }
    }

    /// Begins to load the coordinator shards whose logs have not been replayed yet.
    pub(crate) fn start_loading(&self) {
        self.to_load.notify_one();
    }

    /// Whether the coordinator shard of any of these ids has yet to finish loading.
    pub(crate) fn are_loading(&self, ids: &[String]) -> bool {
        ids.iter().any(|id| {
            self.home(id).is_ok_and(|slot| matches!(slot.lock().load, Load::Wanted | Load::Running))
        })
    }

    /// Waits until the coordinator shards responsible for the keys in `ids`, such as group ids, are no longer loading, or
    /// until `deadline`.
    pub(crate) async fn wait_loaded(&self, ids: &[String], deadline: Instant) {
        loop {
            let loaded = self.loaded.notified();
            tokio::pin!(loaded);
            // Register for the notification before checking the shards, so that a load that ends in between is not missed.
            loaded.as_mut().enable();
            if !self.are_loading(ids) || tokio::time::timeout_at(deadline.into(), loaded).await.is_err() {
                return;
            }
        }
    }

    /// Loads each coordinator shard when it becomes due for loading. It never returns.
    pub(crate) async fn load_all(self: Arc<Self>) {
        loop {
            let (due, early): (Vec<_>, Vec<_>) = (self.all().into_iter().filter(|slot| slot.is_due()))
                .partition(|slot| {
                    slot.partition.check_leader(slot.epoch).is_ok() && !self.is_ahead_of_image(slot)
                });
            let are_early = !early.is_empty();
            drop(early);
            if !due.is_empty() {
                self.load_slots(due).await;
            }
            let paused = self.all().iter().filter(|slot| slot.watch_pause()).count();
            let pause = if are_early || paused > 0 { POLL_EVERY } else { RETRY_AFTER };
            let _woken = tokio::time::timeout(pause, self.to_load.notified()).await;
        }
    }

    /// Whether the metadata image is older than the shard's leader epoch. A shard treats a topic that the image lacks as
    /// deleted, so it waits for the image that made this broker the leader.
    fn is_ahead_of_image(&self, slot: &Slot<C>) -> bool {
        let image = self.services.image.load();
        let state = image.topics().by_name(C::TOPIC).and_then(|topic| topic.partition(slot.index()));
        state.is_some_and(|state| state.leader_epoch < slot.epoch)
    }

    async fn load_slots(self: &Arc<Self>, slots: Vec<Arc<Slot<C>>>) {
        let holder = Holder::new("coordinator loading", 0);
        let mut lease =
            match self.services.receive.lease(USUAL_BATCH_BYTES + READ_OVERHEAD_BYTES, holder).await {
                Ok(lease) => lease,
                Err(error) => return tracing::error!("cannot load {}: {error}", C::TOPIC),
            };
        let loading = Arc::clone(self);
        let all = slots.clone();
        let job = tokio::task::spawn_blocking(move || {
            let began = Instant::now();
            for slot in &slots {
                loading.load(slot, &mut lease);
            }
            drop(lease);
            tracing::info!(
                partitions = slots.len(),
                state_bytes = loading.usage().bytes(),
                milliseconds = began.elapsed().as_millis() as u64,
                "read {}",
                C::TOPIC,
            );
        });
        if let Err(error) = job.await {
            tracing::error!("the thread that reads {} failed: {error}", C::TOPIC);
            for slot in all {
                let mut state = slot.lock();
                if matches!(state.load, Load::Wanted | Load::Running) {
                    state.load = Load::Failed(Instant::now());
                    state.failure = Some(LoadFailure { text: error.to_string(), lacks_memory: false });
                }
            }
        }
    }

    /// Loads a coordinator shard by replaying its partition's committed records, after which it serves requests. It blocks
    /// until then. `lease` covers the memory of the batches that are read.
    fn load(&self, slot: &Slot<C>, lease: &mut Lease) {
        let partition = &slot.partition;
        let (log_end, end) = (partition.log_end_offset().get(), partition.high_watermark().get());
        let mut replayed = self.begin(slot).and_then(|from| self.replay(slot, lease, from..end, |_| true));
        if let Err(LoadError::Full(_)) = replayed {
            let hasher = RandomState::new();
            let pass =
                |pass| self.replay(slot, lease, 0..end, |key| hasher.hash_one(id_of(key)) % PASSES == pass);
            replayed = self.begin(slot).and_then(|_| (0..PASSES).try_for_each(pass));
        }
        let uncommitted = replayed
            .and_then(|()| (end < log_end).then(|| self.ids_in(slot, lease, end..log_end)).transpose());
        let mut state = slot.state.lock();
        state.failure = None;
        match uncommitted {
            _ if state.load != Load::Running => {}
            Ok(Some(ids)) => {
                state.load = Load::Paused(Pause { offset: end, since: Instant::now(), is_stalled: false });
                C::serve_committed(&mut state.shard, ids);
                self.coordinator.settle();
            }
            Ok(None) => {
                state.load = Load::Done;
                for effects in self.coordinator.loaded(&mut state.shard, partition, self.now_ms()) {
                    if state.load == Load::Done {
                        self.apply_effects(slot, &mut state, effects, None);
                    }
                }
            }
            Err(error) => {
                tracing::error!(
                    partition = slot.index(),
                    "a partition of {} is unavailable: {error}",
                    C::TOPIC
                );
                self.unload(slot, &mut state, Load::Failed(Instant::now()));
                let lacks_memory = matches!(error, LoadError::Full(_) | LoadError::Batch { .. });
                state.failure = Some(LoadFailure { text: error.to_string(), lacks_memory });
            }
        }
        drop(state);
        self.loaded.notify_waiters();
    }

    fn free_memory(&self) -> bool {
        self.services.free_memory.get().is_some_and(|free_memory| free_memory())
    }

    /// Returns the offset at which a shard's replay begins: where it was paused, or 0 if the shard starts empty.
    fn begin(&self, slot: &Slot<C>) -> Result<i64, LoadError> {
        let mut state = slot.state.lock();
        if state.load == Load::GivenUp {
            return Err(LoadError::GivenUp);
        }
        if let Load::Paused(pause) = std::mem::replace(&mut state.load, Load::Running) {
            return Ok(pause.offset);
        }
        state.shard = self.coordinator.new_shard();
        Ok(0)
    }

    /// Replays a range of a shard's log: all transaction markers, and the records whose key passes the filter.
    fn replay(
        &self,
        slot: &Slot<C>,
        lease: &mut Lease,
        offsets: Range<i64>,
        is_selected: impl Fn(&[u8]) -> bool,
    ) -> Result<(), LoadError> {
        let mut unknown = 0_u64;
        self.read(slot, lease, offsets, |batch| {
            let (mut state, now_ms) = (slot.state.lock(), self.now_ms());
            batch.for_each_record(C::TOPIC, |record| {
                let key = record.key.unwrap_or_default();
                if !batch.header.is_control() && !is_selected(key) {
                    return Ok(());
                }
                let mut is_last_try = false;
                loop {
                    match self.coordinator.replay(&mut state.shard, now_ms, &batch.header, key, record.value)
                    {
                        Ok(true) => {}
                        // If the state does not fit, free memory and replay the record again. Replaying a record twice in a
                        // row is harmless.
                        Err(full @ ShardError::StateFull { .. }) => {
                            let has_freed = MutexGuard::unlocked(&mut state, || self.free_memory());
                            if !has_freed && is_last_try {
                                return Err(LoadError::Full(full));
                            }
                            // Replay the record once more even if no memory was freed here. The coordinator may have asked
                            // for memory before it ran out, or another thread may have freed some.
                            is_last_try = !has_freed;
                            continue;
                        }
                        Err(ShardError::NotLoading) => return Err(LoadError::GivenUp),
                        // The record was written by newer software. The other records still apply.
                        Ok(false) | Err(_) => unknown += 1,
                    }
                    return Ok(());
                }
            })
        })?;
        if unknown > 0 {
            tracing::warn!(skipped = unknown, "skipped unknown records in {}", slot.partition.name());
        }
        Ok(())
    }

    /// The ids of the groups or transactions that have records at `offsets` in the coordinator's partition.
    fn ids_in(
        &self,
        slot: &Slot<C>,
        lease: &mut Lease,
        offsets: Range<i64>,
    ) -> Result<UncommittedIds, LoadError> {
        let mut ids = UncommittedIds::default();
        self.read(slot, lease, offsets, |batch| match batch.header.is_control() {
            true => Ok(()),
            false => batch.for_each_record(C::TOPIC, |record| {
                ids.insert(id_of(record.key.unwrap_or_default()));
                Ok(())
            }),
        })?;
        Ok(ids)
    }

    /// Reads the coordinator's partition, and calls `each` for every batch whose last offset is in `offsets`.
    fn read(
        &self,
        slot: &Slot<C>,
        lease: &mut Lease,
        offsets: Range<i64>,
        mut each: impl FnMut(&StoredBatch) -> Result<(), LoadError>,
    ) -> Result<(), LoadError> {
        let partition = &slot.partition;
        let (mut from, mut corrupt) = (partition.log_start_offset().get().max(offsets.start), 0_i64);
        while from < offsets.end {
            let reserve = |bytes: u64| {
                let covered = lease.try_cover(bytes.saturating_add(READ_OVERHEAD_BYTES));
                covered.map_err(|error| LoadError::Batch { needed: bytes, error })
            };
            let read = partition.replay(from, reserve, |batch: &StoredBatch| {
                if batch.header.last_offset() >= offsets.end {
                    return Err(LoadError::End);
                }
                each(batch)?;
                from = from.max(batch.header.next_offset());
                Ok(())
            });
            let error = match read {
                Ok(()) | Err(LoadError::End) => break,
                Err(LoadError::Read(error)) => error,
                Err(error) => return Err(error),
            };
            let Some(next) = offset_after_corruption(&error, from) else { return Err(error.into()) };
            if !self.services.skips_corrupt_batches {
                return Err(LoadError::Corrupt(error));
            }
            corrupt += next - std::mem::replace(&mut from, next);
        }
        if corrupt > 0 {
            tracing::warn!(offsets = corrupt, "skipped corrupt batches of {}", partition.name());
        }
        Ok(())
    }
}

impl<C: Coordinator> Slot<C> {
    fn is_due(&self) -> bool {
        match self.lock().load {
            Load::Wanted => true,
            Load::Paused(pause) => self.partition.high_watermark().get() > pause.offset,
            Load::Failed(since) => since.elapsed() >= RETRY_AFTER,
            Load::Running | Load::Done | Load::GivenUp => false,
        }
    }

    /// Returns whether the shard's replay is paused at the high watermark, and notifies the shard if the pause is going to
    /// last.
    fn watch_pause(&self) -> bool {
        let state = &mut *self.lock();
        let Load::Paused(pause) = &mut state.load else { return false };
        if !pause.is_stalled && (pause.since.elapsed() >= STALLED_AFTER || self.partition.is_below_min_isr())
        {
            pause.is_stalled = true;
            C::replication_stalled(&mut state.shard);
        }
        true
    }
}

/// Where to continue if reading at `offset` has met a corrupt batch or a gap; `None` for any other error.
pub(crate) fn offset_after_corruption(error: &ReplayError, offset: i64) -> Option<i64> {
    match error {
        ReplayError::Storage(StorageError::SegmentGap { next, .. }) => Some((*next).max(offset + 1)),
        // Advance by only one offset, because the header of a corrupt batch does not show where the next batch begins.
        ReplayError::Corrupt { .. } | ReplayError::Storage(StorageError::CorruptBatch { .. }) => {
            Some(offset + 1)
        }
        _ => None,
    }
}

/// The group or transactional id in a key: the string after the key's type.
fn id_of(key: &[u8]) -> &[u8] {
    match key {
        [_, _, high, low, rest @ ..] => {
            rest.get(..usize::from(u16::from_be_bytes([*high, *low]))).unwrap_or(rest)
        }
        _ => key,
    }
}
