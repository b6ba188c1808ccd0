//! Looks up offsets at the partitions' leaders.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use weir_protocol::messages::{ErrorCode, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

use super::{Address, Cluster, retry};
use crate::error::check;
use crate::handling::Response;
use crate::partition::by_topic;
use crate::{Error, IsolationLevel, ListedOffset, OffsetSpec, Result, TopicPartition};

/// One ListOffsets lookup: a partition, its leader epoch, and which offset to look up.
pub(crate) type Lookup = (TopicPartition, i32, OffsetSpec);

impl Cluster {
    /// Looks up each offset, with retries. A partition with no record at or after its timestamp is left out.
    pub(crate) async fn list_offsets(
        &self,
        wanted: &[(TopicPartition, OffsetSpec)],
        isolation: IsolationLevel,
    ) -> Result<BTreeMap<TopicPartition, ListedOffset>> {
        if let Some((partition, _)) =
            wanted.iter().find(|(_, spec)| matches!(spec, OffsetSpec::Timestamp(..0)))
        {
            return Err(Error::Usage(format!("the timestamp for {partition} is negative")));
        }
        self.look_up(wanted.iter().cloned().collect(), isolation).await
    }

    /// Looks up the record with the largest timestamp in each partition. A broker before Kafka 3.0 returns its first record.
    pub(crate) async fn list_newest(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, ListedOffset>> {
        const MAX_TIMESTAMP: OffsetSpec = OffsetSpec::Timestamp(-3);
        let wanted = partitions.iter().map(|partition| (partition.clone(), MAX_TIMESTAMP));
        self.look_up(wanted.collect(), IsolationLevel::ReadUncommitted).await
    }

    async fn look_up(
        &self,
        wanted: BTreeMap<TopicPartition, OffsetSpec>,
        isolation: IsolationLevel,
    ) -> Result<BTreeMap<TopicPartition, ListedOffset>> {
        let topics: BTreeSet<_> = wanted.keys().map(|partition| partition.topic.clone()).collect();
        retry(self, "listing offsets", || async {
            let metadata = self.refresh(&topics, false).await?;
            let mut by_leader: BTreeMap<&Address, Vec<Lookup>> = BTreeMap::new();
            for (partition, spec) in &wanted {
                let (leadership, address) = metadata
                    .leader(partition)
                    .map_err(|error| self.interpret(Response::MetadataTopic, error))?;
                by_leader.entry(address).or_default().push((partition.clone(), leadership.epoch, *spec));
            }
            let calls =
                by_leader.iter().map(|(address, lookups)| self.list_offsets_at(address, lookups, isolation));
            let mut offsets = BTreeMap::new();
            for (lookups, results) in by_leader.values().zip(try_join_all(calls).await?) {
                for ((partition, ..), result) in lookups.iter().zip(results) {
                    offsets.extend(result?.map(|offset| (partition.clone(), offset)));
                }
            }
            Ok(offsets)
        })
        .await
    }

    /// Sends one ListOffsets request to one leader. The results are in the order of `lookups`.
    pub(crate) async fn list_offsets_at(
        &self,
        address: &Address,
        lookups: &[Lookup],
        isolation: IsolationLevel,
    ) -> Result<Vec<Result<Option<ListedOffset>>>> {
        let partitions = lookups.iter().map(|(partition, epoch, spec)| {
            let timestamp = match spec {
                OffsetSpec::Earliest => -2,
                OffsetSpec::Latest => -1,
                OffsetSpec::Timestamp(ms) => *ms,
            };
            let partition_index = partition.partition;
            let entry = ListOffsetsPartition {
                partition_index,
                current_leader_epoch: *epoch,
                timestamp,
                ..Default::default()
            };
            (partition.topic.clone(), entry)
        });
        let topics = by_topic(partitions).into_iter();
        let topics = topics
            .map(|(name, partitions)| ListOffsetsTopic { name, partitions, ..Default::default() })
            .collect();
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: isolation as i8,
            topics,
            ..Default::default()
        };
        let response = self.call(address, |_| request).await?;
        let found: BTreeMap<_, _> = (response.topics.iter())
            .flat_map(|topic| {
                topic.partitions.iter().map(|entry| ((&*topic.name, entry.partition_index), entry))
            })
            .collect();
        let result = |(partition, ..): &Lookup| {
            let context = || format!("listing the offset of {partition}");
            let entry = (found.get(&(&*partition.topic, partition.partition)))
                .ok_or_else(|| Error::broker(context(), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, None))?;
            if entry.error_code == ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT && self.follows_java() {
                return Ok(None);
            }
            check(entry.error_code, context)
                .map_err(|error| self.interpret(Response::ListOffsets, error).about(&partition.topic))?;
            Ok((entry.offset >= 0).then_some(ListedOffset {
                offset: entry.offset,
                timestamp_ms: (entry.timestamp >= 0).then_some(entry.timestamp),
                leader_epoch: (entry.leader_epoch >= 0).then_some(entry.leader_epoch),
            }))
        };
        Ok(lookups.iter().map(result).collect())
    }
}
