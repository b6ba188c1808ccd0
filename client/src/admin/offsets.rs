//! The offsets of partitions and of groups.

use std::collections::{BTreeMap, BTreeSet};

use weir_protocol::messages::{
    ErrorCode, OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
    OffsetFetchRequest, OffsetFetchRequestTopic,
};

use super::outcomes::{all, in_order};
use super::{Admin, check, entry, indexes_by_topic};
use crate::cluster::Address;
use crate::partition::by_topic;
use crate::{
    Error, GroupMetadata, IsolationLevel, ListedOffset, OffsetSpec, Offsets, Result, TopicPartition, group,
};

impl Admin {
    /// Looks up an offset in each partition. A partition with no record at or after its timestamp is left out.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` if a partition does not exist.
    pub async fn list_offsets(
        &self,
        wanted: &[(TopicPartition, OffsetSpec)],
        isolation: IsolationLevel,
    ) -> Result<BTreeMap<TopicPartition, ListedOffset>> {
        self.require_partitions(wanted.iter().map(|(partition, _)| partition).collect()).await?;
        self.forget_topics();
        self.cluster.list_offsets(wanted, isolation).await
    }

    /// Looks up the record with the largest timestamp in each partition. It may be one that has been deleted.
    #[doc(hidden)]
    pub async fn list_newest(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, ListedOffset>> {
        self.cluster.list_newest(partitions).await
    }

    /// All committed offsets of a group. A group that does not exist has none.
    pub async fn group_offsets(&self, group_id: &str) -> Result<Offsets> {
        group::offsets::fetch(&self.cluster, group_id, None, false).await
    }

    /// The committed offset of each partition, or `None` if the coordinator states that it has none.
    #[doc(hidden)]
    pub async fn group_offsets_in(
        &self,
        group_id: &str,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, Option<i64>>> {
        let operation = &format!("fetching the offsets of group {group_id:?}");
        let attempt = |coordinator: Address, pending: Vec<TopicPartition>| async move {
            let topic = |(name, partition_indexes)| OffsetFetchRequestTopic {
                name,
                partition_indexes,
                ..Default::default()
            };
            let topics = Some(indexes_by_topic(&pending).map(topic).collect());
            let request = OffsetFetchRequest { group_id: group_id.to_owned(), topics, ..Default::default() };
            let response = self.cluster.call(&coordinator, |_| request).await?;
            check(operation, response.error_code, None)?;
            let entries = (response.topics.iter())
                .flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it.partition_index, it)));
            Ok(in_order(operation, &pending, entries, |context, _, it| {
                check(context, it.error_code, None).map(|()| Some(it.committed_offset).filter(|it| *it >= 0))
            }))
        };
        all(self.at_coordinator_by_partition(group_id, operation, partitions, attempt).await)
    }

    /// Commits offsets for a group that has no members, creating the group if necessary. The offsets are not compared with
    /// the partitions' logs. Returns each partition's result, such as `UNKNOWN_MEMBER_ID` while the group has members.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` or a negative offset, among others. After an outer error, nothing is committed.
    pub async fn alter_group_offsets(
        &self,
        group_id: &str,
        offsets: &Offsets,
    ) -> Result<BTreeMap<TopicPartition, Result<()>>> {
        self.require_partitions(offsets.keys().collect()).await?;
        group::offsets::validate(offsets)?;
        let operation = &format!("changing the offsets of group {group_id:?}");
        let attempt = |coordinator: Address, pending: Vec<TopicPartition>| async move {
            let positions = pending.iter().map(|partition| (partition, &offsets[partition]));
            let request = group::offsets::commit_request(&GroupMetadata::new(group_id), positions);
            let topics = self.cluster.call(&coordinator, |_| request).await?.topics;
            let entries = (topics.iter()).flat_map(|topic| {
                topic.partitions.iter().map(|it| (&topic.name, it.partition_index, it.error_code))
            });
            Ok(in_order(operation, &pending, entries, |context, partition, code| match *code {
                ErrorCode::UNKNOWN_MEMBER_ID => {
                    check(operation, *code, Some("the group has members; stop them first".to_owned()))
                }
                _ => check(context, *code, None).map_err(|error| error.about(&partition.topic)),
            }))
        };
        let partitions = Vec::from_iter(offsets.keys().cloned());
        Ok(self.at_coordinator_by_partition(group_id, operation, &partitions, attempt).await)
    }

    /// Deletes a group's committed offsets of `partitions` (KIP-496), and returns each partition's result. The usual errors are
    /// `GROUP_ID_NOT_FOUND`, `UNKNOWN_TOPIC_OR_PARTITION`, `GROUP_SUBSCRIBED_TO_TOPIC` while a member subscribes to the topic,
    /// and [`Error::Unsupported`] before Kafka 2.4.
    pub async fn delete_group_offsets(
        &self,
        group_id: &str,
        partitions: &[TopicPartition],
    ) -> BTreeMap<TopicPartition, Result<()>> {
        let operation = &format!("deleting offsets of group {group_id:?}");
        let attempt = |coordinator: Address, pending: Vec<TopicPartition>| async move {
            let entries = pending.iter().map(|partition| {
                (
                    partition.topic.clone(),
                    OffsetDeleteRequestPartition { partition_index: partition.partition },
                )
            });
            let topic = |(name, partitions)| OffsetDeleteRequestTopic { name, partitions };
            let topics = by_topic(entries).into_iter().map(topic).collect();
            let request = OffsetDeleteRequest { group_id: group_id.to_owned(), topics };
            let response = self.cluster.call(&coordinator, |_| request).await?;
            check(operation, response.error_code, None)?;
            let entries = (response.topics.iter()).flat_map(|topic| {
                topic.partitions.iter().map(|it| (&topic.name, it.partition_index, it.error_code))
            });
            Ok(in_order(operation, &pending, entries, |context, _, code| check(context, *code, None)))
        };
        self.at_coordinator_by_partition(group_id, operation, partitions, attempt).await
    }

    /// Fails at once if a partition does not exist. The lookup of its leader would otherwise wait for it to appear.
    pub(super) async fn require_partitions(&self, partitions: Vec<&TopicPartition>) -> Result<()> {
        let names: BTreeSet<&str> = partitions.iter().map(|partition| &*partition.topic).collect();
        let names = Vec::from_iter(names);
        self.retry("finding partitions", || async {
            let response = self.metadata(Some(&names)).await?;
            let topics: BTreeMap<_, _> =
                response.topics.iter().map(|topic| (topic.name.as_deref(), topic)).collect();
            for partition in &partitions {
                let context = format!("finding partition {partition}");
                let topic = entry(&context, topics.get(&Some(&*partition.topic)))?;
                check(&context, topic.error_code, None)?;
                let count = topic.partitions.len();
                if !usize::try_from(partition.partition).is_ok_and(|index| index < count) {
                    let message = Some(format!("the topic's partition count is {count}"));
                    return Err(Error::broker(context, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message));
                }
            }
            Ok(())
        })
        .await
    }

    /// Clears the cached topics. Each call loads the leaders it needs, so a cache of every topic ever used
    /// would only grow.
    pub(super) fn forget_topics(&self) {
        self.cluster.retain_topics(|_| false);
    }
}
