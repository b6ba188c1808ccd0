//! Coordinators: state machines that keep their state in an internal topic.

pub(crate) mod charge;
pub(crate) mod errors;
pub(crate) mod failover;
pub(crate) mod groups;
pub(crate) mod runtime;
pub(crate) mod share;
pub(crate) mod transactions;
