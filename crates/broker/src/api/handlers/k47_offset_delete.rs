//! OffsetDelete: committed offsets of topics that the group does not consume any more.
//!
//! The method and the order of the response are those of OffsetCommit: unknown partitions get their results here
//! and come first.

use std::sync::Arc;

use weir_coordinator::{Command, OffsetDelete, Reply as GroupReply};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k47_offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::coordinators::errors::{group_code, group_result};

/// The memory for one partition of a request, excluding its names: its command, record, state change and result.
const PARTITION_BYTES: usize = 384;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(OffsetDeleteRequest::decode)?;
    request.lease_more(work_bytes(&request, &asked)).await?;
    let broker = Arc::clone(&request.broker);
    let mut response = OffsetDeleteResponse::default();
    let mut command = Vec::new();
    // For each topic that goes to the coordinator, the position in the response of that topic's refused partitions.
    let mut refused_at = Vec::new();
    let image = broker.image();
    let access = request.access();
    let permitted = access.check(Operation::Delete, Resource::Group(&asked.group_id));
    for topic in asked.topics.into_iter().filter(|_| permitted.is_ok()) {
        let denied = access.check(Operation::Read, Resource::Topic(&topic.name)).err();
        let known = image.topics().by_name(&topic.name).filter(|_| denied.is_none());
        let exists = |index: i32| known.is_some_and(|known| known.partition(index).is_some());
        let (good, bad): (Vec<i32>, Vec<i32>) =
            topic.partitions.iter().map(|it| it.partition_index).partition(|index| exists(*index));
        let mut at = None;
        if !bad.is_empty() {
            at = Some(response.topics.len());
            let code = denied.unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            let partitions = bad.into_iter().map(|index| partition_result(index, code)).collect();
            response.topics.push(OffsetDeleteResponseTopic { name: topic.name.clone(), partitions });
        }
        if !good.is_empty() {
            refused_at.push(at);
            command.push((topic.name, good));
        }
    }
    drop((image, access));
    // Ask the coordinator even if no partition is left, because an unknown group is still an error.
    let outcome = match permitted.and_then(|()| broker.coordinators.groups.home_of_named(&asked.group_id)) {
        Err(code) => Err(code),
        Ok(slot) => {
            let command = Command::OffsetDelete(OffsetDelete { group_id: asked.group_id, topics: command });
            match request.coordinate(&slot, command).await {
                Ok(GroupReply::OffsetDelete(result)) => result.map_err(|error| group_code(&error)),
                Ok(_) => Err(ErrorCode::UNKNOWN_SERVER_ERROR),
                Err(code) => Err(code),
            }
        }
    };
    match outcome {
        // If the whole OffsetDelete request fails, the response has no results for partitions.
        Err(code) => response = OffsetDeleteResponse { error_code: code, ..Default::default() },
        Ok(results) => {
            for (topic, at) in results.into_iter().zip(refused_at) {
                let each = topic.partitions.iter();
                let partitions =
                    each.map(|(index, error)| partition_result(*index, group_result(error.as_ref())));
                match at.and_then(|at| response.topics.get_mut(at)) {
                    Some(known) => known.partitions.extend(partitions),
                    None => {
                        let partitions = partitions.collect();
                        response.topics.push(OffsetDeleteResponseTopic { name: topic.topic, partitions });
                    }
                }
            }
        }
    }
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

fn partition_result(partition_index: i32, error_code: ErrorCode) -> OffsetDeleteResponsePartition {
    OffsetDeleteResponsePartition { partition_index, error_code }
}

fn work_bytes(request: &Request, asked: &OffsetDeleteRequest) -> usize {
    let (mut count, mut names_bytes) = (asked.topics.len(), 0);
    for topic in &asked.topics {
        count += topic.partitions.len();
        names_bytes += topic.partitions.len() * (asked.group_id.len() + topic.name.len());
    }
    count * PARTITION_BYTES + request.broker.coordinators.groups.records_bytes(names_bytes)
}
