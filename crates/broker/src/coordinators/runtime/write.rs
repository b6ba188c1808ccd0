//! Carries out a shard's effects, and reports each append to the shard once it is committed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use weir_coordinator::{AppendId, Token};
use weir_storage::AppendInfo;

use super::{BatchKind, Coordinator, MAX_SLEEP_MS, Runtime, Slot, SlotState};
use crate::replica::{COMMIT_TIMEOUT, Watch};
use crate::runtime::until;

/// How long a request waits for an append while the ISR is below its minimum, or after its sync has failed: Kafka's
/// `offsets.commit.timeout.ms`.
const STUCK_TIMEOUT: Duration = Duration::from_secs(5);

/// An append to a coordinator's log that is not committed yet, because the high watermark has not passed it.
pub(super) struct Uncommitted {
    id: AppendId,
    first_offset: i64,
    last_offset: i64,
    pub(super) appended_ms: i64,
    /// When the requests that wait for this uncommitted append were last failed for waiting too long.
    swept_ms: i64,
}

impl<C: Coordinator> SlotState<C> {
    /// Whether the shard's oldest uncommitted append has waited for at least `timeout`.
    pub(super) fn has_waited(&self, now_ms: i64, timeout: Duration) -> bool {
        self.uncommitted.front().is_some_and(|it| now_ms - it.appended_ms >= timeout.as_millis() as i64)
    }
}

impl<C: Coordinator> Runtime<C> {
    /// Carries out a shard's effects: sends responses and queues batches until they cause no further effects. The last
    /// append in `effects` belongs to `request`.
    pub(super) fn apply_effects(
        &self,
        slot: &Slot<C>,
        state: &mut SlotState<C>,
        effects: C::Effects,
        mut request: Option<(Token, BatchKind)>,
    ) {
        let (mut next, mut queue) = (Some(effects), VecDeque::new());
        while let Some(effects) = next.take().or_else(|| queue.pop_front()) {
            let step = self.coordinator.step(effects, slot.index());
            state.respond(step.replies);
            let (mut own, last) = (request.take(), step.appends.last().map(|append| append.id));
            for append in step.appends {
                let request = own.take_if(|_| last == Some(append.id));
                queue.extend(self.enqueue(slot, state, append, request));
            }
        }
        if state.next_tick_ms() < self.next_tick_ms.load(Ordering::SeqCst) {
            self.wake.notify_one();
        }
        self.coordinator.settle();
    }

    /// Tells a shard that an append is committed: now, or once the high watermark has passed it.
    pub(super) fn appended(
        &self,
        slot: &Slot<C>,
        state: &mut SlotState<C>,
        id: AppendId,
        appended: &AppendInfo,
        now_ms: i64,
    ) {
        let AppendInfo { first_offset, last_offset, .. } = *appended;
        if state.uncommitted.is_empty() && slot.partition.is_committed(last_offset, slot.epoch) {
            let effects = C::append_done(&mut state.shard, now_ms, id, Ok(first_offset));
            return self.apply_effects(slot, state, effects, None);
        }
        state.uncommitted.push_back(Uncommitted {
            id,
            first_offset,
            last_offset,
            appended_ms: now_ms,
            swept_ms: 0,
        });
        if !state.is_watched
            && let Some((this, slot)) = self.this.upgrade().zip(slot.this.upgrade())
        {
            state.is_watched = true;
            self.services.failure.watch("a coordinator's wait for its commits", this.await_commits(slot));
        }
    }

    /// A shard's own task while it has uncommitted appends, so that shards respond in parallel.
    async fn await_commits(self: Arc<Self>, slot: Arc<Slot<C>>) {
        let mut watch = Watch::default();
        watch.add(Arc::clone(&slot.partition));
        let is_pending = || {
            let state = &mut *slot.lock();
            self.commit(&slot, state, self.now_ms());
            state.is_watched = !state.uncommitted.is_empty();
            state.is_watched
        };
        while is_pending() {
            until(Instant::now() + Duration::from_millis(MAX_SLEEP_MS as u64), watch.changed()).await;
        }
    }

    /// Tells the coordinator shard which of its appends are committed, because the high watermark has passed them.
    pub(super) fn commit(&self, slot: &Slot<C>, state: &mut SlotState<C>, now_ms: i64) {
        while let Some(&Uncommitted { id, first_offset, last_offset, .. }) = state.uncommitted.front() {
            if !slot.partition.is_committed(last_offset, slot.epoch) {
                return self.time_out_requests(slot, state, now_ms);
            }
            state.uncommitted.pop_front();
            let effects = C::append_done(&mut state.shard, now_ms, id, Ok(first_offset));
            self.apply_effects(slot, state, effects, None);
            slot.wrote.notify_waiters();
        }
        state.uncommitted.shrink_to(4);
    }

    /// Fails the requests that have waited too long for an uncommitted append. The append may still be committed, so the
    /// shard is not told that it failed; the shard treats the requests as disconnected.
    fn time_out_requests(&self, slot: &Slot<C>, state: &mut SlotState<C>, now_ms: i64) {
        if !state.has_waited(now_ms, STUCK_TIMEOUT) {
            return;
        }
        let is_stuck = slot.partition.is_below_min_isr() || slot.partition.has_failed_to_sync(i64::MAX);
        let timeout = if is_stuck { STUCK_TIMEOUT } else { COMMIT_TIMEOUT };
        if !state.has_waited(now_ms, timeout) {
            return;
        }
        self.cancel_requests(slot, state, now_ms, timeout);
        if let Some(oldest) = state.uncommitted.front_mut()
            && now_ms - oldest.swept_ms >= STUCK_TIMEOUT.as_millis() as i64
        {
            oldest.swept_ms = now_ms;
            if let Some(effects) = C::fail_held_responses(&mut state.shard) {
                self.apply_effects(slot, state, effects, None);
            }
        }
    }

    /// Cancels the requests that have waited for `timeout` on this coordinator shard.
    pub(super) fn cancel_requests(
        &self,
        slot: &Slot<C>,
        state: &mut SlotState<C>,
        now_ms: i64,
        timeout: Duration,
    ) {
        let late =
            state.waiting.extract_if(|_, (_, since_ms)| now_ms - *since_ms >= timeout.as_millis() as i64);
        for token in late.map(|(token, _)| token).collect::<Vec<Token>>() {
            let effects = C::cancel(&mut state.shard, now_ms, token);
            self.apply_effects(slot, state, effects, None);
        }
    }
}
