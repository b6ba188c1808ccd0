//! The properties of a combined node, and those of the Apache Kafka controller that it runs.

use std::collections::BTreeMap;

use super::cluster::controllers;
use super::{BrokerConfig, PropertySet, Value, keys};
use crate::MetadataError;

const LISTENER_LISTS: [&str; 3] = ["listeners", "advertised.listeners", "early.start.listeners"];
/// Prefixes of properties that the controller does not get. The reporters and the remote store belong to the
/// broker, and the controller has only the metadata directory. It needs the config providers for references
/// in dynamic configs.
const WITHHELD: [&str; 7] = [
    "metric.reporters",
    "cruise.control.",
    "kafka.",
    "rsm.config.",
    "rlmm.config.",
    "log.dir",
    "cordoned.log.dirs",
];
/// The properties that formatting depends on. None holds a secret.
const FOR_FORMAT: [&str; 9] = [
    "node.id",
    "process.roles",
    "listeners",
    "advertised.listeners",
    "listener.security.protocol.map",
    "controller.listener.names",
    "controller.quorum.voters",
    "controller.quorum.bootstrap.servers",
    "metadata.log.dir",
];

fn entries<'a>(written: &'a PropertySet, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let text = written.get(name).map_or("", |setting| &setting.value);
    text.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// [`BrokerConfig::is_combined_node`] for properties that have not been checked.
pub fn is_combined(written: &PropertySet) -> bool {
    let has_role = |role| entries(written, keys::PROCESS_ROLES.name).any(|it| it == role);
    let controllers = match entries(written, keys::CONTROLLER_QUORUM_VOTERS.name).count() {
        0 => entries(written, keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS.name).count(),
        voters => voters,
    };
    let is_enabled =
        entries(written, keys::KAFKA_CONTROLLER_ENABLE.name).any(|it| it.eq_ignore_ascii_case("true"));
    has_role("broker") && has_role("controller") && (controllers > 1 || is_enabled)
}

/// The node's properties for `process.roles=controller`. They may hold secrets.
pub fn controller_properties(config: &BrokerConfig) -> BTreeMap<String, String> {
    let is_passed =
        |name: &str| !LISTENER_LISTS.contains(&name) && !WITHHELD.iter().any(|it| name.starts_with(it));
    let passed = config.written().iter().filter(|(name, _)| is_passed(name));
    // Kafka does not accept sizes with a unit, so pass plain numbers.
    let text = |name: &str, written: &str| match config.value(name) {
        Some(Value::Int(number)) if written.contains(char::is_alphabetic) => number.to_string(),
        Some(Value::Long(number)) if written.contains(char::is_alphabetic) => number.to_string(),
        _ => written.to_owned(),
    };
    let mut properties: BTreeMap<_, _> =
        passed.map(|(name, it)| (name.to_owned(), text(name, &it.value))).collect();
    let is_controllers = |entry: &&str| {
        let name = entry.split_once("://").map_or(*entry, |(name, _)| name);
        config.listeners().controller.iter().any(|it| it.name.eq_ignore_ascii_case(name))
    };
    for name in LISTENER_LISTS {
        let own: Vec<_> = entries(config.written(), name).filter(is_controllers).collect();
        properties.extend((!own.is_empty()).then(|| (name.to_owned(), own.join(","))));
    }
    // Kafka 4 refuses the empty elements that weir ignores.
    if let Some(names) = properties.get_mut(keys::CONTROLLER_LISTENER_NAMES.name) {
        *names = config.get(keys::CONTROLLER_LISTENER_NAMES).join(",");
    }
    let dir = config.metadata_log_dir();
    let fixed = [("process.roles", "controller"), ("log.dirs", &dir), ("metadata.log.dir", &dir)];
    properties.extend(fixed.map(|(name, value)| (name.to_owned(), value.to_owned())));
    properties
}

/// The properties with which Kafka's storage tool formats all of the node's directories. They hold no secret.
pub fn format_properties(config: &BrokerConfig) -> BTreeMap<String, String> {
    let mut properties = controller_properties(config);
    properties.retain(|name, _| FOR_FORMAT.contains(&name.as_str()));
    properties.insert("log.dirs".to_owned(), config.log_dirs().join(","));
    properties
}

pub(super) fn check(config: &BrokerConfig, errors: &mut Vec<MetadataError>) {
    let mut conflict = |text: String| {
        errors.push(MetadataError::Conflict(format!("{text}; {}", super::standalone::JOIN_AS_BROKER)));
    };
    let voters: Vec<i32> = controllers(config).iter().filter_map(|it| it.node_id).collect();
    let node_id = config.node_id();
    if !voters.is_empty() && !voters.contains(&node_id) {
        conflict(format!("node {node_id} has the controller role, but is not in controller.quorum.voters"));
    }
    if config.listeners().controller.is_empty() {
        conflict("the controller role needs a listener of controller.listener.names in listeners".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: &str = "controller.quorum.voters=1@a:3,2@b:3,3@c:3";

    fn load(text: &str) -> Result<BrokerConfig, String> {
        let text = format!(
            "process.roles=controller, broker\nnode.id=2\ncontroller.listener.names=C\nlisteners=PLAINTEXT://b:2,C://b:3\n{text}"
        );
        let loaded = BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap());
        loaded.map(|it| it.config).map_err(|it| it.to_string())
    }

    #[test]
    fn a_node_is_combined_among_several_controllers_or_on_request() {
        for (text, expected) in [
            (THREE, true),
            ("controller.quorum.bootstrap.servers=a:3,b:3", true),
            ("controller.quorum.bootstrap.servers=a:3\nkafka.controller.enable=true", true),
            ("controller.quorum.bootstrap.servers=b:3", false),
            ("controller.quorum.voters=2@b:3", false),
        ] {
            let config = load(text).unwrap();
            assert_eq!(
                (config.is_combined_node(), config.is_cluster_member()),
                (expected, expected),
                "{text}"
            );
        }
        assert!(
            load(&format!("{THREE}\nnode.id=4")).unwrap_err().contains("not in controller.quorum.voters")
        );
        assert!(
            load(&format!("{THREE}\nlisteners=PLAINTEXT://b:2")).unwrap_err().contains("needs a listener")
        );
    }

    #[test]
    fn the_controller_gets_its_own_listeners_and_directory() {
        let text =
            "advertised.listeners=PLAINTEXT://x:2\nlog.dirs=/a,/b\nssl.key.password=p\nrsm.config.key=k";
        let config = load(&format!("{THREE}\n{text}\nmessage.max.bytes=8MiB")).unwrap();
        let (running, formatting) = (controller_properties(&config), format_properties(&config));
        let values = ["listeners", "advertised.listeners", "log.dirs", "ssl.key.password", "rsm.config.key"]
            .map(|name| running.get(name).map(String::as_str));
        assert_eq!(running["message.max.bytes"], "8388608");
        assert_eq!(values, [Some("C://b:3"), None, Some("/a"), Some("p"), None]);
        assert_eq!((&*formatting["log.dirs"], formatting.get("ssl.key.password")), ("/a,/b", None));
    }
}
