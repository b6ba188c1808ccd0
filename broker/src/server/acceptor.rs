//! Accepts connections within the limits and starts a task for each.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use weir_metadata::properties::{Key, keys};
use weir_net::Transport;

use crate::api::connection;
use crate::broker::Broker;
use crate::net::listener::configure;
use crate::net::registry::Refused;

/// How long to rest after the system refused to accept, for example because descriptors ran out.
const REST: Duration = Duration::from_millis(100);

/// Accepts until the task is ended.
pub(crate) async fn accept_all(broker: Arc<Broker>, listener: TcpListener, index: usize) {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // A client of the older family on a socket of both.
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                while let Some(pause) = broker.registry.pause(Instant::now()) {
                    // Those behind it wait in the kernel.
                    note_rate(&broker, peer);
                    tokio::time::sleep(pause).await;
                }
                let is_login = broker.sasl.listener(index).is_some();
                broker.sasl.logins.admit(is_login, &broker.registry, &broker.telemetry).await;
                accept(&broker, stream, peer, index);
            }
            Err(error) => {
                if let Some(unsaid) = broker.telemetry.client_log.allow() {
                    tracing::error!(listener = broker.listener_name(index), unsaid, "cannot accept: {error}");
                }
                broker.telemetry.metrics.refused_connection();
                tokio::time::sleep(REST).await;
            }
        }
    }
}

fn note_rate(broker: &Broker, peer: SocketAddr) {
    const RATE: Key<i32> = keys::MAX_CONNECTION_CREATION_RATE;
    let rate = broker.config.load().get(RATE);
    let what = format_args!("{peer} waits: {rate} connections were accepted in this second");
    broker.telemetry.limit_reached(RATE.name, &what);
}

fn accept(broker: &Arc<Broker>, stream: TcpStream, peer: SocketAddr, index: usize) {
    let registered = match broker.registry.register(peer, index) {
        Ok(registered) => registered,
        Err(refused) => {
            broker.telemetry.metrics.refused_connection();
            let what = format_args!("refused {peer}: {refused}");
            match refused {
                Refused::PerAddress(_) => broker.telemetry.limit_reached(refused.property(), &what),
                _ => broker.telemetry.state_refused(refused.property(), &what),
            }
            return;
        }
    };
    configure(&stream);
    broker.telemetry.metrics.accepted_connection();
    let transport = Transport::plaintext(stream).with_buffers(&broker.socket_buffers);
    let id = registered.state.id;
    let task = broker.executor.spawn(connection::serve(Arc::clone(broker), registered, transport));
    broker.registry.runs(id, task);
}
