//! Forwards a cluster member's admin requests to the active controller, which authorizes and executes them.
//!
//! ApiVersions offers a forwarded request only in the versions that the controller has. Broker configs are
//! validated by the broker that receives them. Sizes such as `2MiB` in altered broker and topic configs are
//! stored as plain numbers, so that Apache Kafka can read them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use weir_metadata::acl::{Operation, Resource};
use weir_metadata::controller::Controller;
use weir_metadata::image::resource_type;
use weir_metadata::properties::{ConfigOp, Scope, apply_config_op};
use weir_protocol::messages::*;
use weir_protocol::wire::{EncodeError, Reader, Sink};

use super::denied::{Refusal, Responded};
use super::error::ConnectionError;
use super::forwarded_changes;
use super::handlers::{k33_alter_configs, k44_incremental_alter_configs};
use super::request::{Request, block_holding};
use super::table::Handling;
use crate::broker::MemberRole;
use crate::cluster::forwarder::{Client, ForwardError};
use crate::cluster::member::Member;
use crate::net::peer::{PeerError, PeerResponse};
use crate::security::authorizer::denial_message;

/// Forwards an admin request to the controller unchanged. If the controller does not respond, `refuse` builds the error
/// response.
pub(super) async fn handle(
    mut request: Request,
    role: Arc<MemberRole>,
    refuse: fn(Request, Refusal) -> Handling,
) -> Responded {
    request.authorized();
    let envelope = envelope(&request, |out| {
        out.put(request.body());
        Ok(())
    })?;
    request.keep_undecoded(
        Client::new(&request.connection, &request.client_id).envelope_bytes() + request.body().len(),
    );
    let response = exchange(&mut request, &role.cluster, envelope).await?;
    match response {
        Ok(response) => {
            forwarded_changes::log_response(&request, &response);
            let response = request.respond(|out| {
                out.put(&response);
                Ok(())
            });
            Ok(Some(response.await?.throttled_as_reported(request.api, request.version)))
        }
        Err(refusal) => refuse(request, refusal).await,
    }
}

fn envelope(
    request: &Request,
    body: impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
) -> Result<EnvelopeRequest, EncodeError> {
    let client = Client::new(&request.connection, &request.client_id);
    client.envelope((request.api, request.version), request.correlation_id, body)
}

/// The body of the controller's response. A version that the controller lacks closes the connection, as in Kafka, so
/// that the client negotiates again.
async fn exchange(
    request: &mut Request,
    member: &Member,
    envelope: EnvelopeRequest,
) -> Result<Result<PeerResponse<Vec<u8>>, Refusal>, ConnectionError> {
    let (broker, api, version) = (Arc::clone(&request.broker), request.api, request.version);
    let unsupported = || {
        ConnectionError::Unsupported(format!(
            "{} v{version}, which the controller does not support",
            api.name()
        ))
    };
    if member.link.versions(api).is_some_and(|versions| !versions.contains(&version)) {
        return Err(unsupported());
    }
    if !request.may_wait_for_peers() {
        return Ok(Err(Refusal {
            code: ErrorCode::REQUEST_TIMED_OUT,
            message: Some(
                "Too many requests are waiting on this broker; raise memory.budget.bytes.".to_owned(),
            ),
        }));
    }
    let began = Instant::now();
    let forwarded = member.forwarder.forward((api, version), &envelope).await;
    request.connection.waited(began);
    let error = match forwarded {
        Ok(response) => return Ok(Ok(response)),
        Err(ForwardError::Refused(ErrorCode::UNSUPPORTED_VERSION)) => return Err(unsupported()),
        Err(ForwardError::Peer(PeerError::Memory(error))) => return Err(error.into()),
        Err(error) => error,
    };
    if let Some(suppressed) = broker.telemetry.client_log.allow() {
        tracing::warn!(suppressed, "cannot forward {} to the controller: {error}", api.name());
    }
    // The cause of a forwarding failure may name hosts and accounts, which must not be disclosed to the client.
    let (code, message) = match error {
        ForwardError::Peer(error) if !error.is_permanent() => {
            (ErrorCode::REQUEST_TIMED_OUT, "The active controller did not respond in time.")
        }
        _ => (
            ErrorCode::UNKNOWN_SERVER_ERROR,
            "The broker cannot forward to the controller; see the broker's log.",
        ),
    };
    Ok(Err(Refusal { code, message: Some(message.to_owned()) }))
}

/// Whether the broker checks config changes of this resource type itself. The controller accepts any broker config, so the
/// broker checks those first, as Kafka does. Only the broker handles log levels.
fn is_checked_here(resource_type: i8) -> bool {
    matches!(resource_type, resource_type::BROKER | resource_type::BROKER_LOGGER)
}

