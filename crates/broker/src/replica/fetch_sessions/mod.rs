//! Incremental fetch sessions (KIP-227): what a client asked for is kept, so that later requests and
//! responses name only what changed.
//!
//! Method: a session is a sorted list of partitions with the offsets last sent for each. The list is visited
//! from a rotating start position, so that a small `max_bytes` starves no partition. Sessions are limited by
//! slots (`max.incremental.fetch.session.cache.slots`) and by total units (`max.fetch.session.partitions`). A
//! partition is one unit. The session itself, and each name of a topic that does not exist, are a few more.
//! When either limit is reached, the longest-idle session is evicted if it has been idle for two minutes.
//! Otherwise the new client is served without a session.
//!
//! Invariant: the units of all sessions together are covered by a lease. Lock order: the table, then a
//! session.

mod cache;
mod partition;
mod request;
mod session;
mod table;
#[cfg(test)]
mod tests;
mod worklist;

pub(crate) use cache::FetchSessions;
pub(crate) use partition::{Cached, TopicKey, Wanted};
pub(crate) use request::{MAX_NAME_BYTES, SessionError, SessionRequest};
pub(crate) use session::Context;
pub(crate) use worklist::WORKLIST_BYTES;
