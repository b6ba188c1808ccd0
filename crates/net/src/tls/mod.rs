//! TLS 1.2 and 1.3 with rustls, for either end of a connection, configured by Kafka's `ssl.*` properties.
//!
//! A handshake ([`Acceptor::accept`], [`ClientTls::connect`]) installs a session in the connection's
//! [`Transport`](crate::Transport), which from then on reads and writes plaintext bytes as before.

mod acceptor;
mod certificate;
mod config;
mod crl;
mod der;
mod engine;
mod error;
pub mod fuzz;
mod handshake;
mod keys;
mod link;
mod mapping;
mod names;
mod path;
mod policies;
mod session;
mod settings;
mod signatures;
mod stores;
mod trial;
mod trust;
mod verify;
mod windows;

pub use acceptor::{Acceptor, HandshakeLimits};
pub use certificate::Certificate;
pub use config::{ClientTls, ServerTls};
pub use error::{TlsConfigError, TlsError};
pub(crate) use session::Session;
pub use session::{TLS_WINDOW_BYTES, TlsMemory};
pub use settings::TlsSettings;