/// Rewrites a config value that is a size with a unit as a plain number, which Apache Kafka's brokers and controllers can
/// read.
fn canonicalize(resource_type: i8, name: &str, value: &mut Option<String>) {
    let scope = match resource_type {
        resource_type::BROKER => Scope::Broker,
        resource_type::TOPIC => Scope::Topic,
        _ => return,
    };
    if let Some(text) = value
        && let Ok(canonical) = apply_config_op(scope, name, None, ConfigOp::Set, Some(text))
    {
        *value = canonical;
    }
}

/// Generates the same code for AlterConfigs and IncrementalAlterConfigs, which differ only in their types.
macro_rules! alter_configs {
    ($name:ident, $module:ident, $request:ident, $response:ident, $result:ident, $alter_loggers:expr) => {
        pub(super) async fn $name(mut request: Request, role: Arc<MemberRole>) -> Responded {
            let mut asked = request.decode($request::decode)?;
            request.lease_more(asked.resources.iter().map($module::work_bytes).sum()).await?;
            let version = request.version;
            let refused = |(resource_type, resource_name): (i8, &str), refusal: &Refusal| $result {
                error_code: refusal.code,
                error_message: refusal.message.clone(),
                resource_type,
                resource_name: resource_name.to_owned(),
                ..Default::default()
            };

            let mut loggers = $alter_loggers(&mut request, &mut asked);
            request.authorized();
            let resources =
                asked.resources.iter().filter(|it| is_checked_here(it.resource_type)).cloned().collect();
            let local = $request { resources, validate_only: true, ..Default::default() };
            let mut failed: Vec<$result> = if local.resources.is_empty() {
                Vec::new()
            } else if let Err(code) = request.access().check(Operation::AlterConfigs, Resource::Cluster) {
                let refusal = Refusal { code, message: denial_message(code) };
                local
                    .resources
                    .iter()
                    .map(|it| refused((it.resource_type, &it.resource_name), &refusal))
                    .collect()
            } else {
                let lease = request
                    .lease_work(local.resources.iter().map($module::work_bytes).sum::<usize>() as u64)
                    .await?;
                let turn = super::broker_configs::TURN.lock().await;
                let (image, config) = (request.broker.image(), request.broker.config.load_full());
                let check = move || Controller::new(&image, &config).$name(&local).reply.responses;
                block_holding((lease, turn), check).await?
            };
            failed.retain(|it| !it.error_code.is_ok());
            let names: BTreeSet<_> =
                failed.iter().map(|it| (it.resource_type, it.resource_name.clone())).collect();
            asked.resources.retain(|it| !names.contains(&(it.resource_type, it.resource_name.clone())));
            for resource in &mut asked.resources {
                for config in &mut resource.configs {
                    canonicalize(resource.resource_type, &config.name, &mut config.value);
                }
            }

            let mut response = $response::default();
            if !asked.resources.is_empty() {
                let envelope = envelope(&request, |out| asked.encode(out, version))?;
                let decode = |body: &[u8]| {
                    let limit = asked.resources.len() * k33_alter_configs::RESOURCE_BYTES + 2 * body.len();
                    $response::decode(&mut Reader::new(body, limit), version).map_err(|error| Refusal {
                        code: ErrorCode::UNKNOWN_SERVER_ERROR,
                        message: Some(format!("The controller's response is invalid: {error}")),
                    })
                };
                match exchange(&mut request, &role.cluster, envelope).await?.and_then(|body| decode(&body)) {
                    Ok(decoded) => response = decoded,
                    Err(refusal) => failed.extend(
                        asked
                            .resources
                            .iter()
                            .map(|it| refused((it.resource_type, &it.resource_name), &refusal)),
                    ),
                }
            }
            for result in response.responses.iter().filter(|it| it.error_code.is_ok() && !asked.validate_only)
            {
                forwarded_changes::log(&request, &result.resource_name);
            }
            response.responses.append(&mut loggers);
            response.responses.append(&mut failed);
            Ok(Some(request.respond(|w| response.encode(w, version)).await?))
        }
    };
}

alter_configs!(
    alter_configs,
    k33_alter_configs,
    AlterConfigsRequest,
    AlterConfigsResponse,
    AlterConfigsResourceResponse,
    |_, _| Vec::new()
);
alter_configs!(
    incremental_alter_configs,
    k44_incremental_alter_configs,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
    IncrementalAlterConfigsResponseAlterConfigsResourceResponse,
    super::loggers::alter
);
