//! Runs a coordinator's pure shards: one per led partition of its internal topic, each behind its own lock.
//!
//! A command runs under the lock, and its batches are queued under it, so the log has them in the shard's order. The
//! shard learns of an append, and so responds, only once the high watermark has passed it. A shard belongs to one leader
//! epoch; another epoch replays the log into a new one. No lock is held across an await, and no shard's lock is taken
//! under another's.
//!
//! While the high watermark stands still, a shard stays loaded and keeps its appends; only their requests time out.
//!
//! A shard replays only committed records: while the log end is above the high watermark, its load pauses and it serves
//! reads. Group timers use the monotonic clock, and stored timestamps use the wall clock (`Usage::set_wall_ahead_ms`).

mod append;
mod load;
mod stuck;
#[cfg(test)]
mod tests;
mod write;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use foldhash::HashMap;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use weir_budget::Budget;
use weir_coordinator::{
    Append, AppendError, AppendId, ReplayError, Token, UncommittedIds, Usage, partition_for,
};
use weir_metadata::image::MetadataImage;
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::{BatchHeader, Codec};

pub(crate) use self::append::BatchKind;
use self::append::Unwritten;
pub(super) use self::load::offset_after_corruption;
use self::load::{Load, LoadFailure};
use self::write::Uncommitted;
use crate::replica::{COMMIT_TIMEOUT, Partition};
use crate::runtime::failure::Failure;
use crate::runtime::now_ms;
use crate::runtime::task::block_in_place;
use crate::telemetry::Telemetry;

/// The longest sleep of the task that runs the coordinator's timers, in milliseconds.
const MAX_SLEEP_MS: i64 = 1_000;
/// A delay of this many milliseconds, of the timer task or of an append, counts as a pause.
const PAUSE_MS: i64 = 2_000;
/// After a pause, how long clients get to make contact before timeouts apply again.
const GRACE: Duration = Duration::from_secs(5);
/// How long a Tokio worker thread waits for a coordinator shard's lock before it hands its other tasks to other workers.
const LOCK_TIMEOUT: Duration = Duration::from_millis(1);
/// The capacity that a coordinator shard's table of waiting requests keeps when it shrinks.
const KEPT_WAITING: usize = 16;

/// The responses and log appends that result from one call to a coordinator shard.
pub(crate) struct Step<R> {
    pub(crate) replies: Vec<(Token, R)>,
    pub(crate) appends: Vec<Append>,
}

/// A kind of coordinator: how the runtime creates and calls its shards. `now_ms` is from a monotonic clock.
pub(crate) trait Coordinator: Send + Sync + Sized + 'static {
    type Shard: Send + 'static;
    type Effects;
    type Response: Send + 'static;
    /// The name of the coordinator's internal topic. Each record key in it begins with a type, followed by the id that
    /// selects the partition.
    const TOPIC: &'static str;

    /// The memory usage of all shards together.
    fn usage(&self) -> &Usage;
    /// Resizes the memory lease to match the state of all coordinator shards.
    fn settle(&self);
    /// Creates an empty coordinator shard that is in the loading state.
    fn new_shard(&self) -> Self::Shard;
    /// Replays one record, and returns whether it is of a known type.
    fn replay(
        &self,
        shard: &mut Self::Shard,
        now_ms: i64,
        batch: &BatchHeader,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<bool, ReplayError>;
    /// Pauses the shard's replay at the high watermark, and lets it serve reads. `uncommitted` has the ids with records
    /// above the high watermark.
    fn serve_committed(shard: &mut Self::Shard, uncommitted: UncommittedIds);
    /// Tells a shard whose replay is paused at the high watermark that the high watermark is not about to advance.
    fn replication_stalled(_: &mut Self::Shard) {}
    /// The reason why the coordinator shard's own work makes no progress, or `None` if it is not stuck.
    fn stuck(_: &Self::Shard, _now_ms: i64) -> Option<String> {
        None
    }
    /// Tells the shard that the replay of its log is complete. The caller carries out the returned effects in order.
    fn loaded(&self, shard: &mut Self::Shard, partition: &Partition, now_ms: i64) -> Vec<Self::Effects>;
    fn append_done(
        shard: &mut Self::Shard,
        now_ms: i64,
        id: AppendId,
        result: Result<i64, AppendError>,
    ) -> Self::Effects;
    fn tick(&self, shard: &mut Self::Shard, now_ms: i64) -> Self::Effects;
    fn next_deadline_ms(shard: &Self::Shard) -> Option<i64>;
    /// Tells the shard that the connection of a waiting request has closed.
    fn cancel(shard: &mut Self::Shard, now_ms: i64, token: Token) -> Self::Effects;
    /// Called when replication has stalled. The shard fails the responses that it is holding back although they have no
    /// append of their own.
    fn fail_held_responses(_: &mut Self::Shard) -> Option<Self::Effects> {
        None
    }
    fn unload(shard: &mut Self::Shard) -> Self::Effects;
    /// Handles the effects that are specific to this coordinator, such as log notices, and returns the responses and appends
    /// for the runtime to carry out.
    fn step(&self, effects: Self::Effects, partition: i32) -> Step<Self::Response>;
}

