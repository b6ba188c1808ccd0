//! AlterPartitionReassignments on a standalone server, which has only one node for replicas.

use std::sync::Arc;

use weir_protocol::messages::k45_alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;

/// The memory for one partition of an AlterPartitionReassignments request, which covers its metadata record, its result and
/// its error message.
const PARTITION_BYTES: usize = 1024;

/// Responds once the partitions have the requested replicas.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(AlterPartitionReassignmentsRequest::decode)?;
    let partitions: usize = asked.topics.iter().map(|topic| topic.partitions.len()).sum();
    request.lease_more((asked.topics.len() + partitions).saturating_mul(PARTITION_BYTES)).await?;
    if asked.topics.is_empty() {
        // As in Kafka, an empty request gets the response's defaults.
        let response = AlterPartitionReassignmentsResponse::default();
        return Ok(Some(request.respond(|w| response.encode(w, request.version)).await?));
    }
    let asked = request.share(asked);
    let allows = asked.allow_replication_factor_change;
    let altered = request
        .command(&role.controller, move |controller| controller.alter_partition_reassignments(&asked))
        .await;
    let mut response = altered.unwrap_or_else(|error| AlterPartitionReassignmentsResponse {
        error_code: controller_code(&error),
        error_message: Some(error.to_string()),
        ..AlterPartitionReassignmentsResponse::default()
    });
    response.allow_replication_factor_change = allows;
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
