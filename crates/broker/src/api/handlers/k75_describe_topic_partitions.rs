//! DescribeTopicPartitions: topics in the order of their names, a limited number of partitions at a time (KIP-966).

use std::collections::BTreeSet;

use weir_metadata::acl::{Operation, Resource};
use weir_metadata::controller::validate_topic_name;
use weir_metadata::image::{MetadataImage, NO_LEADER, Partition, TopicImage};
use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k75_describe_topic_partitions::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsRequestCursor, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponseCursor, DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::replica::is_internal;
use crate::security::authorizer::{Access, OPERATIONS_NOT_ASKED};

/// The memory for one partition in the response, assuming that it has a single replica.
const PARTITION_BYTES: usize = size_of::<DescribeTopicPartitionsResponsePartition>() + 3 * 16;
/// The memory for each further replica of a partition in the response. It may appear in all five of the partition's replica
/// lists.
const REPLICA_BYTES: usize = 5 * 8;
/// The memory for a topic in the response, including its name and its entry in the set of requested names.
const TOPIC_BYTES: usize = size_of::<DescribeTopicPartitionsResponseTopic>() + 249 + 64;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(DescribeTopicPartitionsRequest::decode)?;
    let image = request.broker.image();
    let most = request.broker.config.load().get(keys::MAX_REQUEST_PARTITION_SIZE_LIMIT);
    let limit = usize::try_from(asked.response_partition_limit.min(most)).unwrap_or(0).max(1);
    // Each existing topic has at least one partition, so the response's partition limit also bounds its number of topics.
    let partitions = limit.min(image.topics().partition_count());
    let topics = if asked.topics.is_empty() { partitions } else { asked.topics.len() };
    let all = image.topics().iter().flat_map(|topic| topic.partitions());
    let replicas = request.broker.role.member().and_then(|_| all.map(|it| it.replicas.len()).max());
    let partition_bytes = PARTITION_BYTES + replicas.unwrap_or(1).saturating_sub(1) * REPLICA_BYTES;
    request.lease_more(partitions * partition_bytes + topics.saturating_mul(TOPIC_BYTES)).await?;
    let access = request.access();
    let response =
        if check(&asked).is_ok() { page(&request, &image, &access, &asked, limit) } else { refused(&asked) };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

/// Checks that the request's cursor, if it has one, names a requested topic and a non-negative partition index.
fn check(asked: &DescribeTopicPartitionsRequest) -> Result<(), ErrorCode> {
    match &asked.cursor {
        None => Ok(()),
        Some(cursor) => {
            let is_asked =
                asked.topics.is_empty() || asked.topics.iter().any(|topic| topic.name == cursor.topic_name);
            if is_asked && cursor.partition_index >= 0 { Ok(()) } else { Err(ErrorCode::INVALID_REQUEST) }
        }
    }
}

/// The response to an invalid request. It has no top-level error code, so each topic carries INVALID_REQUEST.
fn refused(asked: &DescribeTopicPartitionsRequest) -> DescribeTopicPartitionsResponse {
    let topics = asked.topics.iter().map(|topic| DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode::INVALID_REQUEST,
        name: Some(topic.name.clone()),
        topic_authorized_operations: OPERATIONS_NOT_ASKED,
        ..DescribeTopicPartitionsResponseTopic::default()
    });
    DescribeTopicPartitionsResponse { topics: topics.collect(), ..DescribeTopicPartitionsResponse::default() }
}

fn page(
    request: &Request,
    image: &MetadataImage,
    access: &Access,
    asked: &DescribeTopicPartitionsRequest,
    limit: usize,
) -> DescribeTopicPartitionsResponse {
    let cursor = asked.cursor.as_ref();
    let from = cursor.map_or("", |cursor| cursor.topic_name.as_str());
    let mut page = Page {
        request,
        image,
        access,
        cursor,
        left: limit,
        response: DescribeTopicPartitionsResponse::default(),
    };
    if asked.topics.is_empty() {
        for topic in image.topics().iter_from(from) {
            if access.allows(Operation::Describe, Resource::Topic(topic.name())) && !page.add(topic.name()) {
                break;
            }
        }
    } else {
        let names: BTreeSet<&str> =
            asked.topics.iter().map(|topic| topic.name.as_str()).filter(|name| *name >= from).collect();
        let mut has_capacity = true;
        for name in names {
            match access.check(Operation::Describe, Resource::Topic(name)) {
                Ok(()) => has_capacity = has_capacity && page.add(name),
                Err(error_code) => page.response.topics.push(DescribeTopicPartitionsResponseTopic {
                    error_code,
                    name: Some(name.to_string()),
                    topic_authorized_operations: OPERATIONS_NOT_ASKED,
                    ..DescribeTopicPartitionsResponseTopic::default()
                }),
            }
        }
    }
    page.response
}

