//! Lists what will behave differently than under the Kafka release that the node runs now.

use std::collections::{BTreeMap, BTreeSet};

use weir_metadata::controller::GROUP_VERSION;
use weir_metadata::image::{MetadataImage, TopicImage, resource_type};
use weir_metadata::origin;
use weir_metadata::properties::{
    Aspect, BrokerConfig, NoteLevel, Release, Scope, TopicConfig, differences_of_3_9,
    is_authentication_property, keys, lookup, properties,
};
use weir_protocol::messages::ApiKey;

use super::{Report, abbreviated_list};
use crate::api::table;

/// The APIs that brokers of Kafka 3.9 support only in ZooKeeper mode.
const OF_ZOOKEEPER_MODE: [ApiKey; 4] =
    [ApiKey::LeaderAndIsr, ApiKey::StopReplica, ApiKey::UpdateMetadata, ApiKey::ControlledShutdown];

/// Adds to `report` how weir will behave differently from Kafka. `config` must include the node's dynamic configs.
pub(super) fn list(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) {
    broker_configs(config, report);
    topic_configs(config, image, report);
    group_configs(config, image, report);
    syncs(config, image, report);
    // Skip the remaining differences from Kafka if the node already runs weir, because they are already in effect.
    let Some(replaced) = origin::of_broker(image, config.node_id()) else { return };
    if replaced == Release::Kafka3_9 {
        kafka_3_9(config, image, report);
    }
    let by_restart = properties().iter().filter(|row| row.by_restart && replaced.has(row));
    let since_3_9 =
        differences_of_3_9().iter().filter(|it| it.aspect == Aspect::Change && replaced == Release::Kafka3_9);
    let names: Vec<&str> = since_3_9.map(|it| it.property).chain(by_restart).map(|row| row.name).collect();
    report.warn(
        "properties",
        format!("{} and the SASL properties change only with a restart", names.join(", ")),
    );
    requests(replaced, config.is_cluster_member(), report);
    report.warn("metrics", "there is no JMX; metrics are served on http.listener at /metrics");
}

/// Lists the properties that are set but that weir does not honour, grouped by the reason.
fn broker_configs(config: &BrokerConfig, report: &mut Report) {
    // Skip the properties that already cause a warning when the properties file is parsed, because the caller reports those.
    let notes = BrokerConfig::from_properties(config.written()).map(|it| it.notes).unwrap_or_default();
    let is_reported =
        |name: &str| notes.iter().any(|it| it.level == NoteLevel::Warning && it.property == name);
    let written = config.written().iter().map(|(name, setting)| (name, &setting.value));
    let dynamic = config.dynamic().keys().chain(config.dynamic_default().keys());
    let dynamic = dynamic.filter_map(|name| Some((name.as_str(), config.dynamic_value(name)?)));
    let mut names: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for (name, text) in written.filter(|(name, _)| !is_reported(name)) {
        if let Some(reason) = config.unhonoured_property(name, text) {
            names.entry(reason).or_default().insert(name);
        }
    }
    for (name, text) in dynamic.filter(|(name, _)| !is_authentication_property(name)) {
        let refused = lookup(Scope::Broker, name).and_then(|row| {
            let is_only_for_3_9 =
                config.release().parse(row, text).is_err() && Release::Kafka3_9.parse(row, text).is_ok();
            is_only_for_3_9.then(|| {
                "the stored value applies, but Kafka 4's validation refuses it in a request".to_owned()
            })
        });
        if let Some(reason) = refused.or_else(|| config.unhonoured_dynamic(name)) {
            names.entry(reason).or_default().insert(name);
        }
    }
    for (reason, names) in names {
        report.warn("properties", format!("{}: {reason}", Vec::from_iter(names).join(", ")));
    }
}

fn topic_configs(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) {
    let mut topics: BTreeMap<(&str, String), Vec<&str>> = BTreeMap::new();
    for (topic, configs) in image.configs().resources(resource_type::TOPIC) {
        for (name, text) in configs {
            if let Some(reason) = config.unhonoured_topic_config(name, text) {
                topics.entry((name, reason)).or_default().push(topic);
            }
        }
    }
    for ((name, reason), topics) in topics {
        report.warn("topics", format!("{name} of {}: {reason}", abbreviated_list(topics)));
    }
    let subscriptions = image.configs().resources(resource_type::CLIENT_METRICS).map(|(name, _)| name);
    let subscriptions: Vec<&str> = subscriptions.collect();
    if !subscriptions.is_empty() {
        report.warn(
            "metrics",
            format!("no client metrics are collected for {}", abbreviated_list(subscriptions)),
        );
    }
}

