//! The state of a partition's leader for one leader epoch: follower positions, the high watermark and ISR changes.
//!
//! The controller owns the ISR, and the leader learns of changes late. Three rules make that safe:
//!
//! - The high watermark waits for the *maximal* ISR: a follower counts from the moment its addition is proposed until its
//!   removal is committed.
//! - It stands still while the committed ISR is below `min.insync.replicas`. Replicas that leave such an ISR therefore keep
//!   all committed records, which lets the controller elect them (eligible leader replicas, KIP-966).
//! - A proposal names the broker epoch under which the follower caught up, so a restarted broker cannot take its place.
//!
//! A leader that is alone has only its disk as a follower. Its log then holds the high watermark back until a sync.

mod admission;
mod proposal;
#[cfg(test)]
mod tests;

use weir_protocol::messages::ErrorCode;

use self::admission::Window;
use self::proposal::Pending;
pub use self::proposal::{Change, Committed, Proposal};
use crate::EpochEnd;

const UNKNOWN: i64 = -1;
/// A timestamp that is earlier than any real one.
const NEVER: i64 = i64::MIN;

/// A partition as the controller has committed it.
#[derive(Clone, Copy, Debug)]
pub struct PartitionState<'a> {
    /// The leader epoch, which increases with each election.
    pub leader_epoch: i32,
    /// The partition epoch, which increases with each change to the partition's state.
    pub partition_epoch: i32,
    /// The ids of the partition's replicas, including those that a reassignment is adding or removing.
    pub replicas: &'a [i32],
    /// The in-sync replicas.
    pub isr: &'a [i32],
    /// The election was unclean, and the leader has not reported its recovery (KIP-704).
    pub is_recovering: bool,
}

/// The leader's log end offset at one point in time, and how long a follower may lag behind the leader.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// The leader's log end offset.
    pub log_end: i64,
    /// The current time on a monotonic clock.
    pub now_ms: i64,
    /// How long a follower may lag behind before it is removed from the ISR (`replica.lag.time.max.ms`).
    pub max_lag_ms: i64,
}

/// A follower's position according to its Fetch request, after [`divergence`] has found that its log agrees with the
/// leader's.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    /// The follower's broker id.
    pub replica_id: i32,
    /// The follower's broker epoch, or -1 before Fetch v15.
    pub broker_epoch: i64,
    /// The follower's log end offset.
    pub fetch_offset: i64,
    /// The follower's log start offset.
    pub log_start_offset: i64,
}

/// What the leader knows of a follower.
#[derive(Clone, Debug)]
pub struct Follower {
    id: i32,
    is_in_isr: bool,
    /// The follower is outside the ISR, but eligible and keeping up. The high watermark waits for it, because otherwise the
    /// follower might never reach the high watermark.
    is_joining: bool,
    /// The response to the follower's last fetch had records.
    was_served: bool,
    /// The follower has asked again for records that it was sent.
    is_stuck: bool,
    /// The follower is so far behind that producers do not wait for it until it has caught up.
    is_far_behind: bool,
    /// The bytes that were admitted since the follower became late.
    late_bytes: u32,
    broker_epoch: i64,
    log_start: i64,
    log_end: i64,
    /// The last time at which the follower is known to have had the leader's whole log.
    caught_up_ms: i64,
    last_fetch_ms: i64,
    leader_end_at_last_fetch: i64,
}

impl Follower {
    fn new(id: i32) -> Self {
        Follower {
            id,
            is_in_isr: false,
            is_joining: false,
            was_served: false,
            is_stuck: false,
            is_far_behind: false,
            late_bytes: 0,
            broker_epoch: UNKNOWN,
            log_start: UNKNOWN,
            log_end: UNKNOWN,
            caught_up_ms: NEVER,
            last_fetch_ms: NEVER,
            leader_end_at_last_fetch: i64::MAX,
        }
    }

    /// The follower's broker id.
    pub fn id(&self) -> i32 {
        self.id
    }

    /// Whether the follower is in the committed ISR.
    pub fn is_in_isr(&self) -> bool {
        self.is_in_isr
    }

    /// The follower's log start offset, or -1 before its first fetch in this leader epoch.
    pub fn log_start_offset(&self) -> i64 {
        self.log_start
    }

    /// The time of the follower's last fetch, or `i64::MIN` before its first one in this leader epoch.
    pub fn last_fetch_ms(&self) -> i64 {
        self.last_fetch_ms
    }

