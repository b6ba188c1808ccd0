//! Coordinators: state machines that keep their state in an internal topic.

mod charge;
pub(crate) mod errors;
pub(crate) mod groups;
pub(crate) mod runtime;
pub(crate) mod transactions;
