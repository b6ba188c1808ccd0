//! CreatePartitions: adds partitions to existing topics.

use std::sync::Arc;

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k37_create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;

/// The memory for one topic of a request: in the deduplication set and as a result.
const TOPIC_BYTES: usize = 1024;
/// The memory for the manual assignment of one partition.
const ASSIGNMENT_BYTES: usize = 128;

/// Handles CreatePartitions, and responds once the broker serves the new partitions.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let mut asked = request.decode(CreatePartitionsRequest::decode)?;
    request.lease_more(asked.topics.iter().map(work_bytes).sum()).await?;
    let (access, mut denied) = (request.access(), Vec::new());
    asked.topics.retain_mut(|topic| {
        let Err(error_code) = access.check(Operation::Alter, Resource::Topic(&topic.name)) else {
            return true;
        };
        denied.push(CreatePartitionsTopicResult {
            name: std::mem::take(&mut topic.name),
            error_code,
            ..Default::default()
        });
        false
    });
    let asked = request.share(asked);
    let mutations = request.mutations(3);
    let (for_controller, quota) = (asked.clone(), Arc::clone(&mutations));
    let created = request
        .command(&role.controller, move |controller| {
            controller.with_mutation_quota(&*quota).create_partitions(&for_controller)
        })
        .await;
    let mut response =
        created.unwrap_or_else(|error| refuse_all(&asked, controller_code(&error), &error.to_string()));
    response.results.append(&mut denied);
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?.throttled(mutations.delay_ms())))
}

/// The memory for one topic of a CreatePartitions request while the controller handles it. The metadata records of the new
/// partitions are covered by the memory charged for those partitions.
fn work_bytes(topic: &CreatePartitionsTopic) -> usize {
    let assignments = topic.assignments.iter().flatten();
    TOPIC_BYTES + assignments.map(|it| ASSIGNMENT_BYTES + 8 * it.broker_ids.len()).sum::<usize>()
}

fn refuse_all(
    asked: &CreatePartitionsRequest,
    error_code: ErrorCode,
    message: &str,
) -> CreatePartitionsResponse {
    let refused = |topic: &CreatePartitionsTopic| CreatePartitionsTopicResult {
        name: topic.name.clone(),
        error_code,
        error_message: Some(message.to_string()),
        ..CreatePartitionsTopicResult::default()
    };
    CreatePartitionsResponse {
        results: asked.topics.iter().map(refused).collect(),
        ..CreatePartitionsResponse::default()
    }
}
