//! Remembers the segments whose reads keep failing, and degrades `/health` meanwhile.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_tier::store::StoreError;

use crate::telemetry::problems::Problems;

const PROBLEM: &str = "remote_reads";
/// The number of failing segments that are remembered at once. One is enough to degrade `/health`.
const MAX_SEGMENTS: usize = 8;
/// A failure that may be transient is reported once reads of its segment have failed for this long.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// A segment that nobody tries to read any more is forgotten after this long.
const FORGET_AFTER: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct ReadFailures(Mutex<Vec<Failing>>);

struct Failing {
    latest: StoreError,
    since: Instant,
    until: Instant,
    is_stuck: bool,
}

/// The object key without its part suffix, which is where [`weir_tier::layout::segment_prefix`] ends.
fn segment_of(error: &StoreError) -> &str {
    error.key().trim_end_matches(|c| c != '.' && c != '/')
}

impl ReadFailures {
    /// Records that a read from the remote store, which started at `began`, failed at `now`.
    pub(super) fn failed(&self, error: &StoreError, began: Instant, now: Instant) {
        let mut all = self.0.lock();
        let earlier = all.iter().position(|it| segment_of(&it.latest) == segment_of(error));
        let since = earlier.map_or(began, |at| all.swap_remove(at).since.min(began));
        let is_stuck = !error.is_transient() || now - since >= REPORT_AFTER;
        if all.len() == MAX_SEGMENTS && is_stuck {
            all.sort_by_key(|it| !it.is_stuck);
            all.pop();
        }
        if all.len() < MAX_SEGMENTS {
            // Remember the failure longer by the time that the read took, because the next read from a stalling store takes
            // as long to fail.
            let until = now + FORGET_AFTER + (now - began);
            all.push(Failing { latest: error.clone(), since, until, is_stuck });
        }
    }

    /// Forgets the read failures of the remote segment with this key prefix, because a read of it has succeeded.
    pub(super) fn succeeded(&self, prefix: impl Fn() -> String) {
        self.0.lock().retain(|it| segment_of(&it.latest) != prefix());
    }

    pub(super) fn publish(&self, problems: &Problems, now: Instant) {
        let mut all = self.0.lock();
        all.retain(|it| now < it.until);
        match all.iter().find(|it| it.is_stuck) {
            Some(it) => problems.set(PROBLEM, format_args!("cannot read from remote storage: {}", it.latest)),
            None => problems.clear(PROBLEM),
        };
    }
}

#[cfg(test)]
mod tests {
    use weir_tier::store::ErrorKind::{Archived, Unavailable};

    use super::*;

    #[test]
    fn a_failure_is_reported_from_when_it_persists_until_its_segment_is_read_or_left_alone() {
        let (failures, problems, start) = (ReadFailures::default(), Problems::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let fail = |kind, key: &str, s| failures.failed(&StoreError::new(kind, key, "no"), at(s), at(s));
        let is_reported = |seconds| {
            failures.publish(&problems, at(seconds));
            problems.current().contains_key(PROBLEM)
        };
        fail(Unavailable, "a.b-0/1.log", 0);
        assert!(!is_reported(10));
        fail(Unavailable, "a.b-0/1.index", 10);
        failures.succeeded(|| "a.b-0/2.".to_owned());
        assert!(is_reported(10));
        failures.succeeded(|| "a.b-0/1.".to_owned());
        assert!(!is_reported(10));

        (0..100).for_each(|segment| fail(Unavailable, &format!("t-0/{segment}.log"), 20));
        fail(Archived, "t-0/old.log", 20);
        assert_eq!(failures.0.lock().len(), MAX_SEGMENTS);
        assert!(is_reported(20) && is_reported(79) && !is_reported(80));
    }
}
