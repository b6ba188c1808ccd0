//! Offsets committed in a transaction: pending until their producer's marker.
//!
//! As after compaction, the last record of a key wins: a pending offset is dropped at its commit if a later record has
//! set or deleted the same offset meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use weir_protocol::wire::Uuid;

use crate::charge;
use crate::command::{Effects, Notice, OffsetCommit, Reply, Token};
use crate::config::Growth;
use crate::error::{GroupError, ReplayError, Unavailable};
use crate::offsets::CommittedOffset;
use crate::offsets::TopicTag;
use crate::records::{self, Decoded};
use crate::shard::append::{FollowUp, Op};
use crate::shard::{Command, Phase, Replayed, Shard, refusal};

/// The key of a committed offset: group id, topic and partition.
type Key = (Arc<str>, Arc<str>, i32);

#[derive(Debug)]
struct Pending {
    producer_id: i64,
    /// The pending offset; `None` once a later record has superseded it.
    value: Option<CommittedOffset>,
    topic_id: Uuid,
    /// The log offset of the batch from which this pending transactional offset was replayed; -1 if it was not replayed.
    log_offset: i64,
    bytes: usize,
}

fn pending_bytes(group: &str, topic: &str, metadata_bytes: usize) -> usize {
    charge::tree_entry(size_of::<(Key, Vec<Pending>)>())
        + charge::tree_entry(size_of::<(i64, Key)>())
        + charge::block(size_of::<Pending>())
        + charge::shared(group.len())
        + charge::shared(topic.len())
        + charge::block(metadata_bytes)
}

/// The offsets in a shard that were committed in transactions and still wait for their producer's marker.
#[derive(Debug, Default)]
pub(crate) struct PendingOffsets {
    /// The pending transactional offsets of each group, topic and partition: one per producer, in log order.
    by_key: BTreeMap<Key, Vec<Pending>>,
    by_producer: BTreeSet<(i64, Key)>,
    bytes: usize,
}

impl PendingOffsets {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn has_group(&self, group: &Arc<str>) -> bool {
        !self.by_key.is_empty()
            && (self.by_key.range((Arc::clone(group), Arc::default(), i32::MIN)..).next())
                .is_some_and(|(key, _)| key.0 == *group)
    }

    /// Marks a partition's pending transactional offsets as superseded when a later record sets or deletes the same offset.
    pub(crate) fn supersede(&mut self, op: &Op) {
        if let Op::Offset { group, topic, partition, .. } = op
            && !self.by_key.is_empty()
            && let Some(all) = self.by_key.get_mut(&(Arc::clone(group), Arc::clone(topic), *partition))
        {
            all.iter_mut().for_each(|pending| pending.value = None);
        }
    }

    /// Supersedes the offsets for whose topic name and topic id `is_deleted` holds.
    pub(crate) fn supersede_topics(&mut self, is_deleted: impl Fn(&str, Uuid) -> bool) {
        for ((_, topic, _), all) in &mut self.by_key {
            all.iter_mut().filter(|it| is_deleted(topic, it.topic_id)).for_each(|it| it.value = None);
        }
    }

    /// The topic name and topic id of each pending offset.
    pub(crate) fn topics(&self) -> impl Iterator<Item = (&Arc<str>, Uuid)> {
        self.by_key.iter().flat_map(|((_, topic, _), all)| all.iter().map(move |it| (topic, it.topic_id)))
    }

    /// The group, topic and partition of each pending offset that is not superseded, with its topic's tag and its value.
    pub(super) fn iter(
        &self,
    ) -> impl Iterator<Item = ((&Arc<str>, &Arc<str>, i32), TopicTag, &CommittedOffset)> {
        self.by_key.iter().flat_map(|((group, topic, partition), all)| {
            all.iter().filter_map(move |it| {
                Some(((group, topic, *partition), it.topic_id.into(), it.value.as_ref()?))
            })
        })
    }

