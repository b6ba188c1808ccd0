//! Lowers the committed offsets of records that a recovery has lost, because new records will get those offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weir_protocol::wire::Uuid;

use crate::command::{Effects, Notice};
use crate::offsets::CommittedOffset;
use crate::records;
use crate::shard::Shard;
use crate::shard::append::{FollowUp, Op};

/// The number of offsets in one append. Even with the longest group id and metadata, they fit a batch of the default size.
const AT_ONCE: usize = 16;

/// A partition for which a group has an offset beyond the end: the topic's name and id, the index, and that end.
type Shortened = (Arc<str>, Uuid, i32, i64);

impl Shard {
    /// `recovered_end` gives the id of a partition's topic, and its first offset that is lost. Call it before the first commit.
    ///
    /// An offset without a leader epoch stays if its group has never had a member: a tool may store any number there.
    pub fn forget_lost(
        &mut self,
        now_ms: i64,
        recovered_end: impl Fn(&str, i32) -> Option<(Uuid, i64)>,
    ) -> Effects {
        let committed = self.groups.values().flat_map(|group| {
            group.offsets.iter().filter_map(move |(topic, partition, _)| {
                let (value, tag) = group.offsets.get_with_tag(topic, partition)?;
                Some(((&group.id, topic, partition), tag, value))
            })
        });
        let (mut shortened, mut kept) = (BTreeMap::<Arc<str>, BTreeSet<Shortened>>::new(), BTreeSet::new());
        for ((id, topic, partition), tag, value) in committed.chain(self.pending_offsets.iter()) {
            let beyond = |(topic_id, end): &(Uuid, i64)| value.offset > *end && !tag.is_other_than(*topic_id);
            let Some((topic_id, end)) = recovered_end(topic, partition).filter(beyond) else { continue };
            let had_members = self.groups.get(id).is_some_and(|group| {
                group.consumer.is_some() || group.typed.is_some() || group.protocol_type().is_some()
            });
            if had_members || value.leader_epoch >= 0 {
                shortened.entry(Arc::clone(id)).or_default().insert((
                    Arc::clone(topic),
                    topic_id,
                    partition,
                    end,
                ));
            } else {
                kept.insert(Arc::clone(id));
            }
        }
        let mut effects = Effects::default();
        effects
            .notices
            .extend(kept.into_iter().map(|group_id| Notice::OffsetsBeyondEnd { group_id, lowered: 0 }));
        for (group_id, partitions) in shortened {
            self.lower(now_ms, &group_id, &Vec::from_iter(&partitions), &mut effects);
            effects.notices.push(Notice::OffsetsBeyondEnd { group_id, lowered: partitions.len() });
        }
        effects
    }

    /// Writes each partition's committed offset again, at most as its end. That also supersedes a transaction's pending offset.
    fn lower(&mut self, now_ms: i64, id: &Arc<str>, partitions: &[&Shortened], effects: &mut Effects) {
        let (groups, mut turn) = self.turn(now_ms, effects);
        let Some(group) = groups.get_mut(id) else { return };
        for chunk in partitions.chunks(AT_ONCE) {
            let changes = chunk.iter().filter_map(|&&(ref topic, topic_id, partition, end)| {
                let value = group.offsets.get(topic, partition).map(|old| CommittedOffset {
                    offset: old.offset.min(end),
                    leader_epoch: -1,
                    ..old.clone()
                });
                let record = match &value {
                    Some(value) => records::offset_commit(id, (topic, topic_id), partition, value),
                    None => records::offset_tombstone(id, topic, partition),
                };
                let (group, topic) = (Arc::clone(id), Arc::clone(topic));
                Some((record.ok()?, Op::Offset { group, topic, topic_id, partition, value }))
            });
            let (records, ops) = changes.unzip();
            turn.append(group, records, ops, FollowUp::Nothing);
        }
        self.settle(id);
    }
}
