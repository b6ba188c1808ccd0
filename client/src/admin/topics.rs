//! Creates, describes, extends and deletes topics.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use weir_protocol::messages::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreatePartitionsAssignment,
    CreatePartitionsRequest, CreatePartitionsTopic, CreateTopicsRequest, DeleteTopicsRequest, ErrorCode,
    MetadataResponseTopic,
};

use super::{Admin, Broker, ConfigResource, check, entry, metadata_request};
use crate::{Error, Result};

/// How long a successful change waits for all brokers to show it.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The first version of CreateTopics in which the broker applies its defaults (KIP-464, Kafka 2.4).
const DEFAULTS_VERSION: i16 = 4;

/// A topic to create. What is not set takes the broker's default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewTopic {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    replica_assignment: Vec<Vec<i32>>,
    configs: BTreeMap<String, String>,
    validate_only: bool,
}

impl NewTopic {
    /// Describes a topic to create with the broker's default partition count, replication factor and configs.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            partitions: None,
            replication_factor: None,
            replica_assignment: Vec::new(),
            configs: BTreeMap::new(),
            validate_only: false,
        }
    }

    /// The number of partitions. Default: the broker's `num.partitions`.
    #[must_use]
    pub fn partitions(self, count: i32) -> Self {
        Self { partitions: Some(count), ..self }
    }

    /// The number of replicas of each partition. Default: the broker's `default.replication.factor`.
    #[must_use]
    pub fn replication_factor(self, count: i16) -> Self {
        Self { replication_factor: Some(count), ..self }
    }

    /// The broker ids of each partition's replicas, preferred leader first. Do not combine it with a
    /// partition count or a replication factor.
    #[must_use]
    pub fn replica_assignment(self, replicas: impl IntoIterator<Item = Vec<i32>>) -> Self {
        Self { replica_assignment: replicas.into_iter().collect(), ..self }
    }

    /// Sets a topic config, such as `retention.ms`.
    #[must_use]
    pub fn config(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.configs.insert(name.into(), value.into());
        self
    }

    /// Only checks whether the topic could be created.
    #[must_use]
    pub fn validate_only(self, validate_only: bool) -> Self {
        Self { validate_only, ..self }
    }

    fn uses_defaults(&self) -> bool {
        self.replica_assignment.is_empty() && (self.partitions.is_none() || self.replication_factor.is_none())
    }

    fn request(&self, timeout_ms: i32) -> CreateTopicsRequest {
        let assignments = (0..).zip(&self.replica_assignment).map(|(partition_index, ids)| {
            CreatableReplicaAssignment { partition_index, broker_ids: ids.clone(), ..Default::default() }
        });
        let configs = self.configs.iter().map(|(name, value)| CreatableTopicConfig {
            name: name.clone(),
            value: Some(value.clone()),
            ..Default::default()
        });
        let topic = CreatableTopic {
            name: self.name.clone(),
            num_partitions: self.partitions.unwrap_or(-1),
            replication_factor: self.replication_factor.unwrap_or(-1),
            assignments: assignments.collect(),
            configs: configs.collect(),
            ..Default::default()
        };
        CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms,
            validate_only: self.validate_only,
            ..Default::default()
        }
    }
}

/// A request to add partitions to a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewPartitions {
    total: i32,
    replica_assignment: Option<Vec<Vec<i32>>>,
    validate_only: bool,
}

impl NewPartitions {
    /// Increases the number of partitions to `total`.
    pub fn increase_to(total: i32) -> Self {
        Self { total, replica_assignment: None, validate_only: false }
    }

    /// The broker ids of each added partition's replicas, preferred leader first. Default: the controller chooses.
    #[must_use]
    pub fn replica_assignment(self, replicas: impl IntoIterator<Item = Vec<i32>>) -> Self {
        Self { replica_assignment: Some(replicas.into_iter().collect()), ..self }
    }

