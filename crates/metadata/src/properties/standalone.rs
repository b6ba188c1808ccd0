//! The quorum properties of a standalone server, which may name only the server itself.
//!
//! A node that is meant to join other controllers must not start: it would form a second cluster with the same id.
//! A single bootstrap server is only noted here, because the server decides by its directory and a name lookup.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::cluster::{ControllerAddress, address};
use super::note::{Note, NoteLevel, note};
use super::{BrokerConfig, keys};
use crate::MetadataError;

const VOTERS: &str = keys::CONTROLLER_QUORUM_VOTERS.name;
const BOOTSTRAP: &str = keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS.name;
const ONE_OF_SEVERAL: &str = "a standalone server cannot be one of several controllers; for a combined node, set \
    process.roles=broker,controller and kafka.controller.enable=true (docs/reference/combined-nodes.md)";
pub(super) const JOIN_AS_BROKER: &str =
    "to join as a broker, set process.roles=broker and remove the controller listener from listeners";

/// An entry of `controller.quorum.bootstrap.servers` that cannot be identified as this node from the properties alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnidentifiedServer {
    /// The bootstrap server's host name or address.
    pub host: String,
    /// The host of the controller listener; `None` for every interface.
    pub listener_host: Option<String>,
    /// Whether the bootstrap server's port or address proves that it is not this node. Otherwise only a DNS lookup can tell.
    pub is_another: bool,
    /// Whether the properties look like those of a single container: the first node id, a controller listener on every
    /// interface, and no other host name for the node. In that case the bootstrap server's host name need not resolve.
    pub is_single_container: bool,
    /// The message with which a new node refuses to start if the server is another node.
    pub refusal: String,
}

#[derive(Debug, PartialEq, Eq)]
enum Identity {
    ThisNode,
    Another,
    /// The properties do not show whether the bootstrap server's host is this node, but its port is that of this node's
    /// controller listener.
    Unknown {
        listener_host: Option<String>,
        /// Whether the properties give this node a host name or address that is not a loopback one, or bind its controller
        /// listener to a specific host.
        has_other_name: bool,
        /// Whether the controller listener has a non-loopback host of the same kind (name or IP address) as the bootstrap
        /// server's.
        has_other_controller_name: bool,
    },
}

/// Returns a standalone server's entry in `controller.quorum.bootstrap.servers`, unless the properties show that the entry
/// is this node.
pub fn unidentified_server(config: &BrokerConfig) -> Option<UnidentifiedServer> {
    let servers = config.get(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS);
    let text = servers.first().filter(|_| has_dynamic_quorum(config))?;
    let (is_another, listener_host, has_other_name) = match identify(config, text) {
        Identity::ThisNode => return None,
        Identity::Another => (true, None, true),
        Identity::Unknown { listener_host, has_other_name, .. } => (false, listener_host, has_other_name),
    };
    let is_single_container = config.node_id() <= 1 && listener_host.is_none() && !has_other_name;
    let host = address(None, text).map_or_else(|| text.clone(), |it| it.host);
    Some(UnidentifiedServer {
        host,
        listener_host,
        is_another,
        is_single_container,
        refusal: refusal(config, text),
    })
}

/// Whether this is a standalone server whose properties name bootstrap servers and no static voters.
pub fn has_dynamic_quorum(config: &BrokerConfig) -> bool {
    !config.is_cluster_member()
        && config.get(keys::CONTROLLER_QUORUM_VOTERS).is_empty()
        && !config.get(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS).is_empty()
}

pub(super) fn check(config: &BrokerConfig, errors: &mut Vec<MetadataError>, notes: &mut Vec<Note>) {
    errors.extend(check_voters(config).err());
    match config.get(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS).as_slice() {
        [] => {}
        [server] => {
            let text = match (identify(config, server), has_dynamic_quorum(config)) {
                (Identity::Another, true) => format!(
                    "{server} is not this node's controller listener, and a standalone server cannot join other controllers: a first \
                     startup is refused, and an existing directory stays a cluster of its own"
                ),
                (Identity::Another, false) => format!(
                    "{server} is not this node and is never contacted: {VOTERS} makes this node a cluster of its own"
                ),
                (Identity::Unknown { has_other_name: true, .. }, true) => format!(
                    "{server} is not in listeners or advertised.listeners, and a standalone server cannot join other controllers: a first \
                     startup is refused unless the host is this node"
                ),
                _ => return,
            };
            notes.push(note(NoteLevel::Warning, BOOTSTRAP, text));
        }
        servers => {
            let may_be_own = |server: &String| match identify(config, server) {
                Identity::ThisNode => true,
                Identity::Another => false,
                Identity::Unknown { has_other_controller_name, .. } => !has_other_controller_name,
            };
            errors.push(several(BOOTSTRAP, servers.len(), servers.iter().any(may_be_own)));
        }
    }
}

