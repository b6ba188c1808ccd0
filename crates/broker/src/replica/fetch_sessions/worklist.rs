//! The partitions of a follower's fetch session that its next fetch must check.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::partition::Cached;
use crate::replica::leader::Inbox;
use crate::replica::subscription::POSITION_BYTES;

/// The memory for one partition in a [`Worklist`] and its inbox.
pub(crate) const WORKLIST_BYTES: usize = 2 * size_of::<u32>() + size_of::<bool>();
const _: () = assert!(WORKLIST_BYTES <= POSITION_BYTES);

/// The partitions that the next Fetch response to a follower may have to include, identified by their
/// positions in the fetch session.
#[derive(Debug)]
pub(crate) struct Worklist {
    pub(crate) inbox: Arc<Inbox>,
    /// The positions in the fetch session of the partitions that need to be read, in the order in which they
    /// are served.
    pub(crate) due: Vec<u32>,
    /// Whether the last response had no room for the next partition that is catching up.
    pub(crate) owes_catch_up: bool,
    swept: Option<Instant>,
}

impl Worklist {
    pub(super) fn new(partitions: &mut [Cached]) -> Self {
        partitions.iter_mut().for_each(|cached| cached.is_due = false);
        let count = partitions.len();
        Worklist {
            inbox: Arc::new(Inbox::new(count)),
            due: Vec::with_capacity(count),
            owes_catch_up: false,
            swept: None,
        }
    }

    /// Queues the partition at `slot`, unless it is queued already.
    pub(super) fn add(due: &mut Vec<u32>, partitions: &mut [Cached], slot: u32) {
        if !std::mem::replace(&mut partitions[slot as usize].is_due, true) {
            due.push(slot);
        }
    }

    /// Whether it is time for the follower's fetch to check all partitions of its session again, and not only
    /// the changed ones.
    pub(crate) fn begins_sweep(&mut self, now: Instant, every: Duration) -> bool {
        let is_time = self.swept.is_none_or(|swept| now.duration_since(swept) >= every);
        if is_time {
            self.swept = Some(now);
        }
        is_time
    }

    /// Queues the fetch session's changed partitions for the next response to the follower, or every
    /// partition if `all` is set.
    pub(crate) fn collect(&mut self, partitions: &mut [Cached], all: bool) {
        self.inbox.drain(|slot| Self::add(&mut self.due, partitions, slot));
        if all {
            (0..partitions.len() as u32).for_each(|slot| Self::add(&mut self.due, partitions, slot));
        }
    }
}
