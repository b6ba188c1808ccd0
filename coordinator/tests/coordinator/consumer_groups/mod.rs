//! Consumer groups (KIP-848): scenarios, and a seeded simulation with members of both protocols.

mod offsets;
mod scenarios;
mod simulation;
mod world;
