//! DescribeQuorum on a standalone server, which is the only voter of its metadata log.

use std::sync::Arc;

use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k55_describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, DescribeQuorumResponseListener,
    DescribeQuorumResponsePartitionData, DescribeQuorumResponseReplicaState, DescribeQuorumResponseTopicData,
    Node,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::{Broker, StandaloneRole};
use crate::cluster::quorum::TOPIC;
use crate::runtime::now_ms;

/// The memory for the result and error message of an unknown partition.
const PARTITION_BYTES: usize = size_of::<DescribeQuorumResponsePartitionData>() + 64;

/// Handles DescribeQuorum. It describes the metadata partition, and reports any other as unknown.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(DescribeQuorumRequest::decode)?;
    let version = request.version;
    let partitions: usize = asked.topics.iter().map(|topic| topic.partitions.len()).sum();
    let names: usize = asked.topics.iter().map(|topic| topic.topic_name.len()).sum();
    request.lease_more((asked.topics.len() + partitions).saturating_mul(PARTITION_BYTES) + names).await?;
    let is_metadata = matches!(asked.topics.as_slice(), [topic]
        if topic.topic_name == TOPIC && matches!(topic.partitions.as_slice(), [partition] if partition.partition_index == 0));
    let response = if is_metadata {
        quorum(&request.broker, &role, version)
    } else {
        let topics = asked.topics.iter().map(|topic| DescribeQuorumResponseTopicData {
            topic_name: topic.topic_name.clone(),
            partitions: topic
                .partitions
                .iter()
                .map(|partition| DescribeQuorumResponsePartitionData {
                    partition_index: partition.partition_index,
                    error_code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    error_message: Some("This server does not host this topic-partition.".to_string()),
                    ..DescribeQuorumResponsePartitionData::default()
                })
                .collect(),
            ..DescribeQuorumResponseTopicData::default()
        });
        DescribeQuorumResponse { topics: topics.collect(), ..DescribeQuorumResponse::default() }
    };
    Ok(Some(request.respond(|w| response.encode(w, version)).await?))
}

fn quorum(broker: &Broker, role: &StandaloneRole, version: i16) -> DescribeQuorumResponse {
    let log = &broker.metadata.log;
    let now_ms = if version >= 1 { now_ms() } else { -1 };
    let voter = DescribeQuorumResponseReplicaState {
        replica_id: broker.node.id,
        replica_directory_id: role.voter_directory_id,
        log_end_offset: log.log_end_offset().get(),
        last_fetch_timestamp: now_ms,
        last_caught_up_timestamp: now_ms,
        ..DescribeQuorumResponseReplicaState::default()
    };
    let partition = DescribeQuorumResponsePartitionData {
        partition_index: 0,
        leader_id: broker.node.id,
        leader_epoch: role.metadata_epoch,
        high_watermark: log.high_watermark().get(),
        current_voters: vec![voter],
        ..DescribeQuorumResponsePartitionData::default()
    };
    let listeners = broker.network.listeners.iter().map(|listener| DescribeQuorumResponseListener {
        name: listener.name.clone(),
        host: listener.host.clone(),
        port: listener.port,
        ..DescribeQuorumResponseListener::default()
    });
    let node = Node { node_id: broker.node.id, listeners: listeners.collect(), ..Node::default() };
    DescribeQuorumResponse {
        topics: vec![DescribeQuorumResponseTopicData {
            topic_name: TOPIC.to_string(),
            partitions: vec![partition],
            ..DescribeQuorumResponseTopicData::default()
        }],
        nodes: if version >= 2 { vec![node] } else { Vec::new() },
        ..DescribeQuorumResponse::default()
    }
}
