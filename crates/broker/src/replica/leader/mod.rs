//! A partition's replication state on a cluster member: it follows the metadata, and runs [`Leader`] while this broker leads.
//!
//! Locks are taken in the order: the partition's leadership, [`Replication`], the log. The high watermark is published under
//! the second, so a deposed leader cannot move it.
//!
//! - Leaving the ISR: Once a second, the leader asks the controller to remove the followers that have lagged for
//!   `replica.lag.time.max.ms`. If that leaves it alone, it first syncs the committed records.
//! - Joining the ISR: A follower needs every committed record, and must be unfenced under the broker epoch with which it
//!   fetches.
//! - A refused ISR change: As in Kafka, the leader waits for the metadata that explains it, and the high watermark keeps
//!   waiting for the proposed followers. After 30 s it logs an error, and `/health` is `degraded` with `problems.isr_update`.
//! - Follower fetches: They need ClusterAction. Client quotas and `max.incremental.fetch.session.cache.slots` do not apply.
//! - Followers' high watermark: It travels with the next records, or alone after at most 25 ms (2 ms with a replica
//!   selector).
//! - After an election: ListOffsets returns OFFSET_NOT_AVAILABLE for the latest offset until the high watermark has reached
//!   the start of the new epoch.
//!
//! Retention and compaction leave records above the high watermark alone.

mod admission;
mod backpressure;
pub(crate) mod fetch;
mod inbox;
mod succession;
#[cfg(test)]
mod tests;

use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use weir_metadata::image::{MetadataImage, Partition as PartitionImage};
use weir_protocol::messages::ErrorCode;
use weir_replication::leader::{
    Committed, Follower, Leader, Moment, PartitionState, Position, Proposal, effective_min_isr,
};

pub(crate) use self::backpressure::Backpressure;
pub(crate) use self::inbox::{Inbox, Urgency};
use self::succession::Succession;
use super::wakeup::wake_all;
use super::{Leadership, Partition};

/// The ISR of a partition as this broker knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicationStatus {
    pub(crate) is_leader: bool,
    pub(crate) isr_size: usize,
    pub(crate) replica_count: usize,
    /// `min.insync.replicas`, at most `replica_count`.
    pub(crate) min_isr: usize,
}

/// A follower's fetch session, and this partition's position in it.
#[derive(Debug)]
struct Subscription {
    replica_id: i32,
    slot: u32,
    inbox: Weak<Inbox>,
}

#[derive(Debug, Default)]
struct State {
    /// The leader's replication state, present only while this broker leads the partition.
    leader: Option<Leader>,
    /// The subscribed fetch sessions, at most one for each follower.
    subscriptions: Vec<Subscription>,
    min_insync_replicas: i32,
    /// Set from the time that this broker loses the partition's leadership until the new leader has served its replica
    /// fetch.
    succession: Option<Succession>,
    /// The partition's number of replicas. This field and the two ISR fields below come from the cluster metadata, so the
    /// leader may know a newer ISR.
    replica_count: u16,
    isr_size: u16,
    is_in_isr: bool,
    /// Whether a reassignment keeps only this replica. The controller deletes the others as soon as this one is in sync.
    is_sole_target: bool,
}

impl State {
    fn notify_followers(&self, urgency: Urgency) {
        wake_all(
            self.subscriptions
                .iter()
                .filter_map(|it| it.inbox.upgrade().filter(|inbox| inbox.post(it.slot, urgency))),
        );
    }

    /// Wakes and unsubscribes the followers, whose fetches then get an error.
    fn dismiss_followers(&mut self) {
        self.notify_followers(Urgency::Urgent);
        self.subscriptions = Vec::new();
    }

    fn subscribe(&mut self, replica_id: i32, inbox: &Arc<Inbox>, slot: u32) {
        let new = || Subscription { replica_id, slot, inbox: Arc::downgrade(inbox) };
        match self.subscriptions.iter_mut().find(|it| it.replica_id == replica_id) {
            Some(known) if known.slot == slot && known.inbox.as_ptr() == Arc::as_ptr(inbox) => {}
            Some(known) => *known = new(),
            None => {
                self.subscriptions.reserve_exact(1);
                self.subscriptions.push(new());
            }
        }
    }
}

/// The replication state of a partition. Only a cluster member needs it, not a standalone server.
#[derive(Debug, Default)]
pub(super) struct Replication(Mutex<State>);

/// The monotonic time in milliseconds that all partition leaders on this broker use.
fn clock_ms() -> i64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_millis() as i64
}

/// Returns the broker's epoch if the broker is active, and may therefore join an ISR.
fn active_epoch(image: &MetadataImage, broker_id: i32) -> Option<i64> {
    let cluster = image.cluster();
    cluster.broker(broker_id).filter(|_| cluster.is_active(broker_id)).map(|broker| broker.broker_epoch)
}

