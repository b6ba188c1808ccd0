//! The timers of a group: member sessions, pending member ids, the join phase, and the wait for SyncGroup.
//!
//! The shard keeps one wake-up time per group. Postponing a timer, as every heartbeat does, leaves that time unchanged; the
//! group then wakes too early once and finds the real deadline.

use std::sync::Arc;

use super::Group;

/// The timer that ends the join phase of a group's rebalance.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JoinTimer {
    pub(crate) deadline_ms: i64,
    /// Set during an empty group's first rebalance, whose wait for more members may be extended: the current delay and the
    /// time left for further delays, in milliseconds.
    pub(crate) initial: Option<(i32, i32)>,
}

/// A timer of a group that has expired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ExpiredTimer {
    Session(Arc<str>),
    PendingMember(Arc<str>),
    Join,
    Sync,
}

impl Group {
    /// Makes the shard wake this group no later than `deadline_ms`.
    pub(crate) fn note_deadline(&mut self, deadline_ms: i64) {
        self.wake_ms = self.wake_ms.min(deadline_ms);
    }

    /// Makes every pending member id expire no later than `deadline_ms`.
    pub(crate) fn limit_pending_deadlines(&mut self, deadline_ms: i64) {
        self.pending_members.values_mut().for_each(|it| *it = deadline_ms.min(*it));
        self.note_deadline(deadline_ms);
    }

    pub(crate) fn set_join_timer(&mut self, timer: JoinTimer) {
        self.note_deadline(timer.deadline_ms);
        self.join_timer = Some(timer);
    }

    pub(crate) fn cancel_join_timer(&mut self) {
        self.join_timer = None;
    }

    pub(crate) fn set_sync_deadline(&mut self, deadline_ms: i64) {
        self.note_deadline(deadline_ms);
        self.sync_deadline_ms = Some(deadline_ms);
    }

    /// Returns the expired timers, earliest first, and sets `wake_ms` to the earliest remaining deadline.
    pub(crate) fn take_due(&mut self, now_ms: i64) -> Vec<ExpiredTimer> {
        let mut due: Vec<(i64, ExpiredTimer)> = Vec::new();
        let mut wake_ms = i64::MAX;
        let mut look = |deadline_ms: i64, what: &dyn Fn() -> ExpiredTimer| {
            if deadline_ms <= now_ms {
                due.push((deadline_ms, what()))
            } else {
                wake_ms = wake_ms.min(deadline_ms)
            }
        };
        for member in self.members.values() {
            if let Some(deadline) = member.session_deadline_ms {
                look(deadline, &|| ExpiredTimer::Session(Arc::clone(&member.id)));
            }
        }
        for (id, deadline) in &self.pending_members {
            look(*deadline, &|| ExpiredTimer::PendingMember(Arc::clone(id)));
        }
        if let Some(timer) = self.join_timer {
            look(timer.deadline_ms, &|| ExpiredTimer::Join);
        }
        if let Some(deadline) = self.sync_deadline_ms {
            look(deadline, &|| ExpiredTimer::Sync);
        }
        self.wake_ms = wake_ms;
        due.sort_by_key(|(deadline, _)| *deadline);
        due.into_iter().map(|(_, what)| what).collect()
    }

    /// Whether a timer is still expired. Handling an earlier timer may have cancelled or postponed it.
    pub(crate) fn is_still_due(&self, due: &ExpiredTimer, now_ms: i64) -> bool {
        let deadline = match due {
            ExpiredTimer::Session(id) => self.members.get(id).and_then(|member| member.session_deadline_ms),
            ExpiredTimer::PendingMember(id) => self.pending_members.get(id).copied(),
            ExpiredTimer::Join => self.join_timer.map(|timer| timer.deadline_ms),
            ExpiredTimer::Sync => self.sync_deadline_ms,
        };
        deadline.is_some_and(|deadline| deadline <= now_ms)
    }
}
