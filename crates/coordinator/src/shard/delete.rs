//! Deletes state: DeleteGroups, retention and deleted topics.
//!
//! Tombstones are written in bounded batches, so that a group with very many offsets needs no buffer of that
//! size. The next batch is built once the previous one is in the log.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use weir_protocol::wire::Uuid;

use crate::command::{CoordinatorRecord, DeleteGroups, Effects, Notice, Reply, Token};
use crate::consumer_group::TopicCatalog;
use crate::consumer_group::records::group_tombstones;
use crate::error::{AppendError, GroupError, Unavailable};
use crate::group::{Group, GroupState};
use crate::offsets::{CommittedOffset, TopicTag};
use crate::records;
use crate::shard::Shard;
use crate::shard::append::{DeleteJob, FollowUp, Op};

/// The maximum number of tombstones in one append.
const MAX_TOMBSTONES: usize = 4_096;
/// The delay before a deletion resumes after it was interrupted or its append failed.
const RESUME_DELAY_MS: i64 = 1_000;
/// How long after a call to [`Shard::reclaim`] the shard assumes that memory is still short, in milliseconds.
const SHORTAGE_MS: i64 = 60_000;

/// The tombstone records that are collected for one append to the coordinator's log.
pub(crate) struct Tombstones {
    records: Vec<CoordinatorRecord>,
    ops: Vec<Op>,
    groups: Vec<Arc<str>>,
    free_bytes: usize,
}

impl Tombstones {
    fn new(max_bytes: usize) -> Tombstones {
        Tombstones { records: Vec::new(), ops: Vec::new(), groups: Vec::new(), free_bytes: max_bytes }
    }

    fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Adds a tombstone to the batch, unless the batch is full.
    fn push(&mut self, record: CoordinatorRecord, op: Op) -> bool {
        let size = record.size_bytes();
        let fits =
            self.records.is_empty() || (self.records.len() < MAX_TOMBSTONES && size <= self.free_bytes);
        if fits {
            self.free_bytes = self.free_bytes.saturating_sub(size);
            if self.groups.last() != Some(op.group()) {
                self.groups.push(Arc::clone(op.group()));
            }
            self.records.push(record);
            self.ops.push(op);
        }
        fits
    }

    fn push_offset(&mut self, group: &Arc<str>, topic: &Arc<str>, partition: i32) -> bool {
        // Encoding the tombstone cannot fail, because the same group and topic names were already stored in a record.
        let Ok(record) = records::offset_tombstone(group, topic, partition) else { return true };
        self.push(record, Op::remove_offset(group, topic, partition))
    }

    fn push_group(&mut self, group: &Group) -> bool {
        let op = Op::DeleteGroup { group: Arc::clone(&group.id) };
        if group.consumer.is_none() && group.typed.is_none() {
            return records::group_tombstone(&group.id).map_or(true, |record| self.push(record, op));
        }
        let [first, rest @ ..] =
            group.typed.as_ref().map_or_else(|| group_tombstones(&group.id), |it| it.tombstones());
        let rest_bytes: usize = rest.iter().map(CoordinatorRecord::size_bytes).sum();
        self.free_bytes = self.free_bytes.saturating_sub(rest_bytes);
        let fits = self.push(first, op);
        if fits {
            self.records.extend(rest);
        }
        fits
    }
}

/// The cluster's current topics, if the shard knows them.
struct CurrentTopics(Option<Box<dyn TopicCatalog>>);

impl CurrentTopics {
    /// Zero if there is no such topic.
    fn id_of(&self, name: &str) -> Uuid {
        self.0.as_ref().and_then(|it| it.by_name(name)).map_or(Uuid::ZERO, |(id, _)| id)
    }

    /// Whether an offset belongs to a deleted topic. Its topic id decides. An offset without one does if it `precedes` the
    /// deletion of a topic with this name.
    fn is_deleted(&self, name: &str, tag: TopicTag, precedes: bool) -> bool {
        if tag == Uuid::ZERO.into() || self.0.is_none() { precedes } else { tag != self.id_of(name).into() }
    }
}

