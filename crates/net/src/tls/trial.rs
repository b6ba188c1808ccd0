//! A handshake in memory, which shows whether a client's configuration and a listener's accept each other.

use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::ServerName;
use rustls::server::UnbufferedServerConnection;

use super::config::{ClientTls, ServerTls};
use super::engine::Engine;
use super::error::TlsError;

/// A handshake with a repeated ClientHello takes three turns of each end.
const MAX_TURNS: usize = 4;

impl ClientTls {
    /// Runs a handshake with `server`, without a socket. There is no host, so this client must not verify host names.
    pub fn try_handshake(&self, server: &ServerTls) -> Result<(), TlsError> {
        let name = ServerName::IpAddress(Ipv4Addr::LOCALHOST.into());
        let mut client = Engine::Client(UnbufferedClientConnection::new(Arc::clone(&self.config), name)?);
        let mut server = Engine::Server(UnbufferedServerConnection::new(Arc::clone(&server.config))?);
        let (mut to_client, mut to_server) = (Vec::new(), Vec::new());
        for _ in 0..MAX_TURNS {
            turn(&mut client, &mut to_client, &mut to_server)?;
            turn(&mut server, &mut to_server, &mut to_client)?;
            if !client.common().is_handshaking() && !server.common().is_handshaking() {
                return Ok(());
            }
        }
        Err(TlsError::Closed)
    }
}

fn turn(engine: &mut Engine, input: &mut Vec<u8>, output: &mut Vec<u8>) -> Result<(), TlsError> {
    let processed = engine.process(input, output, &mut |_| {})?;
    input.drain(..processed.consumed);
    Ok(())
}
