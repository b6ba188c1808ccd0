//! The Kafka API: a connection's request loop, the API table, handlers and responses.

mod acks;
mod config_changes;
pub(crate) mod connection;
mod context;
mod denied;
mod error;
mod forward;
mod forwarded_changes;
mod handlers;
mod loggers;
mod login;
mod outcome;
pub(crate) mod oversized;
mod pending_syncs;
mod request;
mod respond;
mod response;
mod share_session;
mod share_state;
mod sizes;
mod stale_metadata;
pub(crate) mod table;
mod throttle;
mod tokens;
mod transactional;
mod typed_groups;
