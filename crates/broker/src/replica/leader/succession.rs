//! Tells a former leader when its successor is ready for producers.
//!
//! A new leader that learns its role late refuses one request with NOT_LEADER_OR_FOLLOWER. If it is a JVM broker, it refuses the next
//! with OUT_OF_ORDER_SEQUENCE_NUMBER, after which librdkafka raises its epoch and repeats batches that the former leader had stored.
//! The former leader therefore redirects producers only after its own replica fetch has succeeded, or after [`TIMEOUT_MS`].

use std::num::NonZeroU32;
use std::time::Duration;

use super::clock_ms;
use crate::replica::Partition;

/// The longest time for which redirecting a producer to a partition's new leader is delayed, in milliseconds.
const TIMEOUT_MS: u32 = 500;

/// When a replica lost its leadership: the low bits of [`clock_ms`], which fit in the padding of the replica's state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Succession(NonZeroU32);

impl Succession {
    pub(super) fn begin() -> Self {
        Self(NonZeroU32::new(clock_ms() as u32).unwrap_or(NonZeroU32::MAX))
    }

    fn time_left(self) -> Option<Duration> {
        let elapsed_ms = (clock_ms() as u32).wrapping_sub(self.0.get());
        (elapsed_ms < TIMEOUT_MS).then(|| Duration::from_millis(u64::from(TIMEOUT_MS - elapsed_ms)))
    }
}

impl Partition {
    /// After this broker has lost the partition's leadership, returns how much longer it may delay redirecting producers to
    /// the new leader. Returns `None` if they need not wait.
    pub(crate) fn redirection_delay(&self) -> Option<Duration> {
        self.state()?.succession?.time_left()
    }

    /// Notes that the leader of `epoch` has served a replica fetch, and releases the producers that waited for it.
    pub(in crate::replica) fn confirm_leader(&self, epoch: i32) {
        let ended =
            self.state().and_then(|mut state| state.succession.take_if(|_| self.leader_epoch() == epoch));
        if ended.is_some() {
            self.watchers.wake();
        }
    }
}
