//! Logs every difference between two metadata images that an administrator can cause. Secrets are never logged.

use std::collections::{BTreeSet, HashSet};

use weir_metadata::image::{
    ConfigResourceName, MetadataDelta, MetadataImage, changed_entries, resource_type,
};
use weir_metadata::metadata_version::FEATURE_NAME;
use weir_metadata::properties::{Scope, lookup, overridden_property};
use weir_protocol::messages::AccessControlEntryRecord;

use crate::telemetry::audit::{Caller, audit};

/// A config value longer than this many bytes, such as a list of throttled replicas, is truncated when its change is logged.
const MAX_VALUE_BYTES: usize = 256;

// Kafka's names for the ACL resource types, starting at wire code 2.
const RESOURCE_TYPES: [&str; 6] =
    ["TOPIC", "GROUP", "CLUSTER", "TRANSACTIONAL_ID", "DELEGATION_TOKEN", "USER"];
const PATTERN_TYPES: [&str; 3] = ["MATCH", "LITERAL", "PREFIXED"];
const PERMISSIONS: [&str; 2] = ["DENY", "ALLOW"];
const OPERATIONS: [&str; 14] = [
    "ALL",
    "READ",
    "WRITE",
    "CREATE",
    "DELETE",
    "ALTER",
    "DESCRIBE",
    "CLUSTER_ACTION",
    "DESCRIBE_CONFIGS",
    "ALTER_CONFIGS",
    "IDEMPOTENT_WRITE",
    "CREATE_TOKENS",
    "DESCRIBE_TOKENS",
    "TWO_PHASE_COMMIT",
];

/// Logs the changes in `delta`, the difference between two metadata images. A cluster member has no `caller` to log, because
/// metadata records do not name the client.
pub(super) fn log(delta: &MetadataDelta, old: &MetadataImage, new: &MetadataImage, caller: Option<&Caller>) {
    topics(delta, new, caller);
    for resource in &delta.configs_changed {
        configs(resource, old, new, caller);
    }
    if delta.security_changed {
        security(old, new, caller);
    }
    if delta.features_changed {
        let (old, new) = (old.features(), new.features());
        let levels = changed_entries(old.levels(), new.levels())
            .map(|(name, ..)| (name.as_str(), old.level(name), new.level(name)));
        let metadata_version = (FEATURE_NAME, old.metadata_version(), new.metadata_version());
        for (feature, old, new) in levels.chain([metadata_version]).filter(|(_, old, new)| old != new) {
            audit!(caller, "feature level changed", feature, old, new);
        }
    }
}

fn topics(delta: &MetadataDelta, new: &MetadataImage, caller: Option<&Caller>) {
    for topic in &delta.topics_deleted {
        audit!(caller, "topic deleted", topic = &*topic.name, id = %topic.id);
    }
    for topic in &delta.topics_created {
        let partitions = new.topics().by_id(topic.id).map_or(0, |topic| topic.partitions().len());
        audit!(caller, "topic created", topic = &*topic.name, id = %topic.id, partitions);
    }
    let created: HashSet<_> = delta.topics_created.iter().map(|topic| topic.id).collect();
    let grown: BTreeSet<_> = delta.partitions_created.iter().map(|partition| partition.topic_id).collect();
    for topic in grown.iter().filter(|id| !created.contains(id)).filter_map(|id| new.topics().by_id(*id)) {
        let partitions = topic.partitions().len();
        audit!(caller, "partitions added to topic", topic = topic.name(), partitions);
    }
}

fn configs(resource: &ConfigResourceName, old: &MetadataImage, new: &MetadataImage, caller: Option<&Caller>) {
    let name = resource.name.as_str();
    let (kind, scope) = match resource.resource_type {
        // Do not log the config changes of a deleted topic, because its configs are deleted with it.
        resource_type::TOPIC if new.topics().by_name(name).is_none() => return,
        resource_type::TOPIC => ("topic", Scope::Topic),
        resource_type::BROKER if name.is_empty() => ("all brokers", Scope::Broker),
        resource_type::BROKER => ("broker", Scope::Broker),
        resource_type::GROUP => ("group", Scope::Group),
        _ => ("client metrics", Scope::ClientMetrics),
    };
    let [old, new] = [old, new].map(|image| image.configs().of(resource.resource_type, name));
    for (config, old, new) in changed_entries(&old, &new) {
        // As in DescribeConfigs, the value of an unknown config may be a secret.
        let row = lookup(scope, config).or_else(|| overridden_property(config));
        let is_public = row.is_some_and(|row| !row.kind.is_sensitive());
        let message = if new.is_some() { "config set" } else { "config deleted" };
        let [old, new] = [old, new].map(|value| value.map(|value| shown(value, is_public)));
        audit!(caller, message, resource_type = kind, name, config, old, new);
    }
}

fn shown(value: &str, is_public: bool) -> String {
    match value.len() {
        _ if !is_public => "[hidden]".to_owned(),
        ..=MAX_VALUE_BYTES => value.to_owned(),
        bytes => format!("{}... ({bytes} bytes)", &value[..value.floor_char_boundary(MAX_VALUE_BYTES)]),
    }
}

fn security(old: &MetadataImage, new: &MetadataImage, caller: Option<&Caller>) {
    let (old, new) = (old.security(), new.security());
    for (_, old, new) in changed_entries(old.acls(), new.acls()) {
        old.into_iter().for_each(|it| acl("ACL deleted", it, caller));
        new.into_iter().for_each(|it| acl("ACL created", it, caller));
    }
    for (entity, old, new) in changed_entries(old.quotas(), new.quotas()) {
        let parts =
            entity.iter().map(|(kind, name)| format!("{kind}={}", name.as_deref().unwrap_or("<default>")));
        let entity = Vec::from_iter(parts).join(",");
        let [old, new] = [old, new].map(|values| values.cloned().unwrap_or_default());
        for (quota, old, new) in changed_entries(&old, &new) {
            let message = if new.is_some() { "quota set" } else { "quota deleted" };
            audit!(caller, message, entity, quota, old, new);
        }
    }
    for ((mechanism, user), _, new) in changed_entries(old.credentials(), new.credentials()) {
        let message = if new.is_some() { "SCRAM credential set" } else { "SCRAM credential deleted" };
        let mechanism = if *mechanism == 1 { "SCRAM-SHA-256" } else { "SCRAM-SHA-512" };
        audit!(caller, message, user, mechanism);
    }
    for (id, old, new) in changed_entries(old.tokens(), new.tokens()) {
        let message = match (old, new) {
            (None, _) => "delegation token created",
            (_, None) => "delegation token deleted",
            _ => "delegation token's expiry changed",
        };
        let owner = new.or(old).map(|token| token.owner.as_str());
        audit!(caller, message, id, owner, expires_ms = new.map(|token| token.expiration_timestamp));
    }
}

fn acl(message: &str, acl: &AccessControlEntryRecord, caller: Option<&Caller>) {
    let named = |names: &[&'static str], code: i8| -> &'static str {
        usize::try_from(code)
            .ok()
            .and_then(|code| names.get(code.checked_sub(2)?))
            .map_or("UNKNOWN", |it| *it)
    };
    audit!(
        caller,
        message,
        resource_type = named(&RESOURCE_TYPES, acl.resource_type),
        name = acl.resource_name,
        pattern = named(&PATTERN_TYPES, acl.pattern_type),
        principal = acl.principal,
        host = acl.host,
        operation = named(&OPERATIONS, acl.operation),
        permission = named(&PERMISSIONS, acl.permission_type)
    );
}