/// When the retention of an offset starts, or `None` if offsets of the group do not expire now.
fn retention_starts(group: &Group, offset: &CommittedOffset) -> Option<i64> {
    if let Some(empty_since_ms) = group.empty_since_ms() {
        return Some(empty_since_ms.max(offset.commit_timestamp_ms));
    }
    if group.protocol_type().is_none() {
        return Some(offset.commit_timestamp_ms);
    }
    match group.state() {
        GroupState::Empty => Some(group.state_since_ms.unwrap_or(offset.commit_timestamp_ms)),
        GroupState::Stable if group.uses_consumer_protocol() => Some(offset.commit_timestamp_ms),
        _ => None,
    }
}

impl Shard {
    pub(crate) fn delete_groups(&mut self, token: Token, request: DeleteGroups, effects: &mut Effects) {
        let mut results: Vec<(String, Result<(), GroupError>)> = Vec::new();
        let mut remaining = VecDeque::new();
        let mut seen = HashSet::new();
        for group_id in request.group_ids {
            if !seen.insert(group_id.clone()) {
                continue;
            }
            let result = match self.groups.get_mut(group_id.as_str()) {
                None => Err(GroupError::GroupIdNotFound { group_id: group_id.clone() }),
                Some(group) => match group.state() {
                    GroupState::Dead => Err(GroupError::GroupIdNotFound { group_id: group_id.clone() }),
                    _ if group.consumer_count() > 0 => Err(GroupError::NonEmptyGroup),
                    // A share group cannot be deleted until its state in the share coordinator has been deleted.
                    _ if group.typed.as_ref().is_some_and(|it| it.has_share_state()) => {
                        Err(GroupError::NonEmptyGroup)
                    }
                    GroupState::Empty if group.outbox.is_some() => {
                        Err(GroupError::unavailable(Unavailable::LogNotWritable))
                    }
                    GroupState::Empty => {
                        group.begin_delete();
                        remaining.push_back(Arc::clone(&group.id));
                        Ok(())
                    }
                    _ => Err(GroupError::NonEmptyGroup),
                },
            };
            results.push((group_id, result));
        }
        let job = DeleteJob { token: Some(token), results, remaining, finishing: Vec::new() };
        self.continue_deletion(job, effects);
    }

