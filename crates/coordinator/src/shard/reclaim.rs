//! Frees state early that would otherwise expire and that no client needs: unused member ids, and groups that
//! hold nothing.
//!
//! Committed offsets stay for their retention, because their owner could not recover them. A group whose
//! members have just left stays too, because it could not be created again.

use std::sync::Arc;

use crate::command::Effects;
use crate::shard::Shard;

/// The time left to an issued but unused member id when memory is reclaimed. Clients join with a new id at once; a late one
/// gets UNKNOWN_MEMBER_ID and asks for another.
const PENDING_MEMBER_GRACE_MS: i64 = 2_000;

impl Shard {
    /// Frees unneeded state early. Call it while memory is short or a limit is reached. It takes time linear
    /// in the shard's state.
    pub fn reclaim(&mut self, now_ms: i64) -> Effects {
        let mut effects = Effects::default();
        if !self.is_active() {
            return effects;
        }
        self.reclaimed_ms = now_ms;
        let pending = self.groups.values().filter(|group| group.has_pending_members());
        for id in pending.map(|group| Arc::clone(&group.id)).collect::<Vec<_>>() {
            if let Some(group) = self.groups.get_mut(&id) {
                group.limit_pending_deadlines(now_ms.saturating_add(PENDING_MEMBER_GRACE_MS));
            }
            self.settle(&id);
        }
        self.expire(now_ms, &mut effects);
        effects
    }
}
