//! One authenticated connection to a peer, with one request in flight, whose messages are leased and counted.

use std::ops::{Deref, DerefMut, RangeInclusive};
use std::time::Duration;

use weir_budget::{Budget, BudgetError, Holder, Lease};
use weir_net::{Frame, FrameError};
use weir_protocol::messages::ApiKey;
use weir_protocol::wire::{Counter, DecodeError, EncodeError, Reader};
use weir_rpc::{Connection, Sent};

use super::{Dialer, Endpoint, PeerError, PeerRequest, within};
use crate::runtime::lease_or_retry;

/// The memory for one connection to another node: its socket, the node's API versions, a small read buffer, and
/// [`INCLUDED_BYTES`] for small messages.
pub(super) const CONNECTION_BYTES: u64 = 6 * 1024;
/// A message of up to this many bytes needs no memory lease, so a heartbeat never waits for memory.
const INCLUDED_BYTES: usize = 2 * 1024;
/// The bytes allowed for a request's size prefix and header, assuming the longest client id that this broker sends.
const HEADER_BYTES: usize = 128;
/// The bytes first leased for a response and its decoded form, per byte on the wire. The lease grows if that is too
/// little.
const LEASED_PER_BYTE: usize = 3;

/// A decoded response from a peer, with the lease that covers its memory.
#[derive(Debug)]
pub(crate) struct PeerResponse<T> {
    pub(crate) body: T,
    pub(crate) lease: Lease,
}

impl<T> Deref for PeerResponse<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

impl<T> DerefMut for PeerResponse<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.body
    }
}

/// A connection to a peer. Drop it after an error or a cancelled call, because a response may still be on its way.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    raw: Connection,
    dialer: Dialer,
    endpoint: Endpoint,
    _lease: Lease,
}

impl PeerConnection {
    pub(super) fn new(raw: Connection, dialer: Dialer, endpoint: Endpoint, lease: Lease) -> Self {
        Self { raw, dialer, endpoint, _lease: lease }
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether an idle connection can take a request: the peer has not closed it.
    pub(crate) fn is_usable(&mut self) -> bool {
        self.raw.reader.is_usable()
    }

    /// The range of versions of an API that the other node supports.
    pub(crate) fn versions(&self, key: ApiKey) -> Option<RangeInclusive<i16>> {
        self.raw.writer.versions(key)
    }

    /// The highest version of an API that both this broker and the other node support.
    pub(crate) fn version<R: PeerRequest>(&self) -> Result<i16, PeerError> {
        const { assert!(*R::BROKER_VERSIONS.end() >= 0, "the API list has no broker versions of this API") };
        let ours = R::BROKER_VERSIONS;
        self.raw.writer.common_version(R::KEY, R::BROKER_VERSIONS).map_err(|_| {
            PeerError::Protocol(format!(
                "{} does not support {} v{}-v{}; check its release, and that the port is that of listener {}",
                self.endpoint,
                R::KEY.name(),
                ours.start(),
                ours.end(),
                self.dialer.listener_name()
            ))
        })
    }

    /// Sends `request` in the highest common version and decodes its response.
    pub(crate) async fn call<R: PeerRequest>(
        &mut self,
        request: &R,
        timeout: Duration,
    ) -> Result<PeerResponse<R::Response>, PeerError> {
        within(timeout, self.exchange(request, self.version::<R>()?)).await
    }

    /// Like [`PeerConnection::call`], in a given version and without a timeout.
    pub(crate) async fn exchange<R: PeerRequest>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<PeerResponse<R::Response>, PeerError> {
        let sent = self.send(request, version).await?;
        let (budget, holder) = (self.dialer.messages().clone(), self.holder(R::KEY));
        let mut frame = self.raw.reader.body(sent).await?;
        let size = frame.remaining();
        self.dialer.note_response(size);
        let mut lease = lease_beyond_included(&budget, LEASED_PER_BYTE * size, holder).await?;
        let mut bytes = Vec::new();
        let read = frame.receiver().read_into(&mut bytes, size).await;
        frame.receiver().release_if_empty();
        read.map_err(|error| self.raw.reader.error(FrameError::Receive(error)))?;
        loop {
            let mut reader = Reader::new(&bytes, lease.bytes() as usize + INCLUDED_BYTES - size);
            match R::read(&mut reader, version) {
                Ok(body) => {
                    let held = reader.charged().saturating_sub(INCLUDED_BYTES);
                    drop(bytes);
                    lease.shrink_to(held as u64);
                    return Ok(PeerResponse { body, lease });
                }
                Err(DecodeError::OverBudget { .. }) => {
                    lease.try_grow(lease.bytes() + INCLUDED_BYTES as u64)?
                }
                Err(error) => {
                    let (name, peer) = (R::KEY.name(), &self.endpoint);
                    return Err(PeerError::Protocol(format!(
                        "invalid {name} v{version} response from {peer}: {error}"
                    )));
                }
            }
        }
    }

    /// Sends `request` and returns the body of its response, which the caller parses as it arrives and reads to its
    /// end. It has no timeout.
    pub(crate) async fn stream<R: PeerRequest>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<Frame<'_>, PeerError> {
        let sent = self.send(request, version).await?;
        self.receive(sent).await
    }

    /// Receives a response for a caller that parses it as it arrives. It is the second half of [`PeerConnection::stream`],
    /// for a caller that frees its request before it waits.
    pub(crate) async fn receive(&mut self, sent: Sent) -> Result<Frame<'_>, PeerError> {
        let frame = self.raw.reader.body(sent).await?;
        self.dialer.note_response(frame.remaining());
        Ok(frame)
    }

    /// Sends a request without waiting for its response, as the first half of [`PeerConnection::stream`]. It renews the SASL
    /// session when that is due.
    pub(crate) async fn send<R: PeerRequest>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<Sent, PeerError> {
        if self.raw.writer.is_renewal_due() {
            Box::pin(self.dialer.log_in(&mut self.raw)).await?;
        }
        let unencodable = |error: EncodeError| {
            PeerError::Protocol(format!("cannot encode {} v{version}: {error}", R::KEY.name()))
        };
        let mut counter = Counter(HEADER_BYTES);
        request.write(&mut counter, version).map_err(unencodable)?;
        let _lease = lease_beyond_included(self.dialer.messages(), counter.0, self.holder(R::KEY)).await?;
        let mut frame = Vec::with_capacity(counter.0);
        let sent = self.raw.writer.send_from(&mut frame, request, version).await?;
        self.dialer.note_request(frame.len());
        Ok(sent)
    }

    fn holder(&self, key: ApiKey) -> Holder {
        Holder::new(key.name(), self.endpoint.node_id.max(0) as u64)
    }
}

async fn lease_beyond_included(budget: &Budget, bytes: usize, holder: Holder) -> Result<Lease, BudgetError> {
    match bytes.saturating_sub(INCLUDED_BYTES) {
        0 => Ok(budget.empty_lease(holder)),
        more => lease_or_retry(budget, more as u64, holder).await,
    }
}
