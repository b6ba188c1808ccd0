//! Deletes the oldest records of partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_protocol::messages::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic, ErrorCode, OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use super::outcomes::{ByPartition, in_order};
use super::{Admin, check};
use crate::cluster::{Address, Metadata};
use crate::partition::by_topic;
use crate::{Error, Result, TopicPartition};

const OPERATION: &str = "deleting records";

/// Identifies the log in which the offset of a deletion was chosen. In a topic that was created again, or after an unclean
/// election, other records can have the same offsets.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct SeenLog {
    /// As in [`TopicDescription::id`](super::TopicDescription::id).
    pub topic_id: Option<String>,
    /// The epoch of the leader that reported the log's end.
    pub leader_epoch: Option<i32>,
}

impl SeenLog {
    /// The seen epoch, if the present leader can be asked where it ends. Before Kafka 2.4, the metadata has no reliable epoch.
    fn checkable_epoch(&self, current_leader_epoch: i32) -> Option<i32> {
        self.leader_epoch.filter(|_| current_leader_epoch >= 0)
    }
}

type Deletions = BTreeMap<TopicPartition, (i64, SeenLog)>;

impl Admin {
    /// Deletes each partition's records before its offset, and returns each partition's new log start offset or its error, such
    /// as `OFFSET_OUT_OF_RANGE` beyond the high watermark or `POLICY_VIOLATION` for a compacted topic. After
    /// [`Error::Timeout`], the partition's records may be deleted or not.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` or a negative offset, among others. After an outer error, nothing is deleted.
    pub async fn delete_records(
        &self,
        before: &[(TopicPartition, i64)],
    ) -> Result<BTreeMap<TopicPartition, Result<i64>>> {
        let mut deletions = Deletions::new();
        for (partition, offset) in before {
            let other = deletions.insert(partition.clone(), (*offset, SeenLog::default()));
            if other.is_some_and(|(other, _)| other != *offset) {
                return Err(Error::Usage(format!("{partition} is given twice, with different offsets")));
            }
        }
        self.delete_seen_records(&deletions).await
    }

    /// As [`Self::delete_records`], but each attempt first checks that the leader still has the log that was seen.
    #[doc(hidden)]
    pub async fn delete_seen_records(&self, deletions: &Deletions) -> Result<ByPartition<i64>> {
        // A negative offset is rejected: the broker takes -1 to mean all records, but it is also a common value for an
        // unknown offset.
        if let Some((partition, (offset, _))) = deletions.iter().find(|(_, (offset, _))| *offset < 0) {
            return Err(Error::Usage(format!("the offset {offset} for {partition} is negative")));
        }
        let at_leader = |leader: Address, led: Vec<TopicPartition>, metadata: Arc<Metadata>| async move {
            let mut refusals = self.find_replaced_logs(&leader, &led, deletions, &metadata).await?;
            let intact = Vec::from_iter(led.iter().filter(|it| !refusals.contains_key(it)).cloned());
            let mut starts =
                self.delete_records_at(&leader, &intact, deletions, &metadata).await?.into_iter();
            Ok(led.iter().filter_map(|it| refusals.remove(it).map(Err).or_else(|| starts.next())).collect())
        };
        self.at_leaders(OPERATION, &Vec::from_iter(deletions.keys().cloned()), at_leader).await
    }

    /// The partitions whose records before the deletion's offset are not known to be those that were seen.
    async fn find_replaced_logs(
        &self,
        leader: &Address,
        partitions: &[TopicPartition],
        deletions: &Deletions,
        metadata: &Metadata,
    ) -> Result<BTreeMap<TopicPartition, Error>> {
        let replaced = |partition: &TopicPartition, cause: &str| {
            Error::Usage(format!("{cause} since {partition} was examined, so its records were not deleted"))
        };
        let (mut refusals, mut asked, mut entries) = (BTreeMap::new(), Vec::new(), Vec::new());
        for partition in partitions {
            let (seen, current_leader_epoch) = (&deletions[partition].1, metadata.leader(partition)?.0.epoch);
            let topic_id = metadata.topics.get(&partition.topic).map(|topic| topic.id.to_string());
            if seen.topic_id.is_some() && seen.topic_id != topic_id {
                refusals.insert(partition.clone(), replaced(partition, "the topic has been created again"));
            } else if let Some(leader_epoch) = seen.checkable_epoch(current_leader_epoch) {
                let entry = OffsetForLeaderPartition {
                    partition: partition.partition,
                    current_leader_epoch,
                    leader_epoch,
                    ..Default::default()
                };
                asked.push(partition.clone());
                entries.push((partition.topic.clone(), entry));
            }
        }
        if asked.is_empty() {
            return Ok(refusals);
        }
        let topic = |(topic, partitions)| OffsetForLeaderTopic { topic, partitions, ..Default::default() };
        let topics = by_topic(entries).into_iter().map(topic).collect();
        let request = OffsetForLeaderEpochRequest { replica_id: -1, topics, ..Default::default() };
        let topics = self.cluster.call(leader, |_| request).await?.topics;
        let entries =
            topics.iter().flat_map(|it| it.partitions.iter().map(|end| (&it.topic, end.partition, end)));
        let results = in_order("checking the log", &asked, entries, |context, partition, end| {
            check(context, end.error_code, None)?;
            match end.end_offset >= deletions[partition].0 {
                true => Ok(()),
                false => Err(replaced(partition, "a new leader has truncated the log")),
            }
        });
        refusals.extend(asked.into_iter().zip(results).filter_map(|(it, result)| Some((it, result.err()?))));
        Ok(refusals)
    }

    async fn delete_records_at(
        &self,
        leader: &Address,
        partitions: &[TopicPartition],
        deletions: &Deletions,
        metadata: &Metadata,
    ) -> Result<Vec<Result<i64>>> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let entries = partitions.iter().map(|it| {
            let (partition_index, offset) = (it.partition, deletions[it].0);
            (it.topic.clone(), DeleteRecordsPartition { partition_index, offset, ..Default::default() })
        });
        let topics = (by_topic(entries).into_iter())
            .map(|(name, partitions)| DeleteRecordsTopic { name, partitions, ..Default::default() })
            .collect();
        let request =
            DeleteRecordsRequest { topics, timeout_ms: self.broker_timeout_ms(), ..Default::default() };
        let topics = self.cluster.call(leader, |_| request).await?.topics;
        let entries = topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it.partition_index, it)));
        Ok(in_order(OPERATION, partitions, entries, |context, partition, result| {
            let (offset, seen) = &deletions[partition];
            let context = format!("{context} before offset {offset}");
            let has_records = seen.checkable_epoch(metadata.leader(partition)?.0.epoch).is_some();
            if result.error_code == ErrorCode::OFFSET_OUT_OF_RANGE && has_records {
                // The high watermark of a new leader lags until its followers have fetched, so this is retried.
                return Err(Error::broker(context, ErrorCode::OFFSET_NOT_AVAILABLE, None));
            }
            check(&context, result.error_code, None)?;
            if result.low_watermark < 0 {
                let message = Some("the response has no log start offset".to_owned());
                return Err(Error::broker(context, ErrorCode::UNKNOWN_SERVER_ERROR, message));
            }
            Ok(result.low_watermark)
        }))
    }
}
