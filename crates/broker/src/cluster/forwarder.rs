//! A cluster member's requests to the active controller on behalf of clients (KIP-590).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weir_budget::Budget;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_net::{ConnectionState, Principal};
use weir_protocol::messages::{
    ApiKey, DefaultPrincipalData, EnvelopeRequest, ErrorCode, RequestHeader, ResponseHeader,
};
use weir_protocol::wire::{EncodeError, Reader, Sink, encoded_len, put_i16};

use super::link::{ControllerChannel, ControllerLink};
use super::producer_ids::RemoteProducerIds;
use crate::net::peer::{PeerError, PeerResponse};
use crate::plan::Memory;

/// The client on whose behalf a request is forwarded. The controller authorizes this client and charges its quota.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    principal: Principal,
    address: IpAddr,
    client_id: String,
}

impl Client {
    pub(crate) fn new(connection: &ConnectionState, client_id: &str) -> Self {
        let address = connection.peer.ip().to_canonical();
        Client { principal: connection.principal(), address, client_id: client_id.to_owned() }
    }

    /// The memory that an Envelope request from this client needs in addition to the body of the request that it forwards.
    pub(crate) fn envelope_bytes(&self) -> usize {
        256 + 3 * (self.principal.as_str().len() + self.client_id.len())
    }

    /// Wraps a client's request, which `body` encodes, in an Envelope request for the controller.
    pub(crate) fn envelope(
        &self,
        (api, version): (ApiKey, i16),
        correlation_id: i32,
        body: impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<EnvelopeRequest, EncodeError> {
        let header = RequestHeader {
            request_api_key: api.code(),
            request_api_version: version,
            correlation_id,
            client_id: Some(self.client_id.clone()),
            ..Default::default()
        };
        let write = |out: &mut dyn Sink| {
            header.encode(out, api.request_header_version(version)).and_then(|()| body(out))
        };
        let mut request_data = Vec::with_capacity(encoded_len(&write)?);
        write(&mut request_data)?;
        let data = DefaultPrincipalData {
            r#type: self.principal.principal_type().to_owned(),
            name: self.principal.name().to_owned(),
            token_authenticated: self.principal.is_token_authenticated(),
            ..Default::default()
        };
        let mut principal = Vec::new();
        put_i16(&mut principal, 0);
        data.encode(&mut principal, 0)?;
        let client_host_address = match self.address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        Ok(EnvelopeRequest {
            request_data,
            request_principal: Some(principal),
            client_host_address,
            ..Default::default()
        })
    }
}

/// Why a forwarded request has no response of the controller.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ForwardError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(
        "the controller does not let this broker forward requests; its principal needs ClusterAction on the cluster"
    )]
    BrokerDenied,
    #[error("the controller rejected the envelope with {0}")]
    Refused(ErrorCode),
    #[error("the controller's Envelope response contains no valid response")]
    Malformed,
}

#[derive(Debug)]
pub(crate) struct Forwarder {
    pub(super) channel: ControllerChannel,
    /// The timeout of a request that is forwarded to the controller (`request.timeout.ms`).
    pub(super) timeout: Duration,
    /// The budget for topic creations that no request waits for.
    pub(super) waiting: Budget,
    /// The names of the topics that are being auto-created.
    pub(super) creating: Mutex<BTreeSet<String>>,
    pub(crate) producer_ids: Arc<RemoteProducerIds>,
}

impl Forwarder {
    pub(crate) fn new(config: &BrokerConfig, link: &ControllerLink, memory: &Memory) -> Arc<Self> {
        let timeout = Duration::from_millis(config.get(keys::REQUEST_TIMEOUT_MS).max(1) as u64);
        Arc::new(Forwarder {
            channel: link.channel("forwarding").charging(&memory.work),
            timeout,
            waiting: memory.waiting.clone(),
            creating: Mutex::default(),
            producer_ids: Arc::new(RemoteProducerIds::new(
                link.channel("producer-ids"),
                config.node_id(),
                timeout,
            )),
        })
    }

    /// Forwards the request in `envelope`, which has the given API and version, to the controller. Returns the body of the
    /// response.
    pub(crate) async fn forward(
        &self,
        (api, version): (ApiKey, i16),
        envelope: &EnvelopeRequest,
    ) -> Result<PeerResponse<Vec<u8>>, ForwardError> {
        let PeerResponse { body, lease } = self.channel.call(envelope, self.timeout).await?;
        match body.error_code {
            ErrorCode::NONE => {}
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED => return Err(ForwardError::BrokerDenied),
            code => return Err(ForwardError::Refused(code)),
        }
        let mut body = body.response_data.ok_or(ForwardError::Malformed)?;
        let mut reader = Reader::new(&body, 1024);
        ResponseHeader::decode(&mut reader, api.response_header_version(version))
            .map_err(|_| ForwardError::Malformed)?;
        let header_bytes = reader.position();
        body.drain(..header_bytes);
        Ok(PeerResponse { body, lease })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_envelope_has_the_clients_header_principal_and_address() {
        let connection = ConnectionState::new(1, "[::ffff:10.0.0.7]:1234".parse().unwrap(), 0);
        connection.set_principal(Principal::user("al"));
        let body = |out: &mut dyn Sink| {
            out.put(b"body");
            Ok(())
        };
        let envelope = Client::new(&connection, "c").envelope((ApiKey::CreateTopics, 7), 9, body).unwrap();
        assert_eq!(envelope.request_data, b"\0\x13\0\x07\0\0\0\x09\0\x01c\0body");
        assert_eq!(envelope.request_principal.unwrap(), b"\0\0\x05User\x03al\0\0");
        assert_eq!(envelope.client_host_address, [10, 0, 0, 7]);
    }
}