/// A coordinator shard together with its partition of the coordinator's internal topic, for one leader epoch.
pub(crate) struct Slot<C: Coordinator> {
    this: Weak<Self>,
    partition: Arc<Partition>,
    epoch: i32,
    state: Mutex<SlotState<C>>,
    /// Signals that an append to the shard's log, or an update of the shard, has ended.
    wrote: Notify,
}

struct SlotState<C: Coordinator> {
    shard: C::Shard,
    /// The waiting requests, each with the time at which it was submitted.
    waiting: HashMap<Token, (oneshot::Sender<Outcome<C>>, i64)>,
    unwritten: Unwritten,
    /// The shard's appends above the high watermark, oldest first. Their memory is charged with the shard's state.
    uncommitted: VecDeque<Uncommitted>,
    /// Whether a task waits for the high watermark to pass them.
    is_watched: bool,
    /// The shard's timers do not fire before this time.
    grace_end_ms: i64,
    load: Load,
    /// Why the last load failed, until one succeeds.
    failure: Option<LoadFailure>,
}

impl<C: Coordinator> Slot<C> {
    pub(crate) fn index(&self) -> i32 {
        self.partition.index()
    }

    pub(crate) fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    /// The coordinator epoch.
    pub(crate) fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Whether the shard is loaded and its appends can be committed.
    pub(super) fn is_writable(&self) -> bool {
        !self.partition.is_below_min_isr() && self.lock().load == Load::Done
    }

    /// Postpones a due timer while requests wait for a paused append, because a member's heartbeats queue after its commit.
    /// Only an append from before the deadline counts, so members still expire on a disk that is always slow.
    fn postpone_timers(&self, state: &mut SlotState<C>, now_ms: i64) {
        let Some(due_ms) = C::next_deadline_ms(&state.shard).filter(|due_ms| *due_ms <= now_ms) else {
            return;
        };
        let oldest_ms = state
            .uncommitted
            .front()
            .map(|it| it.appended_ms)
            .into_iter()
            .chain(state.unwritten.writing_since_ms)
            .min();
        let is_paused = oldest_ms.is_some_and(|since_ms| since_ms < due_ms && now_ms - since_ms >= PAUSE_MS);
        if is_paused && !state.has_waited(now_ms, COMMIT_TIMEOUT) && !self.is_disk_timed_out(state, now_ms) {
            state.begin_grace(now_ms);
        }
    }

    /// Locks the shard. Another request may hold the lock for as long as a large assignment takes.
    fn lock(&self) -> MutexGuard<'_, SlotState<C>> {
        lock(&self.state)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.try_lock_for(LOCK_TIMEOUT).unwrap_or_else(|| block_in_place(|| mutex.lock()))
}

/// The broker that coordinates a group or transactional id: the leader of its partition of `topic`.
pub(crate) fn coordinator_of(image: &MetadataImage, topic: &str, id: &str) -> Option<i32> {
    let topic = image.topics().by_name(topic)?;
    let count = i32::try_from(topic.partitions().len()).ok().filter(|count| *count > 0)?;
    topic.partition(partition_for(id, count)).map(|it| it.leader).filter(|leader| *leader >= 0)
}

/// A callback that evicts idle state to make room for a coordinator shard that is loading, and returns whether it freed
/// memory. It blocks, and takes the locks of shards.
pub(crate) type FreeMemory = Box<dyn Fn() -> bool + Send + Sync>;

/// The parts of the server that a coordinator runtime uses.
#[derive(Clone)]
pub(crate) struct Services {
    /// The budget for large records and compressors while a batch is written to the log.
    pub(crate) work: Budget,
    /// The memory budget for the batches that are read while a coordinator shard replays its log.
    pub(crate) receive: Budget,
    pub(crate) image: Arc<ArcSwap<MetadataImage>>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) failure: Arc<Failure>,
    /// Whether loading a shard skips corrupt batches (`skip.corrupt.coordinator.batches`).
    pub(crate) skips_corrupt_batches: bool,
    /// A callback that frees coordinator memory. It is set once both the group coordinator and the transaction coordinator
    /// exist.
    pub(crate) free_memory: Arc<OnceLock<FreeMemory>>,
    /// The compression of the batches that the coordinator writes.
    pub(crate) codec: Codec,
}

