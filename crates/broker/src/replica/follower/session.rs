//! The partitions of one fetcher and its fetch session (KIP-227). A request costs time only for those that changed.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use weir_rpc::fetch::SessionEpoch;

use super::request::{Changes, Position};
use super::{Assignment, Key};

/// How long throttled partitions are left out of replica fetches before the throttle's rate is checked again.
const THROTTLE_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Fetching,
    DelayedUntil(Instant),
    /// The partition is left out of requests until its offset has been reset.
    Resetting,
}

#[derive(Debug)]
pub(super) struct Replica {
    pub(super) assignment: Assignment,
    /// The fetch position last sent for this partition, which the leader keeps in its fetch session.
    pub(super) sent: Option<Position>,
    /// The number of records below the leader's high watermark that this follower lacks, or `None` before the first Fetch
    /// response.
    pub(super) lag: Option<u64>,
    /// The number of consecutive fetch errors of this partition.
    pub(super) failures: u8,
    /// Whether the partition's last fetch failure was a storage error on this broker or a fetched batch that cannot be
    /// replicated.
    pub(super) is_failed: bool,
    /// Whether the follower's log has been checked for divergence from the leader's log in this leader epoch. It is also set
    /// while a log reset is making that check.
    pub(super) is_checked: bool,
    /// The sequence number of the last Fetch request whose response had records for this partition.
    pub(super) served: u64,
    state: State,
    /// Whether the partition is listed in `Session::changed`, among those whose fetch position may have to be sent again.
    is_changed: bool,
}

impl Replica {
    /// The position of the next fetch, or `None` if the log needs a reset first.
    fn position(&self) -> Option<Position> {
        let log = self.assignment.follower_log();
        Some(Position {
            leader_epoch: self.assignment.leader_epoch,
            offset: log.fetch_offset(self.is_checked).ok()?,
            last_epoch: log.last_epoch.unwrap_or(-1),
            log_start_offset: log.log_start,
        })
    }

    fn is_held_back(&self, is_throttled: impl Fn(&Assignment) -> bool) -> bool {
        self.state == State::Fetching && self.lag != Some(0) && is_throttled(&self.assignment)
    }
}

#[derive(Debug, Default)]
pub(super) struct Session {
    pub(super) epoch: SessionEpoch,
    pub(super) requests: u64,
    replicas: HashMap<Key, Replica>,
    /// The partitions whose position or state may differ from what the last Fetch request told the leader.
    changed: Vec<Key>,
    /// The removed partitions that the leader's session still has.
    forgotten: Vec<Key>,
    /// The partitions that were left out of a Fetch request because their logs must first be synced, or reconciled with the
    /// leader's.
    unchecked: Vec<Key>,
    /// The number of partitions in the fetch session that the leader keeps for this follower.
    sent: usize,
    /// No partition's retry delay ends before this time.
    next_retry: Option<Instant>,
    throttled_until: Option<Instant>,
}

impl Session {
    pub(super) fn get(&mut self, key: Key) -> Option<&mut Replica> {
        self.replicas.get_mut(&key)
    }

    pub(super) fn assign(&mut self, key: Key, assignment: Option<Assignment>) {
        let old = self.replicas.remove(&key);
        let (sent, served) = old.map_or((None, 0), |old| (old.sent, old.served));
        if let Some(assignment) = assignment {
            let (state, is_failed, is_checked, is_changed) = (State::Fetching, false, false, false);
            let replica = Replica {
                assignment,
                sent,
                lag: None,
                failures: 0,
                is_failed,
                is_checked,
                served,
                state,
                is_changed,
            };
            self.replicas.insert(key, replica);
            self.set_state(key, state);
        } else if sent.is_some() {
            self.forgotten.push(key);
            self.sent -= 1;
        }
        if self.replicas.len() < self.replicas.capacity() / 4 {
            self.replicas.shrink_to_fit();
        }
    }

    /// Sets a followed partition's state, and marks the partition as changed so that the next Fetch request checks its fetch
    /// position.
    pub(super) fn set_state(&mut self, key: Key, state: State) {
        let Some(replica) = self.replicas.get_mut(&key) else { return };
        replica.state = state;
        if !std::mem::replace(&mut replica.is_changed, true) {
            self.changed.push(key);
        }
        if let State::DelayedUntil(until) = state {
            self.next_retry = Some(self.next_retry.map_or(until, |other| other.min(until)));
        }
    }