struct Page<'a> {
    request: &'a Request,
    image: &'a MetadataImage,
    access: &'a Access,
    cursor: Option<&'a DescribeTopicPartitionsRequestCursor>,
    left: usize,
    response: DescribeTopicPartitionsResponse,
}

impl Page<'_> {
    /// Adds a topic to the response, or as many of its partitions as fit. Returns false once the response has reached its
    /// partition limit.
    fn add(&mut self, name: &str) -> bool {
        if self.left == 0 {
            self.continue_at(name, 0);
            return false;
        }
        let operations = self.access.operations(Resource::Topic(name), true);
        let Some(topic) = self.image.topics().by_name(name) else {
            self.response.topics.push(missing(name, operations));
            return true;
        };
        let first = match self.cursor {
            Some(cursor) if cursor.topic_name == name => usize::try_from(cursor.partition_index).unwrap_or(0),
            _ => 0,
        };
        let partitions = topic.partitions().get(first..).unwrap_or_default();
        let shown = partitions.get(..self.left).unwrap_or(partitions);
        self.response.topics.push(found(self.request, self.image, topic, shown, operations));
        self.left -= shown.len();
        if shown.len() < partitions.len() {
            self.continue_at(name, first + shown.len());
            return false;
        }
        true
    }

    fn continue_at(&mut self, name: &str, index: usize) {
        self.response.next_cursor = Some(DescribeTopicPartitionsResponseCursor {
            topic_name: name.to_string(),
            partition_index: i32::try_from(index).unwrap_or(i32::MAX),
            ..DescribeTopicPartitionsResponseCursor::default()
        });
    }
}

fn missing(name: &str, topic_authorized_operations: i32) -> DescribeTopicPartitionsResponseTopic {
    let error_code = match validate_topic_name(name) {
        Ok(()) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        Err(error) => error.code,
    };
    DescribeTopicPartitionsResponseTopic {
        error_code,
        name: Some(name.to_string()),
        is_internal: is_internal(name),
        topic_authorized_operations,
        ..DescribeTopicPartitionsResponseTopic::default()
    }
}

fn found(
    request: &Request,
    image: &MetadataImage,
    topic: &TopicImage,
    partitions: &[Partition],
    topic_authorized_operations: i32,
) -> DescribeTopicPartitionsResponseTopic {
    let (broker, listener) = (&request.broker, request.connection.listener);
    let partitions = partitions.iter().map(|partition| DescribeTopicPartitionsResponsePartition {
        error_code: if partition.leader >= 0 { ErrorCode::NONE } else { ErrorCode::LEADER_NOT_AVAILABLE },
        partition_index: partition.partition_id,
        leader_id: broker.leader_of(image, partition, listener).unwrap_or(NO_LEADER),
        leader_epoch: partition.leader_epoch,
        replica_nodes: partition.replicas.to_vec(),
        isr_nodes: partition.isr.to_vec(),
        eligible_leader_replicas: Some(partition.eligible_leader_replicas.to_vec()),
        last_known_elr: Some(partition.last_known_elr.to_vec()),
        offline_replicas: broker.offline_replicas(image, partition, listener),
        ..DescribeTopicPartitionsResponsePartition::default()
    });
    DescribeTopicPartitionsResponseTopic {
        name: Some(topic.name().to_string()),
        topic_id: topic.id(),
        is_internal: is_internal(topic.name()),
        partitions: partitions.collect(),
        topic_authorized_operations,
        ..DescribeTopicPartitionsResponseTopic::default()
    }
}
