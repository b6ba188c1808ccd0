//! The log directories that were requested for replicas that this broker does not have yet (KIP-113).
//!
//! Such a replica may never arrive, so the requests are limited in number and expire. A replica without one can still be moved.

use std::sync::Arc;

use weir_budget::Lease;

use super::LogManager;
use crate::dir::log_dir::LogDir;
use crate::topic_partition::TopicPartition;

const MAX_PREFERENCES: usize = 4096;
const EXPIRY_MS: i64 = 3_600_000;
/// The memory of an entry in a B-tree whose nodes may be half empty, without the text of its topic's name.
const ENTRY_BYTES: usize = 2 * size_of::<(TopicPartition, Preference)>() + 64;

#[derive(Debug)]
pub(super) struct Preference {
    dir: Arc<LogDir>,
    requested_ms: i64,
    _lease: Lease,
}

impl LogManager {
    /// Remembers that the log of `name` should be created in `dir`, if `lease` can grow to cover the entry.
    pub fn prefer_dir(&self, name: &TopicPartition, dir: &Arc<LogDir>, mut lease: Lease, now_ms: i64) {
        let is_covered = lease.try_cover((ENTRY_BYTES + name.topic().len()) as u64).is_ok();
        let mut preferences = self.preferred_dirs.lock();
        preferences.remove(name);
        if is_covered && preferences.len() < MAX_PREFERENCES {
            preferences.insert(
                name.clone(),
                Preference { dir: Arc::clone(dir), requested_ms: now_ms, _lease: lease },
            );
        }
    }

    /// Forgets the directory that was requested for `name`, and returns it if it still accepts new logs.
    pub(super) fn take_preferred_dir(&self, name: &TopicPartition) -> Option<Arc<LogDir>> {
        let dir = self.preferred_dirs.lock().remove(name)?.dir;
        (dir.is_online() && !dir.is_hung() && !dir.is_cordoned()).then_some(dir)
    }

    pub(super) fn expire_preferred_dirs(&self, now_ms: i64) {
        self.preferred_dirs.lock().retain(|_, it| now_ms.saturating_sub(it.requested_ms) < EXPIRY_MS);
    }
}

#[cfg(test)]
mod tests {
    use weir_budget::{Budget, Holder};

    use super::*;
    use crate::LogManagerConfig;
    use crate::fs::disk::Disk;

    #[test]
    fn preferences_are_bounded_and_expire() {
        let root = tempfile::tempdir().unwrap();
        let logs = LogManager::lock(&Disk::new(), &[root.path().to_path_buf()], &LogManagerConfig::default())
            .unwrap();
        let budget = Budget::root("test", 16 << 20);
        for index in 0..=MAX_PREFERENCES as i32 {
            let lease = budget.empty_lease(Holder::new("test", 0));
            logs.prefer_dir(&TopicPartition::new("t", index), &logs.dirs()[0], lease, 0);
        }
        for (now_ms, count) in [(EXPIRY_MS - 1, MAX_PREFERENCES), (EXPIRY_MS, 0)] {
            logs.tick(now_ms);
            assert_eq!(logs.preferred_dirs.lock().len(), count);
        }
    }
}
