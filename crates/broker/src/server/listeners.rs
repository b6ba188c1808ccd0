//! Binds the configured listeners.

use std::fs;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use weir_metadata::properties::{BrokerConfig, Listener, keys};
use weir_net::host;
use weir_storage::LogManager;

use super::error::ServerError;
use crate::http::{self, HttpServer};
use crate::net::listener::{bind, limit_first_window};
use crate::plan::Memory;
use crate::runtime::failure::Failure;
use crate::security::tls::InterBrokerTls;
use crate::telemetry::advice::Deployment;

/// Binds the broker's listeners. Returns their sockets, and the address that each is advertised with.
pub(super) async fn bind_listeners(
    config: &BrokerConfig,
) -> Result<(Vec<TcpListener>, Vec<Listener>), ServerError> {
    let (mut known, unresolved) = advertised(config);
    if let Some(error) = unresolved {
        tracing::warn!(
            "the host name {:?} does not resolve ({error}), but is advertised to clients; set advertised.listeners",
            host::local_name()
        );
    }
    let mut sockets = Vec::new();
    for (listener, known) in config.listeners().bind.iter().zip(&mut known) {
        let fail = |error| ServerError::Listener { listener: listener.clone(), error };
        // Like Java, treat 0.0.0.0 as all IPv4 and IPv6 interfaces, unless that would take the port from a listener on an
        // IPv6 address.
        let shares_port = |it: &Listener| it.port != 0 && it.port == listener.port && it.host.contains(':');
        let address = match listener.host.as_str() {
            "" | "0.0.0.0" if host::prefers_ipv4_stack() => "0.0.0.0",
            "0.0.0.0" if !config.listeners().bind.iter().any(shares_port) => "",
            address => address,
        };
        let backlog = config.get(keys::SOCKET_LISTEN_BACKLOG_SIZE);
        let socket = bind(address, listener.port, backlog).await.map_err(fail)?;
        limit_first_window(&socket, config.get(keys::SOCKET_RECEIVE_BUFFER_BYTES)).map_err(fail)?;
        if known.port == 0 {
            known.port = socket.local_addr().map_err(fail)?.port();
        }
        sockets.push(socket);
    }
    Ok((sockets, known))
}

/// The advertised address of each listener that is bound. Without a host, it has the machine's canonical name, as in Kafka;
/// the lookup blocks. If the host name does not resolve, Kafka refuses to start; here it is used, and returned with the error.
pub(super) fn advertised(config: &BrokerConfig) -> (Vec<Listener>, Option<std::io::Error>) {
    let (listeners, mut canonical) = (config.listeners(), None);
    let resolve = |bound: &Listener| {
        let mut listener =
            listeners.advertised.iter().find(|it| it.name == bound.name).unwrap_or(bound).clone();
        if listener.is_wildcard() {
            let name = canonical.get_or_insert_with(host::canonical_local_name);
            listener.host = name.as_ref().map_or_else(|_| host::local_name(), String::clone);
        }
        listener
    };
    let resolved = listeners.bind.iter().map(resolve).collect();
    (resolved, canonical.and_then(Result::err))
}

/// Binds `http.listener`, if it is set, and serves its probes.
pub(super) async fn start_http(
    config: &BrokerConfig,
    failure: &Arc<Failure>,
) -> Result<HttpServer, ServerError> {
    let Some((host, port)) = config.http_listener() else {
        return Ok(HttpServer::start(None, String::new(), failure));
    };
    let bound = match Deployment::current() {
        Deployment::Image if !config.is_set(keys::HTTP_LISTENER.name) => open_in_image(&host, port).await,
        _ => http::open(&host, port).await,
    };
    let socket =
        bound.map_err(|error| ServerError::HttpListener { address: format!("{host}:{port}"), error })?;
    Ok(HttpServer::start(Some(socket), host, failure))
}

/// Containers that share a network cannot all have the default port, which Kafka does not need. The others take any port, and
/// leave it in a file for `healthcheck.sh`.
async fn open_in_image(host: &str, port: u16) -> io::Result<TcpListener> {
    // Containers may also share /dev/shm.
    let file =
        format!("/dev/shm/weir-http.{}", fs::read_link("/proc/self/ns/mnt").unwrap_or_default().display());
    let _ = fs::remove_file(&file);
    match http::open(host, port).await {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let socket = http::open(host, 0).await?;
            let address = socket.local_addr()?;
            fs::File::create_new(file).and_then(|mut it| write!(it, "{address}")).map_err(|_| error)?;
            tracing::warn!(%address, "port {port} is taken, so HTTP is served on another; KAFKA_HTTP_LISTENER sets a fixed one");
            Ok(socket)
        }
        bound => bound,
    }
}

/// Binds `http.state.listener`, if it is set, and serves the broker's state on it.
pub(super) async fn start_broker_state(
    config: &BrokerConfig,
    http: &mut HttpServer,
    logs: &LogManager,
    memory: &Memory,
) -> Result<(), ServerError> {
    let Some((host, port)) = config.http_state_listener() else { return Ok(()) };
    let tls = InterBrokerTls::load(config, memory.tls.as_ref());
    let tls = tls.map_err(|error| ServerError::Tls(config.hide(&error)))?;
    let fail = |error| ServerError::System { what: "cannot listen on http.state.listener", error };
    let socket = http::open(&host, port).await.map_err(fail)?;
    let address = socket.local_addr().map_err(fail)?;
    tracing::info!(%address, tls = tls.is_some(), "serving /v1/broker-state");
    http.serve_state(socket, tls, logs);
    Ok(())
}

/// A listener that is bound during startup, before the broker serves requests.
pub(super) enum HeldListener {
    /// The listener is bound but does not accept yet, so new connections wait in the kernel's backlog.
    Queueing(TcpListener),
    /// A task closes each new connection, so that clients try another broker at once. The task ends when this channel sender
    /// is dropped.
    Refusing(oneshot::Sender<()>, JoinHandle<TcpListener>),
}

impl HeldListener {
    pub(super) fn new(socket: TcpListener, refuses: bool) -> Self {
        if !refuses {
            return Self::Queueing(socket);
        }
        let (release, released) = oneshot::channel();
        let holder = tokio::spawn(async move {
            let refuse = async {
                loop {
                    if socket.accept().await.is_err() {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                }
            };
            tokio::select! {
                _ = released => {}
                () = refuse => {}
            }
            socket
        });
        Self::Refusing(release, holder)
    }

    pub(super) async fn release(self) -> Result<TcpListener, ServerError> {
        match self {
            Self::Queueing(socket) => Ok(socket),
            Self::Refusing(release, holder) => {
                drop(release);
                holder.await.map_err(|error| ServerError::System {
                    what: "a listener task failed",
                    error: error.into(),
                })
            }
        }
    }
}
