//! Decides whether a leader admits new batches while in-sync followers fall behind.
//!
//! Kafka's rule removes a follower from the ISR when it has not caught up for `replica.lag.time.max.ms`. That is right for one
//! faulty follower, so producers do not wait for it. They wait, which lets followers catch up, only in two cases:
//!
//! - Several followers are late and none is on time, which points to overload. Producers then wait for the fastest.
//! - The producer uses `acks=all`, and the ISR would be below `min.insync.replicas` without the late followers.
//!
//! A follower is late once it has been behind for a second and the leader has taken 1 MiB more.

use super::{Follower, Leader, Moment, effective_min_isr};

/// How long a follower may be behind before producers wait for it, unless that is above a tenth of the allowed lag.
const LATE_MS: i64 = 1000;
/// The bytes that are still admitted while a follower is late. One fetch carries that much at Kafka's default settings, so
/// a partition with little traffic does not wait for the backlog of other partitions.
const LATE_BYTES: u32 = 1 << 20;
/// A window holds what its follower copies in this time, which is therefore about the longest wait under lasting overload.
const WINDOW_MS: u64 = 500;

/// Limits the bytes between two times at which a follower catches up, once producers have had to wait for it.
///
/// Producers that have waited send their queues at once. Without this limit, that burst would make their next wait even longer.
#[derive(Clone, Debug)]
pub(super) struct Window {
    /// The follower that has to catch up, or `None` if any in-sync follower will do.
    replica_id: Option<i32>,
    admitted_bytes: u32,
    limit_bytes: u32,
    has_delayed: bool,
    /// The window applies for `replica.lag.time.max.ms` after the last wait.
    until_ms: i64,
}

impl Window {
    fn applies_to(&self, follower: &Follower) -> bool {
        follower.is_in_isr && self.replica_id.is_none_or(|id| id == follower.id)
    }

    fn is_full_for(&self, follower: &Follower) -> bool {
        self.applies_to(follower) && self.admitted_bytes >= self.limit_bytes
    }

    /// Begins the next window if it is this follower's. Call it before the follower's `caught_up_ms` is updated.
    pub(super) fn caught_up(&mut self, follower: &Follower, fetch_offset: i64, at: Moment) {
        // The follower's rate is known only once it has the whole window.
        if !self.applies_to(follower) || (self.has_delayed && fetch_offset < at.log_end) {
            return;
        }
        let copied_bytes = u64::from(std::mem::take(&mut self.admitted_bytes));
        if std::mem::take(&mut self.has_delayed) {
            let bytes = copied_bytes * WINDOW_MS / at.now_ms.abs_diff(follower.caught_up_ms).max(1);
            self.limit_bytes = u32::try_from(bytes).unwrap_or(u32::MAX).max(LATE_BYTES);
        }
    }
}

impl Leader {
    /// Notes that records are being sent to a follower. If its next fetch asks for them again, it could not append them, and
    /// producers do not wait for it until it makes progress.
    pub fn note_served(&mut self, replica_id: i32) {
        if let Some(follower) = self.followers.iter_mut().find(|it| it.id == replica_id) {
            follower.was_served = true;
        }
    }

    /// The in-sync followers whose logs end before `offset`, except those that cannot append or are far behind.
    pub(crate) fn followers_before(&self, offset: i64) -> impl Iterator<Item = &Follower> {
        let is_awaited = |it: &&Follower| it.is_in_isr && !it.is_stuck && !it.is_far_behind;
        self.followers.iter().filter(is_awaited).filter(move |it| it.log_end < offset)
    }