    /// Only checks whether the partitions could be added.
    #[must_use]
    pub fn validate_only(self, validate_only: bool) -> Self {
        Self { validate_only, ..self }
    }
}

/// A topic and its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicDescription {
    /// The topic's name.
    pub name: String,
    /// The topic's id as Kafka prints it. `None` before Kafka 2.8.
    pub id: Option<String>,
    /// Whether the topic is internal, such as `__consumer_offsets`.
    pub is_internal: bool,
    /// The partitions, ordered by index.
    pub partitions: Vec<PartitionDescription>,
}

/// A partition's leader and replicas, as broker ids.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionDescription {
    /// The partition's index.
    pub partition: i32,
    /// The leader's id, or `None` while the partition is offline.
    pub leader: Option<i32>,
    /// All replicas, preferred leader first.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
    /// The replicas whose broker or log directory is down.
    pub offline_replicas: Vec<i32>,
}

impl TopicDescription {
    fn new(topic: MetadataResponseTopic) -> Self {
        let mut partitions: Vec<_> = (topic.partitions.into_iter())
            .map(|partition| PartitionDescription {
                partition: partition.partition_index,
                leader: (partition.leader_id >= 0).then_some(partition.leader_id),
                replicas: partition.replica_nodes,
                isr: partition.isr_nodes,
                offline_replicas: partition.offline_replicas,
            })
            .collect();
        partitions.sort_by_key(|partition| partition.partition);
        Self {
            name: topic.name.unwrap_or_default(),
            id: (!topic.topic_id.is_zero()).then(|| topic.topic_id.to_string()),
            is_internal: topic.is_internal,
            partitions,
        }
    }
}

impl Admin {
    /// Creates a topic, then waits up to 5 s until every reachable broker knows it.
    ///
    /// # Errors
    /// `TOPIC_ALREADY_EXISTS`, `INVALID_TOPIC_EXCEPTION`, `INVALID_PARTITIONS`, `INVALID_REPLICATION_FACTOR` and
    /// `INVALID_CONFIG`, among others.
    pub async fn create_topic(&self, topic: NewTopic) -> Result<()> {
        let context = &format!("creating topic {:?}", topic.name);
        let topic = &topic;
        self.at_controller(context, |controller| async move {
            let (version, outcome) = self.create_at(&controller, topic, context).await?;
            if outcome.is_err() && version < DEFAULTS_VERSION && topic.uses_defaults() {
                let topic = self.with_defaults(&controller, topic).await?;
                return self.create_at(&controller, &topic, context).await?.1;
            }
            outcome
        })
        .await?;
        if !topic.validate_only {
            self.propagate(&topic.name, |seen| !seen.partitions.is_empty()).await;
        }
        Ok(())
    }

    /// Sends CreateTopics, and returns the negotiated version with the broker's result for the topic.
    async fn create_at(
        &self,
        controller: &Broker,
        topic: &NewTopic,
        context: &str,
    ) -> Result<(i16, Result<()>)> {
        let mut version = 0;
        let build = |negotiated| {
            version = negotiated;
            topic.request(self.broker_timeout_ms())
        };
        let result = entry(context, self.cluster.call(&controller.address(), build).await?.topics)?;
        Ok((version, check(context, result.error_code, result.error_message)))
    }

    async fn with_defaults(&self, controller: &Broker, topic: &NewTopic) -> Result<NewTopic> {
        let configs = self.describe_config(&ConfigResource::Broker(controller.id)).await?;
        let text = |name: &str| configs.get(name).and_then(|entry| entry.value.as_deref());
        let topic = NewTopic {
            partitions: topic.partitions.or_else(|| text("num.partitions")?.parse().ok()),
            replication_factor: (topic.replication_factor)
                .or_else(|| text("default.replication.factor")?.parse().ok()),
            ..topic.clone()
        };
        if topic.uses_defaults() {
            let reason =
                "before Kafka 2.4, a new topic needs its number of partitions and its replication factor";
            return Err(Error::Unsupported(reason.to_owned()));
        }
        Ok(topic)
    }

