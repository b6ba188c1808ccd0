//! The server's side of its sockets: listeners, connection limits, the reaper, and connections to peers.

mod holding;
pub(crate) mod listener;
pub(crate) mod peer;
pub(crate) mod registry;
pub(crate) mod reloading;
pub(crate) mod software;
pub(crate) mod tls_source;

pub(crate) use holding::Holding;