    /// Admits a batch of `bytes` if it may be appended now. Only a follower for which `can_catch_up` holds can delay it, because
    /// waiting does not help a dead one.
    ///
    /// # Errors
    /// The id of the follower for which the batch must wait.
    pub fn admit(
        &mut self,
        bytes: usize,
        is_acks_all: bool,
        at: Moment,
        can_catch_up: impl Fn(&Follower) -> bool,
    ) -> Result<(), i32> {
        let lag_ms = |follower: &Follower| at.now_ms.saturating_sub(follower.caught_up_ms);
        let late_ms = LATE_MS.min(at.max_lag_ms / 10);
        self.window.take_if(|it| it.until_ms < at.now_ms);
        let is_late = |it: &Follower| {
            // Thousands of partitions can overload a follower although each stays below the bytes that are still admitted.
            let is_exhausted = it.late_bytes >= LATE_BYTES
                || lag_ms(it) > at.max_lag_ms / 3
                || self.window.as_ref().is_some_and(|window| window.is_full_for(it));
            it.log_end < at.log_end && is_exhausted
        };
        let awaitable = || self.followers_before(at.log_end).filter(|it| is_late(it) && can_catch_up(it));
        if let Some(fastest) = awaitable().max_by_key(|it| it.log_end).map(Follower::id) {
            let (late, on_time) = (
                awaitable().count(),
                self.followers.iter().filter(|it| it.is_in_isr && !is_late(it)).count(),
            );
            let needed =
                effective_min_isr(self.min_insync_replicas, 1 + self.followers.len()).saturating_sub(1);
            let is_overloaded = on_time == 0 && late > 1;
            if is_overloaded || (is_acks_all && (on_time + 1..=on_time + late).contains(&needed)) {
                let replica_id = (!is_overloaded).then_some(fastest);
                self.window.take_if(|it| it.replica_id != replica_id);
                let first =
                    Window { replica_id, admitted_bytes: 0, limit_bytes: 0, has_delayed: true, until_ms: 0 };
                let window = self.window.get_or_insert_with(|| Box::new(first));
                (window.has_delayed, window.until_ms) = (true, at.now_ms.saturating_add(at.max_lag_ms));
                return Err(fastest);
            }
        }
        if !is_acks_all {
            // Batches with `acks=0` or `acks=1` do not wait for a single late follower, so that follower may
            // never catch up. Drop its byte limit, which would stay exhausted and starve `acks=all`.
            self.window.take_if(|it| it.replica_id.is_some() && it.has_delayed);
        }
        let add = |sum: &mut u32| *sum = sum.saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
        let late = self.followers.iter_mut().filter(|it| it.log_end < at.log_end && lag_ms(it) > late_ms);
        late.for_each(|it| add(&mut it.late_bytes));
        self.window.iter_mut().for_each(|it| add(&mut it.admitted_bytes));
        Ok(())
    }

