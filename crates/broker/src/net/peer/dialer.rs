//! Opens connections to one listener of other nodes, using that listener's security settings and leasing their memory from
//! budgets.

use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use weir_budget::{Budget, ChunkPool, Holder};
use weir_metadata::properties::cluster::controller_listener;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_net::{SocketBuffers, Transport, WINDOW_BYTES};
use weir_rpc::{Connection, Options, address_of};

use super::connection::CONNECTION_BYTES;
use super::security::{Security, inter_broker_listener};
use super::{Endpoint, PeerConnection, PeerError, within};
use crate::net::tls_source::Status;
use crate::plan::Memory;
use crate::runtime::lease_or_retry;
use crate::telemetry::quorum::ChannelMetrics;

/// Opens connections to one listener of other nodes. Clones share the credentials.
#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    shared: Arc<Shared>,
    client_id: Arc<str>,
    /// The memory budget from which requests to peers and their decoded responses are leased.
    messages: Budget,
    metrics: Option<Arc<ChannelMetrics>>,
}

#[derive(Debug)]
struct Shared {
    node_id: i32,
    security: Security,
    timeout: Duration,
    connections: Budget,
    windows: Budget,
    chunks: ChunkPool,
    sockets: Option<Arc<SocketBuffers>>,
    transports: Mutex<Vec<Weak<Transport>>>,
}

impl Dialer {
    /// Creates a dialer for the inter-broker listener. It reads the TLS stores, which blocks. An error names the
    /// property to change.
    pub(crate) fn inter_broker(
        config: &BrokerConfig,
        memory: &Memory,
        sockets: &Arc<SocketBuffers>,
    ) -> Result<Self, String> {
        let tls = memory.tls.as_ref().map(|it| (it, memory.peers.clone(), memory.replication.clone()));
        let listener = inter_broker_listener(config)?;
        let security = Security::load(config, listener, keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL, tls)?;
        // Kafka's default socket buffer of 64 KiB would slow replication down.
        let key = keys::REPLICA_SOCKET_RECEIVE_BUFFER_BYTES;
        let sockets =
            sockets.with_receive_limit(config.written().get(key.name).map_or(-1, |_| config.get(key)));
        Ok(Self::new(config, memory, security, &memory.peers, &memory.replication, Some(sockets)))
    }

    /// Creates a dialer for the first of `controller.listener.names`; otherwise like [`Dialer::inter_broker`].
    pub(crate) fn controller(config: &BrokerConfig, memory: &Memory) -> Result<Self, String> {
        let listener =
            controller_listener(config).ok_or("controller.listener.names names no known listener")?;
        let link = &memory.controller_link;
        let tls = memory.tls.as_ref().map(|it| (it, link.clone(), link.clone()));
        let security = Security::load(config, listener, keys::SASL_MECHANISM_CONTROLLER_PROTOCOL, tls)?;
        Ok(Self::new(config, memory, security, link, &memory.controller, None))
    }

    fn new(
        config: &BrokerConfig,
        memory: &Memory,
        security: Security,
        connections: &Budget,
        messages: &Budget,
        sockets: Option<Arc<SocketBuffers>>,
    ) -> Self {
        let shared = Shared {
            node_id: config.node_id(),
            security,
            timeout: Duration::from_millis(config.get(keys::SOCKET_CONNECTION_SETUP_TIMEOUT_MS).max(1) as u64),
            connections: connections.clone(),
            windows: messages.clone(),
            chunks: ChunkPool::cached(WINDOW_BYTES, &memory.pool, &memory.cache),
            sockets,
            transports: Mutex::default(),
        };
        let client_id = format!("broker-{}", shared.node_id).into();
        Self { shared: Arc::new(shared), client_id, messages: messages.clone(), metrics: None }
    }

    /// A dialer whose connections have the client id `broker-<node.id>-<purpose>`.
    pub(crate) fn named(&self, purpose: &str) -> Self {
        Self { client_id: format!("broker-{}-{purpose:.64}", self.shared.node_id).into(), ..self.clone() }
    }

    /// Returns a dialer whose connections lease the memory for their messages from `budget`. Requests on behalf of clients
    /// must not use the memory that is reserved for replication or for the controller.
    pub(crate) fn charging(&self, budget: &Budget) -> Self {
        Self { messages: budget.clone(), ..self.clone() }
    }

    /// Returns a dialer whose connections count their requests and responses in metrics, except those for authentication.
    pub(crate) fn counting(self, metrics: &Arc<ChannelMetrics>) -> Self {
        Self { metrics: Some(Arc::clone(metrics)), ..self }
    }

    pub(super) fn note_request(&self, frame_bytes: usize) {
        if let Some(metrics) = &self.metrics {
            metrics.requests.inc();
            metrics.outgoing_bytes.inc_by(frame_bytes as u64);
        }
    }

    pub(super) fn note_response(&self, body_bytes: usize) {
        // A response's header consists of the size, the correlation id, and no tagged field.
        const HEADER_BYTES: usize = 9;
        if let Some(metrics) = &self.metrics {
            metrics.responses.inc();
            metrics.incoming_bytes.inc_by((HEADER_BYTES + body_bytes) as u64);
        }
    }

    /// The listener's name, in upper case.
    pub(crate) fn listener_name(&self) -> &str {
        &self.shared.security.listener
    }

    /// Reloads the TLS stores and SASL credentials for new connections if they have changed. With `is_forced`, the stores are
    /// loaded in any case. It blocks the thread.
    pub(crate) fn reload(&self, config: &ArcSwap<BrokerConfig>, is_forced: bool) {
        self.shared.security.reload(config, is_forced);
    }

    /// The state of the TLS stores, or `None` without TLS.
    pub(crate) fn tls_status(&self) -> Option<Status> {
        self.shared.security.tls_status()
    }

    /// Connects, negotiates versions and logs in, within `socket.connection.setup.timeout.ms`.
    pub(crate) async fn connect(&self, endpoint: &Endpoint) -> Result<PeerConnection, PeerError> {
        let shared = &*self.shared;
        let open = async {
            let holder = Holder::new("peer connection", endpoint.node_id.max(0) as u64);
            let lease = lease_or_retry(&shared.connections, CONNECTION_BYTES, holder).await?;
            let (windows, chunks) = (shared.windows.clone(), shared.chunks.clone());
            let mut options = Options::with_budgets(&self.client_id, windows, chunks, self.messages.clone());
            (options.tls, options.sockets) = (shared.security.tls(), shared.sockets.clone());
            let mut raw =
                Connection::open(&address_of(&endpoint.host, endpoint.port.into()), &options).await?;
            self.log_in(&mut raw).await?;
            self.remember(raw.writer.transport());
            Ok(PeerConnection::new(raw, self.clone(), endpoint.clone(), lease))
        };
        Box::pin(within(shared.timeout, open)).await
    }

    fn remember(&self, transport: &Arc<Transport>) {
        let mut transports = self.shared.transports.lock();
        transports.retain(|it| it.strong_count() > 0);
        transports.push(Arc::downgrade(transport));
    }

    /// The open sockets of this dialer and its clones.
    pub(crate) fn transports(&self) -> Vec<Arc<Transport>> {
        self.shared.transports.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) async fn log_in(&self, raw: &mut Connection) -> Result<(), PeerError> {
        match self.shared.security.login() {
            Some(login) => Ok(raw.log_in(&login).await?),
            None => Ok(()),
        }
    }

    pub(crate) fn messages(&self) -> &Budget {
        &self.messages
    }
}
