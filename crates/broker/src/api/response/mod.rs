//! Responses. Each is counted before it is encoded, and leased if it exceeds what any connection may hold.
//!
//! Responses about metadata are encoded while they are sent (`Request::respond_in_parts`). Such a response pins one
//! metadata image, so soon after the image is replaced, a slow reader needs a lease for it. Responses about groups are
//! built whole, under a lease.
//!
//! In a fetch response with large batches, a file range ends at a batch boundary, because clients discard a partial
//! batch and request it again. Cached ranges of up to 64 KiB in all are copied into the response while memory is free,
//! so that it leaves in one packet.

mod frame;
mod growing;
mod header;
mod memory;
mod parts;
mod records;
mod sinks;
mod snapshot;
mod throttle_time;

pub(super) use frame::{ErrorField, Response};
pub(super) use growing::GrowingResponse;
pub(super) use header::ResponseHeader;
pub(super) use memory::{FREE_RESPONSE_BYTES, SEND_BYTES};
pub(super) use parts::{Part, Parts, put_items};
pub(super) use sinks::{Bounded, count};
pub(super) use snapshot::{FRONT_BYTES, StateResponse};