/// Names the topics whose acknowledgements will always wait for the disk. They do not under Kafka, nor under weir 0.7.0.
fn syncs(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) {
    let is_affected = |topic: &TopicImage| {
        topic.partitions().iter().any(|it| *it.replicas == [config.node_id()])
            && TopicConfig::resolve(config, &image.configs().topic(topic.name())).flush_messages.is_none()
    };
    let names: Vec<&str> = image.topics().iter().filter(|it| is_affected(it)).map(|it| it.name()).collect();
    if !names.is_empty() {
        let text = format!(
            "acks=all and consumers wait for a sync where a partition has no second replica in sync, as in {}; to \
             acknowledge from the page cache, set log.flush.interval.messages={}",
            abbreviated_list(names),
            i64::MAX
        );
        report.warn("defaults", text);
    }
}

fn group_configs(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) {
    let mut groups: BTreeMap<(&str, String), Vec<&str>> = BTreeMap::new();
    for (group, configs) in image.configs().resources(resource_type::GROUP) {
        for (name, text) in configs {
            if let Some(reason) = config.why_without_effect(Scope::Group, name, text) {
                groups.entry((name, reason)).or_default().push(group);
            }
        }
    }
    for ((name, reason), groups) in groups {
        report.warn("properties", format!("{name} of the groups {}: {reason}", abbreviated_list(groups)));
    }
}

fn kafka_3_9(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) {
    if config.release() != Release::Kafka3_9 {
        report.warn(
            "properties",
            "this node runs Kafka 3.9, but the rest of its cluster runs Kafka 4, whose defaults and validation will apply: \
             log.message.timestamp.after.max.ms defaults to one hour, and segment.bytes must be at least 1 MiB",
        );
    }
    let mut names: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, meaning) in config.defaults_unlike_3_9() {
        names.entry(meaning).or_default().push(name);
    }
    let limits = [keys::MAX_CONNECTIONS.name, keys::SOCKET_LISTEN_BACKLOG_SIZE.name];
    for name in limits.into_iter().filter(|name| !config.is_set(name)) {
        names.entry("it follows from memory.budget.bytes and ulimit -n").or_default().push(name);
    }
    for (meaning, names) in names {
        report.warn("properties", format!("{}: the default is not Kafka's; {meaning}", names.join(", ")));
    }
    let protocols = keys::GROUP_COORDINATOR_REBALANCE_PROTOCOLS;
    if config.is_set(protocols.name)
        && config.get(protocols).iter().any(|name| name == "consumer")
        && image.features().level(GROUP_VERSION) == 0
    {
        let text = format!(
            "{}: the consumer protocol stays off until {GROUP_VERSION} is raised to 1",
            protocols.name
        );
        report.warn("properties", text);
    }
}

/// Lists the APIs and versions that the Kafka release being replaced supports and weir does not.
fn requests(replaced: Release, is_member: bool, report: &mut Report) {
    let (mut versions, mut missing) = (Vec::new(), Vec::new());
    for key in ApiKey::all().filter(|key| key.is_on_broker() && !OF_ZOOKEEPER_MODE.contains(key)) {
        let Some(kafkas) = (if replaced == Release::Kafka3_9 { key.kafka_3_9() } else { key.kafka_4_4() })
        else {
            continue;
        };
        match table::versions(key, is_member) {
            // The share groups of Kafka 3.9 were a preview, so their versions are not reported as missing.
            _ if key.name().contains("Share") => {}
            Some(ours) if ours.min > kafkas.min => {
                versions.push(format!("{} v{}-v{}", key.name(), kafkas.min, ours.min - 1));
            }
            Some(_) => {}
            None => missing.push(key.name()),
        }
    }
    if !versions.is_empty() {
        report.warn(
            "requests",
            format!(
                "these request versions were removed in Kafka 4 and are not supported: {}. Java clients before \
                 0.11 send them, and so do some libraries with higher version numbers: kafka-node 5.0.0 sends Produce v2 and \
                 Fetch v2, and lua-resty-kafka 0.07 Produce v0 to v2. To find such clients, check the version tag of Kafka's RequestsPerSec metric",
                versions.join(", ")
            ),
        );
    }
    if !missing.is_empty() {
        report.warn("requests", format!("these requests are not supported: {}", missing.join(", ")));
    }
}