    /// Returns the fetch position that was requested for a partition, or `None` if the Fetch response being processed has
    /// already included that partition.
    pub(super) fn requested(&self, key: Key) -> Option<(&Assignment, Position)> {
        let replica = self.replicas.get(&key).filter(|it| !it.is_changed)?;
        Some((&replica.assignment, replica.sent?))
    }

    /// Takes the partitions that [`Self::plan`] leaves out of Fetch requests until the caller has reset their logs.
    pub(super) fn take_unchecked(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.unchecked)
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.next_retry
    }

    /// Returns the largest replication lag among the session's partitions, and the number of partitions that have failed.
    pub(super) fn status(&self) -> (u64, u64) {
        let lag = self.replicas.values().filter_map(|it| it.lag).max();
        (lag.unwrap_or(0), self.replicas.values().filter(|it| it.is_failed).count() as u64)
    }

    /// Whether any partition has failed at least `times` times in a row.
    pub(super) fn has_failed(&self, times: u8) -> bool {
        self.replicas.values().any(|it| it.failures >= times)
    }

    /// Returns the content of the next Fetch request, which then counts as sent, or `None` if nothing can be fetched now.
    /// The predicate `is_throttled` is given only while the replication throttle's rate is exceeded.
    pub(super) fn plan(
        &mut self,
        now: Instant,
        is_throttled: Option<impl Fn(&Assignment) -> bool>,
    ) -> Option<Changes> {
        if self.next_retry.take_if(|at| *at <= now).is_some() {
            self.set_all(|replica| match replica.state {
                State::DelayedUntil(until) if until <= now => Some(State::Fetching),
                delayed @ State::DelayedUntil(_) => Some(delayed),
                _ => None,
            });
        }
        if let Some(is_throttled) = &is_throttled {
            self.throttle(now, is_throttled);
        }
        if self.epoch.is_full() {
            (self.forgotten, self.sent) = (Vec::new(), 0);
            self.set_all(|replica| {
                replica.sent = None;
                Some(replica.state)
            });
        }
        let mut changed = std::mem::take(&mut self.changed);
        // The leader serves partitions in the order of the request, and within a session moves those that it has served to
        // the end.
        changed.sort_by_cached_key(|key| (self.replicas.get(key).map(|it| it.served), *key));
        let mut wanted = Vec::with_capacity(changed.len());
        for key in changed {
            let Some(replica) = self.replicas.get_mut(&key) else { continue };
            replica.is_changed = false;
            let is_fetching = replica.state == State::Fetching;
            let position = is_fetching.then(|| replica.position()).flatten();
            if is_fetching && position.is_none() {
                replica.state = State::Resetting;
                self.unchecked.push(key);
            }
            let old = std::mem::replace(&mut replica.sent, position);
            self.sent = self.sent + usize::from(position.is_some()) - usize::from(old.is_some());
            match position {
                _ if position == old => {}
                Some(position) => wanted.push((key, position)),
                None => self.forgotten.push(key),
            }
        }
        let forgotten = std::mem::take(&mut self.forgotten);
        if self.sent == 0 {
            self.epoch.restart();
            return None;
        }
        self.requests += 1;
        Some(Changes { session: self.epoch, wanted, forgotten })
    }

    /// Delays fetching the throttled partitions that are out of sync. While a delay is in force, only the partitions that
    /// have changed need to be checked.
    fn throttle(&mut self, now: Instant, is_throttled: impl Fn(&Assignment) -> bool) {
        if let Some(until) = self.throttled_until.filter(|until| *until > now) {
            for at in 0..self.changed.len() {
                let key = self.changed[at];
                if self.replicas.get(&key).is_some_and(|it| it.is_held_back(&is_throttled)) {
                    self.set_state(key, State::DelayedUntil(until));
                }
            }
        } else {
            let delayed = State::DelayedUntil(*self.throttled_until.insert(now + THROTTLE_PAUSE));
            self.set_all(|replica| replica.is_held_back(&is_throttled).then_some(delayed));
        }
    }

    fn set_all(&mut self, mut state: impl FnMut(&mut Replica) -> Option<State>) {
        let states: Vec<_> =
            self.replicas.iter_mut().filter_map(|(key, it)| Some((*key, state(it)?))).collect();
        states.into_iter().for_each(|(key, state)| self.set_state(key, state));
    }
}
