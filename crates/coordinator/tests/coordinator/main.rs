//! The coordinators through their public interface. `tests/memory.rs` is separate, because it counts the process's allocations.

mod consumer_groups;
mod copies;
mod fuzz_corpus;
mod harness;
mod jvm;
mod kafka_fixture;
mod kafka_responses;
mod offsets;
mod rebalances;
mod refusals;
#[path = "../../src/scarce_memory.rs"]
mod scarce_memory;
mod segment;
mod simulation;
mod static_members;
mod streams_tasks;
mod typed_groups;

use weir_coordinator::{GroupMemory, Growth};