    /// Deletes a topic and its records, then waits up to 5 s until no reachable broker lists it.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` and `TOPIC_DELETION_DISABLED`, among others.
    pub async fn delete_topic(&self, name: &str) -> Result<()> {
        let context = &format!("deleting topic {name:?}");
        let request = |_| DeleteTopicsRequest {
            topic_names: vec![name.to_owned()],
            timeout_ms: self.broker_timeout_ms(),
            ..Default::default()
        };
        self.at_controller(context, |controller| async move {
            let result = entry(context, self.cluster.call(&controller.address(), request).await?.responses)?;
            check(context, result.error_code, result.error_message)
        })
        .await?;
        self.propagate(name, |seen| seen.partitions.is_empty()).await;
        Ok(())
    }

    /// Adds partitions to a topic, then waits up to 5 s until every reachable broker knows them. Keys then map to other
    /// partitions than before.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`, and `INVALID_PARTITIONS` unless the number increases, among others.
    pub async fn create_partitions(&self, topic: &str, partitions: NewPartitions) -> Result<()> {
        let context = &format!("adding partitions to topic {topic:?}");
        let NewPartitions { total, replica_assignment, validate_only } = partitions;
        let assignment = |broker_ids| CreatePartitionsAssignment { broker_ids, ..Default::default() };
        let request = &CreatePartitionsRequest {
            topics: vec![CreatePartitionsTopic {
                name: topic.to_owned(),
                count: total,
                assignments: replica_assignment.map(|all| all.into_iter().map(assignment).collect()),
                ..Default::default()
            }],
            timeout_ms: self.broker_timeout_ms(),
            validate_only,
            ..Default::default()
        };
        self.at_controller(context, |controller| async move {
            let response = self.cluster.call(&controller.address(), |_| request.clone()).await?;
            let result = entry(context, response.results)?;
            check(context, result.error_code, result.error_message)
        })
        .await?;
        if !validate_only {
            self.propagate(topic, |seen| seen.partitions.len() as i64 >= total.into()).await;
        }
        Ok(())
    }

    /// All topics that the client may describe, including internal ones, ordered by name.
    pub async fn list_topics(&self) -> Result<Vec<TopicDescription>> {
        let response = self.retry("listing topics", || self.metadata(None)).await?;
        let mut topics: Vec<_> = response.topics.into_iter().map(TopicDescription::new).collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// Describes one topic. This never creates it.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` if it does not exist.
    pub async fn describe_topic(&self, name: &str) -> Result<TopicDescription> {
        let context = &format!("describing topic {name:?}");
        self.retry(context, || async {
            let topic = entry(context, self.metadata(Some(&[name])).await?.topics)?;
            check(context, topic.error_code, None)?;
            Ok(TopicDescription::new(topic))
        })
        .await
    }

    /// Waits until each broker's metadata of `topic` satisfies `is_applied`, so that the caller's next request sees the
    /// change. The change is already durable, so a slow or unreachable broker is not an error.
    async fn propagate(&self, topic: &str, is_applied: impl Fn(&MetadataResponseTopic) -> bool) {
        let is_done = |seen: &MetadataResponseTopic| {
            is_applied(seen) || seen.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED
        };
        let metadata = self.cluster.metadata();
        let waits = metadata.brokers.values().map(|address| async {
            let mut pause = Duration::from_millis(5);
            while let Ok(response) = self.cluster.call(address, |_| metadata_request(Some(&[topic]))).await
                && !response.topics.iter().all(is_done)
            {
                sleep(pause).await;
                pause = (pause * 2).min(Duration::from_millis(200));
            }
        });
        if timeout(PROPAGATION_TIMEOUT, join_all(waits)).await.is_err() {
            tracing::debug!(topic, "not all brokers show the change yet");
        }
    }
}
