//! Decides when a consumer has used memory of a shared [`MemoryLimit`](super::MemoryLimit) for long enough, and what it then
//! gives back to waiting consumers.
//!
//! While others wait, a consumer gives up its codec's state after a turn of 100 ms, and its batches after 500 ms. It does so
//! sooner if it is paused or not polled, and later in a large batch. It reads them again afterwards.

use std::time::Duration;

use super::memory::{Reclaim, Urgency};
use super::shared::Shared;

/// The time limits after which a consumer frees its codec state, or its prefetched batches, for another consumer that waits
/// for memory. Each pair holds the longest time without a poll, and the longest time that the consumer may keep the memory.
const STATE_LIMITS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(100));
const BATCH_LIMITS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(500));
/// How much longer a consumer may keep its memory for each MiB of a batch that it has decompressed, because an interrupted
/// batch is decompressed again from its start.
const EXTENSION_PER_MIB: Duration = Duration::from_millis(10);
const MAX_EXTENDING_MIB: usize = 40;

impl Shared {
    pub(super) fn end_turn(&self, urgency: Urgency, turn: Duration) {
        // During a rebalance the consumer may give up all its prefetched data, because nothing is delivered then and it can
        // take minutes.
        let urgency = if self.state.lock().is_suspended { Urgency::Prefetched } else { urgency };
        let (max_idle, max_turn) = match urgency {
            Urgency::Paused | Urgency::Unused => return self.reclaim(urgency),
            Urgency::Decoding => STATE_LIMITS,
            Urgency::Prefetched => BATCH_LIMITS,
        };
        let mut state = self.state.lock();
        let idle = state.idle_since.map_or(Duration::ZERO, |since| since.elapsed());
        let assignment = &mut state.assignment;
        let decompressed = assignment.decoder.decompressed_bytes();
        let extension = EXTENSION_PER_MIB * (decompressed.unwrap_or(0) >> 20).min(MAX_EXTENDING_MIB) as u32;
        if idle < max_idle + extension && turn < max_turn + extension {
            return;
        }
        let has_changed = match assignment.decoder.current().map(|(id, _)| id.clone()) {
            _ if urgency == Urgency::Prefetched => assignment.evict(|_| true),
            Some(id) if decompressed.is_some() => {
                assignment.put_back(&id);
                true
            }
            _ => false,
        };
        assignment.decoder.release_unused();
        drop(state);
        if has_changed {
            self.update(|_| ());
        }
    }
}
