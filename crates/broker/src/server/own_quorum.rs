//! Keeps a node that is meant to join a dynamic quorum (KIP-853) from starting a cluster of its own.
//!
//! The properties have been checked. This looks at what they cannot show: the directory, and the addresses of host names.
//!
//! An address from `listeners` or `advertised.listeners` is accepted as written. Startup checks any other address:
//!
//! - The address has another port than the controller listener, or the node has no such listener. First startup: refused.
//!   Later startups: warning.
//! - The address resolves to the controller listener, as a Compose service name does for a wildcard listener. First
//!   startup: accepted. Later startups: accepted.
//! - The address resolves to another address. First startup: refused. Later startups: warning.
//! - The address does not resolve, but begins with the machine's host name, as `kafka-0.kafka-headless` does in the pod
//!   `kafka-0`. First startup: accepted. Later startups: accepted.
//! - The address does not resolve within 5 seconds; `node.id` is 0 or 1, the listener is a wildcard, and the node
//!   advertises no other name. First startup: warning. Later startups: warning.
//! - The address does not resolve otherwise. First startup: retried for 5 seconds, then refused. Later startups: warning.

use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use weir_metadata::properties::BrokerConfig;
use weir_metadata::properties::standalone::{UnidentifiedServer, has_dynamic_quorum, unidentified_server};

use super::error::ServerError;
use crate::cluster::quorum::{StoredQuorum, stored_quorum};
use crate::telemetry::advice::ENABLE_CONTROLLER;

/// How long a first startup waits for the bootstrap server's name to resolve.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const LOOKUP_BACKOFF: Duration = Duration::from_millis(250);

/// The machine's host name and name resolution, as the quorum checks use them.
struct Host<'a> {
    name: &'a str,
    resolve: &'a dyn Fn(&str) -> Vec<IpAddr>,
    is_local: &'a dyn Fn(IpAddr) -> bool,
}

/// Checks the directory and the bootstrap server before anything is written. It blocks during name lookups.
pub(super) fn check(config: &BrokerConfig) -> Result<(), ServerError> {
    let stored = check_directory(config).map_err(ServerError::Identity)?;
    let Some(server) = unidentified_server(config) else { return Ok(()) };
    let name = weir_net::host::local_name();
    let host = Host {
        name: &name,
        resolve: &|host| (host, 0).to_socket_addrs().into_iter().flatten().map(|it| it.ip()).collect(),
        is_local: &|address| UdpSocket::bind((address, 0)).is_ok(),
    };
    check_server(&server, stored, &host, LOOKUP_TIMEOUT).map_err(ServerError::Identity)
}

fn check_server(
    server: &UnidentifiedServer,
    stored: StoredQuorum,
    host: &Host<'_>,
    timeout: Duration,
) -> Result<(), String> {
    // As in Kafka, a quorum that is already established on disk takes precedence over the properties. A change in DNS must
    // not keep its only voter from restarting.
    if stored == StoredQuorum::Established {
        if is_this_node(server, host) != Some(true) {
            warn_of(server);
        }
        return Ok(());
    }
    let deadline = Instant::now() + timeout;
    loop {
        match is_this_node(server, host) {
            Some(true) => return Ok(()),
            Some(false) => return Err(server.refusal.clone()),
            None if Instant::now() < deadline => std::thread::sleep(LOOKUP_BACKOFF),
            None if server.is_single_container => {
                warn_of(server);
                return Ok(());
            }
            None => return Err(format!("{} does not resolve. {}", server.host, server.refusal)),
        }
    }
}

fn warn_of(server: &UnidentifiedServer) {
    tracing::warn!(
        "controller.quorum.bootstrap.servers names a controller on {}, which is not known to be this node; this node runs \
         as a cluster of its own, and cannot join other controllers",
        server.host
    );
}

