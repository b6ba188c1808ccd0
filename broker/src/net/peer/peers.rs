//! The other brokers' endpoints, and shared connections for requests to them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use super::{Dialer, Endpoint, PeerConnection, PeerError, PeerRequest, PeerResponse, within};

/// Further requests to a broker wait for one of its connections. Stalled transactions can occupy ten.
const CONNECTIONS_PER_BROKER: usize = 16;

/// Each has its own connections, so that its requests never wait for those of another.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    General,
    Fetchers,
    ShareGroups,
}

/// Clones share the endpoints and the connections.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    dialer: Dialer,
    purpose: Purpose,
    brokers: Arc<RwLock<HashMap<i32, Arc<Peer>>>>,
}

#[derive(Debug)]
struct Peer {
    endpoint: Endpoint,
    by_purpose: [Connections; 3],
}

#[derive(Debug)]
struct Connections {
    slots: Semaphore,
    idle: Mutex<Vec<PeerConnection>>,
}

impl Peers {
    pub(crate) fn new(dialer: Dialer) -> Self {
        Self { dialer, purpose: Purpose::General, brokers: Arc::default() }
    }

    /// For a follower's questions about offsets. They get connections of their own, with the client id by which a leader
    /// knows a replica fetcher.
    pub(crate) fn for_fetchers(&self) -> Self {
        Self {
            dialer: self.dialer.named("fetcher-offsets"),
            purpose: Purpose::Fetchers,
            brokers: Arc::clone(&self.brokers),
        }
    }

    /// The same brokers, for share state and dead letters.
    pub(crate) fn for_share_groups(&self) -> Self {
        Self {
            dialer: self.dialer.named("share-groups"),
            purpose: Purpose::ShareGroups,
            brokers: Arc::clone(&self.brokers),
        }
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
            let new = || Peer { endpoint, by_purpose: std::array::from_fn(|_| Connections::new()) };
            (node_id, known.unwrap_or_else(|| Arc::new(new())))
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
        let connections = &peer.by_purpose[self.purpose as usize];
        let call = async {
            let _slot = connections.slots.acquire().await;
            let mut connection = match connections.take_idle() {
                Some(connection) => connection,
                None => self.dialer.connect(&peer.endpoint).await?,
            };
            let version = connection.version::<R>()?;
            let response = connection.exchange(&build(version), version).await?;
            connections.idle.lock().push(connection);
            Ok(response)
        };
        within(timeout, call).await
    }
}

impl Connections {
    fn new() -> Self {
        Self { slots: Semaphore::new(CONNECTIONS_PER_BROKER), idle: Mutex::default() }
    }

    fn take_idle(&self) -> Option<PeerConnection> {
        let mut idle = self.idle.lock();
        std::iter::from_fn(|| idle.pop()).find_map(|mut it| it.is_usable().then_some(it))
    }
}
