//! Developer tasks: the quick build, the test command, Kafka's message schema, the code generated from it, and random messages for tests.

mod cargo;
pub mod corpus;
pub mod docs;
pub mod emit;
pub mod generate;
mod prerequisites;
pub mod random;
pub mod run;
pub mod schema;
pub mod tables;
pub mod test;