    /// Makes the follower catch up again before the high watermark waits for it outside the ISR. Kafka remembers that it was
    /// caught up before an outage, and so stops consumers until it has copied its backlog.
    fn forget_progress(&mut self) {
        (self.caught_up_ms, self.leader_end_at_last_fetch) = (NEVER, i64::MAX);
    }

    fn keeps_up(&self, at: Moment) -> bool {
        self.log_end >= at.log_end || at.now_ms.saturating_sub(self.caught_up_ms) <= at.max_lag_ms
    }

    /// Returns the broker epoch under which the follower may join the ISR, which is the epoch of its active registration.
    /// Returns `None` if it has no active registration, or if its last fetch carried a different epoch.
    fn eligible_epoch(&self, active_epoch: Option<i64>) -> Option<i64> {
        active_epoch.filter(|epoch| self.broker_epoch == UNKNOWN || self.broker_epoch == *epoch)
    }
}

/// A deliberate violation of one rule of the high watermark, which the simulation must detect.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    IgnoresPendingExpansion,
    TrustsPendingShrink,
    IgnoresMinIsr,
}

/// The leader of one partition in one leader epoch. Call [`Leader::advance`] after every change.
#[derive(Clone, Debug)]
pub struct Leader {
    id: i32,
    leader_epoch: i32,
    partition_epoch: i32,
    min_insync_replicas: i32,
    epoch_start_offset: i64,
    high_watermark: i64,
    window: Option<Box<Window>>,
    followers: Vec<Follower>,
    pending: Option<Box<Pending>>,
    #[cfg(test)]
    pub(crate) bug: Option<Bug>,
}

impl Leader {
    /// Creates the leader state for broker `id`, whose log ends at `log_end`. Follower positions of an earlier epoch are not
    /// carried over, because followers may have truncated.
    pub fn new(
        id: i32,
        state: PartitionState<'_>,
        min_insync_replicas: i32,
        log_end: i64,
        high_watermark: i64,
        now_ms: i64,
    ) -> Self {
        let mut leader = Leader {
            id,
            leader_epoch: state.leader_epoch,
            partition_epoch: i32::MIN,
            min_insync_replicas,
            epoch_start_offset: log_end,
            high_watermark,
            window: None,
            followers: Vec::new(),
            pending: None,
            #[cfg(test)]
            bug: None,
        };
        leader.update(state, now_ms);
        leader
    }

    /// Applies a partition change from the metadata log within this leader epoch. An AlterPartition response may already
    /// have delivered a newer state.
    pub fn update(&mut self, state: PartitionState<'_>, now_ms: i64) {
        debug_assert_eq!(state.leader_epoch, self.leader_epoch);
        for id in state.replicas {
            self.add_follower(*id);
        }
        if state.partition_epoch > self.partition_epoch {
            self.commit(state.partition_epoch, state.isr, now_ms);
            if state.is_recovering {
                // After an unclean election, report to the controller at once that the leader has recovered, because a log
                // is always recovered before it is opened.
                self.propose(Change::Recover, |_| true, None);
            }
        }
        let pending = self.pending.as_deref();
        self.followers.retain(|it| {
            state.replicas.contains(&it.id) || it.is_in_isr || pending.is_some_and(|p| p.includes(it.id))
        });
        self.followers.shrink_to_fit();
    }

    fn add_follower(&mut self, id: i32) {
        if id != self.id && self.follower(id).is_none() {
            self.followers.push(Follower::new(id));
        }
    }

    /// Adopts the ISR that the controller has committed. Any pending ISR change is dropped, because it was based on an older
    /// partition epoch.
    fn commit(&mut self, partition_epoch: i32, isr: &[i32], now_ms: i64) {
        (self.partition_epoch, self.pending) = (partition_epoch, None);
        for id in isr {
            self.add_follower(*id);
        }
        for follower in &mut self.followers {
            let is_in_isr = isr.contains(&follower.id);
            if is_in_isr && !follower.is_in_isr {
                follower.caught_up_ms = now_ms;
            } else if !is_in_isr && follower.is_in_isr {
                follower.forget_progress();
            }
            follower.is_joining &= !is_in_isr;
            follower.is_in_isr = is_in_isr;
        }
    }

    /// Applies the topic's `min.insync.replicas`.
    pub fn set_min_insync_replicas(&mut self, min_insync_replicas: i32) {
        self.min_insync_replicas = min_insync_replicas;
    }

