//! Serves reads from the committed records while a new leader's high watermark is below its log end.
//!
//! The records above it may have been acknowledged by the former leader, or may yet be lost. So they are not replayed,
//! and nothing changes until they are committed: the shard is still loading for every command.

use crate::error::GroupError;
use crate::shard::{Phase, Shard};
use crate::uncommitted::UncommittedIds;

/// Tracks which groups have uncommitted records above the high watermark while a coordinator shard is still loading.
#[derive(Debug)]
pub(super) struct UncommittedTail {
    groups: UncommittedIds,
    is_stalled: bool,
}

impl Shard {
    /// Lets a loading shard serve reads, once everything below the high watermark is replayed. `uncommitted`
    /// holds the groups with records above it. The replay may continue, and ends with [`Shard::loaded`].
    pub fn serve_committed(&mut self, uncommitted: UncommittedIds) {
        if self.phase == Phase::Loading {
            self.tail = Some(UncommittedTail { groups: uncommitted, is_stalled: false });
            self.account_queue();
        }
    }

    /// Tells a loading shard that its partition's high watermark is not about to advance. OffsetFetch then returns the
    /// committed offsets even of groups that have records above the high watermark, as in Kafka. Those offsets count as
    /// unstable for a client that requires stable ones.
    pub fn replication_stalled(&mut self) {
        if let Some(tail) = &mut self.tail {
            tail.is_stalled = true;
        }
    }

    pub(super) fn check_readable(&self) -> Result<(), GroupError> {
        if self.tail.is_some() { Ok(()) } else { self.check_serving() }
    }

    pub(super) fn check_offsets_readable(&self, group_id: &str) -> Result<(), GroupError> {
        // While the replay is paused, refuse to read a group that has offsets of a deleted topic: they must not reach the
        // consumers of a new topic of the same name.
        if self.tail.is_some()
            && let Some(group) = self.groups.get(group_id)
            && self.deleted_topics.keys().any(|topic| group.offsets.has_topic(topic))
        {
            return Err(GroupError::CoordinatorLoadInProgress);
        }
        let Some(tail) = self.tail.as_ref().filter(|_| self.has_uncommitted_records(group_id)) else {
            return self.check_readable();
        };
        // A group without committed offsets gets COORDINATOR_LOAD_IN_PROGRESS, because an empty result would make its
        // consumer reset its position.
        let has_offsets = self.groups.get(group_id).is_some_and(|group| !group.offsets.is_empty());
        if tail.is_stalled && has_offsets { Ok(()) } else { Err(GroupError::CoordinatorLoadInProgress) }
    }

    pub(super) fn has_uncommitted_records(&self, group_id: &str) -> bool {
        self.tail.as_ref().is_some_and(|tail| tail.groups.contains(group_id))
    }

    pub(super) fn tail_bytes(&self) -> usize {
        self.tail.as_ref().map_or(0, |_| UncommittedIds::CHARGE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{CommittedOffset, records};

    fn replay(shard: &mut Shard, group: &str, offset: i64) {
        let (leader_epoch, commit_timestamp_ms, expire_timestamp_ms) = (-1, 0, -1);
        let value = CommittedOffset {
            offset,
            leader_epoch,
            commit_timestamp_ms,
            expire_timestamp_ms,
            metadata: "".into(),
        };
        let record = records::offset_commit(group, ("t", Default::default()), 0, &value).unwrap();
        shard.replay(&record.key, record.value.as_deref()).unwrap();
    }

    /// Returns the group's committed offset for the test partition, and whether it is unstable (UNSTABLE_OFFSET_COMMIT).
    fn read(shard: &Shard, group: &str) -> Option<(Option<i64>, bool)> {
        let offset = shard.offsets(group).ok()?.get("t", 0).map(|it| it.offset);
        Some((offset, shard.is_offset_pending(group, "t", 0)))
    }

    #[test]
    fn a_topic_that_is_deleted_and_created_again_during_a_pause_loses_its_offsets() {
        let mut shard = Shard::new(Arc::default(), Arc::default(), Arc::default());
        replay(&mut shard, "early", 1);
        shard.serve_committed(UncommittedIds::default());
        assert!(shard.topics_deleted(5, ["t".to_owned()]).appends.is_empty());
        assert_eq!(read(&shard, "early"), None);
        replay(&mut shard, "late", 2);
        drop(shard.loaded(6));
        for append in shard.retain_topics(6, |_| true).appends {
            drop(shard.append_done(6, append.id, Ok(0)));
        }
        assert_eq!(["early", "late"].map(|group| read(&shard, group)), [Some((None, false)); 2]);
    }

    #[test]
    fn a_group_with_uncommitted_records_waits_and_is_then_unstable_but_never_empty() {
        let mut shard = Shard::new(Arc::default(), Arc::default(), Arc::default());
        replay(&mut shard, "quiet", 1);
        replay(&mut shard, "busy", 2);
        assert_eq!(read(&shard, "quiet"), None);
        let mut uncommitted = UncommittedIds::default();
        uncommitted.insert(b"busy");
        uncommitted.insert(b"new");
        shard.serve_committed(uncommitted);
        let all = |shard: &Shard| ["quiet", "busy", "new"].map(|group| read(shard, group));
        assert_eq!(all(&shard), [Some((Some(1), false)), None, None]);
        shard.replication_stalled();
        assert_eq!(all(&shard), [Some((Some(1), false)), Some((Some(2), true)), None]);
        let mut groups = 0;
        shard.visit_groups(&crate::GroupFilter::new(&[], &[]), |_| groups += 1).unwrap();
        assert!(shard.is_consistent() && groups == 2);
        assert!(shard.end_transaction(crate::Token(0), 1, true).appends.is_empty());

        replay(&mut shard, "busy", 3);
        replay(&mut shard, "new", 4);
        drop(shard.loaded(0));
        assert_eq!(all(&shard), [1, 3, 4].map(|offset| Some((Some(offset), false))));
        assert!(shard.is_consistent());
    }
}
