//! The consumer's memory bound and its reading of the log.
//!
//! Every test ends with [`support::finish`], which checks that the pool never exceeded its limit and that everything was
//! released. `../memory.rs` checks the same bound from outside the pool.

mod backpressure;
mod batches;
mod collecting;
mod defaults;
mod error_codes;
mod fairness;
mod faults;
mod hostile;
mod large;
mod leaders;
mod lifecycle;
mod limit;
mod membership;
mod model;
mod pauses;
mod positions;
mod sessions;
mod shares;
mod status;
mod support;
mod transactions;
