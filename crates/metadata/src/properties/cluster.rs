//! The properties of a cluster member (`process.roles=broker`, or a combined node), and the rules between them.

use super::listeners::{protocol_map, split_host_port};
use super::table::{Restriction, Scope, lookup};
use super::{BrokerConfig, SecurityProtocol, keys};
use crate::MetadataError;

const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// The address of a controller, as given in the broker's properties.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControllerAddress {
    /// The controller's node id. It is known for `controller.quorum.voters`, not for
    /// `controller.quorum.bootstrap.servers`.
    pub node_id: Option<i32>,
    /// Host name or address, without brackets.
    pub host: String,
    /// The port of the controller listener.
    pub port: u16,
}

/// The configured controller addresses: those of `controller.quorum.voters`, followed by those of
/// `controller.quorum.bootstrap.servers`.
pub fn controllers(config: &BrokerConfig) -> Vec<ControllerAddress> {
    let voters = config.get(keys::CONTROLLER_QUORUM_VOTERS);
    let servers = config.get(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS);
    let voters = voters.iter().filter_map(|text| voter(text));
    voters.chain(servers.iter().filter_map(|text| address(None, text))).collect()
}

/// The voters of a new quorum: those of `controller.quorum.voters`, or else those of `initial.controllers`.
pub fn initial_voters(config: &BrokerConfig) -> Vec<ControllerAddress> {
    let voters = config.get(keys::CONTROLLER_QUORUM_VOTERS);
    if !voters.is_empty() {
        return voters.iter().filter_map(|text| voter(text)).collect();
    }
    let initial = config.get(keys::INITIAL_CONTROLLERS).unwrap_or_default();
    // Each entry ends with a directory id.
    initial.split(',').filter_map(|text| voter(text.rsplit_once(':')?.0)).collect()
}

/// Name (in upper case) and protocol of the listener on which the controllers are reached. `None` only on a standalone
/// server.
pub fn controller_listener(config: &BrokerConfig) -> Option<(String, SecurityProtocol)> {
    let name = config.get(keys::CONTROLLER_LISTENER_NAMES).first()?.to_ascii_uppercase();
    let map = protocol_map(&config.get(keys::LISTENER_SECURITY_PROTOCOL_MAP)).ok()?;
    // As in Kafka, an unmapped controller listener defaults to PLAINTEXT only if `listener.security.protocol.map` is unset
    // and all bound listeners use PLAINTEXT.
    let is_plain = config.written().get(keys::LISTENER_SECURITY_PROTOCOL_MAP.name).is_none()
        && config.listeners().bind.iter().all(|it| it.security_protocol == SecurityProtocol::Plaintext);
    let protocol = map.get(&name).copied().or(is_plain.then_some(SecurityProtocol::Plaintext))?;
    Some((name, protocol))
}

/// Whether `replica.selector.class` sends consumers to a replica in their own rack (KIP-392).
pub fn selects_replicas_by_rack(config: &BrokerConfig) -> bool {
    config.get(keys::REPLICA_SELECTOR_CLASS).is_some_and(|class| class == RACK_AWARE_SELECTOR)
}

pub(super) fn is_for_members_only(name: &str) -> bool {
    lookup(Scope::Broker, name).is_some_and(|row| row.is_restricted_to(Restriction::Members))
}

fn voter(text: &str) -> Option<ControllerAddress> {
    let (id, rest) = text.split_once('@')?;
    address(Some(id.trim().parse().ok().filter(|id| *id >= 0)?), rest)
}

pub(super) fn address(node_id: Option<i32>, text: &str) -> Option<ControllerAddress> {
    // Like Kafka, accept and ignore a listener name in front of a controller's address.
    let text = text.split_once("://").map_or(text, |(_, rest)| rest);
    let (host, port) = split_host_port(text).filter(|(host, port)| !host.is_empty() && *port != 0)?;
    Some(ControllerAddress { node_id, host, port })
}

/// Checks the properties of a cluster member.
pub(super) fn check(config: &BrokerConfig, errors: &mut Vec<MetadataError>) {
    check_controllers(config, errors);
    check_timeouts(config, errors);
    if config.is_combined_node() {
        super::combined::check(config, errors);
    }
    let mut conflict = |text: String| errors.push(MetadataError::Conflict(text));
    if config.written().get(keys::NODE_ID.name).is_none() {
        conflict("process.roles=broker needs node.id, which must be unique in the cluster".to_owned());
    }
    match config.get(keys::CONTROLLER_LISTENER_NAMES).first() {
        None => conflict(
            "process.roles=broker needs controller.listener.names, the name of the controllers' listener"
                .to_owned(),
        ),
        Some(name) if controller_listener(config).is_none() => conflict(format!(
            "no security protocol defined for the controller listener {name}; add it to listener.security.protocol.map"
        )),
        Some(_) => {}
    }
    for listener in config.listeners().controller.iter().filter(|_| !config.is_combined_node()) {
        conflict(format!(
            "listeners has the controller listener {listener}, which a broker without the controller role cannot open; \
             remove it"
        ));
    }
    let selector = config.get(keys::REPLICA_SELECTOR_CLASS).filter(|class| !class.is_empty());
    if let Some(class) = selector.filter(|_| !selects_replicas_by_rack(config)) {
        errors.push(MetadataError::NotServed {
            name: keys::REPLICA_SELECTOR_CLASS.name.to_owned(),
            what: format!("the Java class {class}"),
            remedy: format!("weir cannot run it; remove the property or set it to {RACK_AWARE_SELECTOR}"),
        });
    }
}

