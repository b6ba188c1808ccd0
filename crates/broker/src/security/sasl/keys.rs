//! The key set of an OAuth provider: loaded at startup, refreshed on a schedule, and again when a token names an unknown key.
//!
//! A failed refresh keeps the old keys.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use weir_budget::{Budget, Holder, Lease};
use weir_net::sasl::oauthbearer::{Endpoint, FETCH_BYTES, KeySet};

use crate::plan::Memory;
use crate::runtime::lease_with_timeout;

/// The minimum interval between requests for the OAuth provider's key set, because anybody can trigger one by sending a
/// token with an unknown key.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const HOLDER: &str = "OAuth keys";

#[derive(Debug)]
pub(super) struct Keys {
    endpoint: Endpoint,
    refresh_every: Duration,
    /// The first pause between attempts to load the OAuth key set at startup, and how long the attempts continue.
    backoff: Range<Duration>,
    pub(super) current: ArcSwap<(KeySet, Option<Lease>)>,
    wanted: Notify,
    /// The start time of the last completed refresh of the OAuth key set.
    refreshed: watch::Sender<Instant>,
    /// The memory budget for downloading an OAuth key set, which may wait for the provider.
    receive: Budget,
    connections: Budget,
}

impl Keys {
    pub(super) fn new(
        endpoint: Endpoint,
        refresh_every: Duration,
        backoff: Range<Duration>,
        memory: &Memory,
    ) -> Arc<Self> {
        Arc::new(Self {
            endpoint,
            refresh_every,
            backoff,
            current: ArcSwap::default(),
            wanted: Notify::new(),
            refreshed: watch::Sender::new(Instant::now()),
            receive: memory.receive.clone(),
            connections: memory.connections.clone(),
        })
    }

    pub(super) async fn load_at_startup(&self) -> Result<(), String> {
        let (began, mut pause) = (Instant::now(), self.backoff.start.max(Duration::from_millis(1)));
        loop {
            match self.load().await {
                Err(_) if !self.endpoint.is_file() && began.elapsed() + pause < self.backoff.end => {
                    sleep(pause).await
                }
                Ok(()) if self.current.load().0.is_empty() => {
                    return Err(format!(
                        "{:?} has no RSA, P-256, P-384 or Ed25519 key for signatures",
                        self.endpoint
                    ));
                }
                result => {
                    return result.map_err(|error| format!("sasl.oauthbearer.jwks.endpoint.url: {error}"));
                }
            }
            pause *= 2;
        }
    }

    async fn load(&self) -> Result<(), String> {
        let holder = Holder::new(HOLDER, 0);
        let lease = lease_with_timeout(&self.receive, FETCH_BYTES as u64, holder).await;
        let _download = lease.map_err(|error| error.to_string())?;
        let keys = KeySet::parse(&self.endpoint.get().await?)
            .map_err(|error| format!("{:?}: {error}", self.endpoint))?;
        let lease = self
            .connections
            .try_lease(keys.memory_bytes() as u64, holder)
            .map_err(|error| error.to_string())?;
        self.current.store(Arc::new((keys, Some(lease))));
        Ok(())
    }

    pub(super) async fn refresh_forever(self: Arc<Self>) {
        let mut pause = self.refresh_every;
        loop {
            let _ = timeout(pause.saturating_sub(MIN_INTERVAL), self.wanted.notified()).await;
            let began = Instant::now();
            let result = self.load().await;
            self.refreshed.send_replace(began);
            pause = self.refresh_every;
            if let Err(error) = result {
                tracing::warn!("cannot refresh the OAuth keys, so the old ones stay in use: {error}");
                pause = pause.min(self.backoff.end);
            }
            sleep(MIN_INTERVAL).await;
        }
    }

    /// Waits for a refresh of the OAuth key set that begins after this call.
    pub(super) async fn refresh(&self) {
        let (now, mut refreshed) = (Instant::now(), self.refreshed.subscribe());
        self.wanted.notify_one();
        let _ = refreshed.wait_for(|began| *began >= now).await;
    }
}
