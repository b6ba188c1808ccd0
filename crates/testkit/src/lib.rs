//! What the Rust tests of all crates share. It is a dev-dependency only, and depends on no other crate of the workspace.
//!
//! | variable | effect |
//! |---|---|
//! | `WEIR_SEED` | the first seed of every randomized test; 0 by default |
//! | `WEIR_ROUNDS` | multiplies the number of random cases; 1 by default |
//! | `WEIR_ALLOWED_SKIPS` | if set, a [`skip`] that it does not list fails |
//!
//! New seeds check only invariants. A ratio or a coverage count uses [`assert_on_fixed_seeds!`].

mod allocations;
mod circles;
mod environment;
mod mutation;
mod port;
mod scratch;
mod seed;
mod wait;

pub use allocations::{WithoutHarness, begin_counting};
pub use circles::modules_in_circles;
pub use environment::{required_variable, skip};
pub use fastrand::Rng;
pub use mutation::{corpus, fuzz, mutate};
pub use port::free_port;
pub use scratch::memory_tempdir;
pub use seed::{has_fixed_seeds, rng, rounds, seed, seeds};
pub use wait::{eventually, wait_until, wait_until_or};