impl Partition {
    fn state(&self) -> Option<MutexGuard<'_, State>> {
        self.replication.as_ref().map(|replication| replication.0.lock())
    }

    /// Whether this is a replica on a cluster member.
    pub(crate) fn is_replicated(&self) -> bool {
        self.replication.is_some()
    }

    /// Applies the metadata's state of this partition. A new leader epoch waits for the appends in progress.
    pub(crate) fn apply_state(&self, node_id: i32, image: &PartitionImage, min_insync_replicas: i32) {
        let leadership = Leadership { is_leader: image.leader == node_id, epoch: image.leader_epoch };
        let state = PartitionState {
            leader_epoch: image.leader_epoch,
            partition_epoch: image.partition_epoch,
            replicas: &image.replicas,
            isr: &image.isr,
            is_recovering: image.leader_recovery_state != 0,
        };
        if let Some(mut state) = self.state() {
            let kept = image.replicas.iter().filter(|id| !image.removing_replicas.contains(id));
            state.is_sole_target = !image.removing_replicas.is_empty() && kept.eq([&node_id]);
        }
        self.apply(node_id, leadership, state, min_insync_replicas);
    }

    /// Does the same as [`Partition::apply_state`], but its arguments do not use the types of the metadata image.
    pub(crate) fn apply(
        &self,
        node_id: i32,
        leadership: Leadership,
        new: PartitionState<'_>,
        min_insync_replicas: i32,
    ) {
        let Some(replication) = &self.replication else { return self.set_leadership(leadership) };
        let is_new = self.leadership.get() != leadership;
        let no_append = is_new.then(|| self.leadership.fence(self.disk.dir())).flatten();
        if is_new && no_append.is_none() {
            return self.resign();
        }
        if is_new && leadership.is_leader {
            self.begin_leader_epoch(leadership.epoch);
        }
        let mut state = replication.0.lock();
        let count = |ids: &[i32]| u16::try_from(ids.len()).unwrap_or(u16::MAX);
        (state.replica_count, state.isr_size) = (count(new.replicas), count(new.isr));
        (state.is_in_isr, state.min_insync_replicas) = (new.isr.contains(&node_id), min_insync_replicas);
        if is_new {
            self.leadership.set(leadership);
            state.dismiss_followers();
            state.succession = (state.leader.is_some() && !leadership.is_leader).then(Succession::begin);
            state.leader = leadership.is_leader.then(|| {
                let (log_end, high_watermark) = (self.log_end_offset().get(), self.high_watermark().get());
                Leader::new(node_id, new, min_insync_replicas, log_end, high_watermark, clock_ms())
            });
        } else if let Some(leader) = &mut state.leader {
            leader.set_min_insync_replicas(min_insync_replicas);
            leader.update(new, clock_ms());
            state.subscriptions.retain(|it| new.replicas.contains(&it.replica_id));
        }
        self.advance(&mut state);
        drop((state, no_append));
        self.watchers.wake();
    }

    /// Ends the leader or follower role of a replica that is removed from this broker, so that nothing waits for it any
    /// longer.
    pub(crate) fn resign(&self) {
        self.end_roles(self.leader_epoch());
    }

    /// Ends this replica's role, and returns its leader state if it was the leader. That state includes ISR changes that the
    /// metadata does not show yet, without which the high watermark could pass a new member of the ISR.
    pub(crate) fn hand_over(&self) -> Option<Leader> {
        let role = self.leadership.get();
        // A follower's epoch is reset to -1, because its fetcher learns of the removal later, and would append as long as
        // the epoch matches its own.
        self.end_roles(if role.is_leader { role.epoch } else { -1 })
    }

    fn end_roles(&self, epoch: i32) -> Option<Leader> {
        let no_append = self.leadership.fence(self.disk.dir());
        self.leadership.set(Leadership { is_leader: false, epoch });
        let leader = self.state().and_then(|mut state| {
            state.dismiss_followers();
            (state.is_in_isr, state.succession) = (false, None);
            state.leader.take()
        });
        drop(no_append);
        self.watchers.wake();
        leader
    }

    /// Makes this replica, which has the same records as the one it replaces, continue as the leader with that replica's
    /// leader state.
    pub(crate) fn continue_as(&self, leader: Leader, image: &PartitionImage, min_insync_replicas: i32) {
        self.begin_leader_epoch(leader.epoch());
        self.leadership.set(Leadership { is_leader: true, epoch: leader.epoch() });
        if let Some(mut state) = self.state() {
            state.leader = Some(leader);
        }
        self.apply_state(image.leader, image, min_insync_replicas);
    }

    /// Applies the topic's `min.insync.replicas` to this partition.
    pub(crate) fn set_min_insync_replicas(&self, min_insync_replicas: i32) {
        if let Some(mut state) = self.state() {
            state.min_insync_replicas = min_insync_replicas;
        }
        self.change_leader(|leader| leader.set_min_insync_replicas(min_insync_replicas));
    }

    /// Publishes the leader's high watermark, and requests the sync that it waits for. Returns whether it has moved; the caller
    /// then wakes the watchers.
    fn advance(&self, state: &mut State) -> bool {
        self.log().set_only_copy(state.is_sole_target || state.leader.as_ref().is_some_and(Leader::is_alone));
        let moved = state.leader.as_mut().and_then(|leader| leader.advance(self.log().acknowledgeable_end()));
        self.request_sync();
        if let Some(high_watermark) = moved {
            self.log().advance_high_watermark(high_watermark);
            state.notify_followers(Urgency::Offsets);
        }
        moved.is_some()
    }

    /// Runs `change` on the leader's replication state if this broker leads the partition, and publishes the resulting high
    /// watermark.
    fn change_leader<R>(&self, change: impl FnOnce(&mut Leader) -> R) -> Option<R> {
        let mut state = self.state()?;
        let result = change(state.leader.as_mut()?);
        let has_moved = self.advance(&mut state);
        drop(state);
        if has_moved {
            self.watchers.wake();
        }
        Some(result)
    }

    fn look_at_leader<R>(&self, look: impl FnOnce(&Leader) -> R) -> Option<R> {
        self.state()?.leader.as_ref().map(look)
    }

    /// Updates the replication state after the leader has appended up to `next_offset`. Returns whether the high watermark
    /// has moved.
    pub(super) fn replicate(&self, next_offset: i64) -> bool {
        let Some(mut state) = self.state() else {
            let has_moved = self.log().advance_high_watermark(next_offset);
            self.request_sync();
            return has_moved;
        };
        state.notify_followers(Urgency::Urgent);
        self.advance(&mut state)
    }

    /// Updates the high watermark and wakes all that waits for it, after a sync or a change of `flush.messages`.
    pub(super) fn follow_disk(&self) {
        match self.state() {
            Some(mut state) => self.advance(&mut state),
            None => self.replicate(0),
        };
        self.watchers.wake();
    }

    /// Notifies the followers' fetch sessions that this partition has changed.
    pub(super) fn wake_followers(&self) {
        if let Some(state) = self.state() {
            state.notify_followers(Urgency::Offsets);
        }
    }

    /// Checks that the ISR is large enough for `acks=all`.
    ///
    /// # Errors
    /// NOT_ENOUGH_REPLICAS; on a follower NOT_LEADER_OR_FOLLOWER.
    pub(crate) fn check_min_isr(&self, min_insync_replicas: i32) -> Result<(), ErrorCode> {
        if !self.is_replicated() {
            return Ok(());
        }
        let ReplicationStatus { is_leader, isr_size, replica_count, .. } = self.replication_status();
        if !is_leader {
            Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
        } else if isr_size < effective_min_isr(min_insync_replicas, replica_count) {
            Err(ErrorCode::NOT_ENOUGH_REPLICAS)
        } else {
            Ok(())
        }
    }

    pub(crate) fn replication_status(&self) -> ReplicationStatus {
        let Some(state) = self.state() else {
            let is_leader = self.leadership.get().is_leader;
            return ReplicationStatus { is_leader, isr_size: 1, replica_count: 1, min_isr: 1 };
        };
        let replica_count = state.replica_count.into();
        ReplicationStatus {
            is_leader: state.leader.is_some(),
            isr_size: state.leader.as_ref().map_or(state.isr_size.into(), Leader::isr_size),
            replica_count,
            min_isr: effective_min_isr(state.min_insync_replicas, replica_count),
        }
    }

    /// Whether another broker could take over this partition.
    pub(crate) fn has_other_replicas(&self) -> bool {
        self.state().is_some_and(|state| state.replica_count > 1)
    }

    /// Whether the metadata lists this broker in the ISR.
    pub(crate) fn is_in_isr(&self) -> bool {
        self.state().is_none_or(|state| state.is_in_isr)
    }

    /// The lowest log start offset of all live replicas; -1 until each has fetched. When a follower's log start offset
    /// moves, a [`super::Watch`] is woken.
    ///
    /// A follower with a full disk leaves the ISR and stops fetching, where Kafka's would exit. Such a follower no longer counts
    /// as live once the request has `waited` for 3 s. It cannot report its log start, because only a fetch carries that, and a
    /// fetch would bring it back into the ISR.
    pub(crate) fn low_watermark(&self, image: &MetadataImage, waited: Duration) -> i64 {
        const STOPPED_MS: i64 = 3000;
        let (log_start, now_ms) = (self.log_start_offset().get(), clock_ms());
        let is_unfenced = |id| image.cluster().broker(id).is_some_and(|broker| !broker.fenced);
        let silent_ms =
            |it: &Follower| now_ms.saturating_sub(it.last_fetch_ms()).min(waited.as_millis() as i64);
        let follows = |it: &Follower| it.is_in_isr() || silent_ms(it) < STOPPED_MS;
        self.look_at_leader(|leader| {
            leader.low_watermark(log_start, |id| is_unfenced(id) && leader.follower(id).is_some_and(follows))
        })
        .unwrap_or(log_start)
    }

    /// False while a new leader's high watermark may be below its predecessor's.
    pub(crate) fn has_current_high_watermark(&self) -> bool {
        self.look_at_leader(Leader::has_current_high_watermark).unwrap_or(true)
    }

    /// The follower that a consumer should read `offset` from.
    pub(super) fn read_replica(&self, offset: i64, is_near: impl Fn(i32) -> bool) -> Option<i32> {
        self.look_at_leader(|leader| leader.read_replica(offset, is_near)).flatten()
    }

    fn moment(&self, now_ms: i64, max_lag_ms: i64) -> Moment {
        Moment { log_end: self.log_end_offset().get(), now_ms, max_lag_ms }
    }

    /// Records the position of a follower that fetches under the leader epoch `epoch`, and subscribes its fetch session to
    /// the partition's changes. Returns whether an ISR change was proposed.
    fn follower_fetched(
        &self,
        epoch: i32,
        position: Position,
        at: Moment,
        (inbox, slot): (&Arc<Inbox>, u32),
        active_epoch: impl FnOnce() -> Option<i64>,
    ) -> Result<bool, ErrorCode> {
        let mut state = self.state().ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        let leader = state.leader.as_mut().filter(|leader| leader.epoch() == epoch);
        let leader = leader.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        let old_start = leader.follower(position.replica_id).map(|follower| follower.log_start_offset());
        let has_proposed = leader.fetched(position, at, self.log_start_offset().get(), active_epoch)?;
        state.subscribe(position.replica_id, inbox, slot);
        let has_moved = self.advance(&mut state);
        drop(state);
        if has_moved || old_start != Some(position.log_start_offset) {
            self.watchers.wake();
        }
        Ok(has_proposed)
    }

    #[cfg(test)]
    pub(super) fn fetch_for_test(&self, replica_id: i32, fetch_offset: i64) {
        let position = Position { replica_id, broker_epoch: -1, fetch_offset, log_start_offset: 0 };
        self.change_leader(|leader| {
            leader.fetched(position, self.moment(clock_ms(), 0), 0, || None).unwrap()
        });
    }

    /// See [`Leader::is_awaited`].
    fn awaits(&self, replica_id: i32) -> bool {
        self.look_at_leader(|leader| leader.is_awaited(replica_id, self.log_end_offset().get())) == Some(true)
    }

    fn has_in_sync(&self, replica_id: i32) -> bool {
        self.look_at_leader(|leader| leader.follower(replica_id).is_some_and(|it| it.is_in_isr()))
            == Some(true)
    }

    /// Proposes to remove the followers that lag by more than `max_lag_ms` from the ISR. Returns whether any proposal is to
    /// be sent.
    pub(crate) fn check_lag(&self, image: &MetadataImage, max_lag_ms: i64) -> bool {
        let has_proposal = self.change_leader(|leader| {
            leader.check_lag(self.moment(clock_ms(), max_lag_ms), |id| active_epoch(image, id));
            leader.proposal().is_some()
        });
        has_proposal == Some(true)
    }

    /// Returns the ISR change that this partition's leader proposes to the controller, unless it awaits a sync.
    pub(crate) fn isr_proposal(&self) -> Option<Proposal> {
        self.look_at_leader(|leader| leader.safe_proposal(self.log().acknowledgeable_end()).cloned())
            .flatten()
    }

    /// Notes that the controller has refused the whole AlterPartition request that carried the ISR proposal `sent`.
    pub(crate) fn note_isr_refusal(&self, sent: &Proposal, error: ErrorCode) {
        self.change_leader(|leader| leader.note_refusal(sent, error, clock_ms()));
    }

    /// The error of an ISR change that is still pending, and the milliseconds since it was first refused.
    pub(crate) fn unresolved_isr_refusal(&self) -> Option<(ErrorCode, i64)> {
        self.look_at_leader(|leader| leader.unresolved_refusal(clock_ms())).flatten()
    }

    /// Applies the controller's AlterPartition response to the proposed ISR change `sent`.
    pub(crate) fn resolve_isr_proposal(&self, sent: &Proposal, response: Result<Committed<'_>, ErrorCode>) {
        self.change_leader(|leader| leader.resolve(sent, response, clock_ms()));
        // Requests that wait for the high watermark must check whether the ISR is now below its minimum.
        self.watchers.wake();
    }
}
