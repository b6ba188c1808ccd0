//! Conditions that stay stuck until something changes. Each degrades `/health` and gives its reason there.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The length limit of a problem's reason, which may quote a peer or a remote store.
const MAX_REASON_BYTES: usize = 1024;

/// The server's current health problems. Each kind of problem has at most one reason, so their number is bounded.
#[derive(Debug, Default)]
pub(crate) struct Problems(Mutex<BTreeMap<&'static str, Problem>>);

#[derive(Debug)]
struct Problem {
    reason: String,
    /// When the problem ends, unless it is reported again.
    until: Option<Instant>,
}

impl Problems {
    /// Records a health problem of this kind, or replaces the reason of an existing one. Returns whether the problem is new,
    /// so that the caller can log it once.
    pub(crate) fn set(&self, kind: &'static str, reason: impl Display) -> bool {
        self.insert(kind, reason, None)
    }

    /// Records a failure whose end nobody observes. It is a problem for `duration`.
    pub(crate) fn set_for(&self, kind: &'static str, reason: impl Display, duration: Duration) {
        self.insert(kind, reason, Some(Instant::now() + duration));
    }

    fn insert(&self, kind: &'static str, reason: impl Display, until: Option<Instant>) -> bool {
        let mut reason = reason.to_string();
        reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
        reason.shrink_to_fit();
        self.0.lock().insert(kind, Problem { reason, until }).is_none()
    }

    /// Clears the health problem of this kind. Returns whether there was one.
    pub(crate) fn clear(&self, kind: &'static str) -> bool {
        self.0.lock().remove(kind).is_some()
    }

    /// Returns a map from the kind of each current problem of the broker to the message that explains it.
    pub(crate) fn current(&self) -> BTreeMap<&'static str, String> {
        let (problems, now) = (self.0.lock(), Instant::now());
        let current = problems.iter().filter(|(_, it)| it.until.is_none_or(|until| now < until));
        current.map(|(kind, it)| (*kind, it.reason.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_keeps_its_latest_reason_until_it_is_cleared() {
        let problems = Problems::default();
        assert!(problems.set("store", "first"));
        assert!(!problems.set("store", "€".repeat(MAX_REASON_BYTES)));
        assert_eq!(problems.current()["store"], "€".repeat(MAX_REASON_BYTES / 3));
        assert!(problems.clear("store"));
        assert!(!problems.clear("store"));
        assert!(problems.current().is_empty());
        problems.set_for("over", "failed", Duration::ZERO);
        problems.set_for("recent", "failed", Duration::from_secs(3600));
        assert_eq!(Vec::from_iter(problems.current().into_keys()), ["recent"]);
    }
}
