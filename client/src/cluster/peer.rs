//! The client's connection and login for a broker, which brings its own security, memory and messages.

use std::ops::RangeInclusive;
use std::sync::Arc;

use weir_budget::{Budget, ChunkPool};
use weir_net::sasl::client::Login;
use weir_net::tls::ClientTls;
use weir_net::{Frame, FrameError, SocketBuffers};
use weir_protocol::messages::ApiKey;

use super::address::{Address, address_of};
use super::connection::{Connection, ConnectionMemory, Sent};
use crate::{ClientConfig, Error, Result};

/// How a [`RawConnection`] is opened.
#[derive(Debug)]
pub struct Options<'a> {
    /// The name in the peer's logs.
    pub client_id: &'a str,
    /// `None` for plaintext.
    pub tls: Option<&'a ClientTls>,
    /// Read windows are leased from this.
    pub windows: &'a Budget,
    /// The read windows.
    pub chunks: &'a ChunkPool,
    /// Responses of the handshake are leased from this. Its limit applies to every response other than Fetch.
    pub responses: &'a Budget,
    /// The total of the kernel's socket buffers.
    pub sockets: Option<&'a Arc<SocketBuffers>>,
}

/// A request whose response has not been read.
#[derive(Debug, Clone, Copy)]
pub struct Pending(Sent);

/// A connection with negotiated versions. No method has a timeout; after a failed or cancelled call, drop it.
#[derive(Debug)]
pub struct RawConnection {
    connection: Connection,
    address: Address,
}

impl RawConnection {
    /// Connects, runs the TLS handshake and negotiates versions.
    pub async fn open(host: &str, port: u16, options: Options<'_>) -> Result<Self> {
        let address = address_of(host, port.into());
        let config = ClientConfig::default().client_id(options.client_id);
        let memory = ConnectionMemory {
            windows: options.windows.clone(),
            chunks: options.chunks.clone(),
            control: options.responses.clone(),
            sockets: options.sockets.cloned(),
        };
        let connection = Connection::open(&address, &config, &memory, options.tls).await?;
        Ok(Self { connection, address })
    }

    /// Authenticates, or renews the session. No request may be in flight.
    pub async fn log_in(&mut self, login: &Login) -> Result<()> {
        super::login::authenticate(&mut self.connection, &self.address, login).await
    }

    /// Whether [`RawConnection::log_in`] must precede the next request.
    pub fn is_renewal_due(&self) -> bool {
        self.connection.writer.is_renewal_due()
    }

    /// Whether an idle connection can take a request: the peer has neither closed it nor sent anything.
    pub fn is_usable(&mut self) -> bool {
        self.connection.reader.is_usable()
    }

    /// The peer's versions of an API.
    pub fn versions(&self, key: ApiKey) -> Option<RangeInclusive<i16>> {
        self.connection.writer.versions.get(&key.code()).cloned()
    }

    /// Moves the socket's buffers toward their share of [`Options::sockets`].
    pub fn rebalance_buffers(&self) {
        self.connection.writer.transport.rebalance_buffers();
    }

    /// Appends four bytes for the frame's size, which the caller fills in, and a request header.
    pub fn begin(&mut self, key: ApiKey, version: i16, frame: &mut Vec<u8>) -> Result<Pending> {
        self.connection.writer.begin(key, version, frame).map(Pending)
    }

    /// Sends a frame.
    pub async fn write(&self, frame: &[u8]) -> Result<()> {
        self.connection.writer.write(frame, false).await
    }

    /// Reads a response's header and returns its body, to be parsed as it arrives.
    pub async fn body(&mut self, pending: Pending) -> Result<Frame<'_>> {
        let size = self.connection.reader.body_size(pending.0).await?;
        Ok(self.connection.reader.frame(size))
    }

    /// Names the peer in an error of a body.
    pub fn error(&self, error: FrameError) -> Error {
        self.connection.reader.error(error)
    }
}
