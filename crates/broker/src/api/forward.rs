//! Forwards a cluster member's admin requests to the active controller, which authorizes and executes them.
//!
//! ApiVersions offers a forwarded request only in the versions that the controller has. Kafka's controller
//! leaves some checks to the broker; `config_changes` and the handlers of delegation tokens make those first.

use std::sync::Arc;
use std::time::Instant;

use weir_protocol::messages::*;
use weir_protocol::wire::{EncodeError, Sink};

use super::error::ConnectionError;
use super::forwarded_changes;
use super::outcome::{Handling, Refusal, Responded};
use super::request::Request;
use crate::broker::MemberRole;
use crate::cluster::forwarder::{Client, ForwardError};
use crate::cluster::member::Member;
use crate::net::peer::{PeerError, PeerResponse};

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
    match exchange(&mut request, &role.cluster, envelope).await? {
        Ok(response) => relay(&request, &response).await,
        Err(refusal) => refuse(request, refusal).await,
    }
}

/// Responds with the body of the controller's response.
pub(super) async fn relay(request: &Request, body: &[u8]) -> Responded {
    forwarded_changes::log_response(request, body);
    let response = request.respond(|out| {
        out.put(body);
        Ok(())
    });
    Ok(Some(response.await?.throttled_as_reported(request.api, request.version)))
}

pub(super) fn envelope(
    request: &Request,
    body: impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
) -> Result<EnvelopeRequest, EncodeError> {
    let client = Client::new(&request.connection, &request.client_id);
    client.envelope((request.api, request.version), request.correlation_id, body)
}

/// The body of the controller's response. A version that the controller lacks closes the connection, as in Kafka, so
/// that the client negotiates again.
pub(super) async fn exchange(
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
