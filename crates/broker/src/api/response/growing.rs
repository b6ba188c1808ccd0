//! A response that is encoded while its request is still being received.

use weir_budget::{Budget, Holder, Lease};
use weir_protocol::wire::Sink;

use super::frame::{ErrorField, Response};
use super::header::ResponseHeader;
use super::memory::{FREE_RESPONSE_BYTES, SEND_BYTES};
use crate::api::error::ConnectionError;
use crate::net::Holding;
use crate::runtime::lease_while_holding;

/// The bytes of a response that is written incrementally, under a lease that follows the buffer's capacity.
/// A writer must first call [`GrowingResponse::reserve`].
pub(crate) struct GrowingResponse {
    connection: u64,
    bytes: Vec<u8>,
    last_error_field: Option<ErrorField>,
    lease: Option<Lease>,
}

impl GrowingResponse {
    /// Starts a response with its header and a placeholder for the frame's size, which
    /// [`GrowingResponse::finish`] fills in.
    pub(crate) fn new(header: ResponseHeader) -> Self {
        let mut bytes = Vec::with_capacity(FREE_RESPONSE_BYTES);
        header.put(&mut bytes, 0);
        GrowingResponse { connection: header.connection, bytes, last_error_field: None, lease: None }
    }

    /// Whether the response holds a memory lease, which it needs once it outgrows the size that every
    /// connection may use without one.
    pub(crate) fn is_leased(&self) -> bool {
        self.lease.is_some()
    }

    /// The error code that was encoded last.
    pub(in crate::api) fn last_error_field(&self) -> ErrorField {
        self.last_error_field.expect("the caller has encoded an error code")
    }

    /// Ensures capacity for `more` bytes. A buffer that grows waits for the memory of the whole new block
    /// while it still holds the old one, so the wait has a timeout.
    pub(crate) async fn reserve(&mut self, replies: &Budget, more: usize) -> Result<(), ConnectionError> {
        if more <= self.bytes.capacity() - self.bytes.len() {
            return Ok(());
        }
        let (held, holder) = (self.bytes.capacity(), Holder::new("reply", self.connection));
        let grown = (self.bytes.len() + more).max(2 * held);
        let lease = lease_while_holding(replies, held as u64, grown as u64 + SEND_BYTES, holder).await?;
        self.bytes.reserve_exact(grown - self.bytes.len());
        self.lease = Some(lease);
        Ok(())
    }

    /// Returns the finished response, with its size prefix filled in.
    pub(crate) fn finish(self, first_error: Option<i16>) -> Response {
        let GrowingResponse { mut bytes, lease, .. } = self;
        debug_assert_eq!(
            bytes.capacity(),
            lease.as_ref().map_or(FREE_RESPONSE_BYTES, |it| (it.bytes() - SEND_BYTES) as usize),
            "a write exceeded its reservation"
        );
        let size = (bytes.len() - 4) as i32;
        bytes[..4].copy_from_slice(&size.to_be_bytes());
        Response { bytes, lease, holding: Some(Holding::Replies), first_error, ..Response::default() }
    }
}

impl Sink for GrowingResponse {
    fn put(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    fn put_error(&mut self, code: i16) {
        self.last_error_field = Some(ErrorField { position: self.bytes.len() });
        self.put(&code.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::messages::k00_produce::{PartitionProduceResponse, ProduceResponse};
    use weir_protocol::messages::{ApiKey, ErrorCode};

    use super::*;

    #[test]
    fn an_error_that_is_set_later_gives_the_same_bytes_as_one_that_is_encoded() {
        for version in ProduceResponse::MIN_VERSION..=ProduceResponse::MAX_VERSION {
            let header = ResponseHeader { api: ApiKey::Produce, version, correlation_id: 1, connection: 0 };
            let encode = |error_code| {
                let mut out = GrowingResponse::new(header);
                let fields = [ErrorCode::NONE, error_code, ErrorCode::NONE].map(|error_code| {
                    let partition = PartitionProduceResponse { error_code, ..Default::default() };
                    partition.encode(&mut out, version).unwrap();
                    out.last_error_field()
                });
                (out.finish(None), fields[1])
            };
            let (mut response, field) = encode(ErrorCode::NONE);
            response.set_error(field, ErrorCode::REQUEST_TIMED_OUT);
            assert_eq!(response.bytes(), encode(ErrorCode::REQUEST_TIMED_OUT).0.bytes());
        }
    }
}
