//! The other brokers' endpoints, and shared connections for requests to them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use weir_budget::Budget;
use weir_queue::{OwnedPermit, Queue, Wait};

use super::{Dialer, Endpoint, PeerConnection, PeerError, PeerRequest, PeerResponse, within};

/// The number of shared connections to one broker. Further requests wait for one of them. Stalled transactions can occupy
/// ten.
const CONNECTIONS_PER_BROKER: usize = 16;
/// The maximum number of dedicated connections to one broker, in addition to the shared ones. Each serves one lane, which is
/// a set of requests that stall together; see [`Peers::turn`].
const LANES_PER_BROKER: usize = 64;

/// What a connection is used for. Each purpose has its own connections, so that its requests never wait for those of
/// another.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    General,
    Fetchers,
    ShareGroups,
    DeadLetters,
}

/// The connections to the other brokers. Clones share the endpoints and the connections.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    dialer: Dialer,
    purpose: Purpose,
    brokers: Arc<RwLock<HashMap<i32, Arc<Peer>>>>,
}

#[derive(Debug)]
struct Peer {
    endpoint: Endpoint,
    by_purpose: [Connections; 4],
}

#[derive(Debug)]
struct Connections {
    slots: Queue,
    /// A queue for the one extra connection of each lane (requests that stall together) that is in use.
    lanes: Mutex<Vec<(u64, Queue)>>,
    idle: Mutex<Vec<PeerConnection>>,
}

/// A reservation of one connection to another broker.
pub(crate) struct Turn<'a> {
    peers: &'a Peers,
    peer: Arc<Peer>,
    _slot: OwnedPermit,
}

impl Turn<'_> {
    /// Sends `request` over the reserved connection, as [`Peers::call`] does.
    pub(crate) async fn call<R: PeerRequest>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<PeerResponse<R::Response>, PeerError> {
        within(timeout, self.peers.exchange(&self.peer, |_| request)).await
    }
}

impl Peers {
    pub(crate) fn new(dialer: Dialer) -> Self {
        Self { dialer, purpose: Purpose::General, brokers: Arc::default() }
    }

    /// Returns separate connections to the same brokers for a follower's offset requests. They have the client id by which a
    /// leader recognizes a replica fetcher.
    pub(crate) fn for_fetchers(&self) -> Self {
        Self {
            dialer: self.dialer.named("fetcher-offsets"),
            purpose: Purpose::Fetchers,
            brokers: Arc::clone(&self.brokers),
        }
    }

    /// Returns separate connections to the same brokers for share state requests. Their messages are leased from `budget`.
    pub(crate) fn for_share_groups(&self, budget: &Budget) -> Self {
        Self {
            dialer: self.dialer.named("share-groups").charging(budget),
            purpose: Purpose::ShareGroups,
            brokers: Arc::clone(&self.brokers),
        }
    }

    /// Returns separate connections to the same brokers for the dead letters of share groups. Their messages are leased from
    /// `budget`.
    pub(crate) fn for_dead_letters(&self, budget: &Budget) -> Self {
        Self {
            dialer: self.dialer.named("dead-letters").charging(budget),
            purpose: Purpose::DeadLetters,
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
        let peer = self.peer(node_id)?;
        let call = async {
            let _slot = peer.by_purpose[self.purpose as usize].slots.acquire(1).await;
            self.exchange(&peer, build).await
        };
        within(timeout, call).await
    }

    /// Waits for a connection, for a request whose response can stall. Requests that stall together have the same `lane`.
    /// Each lane has one connection in addition to the shared ones, so it makes progress while other lanes occupy all of
    /// those.
    pub(crate) async fn turn(
        &self,
        node_id: i32,
        lane: u64,
        timeout: Duration,
    ) -> Result<Turn<'_>, PeerError> {
        let peer = self.peer(node_id)?;
        let connections = &peer.by_purpose[self.purpose as usize];
        let lane = connections.lane(lane);
        let slot = tokio::select! {
            biased;
            slot = lane.acquire_owned_uncounted() => slot,
            slot = connections.slots.acquire_owned() => slot,
            () = tokio::time::sleep(timeout) => return Err(PeerError::Timeout(timeout)),
        };
        Ok(Turn { peers: self, peer, _slot: slot })
    }

    fn peer(&self, node_id: i32) -> Result<Arc<Peer>, PeerError> {
        self.brokers.read().get(&node_id).cloned().ok_or(PeerError::UnknownBroker(node_id))
    }

    async fn exchange<R: PeerRequest>(
        &self,
        peer: &Peer,
        build: impl FnOnce(i16) -> R,
    ) -> Result<PeerResponse<R::Response>, PeerError> {
        let connections = &peer.by_purpose[self.purpose as usize];
        let mut connection = match connections.take_idle() {
            Some(connection) => connection,
            None => self.dialer.connect(&peer.endpoint).await?,
        };
        let version = connection.version::<R>()?;
        let response = connection.exchange(&build(version), version).await?;
        let mut idle = connections.idle.lock();
        if idle.len() <= CONNECTIONS_PER_BROKER {
            idle.push(connection);
        }
        Ok(response)
    }
}

impl Connections {
    fn new() -> Self {
        let slots = Queue::new(Wait::PeerConnections, CONNECTIONS_PER_BROKER);
        Self { slots, lanes: Mutex::default(), idle: Mutex::default() }
    }

    /// Returns the queue for the one extra connection of lane `id`, a set of requests that stall together. The queue
    /// has no permit if [`LANES_PER_BROKER`] lanes are already in use.
    fn lane(&self, id: u64) -> Queue {
        let mut lanes = self.lanes.lock();
        lanes.retain(|(_, lane)| lane.is_shared());
        lanes.iter().find(|it| it.0 == id).map(|it| it.1.clone()).unwrap_or_else(|| {
            let has_slot = lanes.len() < LANES_PER_BROKER;
            let lane = Queue::new(Wait::PeerConnections, has_slot.into());
            if has_slot {
                lanes.push((id, lane.clone()));
            }
            lane
        })
    }

    fn take_idle(&self) -> Option<PeerConnection> {
        let mut idle = self.idle.lock();
        std::iter::from_fn(|| idle.pop()).find_map(|mut it| it.is_usable().then_some(it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_number_of_lanes_have_one_slot_each() {
        let connections = Connections::new();
        let take = |id| connections.lane(id).try_acquire_owned();
        let mut slots: Vec<_> = (0..100).filter_map(take).collect();
        assert_eq!(slots.len(), LANES_PER_BROKER);
        assert!(take(0).is_none());
        slots.pop();
        assert!(take(100).is_some());
    }
}
