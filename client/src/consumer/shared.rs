//! What a consumer's handle and its background tasks share, and how they wake each other.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::assignment::Assignment;
use super::caller::Caller;
use super::config::{ConsumerConfig, OffsetReset};
use super::decode::Position;
use super::memory::{Account, MemoryPool};
use super::partition::Partition;
use super::slot::Slot;
use crate::cluster::{Backoff, Cluster};
use crate::{OffsetAndMetadata, Offsets};

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) config: ConsumerConfig,
    pub(super) cluster: Cluster,
    pub(super) account: Account,
    pub(super) state: Mutex<State>,
    /// Wakes `poll` when there may be records or an error.
    pub(super) deliverable: Notify,
    /// Wakes the background tasks and `position` when partitions have changed.
    pub(super) changed: Notify,
    /// Wakes the group's task when the application enters `poll`.
    pub(super) polled: Notify,
    /// The step of a rebalance that polls have to run, and the listener's callback within it.
    pub(super) step: Slot,
    pub(super) callback: Slot,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) assignment: Assignment,
    /// The number of the current or last poll.
    pub(super) polls: u64,
    /// When the last poll returned; `None` while a poll is running.
    pub(super) idle_since: Option<Instant>,
    /// Whether the application has stopped polling for a while. This consumer then takes no memory from other consumers that
    /// share its memory pool.
    pub(super) is_dormant: bool,
    /// Whether a poll has returned something since this consumer last lost all its batches to another.
    pub(super) has_progressed: bool,
    /// Whether delivery of records is suspended for a rebalance.
    pub(super) is_suspended: bool,
    /// Whether a task is waiting, in [`Shared::polled`], for the application's next poll.
    pub(super) is_poll_awaited: bool,
    pub(super) is_closed: bool,
    /// Whether a running `poll_batch` call has collected records that it has not returned yet.
    pub(super) is_collecting: bool,
    /// Whether a partition is fetched only when almost none of its data is queued, as in Kafka's consumer.
    pub(super) keeps_one_fetch: bool,
    pub(super) last_fetch: Option<Instant>,
    pub(super) fetches: u64,
    /// Whether a language binding runs the rebalance callbacks itself, between its polls.
    pub(super) is_hosted: bool,
    pub(super) caller: Caller,
    /// The bytes that the next poll has to decompress again, because the codec's state went to another consumer.
    pub(super) repeated_bytes: usize,
}

impl Shared {
    pub(super) fn new(config: ConsumerConfig, cluster: Cluster, pool: MemoryPool) -> Arc<Self> {
        let assignment = Assignment::new(
            config.auto_offset_reset.unwrap_or(OffsetReset::Earliest),
            Backoff::new(&config.client),
            pool.clone(),
        );
        let idle_since = Some(Instant::now());
        let state = State {
            assignment,
            polls: 0,
            idle_since,
            is_dormant: true,
            has_progressed: false,
            is_suspended: false,
            is_poll_awaited: false,
            is_closed: false,
            is_collecting: false,
            keeps_one_fetch: false,
            last_fetch: None,
            fetches: 0,
            is_hosted: false,
            caller: Caller::default(),
            repeated_bytes: 0,
        };
        Arc::new_cyclic(|this: &Weak<Self>| Self {
            config,
            cluster,
            account: Account::open(pool, this.clone()),
            state: Mutex::new(state),
            deliverable: Notify::new(),
            changed: Notify::new(),
            polled: Notify::new(),
            step: Slot::default(),
            callback: Slot::default(),
        })
    }

