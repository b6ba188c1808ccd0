//! Responses. Each is counted before it is encoded, and leased if it exceeds what any connection may hold.

mod frame;
mod growing;
mod header;
mod memory;
mod parts;
mod records;
mod sinks;
mod snapshot;
mod throttle_time;

pub(super) use frame::Response;
pub(super) use growing::Growing;
pub(super) use header::ResponseHeader;
pub(super) use memory::{FREE_RESPONSE_BYTES, SEND_BYTES};
pub(super) use parts::{Part, Parts, put_items};
pub(super) use sinks::{Bounded, count};
pub(super) use snapshot::{FRONT_BYTES, StateResponse};
