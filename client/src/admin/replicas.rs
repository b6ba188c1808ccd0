//! Elects preferred leaders, moves replicas between brokers, and reports the replicas' sizes.

use std::collections::BTreeMap;

use weir_protocol::messages::{
    AlterPartitionReassignmentsRequest, DescribableLogDirTopic, DescribeLogDirsRequest, ElectLeadersRequest,
    ElectLeadersRequestTopicPartitions, ErrorCode, ListPartitionReassignmentsRequest, ReassignablePartition,
    ReassignableTopic,
};

use super::{Admin, check, entry, indexes_by_topic};
use crate::partition::by_topic;
use crate::{Result, TopicPartition};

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
            for topic in results.await? {
                for result in topic.partition_result {
                    if result.error_code != ErrorCode::ELECTION_NOT_NEEDED {
                        let partition = TopicPartition::new(&*topic.topic, result.partition_id);
                        let context = format!("electing the leader of {partition}");
                        outcomes.insert(partition, check(&context, result.error_code, result.error_message));
                    }
                }
            }
        }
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
            let topics = topics.await?;
            let found: BTreeMap<_, _> = (topics.iter())
                .flat_map(|topic| topic.partitions.iter().map(|it| ((&*topic.name, it.partition_index), it)))
                .collect();
            for (partition, _) in chunk {
                let context = format!("reassigning {partition}");
                let outcome = entry(&context, found.get(&(&*partition.topic, partition.partition)))
                    .and_then(|result| check(&context, result.error_code, result.error_message.clone()));
                outcomes.insert(partition.clone(), outcome);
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
        const OPERATION: &str = "describing the sizes of replicas";
        let topic = |(topic, partitions)| DescribableLogDirTopic { topic, partitions, ..Default::default() };
        let topics = Some(indexes_by_topic(partitions).map(topic).collect());
        let request = DescribeLogDirsRequest { topics, ..Default::default() };
        let response = self.retry(OPERATION, || self.call_broker(Some(broker_id), &request)).await?;
        check(OPERATION, response.error_code, None)?;
        let mut sizes = BTreeMap::new();
        for topic in response.results.into_iter().flat_map(|dir| dir.topics) {
            // A future replica is a copy that is on its way to another log directory.
            for replica in topic.partitions.iter().filter(|replica| !replica.is_future_key) {
                let partition = TopicPartition::new(&*topic.name, replica.partition_index);
                sizes.extend(u64::try_from(replica.partition_size).ok().map(|bytes| (partition, bytes)));
            }
        }
        Ok(sizes)
    }
}
