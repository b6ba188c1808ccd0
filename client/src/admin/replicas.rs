//! Elects preferred leaders, moves replicas between brokers, and reports the replicas' sizes.

use std::collections::{BTreeMap, BTreeSet};

use weir_protocol::messages::{
    AlterPartitionReassignmentsRequest, DescribableLogDirTopic, DescribeLogDirsRequest,
    DescribeLogDirsResult, DescribeLogDirsTopic, ElectLeadersRequest, ElectLeadersRequestTopicPartitions,
    ErrorCode, ListPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};

use super::outcomes::{ByPartition, in_order};
use super::{Admin, check, indexes_by_topic};
use crate::partition::by_topic;
use crate::{Error, Result, TopicPartition};

/// The most partitions in one request to the controller, which refuses to write more than 10,000 records for a request.
const PARTITIONS_PER_REQUEST: usize = 1000;

/// A reassignment that is in progress (KIP-455), as broker ids.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reassignment {
    /// All replicas, including those that are being added or removed.
    pub replicas: Vec<i32>,
    /// The replicas that are being added.
    pub adding: Vec<i32>,
    /// The replicas that are removed once the added ones are in sync.
    pub removing: Vec<i32>,
}

impl Reassignment {
    /// The replicas that the partition will have, preferred leader first.
    pub fn target(&self) -> Vec<i32> {
        self.replicas.iter().copied().filter(|id| !self.removing.contains(id)).collect()
    }
}

impl Admin {
    /// Makes the first replica of each partition its leader. `None` selects all partitions. Needs Kafka 2.2 or newer.
    ///
    /// The result leaves out the partitions that already have that leader. An inner error, usually
    /// `PREFERRED_LEADER_NOT_AVAILABLE`, means that the partition has kept its leader.
    pub async fn elect_preferred_leaders(
        &self,
        partitions: Option<&[TopicPartition]>,
    ) -> Result<BTreeMap<TopicPartition, Result<()>>> {
        const OPERATION: &str = "electing leaders";
        let chunks = match partitions {
            Some(partitions) => partitions.chunks(PARTITIONS_PER_REQUEST).map(Some).collect(),
            None => vec![None],
        };
        let mut outcomes = BTreeMap::new();
        for chunk in chunks {
            let topic = |(topic, partitions)| ElectLeadersRequestTopicPartitions {
                topic,
                partitions,
                ..Default::default()
            };
            let request = &ElectLeadersRequest {
                topic_partitions: chunk.map(|chunk| indexes_by_topic(chunk).map(topic).collect()),
                timeout_ms: self.broker_timeout_ms(),
                ..Default::default()
            };
            let results = self.at_controller(OPERATION, |controller| async move {
                let response = self.cluster.call(&controller.address(), |_| request).await?;
                check(OPERATION, response.error_code, None).map(|()| response.replica_election_results)
            });
            let results = results.await.map(|topics| {
                let entries = (topics.iter()).flat_map(|topic| {
                    topic.partition_result.iter().map(|it| (&topic.topic, it.partition_id, it))
                });
                let listed = entries.clone().map(|(topic, index, _)| TopicPartition::new(&**topic, index));
                let partitions = chunk.map_or_else(|| listed.collect(), <[_]>::to_vec);
                let results = in_order("electing the leader", &partitions, entries, |context, _, it| {
                    check(context, it.error_code, it.error_message.clone())
                });
                partitions.into_iter().zip(results).collect()
            });
            if !add_chunk(&mut outcomes, results, partitions.unwrap_or_default())? {
                break;
            }
        }
        let is_unneeded = |error: &Error| error.code() == Some(ErrorCode::ELECTION_NOT_NEEDED);
        outcomes.retain(|_, outcome| !outcome.as_ref().is_err_and(is_unneeded));
        Ok(outcomes)
    }

    /// Starts to move each partition to the given brokers, preferred leader first. `None` cancels the partition's
    /// reassignment. Needs Kafka 2.4 or newer.
    ///
    /// An inner error, such as `INVALID_REPLICA_ASSIGNMENT` or `NO_REASSIGNMENT_IN_PROGRESS`, concerns only its partition.
    pub async fn alter_reassignments(
        &self,
        targets: &[(TopicPartition, Option<Vec<i32>>)],
    ) -> Result<BTreeMap<TopicPartition, Result<()>>> {
        const OPERATION: &str = "reassigning partitions";
        let mut outcomes = BTreeMap::new();
        for chunk in targets.chunks(PARTITIONS_PER_REQUEST) {
            let partitions = chunk.iter().map(|(partition, replicas)| {
                let (partition_index, replicas) = (partition.partition, replicas.clone());
                (
                    partition.topic.clone(),
                    ReassignablePartition { partition_index, replicas, ..Default::default() },
                )
            });
            let topic = |(name, partitions)| ReassignableTopic { name, partitions, ..Default::default() };
            let request = &AlterPartitionReassignmentsRequest {
                topics: by_topic(partitions).into_iter().map(topic).collect(),
                timeout_ms: self.broker_timeout_ms(),
                ..Default::default()
            };
            let topics = self.at_controller(OPERATION, |controller| async move {
                let response = self.cluster.call(&controller.address(), |_| request).await?;
                check(OPERATION, response.error_code, response.error_message).map(|()| response.responses)
            });
            let results = topics.await.map(|topics| {
                let entries = (topics.iter()).flat_map(|topic| {
                    topic.partitions.iter().map(|it| (&topic.name, it.partition_index, it))
                });
                let partitions = Vec::from_iter(chunk.iter().map(|(partition, _)| partition.clone()));
                let results = in_order("reassigning the replicas", &partitions, entries, |context, _, it| {
                    check(context, it.error_code, it.error_message.clone())
                });
                partitions.into_iter().zip(results).collect()
            });
            if !add_chunk(&mut outcomes, results, targets.iter().map(|(partition, _)| partition))? {
                break;
            }
        }
        Ok(outcomes)
    }

