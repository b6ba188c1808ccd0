//! Rebuilds a consumer group from its records.
//!
//! Compaction leaves them in any order and with gaps, so each applies only to its own key: a member may appear
//! with any of its records, and two members may seem to own a partition until the log has been read to its end.

use std::sync::Arc;

use super::ConsumerGroup;
use super::member::{Member, MemberState};
use super::records::Change;
use crate::command::Missed;

impl ConsumerGroup {
    /// Replays one record into the consumer group. It handles every record except the group's own tombstone.
    pub(crate) fn replay(&mut self, change: Change) {
        match change {
            Change::Epoch(Some((epoch, hash))) => (self.roster.epoch, self.metadata_hash) = (epoch, hash),
            Change::TargetEpoch(Some(target)) => {
                (self.roster.assignment_epoch, self.roster.assigned_at_ms) = target
            }
            Change::Metadata(id, Some(metadata)) => {
                self.roster.edit(&id, |member| member.metadata = metadata)
            }
            Change::Metadata(id, None) => drop(self.roster.take(&id)),
            Change::Target(id, target) => self.roster.replay_part(&id, target, |member| &mut member.target),
            Change::Current(id, current) => {
                self.roster.replay_part(&id, current, |member| &mut member.current)
            }
            Change::Regex(regex, resolved) => self.replace_regex(regex, resolved),
            Change::Epoch(None) | Change::TargetEpoch(None) | Change::Obsolete => {}
        }
    }

    /// Builds the indexes and starts the timers once the log has been replayed.
    pub(crate) fn loaded(&mut self, now_ms: i64, session_timeout_ms: i32) {
        let members = || self.roster.members().map(|(_, member)| member);
        self.owned = members().flat_map(|member| member.current.partitions().copied()).collect();
        self.static_members =
            members().filter_map(|it| Some((it.metadata.instance_id.clone()?, Arc::clone(&it.id)))).collect();
        let is_revoking =
            |it: &Member| it.current.state == MemberState::UnrevokedPartitions && it.current.epoch > 0;
        let states: Vec<(Arc<str>, bool)> =
            members().map(|it| (Arc::clone(&it.id), is_revoking(it))).collect();
        for (id, is_revoking) in states {
            self.touch(&id, now_ms, session_timeout_ms);
            self.expect(&id, now_ms, is_revoking.then_some(Missed::Rejoin));
        }
        self.drop_unused_regexes();
    }
}
