//! Tests of the storage crate's public API, in one test binary. Each file's first line says what it tests.

mod aborts;
mod append_read;
mod beside;
mod budgeted;
mod cleaner;
mod common;
mod faults;
mod fuzzing;
mod jvm;
mod legacy;
mod manager;
mod member;
mod moves;
mod partial;
mod preallocation;
mod producer_quota;
mod recovery;
mod replicated;
mod reserve;
mod segment_quota;
mod simulation;
mod spool;
mod summary;
mod tiered;
