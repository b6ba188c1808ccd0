//! Produce responses of a cluster member, which may have to wait for replication.
//!
//! A request is appended while it is read, as on a standalone server. What remains is its encoded response and a list of
//! uncommitted batches (`delayed`), under a lease of `streams`. Only produce requests use that budget, so waiting producers
//! hold back other producers at worst, never replication. The connection reads on, and a second task sends the responses
//! in order (`pipeline`).

mod delayed;
mod leader_hints;
mod pipeline;
mod refusals;

pub(super) use delayed::{DELAYED_BYTES, DelayedProduce};
pub(super) use pipeline::Pipeline;
pub(super) use refusals::Refusals;
