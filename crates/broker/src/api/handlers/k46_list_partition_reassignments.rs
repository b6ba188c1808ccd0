//! ListPartitionReassignments: a standalone server has no reassignments, unless it took over a metadata log that
//! contains some.

use std::sync::Arc;

use weir_metadata::controller::Controller;
use weir_protocol::messages::k46_list_partition_reassignments::ListPartitionReassignmentsRequest;

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;

/// Handles ListPartitionReassignments from this broker's copy of the cluster metadata.
pub(crate) async fn handle(
    mut request: Request,
    _: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(ListPartitionReassignmentsRequest::decode)?;
    let (image, config) = (request.broker.image(), request.broker.config.load_full());
    let response = Controller::new(&image, &config).list_partition_reassignments(&asked);
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
