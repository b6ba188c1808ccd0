//! Accepts connections within the limits and starts a task for each.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use weir_metadata::properties::{Key, keys};
use weir_net::{ConnectionState, Transport};

use super::connection_limits::listener_limit;
use crate::api::connection;
use crate::broker::Broker;
use crate::net::listener::configure;
use crate::net::registry::{Allowance, Bound, Refused, Registered};
use crate::runtime::task::Task;

/// How long to pause after `accept` has failed, for example because file descriptors ran out.
const REST: Duration = Duration::from_millis(100);
const DISPLACE_TIMEOUT: Duration = Duration::from_secs(1);
/// While connections are refused for lack of memory or descriptors, a connection may be closed once it has been idle for
/// `connections.max.idle.ms` divided by this number.
const IDLE_DIVISOR: u64 = 10;
/// How long to wait before repeating a search for an idle connection that found none.
const IDLE_SEARCH_EVERY: Duration = Duration::from_millis(250);
/// The memory that a connection may still need after it is accepted: its TLS session, certificates and principal.
const LOGIN_BYTES: u64 = 16 * 1024;
/// The most existing connections that are closed to free memory for one new connection's TLS session and login.
const MAX_DISPLACED_PER_LOGIN: usize = 4;
/// How long a connection over its address's quota stays open, and how many of a listener may do so at a time.
const OVER_QUOTA_PAUSE: Duration = Duration::from_millis(500);
const MAX_OVER_QUOTA: usize = 64;

const RATE: Key<i32> = keys::MAX_CONNECTION_CREATION_RATE;

/// Accepts connections on a listener until the task is aborted.
pub(crate) async fn accept_all(broker: Arc<Broker>, listener: TcpListener, index: usize) {
    let (mut allowance, rates) = (Allowance::new(), broker.network.registry.rates(index));
    // The inter-broker listener is exempt from the broker-wide connection rate and may close other listeners' connections,
    // as in Kafka, so that clients cannot keep brokers from connecting.
    let is_protected = broker.role.is_member()
        && broker.network.listeners.len() > 1
        && broker.listener_name(index) == broker.config.load().listeners().inter_broker;
    let mut next_idle_search = Instant::now();
    let mut over_quota = Vec::new();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // An IPv4 client on a dual-stack socket gets its IPv4 address.
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                if !broker.security.quotas.admits_connection(peer.ip()) {
                    broker.telemetry.metrics.refused_connection();
                    let what = format_args!(
                        "rejected a connection from {peer}: its address exceeds its \
                         connection_creation_rate quota"
                    );
                    broker.telemetry.limit_reached(RATE.name, &what);
                    close_later(&broker, stream, peer, index, &mut over_quota);
                    continue;
                }
                let arrived = Instant::now();
                while let Some(rate) = listener_rate(&broker, index)
                    && let Some(pause) = allowance.pause(rate, Instant::now())
                {
                    note_rate(&broker, peer, rate.into());
                    tokio::time::sleep(pause).await;
                }
                while !is_protected && let Some(pause) = broker.network.registry.pause(Instant::now()) {
                    // While accepting pauses for the connection rate limit, later connections wait in the kernel's listen
                    // backlog.
                    note_rate(&broker, peer, broker.config.load().get(RATE).into());
                    tokio::time::sleep(pause).await;
                }
                let is_login = broker.security.sasl.listener(index).is_some();
                broker
                    .security
                    .sasl
                    .logins
                    .admit(is_login, &broker.network.registry, &broker.telemetry)
                    .await;
                rates.blocked_us.inc_by(arrived.elapsed().as_micros() as u64);
                let mut registered = broker.network.registry.register(peer, index);
                if let Err(
                    refused @ (Refused::Total(_, Bound::Descriptors | Bound::Memory) | Refused::Memory),
                ) = &registered
                    && arrived >= next_idle_search
                {
                    if displace_idle(&broker, refused, |_| true).await {
                        registered = broker.network.registry.register(peer, index);
                    } else {
                        next_idle_search = arrived + IDLE_SEARCH_EVERY;
                    }
                }
                while let Err(refused @ (Refused::Total(..) | Refused::Memory)) = &registered
                    && is_protected
                    && displace_client(&broker, refused, |it| it != index).await
                {
                    // At the connection limit, keep closing other clients' connections, because a lowered limit can leave
                    // many above it. If memory is short, close only one, because connections may not be the cause.
                    let was_memory = matches!(refused, Refused::Memory);
                    registered = broker.network.registry.register(peer, index);
                    if was_memory {
                        break;
                    }
                }
                if registered.is_ok()
                    && (is_protected || arrived >= next_idle_search)
                    && !free_login_memory(&broker, index, is_protected).await
                {
                    next_idle_search = arrived + IDLE_SEARCH_EVERY;
                }
                accept(&broker, stream, peer, registered);
            }
            Err(error) => {
                if let Some(suppressed) = broker.telemetry.client_log.allow() {
                    tracing::error!(
                        listener = broker.listener_name(index),
                        suppressed,
                        "cannot accept a connection: {error}"
                    );
                }
                broker.telemetry.metrics.refused_connection();
                tokio::time::sleep(REST).await;
            }
        }
    }
}