fn check_voters(config: &BrokerConfig) -> Result<(), MetadataError> {
    let id_of = |voter: &String| voter.split_once('@').and_then(|(id, _)| id.trim().parse::<i32>().ok());
    let node_id = config.node_id();
    match config.get(keys::CONTROLLER_QUORUM_VOTERS).as_slice() {
        [] => Ok(()),
        [voter] => match id_of(voter) {
            Some(id) if id == node_id => Ok(()),
            Some(id) => Err(MetadataError::Conflict(format!(
                "{VOTERS} names the controller {id}, and node.id is {node_id}; a standalone server must be its own \
                 controller; {JOIN_AS_BROKER}"
            ))),
            None => Err(MetadataError::InvalidValue {
                name: VOTERS.to_owned(),
                value: voter.clone(),
                reason: "expected id@host:port".to_owned(),
            }),
        },
        voters => Err(several(VOTERS, voters.len(), voters.iter().any(|it| id_of(it) == Some(node_id)))),
    }
}

fn several(name: &str, count: usize, may_include_this_node: bool) -> MetadataError {
    let remedy = match may_include_this_node {
        true => ONE_OF_SEVERAL.to_owned(),
        false => format!("a standalone server cannot be one of several controllers; {JOIN_AS_BROKER}"),
    };
    MetadataError::NotServed {
        name: name.to_owned(),
        what: format!("a quorum of {count} controllers"),
        remedy,
    }
}

fn refusal(config: &BrokerConfig, server: &str) -> String {
    let address = server.split_once("://").map_or(server, |(_, rest)| rest);
    let (own, remedy) = match config.listeners().controller.first() {
        Some(listener) => (
            format!("this node's controller listener {listener}"),
            format!("add {}://{address} to advertised.listeners", listener.name),
        ),
        None => ("a controller listener of this node".to_owned(), "remove the property".to_owned()),
    };
    format!(
        "{BOOTSTRAP} names {server}, which is not known to be {own}. A standalone server would start a second cluster. If that \
         is another controller: set kafka.controller.enable=true for a combined node; or, {JOIN_AS_BROKER}. If it leads only \
         to this node, as a Kubernetes Service may: {remedy}"
    )
}

fn identify(config: &BrokerConfig, text: &str) -> Identity {
    let Some(server) = address(None, text) else { return Identity::Another };
    let advertised = advertised_controller_listeners(config);
    if advertised.iter().any(|it| it.port == server.port && is_same_host(&it.host, &server.host)) {
        return Identity::ThisNode;
    }
    let listeners = config.listeners();
    let Some(listener) = listeners.controller.iter().find(|it| it.port == server.port) else {
        return Identity::Another;
    };
    let mut names = listeners.advertised.iter().map(|it| it.host.as_str());
    let is_address = |host: &str| host.parse::<IpAddr>().is_ok();
    if listener.is_wildcard() {
        if is_local(&server.host) || names.clone().any(|name| is_same_host(name, &server.host)) {
            return Identity::ThisNode;
        }
    } else if is_same_host(&listener.host, &server.host) {
        return Identity::ThisNode;
    } else if is_address(&listener.host) && is_address(&server.host) {
        return Identity::Another;
    }
    let is_other_name = |host: &str| !is_local(host) && is_address(host) == is_address(&server.host);
    let has_other_controller_name =
        is_other_name(&listener.host) || advertised.iter().any(|it| is_other_name(&it.host));
    Identity::Unknown {
        listener_host: (!listener.is_wildcard()).then(|| listener.host.clone()),
        has_other_name: has_other_controller_name
            || !listener.is_wildcard()
            || names.any(|name| !is_local(name)),
        has_other_controller_name,
    }
}

/// The entries of `advertised.listeners` for controller listeners, if they have a host.
fn advertised_controller_listeners(config: &BrokerConfig) -> Vec<ControllerAddress> {
    let written = config.written().get("advertised.listeners").map_or("", |setting| &setting.value);
    let is_controller =
        |name: &str| config.listeners().controller.iter().any(|it| it.name.eq_ignore_ascii_case(name.trim()));
    let entries = written.split(',').filter_map(|entry| entry.split_once("://"));
    entries.filter(|(name, _)| is_controller(name)).filter_map(|(_, rest)| address(None, rest)).collect()
}

