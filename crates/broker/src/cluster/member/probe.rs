//! Asks the controllers for the cluster's id and features, before anything is written to the log directories.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weir_metadata::metadata_version::FEATURE_NAME;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::messages::{ApiKey, ApiVersionsRequest, DescribeClusterRequest, ErrorCode};

use super::{check_features, discovery, millis};
use crate::net::peer::{Dialer, Endpoint, PeerError};
use crate::telemetry::advice::ENABLE_CONTROLLER;

/// The value of `DescribeClusterRequest::endpoint_type` that asks for controllers.
const CONTROLLERS: i8 = 2;
const ROUND_PAUSE: Duration = Duration::from_millis(200);
const LOG_EVERY: Duration = Duration::from_secs(10);

/// What a controller reported about its cluster when it was probed.
pub(crate) struct Probed {
    /// The controller's address, as `host:port`.
    pub(crate) controller: String,
    /// The cluster id, or why it was not reported. Reading it needs ALTER on the cluster, which a broker may lack.
    pub(crate) cluster_id: Result<String, String>,
    features: Vec<(String, i16)>,
}

/// Waits up to `initial.broker.registration.timeout.ms` for a controller, and refuses a cluster with unsupported features.
/// The `stored_voters` of a dynamic quorum are asked too, because its bootstrap servers may be down or retired.
pub(crate) async fn probe(
    config: &BrokerConfig,
    dialer: &Dialer,
    stored_voters: &[Endpoint],
) -> Result<Probed, String> {
    let (dialer, mut controllers) = (dialer.named("probe"), discovery::configured(config));
    for voter in stored_voters {
        if !controllers.iter().any(|it| it.host == voter.host && it.port == voter.port) {
            controllers.push(voter.clone());
        }
    }
    let limit = millis(config, keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS);
    let mut timeout = millis(config, keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS);
    let (began, mut logged) = (Instant::now(), None::<Instant>);
    let mut errors = BTreeMap::new();
    loop {
        let mut permanent = 0;
        for controller in &controllers {
            let asked = tokio::time::timeout(timeout, ask(&dialer, controller, timeout)).await;
            let error = match asked.unwrap_or(Err(PeerError::Timeout(timeout))) {
                Ok(Some(probed)) => {
                    let levels = probed.features.iter().map(|(name, level)| (name.as_str(), *level));
                    return check_features(levels, &probed.controller).map(|()| probed);
                }
                Ok(None) => "it has no metadata yet, because the quorum has no leader".to_owned(),
                Err(error) => {
                    permanent += usize::from(matches!(error, PeerError::Protocol(_)));
                    if matches!(error, PeerError::Timeout(_)) {
                        timeout = (timeout * 3 / 2).min(limit / 4).max(timeout);
                    }
                    error.to_string()
                }
            };
            errors.insert(controller.to_string(), error);
        }
        let reasons =
            errors.iter().map(|(at, error)| format!("{at}: {error}")).collect::<Vec<_>>().join("; ");
        let advice = format!(
            "Check that the controllers are running, and controller.quorum.voters or \
             controller.quorum.bootstrap.servers and the security settings of listener {}. The controllers must be Apache \
             Kafka or combined nodes: a single weir node with process.roles=broker,controller is a standalone server, not a \
             controller for other brokers, unless it has kafka.controller.enable=true{ENABLE_CONTROLLER}",
            dialer.listener_name()
        );
        if permanent == controllers.len() {
            return Err(format!("no controller can be used ({reasons}). {advice}"));
        } else if began.elapsed() >= limit {
            let (property, limit_ms) = (keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS.name, limit.as_millis());
            return Err(format!(
                "no controller was reached within {property}={limit_ms} ({reasons}). {advice}"
            ));
        } else if logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            let (hint, advice) = match controllers.len() == 1 && !config.is_combined_node() {
                true => (
                    "; if that node is weir with both roles, it is a standalone server until it has kafka.controller.enable=true",
                    ENABLE_CONTROLLER.text(),
                ),
                false => ("", None),
            };
            tracing::warn!(advice, "waiting for the controllers ({reasons}){hint}");
            logged = Some(Instant::now());
        }
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

/// Queries one controller. Returns `None` if the controller has not loaded any metadata.
async fn ask(dialer: &Dialer, controller: &Endpoint, timeout: Duration) -> Result<Option<Probed>, PeerError> {
    let mut connection = dialer.connect(controller).await?;
    if connection.versions(ApiKey::BrokerRegistration).is_none() {
        return Err(PeerError::Protocol("it is a broker's listener, not a controller's".to_owned()));
    }
    let request = ApiVersionsRequest {
        client_software_name: "weir".to_owned(),
        client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
        ..ApiVersionsRequest::default()
    };
    let versions = connection.call(&request, timeout).await?;
    // Kafka 3.9 reports `metadata.version` level 1 until the first records of a new cluster are committed.
    let has_level =
        versions.finalized_features.iter().any(|it| it.name == FEATURE_NAME && it.max_version_level > 1);
    if versions.finalized_features_epoch < 0 || !has_level {
        return Ok(None);
    }
    let features =
        versions.finalized_features.iter().map(|it| (it.name.clone(), it.max_version_level)).collect();
    let request = DescribeClusterRequest { endpoint_type: CONTROLLERS, ..DescribeClusterRequest::default() };
    let cluster_id = match connection.call(&request, timeout).await {
        Ok(described) if described.error_code == ErrorCode::NONE => Ok(described.cluster_id.clone()),
        Ok(described) => Err(format!("{:?}", described.error_code)),
        Err(error @ PeerError::Protocol(_)) => Err(error.to_string()),
        Err(error) => return Err(error),
    };
    let controller = Endpoint { node_id: -1, ..controller.clone() }.to_string();
    Ok(Some(Probed { controller, cluster_id, features }))
}
