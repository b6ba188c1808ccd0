//! Property files as Kafka and its distributions ship and write them: taken as they are, or refused with the property
//! that asks for something this server does not serve.

use weir_metadata::properties::{BrokerConfig, Loaded, NoteLevel, PropertySet, StartErrors, keys};

fn load(text: &str) -> Result<Loaded, StartErrors> {
    BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap())
}

fn refusals(text: &str) -> Vec<String> {
    load(text).unwrap_err().0.iter().map(ToString::to_string).collect()
}

fn warned(loaded: &Loaded) -> Vec<&str> {
    let warnings = loaded.notes.iter().filter(|note| note.level == NoteLevel::Warning);
    warnings.map(|note| note.property.as_str()).collect()
}

/// The properties set by Kafka's sample files: `config/kraft/server.properties` of 3.9 and `config/server.properties` of
/// 4.x.
const KAFKAS_OWN: &str = "process.roles=broker,controller\nnode.id=1\n\
    listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ninter.broker.listener.name=PLAINTEXT\n\
    advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\ncontroller.listener.names=CONTROLLER\n\
    listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL\n\
    num.network.threads=3\nnum.io.threads=8\nsocket.send.buffer.bytes=102400\nsocket.receive.buffer.bytes=102400\n\
    socket.request.max.bytes=104857600\nlog.dirs=/tmp/kraft-combined-logs\nnum.partitions=1\n\
    num.recovery.threads.per.data.dir=1\noffsets.topic.replication.factor=1\n\
    share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n\
    transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\nlog.retention.hours=168\n\
    log.segment.bytes=1073741824\nlog.retention.check.interval.ms=300000\n";

#[test]
fn the_files_that_kafka_ships_are_taken_without_a_warning() {
    for quorum in
        ["controller.quorum.voters=1@localhost:9093", "controller.quorum.bootstrap.servers=localhost:9093"]
    {
        let loaded = load(&format!("{KAFKAS_OWN}{quorum}\n")).unwrap();
        assert!(loaded.notes.iter().all(|note| note.level == NoteLevel::Info), "{:?}", loaded.notes);
        assert_eq!(loaded.config.listeners().bind.len(), 1);
        assert_eq!(loaded.config.log_dirs(), ["/tmp/kraft-combined-logs"]);
        let threads = loaded.notes.iter().find(|note| note.property == "num.io.threads").unwrap();
        assert!(threads.text.contains("worker threads"), "what replaces it: {threads}");
    }
}

#[test]
fn the_file_of_a_broker_with_zookeeper_that_kafka_3_9_ships_is_taken_with_one_warning() {
    let loaded = load(
        "broker.id=0\nnum.network.threads=3\nnum.io.threads=8\nsocket.send.buffer.bytes=102400\n\
         socket.receive.buffer.bytes=102400\nsocket.request.max.bytes=104857600\nlog.dirs=/tmp/kafka-logs\n\
         num.partitions=1\nnum.recovery.threads.per.data.dir=1\noffsets.topic.replication.factor=1\n\
         transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\nlog.retention.hours=168\n\
         log.retention.check.interval.ms=300000\nzookeeper.connect=localhost:2181\n\
         zookeeper.connection.timeout.ms=18000\ngroup.initial.rebalance.delay.ms=0\n",
    )
    .unwrap();
    assert_eq!(warned(&loaded), ["zookeeper.connect"]);
    assert_eq!((loaded.config.node_id(), loaded.config.listeners().bind[0].port), (0, 9092));
}

