//! Administration over the wire: what is created, altered and deleted is what is listed and described, in the lowest
//! and the highest version of each API, and what is wrong is refused in Kafka's codes and words.

mod cluster;
mod configs;
mod fetch;
mod offsets;
mod topics;