impl Services {
    /// A copy that compresses with the codec of this id. An unknown id means no compression.
    pub(crate) fn with_codec(&self, id: i32) -> Self {
        let codec = Codec::ALL.into_iter().find(|codec| i32::from(codec.id()) == id);
        Services { codec: codec.unwrap_or(Codec::None), ..self.clone() }
    }
}

/// The numbers of a coordinator's partitions that are active, that are loading, and that failed to load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartitionCounts {
    pub(crate) active: u64,
    pub(crate) loading: u64,
    pub(crate) failed: u64,
}

impl PartitionCounts {
    /// Returns the numbers of active, loading and failed coordinator partitions, each with its `state` label for metrics.
    pub(crate) fn labelled(self) -> [(&'static str, u64); 3] {
        [("active", self.active), ("loading", self.loading), ("failed", self.failed)]
    }
}

/// All shards of one coordinator on this broker.
pub(crate) struct Runtime<C: Coordinator> {
    this: Weak<Self>,
    /// The Tokio runtime on which append tasks are spawned. It is stored because commands also come from threads outside it.
    executor: Handle,
    /// Tracks the running append tasks: each of them holds a clone of this `Arc`.
    writers: Arc<()>,
    pub(super) coordinator: C,
    pub(super) services: Services,
    slots: ArcSwap<HashMap<i32, Arc<Slot<C>>>>,
    next_token: AtomicU64,
    next_tick_ms: AtomicI64,
    wake: Notify,
    to_load: Notify,
    loaded: Notify,
    is_stopping: AtomicBool,
    began: (Instant, i64),
}

/// The coordinator's response to a request, or the error with which the log refused that request's records.
type Outcome<C> = Result<<C as Coordinator>::Response, ErrorCode>;

/// The result of submitting a request to a coordinator: its response, or a handle to wait for that response.
pub(crate) type Submitted<'a, C> = Result<<C as Coordinator>::Response, Waiting<'a, C>>;

impl<C: Coordinator> Runtime<C> {
    /// Creates the runtime that hosts the shards of `coordinator`. It has no shards yet.
    pub(crate) fn new(coordinator: C, services: Services) -> Arc<Self> {
        Arc::new_cyclic(|this| Runtime {
            this: this.clone(),
            executor: Handle::current(),
            writers: Arc::default(),
            coordinator,
            services,
            slots: ArcSwap::default(),
            next_token: AtomicU64::new(1),
            next_tick_ms: AtomicI64::new(i64::MAX),
            wake: Notify::new(),
            to_load: Notify::new(),
            loaded: Notify::new(),
            is_stopping: AtomicBool::new(false),
            began: (Instant::now(), now_ms()),
        })
    }

    /// The shards' clock: the wall-clock time at startup plus the monotonic time since.
    pub(crate) fn now_ms(&self) -> i64 {
        let (began, began_ms) = self.began;
        let now = began_ms.saturating_add(began.elapsed().as_millis() as i64);
        self.usage().set_wall_ahead_ms(now_ms().saturating_sub(now));
        now
    }

    /// The memory usage of all shards together.
    pub(crate) fn usage(&self) -> &Usage {
        self.coordinator.usage()
    }

    pub(super) fn all(&self) -> Vec<Arc<Slot<C>>> {
        self.slots.load().values().cloned().collect()
    }

    /// Returns the coordinator shard of a partition of the internal topic, or NOT_COORDINATOR if this broker has none.
    pub(crate) fn slot(&self, index: i32) -> Result<Arc<Slot<C>>, ErrorCode> {
        self.slots.load().get(&index).cloned().ok_or(ErrorCode::NOT_COORDINATOR)
    }

    /// Sets or removes the shard of a partition, and returns the former one.
    fn replace_slot(&self, index: i32, slot: Option<Arc<Slot<C>>>) -> Option<Arc<Slot<C>>> {
        let before = self.slots.rcu(|slots| {
            let mut slots = HashMap::clone(slots);
            slots.remove(&index);
            slots.extend(slot.clone().map(|slot| (index, slot)));
            slots
        });
        before.get(&index).cloned()
    }

    /// The number of partitions of the coordinator's internal topic, or `None` if that topic does not exist.
    pub(super) fn partition_count(&self) -> Option<usize> {
        // Take the partition count from the metadata image, which lists the topic only once all of its partitions exist
        // locally. The count must never appear to change.
        self.services.image.load().topics().by_name(C::TOPIC).map(|topic| topic.partitions().len())
    }

