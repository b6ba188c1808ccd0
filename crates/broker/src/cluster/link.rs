//! Sends requests to whichever controller is currently active.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use weir_budget::Budget;
use weir_protocol::messages::ApiKey;

use crate::net::peer::{Dialer, Endpoint, PeerConnection, PeerError, PeerRequest, PeerResponse};

const FIRST_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Tracks the active controller. Clones share this state.
#[derive(Clone, Debug)]
pub(crate) struct ControllerLink(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    dialer: Dialer,
    leader: watch::Sender<Option<Endpoint>>,
    /// The API versions of the controller that a channel last connected to.
    versions: RwLock<Vec<(ApiKey, RangeInclusive<i16>)>>,
}

impl ControllerLink {
    /// Creates a link to the active controller. `dialer` must come from [`Dialer::controller`].
    pub(crate) fn new(dialer: Dialer) -> Self {
        Self(Arc::new(Shared { dialer, leader: watch::Sender::new(None), versions: RwLock::default() }))
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        &self.0.dialer
    }

    /// Sets the active controller. Requests in flight to another controller are resent to this one. With `None`, they
    /// continue and new requests wait.
    pub(crate) fn set_leader(&self, leader: Option<Endpoint>) {
        self.0.leader.send_if_modified(|current| {
            let previous = std::mem::replace(current, leader);
            previous != *current
        });
    }

    /// The active controller's versions of an API.
    pub(crate) fn versions(&self, key: ApiKey) -> Option<RangeInclusive<i16>> {
        self.0.versions.read().iter().find(|(known, _)| *known == key).map(|(_, versions)| versions.clone())
    }

    /// Creates a channel to the controller with its own connection, opened on first use. `name` is part of its client id.
    pub(crate) fn channel(&self, name: &str) -> ControllerChannel {
        ControllerChannel {
            link: self.clone(),
            dialer: self.0.dialer.named(name),
            connection: Mutex::default(),
        }
    }
}

/// A connection to the active controller, which reconnects when another controller becomes active. Concurrent calls use it
/// one at a time.
#[derive(Debug)]
pub(crate) struct ControllerChannel {
    link: ControllerLink,
    dialer: Dialer,
    connection: Mutex<Option<PeerConnection>>,
}

impl ControllerChannel {
    /// Makes the channel lease its messages from `budget`, instead of the memory reserved for requests to the controller.
    pub(crate) fn charging(self, budget: &Budget) -> Self {
        Self { dialer: self.dialer.charging(budget), ..self }
    }

    /// Sends `request` until the active controller responds or `timeout` has passed. As in Kafka, it is sent again after
    /// a lost connection or `NOT_CONTROLLER`, so a controller may see it twice. Cancel-safe.
    pub(crate) async fn call<R: PeerRequest>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<PeerResponse<R::Response>, PeerError> {
        self.call_with(|_| request, timeout).await
    }

    /// Like [`ControllerChannel::call`], with the request that `build` makes for the negotiated version.
    pub(crate) async fn call_with<R: PeerRequest>(
        &self,
        build: impl Fn(i16) -> R,
        limit: Duration,
    ) -> Result<PeerResponse<R::Response>, PeerError> {
        let mut last_error = None;
        let attempts = async {
            let mut idle = self.connection.lock().await;
            let (mut leaders, mut backoff) = (self.link.0.leader.subscribe(), FIRST_BACKOFF);
            loop {
                let known = leaders.borrow_and_update().clone();
                let Some(leader) = known else {
                    last_error = Some(PeerError::NoController);
                    let _ = leaders.changed().await;
                    continue;
                };
                last_error = last_error.take().filter(|error| !matches!(error, PeerError::NoController));
                let attempt = async {
                    match self.attempt(&mut idle, &leader, &build).await {
                        Ok(response) if !R::is_not_controller(&response) => return Some(Ok(response)),
                        Ok(_) => last_error = Some(PeerError::NoController),
                        Err(error) if error.is_permanent() || matches!(error, PeerError::Memory(_)) => {
                            return Some(Err(error));
                        }
                        Err(error) => last_error = Some(error),
                    }
                    sleep(backoff).await;
                    None
                };
                let moved = async {
                    let _ = leaders.wait_for(|it| it.as_ref().is_some_and(|it| *it != leader)).await;
                };
                tokio::select! {
                    biased;
                    outcome = attempt => match outcome {
                        Some(outcome) => return outcome,
                        None => backoff = (backoff * 2).min(MAX_BACKOFF),
                    },
                    () = moved => backoff = FIRST_BACKOFF,
                }
            }
        };
        let outcome = Box::pin(timeout(limit, attempts)).await;
        outcome.unwrap_or_else(|_| Err(last_error.unwrap_or(PeerError::Timeout(limit))))
    }

    /// Makes one attempt to send a request to the controller. `idle` holds the reusable connection only while no request is
    /// in flight.
    async fn attempt<R: PeerRequest>(
        &self,
        idle: &mut Option<PeerConnection>,
        leader: &Endpoint,
        build: impl Fn(i16) -> R,
    ) -> Result<PeerResponse<R::Response>, PeerError> {
        let mut connection =
            match idle.take().and_then(|mut it| (it.endpoint() == leader && it.is_usable()).then_some(it)) {
                Some(connection) => connection,
                None => {
                    let connection = self.dialer.connect(leader).await?;
                    let versions = ApiKey::all().filter_map(|key| Some((key, connection.versions(key)?)));
                    *self.link.0.versions.write() = versions.collect();
                    connection
                }
            };
        let version = connection.version::<R>()?;
        let response = connection.exchange(&build(version), version).await?;
        *idle = Some(connection);
        Ok(response)
    }
}
