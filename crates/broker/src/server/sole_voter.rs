//! Finds out whether a standalone server is meant to be the controller of other brokers. Kafka's properties do not say so.
//!
//! Invariant: only a peer that already has every right on this server can make it start a controller.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::net::TcpStream;
use weir_metadata::properties::{BrokerConfig, Listener, SecurityProtocol, keys};

use super::takeover::{StoredState, other_brokers};
use crate::net::listener::bind;

const READ_TIMEOUT: Duration = Duration::from_secs(1);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Where the client id begins in a request.
const CLIENT_ID_AT: usize = 14;
/// How the client ids begin with which a broker of weir and of Kafka contact their controllers.
const BROKER_CLIENT_IDS: [&[u8; 7]; 2] = [b"broker-", b"raft-cl"];

/// A standalone server that has the properties of a combined node, apart from `kafka.controller.enable`.
#[derive(Debug)]
pub struct SoleVoter<'a> {
    config: &'a BrokerConfig,
    listener: &'a Listener,
}

impl<'a> SoleVoter<'a> {
    /// Returns `None` for any other node, and if the user has decided by that property.
    pub fn of(config: &'a BrokerConfig) -> Option<Self> {
        let is_undecided = !config.is_cluster_member()
            && config
                .written()
                .get(keys::PROCESS_ROLES.name)
                .is_some_and(|it| it.value.contains("controller"))
            && config.written().get(keys::KAFKA_CONTROLLER_ENABLE.name).is_none();
        let listener = config.listeners().controller.first().filter(|_| is_undecided)?;
        Some(Self { config, listener })
    }

    /// Whether the stored metadata has other brokers. This reads the metadata log, which blocks.
    pub fn has_other_brokers(&self) -> bool {
        StoredState::read_image(self.config).is_some_and(|it| !other_brokers(self.config, &it).is_empty())
    }

    /// Whether everybody who reaches the controller's listener can also administer the server without a login.
    fn is_open(&self) -> bool {
        let is_plaintext = |it: &Listener| it.security_protocol == SecurityProtocol::Plaintext;
        let is_as_reachable = |it: &Listener| it.is_wildcard() || it.host == self.listener.host;
        let authorizer = self.config.written().get("authorizer.class.name");
        authorizer.is_none_or(|it| it.value.trim().is_empty())
            && is_plaintext(self.listener)
            && self.config.listeners().bind.iter().any(|it| is_plaintext(it) && is_as_reachable(it))
    }

    /// Listens in place of the controller until a broker connects. Returns `None` at once if the server must not or cannot listen.
    pub async fn wait_for_broker(&self) -> Option<std::net::SocketAddr> {
        // A standalone server formats a static quorum, which Kafka's controller runs only with this property.
        if !self.is_open() || self.config.get(keys::CONTROLLER_QUORUM_VOTERS).is_empty() {
            return None;
        }
        let socket = bind(&self.listener.host, self.listener.port, 16).await.ok()?;
        loop {
            let Ok((stream, peer)) = socket.accept().await else {
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            if tokio::time::timeout(READ_TIMEOUT, is_broker(&stream)).await == Ok(true) {
                return Some(peer);
            }
        }
    }
}

/// Tells a broker from a health check or a client with a wrong port, by a fixed number of untrusted bytes.
async fn is_broker(stream: &TcpStream) -> bool {
    let (mut start, mut length) = ([0; CLIENT_ID_AT + BROKER_CLIENT_IDS[0].len()], 0);
    while length < start.len() {
        match stream.readable().await.and_then(|()| stream.try_read(&mut start[length..])) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => return false,
            Ok(count) => length += count,
        }
    }
    BROKER_CLIENT_IDS.iter().any(|it| start.ends_with(*it))
}
