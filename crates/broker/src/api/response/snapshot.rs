//! Encodes a response directly from shared broker state that other requests may change.

use weir_budget::Lease;
use weir_protocol::wire::{EncodeError, Sink};

use super::frame::Response;
use super::header::ResponseHeader;
use super::sinks::{Bounded, Watched};
use crate::net::Holding;

/// The usual size in bytes of a response's leading fields (size, header and a few others), which precede the part that is
/// encoded from changing state.
pub(in crate::api) const FRONT_BYTES: usize = 32;

/// A response that is encoded from state that other requests may change. Its buffer reserves space for the leading fields,
/// which are written last.
pub(in crate::api) struct StateResponse {
    pub(in crate::api) sink: Bounded,
    pub(in crate::api) lease: Option<Lease>,
}

impl StateResponse {
    /// Returns the finished response. If the body has outgrown the buffer, returns the body's current size instead.
    pub(in crate::api) fn finish(
        self,
        header: ResponseHeader,
        front: impl FnOnce(&mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<Result<Response, usize>, EncodeError> {
        let StateResponse { sink: Bounded { mut bytes, limit, wanted, mut first_error }, lease } = self;
        if wanted > limit {
            return Ok(Err(wanted));
        }
        let body_bytes = bytes.len() - FRONT_BYTES;
        let mut fore = Vec::with_capacity(FRONT_BYTES);
        let mut watched = Watched { out: &mut fore, first_error: None };
        front(&mut watched)?;
        first_error = watched.first_error.or(first_error);
        let mut start = Vec::with_capacity(FRONT_BYTES);
        header.put(&mut start, fore.len() + body_bytes);
        start.extend_from_slice(&fore);
        let size = start.len() + body_bytes;
        if size > limit {
            return Ok(Err(size));
        }
        bytes.splice(..FRONT_BYTES, start);
        let holding = Some(Holding::Replies);
        Ok(Ok(Response { bytes, lease, holding, first_error, ..Response::default() }))
    }
}