    fn put(&mut self, producer_id: i64, log_offset: i64, op: Op) {
        let Op::Offset { group, topic, topic_id, partition, value: Some(value) } = op else { return };
        let bytes = pending_bytes(&group, &topic, value.metadata.len());
        let key = (group, topic, partition);
        self.by_producer.insert((producer_id, key.clone()));
        let all = self.by_key.entry(key).or_default();
        if let Some(at) = all.iter().position(|pending| pending.producer_id == producer_id) {
            self.bytes -= all.remove(at).bytes;
        }
        all.reserve_exact(1);
        all.push(Pending { producer_id, value: Some(value), topic_id, log_offset, bytes });
        self.bytes += bytes;
    }

    /// The lowest producer id, at or above `producer_id`, that has pending transactional offsets, with the key of the first
    /// of them.
    fn first_from(&self, producer_id: i64) -> Option<&(i64, Key)> {
        self.by_producer.range((producer_id, (Arc::default(), Arc::default(), i32::MIN))..).next()
    }
}

impl Shard {
    /// TxnOffsetCommit. The broker writes the append, if there is one, as a transactional batch of the producer.
    /// The topic ids are those of [`Shard::handle`].
    pub fn commit_in_transaction(
        &mut self,
        now_ms: i64,
        token: Token,
        producer_id: i64,
        (request, topic_ids): (OffsetCommit, &[Uuid]),
    ) -> Effects {
        let mut effects = Effects::default();
        let each = request.topics.iter().flat_map(|topic| {
            let sizes = topic.partitions.iter().map(|it| it.metadata.as_ref().map_or(0, String::len));
            sizes.map(|metadata_bytes| pending_bytes(&request.group_id, &topic.topic, metadata_bytes))
        });
        let bytes = each.sum();
        let admitted = self.check_serving().and_then(|()| {
            self.usage.admit(bytes, self.limits.state_bytes, Growth::ExistingGroup).map_err(|limit| {
                let limit = Unavailable::StateBytes { limit };
                effects
                    .notices
                    .push(Notice::LimitReached { group_id: request.group_id.as_str().into(), limit });
                GroupError::unavailable(limit)
            })
        });
        match admitted {
            Ok(()) => {
                self.offset_commit(now_ms, token, (request, topic_ids), Some(producer_id), &mut effects)
            }
            Err(error) => effects.replies.push((token, refusal(Command::OffsetCommit(request), error))),
        }
        effects
    }

    /// Ends a producer's transaction by queueing an append without records, which the broker writes as the transaction
    /// marker. The response is a [`Reply::OffsetDelete`] without topics.
    pub fn end_transaction(&mut self, token: Token, producer_id: i64, commit: bool) -> Effects {
        let mut effects = Effects::default();
        if let Err(error) = self.check_serving() {
            effects.replies.push((token, Reply::OffsetDelete(Err(error))));
            return effects;
        }
        let then = FollowUp::EndTransaction { producer_id, commit };
        let id = self.queue.push(Vec::new(), Vec::new(), then, Vec::new(), &mut effects);
        self.queue.attach_response(id, token, Reply::OffsetDelete(Ok(Vec::new())));
        self.account_queue();
        effects
    }

