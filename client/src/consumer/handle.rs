//! The operations on a consumer's partitions and offsets that any task may call.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::timeout_at;

use super::assignment::Assignment;
use super::decode::Position;
use super::memory::MemoryPool;
use super::partition::{Phase, Stop};
use super::shared::Shared;
use crate::cluster::{deadline, retry};
use crate::error::check;
use crate::group::{Group, GroupMetadata};
use crate::{Error, ErrorCode, ListedOffset, OffsetSpec, Offsets, Result, TopicPartition};

/// Seeks, pauses and commits for a [`Consumer`](super::Consumer), which dereferences to it. It can be cloned and sent to other
/// tasks, and it does not keep the consumer open.
///
/// A method that takes partitions fails with [`Error::Usage`], and changes nothing, if one of them is not assigned. One that
/// makes requests retries them for up to `default.api.timeout.ms`.
#[derive(Debug, Clone)]
pub struct ConsumerHandle {
    pub(super) shared: Arc<Shared>,
    pub(super) group: Option<Group>,
}

impl ConsumerHandle {
    /// The assigned partitions, in order.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.shared.state.lock().assignment.partitions.keys().cloned().collect()
    }

    /// Makes `offset` the next record of `partition`. It also continues a partition that stopped with an error.
    pub fn seek(&self, partition: &TopicPartition, offset: i64) -> Result<()> {
        if offset < 0 {
            return Err(Error::Usage(format!("cannot seek {partition} to the negative offset {offset}")));
        }
        self.seek_each(std::slice::from_ref(partition), |assignment, id| {
            assignment.seek(id, Position { offset, epoch: -1 })
        })
    }

    /// Seeks to the log start offsets, which are looked up in the background.
    pub fn seek_to_beginning(&self, partitions: &[TopicPartition]) -> Result<()> {
        self.seek_each(partitions, |assignment, id| assignment.seek_to(id, OffsetSpec::Earliest))
    }

    /// Seeks to the end offsets, which are looked up in the background. [`position`](Self::position) waits for that.
    pub fn seek_to_end(&self, partitions: &[TopicPartition]) -> Result<()> {
        self.seek_each(partitions, |assignment, id| assignment.seek_to(id, OffsetSpec::Latest))
    }

    /// Stops fetching and delivering `partitions` until they are resumed or go to another consumer; a rebalance that
    /// gives them back leaves them paused. Their prefetched data is kept, unless other partitions need its memory.
    pub fn pause(&self, partitions: &[TopicPartition]) -> Result<()> {
        self.for_each(partitions, |assignment, id| assignment.set_paused(id, true))
    }

    /// Resumes consuming the paused `partitions` from their current positions.
    pub fn resume(&self, partitions: &[TopicPartition]) -> Result<()> {
        self.update(|assignment| {
            let mut assigned = partitions.iter().filter(|id| !assignment.paused_when_revoked.contains(*id));
            assigned.try_for_each(|id| assignment.get(id).map(drop))?;
            // During an eager rebalance the assignment is empty, so `resume(&assignment())` names no partitions. It must
            // still resume those that were paused.
            if partitions.is_empty() && assignment.partitions.is_empty() {
                assignment.paused_when_revoked.clear();
            }
            for id in partitions {
                assignment.paused_when_revoked.remove(id);
                assignment.set_paused(id, false);
            }
            Ok(())
        })
    }

    /// The paused partitions, in order. During a rebalance, this includes those that may be given back.
    pub fn paused(&self) -> Vec<TopicPartition> {
        let state = self.shared.state.lock();
        let paused =
            state.assignment.partitions.iter().filter(|(_, partition)| partition.paused_since.is_some());
        let mut paused: Vec<_> =
            paused.map(|(id, _)| id).chain(&state.assignment.paused_when_revoked).cloned().collect();
        paused.sort();
        paused
    }

    /// The offset of the next record of `partition`. It waits while the offset is being looked up.
    pub async fn position(&self, partition: &TopicPartition) -> Result<i64> {
        let timeout = self.shared.config.client.api_timeout;
        let deadline = deadline(timeout);
        loop {
            let changed = self.shared.changed.notified();
            {
                let state = self.shared.state.lock();
                if state.is_closed {
                    return Err(Error::Closed);
                }
                let found = state.assignment.get(partition)?;
                match (found.position, &found.stop, found.phase) {
                    (Some(position), ..) => return Ok(position.offset),
                    (None, Some(Stop::Failed(_)), _) | (None, _, Phase::Stopped) => {
                        return Err(Error::NoOffset(partition.clone()));
                    }
                    _ => {}
                }
            }
            if timeout_at(deadline, changed).await.is_err() {
                let cause = self.shared.cluster.metadata().leader(partition).err();
                return Err(Error::timeout(format!("finding the position of {partition}"), timeout, cause));
            }
        }
    }

    /// Returns the consumer's position in each assigned partition that has one. A position is the offset after all records
    /// delivered so far.
    pub fn positions(&self) -> Offsets {
        self.shared.positions()
    }

    /// The distance from the position to the end of the log as of the last fetch, if both are known. It is `None` while
    /// the partition's requests fail.
    pub fn lag(&self, partition: &TopicPartition) -> Option<i64> {
        let state = self.shared.state.lock();
        let partition = state.assignment.partitions.get(partition)?;
        if partition.failure.is_some() && partition.phase != Phase::Stopped {
            return None;
        }
        Some((partition.end_offset? - partition.position?.offset).max(0))
    }

    /// Commits [`positions`](Self::positions), or the stored offsets with `enable.auto.offset.store=false`. It needs a
    /// `group.id`.
    pub async fn commit(&self) -> Result<()> {
        self.commit_offsets(&self.shared.stored().unwrap_or_else(|| self.positions())).await
    }

    /// Commits `offsets`, each of which is the next record to read. It needs a `group.id`.
    pub async fn commit_offsets(&self, offsets: &Offsets) -> Result<()> {
        if let Some((partition, offset)) = offsets.iter().find(|(_, offset)| offset.offset < 0) {
            return Err(Error::Usage(format!(
                "cannot commit the negative offset {} for {partition}",
                offset.offset
            )));
        }
        self.shared.check_may_commit()?;
        self.group("commit")?.commit(offsets).await
    }

    /// The group's committed offsets, for those of `partitions` that have one. They need not be assigned.
    pub async fn committed(&self, partitions: &[TopicPartition]) -> Result<Offsets> {
        self.group("read committed offsets")?.committed(partitions).await
    }

    /// Looks up offsets, for example by time. A partition with no record at or after its timestamp is left out. The partitions
    /// need not be assigned.
    pub async fn list_offsets(
        &self,
        wanted: &[(TopicPartition, OffsetSpec)],
    ) -> Result<BTreeMap<TopicPartition, ListedOffset>> {
        self.shared.cluster.list_offsets(wanted, self.shared.config.isolation_level).await
    }

    /// The partitions of `topic`. It fails with UNKNOWN_TOPIC_OR_PARTITION if the topic does not exist.
    pub async fn partitions_for(&self, topic: &str) -> Result<Vec<TopicPartition>> {
        let (cluster, name) = (&self.shared.cluster, Arc::<str>::from(topic));
        let auto_create = self.shared.config.allow_auto_create_topics;
        let context = || format!("describing topic {topic:?}");
        let (error, count) = retry(cluster, &context(), || async {
            let mut metadata = cluster.refresh([&name], auto_create).await?;
            // One broker may have yet to learn of the topic.
            if metadata.brokers.len() > 1
                && metadata.topics.get(topic).is_none_or(|it| it.partitions.is_empty())
            {
                cluster.doubt_metadata();
                metadata = cluster.refresh([&name], auto_create).await?;
            }
            let found = metadata.topics.get(topic).map(|topic| (topic.error, topic.partitions.len()));
            match found.unwrap_or((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, 0)) {
                found @ (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, _) if !auto_create => Ok(found),
                found => check(found.0, context).map(|()| found),
            }
        })
        .await?;
        check(error, context)?;
        Ok((0..count as i32).map(|index| TopicPartition::new(name.clone(), index)).collect())
    }

    /// The membership that a transactional producer needs to commit this consumer's offsets. It needs a `group.id`.
    pub fn group_metadata(&self) -> Result<GroupMetadata> {
        Ok(self.group("have group metadata")?.metadata())
    }

    /// The memory pool that enforces the consumer's `buffer.memory`. Use it to read memory metrics.
    pub fn memory_pool(&self) -> &MemoryPool {
        &self.shared.account.pool
    }

    pub(super) fn group(&self, action: &str) -> Result<&Group> {
        if self.shared.state.lock().is_closed {
            return Err(Error::Closed);
        }
        self.group.as_ref().ok_or_else(|| Error::Usage(format!("a consumer needs a group.id to {action}")))
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Assignment) -> Result<()>) -> Result<()> {
        if self.shared.state.lock().is_closed {
            return Err(Error::Closed);
        }
        self.shared.update(change)
    }

    pub(super) fn seek_each(
        &self,
        partitions: &[TopicPartition],
        seek: impl Fn(&mut Assignment, &TopicPartition),
    ) -> Result<()> {
        self.for_each(partitions, |assignment, id| {
            seek(assignment, id);
            assignment.mark_sought(id);
        })
    }

    fn for_each(
        &self,
        partitions: &[TopicPartition],
        change: impl Fn(&mut Assignment, &TopicPartition),
    ) -> Result<()> {
        self.update(|assignment| {
            partitions.iter().try_for_each(|id| assignment.get(id).map(drop))?;
            partitions.iter().for_each(|id| change(assignment, id));
            Ok(())
        })
    }
}