    /// Stops producers from waiting for a follower until it has caught up. If the follower stays behind, it
    /// leaves the ISR as in Kafka.
    pub fn stop_waiting_for(&mut self, replica_id: i32) {
        if let Some(follower) = self.followers.iter_mut().find(|it| it.id == replica_id) {
            follower.is_far_behind = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{PartitionState, Position};
    use super::*;

    const BATCH_BYTES: usize = 100_000;

    fn elected() -> Leader {
        let replicas = &[1, 2];
        let state = PartitionState {
            leader_epoch: 0,
            partition_epoch: 0,
            replicas,
            isr: replicas,
            is_recovering: false,
        };
        Leader::new(1, state, 2, 0, 0, 0)
    }

    fn at(log_end: i64, now_ms: i64) -> Moment {
        Moment { log_end, now_ms, max_lag_ms: 30_000 }
    }

    fn fetch(leader: &mut Leader, fetch_offset: i64, at: Moment) {
        let position = Position { replica_id: 2, broker_epoch: -1, fetch_offset, log_start_offset: 0 };
        leader.fetched(position, at, -1, || Some(0)).unwrap();
    }

    /// Runs five minutes in which the follower copies one batch in 10 ms, and `load` batches are offered in that time. Returns
    /// the share of the time in which the follower was copying, or `None` if it was removed from the ISR.
    fn overload(load: usize, is_fetching: bool) -> Option<f64> {
        let (mut leader, mut log_end, mut copied) = (elected(), 0, 0);
        for step in 0..30_000 {
            let now_ms = step * 10;
            for _ in 0..load {
                log_end +=
                    i64::from(leader.admit(BATCH_BYTES, true, at(log_end, now_ms), |_| is_fetching).is_ok());
            }
            fetch(&mut leader, copied, at(log_end, now_ms));
            copied = log_end.min(copied + 1);
            leader.check_lag(at(log_end, now_ms), |_| Some(0));
            if leader.proposal().is_some() {
                return None;
            }
        }
        Some(copied as f64 / 30_000.0)
    }

    /// Offers four batches in each of 12,000 steps of 10 ms, of which each follower copies its number in `speeds`. Returns the
    /// percentage that was admitted, and the followers that are in the ISR at the end.
    fn outcome(speeds: &[i64], min_isr: i32, is_acks_all: bool, catching_up: i32) -> (i64, Vec<i32>) {
        let replicas = &Vec::from_iter(1..=1 + speeds.len() as i32);
        let state = PartitionState {
            leader_epoch: 0,
            partition_epoch: 0,
            replicas,
            isr: replicas,
            is_recovering: false,
        };
        let (mut leader, mut log_end, mut copied) =
            (Leader::new(1, state, min_isr, 0, 0, 0), 0, vec![0; speeds.len()]);
        for now_ms in (0..12_000).map(|step| step * 10) {
            for _ in 0..4 {
                let admitted =
                    leader.admit(BATCH_BYTES, is_acks_all, at(log_end, now_ms), |it| it.id != catching_up);
                log_end += i64::from(admitted.is_ok());
            }
            for ((replica_id, offset), speed) in (2..).zip(&mut copied).zip(speeds) {
                let position =
                    Position { replica_id, broker_epoch: -1, fetch_offset: *offset, log_start_offset: 0 };
                leader.fetched(position, at(log_end, now_ms), -1, || None).unwrap();
                *offset = log_end.min(*offset + speed);
            }
            leader.check_lag(at(log_end, now_ms), |_| None);
            if let Some(proposal) = leader.proposal() {
                let isr = Vec::from_iter(proposal.followers.iter().map(|it| it.0));
                leader.commit(leader.partition_epoch + 1, &isr, now_ms);
            }
        }
        (log_end / 480, leader.followers.iter().filter(|it| it.is_in_isr).map(Follower::id).collect())
    }

    #[test]
    fn a_faulty_follower_leaves_the_isr_and_delays_nobody() {
        for is_acks_all in [false, true] {
            assert_eq!(outcome(&[4, 2], 2, is_acks_all, 0), (100, vec![2]));
            assert_eq!(outcome(&[4, 2, 1, 4], 3, is_acks_all, 0), (100, vec![2, 5]));
            assert_eq!(outcome(&[2], 1, is_acks_all, 0), (100, vec![]), "the only follower");
            assert_eq!(outcome(&[2], 2, is_acks_all, 2), (100, vec![]), "it is catching up elsewhere");
        }
        assert_eq!(outcome(&[4, 2], 3, false, 0), (100, vec![2]), "acks=1 needs no ISR");
    }

    #[test]
    fn producers_get_the_rate_of_the_fastest_followers_that_they_need() {
        let cases: [(&[i64], _, _, &[i32]); 5] = [
            (&[2, 2], 1, false, &[2, 3]),
            (&[2, 2], 3, true, &[2, 3]),
            (&[2, 1], 2, true, &[2]),
            (&[4, 2], 3, true, &[2, 3]),
            (&[4, 1, 2], 3, true, &[2, 4]),
        ];
        for (speeds, min_isr, is_acks_all, expected) in cases {
            let (percent, isr) = outcome(speeds, min_isr, is_acks_all, 0);
            assert!((47..=52).contains(&percent) && isr == expected, "{speeds:?}: {percent} %, {isr:?}");
        }
    }

    #[test]
    fn an_overloaded_follower_stays_in_the_isr_and_stays_busy() {
        for load in [1, 2, 4, 16] {
            assert!(overload(load, true).is_some_and(|busy| busy > 0.95), "{load}");
            assert_eq!(overload(load, false).is_some(), load == 1, "{load}, without waiting");
        }
    }

    #[test]
    fn only_the_first_wait_of_a_lasting_overload_is_long_and_the_limit_follows_the_follower() {
        let (mut leader, mut log_end, mut copied, mut waits, mut admitted_ms) =
            (elected(), 0, 0, Vec::new(), 0);
        let mut run = |steps: std::ops::Range<i64>, offered, speed| {
            let copied_before = copied;
            for now_ms in steps.map(|step| step * 10) {
                for _ in 0..offered {
                    if leader.admit(BATCH_BYTES, true, at(log_end, now_ms), |_| true).is_ok() {
                        waits.push(now_ms - std::mem::replace(&mut admitted_ms, now_ms));
                        log_end += 1;
                    }
                }
                fetch(&mut leader, copied, at(log_end, now_ms));
                copied = log_end.min(copied + speed);
            }
            (waits.drain(..).max().unwrap(), copied - copied_before)
        };
        assert!(run(0..2000, 16, 1).0 > 10_000);
        let (longest_ms, copied) = run(2000..12_000, 16, 1);
        assert!(longest_ms <= 2 * WINDOW_MS as i64 && copied > 9500, "{longest_ms} {copied}");
        run(12_000..12_100, 16, 32);
        assert_eq!(run(12_100..13_100, 16, 32), (10, 16_000));
    }

    #[test]
    fn little_traffic_is_admitted_until_a_third_of_the_allowed_lag() {
        let mut leader = elected();
        fetch(&mut leader, 0, at(0, 0));
        let mut admit = |bytes, now_ms| leader.admit(bytes, true, at(5, now_ms), |_| true).is_ok();
        assert!(admit(usize::MAX, 1000) && admit(LATE_BYTES as usize - 2, 1001) && admit(1, 10_000));
        assert!(admit(usize::MAX, 10_000), "small batches do not starve a large one");
        assert!(!admit(0, 10_000));
        let admits_at = |now_ms| elected().admit(1, true, at(5, now_ms), |_| true).is_ok();
        assert!(admits_at(10_000) && !admits_at(10_001));
    }

    #[test]
    fn producers_pass_a_follower_that_is_far_behind_until_it_has_caught_up() {
        let state = |partition_epoch, isr| PartitionState {
            leader_epoch: 0,
            partition_epoch,
            replicas: &[1, 2],
            isr,
            is_recovering: false,
        };
        let mut joined_below_min_isr = Leader::new(1, state(0, &[1]), 2, 0, 0, 0);
        fetch(&mut joined_below_min_isr, 0, at(100, 0));
        joined_below_min_isr.update(state(1, &[1, 2]), 0);
        let mut given_up = elected();
        given_up.stop_waiting_for(2);
        for mut leader in [joined_below_min_isr, given_up] {
            fetch(&mut leader, 50, at(100, 15_000));
            assert_eq!(leader.admit(1, true, at(100, 15_000), |_| true), Ok(()));
            fetch(&mut leader, 100, at(120, 16_000));
            assert_eq!(leader.admit(1, true, at(120, 26_000), |_| true), Err(2));
        }
    }

    #[test]
    fn a_joining_follower_is_awaited_while_it_holds_back_the_high_watermark() {
        let state = |partition_epoch, isr| PartitionState {
            leader_epoch: 0,
            partition_epoch,
            replicas: &[1, 2],
            isr,
            is_recovering: false,
        };
        let mut leader = Leader::new(1, state(0, &[1, 2]), 1, 0, 0, 0);
        leader.update(state(1, &[1]), 0);
        leader.advance(50);
        fetch(&mut leader, 0, at(50, 0));
        assert_eq!((leader.advance(100), leader.is_awaited(2, 120)), (Some(100), false));
        fetch(&mut leader, 50, at(100, 10_000));
        assert!(!leader.is_awaited(2, 100), "nobody has written since");
        assert_eq!((leader.advance(120), leader.is_awaited(2, 120)), (None, true));
        leader.check_lag(at(120, 31_000), |_| Some(0));
        assert_eq!((leader.advance(120), leader.is_awaited(2, 140)), (Some(120), false));
    }

    #[test]
    fn nobody_waits_for_a_follower_that_asks_for_the_same_records_again() {
        let mut leader = elected();
        let admits_after = |leader: &mut Leader, offset| {
            fetch(leader, offset, at(9, 5000));
            (0..2).all(|_| leader.admit(usize::MAX, true, at(9, 5000), |_| true).is_ok())
        };
        assert!(
            !admits_after(&mut leader, 1) && !admits_after(&mut leader, 1),
            "other partitions came first"
        );
        leader.note_served(2);
        assert!(admits_after(&mut leader, 1) && admits_after(&mut leader, 1));
        leader.note_served(2);
        assert!(!admits_after(&mut leader, 2));
    }
}
