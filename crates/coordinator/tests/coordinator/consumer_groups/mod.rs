//! Consumer groups (KIP-848): scenarios, and a seeded simulation with members of both protocols.

pub(crate) mod offsets;
mod scenarios;
mod simulation;
pub(crate) mod world;