/// Checks the quorum stored in the metadata log directory. `kafka-storage.sh` formats the directory the same way for a
/// static quorum and with `--no-initial-controllers`, so only the properties tell the two apart.
pub(super) fn check_directory(config: &BrokerConfig) -> Result<StoredQuorum, String> {
    let dir = config.metadata_log_dir();
    match has_dynamic_quorum(config).then(|| stored_quorum(Path::new(&dir))) {
        Some(StoredQuorum::WithoutVoters) => Err(format!(
            "{dir} was formatted without voters (kafka-storage.sh format --no-initial-controllers), so this node is meant to \
             join other controllers. A standalone server would start a second cluster. To join as a combined node, set \
             kafka.controller.enable=true{ENABLE_CONTROLLER}; to join as a broker, set process.roles=broker; for a standalone server, format an \
             empty directory with --standalone, or let weir format it"
        )),
        stored => Ok(stored.unwrap_or(StoredQuorum::Unknown)),
    }
}

/// Whether two host names are equal, or one is the other followed by further DNS labels.
fn is_same_name(first: &str, second: &str) -> bool {
    first.split('.').zip(second.split('.')).all(|(first, second)| first.eq_ignore_ascii_case(second))
}

/// Whether the bootstrap server `server` is this node, or `None` if that is unknown.
fn is_this_node(server: &UnidentifiedServer, host: &Host<'_>) -> Option<bool> {
    if server.is_another {
        return Some(false);
    }
    if server.listener_host.is_none() && server.host.eq_ignore_ascii_case(host.name) {
        return Some(true);
    }
    let Host { resolve, is_local, .. } = *host;
    let addresses = resolve(&server.host);
    if addresses.is_empty() {
        // If the name does not resolve, compare it with this host's name: in a headless Kubernetes Service, a pod's name
        // resolves only once the pod is ready.
        return is_same_name(&server.host, host.name).then_some(true);
    }
    // A host name that also resolves to addresses other than this node's stands for several nodes.
    let own = server.listener_host.as_deref().map(resolve);
    let is_own =
        |address: &IpAddr| own.as_ref().map_or_else(|| is_local(*address), |own| own.contains(address));
    let family = |is_ipv4: bool| addresses.iter().filter(move |it| it.is_ipv4() == is_ipv4);
    Some(
        [true, false]
            .into_iter()
            .any(|is_ipv4| family(is_ipv4).next().is_some() && family(is_ipv4).all(is_own)),
    )
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use weir_metadata::properties::PropertySet;

    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn resolve(name: &str) -> Vec<IpAddr> {
        match name {
            "localhost" => vec![IpAddr::from([127, 0, 0, 1])],
            "node-1" | "cluster-ip" | "kafka-0.elsewhere" => vec![address(1)],
            "node-2" | "kafka" | "kafka-0" | "10.0.0.2" => vec![address(2)],
            "all" => vec![address(1), address(2)],
            _ => Vec::new(),
        }
    }

    fn is_local(it: IpAddr) -> bool {
        it == address(2) || it.is_loopback()
    }

    fn server(listener: &str, advertised: &str, server: &str) -> Option<UnidentifiedServer> {
        server_of(2, listener, advertised, server)
    }

    fn server_of(node_id: i32, listener: &str, advertised: &str, server: &str) -> Option<UnidentifiedServer> {
        let text = format!(
            "node.id={node_id}\nlisteners=PLAINTEXT://:9092{listener}\nadvertised.listeners=PLAINTEXT://{advertised}\n\
             controller.listener.names=C\ncontroller.quorum.bootstrap.servers={server}"
        );
        let properties = PropertySet::parse(text.as_bytes()).unwrap();
        unidentified_server(&BrokerConfig::from_properties(&properties).unwrap().config)
    }

    #[test]
    fn a_first_startup_needs_its_own_bootstrap_server_and_a_restart_does_not() {
        const ANY: &str = ",C://:9093";
        const LOCAL: &str = "localhost:9092";
        let host = Host { name: "kafka-0", resolve: &resolve, is_local: &is_local };
        for (listener, advertised, bootstrap, starts) in [
            (ANY, LOCAL, "kafka:9093", true),
            (ANY, "example:9092", "node-2:9093", true),
            (",C://10.0.0.2:9093", LOCAL, "node-2:9093", true),
            (ANY, "kafka:9092", "kafka-0.kafka-headless:9093", true),
            (",C://kafka-0:9093", LOCAL, "kafka-0.kafka-headless:9093", true),
            (ANY, "a:9092,C://kafka-0.kafka-headless.svc:9093", "kafka:9093", true),
            (ANY, "kafka:9092", "kafka-1.kafka-headless:9093", false),
            (ANY, "kafka:9092", "kafka-0.elsewhere:9093", false),
            (ANY, LOCAL, "node-1:9093", false),
            (ANY, LOCAL, "all:9093", false),
            (ANY, LOCAL, "stopped:9093", false),
            (ANY, LOCAL, "localhost:19093", false),
            (",C://10.0.0.2:9093", LOCAL, "node-1:9093", false),
            (",C://node-2:9093", LOCAL, "localhost:9093", false),
            (",C://localhost:9093", LOCAL, "kafka:9093", false),
            ("", LOCAL, "localhost:9093", false),
        ] {
            let server = server(listener, advertised, bootstrap).unwrap();
            let check = |stored| check_server(&server, stored, &host, Duration::ZERO);
            assert_eq!(check(StoredQuorum::Unknown).is_ok(), starts, "{listener} {bootstrap}");
            assert_eq!(check(StoredQuorum::Established), Ok(()), "{listener} {bootstrap}");
        }
    }

    #[test]
    fn only_a_single_container_starts_with_a_name_that_does_not_resolve() {
        let host = Host { name: "container", resolve: &resolve, is_local: &is_local };
        for (node_id, listener, advertised, bootstrap, starts) in [
            (1, ",C://:9093", "localhost:9092", "service:9093", true),
            (0, ",C://0.0.0.0:9093", ":9092", "service:9093", true),
            (2, ",C://:9093", "localhost:9092", "service:9093", false),
            (1, ",C://:9093", "node-2:9092", "service:9093", false),
            (1, ",C://10.0.0.2:9093", "localhost:9092", "service:9093", false),
            (1, ",C://:9093", "localhost:9092", "node-1:9093", false),
        ] {
            let server = server_of(node_id, listener, advertised, bootstrap).unwrap();
            let result = check_server(&server, StoredQuorum::Unknown, &host, Duration::ZERO);
            assert_eq!(result.is_ok(), starts, "{node_id} {listener} {advertised} {bootstrap}");
        }
    }

    #[test]
    fn a_first_startup_waits_for_a_name_to_resolve() {
        for (name, starts) in [("kafka", true), ("node-1", false)] {
            let lookups = Cell::new(0);
            let late =
                |name: &str| if lookups.replace(lookups.get() + 1) < 2 { Vec::new() } else { resolve(name) };
            let host = Host { name: "container", resolve: &late, is_local: &is_local };
            let server = server(",C://:9093", "localhost:9092", &format!("{name}:9093")).unwrap();
            let result = check_server(&server, StoredQuorum::Unknown, &host, Duration::from_secs(120));
            assert_eq!((result.is_ok(), lookups.get()), (starts, 3), "{name}");
        }
    }

    #[test]
    fn the_refusal_of_a_service_names_a_remedy_that_works() {
        let refusal = server(",C://:9093", "a:9092", "cluster-ip:9093").unwrap().refusal;
        assert!(refusal.contains("add C://cluster-ip:9093 to advertised.listeners"), "{refusal}");
        assert_eq!(server(",C://:9093", "a:9092,C://cluster-ip:9093", "cluster-ip:9093"), None);
    }
}