fn check_controllers(config: &BrokerConfig, errors: &mut Vec<MetadataError>) {
    let voters = config.get(keys::CONTROLLER_QUORUM_VOTERS);
    let servers = config.get(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS);
    let mut invalid = |name: &str, value: &String, reason: &str| {
        let (name, value, reason) = (name.to_owned(), value.clone(), reason.to_owned());
        errors.push(MetadataError::InvalidValue { name, value, reason });
    };
    for text in &voters {
        let name = keys::CONTROLLER_QUORUM_VOTERS.name;
        match voter(text) {
            None => invalid(name, text, "expected id@host:port"),
            Some(voter) if voter.node_id == Some(config.node_id()) && !config.is_combined_node() => invalid(
                name,
                text,
                "this controller has the broker's node.id; with process.roles=broker the ids must differ, and a \
                 standalone server has process.roles=broker,controller",
            ),
            Some(_) => {}
        }
    }
    for text in servers.iter().filter(|text| address(None, text).is_none()) {
        invalid(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS.name, text, "expected host:port");
    }
    if voters.is_empty() && servers.is_empty() {
        errors.push(MetadataError::Conflict(
            "process.roles=broker joins Kafka's controllers; list them in \
             controller.quorum.bootstrap.servers or controller.quorum.voters, or set \
             process.roles=broker,controller for a standalone server"
                .to_owned(),
        ));
    }
}

fn check_timeouts(config: &BrokerConfig, errors: &mut Vec<MetadataError>) {
    for key in [
        keys::BROKER_HEARTBEAT_INTERVAL_MS,
        keys::BROKER_SESSION_TIMEOUT_MS,
        keys::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS,
        keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS,
        keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS,
    ] {
        let value = config.get(key);
        if value < 1 {
            let (name, reason) = (key.name.to_owned(), "value must be at least 1".to_owned());
            errors.push(MetadataError::InvalidValue { name, value: value.to_string(), reason });
        }
    }
    let wait_ms = i64::from(config.get(keys::REPLICA_FETCH_WAIT_MAX_MS));
    for (name, limit_ms) in [
        (keys::REPLICA_LAG_TIME_MAX_MS.name, config.get(keys::REPLICA_LAG_TIME_MAX_MS)),
        (keys::REPLICA_SOCKET_TIMEOUT_MS.name, config.get(keys::REPLICA_SOCKET_TIMEOUT_MS).into()),
    ] {
        if wait_ms > limit_ms {
            errors.push(MetadataError::Conflict(format!(
                "replica.fetch.wait.max.ms={wait_ms} is more than {name}={limit_ms}; idle followers would leave the ISR"
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::{Loaded, PropertySet};

    const MEMBER: &str = "process.roles=broker\nnode.id=1\ncontroller.listener.names=ctl\n\
                          controller.quorum.voters=7@a:9093,8@[::1]:9094\n";

    fn load(text: &str) -> Result<Loaded, String> {
        let set = PropertySet::parse(text.as_bytes()).unwrap();
        BrokerConfig::from_properties(&set).map_err(|errors| errors.to_string())
    }

    #[test]
    fn a_member_knows_its_controllers_and_keeps_its_replication_factor() {
        let more = "controller.quorum.bootstrap.servers=b:1\ndefault.replication.factor=3\nreplica.fetch.min.bytes=2";
        let Loaded { config, notes } = load(&format!("{MEMBER}{more}")).unwrap();
        assert_eq!(notes, []);
        assert_eq!(config.default_replication_factor(), 3);
        let found: Vec<_> =
            controllers(&config).into_iter().map(|it| (it.node_id, it.host, it.port)).collect();
        assert_eq!(
            found,
            [(Some(7), "a".into(), 9093), (Some(8), "::1".into(), 9094), (None, "b".into(), 1)]
        );
        assert_eq!(controller_listener(&config), Some(("CTL".to_owned(), SecurityProtocol::Plaintext)));
    }

    #[test]
    fn a_standalone_server_notes_the_properties_of_members() {
        let notes = load("replica.fetch.min.bytes=2").unwrap().notes;
        assert!(notes[0].text.contains("standalone"), "{notes:?}");
    }

    #[test]
    fn what_a_member_cannot_work_with_is_refused() {
        let error = load("process.roles=broker").unwrap_err();
        for part in ["controller.quorum.bootstrap.servers", "node.id", "controller.listener.names"] {
            assert!(error.contains(part), "{error}");
        }
        for (line, part) in [
            ("node.id=7", "the ids must differ"),
            ("controller.quorum.voters=a:9093", "expected id@host:port"),
            ("controller.quorum.bootstrap.servers=a", "expected host:port"),
            ("listeners=PLAINTEXT://:1,CTL://:2", "cannot open"),
            ("listener.security.protocol.map=PLAINTEXT:PLAINTEXT", "controller listener ctl"),
            ("listeners=SSL://:1\ninter.broker.listener.name=SSL", "controller listener ctl"),
            ("replica.selector.class=com.example.Mine", "RackAwareReplicaSelector"),
            ("cordoned.log.dirs=/elsewhere", "Missing entries : /elsewhere"),
            ("broker.heartbeat.interval.ms=0", "at least 1"),
            ("replica.lag.time.max.ms=100", "is more than replica.lag.time.max.ms=100"),
        ] {
            let error = load(&format!("{MEMBER}{line}")).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
        }
    }
}
