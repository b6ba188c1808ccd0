//! Reads the size and the header of a request, before any memory is leased for it.

use std::sync::Arc;

use weir_net::{ReceiveError, Receiver, SMALL_BYTES, foreign_protocol};
use weir_protocol::messages::ApiKey;

use crate::api::context::{CLIENT_ID_POSITION, FIXED_HEADER_BYTES, RequestContext, client_id, client_id_end};
use crate::api::error::ConnectionError;
use crate::api::oversized;
use crate::api::table::{self, Api};
use crate::broker::Broker;

const SIZE_BYTES: usize = 4;

/// The fixed part of a request's header.
pub(super) struct Header {
    pub(super) api: &'static Api,
    pub(super) version: i16,
    pub(super) correlation_id: i32,
    /// The bytes of the whole request.
    pub(super) size: usize,
}

impl Header {
    /// Waits for the next request, and consumes only its size. Returns `None` if the peer closes instead. The first bytes of a
    /// connection may be those of another protocol.
    pub(super) async fn read(
        broker: &Broker,
        receiver: &mut Receiver,
        is_first: bool,
    ) -> Result<Option<Self>, ConnectionError> {
        match receiver.ensure(SIZE_BYTES).await {
            Err(ReceiveError::Closed) if receiver.available().is_empty() => return Ok(None),
            arrived => arrived?,
        }
        receiver.state.active();
        let size = take_size(broker, receiver, is_first)?;
        broker.telemetry.metrics.requests.inc();
        // A small request is received in full before anything is allocated for it, because the connection's own small buffer
        // needs no memory lease while it waits for the peer.
        receiver.ensure(if size <= SMALL_BYTES { size } else { FIXED_HEADER_BYTES }).await?;
        let (api, version, correlation_id) = route(receiver.available(), size, broker.role.is_member())?;
        Ok(Some(Self { api, version, correlation_id, size }))
    }

    pub(super) fn has_supported_version(&self) -> bool {
        self.api.versions.contains(self.version)
    }

    /// Waits for the client id, and replaces `last` with the context of this request.
    pub(super) async fn read_context<'a>(
        &self,
        receiver: &mut Receiver,
        last: &'a mut Option<Arc<RequestContext>>,
    ) -> Result<&'a Arc<RequestContext>, ConnectionError> {
        receiver.ensure(CLIENT_ID_POSITION.min(self.size)).await?;
        let end = client_id_end(receiver.available()).min(self.size);
        receiver.ensure(end).await?;
        receiver.state.active();
        let fields = (self.api.key, self.version, self.correlation_id);
        let context = RequestContext::new(last.take(), &receiver.state, fields, &receiver.available()[..end]);
        Ok(last.insert(context))
    }
}

/// Checks and consumes a frame's size, which has arrived.
fn take_size(broker: &Broker, receiver: &mut Receiver, is_first: bool) -> Result<usize, ConnectionError> {
    let (&prefix, rest) = receiver.available().split_first_chunk().ok_or(ReceiveError::Closed)?;
    if is_first && let Some(protocol) = foreign_protocol(prefix) {
        return Err(ConnectionError::Foreign(protocol));
    }
    let (size, limit) = (i32::from_be_bytes(prefix), broker.network.socket_request_max_bytes);
    if size > limit {
        oversized::note_oversized(broker, &receiver.state, size as usize, rest);
    }
    if size < FIXED_HEADER_BYTES as i32 || size > limit {
        return Err(ConnectionError::FrameSize { size, limit });
    }
    receiver.consume(SIZE_BYTES);
    Ok(size as usize)
}

/// Reads the API, version and correlation id from the start of a request of `size` bytes. An unsupported version is an
/// error, except for ApiVersions.
fn route(prefix: &[u8], size: usize, is_member: bool) -> Result<(&'static Api, i16, i32), ConnectionError> {
    let &[k0, k1, v0, v1, c0, c1, c2, c3, ..] = prefix else {
        return Err(ConnectionError::Receive(ReceiveError::Closed));
    };
    let (key, version) = (i16::from_be_bytes([k0, k1]), i16::from_be_bytes([v0, v1]));
    let supported = match table::find(key).filter(|api| api.is_supported(is_member)) {
        Some(api) if api.versions.contains(version) || api.key == ApiKey::ApiVersions => {
            return Ok((api, version, i32::from_be_bytes([c0, c1, c2, c3])));
        }
        Some(api) => format!("v{}-v{}", api.versions.min, api.versions.max),
        None => "none".to_owned(),
    };
    let name = ApiKey::from_code(key).map_or_else(|| format!("API key {key}"), |api| api.name().to_owned());
    let client = client_id(&prefix[..size.min(prefix.len())]);
    Err(ConnectionError::Unsupported(format!(
        "{name} v{version} from client {client:?} (supported: {supported})"
    )))
}
