//! A response that is encoded while its request is still being received.

use weir_budget::{Budget, Holder, Lease};
use weir_protocol::wire::{EncodeError, Sink};

use super::frame::Response;
use super::header::ResponseHeader;
use super::memory::{FREE_RESPONSE_BYTES, SEND_BYTES};
use super::sinks::Bounded;
use crate::api::error::ConnectionError;
use crate::net::Holding;
use crate::runtime::lease_while_holding;

/// The bytes of a response that is written incrementally, under a lease that follows the buffer's capacity.
pub(crate) struct GrowingResponse {
    header: ResponseHeader,
    sink: Bounded,
    lease: Option<Lease>,
}

impl GrowingResponse {
    /// Starts a response with its header and a placeholder for the frame's size, which [`GrowingResponse::finish`] fills in.
    pub(crate) fn new(header: ResponseHeader) -> Self {
        const BYTES: usize = FREE_RESPONSE_BYTES / 2;
        let mut bytes = Vec::with_capacity(BYTES);
        header.put(&mut bytes, 0);
        GrowingResponse { header, sink: Bounded::new(bytes, BYTES), lease: None }
    }

    /// Whether the response holds a memory lease, which it needs once it outgrows the size that every connection may use
    /// without one.
    pub(crate) fn is_leased(&self) -> bool {
        self.lease.is_some()
    }

    /// The position in the response at which the next byte is written.
    pub(crate) fn position(&self) -> usize {
        self.sink.bytes.len()
    }

    /// Appends what `encode` writes. If the buffer must grow, this waits for memory for the whole new block while it
    /// still holds the old one, so the wait has a timeout.
    pub(crate) async fn put(
        &mut self,
        replies: &Budget,
        encode: impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<(), ConnectionError> {
        loop {
            let before = self.sink.bytes.len();
            encode(&mut self.sink)?;
            let Bounded { bytes, limit, wanted, .. } = &mut self.sink;
            if wanted <= limit {
                return Ok(());
            }
            let grown = (*wanted).max(2 * *limit);
            bytes.truncate(before);
            *wanted = before;
            let lease = match grown {
                0..=FREE_RESPONSE_BYTES => None,
                bytes => {
                    let holder = Holder::new("reply", self.header.connection);
                    Some(
                        lease_while_holding(replies, *limit as u64, bytes as u64 + SEND_BYTES, holder)
                            .await?,
                    )
                }
            };
            bytes.reserve_exact(grown - before);
            *limit = grown;
            self.lease = lease;
        }
    }

    /// Returns the finished response, with its size prefix filled in.
    pub(crate) fn finish(self) -> Response {
        let GrowingResponse { sink: Bounded { mut bytes, first_error, .. }, lease, .. } = self;
        let size = (bytes.len() - 4) as i32;
        bytes[..4].copy_from_slice(&size.to_be_bytes());
        Response { bytes, lease, holding: Some(Holding::Replies), first_error, ..Response::default() }
    }
}
