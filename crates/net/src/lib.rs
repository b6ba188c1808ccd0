//! The transport of a Kafka connection and an incremental frame reader, for either end of it.
//!
//! Only [`Transport`] touches the socket. [`Receiver`] buffers what it reads, [`Frame`] parses fields as they arrive, and
//! [`ConnectionState`] tracks whether the peer makes progress.
//!
//! Invariant: while a connection waits for its peer, it holds at most [`SMALL_BYTES`] that its owner has not leased.

mod arrival;
mod buffers;
mod file;
mod frame;
pub mod host;
mod java;
mod principal;
mod progress;
mod receive;
mod review;
pub mod sasl;
mod sniff;
mod sockopt;
pub mod tls;
mod transport;

pub use buffers::SocketBuffers;
pub use frame::{Frame, FrameError};
pub use java::jvm_property;
pub use principal::Principal;
pub use progress::{ConnectionState, HoldGuard, MemoryWait};
pub use receive::{ReceiveError, Receiver, SMALL_BYTES, WINDOW_BYTES};
pub use review::{SocketReview, review_sockets};
pub use sniff::foreign_protocol;
pub use transport::Transport;