fn listener_rate(broker: &Broker, index: usize) -> Option<u32> {
    listener_limit(&broker.config.load(), broker.listener_name(index), RATE.name)
}

/// Closes a connection over its address's quota after a pause, so that its client does not reconnect at once. Meanwhile it
/// is charged like any connection. It is closed at once if others may need its place.
fn close_later(broker: &Broker, stream: TcpStream, peer: SocketAddr, index: usize, held: &mut Vec<Task>) {
    let registry = &broker.network.registry;
    held.retain(|task| !task.is_finished());
    if held.len() < MAX_OVER_QUOTA
        && registry.is_half_free(index)
        && let Ok(registered) = registry.register(peer, index)
    {
        held.push(Task::spawn(async move {
            tokio::time::sleep(OVER_QUOTA_PAUSE).await;
            drop((stream, registered));
        }));
    }
}

fn note_rate(broker: &Broker, peer: SocketAddr, rate: i64) {
    let what =
        format_args!("throttling a connection from {peer}: {rate} connections were accepted in this second");
    broker.telemetry.limit_reached(RATE.name, &what);
}

/// Closes connections while a new one of the listener `index` could be refused the memory for its TLS session or principal.
/// Otherwise it would be accepted and then closed at every attempt. Returns false if no connection may be closed.
async fn free_login_memory(broker: &Broker, index: usize, is_protected: bool) -> bool {
    let sessions_of =
        |listener: usize| broker.security.tls.as_ref().and_then(|tls| tls.sessions_of(listener));
    let sessions = sessions_of(index);
    if sessions.is_none() && broker.security.sasl.listener(index).is_none() {
        return true;
    }
    for _ in 0..MAX_DISPLACED_PER_LOGIN {
        if sessions
            .into_iter()
            .chain([&broker.memory.budgets.connections])
            .all(|it| it.has_available(LOGIN_BYTES))
        {
            break;
        }
        // Closing any connection frees memory in the shared pool. But if the budget for TLS sessions is full, only closing a
        // TLS connection helps.
        let needs_tls = sessions.is_some_and(|it| it.used() + LOGIN_BYTES > it.limit());
        let helps = |listener: usize| !needs_tls || sessions_of(listener).is_some();
        let is_freed = displace_idle(broker, &Refused::Memory, helps).await
            || (is_protected
                && displace_client(broker, &Refused::Memory, |it| it != index && helps(it)).await);
        if !is_freed {
            return false;
        }
    }
    true
}

/// Closes the longest idle connection of the selected listeners, and waits briefly for its slot to become free. Returns
/// whether there was one.
async fn displace_client(broker: &Broker, refused: &Refused, is_selected: impl Fn(usize) -> bool) -> bool {
    let Some((id, client)) = broker.network.registry.close_idlest(|it| is_selected(it.listener)) else {
        return false;
    };
    broker.telemetry.state_refused(
        refused.property(),
        &format_args!("closed {client} to admit a connection of the inter-broker listener: {refused}"),
    );
    await_close(broker, id).await;
    true
}

/// Closes an idle connection before its idle timeout, so that leaked connections lock out neither clients nor the operator.
/// Returns whether the selected listeners had one.
async fn displace_idle(broker: &Broker, refused: &Refused, is_selected: impl Fn(usize) -> bool) -> bool {
    // A negative idle timeout means that idle connections are never closed.
    let Ok(max_idle_ms) = u64::try_from(broker.config.load().get(keys::CONNECTIONS_MAX_IDLE_MS)) else {
        return false;
    };
    let least = Duration::from_millis(max_idle_ms / IDLE_DIVISOR);
    let is_idle = |it: &ConnectionState| it.idle() >= least && it.is_awaiting() && !it.is_ready_to_read();
    let Some((id, client)) =
        broker.network.registry.close_idlest(|it| is_selected(it.listener) && is_idle(it))
    else {
        return false;
    };
    broker.telemetry.limit_reached(
        refused.property(),
        &format_args!("closed the idle connection of {client} to admit a new one: {refused}"),
    );
    await_close(broker, id).await;
    true
}

async fn await_close(broker: &Broker, id: u64) {
    let deadline = Instant::now() + DISPLACE_TIMEOUT;
    while broker.network.registry.peer(id).is_some() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

fn accept(
    broker: &Arc<Broker>,
    stream: TcpStream,
    peer: SocketAddr,
    registered: Result<Registered, Refused>,
) {
    let registered = match registered {
        Ok(registered) => registered,
        Err(refused) => {
            broker.telemetry.metrics.refused_connection();
            let what = format_args!("rejected a connection from {peer}: {refused}");
            match refused {
                Refused::PerAddress(_) => broker.telemetry.limit_reached(refused.property(), &what),
                _ => {
                    broker.telemetry.state_refused(refused.property(), &what);
                    // Evict stalled TLS connections, so that the client's next attempt finds a free slot.
                    if let Some(tls) = &broker.security.tls {
                        tls.acceptor.evict_stalled();
                    }
                }
            }
            return;
        }
    };
    configure(&stream);
    broker.telemetry.metrics.accepted_connection();
    let transport = Transport::plaintext(stream).with_buffers(&broker.network.socket_buffers);
    let id = registered.state.id;
    let task = Task::spawn(connection::serve(Arc::clone(broker), registered, transport));
    broker.network.registry.runs(id, task);
}