    /// The shard of a group or transactional id.
    ///
    /// # Errors
    /// NOT_COORDINATOR where the topic or the partition is not here; a client then looks for the coordinator.
    pub(crate) fn home(&self, id: &str) -> Result<Arc<Slot<C>>, ErrorCode> {
        let count = self.partition_count().ok_or(ErrorCode::NOT_COORDINATOR)?;
        self.slot(partition_for(id, i32::try_from(count).unwrap_or(i32::MAX)))
    }

    /// Runs a request on a coordinator shard. `kind` says how the last batch that the request appends is written: plain,
    /// transactional, or as a transaction marker.
    pub(super) fn request<'a>(
        &'a self,
        slot: &'a Slot<C>,
        kind: BatchKind,
        handle: impl FnOnce(&mut C::Shard, i64, Token) -> C::Effects,
    ) -> Submitted<'a, C> {
        let token = Token(self.next_token.fetch_add(1, Ordering::Relaxed));
        let (sender, mut receiver) = oneshot::channel();
        let mut state = slot.lock();
        let now_ms = self.now_ms();
        state.waiting.insert(token, (sender, now_ms));
        let effects = handle(&mut state.shard, now_ms, token);
        self.apply_effects(slot, &mut state, effects, Some((token, kind)));
        drop(state);
        match receiver.try_recv() {
            Ok(Ok(response)) => Ok(response),
            refused => Err(Waiting {
                runtime: self,
                slot,
                receiver,
                token: Some(token),
                refusal: refused.ok().and_then(Result::err),
            }),
        }
    }

    /// Changes the state of a coordinator shard outside any client request.
    pub(super) fn update(&self, slot: &Slot<C>, change: impl FnOnce(&mut C::Shard, i64) -> C::Effects) {
        let mut state = slot.lock();
        let effects = change(&mut state.shard, self.now_ms());
        self.apply_effects(slot, &mut state, effects, None);
        slot.wrote.notify_waiters();
    }

    /// Calls a coordinator shard under its lock, for an operation that causes no responses or appends.
    pub(super) fn with_shard<R>(&self, slot: &Slot<C>, call: impl FnOnce(&mut C::Shard) -> R) -> R {
        call(&mut slot.lock().shard)
    }

    /// Calls `look` with the state of one coordinator shard while holding the shard's lock.
    pub(crate) fn look<R>(&self, slot: &Slot<C>, look: impl FnOnce(&C::Shard) -> R) -> R {
        look(&slot.lock().shard)
    }

    /// Calls `look` with each shard in turn, while holding that shard's lock.
    pub(crate) fn for_each_shard(&self, mut look: impl FnMut(&C::Shard)) {
        for slot in self.all() {
            look(&slot.lock().shard);
        }
    }

    /// The number of waiting requests in all shards.
    pub(crate) fn waiting_count(&self) -> usize {
        self.all().iter().map(|slot| slot.lock().waiting.len()).sum()
    }

    pub(crate) fn partitions_by_state(&self) -> PartitionCounts {
        let mut counts = PartitionCounts::default();
        for slot in self.all() {
            match slot.lock().load {
                Load::Done => counts.active += 1,
                Load::Wanted | Load::Running | Load::Paused(_) => counts.loading += 1,
                Load::Failed(_) => counts.failed += 1,
                Load::GivenUp => {}
            }
        }
        counts
    }

    /// Whether a shard could not be loaded, and a larger budget is the remedy.
    pub(crate) fn lacks_memory(&self) -> bool {
        self.all().into_iter().any(|slot| slot.lock().failure.as_ref().is_some_and(|it| it.lacks_memory))
    }

    /// Unloads every shard, because the coordinator's internal topic no longer exists.
    pub(crate) fn unload_all(&self) {
        for slot in self.slots.swap(Arc::default()).values() {
            self.unload(slot, &mut slot.lock(), Load::GivenUp);
        }
    }

    /// Unloads everything for good: clients are sent to look for another coordinator.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.unload_all();
    }

    /// Drops the shard's state and refuses its waiting requests. `next` decides whether it is loaded again.
    fn unload(&self, slot: &Slot<C>, state: &mut SlotState<C>, next: Load) {
        state.load = next;
        state.uncommitted = VecDeque::new();
        drop(state.unwritten.take_queued());
        slot.wrote.notify_waiters();
        let step = self.coordinator.step(C::unload(&mut state.shard), slot.index());
        state.respond(step.replies);
        state.waiting = HashMap::default();
        self.coordinator.settle();
        if next == Load::Wanted {
            self.to_load.notify_one();
        }
    }

    /// Runs the coordinator shards whenever one of their deadlines is reached. Never returns.
    pub(crate) async fn tick(&self) {
        loop {
            let now_ms = self.now_ms();
            // While this loop visits the shards, make every new deadline wake this timer task again, because the loop may
            // already have passed that deadline's shard.
            self.next_tick_ms.store(i64::MAX, Ordering::SeqCst);
            let mut next_ms = i64::MAX;
            for slot in self.all() {
                let mut state = slot.lock();
                self.time_out_appends(&slot, &mut state, now_ms);
                slot.postpone_timers(&mut state, now_ms);
                if state.next_tick_ms() <= now_ms {
                    let effects = self.coordinator.tick(&mut state.shard, now_ms);
                    self.apply_effects(&slot, &mut state, effects, None);
                }
                next_ms = next_ms.min(state.next_tick_ms());
            }
            self.next_tick_ms.store(next_ms, Ordering::SeqCst);
            let began_ms = self.now_ms();
            let rest_ms = next_ms.saturating_sub(began_ms).clamp(1, MAX_SLEEP_MS);
            tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(rest_ms as u64)) => {}
                () = self.wake.notified() => {}
            }
            let late_ms = self.now_ms() - began_ms - rest_ms;
            if late_ms > PAUSE_MS {
                // After a pause of the process, clients only seem silent: their requests may be waiting in the sockets.
                tracing::warn!(
                    topic = C::TOPIC,
                    late_ms,
                    "process pause detected; delaying session expiry by {} ms",
                    GRACE.as_millis()
                );
                for slot in self.all() {
                    slot.lock().begin_grace(self.now_ms());
                }
            }
        }
    }
}

