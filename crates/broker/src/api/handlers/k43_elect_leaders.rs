//! ElectLeaders: the one replica of each partition is its leader, so there is an election only after a fault.

use std::sync::Arc;

use weir_protocol::messages::k43_elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, ReplicaElectionResult,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;

/// The memory for the result of a topic in which no partition needs an election.
const TOPIC_BYTES: usize = size_of::<ReplicaElectionResult>() + 64;

/// The memory for one partition of an ElectLeaders request, which covers its metadata record and its result in the response.
const PARTITION_BYTES: usize = 1024;

/// Handles ElectLeaders, and responds once the new leaders are in the broker's metadata.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(ElectLeadersRequest::decode)?;
    if asked.topic_partitions.is_none() {
        let topics = request.broker.image().topics().len();
        request.lease_more(topics.saturating_mul(TOPIC_BYTES)).await?;
    }
    if let Some(topics) = &asked.topic_partitions {
        let partitions: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
        let names: usize = topics.iter().map(|topic| TOPIC_BYTES + 2 * topic.topic.len()).sum();
        request.lease_more(partitions.saturating_mul(PARTITION_BYTES) + names).await?;
    }
    let asked = request.share(asked);
    let version = request.version;
    let elected = request.command(&role.controller, move |controller| controller.elect_leaders(&asked)).await;
    let mut response = elected.unwrap_or_else(|error| ElectLeadersResponse {
        error_code: controller_code(&error),
        ..ElectLeadersResponse::default()
    });
    if version == 0 {
        // Version 0 has no top-level error code.
        response.error_code = weir_protocol::messages::ErrorCode::NONE;
    }
    Ok(Some(request.respond(|w| response.encode(w, version)).await?))
}
