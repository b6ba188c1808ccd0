//! State of idempotent and transactional producers.

pub(crate) mod control;
pub(crate) mod entry;
mod forgotten;
pub(crate) mod loader;
pub(crate) mod quota;
pub mod snapshot;
pub(crate) mod state;
mod table;
