//! UpdateFeatures: upgrades a feature level, or downgrades it if no metadata is lost.

use std::sync::Arc;

use weir_protocol::messages::k57_update_features::{UpdateFeaturesRequest, UpdateFeaturesResponse};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;

/// The memory for one feature update in a request and for its result. Every result repeats the error message of the update
/// that failed.
const FEATURE_BYTES: usize = 768;

/// Handles UpdateFeatures, and responds once the new feature levels are in force.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(UpdateFeaturesRequest::decode)?;
    let bytes = asked.feature_updates.iter().map(|update| FEATURE_BYTES + 4 * update.feature.len()).sum();
    request.lease_more(bytes).await?;
    let (asked, kraft_version) = (request.share(asked), role.kraft_version);
    let updated = request
        .command(&role.controller, move |it| it.with_kraft_version(kraft_version).update_features(&asked))
        .await;
    let response = updated.unwrap_or_else(|error| UpdateFeaturesResponse {
        error_code: controller_code(&error),
        error_message: Some(error.to_string()),
        ..UpdateFeaturesResponse::default()
    });
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
