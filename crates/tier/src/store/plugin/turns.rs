//! Lowers the number of concurrent calls to the storage plug-in after its child JVM has run out of memory. The calls that
//! failed together are retried together, and would otherwise exhaust its heap again.
//!
//! Each such failure halves the concurrent copies and downloads, down to one each.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_queue::{Permit, Queue, Wait};

use crate::store::StoreKind;

/// After this long without an out-of-memory failure, the plug-in's reduced limit on concurrent calls is doubled again.
const RECOVER_AFTER: Duration = Duration::from_secs(3600);

/// Tracks how many times the storage plug-in's limit on concurrent calls has been halved after out-of-memory failures. The
/// caller passes in the current time.
#[derive(Default)]
struct Halvings {
    seen_failures: u64,
    /// How often the limit on concurrent calls had been halved at the last out-of-memory failure, and the time of that
    /// failure.
    latest: Option<(u32, Instant)>,
}

impl Halvings {
    /// Returns how many times the limit on concurrent plug-in calls is currently halved, at most `most`. `failures` is the
    /// child JVM's total number of out-of-memory failures.
    fn update(&mut self, failures: u64, most: u32, now: Instant) -> u32 {
        let left = self.latest.map_or(0, |(count, at)| {
            u64::from(count).saturating_sub((now - at).as_secs() / RECOVER_AFTER.as_secs())
        });
        let new = failures.saturating_sub(self.seen_failures);
        let count = (left + new).min(most.into()) as u32;
        if new > 0 {
            *self = Self { seen_failures: failures, latest: Some((count, now)) };
        }
        count
    }
}

/// Limits how many calls of one kind run concurrently in the tiered storage plug-in. Each call takes slots from a semaphore,
/// and the concurrency is halved by making each call take twice as many.
pub(super) struct Turns {
    what: &'static str,
    count: u32,
    slots: Queue,
    halvings: Mutex<Halvings>,
}

impl Turns {
    /// The slots for copies and for reads. They are separate, so that a long copy delays no reader.
    pub(super) fn of_copies_and_reads(downloads: usize) -> [Self; 2] {
        let limits = StoreKind::Plugin.limits();
        [("copies", limits.uploads), ("reads", limits.downloads.max(downloads))].map(|(what, count)| Self {
            what,
            count: count as u32,
            slots: Queue::new(Wait::PluginCalls, count),
            halvings: Mutex::default(),
        })
    }

    /// Waits for a permit to make a call to the storage plug-in. `failures` is how often its process has run out of memory;
    /// each new failure lowers the limit on concurrent calls.
    pub(super) async fn take(&self, failures: u64) -> Permit<'_> {
        let (is_new, halved) = {
            let mut halvings = self.halvings.lock();
            (failures > halvings.seen_failures, halvings.update(failures, self.count.ilog2(), Instant::now()))
        };
        if is_new {
            tracing::warn!(
                "the storage plug-in ran out of memory, so its concurrent {} are limited to {} for an hour; raise \
                 remote.log.storage.plugin.heap.bytes",
                self.what,
                self.count >> halved
            );
        }
        self.slots.acquire(1 << halved).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_halves_the_calls_and_each_quiet_hour_doubles_them() {
        let (mut halvings, start) = (Halvings::default(), Instant::now());
        let counts = [(0, 0), (1, 0), (1, 59), (5, 59), (5, 119), (6, 120), (6, 240), (6, 900)].map(
            |(failures, minutes)| halvings.update(failures, 2, start + Duration::from_secs(60 * minutes)),
        );
        assert_eq!(counts, [0, 1, 1, 2, 1, 2, 0, 0]);
    }
}
