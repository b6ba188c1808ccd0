//! The Produce request with which the broker writes one batch of its own to a partition's leader.

use std::time::Duration;

use weir_protocol::messages::k00_produce::{
    PartitionProduceData, PartitionProduceResponse, TopicProduceData,
};
use weir_protocol::messages::{ProduceRequest, ProduceResponse};
use weir_protocol::wire::Uuid;

/// Builds a request with `acks=all`. `timeout` is how long the leader waits for its followers.
pub(crate) fn request(
    topic: &str,
    topic_id: Uuid,
    index: i32,
    batch: Vec<u8>,
    timeout: Duration,
) -> ProduceRequest {
    let partition_data = vec![PartitionProduceData { index, records: Some(batch), ..Default::default() }];
    let topic = TopicProduceData { name: topic.to_owned(), topic_id, partition_data, ..Default::default() };
    ProduceRequest {
        acks: -1,
        timeout_ms: timeout.as_millis() as i32,
        topic_data: vec![topic],
        ..Default::default()
    }
}

/// Returns the result for the request's only partition, unless the leader has omitted it.
pub(crate) fn partition_result(response: &ProduceResponse) -> Option<&PartitionProduceResponse> {
    response.responses.first()?.partition_responses.first()
}
