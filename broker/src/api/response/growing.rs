//! A response that is encoded while its request is still being received.

use weir_budget::{Budget, Holder, Lease};

use super::frame::Response;
use super::header::ResponseHeader;
use super::memory::{FREE_RESPONSE_BYTES, SEND_BYTES};
use crate::api::error::ConnectionError;
use crate::net::Holding;
use crate::runtime::lease_while_holding;

/// The bytes of a response that is written incrementally, under a lease that follows the buffer's capacity.
pub(crate) struct GrowingResponse {
    connection: u64,
    /// A writer must first make room with [`GrowingResponse::grow`].
    pub(crate) bytes: Vec<u8>,
    lease: Option<Lease>,
}

impl GrowingResponse {
    /// Starts a response with its header and a placeholder for the frame's size, which [`GrowingResponse::finish`] fills in.
    pub(crate) fn new(header: ResponseHeader) -> Self {
        let mut bytes = Vec::with_capacity(FREE_RESPONSE_BYTES);
        header.put(&mut bytes, 0);
        GrowingResponse { connection: header.connection, bytes, lease: None }
    }

    /// Whether the response holds a memory lease, which it needs once it outgrows the size that every connection may use
    /// without one.
    pub(crate) fn is_leased(&self) -> bool {
        self.lease.is_some()
    }

    pub(crate) fn has_room(&self, more: usize) -> bool {
        more <= self.bytes.capacity() - self.bytes.len()
    }

    /// Makes room for `more` bytes. This waits for memory for the whole new block while it still holds the old one, so the
    /// wait has a timeout.
    pub(crate) async fn grow(&mut self, replies: &Budget, more: usize) -> Result<(), ConnectionError> {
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
            "a write had no room"
        );
        let size = (bytes.len() - 4) as i32;
        bytes[..4].copy_from_slice(&size.to_be_bytes());
        Response { bytes, lease, holding: Some(Holding::Replies), first_error, ..Response::default() }
    }
}
