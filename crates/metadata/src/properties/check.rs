//! Checks of a whole configuration: conflicts, unsupported settings, and settings that deserve a note.

use super::broker_config::{BrokerConfig, parse_ip_overrides};
use super::keys;
use super::listeners::split_host_port;
use super::note::{Note, NoteLevel, note};
use crate::MetadataError;

/// Runs the checks of a broker's configuration that go beyond the type and range of a single property.
pub(super) fn check(config: &BrokerConfig, errors: &mut Vec<MetadataError>, notes: &mut Vec<Note>) {
    check_unsupported(config, errors);
    zookeeper(config, errors, notes);
    if config.is_cluster_member() {
        super::cluster::check(config, errors);
    } else {
        super::standalone::check(config, errors, notes);
        standalone_notes(config, notes);
    }
    same_ids(config, errors);
    consistency(config, notes, errors);
    super::authorization::check(config, errors, notes);
    super::misspelled::check(config, errors);
    directories(config, errors, notes);
    errors.extend(super::cordon::check(config).err());
    super::authentication::check(config, errors, notes);
    socket_buffers(config, notes);
    super::tiering::check(config, errors, notes);
    if !config.get(keys::LOG_CLEANER_ENABLE) {
        let text = "compacted topics, __consumer_offsets among them, grow without limit";
        notes.push(note(NoteLevel::Warning, keys::LOG_CLEANER_ENABLE.name, text.to_owned()));
    }
}

fn standalone_notes(config: &BrokerConfig, notes: &mut Vec<Note>) {
    replication(config, notes);
    for listener in &config.listeners().controller {
        notes.push(note(
            NoteLevel::Info,
            "controller.listener.names",
            format!("the listener {listener} is not opened: the controller is in this process"),
        ));
    }
    for (name, _) in config.written().iter().filter(|(name, _)| super::cluster::is_for_members_only(name)) {
        notes.push(note(NoteLevel::Info, name, "has no effect on a standalone server".to_owned()));
    }
}

fn check_unsupported(config: &BrokerConfig, errors: &mut Vec<MetadataError>) {
    let mut refuse = |name: &str, what: &str, remedy: &str| {
        errors.push(MetadataError::NotServed {
            name: name.to_owned(),
            what: what.to_owned(),
            remedy: remedy.to_owned(),
        });
    };
    let roles = config.get(keys::PROCESS_ROLES);
    let has = |role: &str| roles.iter().any(|given| given == role);
    if has("controller") && !has("broker") {
        refuse(
            "process.roles",
            "a controller-only node",
            "run Apache Kafka for that; set process.roles=broker to join its controllers, or \
             process.roles=broker,controller for a standalone server",
        );
    }
}

/// Checks `zookeeper.connect`. Kafka 3.9's sample file names a local ZooKeeper, which this server replaces. A
/// remote ensemble has topics that this server would not find.
fn zookeeper(config: &BrokerConfig, errors: &mut Vec<MetadataError>, notes: &mut Vec<Note>) {
    const NAME: &str = keys::ZOOKEEPER_CONNECT.name;
    let connect = config.get(keys::ZOOKEEPER_CONNECT).unwrap_or_default();
    let servers = connect.split('/').next().unwrap_or_default();
    let is_here = |server: &str| {
        let host = split_host_port(server).map_or_else(|| server.to_owned(), |(host, _)| host);
        host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
    };
    if connect.is_empty() {
    } else if servers.split(',').all(|server| is_here(server.trim())) {
        let text = "ZooKeeper is not used: this server keeps its own KRaft metadata log and does not \
             see topics that are stored in ZooKeeper";
        notes.push(note(NoteLevel::Warning, NAME, text.to_owned()));
    } else {
        errors.push(MetadataError::NotServed {
            name: NAME.to_owned(),
            what: "a ZooKeeper ensemble".to_owned(),
            remedy: "this server keeps its own KRaft metadata log; remove the property, and migrate a ZooKeeper cluster \
                     with Kafka 3.9 first"
                .to_owned(),
        });
    }
}