impl<C: Coordinator> SlotState<C> {
    fn next_tick_ms(&self) -> i64 {
        C::next_deadline_ms(&self.shard).map_or(i64::MAX, |due_ms| due_ms.max(self.grace_end_ms))
    }

    fn begin_grace(&mut self, now_ms: i64) {
        self.grace_end_ms = now_ms + GRACE.as_millis() as i64;
    }

    fn respond(&mut self, replies: Vec<(Token, C::Response)>) {
        for (token, response) in replies {
            if let Some((sender, _)) = self.waiting.remove(&token) {
                // The send may fail, because a client that has disconnected needs no response.
                let _ = sender.send(Ok(response));
            }
        }
        if self.waiting.capacity() > 4 * KEPT_WAITING && self.waiting.len() < self.waiting.capacity() / 4 {
            self.waiting.shrink_to((2 * self.waiting.len()).max(KEPT_WAITING));
        }
    }
}

/// A request that waits for its response. It is withdrawn if its connection closes first.
pub(crate) struct Waiting<'a, C: Coordinator> {
    receiver: oneshot::Receiver<Outcome<C>>,
    runtime: &'a Runtime<C>,
    slot: &'a Slot<C>,
    /// Identifies the waiting request to its shard. `None` once the request has its response.
    token: Option<Token>,
    /// The error code, if the shard's log immediately refused the batch that this request appends.
    refusal: Option<ErrorCode>,
}

impl<C: Coordinator> Waiting<'_, C> {
    /// Waits for the coordinator's response. Fails with NOT_COORDINATOR if the shard is unloaded first,
    /// COORDINATOR_NOT_AVAILABLE if the disk or replication takes too long, and the log's error code if it refuses a
    /// transactional batch or a marker.
    pub(crate) async fn response(mut self) -> Result<C::Response, ErrorCode> {
        let response = match self.refusal {
            Some(code) => Ok(Err(code)),
            None => (&mut self.receiver).await,
        };
        self.token = None;
        response.map_err(|_| match self.slot.lock().load {
            Load::Done => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            _ => ErrorCode::NOT_COORDINATOR,
        })?
    }
}

impl<C: Coordinator> Drop for Waiting<'_, C> {
    fn drop(&mut self) {
        let Some(token) = self.token else { return };
        let mut state = self.slot.lock();
        state.waiting.remove(&token);
        let effects = C::cancel(&mut state.shard, self.runtime.now_ms(), token);
        self.runtime.apply_effects(self.slot, &mut state, effects, None);
    }
}

/// The response to a submitted request, after the wait if there is one.
pub(super) async fn response<C: Coordinator>(submitted: Submitted<'_, C>) -> Result<C::Response, ErrorCode> {
    match submitted {
        Ok(response) => Ok(response),
        Err(waiting) => waiting.response().await,
    }
}
