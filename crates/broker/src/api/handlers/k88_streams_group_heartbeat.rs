//! StreamsGroupHeartbeat (KIP-1071). Missing internal topics are created with the member's permissions and quota.

use std::sync::Arc;

use weir_budget::{Holder, Lease};
use weir_coordinator::{ConsumerEnvironment, topology_topics};
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::controller::{is_internal_topic, validate_topic_name};
use weir_protocol::messages::{
    CreatableTopic, ErrorCode, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
};

use super::k11_join_group::client_host;
use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::coordinators::errors::Refusal;

/// The bytes of memory that are leased per request byte, for a copy of the topology and for the tasks that the member
/// reports.
const WORK_FACTOR: usize = 24;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let frame_bytes = request.body().len();
    let asked = request.decode(StreamsGroupHeartbeatRequest::decode)?;
    request.lease_more(WORK_FACTOR * frame_bytes).await?;
    let refused = |Refusal(error_code, error_message)| {
        (StreamsGroupHeartbeatResponse { error_code, error_message, ..Default::default() }, None)
    };
    let (response, _lease) = Box::pin(heartbeat(&mut request, &asked)).await.unwrap_or_else(refused);
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

fn check(request: &Request, asked: &StreamsGroupHeartbeatRequest) -> Result<(), Refusal> {
    let access = request.access();
    Refusal::if_disabled(request.broker.coordinators.groups.configs().streams_disabled())?;
    access.check(Operation::Read, Resource::Group(&asked.group_id))?;
    let topics = || asked.topology.iter().flat_map(topology_topics);
    if let Some(name) = topics().find(|name| is_internal_topic(name) || validate_topic_name(name).is_err()) {
        let message = format!(
            "A topology cannot use the topic name {name:.256}, which is invalid or internal to Kafka."
        );
        return Err(Refusal(ErrorCode::STREAMS_INVALID_TOPOLOGY, Some(message)));
    }
    Ok(topics().try_for_each(|name| access.check(Operation::Describe, Resource::Topic(name)))?)
}

async fn heartbeat(
    request: &mut Request,
    asked: &StreamsGroupHeartbeatRequest,
) -> Result<(StreamsGroupHeartbeatResponse, Option<Arc<Lease>>), Refusal> {
    check(request, asked)?;
    request.prepare_to_replicate()?;
    let (groups, id) = (&request.broker.coordinators.groups, asked.group_id.as_str());
    let (slot, host) = (groups.home(id)?, client_host(request.connection.peer.ip()));
    let (sent, client) = ((asked, request.version), (request.client_id.as_str(), host.as_str()));
    let mut reply = groups
        .change(&slot, |shard, now_ms, token| shard.streams_heartbeat(now_ms, token, sent, client))
        .await?;
    if reply.is_complete() && reply.missing_topics_detail().is_none() {
        return Ok((reply.response, None));
    }
    // Do not wait for the response's memory, because the request may already hold some of the same budget. After the
    // retriable error, the member sends a full heartbeat.
    let retry = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
    let bytes = groups.look(&slot, |shard| shard.streams_group(id).map(|it| it.response_bytes()))?;
    let lease = request
        .broker
        .memory
        .budgets
        .work
        .try_lease(bytes as u64, Holder::new(request.api.name(), request.connection.id));
    let lease = Arc::new(lease.map_err(|_| retry)?);
    if let Some(detail) = reply.missing_topics_detail() {
        let missing = groups.look(&slot, |shard| {
            shard.streams_group(id).map(|it| it.missing_topics(&*groups.consumers().topics()))
        })?;
        detail.extend(create(request, missing, &lease).await);
    }
    let response = groups
        .look(&slot, |shard| shard.find_typed_group(id)?.complete(reply, &*groups.consumers().topics()));
    Ok((response.ok_or(retry)?, Some(lease)))
}

/// Creates a streams group's missing internal topics. If the member is not authorized to, returns text to add to the
/// heartbeat's status.
async fn create(request: &Request, topics: Vec<CreatableTopic>, lease: &Arc<Lease>) -> Option<String> {
    let access = request.access();
    if !access.allows(Operation::Create, Resource::Cluster)
        && let Some(denied) =
            topics.iter().find(|it| access.check(Operation::Create, Resource::Topic(&it.name)).is_err())
    {
        return Some(format!("; Unauthorized to CREATE on topics {}.", denied.name));
    }
    let creator = request.broker.topic_creator().limited_by(request.mutations(0));
    creator
        .on_behalf_of(&request.connection, &request.client_id)
        .create_topics(topics, Arc::clone(lease))
        .await;
    None
}
