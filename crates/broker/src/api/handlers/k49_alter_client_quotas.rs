//! The handler of AlterClientQuotas, which sets and removes client quotas.

use std::sync::Arc;

use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k49_alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasRequestEntityData, AlterClientQuotasRequestEntryData,
    AlterClientQuotasResponse, AlterClientQuotasResponseEntityData, AlterClientQuotasResponseEntryData,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;

/// The bytes of memory for one quota entity's result with its error message, or for the metadata record of one quota change.
const ITEM_BYTES: usize = 768;
/// The memory for one component of an entity, excluding its strings, in each result or record.
const PART_BYTES: usize = 160;

/// Handles AlterClientQuotas, and responds once the quotas are durable and in force.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(AlterClientQuotasRequest::decode)?;
    request.lease_more(asked.entries.iter().map(work_bytes).fold(0, usize::saturating_add)).await?;
    let asked = request.share(asked);
    let for_controller = asked.clone();
    let altered = request
        .command(&role.controller, move |controller| controller.alter_client_quotas(&for_controller))
        .await;
    let response = altered.unwrap_or_else(|error| {
        refused(asked.entries.clone(), controller_code(&error), Some(error.to_string()))
    });
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

fn work_bytes(entry: &AlterClientQuotasRequestEntryData) -> usize {
    let texts = entry
        .entity
        .iter()
        .map(|part| part.entity_type.len() + part.entity_name.as_ref().map_or(0, String::len));
    let item = ITEM_BYTES + texts.map(|bytes| PART_BYTES + 3 * bytes).sum::<usize>();
    item.saturating_mul(1 + entry.ops.len())
}

/// Refuses an AlterClientQuotas request with the same error for every quota entity.
pub(in crate::api) fn refused(
    entries: Vec<AlterClientQuotasRequestEntryData>,
    error_code: ErrorCode,
    error_message: Option<String>,
) -> AlterClientQuotasResponse {
    let part = |part: AlterClientQuotasRequestEntityData| AlterClientQuotasResponseEntityData {
        entity_type: part.entity_type,
        entity_name: part.entity_name,
        ..Default::default()
    };
    let result = |entry: AlterClientQuotasRequestEntryData| AlterClientQuotasResponseEntryData {
        error_code,
        error_message: error_message.clone(),
        entity: entry.entity.into_iter().map(part).collect(),
        ..Default::default()
    };
    AlterClientQuotasResponse { entries: entries.into_iter().map(result).collect(), ..Default::default() }
}
