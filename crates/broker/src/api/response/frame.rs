//! A response that is ready to be sent.

use weir_budget::{Budget, BudgetError, Holder, Lease};
use weir_net::{Receiver, SMALL_BYTES};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{EncodeError, Sink};

use super::header::ResponseHeader;
use super::memory::SEND_BYTES;
use super::parts::Parts;
use super::sinks::{Watched, count, note_error};
use crate::api::error::ConnectionError;
use crate::net::Holding;
use crate::replica::RecordSource;
use crate::runtime::lease_with_timeout;

/// An error code in an encoded response, which [`Response::set_error`] can replace. Only the encoder makes one.
#[derive(Clone, Copy)]
pub(in crate::api) struct ErrorField {
    pub(super) position: usize,
}

/// A response to be sent: either bytes interleaved with file ranges that go by `sendfile`, or parts yet to be encoded.
#[derive(Default)]
pub(crate) struct Response {
    pub(super) bytes: Vec<u8>,
    pub(super) parts: Option<Box<Parts>>,
    /// The file ranges to send, each with the position in the encoded bytes at which it is inserted, in ascending order.
    pub(super) files: Vec<(usize, RecordSource)>,
    /// How many bytes of the response were already sent.
    pub(super) sent: usize,
    pub(super) lease: Option<Lease>,
    pub(super) holding: Option<Holding>,
    /// The first error code in the response, for the metrics.
    pub(crate) first_error: Option<i16>,
    /// The throttle time in milliseconds from a quota that the request's handler applied itself.
    pub(crate) throttle_ms: u32,
    /// The throttle time in milliseconds that the controller has reported for a forwarded request.
    pub(in crate::api) controller_throttle_ms: u32,
    /// Whether the request that this response belongs to is exempt from client quotas.
    pub(crate) is_unmetered: bool,
}

impl Response {
    /// Creates a response that is encoded part by part while it is sent.
    pub(in crate::api) async fn in_parts(mut parts: Parts) -> Result<Response, ConnectionError> {
        let first_error = parts.count().await?;
        Ok(Response {
            holding: Some(Holding::Replies),
            first_error,
            parts: Some(Box::new(parts)),
            ..Response::default()
        })
    }

