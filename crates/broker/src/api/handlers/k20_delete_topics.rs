//! DeleteTopics, by name or by id.

use std::sync::Arc;

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k20_delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};
use weir_protocol::wire::Uuid;

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;
use crate::security::authorizer::denial_message;

/// The memory for one topic of a request: in the deduplication set, as a record and as a result.
const TOPIC_BYTES: usize = 768;

/// Handles DeleteTopics, and responds once the broker no longer serves the topics.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let mut asked = request.decode(DeleteTopicsRequest::decode)?;
    let names = asked.topic_names.iter().chain(asked.topics.iter().filter_map(|topic| topic.name.as_ref()));
    let names: usize = names.map(|name| 2 * name.len()).sum();
    let count = asked.topic_names.len() + asked.topics.len();
    request.lease_more(count.saturating_mul(TOPIC_BYTES) + names).await?;
    let denied = remove_denied(&request, &mut asked);
    let asked = request.share(asked);
    let version = request.version;
    let mutations = request.mutations(5);
    let (for_controller, quota) = (asked.clone(), Arc::clone(&mutations));
    let deleted = request
        .command(&role.controller, move |controller| {
            controller.with_mutation_quota(&*quota).delete_topics(&for_controller, version)
        })
        .await;
    let mut response = deleted.unwrap_or_else(|error| {
        let refused = |name: Option<String>, topic_id: Uuid| DeletableTopicResult {
            name,
            topic_id,
            error_code: controller_code(&error),
            error_message: Some(error.to_string()),
            ..DeletableTopicResult::default()
        };
        let by_name = asked.topic_names.iter().map(|name| refused(Some(name.clone()), Uuid::ZERO));
        let by_either = asked.topics.iter().map(|topic| refused(topic.name.clone(), topic.topic_id));
        DeleteTopicsResponse {
            responses: by_name.chain(by_either).collect(),
            ..DeleteTopicsResponse::default()
        }
    });
    response.responses.extend(denied);
    Ok(Some(request.respond(|w| response.encode(w, version)).await?.throttled(mutations.delay_ms())))
}

/// Takes the topics that the client may not delete out of the request, and returns their results.
fn remove_denied(request: &Request, asked: &mut DeleteTopicsRequest) -> Vec<DeletableTopicResult> {
    let (access, mut denied) = (request.access(), Vec::new());
    if access.allows(Operation::Delete, Resource::Cluster) {
        return denied;
    }
    let image = request.broker.image();
    let mut is_permitted = |name: Option<&str>, topic_id: Uuid| {
        let known = name.or_else(|| image.topics().by_id(topic_id).map(|topic| topic.name()));
        let (name, error_code) = match known.map(Resource::Topic) {
            // The controller refuses an entry that has both a topic name and a topic id, or neither, as malformed.
            _ if name.is_some() != topic_id.is_zero() => return true,
            None => (None, ErrorCode::UNKNOWN_TOPIC_ID),
            Some(topic) => {
                let is_visible = access.allows(Operation::Describe, topic);
                if is_visible && name.is_some_and(|name| image.topics().by_name(name).is_none()) {
                    (name, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                } else if access.check(Operation::Delete, topic).is_ok() && (is_visible || name.is_none()) {
                    return true;
                } else {
                    (name.or(known.filter(|_| is_visible)), ErrorCode::TOPIC_AUTHORIZATION_FAILED)
                }
            }
        };
        let (name, error_message) = (name.map(str::to_owned), denial_message(error_code));
        denied.push(DeletableTopicResult { name, topic_id, error_code, error_message, ..Default::default() });
        false
    };
    asked.topic_names.retain(|name| is_permitted(Some(name), Uuid::ZERO));
    asked.topics.retain(|topic| is_permitted(topic.name.as_deref(), topic.topic_id));
    denied
}
