//! ApiVersions: the supported APIs and the finalized features.

use weir_metadata::controller::KRAFT_VERSION;
use weir_metadata::metadata_version;
use weir_net::ConnectionState;
use weir_protocol::messages::api_key::VersionRange;
use weir_protocol::messages::k18_api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use weir_protocol::messages::{ApiKey, ErrorCode};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::{Response, ResponseHeader};
use crate::broker::Broker;
use crate::cluster::member::supported_features;

/// Responds with every supported API.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(ApiVersionsRequest::decode)?;
    let response = response(&asked, request.version, &request.broker, &request.connection);
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

/// Builds the ApiVersions response for a supported request version, and records the connection's client software.
pub(crate) fn response(
    asked: &ApiVersionsRequest,
    version: i16,
    broker: &Broker,
    connection: &ConnectionState,
) -> ApiVersionsResponse {
    match refusal(asked, version, broker) {
        Some(error_code) => ApiVersionsResponse { error_code, ..ApiVersionsResponse::default() },
        None => {
            if version >= 3 {
                broker.network.registry.identify(
                    connection,
                    &asked.client_software_name,
                    &asked.client_software_version,
                );
            }
            served(broker, version)
        }
    }
}

/// The error for a request that is refused: its software name or version is invalid, it names only one of
/// cluster and node, or it is meant for another cluster or node. In the last case the client must rebootstrap
/// (KIP-1242).
fn refusal(asked: &ApiVersionsRequest, version: i16, broker: &Broker) -> Option<ErrorCode> {
    let is_named =
        is_legal_name(&asked.client_software_name) && is_legal_name(&asked.client_software_version);
    if version >= 3 && !is_named {
        return Some(ErrorCode::INVALID_REQUEST);
    }
    if version < 5 {
        return None;
    }
    match (asked.cluster_id.as_deref(), asked.node_id) {
        (None, -1) => None,
        (None, _) | (Some(_), -1) => Some(ErrorCode::INVALID_REQUEST),
        (Some(cluster_id), node_id) => (cluster_id != broker.node.cluster_id || node_id != broker.node.id)
            .then_some(ErrorCode::REBOOTSTRAP_REQUIRED),
    }
}

/// Responds to a request of an unsupported version, in version 0, as KIP-511 asks.
pub(crate) fn unsupported_version(broker: &Broker, correlation_id: i32) -> Result<Response, ConnectionError> {
    let response = unsupported(broker);
    let header = ResponseHeader { api: ApiKey::ApiVersions, version: 0, correlation_id, connection: 0 };
    Response::small(header, |w| response.encode(w, 0))
}

/// The response to a request of an unsupported version.
pub(crate) fn unsupported(broker: &Broker) -> ApiVersionsResponse {
    let range = broker.network.apis.iter().find(|(api, _)| *api == ApiKey::ApiVersions);
    ApiVersionsResponse {
        error_code: ErrorCode::UNSUPPORTED_VERSION,
        api_keys: range.map(|(api, range)| api_version(*api, range.min, range.max)).into_iter().collect(),
        ..ApiVersionsResponse::default()
    }
}

fn served(broker: &Broker, version: i16) -> ApiVersionsResponse {
    let image = broker.image();
    let levels = image.features().levels().iter().map(|(name, level)| (name.as_str(), *level));
    let of_quorum = Some((KRAFT_VERSION.name, broker.role.kraft_version())).filter(|(_, level)| *level > 0);
    let finalized = std::iter::once((metadata_version::FEATURE_NAME, image.features().metadata_version()))
        .chain(levels)
        .chain(of_quorum);
    ApiVersionsResponse {
        api_keys: broker
            .network
            .apis
            .iter()
            .filter_map(|(api, range)| offered(broker, *api, *range))
            .collect(),
        supported_features: supported_features()
            // Before ApiVersions v4, clients fail on a feature whose minimum level is 0, so such features are left out
            // (KAFKA-17492).
            .filter(|feature| feature.min_level > 0 || version >= 4)
            .map(|feature| SupportedFeatureKey {
                name: feature.name.to_string(),
                min_version: feature.min_level,
                max_version: feature.max_level,
                ..SupportedFeatureKey::default()
            })
            .collect(),
        finalized_features_epoch: image.last_offset(),
        finalized_features: finalized
            .map(|(name, level)| FinalizedFeatureKey {
                name: name.to_string(),
                max_version_level: level,
                min_version_level: level,
                ..FinalizedFeatureKey::default()
            })
            .collect(),
        ..ApiVersionsResponse::default()
    }
}

/// A forwarded API has only the versions that the active controller has too.
fn offered(broker: &Broker, api: ApiKey, ours: VersionRange) -> Option<ApiVersion> {
    let (mut min, mut max) = (ours.min, ours.max);
    if let Some(member) = broker.role.member()
        && broker.network.forwarded_apis.contains(&api)
        // Every controller supports Envelope, so known Envelope versions show that this broker has connected to a
        // controller.
        && member.cluster.link.versions(ApiKey::Envelope).is_some()
    {
        let theirs = member.cluster.link.versions(api)?;
        (min, max) = (min.max(*theirs.start()), max.min(*theirs.end()));
    }
    (min <= max).then(|| api_version(api, min, max))
}

fn api_version(api: ApiKey, min_version: i16, max_version: i16) -> ApiVersion {
    ApiVersion { api_key: api.code(), min_version, max_version, ..ApiVersion::default() }
}

/// Kafka's pattern for software names and versions: `[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?`.
fn is_legal_name(name: &str) -> bool {
    let bytes = name.as_bytes();
    let ends = [bytes.first(), bytes.last()];
    ends.iter().all(|byte| byte.is_some_and(u8::is_ascii_alphanumeric))
        && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn software_names_follow_kafkas_pattern() {
        for legal in ["librdkafka", "apache-kafka-java", "3.9.2", "a"] {
            assert!(is_legal_name(legal), "{legal}");
        }
        for illegal in ["", "-a", "a-", "a b", "ä"] {
            assert!(!is_legal_name(illegal), "{illegal}");
        }
    }
}
