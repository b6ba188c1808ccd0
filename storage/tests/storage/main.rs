//! The crate from outside, in one test binary: see each file's first line for what it proves.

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
mod preallocation;
mod producer_quota;
mod recovery;
mod replicated;
mod reserve;
mod segment_quota;
mod spool;
mod tiered;
