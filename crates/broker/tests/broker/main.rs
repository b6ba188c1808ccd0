//! A server in this process, tested over the wire. `tests/memory.rs` is separate, because it counts the process's allocations.

mod administration;
mod beside_kafka;
mod fuzz_corpus;
mod groups;
mod http;
mod large_batches;
mod layers;
mod limits;
mod start;
mod support;