    /// Appends the next batch of tombstones for a deletion of groups. If none are left, it responds to the DeleteGroups
    /// request, if there is one.
    pub(crate) fn continue_deletion(&mut self, mut job: DeleteJob, effects: &mut Effects) {
        let mut tombstones = Tombstones::new(self.config.max_append_bytes);
        'groups: while let Some(group_id) = job.remaining.front().cloned() {
            let Some(group) = self.groups.get_mut(&group_id) else {
                job.remaining.pop_front();
                continue;
            };
            for (topic, partition, _) in group.offsets.iter() {
                if !tombstones.push_offset(&group_id, topic, partition) {
                    break 'groups;
                }
            }
            if !tombstones.push_group(group) {
                break;
            }
            // If the group has an append in flight, check the group again after this batch of tombstones is written, because
            // an earlier offset commit may have taken effect by then.
            if group.appends_in_flight > 0 {
                break;
            }
            job.remaining.pop_front();
            job.finishing.push(group_id);
        }
        if tombstones.is_empty() {
            if let Some(token) = job.token {
                effects.replies.push((token, Reply::DeleteGroups(job.results)));
            }
            return;
        }
        self.append_tombstones(tombstones, FollowUp::Delete(job), effects);
    }

    /// Handles the result of appending the latest batch of tombstones for a DeleteGroups request or the retention check.
    pub(crate) fn deletion_done(
        &mut self,
        mut job: DeleteJob,
        error: Option<AppendError>,
        effects: &mut Effects,
    ) {
        let Some(error) = error else {
            job.finishing.clear();
            return self.continue_deletion(job, effects);
        };
        let unfinished: HashSet<Arc<str>> = job.finishing.drain(..).chain(job.remaining.drain(..)).collect();
        for group_id in &unfinished {
            if let Some(group) = self.groups.get_mut(group_id) {
                group.cancel_delete();
            }
            self.settle(group_id);
        }
        for (group_id, result) in &mut job.results {
            if unfinished.contains(group_id.as_str()) {
                *result = Err(error.to_group_error());
            }
        }
        if let Some(token) = job.token {
            effects.replies.push((token, Reply::DeleteGroups(job.results)));
        }
    }

    fn append_tombstones(&mut self, tombstones: Tombstones, then: FollowUp, effects: &mut Effects) {
        for group_id in &tombstones.groups {
            if let Some(group) = self.groups.get_mut(group_id) {
                group.appends_in_flight += 1;
            }
        }
        self.queue.push(tombstones.records, tombstones.ops, then, tombstones.groups, effects);
        self.account_queue();
    }

    /// Deletes the offsets whose retention has passed, and the groups that hold nothing any more.
    pub(crate) fn expire(&mut self, now_ms: i64, effects: &mut Effects) {
        let wall_ms = self.usage.wall_ms(now_ms);
        let mut tombstones = Tombstones::new(self.config.max_append_bytes);
        let (mut offsets, mut groups) = (0, 0);
        let mut finishing = Vec::new();
        let mut is_cut_short = false;
        let interval_ms = self.config.offsets_retention_check_interval_ms.max(1);
        self.absences.expire(&self.usage, now_ms);
        // An empty group whose members may return is spared by one retention check, and by every check while memory is so
        // short that creating the group again might be refused.
        let is_short = now_ms.saturating_sub(self.reclaimed_ms) < SHORTAGE_MS;
        let kept_after_ms = if is_short { i64::MIN } else { now_ms.saturating_sub(interval_ms) };
        for group in self.groups.values_mut() {
            // Groups with a change in progress are left for the next retention check.
            if group.appends_in_flight > 0 || group.has_pending_members() || group.is_in(GroupState::Dead) {
                continue;
            }
            if self.pending_offsets.has_group(&group.id) || group.is_share_group() {
                continue;
            }
            let mut holds_nothing = group.consumer_count() == 0 && group.outbox.is_none();
            let subscribed = group.subscribed_topics(|topic| group.offsets.has_topic(topic));
            let is_blind = group.is_in(GroupState::Stable) && !subscribed.is_known();
            for (topic, partition, offset) in group.offsets.iter() {
                let is_expired = !is_blind
                    && !subscribed.contains(topic)
                    && retention_starts(group, offset).is_some_and(|start_ms| {
                        if offset.expire_timestamp_ms >= 0 {
                            wall_ms >= offset.expire_timestamp_ms
                        } else {
                            wall_ms.saturating_sub(start_ms) >= self.config.offsets_retention_ms
                        }
                    });
                if !is_expired {
                    holds_nothing = false;
                } else if tombstones.push_offset(&group.id, topic, partition) {
                    offsets += 1;
                } else {
                    holds_nothing = false;
                    is_cut_short = true;
                }
            }
            if holds_nothing
                && group.is_in(GroupState::Empty)
                && !self.absences.began_after(&group.id, kept_after_ms)
            {
                if tombstones.push_group(group) {
                    group.begin_delete();
                    finishing.push(Arc::clone(&group.id));
                    groups += 1;
                } else {
                    is_cut_short = true;
                }
            }
            if is_cut_short {
                break;
            }
        }
        let next_ms = if is_cut_short { RESUME_DELAY_MS.min(interval_ms) } else { interval_ms };
        self.next_expiry_check_ms = now_ms.saturating_add(next_ms);
        if tombstones.is_empty() {
            return;
        }
        self.counters.offset_expirations += offsets as u64;
        effects.notices.push(Notice::Expired { offsets, groups });
        let job = DeleteJob { token: None, results: Vec::new(), remaining: VecDeque::new(), finishing };
        self.append_tombstones(tombstones, FollowUp::Delete(job), effects);
    }

    /// Deletes the offsets committed so far for topics that have been deleted. A shard that is still loading does not delete
    /// them. If its replay is paused at the high watermark, [`Shard::retain_topics`] does so later. Earlier in the replay,
    /// the shard cannot tell whether the log has offsets of a newer topic of the same name.
    ///
    /// The topics of the [`ConsumerEnvironment`](crate::ConsumerEnvironment) must already reflect the deletion.
    pub fn topics_deleted(&mut self, now_ms: i64, topics: impl IntoIterator<Item = String>) -> Effects {
        let deleted_at_ms = Some(self.usage.wall_ms(now_ms));
        self.delete_offsets_of(topics.into_iter().map(|name| (name, deleted_at_ms)).collect())
    }

    /// Deletes the offsets of topics that do not exist, or that have another id now. Call it once after loading, because
    /// topics may have been deleted and created again while no coordinator was running.
    pub fn retain_topics(&mut self, now_ms: i64, exists: impl Fn(&str) -> bool) -> Effects {
        let (current, mut deleted) = (self.current_topics(), BTreeMap::new());
        let committed = self.groups.values().flat_map(|group| {
            group.offsets.by_topic().iter().flat_map(|topic| {
                topic.partitions.iter().map(|(index, _)| (&topic.name, group.offsets.tag_of(topic, *index)))
            })
        });
        let pending = self.pending_offsets.topics().map(|(name, id)| (name, TopicTag::from(id)));
        let mut previous = None;
        for (name, tag) in committed.chain(pending) {
            if previous.replace((name, tag)) == Some((name, tag)) || deleted.contains_key(&**name) {
                continue;
            }
            if !exists(name) {
                deleted.insert(name.to_string(), Some(self.usage.wall_ms(now_ms)));
            } else if tag.is_other_than(current.id_of(name)) {
                deleted.insert(name.to_string(), None);
            }
        }
        self.delete_offsets_of(deleted)
    }

    fn current_topics(&self) -> CurrentTopics {
        CurrentTopics(self.consumers.as_ref().map(|it| it.topics()))
    }

    fn delete_offsets_of(&mut self, topics: BTreeMap<String, Option<i64>>) -> Effects {
        let mut effects = Effects::default();
        if !self.is_active() && self.tail.is_none() {
            return effects;
        }
        let current = self.current_topics();
        for (name, deleted_at_ms) in topics {
            let latest = self.deleted_topics.entry(name).or_default();
            *latest = deleted_at_ms.max(*latest);
        }
        self.pending_offsets.supersede_topics(|name, id| {
            self.deleted_topics
                .get(name)
                .is_some_and(|at_ms| current.is_deleted(name, id.into(), at_ms.is_some()))
        });
        self.sweep(&mut effects);
        effects
    }

    /// Writes tombstones for the offsets of deleted topics, as many as fit in one append.
    pub(crate) fn sweep(&mut self, effects: &mut Effects) {
        // After a failed append, the removal of deleted topics' offsets waits for its retry time, even if other appends
        // complete.
        let is_resting = self.resume_sweep_ms != i64::MAX;
        if self.deleted_topics.is_empty() || self.is_sweeping || is_resting || !self.is_active() {
            return;
        }
        let current = self.current_topics();
        let mut tombstones = Tombstones::new(self.config.max_append_bytes);
        // Skip groups with appends in flight until the next pass, because a tombstone must not follow a newer commit in the
        // log.
        let settled = self.groups.values().filter(|group| group.appends_in_flight == 0);
        'groups: for group in settled {
            for topic in group.offsets.by_topic() {
                let Some(deleted_at_ms) = self.deleted_topics.get(&*topic.name) else { continue };
                for (partition, offset) in &topic.partitions {
                    let precedes = deleted_at_ms.is_some_and(|at_ms| offset.commit_timestamp_ms <= at_ms);
                    if current.is_deleted(&topic.name, group.offsets.tag_of(topic, *partition), precedes)
                        && !tombstones.push_offset(&group.id, &topic.name, *partition)
                    {
                        break 'groups;
                    }
                }
            }
        }
        if !tombstones.is_empty() {
            self.is_sweeping = true;
            self.counters.offset_deletions += tombstones.records.len() as u64;
            self.append_tombstones(tombstones, FollowUp::Sweep, effects);
        } else if self.queue.is_empty() {
            // Forget the deleted topics, because the offset commits that were in flight at their deletion have been applied
            // by now.
            self.deleted_topics.clear();
        }
    }

    pub(crate) fn sweep_done(&mut self, now_ms: i64, failed: bool, effects: &mut Effects) {
        self.is_sweeping = false;
        if failed {
            self.resume_sweep_ms = now_ms.saturating_add(RESUME_DELAY_MS);
        } else {
            self.sweep(effects);
        }
    }
}