    /// Records a follower's fetch, and returns whether that led to a [`Leader::proposal`].
    ///
    /// `active_epoch` gives the follower's broker epoch in the metadata, unless it is fenced or shutting down. A follower joins the
    /// ISR only once it has applied the leader's `log_start`.
    ///
    /// # Errors
    /// UNKNOWN_LEADER_EPOCH for a broker that is not a replica, which makes it retry until this leader knows of its
    /// assignment; NOT_LEADER_OR_FOLLOWER for a fetch of an earlier incarnation of the follower.
    pub fn fetched(
        &mut self,
        position: Position,
        at: Moment,
        log_start: i64,
        active_epoch: impl FnOnce() -> Option<i64>,
    ) -> Result<bool, ErrorCode> {
        let Position { replica_id, broker_epoch, fetch_offset, log_start_offset } = position;
        let index = self
            .followers
            .iter()
            .position(|it| it.id == replica_id)
            .ok_or(ErrorCode::UNKNOWN_LEADER_EPOCH)?;
        let follower = &mut self.followers[index];
        if broker_epoch != UNKNOWN && broker_epoch < follower.broker_epoch {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        // During a controlled shutdown, a follower still catches up after it has left the ISR.
        if broker_epoch != follower.broker_epoch && !follower.is_in_isr {
            follower.forget_progress();
        }
        // Under steady load a follower never reaches the current log end, so it also counts as caught up if it reaches the log
        // end as of its previous fetch.
        if fetch_offset >= at.log_end.min(follower.leader_end_at_last_fetch) {
            if let Some(window) = &mut self.window {
                window.caught_up(follower, fetch_offset, at);
            }
            let as_of_ms = if fetch_offset >= at.log_end { at.now_ms } else { follower.last_fetch_ms };
            follower.caught_up_ms = follower.caught_up_ms.max(as_of_ms);
            (follower.is_far_behind, follower.late_bytes) = (false, 0);
        }
        let was_served = std::mem::take(&mut follower.was_served);
        follower.is_stuck = fetch_offset == follower.log_end && (follower.is_stuck || was_served);
        (follower.last_fetch_ms, follower.leader_end_at_last_fetch) = (at.now_ms, at.log_end);
        (follower.log_start, follower.log_end) = (log_start_offset, fetch_offset);
        follower.broker_epoch = broker_epoch;
        if follower.is_in_isr {
            return Ok(false);
        }
        // Below the minimum ISR the high watermark stands still, so a follower joins with its whole backlog.
        let is_far_behind = !self.has_min_isr() && fetch_offset < at.log_end;
        let follower = &mut self.followers[index];
        follower.is_far_behind = is_far_behind;
        let eligible_epoch = follower.eligible_epoch(active_epoch());
        follower.is_joining = eligible_epoch.is_some() && follower.keeps_up(at);
        // To join the ISR, a follower must also have reached the start of this leader epoch, because an earlier leader may
        // have committed records up to there.
        let has_all_committed = fetch_offset >= self.high_watermark.max(self.epoch_start_offset);
        let is_in_sync = has_all_committed && !keeps_deleted_records(log_start_offset, log_start);
        let Some(epoch) = eligible_epoch.filter(|_| is_in_sync && self.pending.is_none()) else {
            return Ok(false);
        };
        self.propose(Change::Expand, |_| true, Some((replica_id, epoch)));
        Ok(true)
    }

    /// Proposes to remove lagging followers from the ISR, and stops holding back the high watermark for followers that will
    /// not join it. `active_epoch` maps a broker id to its broker epoch, as for [`Leader::fetched`].
    pub fn check_lag(&mut self, at: Moment, active_epoch: impl Fn(i32) -> Option<i64>) {
        for follower in self.followers.iter_mut().filter(|it| it.is_joining) {
            follower.is_joining =
                follower.keeps_up(at) && follower.eligible_epoch(active_epoch(follower.id)).is_some();
        }
        let stays = |it: &Follower| it.keeps_up(at);
        if self.pending.is_none() && self.followers.iter().any(|it| it.is_in_isr && !stays(it)) {
            self.propose(Change::Shrink, stays, None);
        }
    }

    /// Raises the high watermark as far as the replicas allow, and returns it if it has moved.
    pub fn advance(&mut self, log_end: i64) -> Option<i64> {
        let has_min_isr = self.has_min_isr();
        #[cfg(test)]
        let has_min_isr = has_min_isr || self.bug == Some(Bug::IgnoresMinIsr);
        let awaited = self.followers.iter().filter(|follower| self.waits_for(follower));
        let replicated = awaited.map(|follower| follower.log_end).fold(log_end, i64::min);
        (has_min_isr && replicated > self.high_watermark).then(|| {
            self.high_watermark = replicated;
            replicated
        })
    }

    /// Whether clients wait for this follower's records. Outside the ISR, they do if it is about to join, and so holds back
    /// the high watermark.
    pub fn is_awaited(&self, replica_id: i32, log_end: i64) -> bool {
        let is_held_back = self.high_watermark < log_end && self.has_min_isr();
        self.follower(replica_id).is_some_and(|it| it.is_in_isr || (is_held_back && self.waits_for(it)))
    }

    fn waits_for(&self, follower: &Follower) -> bool {
        let is_proposed = || self.pending.as_ref().is_some_and(|pending| pending.includes(follower.id));
        #[cfg(test)]
        match self.bug {
            Some(Bug::IgnoresPendingExpansion) => return follower.is_in_isr,
            Some(Bug::TrustsPendingShrink) if self.pending.is_some() => return is_proposed(),
            _ => {}
        }
        follower.is_in_isr || follower.is_joining || is_proposed()
    }

    /// The leader epoch.
    pub fn epoch(&self) -> i32 {
        self.leader_epoch
    }

    /// The first offset that is not committed.
    #[cfg(test)]
    pub(crate) fn high_watermark(&self) -> i64 {
        self.high_watermark
    }

    /// Whether the high watermark is known to be at least that of every earlier leader. Until then, the latest offset must
    /// not be reported to consumers (KIP-207).
    pub fn has_current_high_watermark(&self) -> bool {
        self.high_watermark >= self.epoch_start_offset
    }

    /// The lowest log start offset of the leader and of the followers for which `is_alive` holds. A DeleteRecords request
    /// waits for it.
    pub fn low_watermark(&self, log_start: i64, is_alive: impl Fn(i32) -> bool) -> i64 {
        self.followers.iter().filter(|it| is_alive(it.id)).map(|it| it.log_start).fold(log_start, i64::min)
    }

    /// The size of the committed ISR, with the leader.
    pub fn isr_size(&self) -> usize {
        1 + self.followers.iter().filter(|follower| follower.is_in_isr).count()
    }

    fn has_min_isr(&self) -> bool {
        self.isr_size() >= effective_min_isr(self.min_insync_replicas, 1 + self.followers.len())
    }

    /// All replicas but the leader.
    #[cfg(test)]
    pub(crate) fn followers(&self) -> &[Follower] {
        &self.followers
    }

    /// The follower with this broker id.
    pub fn follower(&self, id: i32) -> Option<&Follower> {
        self.followers.iter().find(|follower| follower.id == id)
    }

    /// The preferred read replica (KIP-392): the in-sync follower with the longest log that has `offset` and satisfies
    /// `is_near`.
    pub fn read_replica(&self, offset: i64, is_near: impl Fn(i32) -> bool) -> Option<i32> {
        let has_offset = |it: &&Follower| it.is_in_isr && (it.log_start..=it.log_end).contains(&offset);
        let near = self.followers.iter().filter(has_offset).filter(|it| offset >= 0 && is_near(it.id));
        near.max_by_key(|it| (it.log_end, it.caught_up_ms)).map(|it| it.id)
    }
}

/// `min.insync.replicas`, capped at the number of replicas.
pub fn effective_min_isr(min_insync_replicas: i32, replica_count: usize) -> usize {
    usize::try_from(min_insync_replicas).unwrap_or(0).min(replica_count)
}

/// Whether a follower reports records that the leader has deleted. [`divergence`] cannot check those, so the follower stays
/// out of the ISR until it has deleted them too. Kafka admits it one fetch earlier, and can then elect a replica with
/// records that were never committed.
pub fn keeps_deleted_records(follower_log_start: i64, leader_log_start: i64) -> bool {
    (0..leader_log_start).contains(&follower_log_start)
}

/// Where a fetcher's log diverges from the leader's, if it does (KIP-595). `end` is the end of `last_fetched_epoch` in the
/// leader's log.
///
/// # Errors
/// OFFSET_OUT_OF_RANGE if the leader does not know that epoch, or has deleted the fetcher's next record.
pub fn divergence(
    last_fetched_epoch: i32,
    fetch_offset: i64,
    log_start: i64,
    end: Option<EpochEnd>,
) -> Result<Option<EpochEnd>, ErrorCode> {
    let end = end.filter(|_| fetch_offset >= log_start).ok_or(ErrorCode::OFFSET_OUT_OF_RANGE)?;
    Ok((end.epoch < last_fetched_epoch || end.end_offset < fetch_offset).then_some(end))
}
