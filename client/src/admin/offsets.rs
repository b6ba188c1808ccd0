//! The offsets of partitions and of groups.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use weir_protocol::messages::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic, ErrorCode, OffsetDeleteRequest,
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};

use super::{Admin, check, entry};
use crate::cluster::{Address, retry};
use crate::partition::by_topic;
use crate::{Error, IsolationLevel, ListedOffset, OffsetSpec, Offsets, Result, TopicPartition, group};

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

    /// Deletes each partition's records before its offset, and returns the new log start offsets.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` or a negative offset, before anything is deleted. `OFFSET_OUT_OF_RANGE` beyond the high
    /// watermark and `POLICY_VIOLATION` for a compacted topic; records of the other partitions may then be deleted.
    pub async fn delete_records(
        &self,
        before: &[(TopicPartition, i64)],
    ) -> Result<BTreeMap<TopicPartition, i64>> {
        // A negative offset is rejected: the broker takes -1 to mean all records, but it is also a common value for an
        // unknown offset.
        if let Some((partition, offset)) = before.iter().find(|(_, offset)| *offset < 0) {
            return Err(Error::Usage(format!("the offset {offset} for {partition} is negative")));
        }
        let before = &distinct(before)?;
        let partitions: Vec<_> = before.keys().copied().cloned().collect();
        let at_leader = |leader, partitions: Vec<TopicPartition>| {
            self.delete_records_at(
                leader,
                partitions.into_iter().map(|it| (it.clone(), before[&it])).collect(),
            )
        };
        Ok(self.at_leaders("deleting records", &partitions, at_leader).await?.into_iter().flatten().collect())
    }

    /// Runs `attempt` for each leader of `partitions` with the partitions that it leads. A retry repeats all attempts.
    pub(super) async fn at_leaders<T, F: Future<Output = Result<T>>>(
        &self,
        operation: &str,
        partitions: &[TopicPartition],
        attempt: impl Fn(Address, Vec<TopicPartition>) -> F,
    ) -> Result<Vec<T>> {
        self.require_partitions(partitions.iter().collect()).await?;
        self.forget_topics();
        let topics: BTreeSet<_> = partitions.iter().map(|partition| partition.topic.clone()).collect();
        retry(self.cluster.config(), operation, || async {
            let metadata = self.cluster.refresh(&topics, false).await?;
            let mut by_leader: BTreeMap<Address, Vec<_>> = BTreeMap::new();
            for partition in partitions {
                by_leader.entry(metadata.leader(partition)?.1.clone()).or_default().push(partition.clone());
            }
            try_join_all(by_leader.into_iter().map(|(leader, led)| attempt(leader, led))).await
        })
        .await
    }

    async fn delete_records_at(
        &self,
        leader: Address,
        before: Vec<(TopicPartition, i64)>,
    ) -> Result<Vec<(TopicPartition, i64)>> {
        let partitions = before.iter().map(|(partition, offset)| {
            let (partition_index, offset) = (partition.partition, *offset);
            (
                partition.topic.clone(),
                DeleteRecordsPartition { partition_index, offset, ..Default::default() },
            )
        });
        let topics = (by_topic(partitions).into_iter())
            .map(|(name, partitions)| DeleteRecordsTopic { name, partitions, ..Default::default() })
            .collect();
        let request =
            DeleteRecordsRequest { topics, timeout_ms: self.broker_timeout_ms(), ..Default::default() };
        let response = self.cluster.call(&leader, |_| request).await?;
        let found: BTreeMap<_, _> = (response.topics.iter())
            .flat_map(|topic| {
                topic.partitions.iter().map(|result| ((&*topic.name, result.partition_index), result))
            })
            .collect();
        let start_offset = |(partition, offset): &(TopicPartition, i64)| {
            let context = format!("deleting the records of {partition} before offset {offset}");
            let result = entry(&context, found.get(&(&*partition.topic, partition.partition)))?;
            check(&context, result.error_code, None)?;
            Ok((partition.clone(), result.low_watermark))
        };
        before.iter().map(start_offset).collect()
    }

    /// All committed offsets of a group. A group that does not exist has none.
    pub async fn group_offsets(&self, group_id: &str) -> Result<Offsets> {
        group::offsets::fetch(&self.cluster, group_id, None, false).await
    }

    /// Commits offsets for a group that has no members, creating the group if necessary. The offsets are not compared with
    /// the partitions' logs.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` or a negative offset, before anything is committed. `UNKNOWN_MEMBER_ID` while the group has
    /// members.
    pub async fn alter_group_offsets(&self, group_id: &str, offsets: &Offsets) -> Result<()> {
        self.require_partitions(offsets.keys().collect()).await?;
        group::offsets::commit(&self.cluster, group_id, offsets).await.map_err(|error| match error.code() {
            Some(code @ ErrorCode::UNKNOWN_MEMBER_ID) => {
                let context = format!("changing the offsets of group {group_id:?}");
                Error::broker(context, code, Some("the group has members; stop them first".to_owned()))
            }
            _ => error,
        })
    }

    /// Deletes a group's committed offsets of `partitions` (KIP-496).
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND`, `UNKNOWN_TOPIC_OR_PARTITION`, or `GROUP_SUBSCRIBED_TO_TOPIC` while a member subscribes to a topic;
    /// the offsets of the other partitions may then be deleted. [`Error::Unsupported`] before Kafka 2.4.
    pub async fn delete_group_offsets(&self, group_id: &str, partitions: &[TopicPartition]) -> Result<()> {
        let context = &format!("deleting offsets of group {group_id:?}");
        let entries = partitions.iter().map(|partition| {
            (partition.topic.clone(), OffsetDeleteRequestPartition { partition_index: partition.partition })
        });
        let topics = by_topic(entries)
            .into_iter()
            .map(|(name, partitions)| OffsetDeleteRequestTopic { name, partitions });
        let request = &OffsetDeleteRequest { group_id: group_id.to_owned(), topics: topics.collect() };
        self.at_coordinator(group_id, context, |coordinator| async move {
            let response = self.cluster.call(&coordinator, |_| request.clone()).await?;
            check(context, response.error_code, None)?;
            for topic in &response.topics {
                for result in &topic.partitions {
                    let partition = TopicPartition::new(&*topic.name, result.partition_index);
                    crate::error::check(result.error_code, || format!("{context} in {partition}"))?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Fails at once if a partition does not exist. The lookup of its leader would otherwise wait for it to appear.
    async fn require_partitions(&self, partitions: Vec<&TopicPartition>) -> Result<()> {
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
    fn forget_topics(&self) {
        self.cluster.retain_topics(|_| false);
    }
}

fn distinct(offsets: &[(TopicPartition, i64)]) -> Result<BTreeMap<&TopicPartition, i64>> {
    let mut distinct = BTreeMap::new();
    for (partition, offset) in offsets {
        if distinct.insert(partition, *offset).is_some_and(|other| other != *offset) {
            return Err(Error::Usage(format!("{partition} is given twice, with different offsets")));
        }
    }
    Ok(distinct)
}