fn same_ids(config: &BrokerConfig, errors: &mut Vec<MetadataError>) {
    let broker_id = config.get(keys::BROKER_ID);
    if config.written().get(keys::BROKER_ID.name).is_some()
        && broker_id != config.node_id()
        && !errors.iter().any(is_node_id_error)
    {
        errors.push(MetadataError::Conflict(format!(
            "node.id={} and broker.id={broker_id} are synonyms and must be equal",
            config.node_id()
        )));
    }
}

/// Whether an error is about the value of `node.id` or of its older name.
pub(super) fn is_node_id_error(error: &MetadataError) -> bool {
    matches!(error, MetadataError::InvalidValue { name, .. }
        if name == keys::NODE_ID.name || name == keys::BROKER_ID.name)
}

fn consistency(config: &BrokerConfig, notes: &mut Vec<Note>, errors: &mut Vec<MetadataError>) {
    let mut at_least_or_minus_one = |name: &str, value: Option<i64>, unit: &str| {
        if value == Some(0) {
            errors.push(MetadataError::InvalidValue {
                name: name.to_owned(),
                value: "0".to_owned(),
                reason: format!("value must be -1 for no limit, or at least 1 {unit}"),
            });
        }
    };
    at_least_or_minus_one(keys::LOG_RETENTION_MS.name, config.get(keys::LOG_RETENTION_MS), "ms");
    at_least_or_minus_one(
        keys::LOG_RETENTION_MINUTES.name,
        config.get(keys::LOG_RETENTION_MINUTES).map(i64::from),
        "minute",
    );
    at_least_or_minus_one(
        keys::LOG_RETENTION_HOURS.name,
        Some(config.get(keys::LOG_RETENTION_HOURS).into()),
        "hour",
    );
    let (min, max) =
        (config.get(keys::GROUP_MIN_SESSION_TIMEOUT_MS), config.get(keys::GROUP_MAX_SESSION_TIMEOUT_MS));
    if min > max {
        errors.push(MetadataError::Conflict(format!(
            "group.min.session.timeout.ms={min} is more than group.max.session.timeout.ms={max}"
        )));
    }
    super::consumer_groups::check(config, notes, errors);
    let overrides = config.get(keys::MAX_CONNECTIONS_PER_IP_OVERRIDES);
    if parse_ip_overrides(&overrides).is_none() {
        errors.push(MetadataError::InvalidValue {
            name: keys::MAX_CONNECTIONS_PER_IP_OVERRIDES.name.to_owned(),
            value: overrides,
            reason: "expected address:count,address:count".to_owned(),
        });
    }
    errors.extend(config.declared_topics().err());
    http_listener(config, keys::HTTP_LISTENER, errors);
    http_listener(config, keys::HTTP_STATE_LISTENER, errors);
}

fn http_listener(config: &BrokerConfig, key: keys::Key<String>, errors: &mut Vec<MetadataError>) {
    let http = config.get(key);
    match split_host_port(&http) {
        None if !http.is_empty() => errors.push(MetadataError::InvalidValue {
            name: key.name.to_owned(),
            value: http,
            reason: "expected host:port, or an empty value to disable the listener".to_owned(),
        }),
        Some((host, port)) if port != 0 => {
            if let Some(listener) =
                config.listeners().bind.iter().find(|listener| listener.port == port && listener.host == host)
            {
                errors.push(MetadataError::Conflict(format!(
                    "{} and the listener {} have the same address, port {port}",
                    key.name, listener.name
                )));
            }
        }
        _ => {}
    }
}