    /// Changes the assignment and wakes everything that may depend on it.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Assignment) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state.assignment);
        state.assignment.may_have_end = true;
        if !state.assignment.is_decoding_unpaused() {
            self.account.set_decoder_shortage(None);
        }
        drop(state);
        self.deliverable.notify_waiters();
        self.changed.notify_waiters();
        self.account.pool.wake();
        result
    }

    /// Rewinds the positions to before the current or last poll, so that its records are fetched again.
    pub(super) fn take_back(&self) {
        let poll = self.state.lock().polls;
        self.update(|assignment| assignment.take_back(poll));
    }

    /// Completes when the application is inside `poll`, or has been since this call.
    pub(super) fn next_poll(self: Arc<Self>) -> impl Future<Output = ()> + Send {
        let state = self.state.lock();
        let finished = state.polls - u64::from(state.idle_since.is_none());
        drop(state);
        async move {
            loop {
                let polled = self.polled.notified();
                {
                    let mut state = self.state.lock();
                    if state.polls > finished || state.is_closed {
                        return;
                    }
                    state.is_poll_awaited = true;
                }
                polled.await;
            }
        }
    }

    pub(super) fn since_last_poll(&self) -> Duration {
        self.state.lock().idle_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// The consumer's position in each partition, which is the offset after all records delivered to the application.
    pub(super) fn positions(&self) -> Offsets {
        let state = self.state.lock();
        state.positions(!state.is_collecting)
    }

    /// The offsets that an automatic commit may send. While the application is outside `poll`, the positions exclude the
    /// last poll's records, which it may still be processing.
    pub(super) fn processed(&self) -> Offsets {
        let stored = self.stored();
        let state = self.state.lock();
        let mut offsets = stored.unwrap_or_else(|| state.positions(state.idle_since.is_none()));
        offsets.retain(|id, _| state.idle_since.is_none() || !state.assignment.sought.contains(id));
        state.without_missing_topics(offsets)
    }

    /// Starts the position lookups that were deferred until the application polls or asks for a position.
    pub(super) fn request_lookups(&self) {
        if self.state.lock().assignment.request_lookups() {
            self.changed.notify_waiters();
        }
    }

    /// The offsets that the application has stored for the next commit. It is `None` with `enable.auto.offset.store`, when
    /// commits use the positions.
    pub(super) fn stored(&self) -> Option<Offsets> {
        if self.config.enable_auto_offset_store {
            return None;
        }
        let state = self.state.lock();
        let partitions = state.assignment.partitions.iter();
        let stored = |partition: &Partition| {
            let has_restarted = partition.is_recreated && partition.position.is_some();
            partition
                .stored
                .clone()
                .or_else(|| has_restarted.then(|| OffsetAndMetadata::new(partition.start_offset)))
        };
        Some(partitions.filter_map(|(id, partition)| Some((id.clone(), stored(partition)?))).collect())
    }

    /// Frees the prefetched data and all other memory of the consumer, except the records that the application holds.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.step.clear();
        self.callback.clear();
        self.update(|assignment| {
            assignment.remove(&assignment.partitions.keys().cloned().collect::<Vec<_>>())
        });
        self.polled.notify_waiters();
        self.account.close();
    }
}

impl State {
    /// Removes the offsets of missing topics. A commit names the topic, so it would apply to a new topic of
    /// that name.
    pub(super) fn without_missing_topics(&self, mut offsets: Offsets) -> Offsets {
        offsets.retain(|id, _| self.assignment.partitions.get(id).is_some_and(|it| !it.is_topic_missing()));
        offsets
    }

    /// The positions of the assigned partitions. Unless `includes_last_poll` is set, they are the positions from before the
    /// last poll.
    fn positions(&self, includes_last_poll: bool) -> Offsets {
        offsets(self.assignment.partitions.iter().map(|(id, partition)| match partition.before_poll {
            Some((poll, before)) if poll == self.polls && !includes_last_poll => (id, Some(before)),
            _ => (id, partition.position),
        }))
    }
}

fn offsets<'a>(positions: impl Iterator<Item = (&'a crate::TopicPartition, Option<Position>)>) -> Offsets {
    let offset = |Position { offset, epoch }| OffsetAndMetadata {
        leader_epoch: (epoch >= 0).then_some(epoch),
        ..OffsetAndMetadata::new(offset)
    };
    positions.filter_map(|(id, position)| Some((id.clone(), offset(position?)))).collect()
}
