//! The other brokers' endpoints, and shared connections for requests to them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use super::{Dialer, Endpoint, PeerConnection, PeerError, PeerRequest, PeerResponse, within};

/// Further requests to a broker wait for one of its connections.
const CONNECTIONS_PER_BROKER: usize = 8;

/// Clones share the endpoints and the connections.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    dialer: Dialer,
    brokers: Arc<RwLock<HashMap<i32, Arc<Peer>>>>,
}

#[derive(Debug)]
struct Peer {
    endpoint: Endpoint,
    slots: Semaphore,
    idle: Mutex<Vec<PeerConnection>>,
}

impl Peers {
    pub(crate) fn new(dialer: Dialer) -> Self {
        Self { dialer, brokers: Arc::default() }
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Replaces the inter-broker endpoints. Connections to those that are unchanged stay open.
    pub(crate) fn set_endpoints(&self, endpoints: impl IntoIterator<Item = Endpoint>) {
        let mut brokers = self.brokers.write();
        let peer = |endpoint: Endpoint| {
            let node_id = endpoint.node_id;
            let known = brokers.get(&node_id).filter(|peer| peer.endpoint == endpoint).cloned();
            let slots = Semaphore::new(CONNECTIONS_PER_BROKER);
            (node_id, known.unwrap_or_else(|| Arc::new(Peer { endpoint, slots, idle: Mutex::default() })))
        };
        *brokers = endpoints.into_iter().map(peer).collect();
    }

    pub(crate) fn endpoint(&self, node_id: i32) -> Option<Endpoint> {
        self.brokers.read().get(&node_id).map(|peer| peer.endpoint.clone())
    }

    /// Sends `request` once. `timeout` includes connecting. Cancel-safe.
    pub(crate) async fn call<R: PeerRequest>(
        &self,
        node_id: i32,
        request: &R,
        timeout: Duration,
    ) -> Result<PeerResponse<R::Response>, PeerError> {
        self.call_with(node_id, |_| request, timeout).await
    }

    /// Like [`Peers::call`], with the request that `build` makes for the negotiated version.
    pub(crate) async fn call_with<R: PeerRequest>(
        &self,
        node_id: i32,
        build: impl FnOnce(i16) -> R,
        timeout: Duration,
    ) -> Result<PeerResponse<R::Response>, PeerError> {
        let peer = self.brokers.read().get(&node_id).cloned().ok_or(PeerError::UnknownBroker(node_id))?;
        let call = async {
            let _slot = peer.slots.acquire().await;
            let mut connection = match peer.take_idle() {
                Some(connection) => connection,
                None => self.dialer.connect(&peer.endpoint).await?,
            };
            let version = connection.version::<R>()?;
            let response = connection.exchange(&build(version), version).await?;
            peer.idle.lock().push(connection);
            Ok(response)
        };
        within(timeout, call).await
    }
}

impl Peer {
    fn take_idle(&self) -> Option<PeerConnection> {
        let mut idle = self.idle.lock();
        std::iter::from_fn(|| idle.pop()).find_map(|mut it| it.is_usable().then_some(it))
    }
}
