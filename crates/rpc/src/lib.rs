//! The requesting side of a Kafka connection, shared by the client, a broker's links to its peers and the load generator.
//!
//! A [`Connection`] connects, runs the TLS handshake, negotiates versions, logs in, and matches responses to requests.
//! [`Request`] lists the APIs, and [`fetch`] decodes a Fetch response as it arrives. Timeouts, retries and connection pools
//! belong to the callers.

mod address;
mod api;
mod connection;
mod error;
pub mod fetch;
pub mod fuzz;
mod login;
mod observer;
mod options;
mod race;
mod reader;
mod writer;

pub use address::{Address, address_of};
pub use api::{InVersions, Request};
pub use connection::Connection;
pub use error::{Error, Result};
pub use observer::Observer;
pub use options::Options;
pub use reader::ResponseReader;
pub use writer::{RequestWriter, Sent};