    /// All reassignments that are in progress. Needs Kafka 2.4 or newer.
    pub async fn list_reassignments(&self) -> Result<BTreeMap<TopicPartition, Reassignment>> {
        const OPERATION: &str = "listing reassignments";
        let request = |_| ListPartitionReassignmentsRequest {
            topics: None,
            timeout_ms: self.broker_timeout_ms(),
            ..Default::default()
        };
        let topics = self.at_controller(OPERATION, |controller| async move {
            let response = self.cluster.call(&controller.address(), request).await?;
            check(OPERATION, response.error_code, response.error_message).map(|()| response.topics)
        });
        let mut found = BTreeMap::new();
        for topic in topics.await? {
            for it in topic.partitions {
                let reassignment = Reassignment {
                    replicas: it.replicas,
                    adding: it.adding_replicas,
                    removing: it.removing_replicas,
                };
                found.insert(TopicPartition::new(&*topic.name, it.partition_index), reassignment);
            }
        }
        Ok(found)
    }

    /// The bytes that these partitions take on the disks of an active broker, without their segments in remote storage. A
    /// partition without an online replica on that broker is left out. Needs Describe on the cluster.
    pub async fn describe_replica_sizes(
        &self,
        broker_id: i32,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, u64>> {
        let mut sizes = BTreeMap::new();
        for topic in
            self.describe_log_dirs(broker_id, partitions).await?.into_iter().flat_map(|dir| dir.topics)
        {
            // A future replica is a copy that is on its way to another log directory.
            for replica in topic.partitions.iter().filter(|replica| !replica.is_future_key) {
                let partition = TopicPartition::new(&*topic.name, replica.partition_index);
                sizes.extend(u64::try_from(replica.partition_size).ok().map(|bytes| (partition, bytes)));
            }
        }
        Ok(sizes)
    }

    /// Each log directory of an active broker, with those of `partitions` that are in it or on their way to it.
    #[doc(hidden)]
    pub async fn describe_replica_dirs(
        &self,
        broker_id: i32,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<String, BTreeSet<TopicPartition>>> {
        let replicas = |topic: &DescribeLogDirsTopic| {
            Vec::from_iter(
                topic.partitions.iter().map(|it| TopicPartition::new(&*topic.name, it.partition_index)),
            )
        };
        let dirs = self.describe_log_dirs(broker_id, partitions).await?.into_iter();
        Ok(dirs.map(|dir| (dir.log_dir, dir.topics.iter().flat_map(replicas).collect())).collect())
    }

    async fn describe_log_dirs(
        &self,
        broker_id: i32,
        partitions: &[TopicPartition],
    ) -> Result<Vec<DescribeLogDirsResult>> {
        let operation = &format!("describing the log directories of broker {broker_id}");
        let topic = |(topic, partitions)| DescribableLogDirTopic { topic, partitions, ..Default::default() };
        let topics = Some(indexes_by_topic(partitions).map(topic).collect());
        let request = DescribeLogDirsRequest { topics, ..Default::default() };
        let response = self.retry(operation, || self.call_broker(Some(broker_id), &request)).await?;
        check(operation, response.error_code, None).map(|()| response.results)
    }
}

/// Adds the results of one of several requests, and returns whether to send the next. If a later request fails, its error becomes
/// the result of each remaining partition, so that it does not hide what the earlier ones have changed.
fn add_chunk<'a>(
    outcomes: &mut ByPartition<()>,
    results: Result<ByPartition<()>>,
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
) -> Result<bool> {
    match results {
        Ok(results) => outcomes.extend(results),
        Err(error) if outcomes.is_empty() => return Err(error),
        Err(error) => {
            for partition in partitions {
                outcomes.entry(partition.clone()).or_insert_with(|| Err(error.clone()));
            }
            return Ok(false);
        }
    }
    Ok(true)
}
