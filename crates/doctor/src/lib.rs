//! Turns evidence from a JVM broker (heap dumps, output of its tools) into an exact account of its native memory and
//! the holders of its heap.
//!
//! Evidence is only read. Everything here is synchronous; nothing prints.

pub mod account;
pub mod alerts;
mod catalog;
mod causes;
pub mod compare;
pub mod diagnosis;
mod error;
pub mod evidence;
pub mod findings;
pub mod fixes;
pub mod format;
pub mod fuzz;
pub mod graph;
pub mod heap;
pub mod hprof;
pub mod jvm_plan;
pub mod language;
pub mod model;
mod pattern;
pub mod report;
pub mod secrets;
mod temporary;
pub mod terminal;
pub mod verify;

pub use catalog::names::affects_memory;
pub use error::DoctorError;