    /// As [`Shard::replay`], for a record of the transactional batch at `log_offset`.
    ///
    /// # Errors
    /// As [`Shard::replay`].
    pub fn replay_in_transaction(
        &mut self,
        producer_id: i64,
        log_offset: i64,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Replayed, ReplayError> {
        if self.phase != Phase::Loading {
            return Err(ReplayError::NotLoading);
        }
        let (Decoded::Offset { group, topic, partition, value }, topic_id) =
            records::decode_with_topic_id(key, value)?
        else {
            return Ok(Replayed::Ignored {
                key_type: key.first_chunk().map_or(-1, |it| i16::from_be_bytes(*it)),
            });
        };
        self.pending_offsets.put(
            producer_id,
            log_offset,
            Op::Offset { group, topic, topic_id, partition, value },
        );
        self.account_queue();
        let admitted = self.usage.admit(0, self.limits.state_bytes, Growth::Replay);
        admitted.map_err(|limit| ReplayError::StateFull { used: self.usage.bytes(), limit })?;
        Ok(Replayed::Applied)
    }

    /// Replays a producer's transaction marker while the shard is loading. The marker commits or aborts only the offsets
    /// written before `log_offset`, so a log can be replayed in several passes.
    pub fn replay_marker(&mut self, producer_id: i64, log_offset: i64, commit: bool) {
        if self.phase == Phase::Loading {
            self.release_offsets(producer_id, log_offset, commit, 0);
        }
    }

    /// Drops the pending transactional offsets of producers that have no open transaction. Such offsets remain when a
    /// transaction marker was unreadable.
    pub fn retain_open_transactions(&mut self, is_open: impl Fn(i64) -> bool) {
        let mut from = Some(i64::MIN);
        while let Some(&(producer_id, _)) = from.and_then(|from| self.pending_offsets.first_from(from)) {
            if !is_open(producer_id) {
                self.release_offsets(producer_id, i64::MAX, false, 0);
            }
            from = producer_id.checked_add(1);
        }
    }

    /// Whether an open transaction has committed this offset, or the group has records above the high watermark of a
    /// loading shard (UNSTABLE_OFFSET_COMMIT).
    pub fn is_offset_pending(&self, group_id: &str, topic: &str, partition: i32) -> bool {
        let by_key = &self.pending_offsets.by_key;
        self.has_uncommitted_records(group_id)
            || (!by_key.is_empty() && by_key.contains_key(&(group_id.into(), topic.into(), partition)))
    }

    pub(super) fn hold_offsets(&mut self, producer_id: i64, ops: Vec<Op>) {
        ops.into_iter().for_each(|op| self.pending_offsets.put(producer_id, -1, op));
        self.account_queue();
    }

    /// Applies or drops the producer's pending offsets before `marker_offset`, and returns how many it applied.
    pub(super) fn release_offsets(
        &mut self,
        producer_id: i64,
        marker_offset: i64,
        commit: bool,
        wall_ms: i64,
    ) -> u64 {
        let (mut applied, mut changed_groups) = (0, Vec::new());
        let mut next = self.pending_offsets.first_from(producer_id).cloned();
        while let Some(entry) = next.take().filter(|entry| entry.0 == producer_id) {
            next = self
                .pending_offsets
                .by_producer
                .range((Bound::Excluded(&entry), Bound::Unbounded))
                .next()
                .cloned();
            let is_later = |it: &Pending| it.producer_id == producer_id && it.log_offset > marker_offset;
            if self.pending_offsets.by_key.get(&entry.1).is_some_and(|all| all.iter().any(is_later)) {
                continue;
            }
            self.pending_offsets.by_producer.remove(&entry);
            // Take the partition's pending offsets out of the map while one of them is applied, because applying it would
            // otherwise supersede the later ones too.
            let Some((key, mut all)) = self.pending_offsets.by_key.remove_entry(&entry.1) else { continue };
            if let Some(at) = all.iter().position(|pending| pending.producer_id == producer_id) {
                let own = all.remove(at);
                self.pending_offsets.bytes -= own.bytes;
                if commit && own.value.is_some() {
                    all[..at].iter_mut().for_each(|earlier| earlier.value = None);
                    let (group, topic, partition) = entry.1;
                    // A producer's offsets are sorted by group.
                    if changed_groups.last() != Some(&group) {
                        changed_groups.push(Arc::clone(&group));
                    }
                    let Pending { value, topic_id, .. } = own;
                    self.apply_unsettled(Op::Offset { group, topic, topic_id, partition, value }, wall_ms);
                    applied += 1;
                }
            }
            if !all.is_empty() {
                all.shrink_to_fit();
                self.pending_offsets.by_key.insert(key, all);
            }
        }
        for group_id in &changed_groups {
            self.settle(group_id);
        }
        self.account_queue();
        applied
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{OffsetCommitPartition, OffsetCommitTopic};

    enum Step {
        Commit(Option<i64>, i64),
        Marker(i64, bool),
    }
    use Step::{Commit, Marker};

    fn request(offset: i64) -> OffsetCommit {
        let partitions =
            vec![OffsetCommitPartition { partition: 0, offset, leader_epoch: -1, metadata: None }];
        OffsetCommit {
            api_version: 8,
            group_id: "g".into(),
            generation_id: -1,
            member_id: String::new(),
            group_instance_id: None,
            retention_time_ms: -1,
            topics: vec![OffsetCommitTopic { topic: "t".into(), partitions }],
        }
    }

    /// Runs `steps` on a new shard. Returns the group's committed offset and whether a pending transaction makes it
    /// unstable. A replay of the log must give the same result.
    fn after(steps: &[Step]) -> (Option<i64>, bool) {
        let new = || Shard::new(Arc::default(), Arc::default(), Arc::default());
        let (mut live, mut replayed) = (new(), new());
        drop(live.loaded(0));
        for step in steps {
            let effects = match *step {
                Commit(None, offset) => live.handle(0, Token(0), Command::OffsetCommit(request(offset)), &[]),
                Commit(Some(id), offset) => {
                    live.commit_in_transaction(0, Token(0), id, (request(offset), &[]))
                }
                Marker(id, commit) => live.end_transaction(Token(0), id, commit),
            };
            let append = &effects.appends[0];
            assert_eq!(live.append_done(0, append.id, Ok(0)).replies.len(), 1);
            let (key, value) =
                append.records.first().map_or((&[][..], None), |it| (&it.key, it.value.as_deref()));
            match *step {
                Commit(None, _) => drop(replayed.replay(key, value).unwrap()),
                Commit(Some(id), _) => drop(replayed.replay_in_transaction(id, 0, key, value).unwrap()),
                Marker(id, commit) => replayed.replay_marker(id, 1, commit),
            }
        }
        drop(replayed.loaded(0));
        let [live, replayed] = [live, replayed].map(|shard| {
            assert!(shard.is_consistent());
            (
                shard.offsets("g").unwrap().get("t", 0).map(|it| it.offset),
                shard.is_offset_pending("g", "t", 0),
            )
        });
        assert_eq!(live, replayed);
        live
    }

    #[test]
    fn a_second_pass_over_an_earlier_marker_leaves_an_open_transaction_pending() {
        let new = || Shard::new(Arc::default(), Arc::default(), Arc::default());
        let (mut live, mut replayed) = (new(), new());
        drop(live.loaded(0));
        let record =
            live.commit_in_transaction(0, Token(0), 7, (request(2), &[])).appends.remove(0).records.remove(0);
        replayed.replay_in_transaction(7, 10, &record.key, record.value.as_deref()).unwrap();
        replayed.replay_marker(7, 9, true);
        assert!(replayed.is_offset_pending("g", "t", 0));
        replayed.retain_open_transactions(|_| false);
        assert_eq!(replayed.memory_bytes(), 0);
    }

    #[test]
    fn an_offset_counts_by_its_own_producers_marker_and_the_last_record_wins() {
        assert_eq!(after(&[Commit(None, 1), Commit(Some(7), 2)]), (Some(1), true));
        assert_eq!(after(&[Commit(Some(7), 2), Marker(8, true)]), (None, true));
        assert_eq!(after(&[Commit(Some(7), 2), Commit(Some(7), 3), Marker(7, true)]), (Some(3), false));
        assert_eq!(after(&[Commit(None, 1), Commit(Some(7), 2), Marker(7, false)]), (Some(1), false));
        assert_eq!(after(&[Commit(Some(7), 2), Commit(None, 1), Marker(7, true)]), (Some(1), false));
        for (first, second) in [(7, 8), (8, 7)] {
            let steps = [Commit(Some(7), 2), Commit(Some(8), 3), Marker(first, true), Marker(second, true)];
            assert_eq!(after(&steps), (Some(3), false));
        }
        assert_eq!(
            after(&[Commit(Some(7), 2), Commit(Some(8), 3), Marker(8, false), Marker(7, true)]),
            (Some(2), false)
        );
    }
}
