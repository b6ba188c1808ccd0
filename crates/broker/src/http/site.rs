//! The HTTP listener's lifetime: it is open before the broker exists and until the logs are closed.
//!
//! `/livez` and `/readyz` lease no memory and touch no disk, so neither load nor recovery delays them.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use weir_queue::{Queue, Wait};
use weir_storage::LogManager;

use super::broker_state::Endpoint;
use super::in_sync::CatchUp;
use crate::broker::Broker;
use crate::runtime::failure::Failure;
use crate::security::tls::InterBrokerTls;

/// How long a request waits for a broker that is starting.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The stage of the server's lifecycle, from startup to exit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Starting,
    /// The server's listeners accept clients.
    Serving,
    Stopping,
}

#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) stage: Stage,
    /// The broker that the HTTP routes report on. It is `None` unless the broker's logs are open.
    pub(super) broker: Option<Arc<Broker>>,
}

/// The state that all connections of the HTTP listener share.
pub(super) struct Site {
    socket: Mutex<Option<TcpListener>>,
    state: watch::Sender<State>,
    /// Limits how many HTTP requests may wait for the broker to start, so that the other connections stay free for health
    /// probes.
    waiting: Queue,
    pub(super) failure: Arc<Failure>,
    /// The host name or address that is configured in `http.listener`.
    pub(super) host: String,
    pub(super) is_loopback: bool,
    pub(super) catch_up: CatchUp,
}

impl Site {
    pub(super) fn state(&self) -> State {
        self.state.borrow().clone()
    }

    pub(super) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|context| self.socket.lock().as_ref().map_or(Poll::Pending, |it| it.poll_accept(context)))
            .await
    }

    /// Returns the broker, waiting a limited time for it during startup. If there is no broker, the error is the server's
    /// current lifecycle stage.
    pub(super) async fn broker(&self) -> Result<Arc<Broker>, Stage> {
        let is_settled = |state: &State| state.broker.is_some() || state.stage == Stage::Stopping;
        if let Some(_waiting) = self.waiting.try_acquire(1) {
            let mut changes = self.state.subscribe();
            let _ = tokio::time::timeout(STARTUP_TIMEOUT, changes.wait_for(is_settled)).await;
        }
        let State { stage, broker } = self.state();
        broker.ok_or(stage)
    }
}

/// Serves `http.listener`. Dropping it closes the port.
pub(crate) struct HttpServer {
    site: Arc<Site>,
    address: Option<SocketAddr>,
    task: Option<JoinHandle<()>>,
    /// The task that serves `http.state.listener`.
    state_task: Option<JoinHandle<()>>,
}

impl HttpServer {
    /// Starts the HTTP server. Without a socket it serves nothing.
    pub(crate) fn start(socket: Option<TcpListener>, host: String, failure: &Arc<Failure>) -> Self {
        let address = socket.as_ref().and_then(|socket| socket.local_addr().ok());
        let has_socket = socket.is_some();
        let site = Arc::new(Site {
            socket: Mutex::new(socket),
            state: watch::Sender::default(),
            waiting: Queue::new(Wait::HttpConnections, super::MAX_CONNECTIONS / 2),
            failure: Arc::clone(failure),
            host,
            is_loopback: address.is_some_and(|address| address.ip().to_canonical().is_loopback()),
            catch_up: CatchUp::default(),
        });
        let task = has_socket.then(|| failure.watch("http.listener", super::serve(Arc::clone(&site))));
        HttpServer { site, address, task, state_task: None }
    }

    /// Also serves `http.state.listener`, on `socket`.
    pub(crate) fn serve_state(
        &mut self,
        socket: TcpListener,
        tls: Option<InterBrokerTls>,
        logs: &LogManager,
    ) {
        let backlogs = logs.dirs().iter().map(|dir| Arc::clone(dir.recovery_backlog())).collect();
        let endpoint = Endpoint { site: Arc::clone(&self.site), tls, backlogs };
        self.state_task = Some(self.site.failure.watch("http.state.listener", endpoint.serve(socket)));
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Records that the broker's logs are open: all HTTP routes are served from now on.
    pub(crate) fn attach(&self, broker: &Arc<Broker>) {
        self.site.state.send_modify(|state| state.broker = Some(Arc::clone(broker)));
    }

    /// Records that the Kafka listeners now accept clients.
    pub(crate) fn set_serving(&self) {
        self.site.state.send_modify(|state| state.stage = Stage::Serving);
    }

    /// Records that the server has begun to shut down.
    pub(crate) fn set_stopping(&self) {
        self.site.state.send_modify(|state| state.stage = Stage::Stopping);
    }

    /// Records that the broker's logs are about to be closed. From now on, the HTTP listener serves only the health probes.
    pub(crate) fn detach(&self) {
        self.site.state.send_replace(State { stage: Stage::Stopping, broker: None });
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.detach();
        self.site.socket.lock().take();
        for task in self.task.iter().chain(&self.state_task) {
            task.abort();
        }
    }
}