    /// Encodes a response that is so small that it needs no lease from a memory budget.
    pub(crate) fn small(
        header: ResponseHeader,
        encode: impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<Response, ConnectionError> {
        let size = header.size_bytes() + count(&encode)?;
        debug_assert!(size <= SMALL_BYTES);
        Response::write(header, None, size, &encode)
    }

    /// The size of the frame with its file ranges, or 0 if the response is encoded in parts.
    pub(crate) fn frame_bytes(&self) -> u64 {
        self.bytes.first_chunk().map_or(0, |prefix| u32::from_be_bytes(*prefix).into())
    }

    /// Returns this response with a throttle delay of `throttle_ms` for the client.
    pub(crate) fn throttled(self, throttle_ms: u32) -> Response {
        Response { throttle_ms, ..self }
    }

    /// Returns this response, marked as taking its memory from a budget other than `replies`, the usual one for responses.
    pub(in crate::api) fn holding(self, holding: Holding) -> Response {
        Response { holding: Some(holding), ..self }
    }

    /// Returns this response, marked as exempt from client quotas.
    pub(crate) fn unmetered(self) -> Response {
        Response { is_unmetered: true, ..self }
    }

    /// Returns this response, with the throttle time that the controller has written into it applied as the client's delay.
    pub(in crate::api) fn throttled_as_reported(self, api: ApiKey, version: i16) -> Response {
        let controller_throttle_ms = super::throttle_time::reported(&self.bytes, api, version).unwrap_or(0);
        Response { controller_throttle_ms, ..self }
    }

    /// Sets `throttle_time_ms`, if this version of the response has it.
    pub(in crate::api) fn report_throttle(&mut self, api: ApiKey, version: i16, throttle_ms: u32) {
        match &mut self.parts {
            Some(parts) => parts.throttle_ms = throttle_ms,
            None => super::throttle_time::report(&mut self.bytes, api, version, throttle_ms),
        }
    }

    /// Returns the encoded bytes of the response. They are its whole frame only if it has no file ranges or unencoded parts.
    pub(in crate::api) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Releases the response's lease, and returns the buffer of its encoded bytes.
    pub(in crate::api) fn into_buffer(self) -> Vec<u8> {
        self.bytes
    }

    /// Replaces an error code that was encoded before the result was known.
    pub(in crate::api) fn set_error(&mut self, field: ErrorField, code: ErrorCode) {
        self.bytes[field.position..][..size_of::<i16>()].copy_from_slice(&code.0.to_be_bytes());
        note_error(&mut self.first_error, code.0);
    }

    pub(in crate::api) fn leased_bytes(&self) -> u64 {
        self.lease.as_ref().map_or(0, Lease::bytes)
    }

    /// Releases the response's memory lease. The caller must already have leased [`Response::leased_bytes`] from another
    /// budget.
    pub(in crate::api) fn release_lease(&mut self) {
        self.lease = None;
    }

    /// Sends as much as the socket accepts without blocking, if the response consists only of bytes. Returns true if all of
    /// it was sent.
    pub(crate) fn try_send(&mut self, receiver: &Receiver) -> std::io::Result<bool> {
        if self.parts.is_some() || !self.files.is_empty() {
            return Ok(false);
        }
        self.sent = receiver.transport.try_send(&self.bytes)?;
        Ok(self.sent == self.bytes.len())
    }

    /// Leases memory for a response that has no lease yet and must wait for a slow client. If no memory is free, the
    /// connection closes.
    pub(crate) fn lease_to_wait(
        &self,
        replies: &Budget,
        connection: u64,
    ) -> Result<Option<Lease>, BudgetError> {
        match (&self.lease, &self.parts) {
            (None, None) => {
                let bytes = self.bytes.len() as u64 + SEND_BYTES;
                replies.try_lease(bytes, Holder::new("unread reply", connection)).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Measures the size of a response, leases that much memory, and encodes the response.
    pub(crate) async fn encode(
        replies: &Budget,
        header: ResponseHeader,
        encode: impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<Response, ConnectionError> {
        let size = header.size_bytes() + count(&encode)?;
        let lease = Response::lease(replies, header, size).await?;
        Response::write(header, lease, size, &encode)
    }

    /// Leases memory for a response that exceeds what every connection may hold without a lease.
    async fn lease(
        replies: &Budget,
        header: ResponseHeader,
        size: usize,
    ) -> Result<Option<Lease>, BudgetError> {
        if size <= SMALL_BYTES {
            return Ok(None);
        }
        let holder = Holder::new("reply", header.connection);
        lease_with_timeout(replies, size as u64 + SEND_BYTES, holder).await.map(Some)
    }

    pub(in crate::api) fn write(
        header: ResponseHeader,
        lease: Option<Lease>,
        size: usize,
        encode: &impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<Response, ConnectionError> {
        let mut bytes = Vec::with_capacity(size);
        header.put(&mut bytes, size - header.size_bytes());
        let mut watched = Watched { out: &mut bytes, first_error: None };
        encode(&mut watched)?;
        let first_error = watched.first_error;
        Ok(Response { bytes, lease, holding: Some(Holding::Replies), first_error, ..Response::default() })
    }

    /// Creates a response of encoded bytes interleaved with file ranges. `lease` covers the bytes and the list of ranges.
    pub(crate) fn with_files(
        bytes: Vec<u8>,
        files: Vec<(usize, RecordSource)>,
        (lease, holding): (Option<Lease>, Holding),
        first_error: Option<i16>,
    ) -> Response {
        Response { bytes, files, lease, holding: Some(holding), first_error, ..Response::default() }
    }

    /// Sends the whole response. `lease` covers the wait for the client. Not cancel-safe: a cancelled send must end the
    /// connection.
    pub(crate) async fn send(self, receiver: &Receiver, lease: Option<Lease>) -> Result<(), ConnectionError> {
        if let Some(parts) = &self.parts {
            return parts.send(receiver).await;
        }
        let _held_until_the_end = &lease;
        let _owes_progress = self.holding.map(|holding| receiver.state.holds(holding));
        let mut sent = self.sent;
        let pins_cache = self.files.iter().any(|(_, records)| records.is_remote());
        let _pins_cache = pins_cache.then(|| receiver.state.holds(Holding::RemoteCache));
        for (before, records) in &self.files {
            receiver.transport.send_bytes(&receiver.state, &self.bytes[sent..*before], true).await?;
            sent = *before;
            super::records::send(records, receiver).await?;
        }
        Ok(receiver.transport.send_bytes(&receiver.state, &self.bytes[sent..], false).await?)
    }
}
