//! Writes the group coordinator's notices to the server's log.
//!
//! A deployment or a failed host changes thousands of members at once, and the operator needs the reason for each. Clients can
//! also cause these lines at will. So they may come in large bursts, but only at a low lasting rate. Each group has a limit
//! below that of all groups, so that one restless group hides no other.
//!
//! A group may log 10,000 lines at once and then five per second, and all groups together 50,000 and then 50 per second.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_coordinator::{Notice, Unavailable};
use weir_metadata::properties::keys;

use super::{Groups, OFFSETS_TOPIC};
use crate::telemetry::Telemetry;

const OF_GROUP: Rate = Rate { burst: 10_000, interval: Duration::from_millis(200) };
const OF_ALL: Rate = Rate { burst: 50_000, interval: Duration::from_millis(20) };
/// Groups whose ids have the same hash modulo this number share a limit.
const BUCKETS: usize = 128;
/// Suppressed lines that no later line has counted are reported after this time.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// A token bucket of `burst` lines, which regains one line per `interval`. Its state is the time at which it is full again.
struct Rate {
    burst: u32,
    interval: Duration,
}

impl Rate {
    /// The bucket's state after one more line, or `None` if it is empty.
    fn take(&self, full_at: Instant, now: Instant) -> Option<Instant> {
        Some(full_at.max(now) + self.interval).filter(|it| *it <= now + self.interval * self.burst)
    }
}

struct Limiter {
    groups: [Instant; BUCKETS],
    all: Instant,
    /// The suppressed lines that are not reported yet, and the time of the first.
    suppressed: Option<(u64, Instant)>,
}

impl Limiter {
    fn new(now: Instant) -> Self {
        Self { groups: [now; BUCKETS], all: now, suppressed: None }
    }

    /// Returns `Some` if a line about the group may be logged, with the number of lines suppressed before it.
    fn allow(&mut self, group_id: &str, now: Instant) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        group_id.hash(&mut hasher);
        let group = &mut self.groups[hasher.finish() as usize % BUCKETS];
        let Some(taken) = OF_GROUP.take(*group, now).zip(OF_ALL.take(self.all, now)) else {
            self.suppressed.get_or_insert((0, now)).0 += 1;
            return None;
        };
        (*group, self.all) = taken;
        Some(self.suppressed.take().map_or(0, |(count, _)| count))
    }

    fn take_unreported(&mut self, now: Instant) -> Option<u64> {
        self.suppressed.take_if(|(_, since)| now >= *since + REPORT_AFTER).map(|(count, _)| count)
    }
}

pub(super) struct GroupLog(Mutex<Limiter>);

impl GroupLog {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Limiter::new(Instant::now())))
    }

    /// Writes a notice of a shard to the server's log.
    pub(super) fn note(&self, telemetry: &Telemetry, notice: &Notice, partition: i32) {
        let group_id = match notice {
            Notice::LimitReached { limit, .. } => {
                if let Some(property) = property_of(limit) {
                    telemetry.state_refused(property, notice);
                }
                return;
            }
            Notice::OffsetsBeyondEnd { .. } => return tracing::warn!(partition, "{notice}"),
            Notice::AppendFailed { .. } => {
                if let Some(suppressed) = telemetry.storage_log.allow() {
                    tracing::warn!(partition, suppressed, "{OFFSETS_TOPIC}: {notice}");
                }
                return;
            }
            Notice::PreparingRebalance { group_id, .. }
            | Notice::GenerationFormed { group_id, .. }
            | Notice::Stable { group_id, .. }
            | Notice::Empty { group_id, .. }
            | Notice::MemberExpired { group_id, .. } => group_id,
            Notice::Expired { .. } => "",
        };
        let allowed = self.0.lock().allow(group_id, Instant::now());
        if let Some(suppressed) = allowed {
            tracing::info!(partition, suppressed, "{notice}");
        }
    }
}

impl Groups {
    /// Logs the number of suppressed lines after a flood has ended. Call it periodically.
    pub(crate) fn report_suppressed(&self) {
        let unreported = self.coordinator.log.0.lock().take_unreported(Instant::now());
        if let Some(suppressed) = unreported {
            tracing::info!(suppressed, "groups have changed too often for every change to be logged");
        }
    }
}

/// The broker property to raise when a limit of the group coordinator is reached.
fn property_of(limit: &Unavailable) -> Option<&'static str> {
    match limit {
        Unavailable::Groups { .. } => Some(keys::MAX_GROUPS.name),
        Unavailable::Members { .. } => Some(keys::MAX_GROUP_MEMBERS.name),
        Unavailable::Offsets { .. } => Some(keys::MAX_GROUP_OFFSETS.name),
        Unavailable::PendingMembers { .. } | Unavailable::StateBytes { .. } => Some("memory.budget.bytes"),
        Unavailable::GroupIsBeingDeleted | Unavailable::LogNotWritable => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restless_group_hides_no_other_and_its_suppressed_lines_are_counted() {
        let start = Instant::now();
        let mut limiter = Limiter::new(start);
        assert_eq!((0..100_000).filter_map(|_| limiter.allow("restless", start)).count(), 10_000);
        assert_eq!(limiter.allow("billing", start), Some(90_000));
        assert_eq!((limiter.allow("restless", start), limiter.take_unreported(start)), (None, None));
        let later = start + REPORT_AFTER;
        assert_eq!([limiter.take_unreported(later), limiter.take_unreported(later)], [Some(1), None]);
        assert_eq!((0..100).filter_map(|_| limiter.allow("restless", later)).count(), 5);
    }

    #[test]
    fn all_groups_together_get_a_large_burst_and_a_low_rate() {
        let start = Instant::now();
        let mut limiter = Limiter::new(start);
        let mut flood = |now| (0..60_000).filter_map(|id| limiter.allow(&id.to_string(), now)).count();
        assert_eq!([flood(start), flood(start + Duration::from_secs(1))], [50_000, 50]);
    }
}
