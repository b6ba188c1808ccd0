//! Decides whether a leader admits new batches while an in-sync follower falls behind.
//!
//! Kafka's rule removes a follower from the ISR when it has not caught up for `replica.lag.time.max.ms`. A leader that stops
//! admitting batches long before that lets the follower catch up instead.

use super::{Follower, Leader, Moment};

/// How long a follower may be behind before producers wait for it, unless that is above a tenth of the allowed lag.
const PATIENCE_MS: i64 = 1000;
/// The bytes that are still admitted while a follower is late. One fetch carries that much at Kafka's default settings, so
/// a partition with little traffic does not wait for the backlog of other partitions.
const LATE_BYTES: u32 = 1 << 20;

impl Leader {
    /// Notes that records are being sent to a follower. If its next fetch asks for them again, it could not append them, and
    /// producers do not wait for it until it makes progress.
    pub fn note_served(&mut self, replica_id: i32) {
        if let Some(follower) = self.followers.iter_mut().find(|it| it.id == replica_id) {
            follower.was_served = true;
        }
    }

    /// The in-sync followers whose logs end before `offset`, except those that cannot append.
    pub fn followers_before(&self, offset: i64) -> impl Iterator<Item = &Follower> {
        self.followers.iter().filter(move |it| it.is_in_isr && it.log_end < offset && !it.is_stuck)
    }

    /// Whether a batch of `bytes` may be appended now. Only a follower for which `is_fetching` holds can delay it, because
    /// waiting does not help a dead one.
    pub fn admit(&mut self, bytes: usize, at: Moment, is_fetching: impl Fn(&Follower) -> bool) -> bool {
        let lag_ms = |follower: &Follower| at.now_ms.saturating_sub(follower.caught_up_ms);
        let patience_ms = PATIENCE_MS.min(at.max_lag_ms / 10);
        let late = self.followers_before(at.log_end).filter(|it| lag_ms(it) > patience_ms && is_fetching(it));
        let Some(longest_ms) = late.map(lag_ms).max() else {
            self.late_bytes = 0;
            return true;
        };
        let total = self.late_bytes.saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
        // Thousands of partitions can overload a follower although each stays below the bytes that are still admitted.
        let is_admitted = total <= LATE_BYTES && longest_ms <= at.max_lag_ms / 3;
        if is_admitted {
            self.late_bytes = total;
        }
        is_admitted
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
        Leader::new(1, state, 1, 0, 0, 0)
    }

    fn at(log_end: i64, now_ms: i64) -> Moment {
        Moment { log_end, now_ms, max_lag_ms: 30_000 }
    }

    fn fetch(leader: &mut Leader, fetch_offset: i64, at: Moment) {
        let position = Position { replica_id: 2, broker_epoch: -1, fetch_offset, log_start_offset: 0 };
        leader.fetched(position, at, || Some(0)).unwrap();
    }

    /// Runs five minutes in which the follower copies one batch in 10 ms, and `load` batches are offered in that time. Returns
    /// the share of the time in which the follower was copying, or `None` if it was removed from the ISR.
    fn overload(load: usize, is_fetching: bool) -> Option<f64> {
        let (mut leader, mut log_end, mut copied) = (elected(), 0, 0);
        for step in 0..30_000 {
            let now_ms = step * 10;
            for _ in 0..load {
                log_end += i64::from(leader.admit(BATCH_BYTES, at(log_end, now_ms), |_| is_fetching));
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

    #[test]
    fn an_overloaded_follower_stays_in_the_isr_and_stays_busy() {
        for load in [1, 2, 4, 16] {
            assert!(overload(load, true).is_some_and(|busy| busy > 0.95), "{load}");
            assert_eq!(overload(load, false).is_some(), load == 1, "{load}, without waiting");
        }
    }

    #[test]
    fn little_traffic_is_admitted_until_a_third_of_the_allowed_lag() {
        let mut leader = elected();
        fetch(&mut leader, 0, at(0, 0));
        let mut admit = |bytes, now_ms| leader.admit(bytes, at(5, now_ms), |_| true);
        assert!(admit(usize::MAX, 1000) && !admit(usize::MAX, 1001));
        assert!(admit(LATE_BYTES as usize - 2, 1001) && admit(1, 10_000));
        assert!(!admit(2, 10_000) && !admit(1, 10_001));
    }

    #[test]
    fn nobody_waits_for_a_follower_that_asks_for_the_same_records_again() {
        let mut leader = elected();
        let admits_after = |leader: &mut Leader, offset| {
            fetch(leader, offset, at(9, 5000));
            leader.admit(usize::MAX, at(9, 5000), |_| true)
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
