//! DescribeProducers: the idempotent producers that a partition remembers.

use weir_metadata::acl::{Operation, Resource};
use weir_metadata::controller::validate_topic_name;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k61_describe_producers::{
    DescribeProducersRequest, DescribeProducersRequestTopicRequest, DescribeProducersResponse,
    PartitionResponse, ProducerState, TopicResponse,
};
use weir_storage::ActiveProducer;

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::Broker;
use crate::replica::Partition;
use crate::replica::errors::storage_code;
use crate::security::authorizer::denial_message;

/// The memory for one producer while it is copied out of the log and described.
const PRODUCER_BYTES: usize = size_of::<ActiveProducer>() + size_of::<ProducerState>();
/// The memory for one partition: its result, its producer count, and an error message that does not repeat
/// the topic name.
const PARTITION_BYTES: usize = size_of::<PartitionResponse>() + size_of::<usize>() + NOT_HOSTED.len();
/// The error message for partitions of a topic that does not exist.
const NOT_HOSTED: &str = "This server does not host this topic-partition.";

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(DescribeProducersRequest::decode)?;
    // The producer count of each requested partition. No more producers are copied than memory was leased
    // for.
    let mut counts = Vec::new();
    let named: usize = asked.topics.iter().map(|topic| topic.partition_indexes.len()).sum();
    let each = |topic: &DescribeProducersRequestTopicRequest| size_of::<TopicResponse>() + topic.name.len();
    let topics: usize = asked.topics.iter().map(each).sum();
    request.lease_more(named.saturating_mul(PARTITION_BYTES).saturating_add(topics)).await?;
    counts.reserve_exact(named);
    let mut messages: usize = 0;
    for topic in &asked.topics {
        if let Err(error) = validate_topic_name(&topic.name) {
            // Count the size of the error message once per partition, because each partition's result carries it and it
            // includes the topic name, which may be long.
            messages =
                messages.saturating_add(error.message.len().saturating_mul(topic.partition_indexes.len()));
        }
        for index in &topic.partition_indexes {
            counts.push(
                with_producer_state(&request.broker, &topic.name, *index, Partition::producer_count)
                    .await
                    .unwrap_or(0),
            );
        }
    }
    let producers = counts.iter().fold(0, |sum: usize, count| sum.saturating_add(*count));
    request.lease_more(producers.saturating_mul(PRODUCER_BYTES).saturating_add(messages)).await?;
    let mut counts = counts.into_iter();
    request.authorized();
    let mut topics = Vec::with_capacity(asked.topics.len());
    for topic in &asked.topics {
        let invalid = validate_topic_name(&topic.name).err().map(|error| (error.code, Some(error.message)));
        let invalid = invalid.or_else(|| {
            request
                .access()
                .check(Operation::Read, Resource::Topic(&topic.name))
                .err()
                .map(|code| (code, denial_message(code)))
        });
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for (index, most) in topic.partition_indexes.iter().zip(&mut counts) {
            partitions.push(match &invalid {
                Some((code, message)) => refused(*index, *code, message.clone()),
                None => describe(&request.broker, &topic.name, *index, most).await,
            });
        }
        topics.push(TopicResponse { name: topic.name.clone(), partitions, ..TopicResponse::default() });
    }
    let response = DescribeProducersResponse { topics, ..DescribeProducersResponse::default() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

fn refused(partition_index: i32, error_code: ErrorCode, error_message: Option<String>) -> PartitionResponse {
    PartitionResponse { partition_index, error_code, error_message, ..PartitionResponse::default() }
}

/// Runs `read`, which reads a partition's producer state. That state is guarded by the log's writer lock, so the call may
/// wait for the disk.
async fn with_producer_state<R>(
    broker: &Broker,
    topic: &str,
    index: i32,
    read: impl FnOnce(&Partition) -> R,
) -> Result<R, ErrorCode> {
    let partition = broker.replicas.topics.led_partition(topic, index, -1)?;
    partition.disk.write(|| Ok(read(&partition))).await.map_err(|error| storage_code(&error))
}

async fn describe(broker: &Broker, topic: &str, partition_index: i32, most: usize) -> PartitionResponse {
    let producers =
        match with_producer_state(broker, topic, partition_index, |it| it.active_producers(most)).await {
            Ok(producers) => producers,
            Err(code) => {
                let unknown = broker.replicas.topics.by_name(topic).is_none();
                let message = unknown.then(|| NOT_HOSTED.to_string());
                return refused(partition_index, code, message);
            }
        };
    let state = |producer: ActiveProducer| ProducerState {
        producer_id: producer.producer_id,
        producer_epoch: i32::from(producer.producer_epoch),
        last_sequence: producer.last_sequence,
        last_timestamp: producer.last_timestamp,
        coordinator_epoch: producer.coordinator_epoch,
        current_txn_start_offset: producer.current_txn_start_offset,
        ..ProducerState::default()
    };
    PartitionResponse {
        active_producers: producers.into_iter().map(state).collect(),
        ..refused(partition_index, ErrorCode::NONE, None)
    }
}