/// Whether two hosts are the same. Only 127.0.0.1 and ::1 equal `localhost`, because several nodes on one
/// machine may each have their own loopback address.
fn is_same_host(first: &str, second: &str) -> bool {
    let is_localhost = |host: &str| match host.parse::<IpAddr>() {
        Ok(address) => address == Ipv4Addr::LOCALHOST || address == Ipv6Addr::LOCALHOST,
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    };
    first.eq_ignore_ascii_case(second) || (is_localhost(first) && is_localhost(second))
}

/// Whether `host` refers to the local machine: empty, `localhost`, a loopback address or a wildcard address.
fn is_local(host: &str) -> bool {
    host.is_empty()
        || host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback() || address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::{Loaded, PropertySet};

    fn load(text: &str) -> Result<Loaded, String> {
        let text = format!("node.id=2\ncontroller.listener.names=C\n{text}");
        BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap())
            .map_err(|it| it.to_string())
    }

    #[test]
    fn a_bootstrap_server_must_be_this_nodes_controller_listener() {
        const LOCAL: &str = "PLAINTEXT://localhost:9092";
        for (listener, advertised, server, expected) in [
            ("127.0.0.1:9093", LOCAL, "localhost:9093", "this node"),
            ("Node-2:9093", LOCAL, "C://node-2:9093", "this node"),
            (":9093", LOCAL, "127.0.0.5:9093", "this node"),
            ("0.0.0.0:9093", "PLAINTEXT://kafka:9092", "kafka:9093", "this node"),
            (":9093", "PLAINTEXT://a:9092, c://service:19093", "service:19093", "this node"),
            ("127.0.0.1:9093", LOCAL, "127.0.0.1:9094", "another"),
            ("127.0.0.2:9093", LOCAL, "127.0.0.1:9093", "another"),
            ("node-2:9093", LOCAL, "node-1:9093", "look up, with a warning"),
            (":9093", LOCAL, "localhost:9092", "another"),
            (":9093", LOCAL, "no port", "another"),
            (":9093", "PLAINTEXT://node-2:9092,C://node-2:9093", "node-1:9093", "look up, with a warning"),
            (":9093", LOCAL, "kafka:9093", "look up"),
            (":9093", "PLAINTEXT://node-2:9092", "node-1:9093", "look up, with a warning"),
            ("10.0.0.2:9093", LOCAL, "node-1:9093", "look up, with a warning"),
        ] {
            let text = format!(
                "listeners=PLAINTEXT://:9092,C://{listener}\nadvertised.listeners={advertised}\n{BOOTSTRAP}={server}"
            );
            let loaded = load(&text).unwrap();
            let warns =
                loaded.notes.iter().any(|it| it.level == NoteLevel::Warning && it.property == BOOTSTRAP);
            let found = match (unidentified_server(&loaded.config).map(|it| it.is_another), warns) {
                (None, false) => "this node",
                (Some(true), true) => "another",
                (Some(false), true) => "look up, with a warning",
                (Some(false), false) => "look up",
                other => panic!("{text}: {other:?}"),
            };
            assert_eq!(found, expected, "{text}");
        }
    }

    #[test]
    fn a_static_voter_decides_and_a_stale_bootstrap_server_is_noted() {
        let notes = load(&format!("{VOTERS}=2@localhost:19093\n{BOOTSTRAP}=localhost:9093")).unwrap().notes;
        assert!(
            notes.iter().any(|it| it.level == NoteLevel::Warning && it.property == BOOTSTRAP),
            "{notes:?}"
        );
    }

    #[test]
    fn only_a_node_outside_the_quorum_is_told_to_join_as_a_broker() {
        for (quorum, is_outside) in [
            (format!("{VOTERS}=1@a:9093,2@b:9093,3@c:9093"), false),
            (format!("{BOOTSTRAP}=a:9093,b:9093"), false),
            (format!("{VOTERS}=7@a:9093,8@c:9093"), true),
            (format!("{VOTERS}=7@a:9093"), true),
            (format!("{BOOTSTRAP}=a:9093,c:9093"), true),
        ] {
            let error = load(&format!("listeners=PLAINTEXT://b:9092,C://b:9093\n{quorum}")).unwrap_err();
            assert_eq!(error.contains(JOIN_AS_BROKER), is_outside, "{error}");
            assert_eq!(error.contains(ONE_OF_SEVERAL), !is_outside, "{error}");
            if is_outside {
                load(&format!("process.roles=broker\nlisteners=PLAINTEXT://b:9092\n{quorum}")).unwrap();
            }
        }
    }
}
