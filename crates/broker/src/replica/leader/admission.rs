//! Makes producers wait while a partition's followers are fetching but fall behind.
//!
//! The `replication` crate decides which followers are late, and whether the partition can do without them. This module knows
//! for which of them waiting can help. It cannot in these cases:
//!
//! - The follower is outside the ISR, has disconnected, has stopped fetching the partition or cannot append.
//! - Its broker is catching up on any partition.
//! - It hangs, which shows as a second of silence, plus a second for each 32 MiB of its last response.
//! - It has made a request wait for half of that request's timeout, or it has joined an ISR that was below
//!   `min.insync.replicas`. Producers then ignore it until it has caught up once.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use weir_net::ConnectionState;
use weir_queue::Wait;
use weir_replication::leader::Follower;

use super::{Backpressure, State, Subscription, clock_ms};
use crate::replica::{Partition, Watch};

/// How long a follower may stay silent after a small response and still count as fetching.
const SILENCE_MS: u64 = 1000;
/// A follower may stay silent for a further millisecond for this many bytes of a response, which it has to write.
const BYTES_PER_MS: u64 = 32 << 10;
/// A partition is no longer in a follower's fetch session if the session has fetched for this long without it. That is
/// twice the longest time between two fetches that look at all partitions.
const FORGOTTEN_MS: i64 = 2000;
/// How often a waiting producer checks whether the follower has stopped fetching.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The last response to a follower's fetch session.
#[derive(Debug, Default)]
pub(super) struct Contact {
    connection: Weak<ConnectionState>,
    sent_ms: i64,
    silence_ms: u64,
}

impl Contact {
    pub(super) fn new(connection: &Arc<ConnectionState>, record_bytes: u64) -> Self {
        let silence_ms = SILENCE_MS + record_bytes / BYTES_PER_MS;
        Self { connection: Arc::downgrade(connection), sent_ms: clock_ms(), silence_ms }
    }

    fn is_fetching(&self, follower: &Follower) -> bool {
        let is_active = |it: Arc<ConnectionState>| it.idle() <= Duration::from_millis(self.silence_ms);
        self.sent_ms.saturating_sub(follower.last_fetch_ms()) <= FORGOTTEN_MS
            && self.connection.upgrade().is_some_and(is_active)
    }
}

fn is_fetching(subscriptions: &[Subscription], follower: &Follower) -> bool {
    let subscription = subscriptions.iter().find(|it| it.replica_id == follower.id());
    let inbox = subscription.and_then(|it| it.inbox.upgrade());
    inbox.is_some_and(|inbox| inbox.contact.lock().is_fetching(follower))
}

impl Partition {
    /// Admits a produced batch of `bytes` if it may be received now, or returns the follower for which it must wait.
    pub(in crate::replica) fn admit(
        &self,
        bytes: usize,
        is_acks_all: bool,
        backpressure: &Backpressure,
    ) -> Result<(), i32> {
        let Some(mut state) = self.state() else { return Ok(()) };
        let State { leader: Some(leader), subscriptions, .. } = &mut *state else { return Ok(()) };
        let can_catch_up =
            |it: &Follower| backpressure.may_wait_for(it.id()) && is_fetching(subscriptions, it);
        leader.admit(bytes, is_acks_all, self.moment(clock_ms(), backpressure.max_lag_ms), can_catch_up)
    }

    /// Waits for [`Partition::admit`]. The wait ends when the late followers have caught up, have stopped fetching or have
    /// left the ISR. At `deadline`, all producers stop waiting for them.
    pub(in crate::replica) async fn wait_for_followers(
        self: &Arc<Self>,
        bytes: usize,
        is_acks_all: bool,
        backpressure: &Backpressure,
        deadline: Instant,
    ) {
        let (mut watch, _waiting) = (Watch::default(), Wait::Followers.begin());
        watch.add(Arc::clone(self));
        while let Err(follower) = self.admit(bytes, is_acks_all, backpressure) {
            backpressure.note_wait(self.name(), follower, clock_ms());
            if Instant::now() < deadline {
                let _ = tokio::time::timeout(CHECK_EVERY, watch.changed()).await;
            } else if let Some(leader) = self.state().as_mut().and_then(|state| state.leader.as_mut()) {
                leader.stop_waiting_for(follower);
            }
        }
    }

    /// Notes that records are being sent to a follower, and returns whether clients wait for them.
    pub(super) fn note_served(&self, replica_id: i32) -> bool {
        let mut state = self.state();
        let Some(leader) = state.as_mut().and_then(|state| state.leader.as_mut()) else { return false };
        leader.note_served(replica_id);
        leader.is_awaited(replica_id, self.log_end_offset().get())
    }
}