#[test]
fn a_production_file_for_three_nodes_starts_one_with_warnings() {
    let loaded = load(&format!(
        "{KAFKAS_OWN}log.dirs=/data/1,/data/2,/data/3\ndefault.replication.factor=3\nmin.insync.replicas=2\n\
         offsets.topic.replication.factor=3\ntransaction.state.log.replication.factor=3\n\
         transaction.state.log.min.isr=2\nunclean.leader.election.enable=false\nauto.create.topics.enable=false\n\
         num.replica.fetchers=4\nreplica.lag.time.max.ms=30000\nqueued.max.requests=500\nbroker.rack=a\n\
         log.cleaner.threads=2\nlog.cleaner.dedupe.buffer.size=134217728\nmetadata.log.dir=/metadata\n\
         listeners=INTERNAL://0.0.0.0:9094,EXTERNAL://0.0.0.0:9092,CONTROLLER://:9093\n\
         advertised.listeners=INTERNAL://10.0.0.5:9094,EXTERNAL://kafka.example:9092\n\
         listener.security.protocol.map=INTERNAL:PLAINTEXT,EXTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         inter.broker.listener.name=INTERNAL\n"
    ))
    .unwrap();
    // The file sets some properties twice, which must also produce a note.
    for property in ["default.replication.factor", "offsets.topic.replication.factor", "min.insync.replicas"]
    {
        let notes: Vec<_> = loaded.notes.iter().filter(|note| note.property == property).collect();
        assert!(notes.iter().any(|note| note.text.contains("a single node cannot hold")), "{notes:?}");
    }
    for property in ["num.replica.fetchers", "queued.max.requests", "log.cleaner.threads"] {
        assert!(loaded.notes.iter().any(|note| note.property == property), "{property}");
    }
    let config = loaded.config;
    assert_eq!(config.default_replication_factor(), 1);
    assert_eq!((config.log_dirs().len(), config.metadata_log_dir().as_str()), (3, "/metadata"));
    let names: Vec<_> = config.listeners().advertised.iter().map(|listener| listener.name.as_str()).collect();
    assert_eq!((names, config.listeners().inter_broker.as_str()), (vec!["INTERNAL", "EXTERNAL"], "INTERNAL"));
    assert!(!config.get(keys::AUTO_CREATE_TOPICS_ENABLE));
}

#[test]
fn vendor_properties_are_distinguished_from_typos() {
    let loaded = load(
        "node.id=1\nconfluent.metadata.topic.replication.factor=3\nconfluent.license=x\n\
         metric.reporters=io.confluent.metrics.reporter.ConfluentMetricsReporter\n\
         strimzi.authorization.kafka.cluster-name=c\nsuper.users=User:admin\nallow.everyone.if.no.acl.found=true\n\
         rsm.config.bucket=b\nnum.partition=3\n",
    )
    .unwrap();
    assert_eq!(
        warned(&loaded),
        ["allow.everyone.if.no.acl.found", "metric.reporters", "num.partition", "super.users"]
    );
    let text = |name: &str| loaded.notes.iter().find(|note| note.property == name).unwrap().text.clone();
    assert!(text("confluent.license").contains("Confluent"));
    assert!(text("allow.everyone.if.no.acl.found").contains("every client may do everything"));
    assert!(text("num.partition").contains("did you mean num.partitions?"));
}

#[test]
fn what_is_not_supported_is_refused_by_its_property() {
    // A properties file as a Kubernetes operator for Kafka writes it.
    let operators = refusals(
        "node.id=0\nprocess.roles=broker\nconfig.providers=env\n\
         listeners=REPLICATION-9091://0.0.0.0:9091,PLAIN-9092://0.0.0.0:9092\n\
         advertised.listeners=REPLICATION-9091://b0.svc:9091,PLAIN-9092://b0.svc:9092\n\
         listener.security.protocol.map=CONTROLPLANE-9090:SSL,REPLICATION-9091:SSL,PLAIN-9092:PLAINTEXT\n\
         controller.listener.names=CONTROLPLANE-9090\ncontroller.quorum.voters=3@c3:9090,4@c4:9090,5@c5:9090\n\
         inter.broker.listener.name=REPLICATION-9091\n\
         authorizer.class.name=io.strimzi.kafka.oauth.server.authorizer.KeycloakAuthorizer\n",
    );
    assert_eq!(operators.len(), 1, "{operators:#?}");
    assert!(operators[0].starts_with("authorizer.class.name requests the Java class"), "{operators:#?}");
    let ancient = refusals("broker.id=0\nzookeeper.connect=zk1:2181,zk2:2181\nlog.dirs=/tmp/kafka-logs\n");
    assert!(ancient[0].starts_with("zookeeper.connect requests a ZooKeeper ensemble"), "{ancient:#?}");
}