fn directories(config: &BrokerConfig, errors: &mut Vec<MetadataError>, notes: &mut Vec<Note>) {
    let dirs = config.log_dirs();
    if [keys::LOG_DIR.name, keys::LOG_DIRS.name].iter().all(|name| config.written().get(name).is_some()) {
        let text = format!("has no effect: {} is also set and takes precedence", keys::LOG_DIRS.name);
        notes.push(note(NoteLevel::Warning, keys::LOG_DIR.name, text));
    }
    if config.get(keys::LOG_DIRS).is_some_and(|dirs| dirs.is_empty()) {
        errors.push(MetadataError::InvalidValue {
            name: keys::LOG_DIRS.name.to_owned(),
            value: String::new(),
            reason: "at least one directory is required".to_owned(),
        });
        return;
    }
    for name in [keys::LOG_DIRS.name, keys::LOG_DIR.name, keys::METADATA_LOG_DIR.name] {
        let written = config.written().get(name).map_or("", |setting| &setting.value);
        let expects_shell = |dir: &str| dir.trim().starts_with(['"', '\'', '~', '$']) && !dir.contains("${");
        if written.split(',').any(expects_shell) {
            let text = "quotes, ~ and $NAME are taken literally, as part of the directory's name; write a plain path";
            notes.push(note(NoteLevel::Warning, name, text.to_owned()));
        }
    }
    if dirs.iter().any(String::is_empty) {
        errors.push(MetadataError::InvalidValue {
            name: keys::LOG_DIRS.name.to_owned(),
            value: dirs.join(","),
            reason: "no directory's name may be empty".to_owned(),
        });
    }
}

/// Warns about configured replica counts that a single node cannot meet.
fn replication(config: &BrokerConfig, notes: &mut Vec<Note>) {
    let mut too_many = |name: &str, value: i64| {
        if value > 1 && config.written().get(name).is_some() {
            notes.push(note(
                NoteLevel::Warning,
                name,
                format!("a single node cannot hold {value} replicas; using 1"),
            ));
        }
    };
    too_many(keys::DEFAULT_REPLICATION_FACTOR.name, config.get(keys::DEFAULT_REPLICATION_FACTOR).into());
    too_many(
        keys::OFFSETS_TOPIC_REPLICATION_FACTOR.name,
        config.get(keys::OFFSETS_TOPIC_REPLICATION_FACTOR).into(),
    );
    too_many(
        keys::TRANSACTION_STATE_LOG_REPLICATION_FACTOR.name,
        config.get(keys::TRANSACTION_STATE_LOG_REPLICATION_FACTOR).into(),
    );
    let min_insync = config.get(keys::MIN_INSYNC_REPLICAS);
    if min_insync > 1 && config.written().get(keys::MIN_INSYNC_REPLICAS.name).is_some() {
        notes.push(note(
            NoteLevel::Warning,
            keys::MIN_INSYNC_REPLICAS.name,
            format!(
                "a single node cannot hold {min_insync} replicas; acks=all is acknowledged when the only \
                 replica has the records"
            ),
        ));
    }
}

