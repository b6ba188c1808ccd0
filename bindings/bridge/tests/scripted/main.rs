//! Tests the bindings' bridge, and the client's hooks for it, against the scripted cluster of the client's tests.

#[path = "../../../../client/tests/scripted/broker/mod.rs"]
#[allow(unused_imports, reason = "these tests are not async")]
mod broker;
mod commits;
mod failures;
mod groups;
mod reading;
mod support;
