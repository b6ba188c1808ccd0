//! OffsetForLeaderEpoch: returns the end offset of a leader epoch, from which a client detects log
//! truncation.

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k23_offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderEpochResponseEpochEndOffset,
    OffsetForLeaderPartition, OffsetForLeaderTopic, OffsetForLeaderTopicResult,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::Broker;

/// Handles OffsetForLeaderEpoch from the leader epochs that the logs hold in memory.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(OffsetForLeaderEpochRequest::decode)?;
    let partitions: usize = asked.topics.iter().map(|topic| topic.partitions.len()).sum();
    let each = |topic: &OffsetForLeaderTopic| size_of::<OffsetForLeaderTopicResult>() + topic.topic.len();
    let topics: usize = asked.topics.iter().map(each).sum();
    let partitions = partitions.saturating_mul(size_of::<OffsetForLeaderEpochResponseEpochEndOffset>());
    request.lease_more(partitions.saturating_add(topics)).await?;
    let access = request.access();
    let is_broker = access.allows(Operation::ClusterAction, Resource::Cluster);
    let topics = asked.topics.iter().map(|topic| {
        let name = topic.topic.as_str();
        let permitted = if is_broker {
            Ok(name)
        } else {
            access.check(Operation::Describe, Resource::Topic(name)).map(|()| name)
        };
        let partitions = topic.partitions.iter();
        OffsetForLeaderTopicResult {
            topic: topic.topic.clone(),
            partitions: partitions
                .map(|asked| end_offset(&request.broker, permitted, asked, request.version))
                .collect(),
            ..OffsetForLeaderTopicResult::default()
        }
    });
    let response =
        OffsetForLeaderEpochResponse { topics: topics.collect(), ..OffsetForLeaderEpochResponse::default() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

fn end_offset(
    broker: &Broker,
    topic: Result<&str, ErrorCode>,
    asked: &OffsetForLeaderPartition,
    version: i16,
) -> OffsetForLeaderEpochResponseEpochEndOffset {
    const UNDEFINED: (i32, i64) = (-1, -1);
    let found = topic
        .and_then(|topic| {
            broker.replicas.topics.led_partition(topic, asked.partition, asked.current_leader_epoch)
        })
        .map(|partition| partition.end_offset_for_epoch(asked.leader_epoch).unwrap_or(UNDEFINED));
    let (error_code, (leader_epoch, end_offset)) = match found {
        Ok(found) => (ErrorCode::NONE, found),
        Err(code) => (code, UNDEFINED),
    };
    OffsetForLeaderEpochResponseEpochEndOffset {
        error_code,
        partition: asked.partition,
        leader_epoch: if version >= 1 { leader_epoch } else { -1 },
        end_offset,
        ..OffsetForLeaderEpochResponseEpochEndOffset::default()
    }
}