/// Adds a note for a socket buffer that is fixed below 1 MiB, the usual maximum batch size.
fn socket_buffers(config: &BrokerConfig, notes: &mut Vec<Note>) {
    for key in [keys::SOCKET_RECEIVE_BUFFER_BYTES, keys::SOCKET_SEND_BUFFER_BYTES] {
        let bytes = config.get(key);
        if (1..1 << 20).contains(&bytes) {
            notes.push(note(
                NoteLevel::Info,
                key.name,
                format!(
                    "{bytes} fixes this buffer of every connection; without it the system grows the buffer under \
                     load, and large batches take less CPU"
                ),
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::properties::{BrokerConfig, PropertySet};

    fn fails(text: &str, part: &str) {
        let set = PropertySet::parse(text.as_bytes()).unwrap();
        let errors = BrokerConfig::from_properties(&set).unwrap_err().to_string();
        assert!(errors.contains(part), "{text}: {errors}");
    }

    #[test]
    fn what_is_not_served_refuses_the_start_and_says_what_to_write() {
        fails("zookeeper.connect=localhost:2181,z2:2181/kafka", "remove the property");
        fails("zookeeper.connect=10.0.0.1", "remove the property");
        fails("process.roles=controller", "process.roles=broker,controller");
        fails("remote.log.storage.system.enable=true", "remote.log.storage.url");
        fails("config.providers=file\nlog.dirs=${env:DATA}/k", "config.providers");
        fails("authorizer.class.name=kafka.security.authorizer.AclAuthorizer", "let everybody in");
        fails("controller.quorum.voters=1@a:1,2@b:1,3@c:1", "a quorum of 3 controllers");
        fails("node.id=1\ncontroller.quorum.voters=2@a:1", "names the controller 2");
    }

    #[test]
    fn what_does_not_fit_together_is_named() {
        fails("node.id=1\nbroker.id=2", "must be equal");
        fails("broker.id=-1", "invalid value -1 for node.id: value must be at least 0");
        fails("log.retention.ms=0", "at least 1 ms");
        fails("group.min.session.timeout.ms=10\ngroup.max.session.timeout.ms=5", "is more than");
        fails("max.connections.per.ip.overrides=nonsense", "address:count");
        fails("http.listener=9404", "expected host:port");
        fails("listeners=PLAINTEXT://127.0.0.1:9404", "the same address");
        fails("log.dirs=/a,,/b", "no directory's name may be empty");
        fails("log.dirs=", "empty value for log.dirs: at least one directory");
    }

    #[test]
    fn one_fault_is_one_line() {
        for (text, error) in [
            ("node.id=x", "invalid value x for node.id: not a number of type INT"),
            ("broker.id=x", "invalid value x for broker.id: not a number of type INT"),
            ("node.id=-1", "invalid value -1 for node.id: value must be at least 0"),
            ("node.id=1\nbroker.id=x", "invalid value x for broker.id: not a number of type INT"),
            (
                "process.roles=controller\nlisteners=CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER",
                "process.roles requests a controller-only node; run Apache Kafka for that; set process.roles=broker to \
                 join its controllers, or process.roles=broker,controller for a standalone server",
            ),
        ] {
            let set = PropertySet::parse(text.as_bytes()).unwrap();
            assert_eq!(BrokerConfig::from_properties(&set).unwrap_err().to_string(), error);
        }
    }

    #[test]
    fn replicas_that_one_node_cannot_keep_are_noted() {
        let set = PropertySet::parse(
            b"default.replication.factor=3\noffsets.topic.replication.factor=3\nmin.insync.replicas=2",
        )
        .unwrap();
        let notes = BrokerConfig::from_properties(&set).unwrap().notes;
        assert_eq!(notes.iter().filter(|note| note.text.contains("using 1")).count(), 2);
        assert!(notes.iter().any(|note| note.property == "min.insync.replicas"));
    }

    #[test]
    fn a_zookeeper_of_this_machine_is_what_this_server_takes_the_place_of() {
        for connect in ["localhost:2181", "127.0.0.1:2181,[::1]:2182/kafka", "localhost"] {
            let set = PropertySet::parse(format!("zookeeper.connect={connect}").as_bytes()).unwrap();
            let notes = BrokerConfig::from_properties(&set).unwrap().notes;
            assert!(
                notes.iter().any(|note| note.text.contains("ZooKeeper is not used")),
                "{connect}: {notes:?}"
            );
        }
    }

    #[test]
    fn of_two_names_of_the_directories_the_one_that_counts_is_told() {
        let set = PropertySet::parse(b"log.dir=/a\nlog.dirs=/b").unwrap();
        let loaded = BrokerConfig::from_properties(&set).unwrap();
        assert_eq!(loaded.config.log_dirs(), ["/b"]);
        let repeated = PropertySet::parse(b"log.dirs=/a,/b,/a").unwrap();
        let repeated = BrokerConfig::from_properties(&repeated).unwrap();
        assert_eq!(repeated.config.log_dirs(), ["/a", "/b"], "Kafka 4 drops a repeated element");
        assert!(loaded.notes.iter().any(|note| note.property == "log.dir"), "{:?}", loaded.notes);
    }

    #[test]
    fn a_socket_buffer_that_is_fixed_small_is_noted() {
        for name in ["socket.receive.buffer.bytes", "socket.send.buffer.bytes"] {
            let noted = |value: &str| {
                let set = PropertySet::parse(format!("{name}={value}").as_bytes()).unwrap();
                let notes = BrokerConfig::from_properties(&set).unwrap().notes;
                notes.iter().any(|note| note.property == name)
            };
            assert!(noted("102400"));
            assert!(!noted("-1"));
            assert!(!noted("4194304"));
        }
    }
}
