//! The cluster's metadata in full, as other clients show it to applications.

use weir_protocol::messages::{ErrorCode, MetadataRequest, MetadataRequestTopic, MetadataResponseTopic};

use super::Cluster;
use crate::Result;

/// The brokers and topics of a cluster, as one Metadata response describes them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterInfo {
    /// The cluster's id.
    pub cluster_id: Option<String>,
    /// The broker that accepts admin requests, or -1.
    pub controller_id: i32,
    /// The live brokers.
    pub brokers: Vec<BrokerInfo>,
    /// The topics that were asked for, including those with an error.
    pub topics: Vec<TopicInfo>,
}

/// A live broker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerInfo {
    /// The broker's `node.id`.
    pub id: i32,
    /// The advertised host.
    pub host: String,
    /// The advertised port.
    pub port: i32,
    /// The broker's `broker.rack`.
    pub rack: Option<String>,
}

/// A topic's metadata, or the error that the broker returned for the topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicInfo {
    /// The topic's name.
    pub name: String,
    /// The error code that the broker returned for this topic.
    pub error: ErrorCode,
    /// Whether the topic is internal, such as `__consumer_offsets`.
    pub is_internal: bool,
    /// The partitions, ordered by index.
    pub partitions: Vec<PartitionInfo>,
}

/// A partition's replicas, by broker id.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionInfo {
    /// The partition's index.
    pub partition: i32,
    /// The error code that the Metadata response gave for this partition.
    pub error: ErrorCode,
    /// The broker id of the partition's leader, or -1 if it has none.
    pub leader: i32,
    /// The broker ids of all of the partition's replicas.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
    /// The replicas that are offline.
    pub offline: Vec<i32>,
}

impl Cluster {
    /// Describes `topics`, or all topics. It leaves the cached metadata as it is.
    pub(crate) async fn info(&self, topics: Option<&[String]>, auto_create: bool) -> Result<ClusterInfo> {
        let topic = |name: &String| MetadataRequestTopic { name: Some(name.clone()), ..Default::default() };
        let request = MetadataRequest {
            topics: topics.map(|names| names.iter().map(topic).collect()),
            allow_auto_topic_creation: auto_create,
            ..Default::default()
        };
        let response = self.call_any(|_| request.clone()).await?;
        let brokers = response.brokers.into_iter().map(|broker| BrokerInfo {
            id: broker.node_id,
            host: broker.host,
            port: broker.port,
            rack: broker.rack,
        });
        Ok(ClusterInfo {
            cluster_id: response.cluster_id,
            controller_id: response.controller_id,
            brokers: brokers.collect(),
            topics: response.topics.into_iter().filter_map(topic_info).collect(),
        })
    }
}

fn topic_info(topic: MetadataResponseTopic) -> Option<TopicInfo> {
    let partitions = topic.partitions.into_iter().map(|partition| PartitionInfo {
        partition: partition.partition_index,
        error: partition.error_code,
        leader: partition.leader_id,
        replicas: partition.replica_nodes,
        isr: partition.isr_nodes,
        offline: partition.offline_replicas,
    });
    let mut partitions: Vec<_> = partitions.collect();
    partitions.sort_by_key(|partition| partition.partition);
    Some(TopicInfo { name: topic.name?, error: topic.error_code, is_internal: topic.is_internal, partitions })
}
