//! Config changes: the four operations of IncrementalAlterConfigs, and the validation of broker, group and
//! subscription configs.

use std::collections::HashSet;

use super::ConfigMap;
use super::broker_config::{BrokerConfig, RunningBudget, check_admits_clients};
use super::group_config::group_value;
use super::keys;
use super::layer::{self, Layer};
use super::providers::{PROVIDERS, is_declared_in, redeclared};
use super::secrets::references;
use super::suggest::meant;
use super::table::{Property, Scope, lookup};
use super::topic_config::canonical_value;
use super::value::{FromValue, PropertyType, Range, Value};
use crate::MetadataError;

/// The operation that an IncrementalAlterConfigs request applies to one config.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigOp {
    /// Sets the config's value.
    Set,
    /// Removes the config's override.
    Delete,
    /// Adds elements to a list.
    Append,
    /// Removes elements from a list.
    Subtract,
}

impl ConfigOp {
    /// Converts a config operation's code in the Kafka protocol; `None` if the code is unknown.
    pub fn from_id(id: i8) -> Option<Self> {
        match id {
            0 => Some(Self::Set),
            1 => Some(Self::Delete),
            2 => Some(Self::Append),
            3 => Some(Self::Subtract),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Delete => "DELETE",
            Self::Append => "APPEND",
            Self::Subtract => "SUBTRACT",
        }
    }
}

/// Applies one IncrementalAlterConfigs operation to a config, and returns the resulting override, or `None` if there is
/// none. Sizes with a unit become plain numbers.
///
/// # Errors
/// APPEND or SUBTRACT on a config that is not a list.
pub fn apply_config_op(
    scope: Scope,
    name: &str,
    current: Option<&str>,
    operation: ConfigOp,
    value: Option<&str>,
) -> Result<Option<String>, MetadataError> {
    let value = value.unwrap_or_default();
    match operation {
        ConfigOp::Set => Ok(Some(canonical_value(scope, name, value))),
        ConfigOp::Delete => Ok(None),
        ConfigOp::Append | ConfigOp::Subtract => {
            // As in Kafka, APPEND and SUBTRACT are refused for every group config, even one whose type is a list.
            let is_list = |row: &&Property| row.kind == PropertyType::List && scope != Scope::Group;
            let row = lookup(scope, name).filter(is_list).ok_or_else(|| {
                let operation = operation.name();
                MetadataError::Conflict(match scope {
                    Scope::Broker if lookup(scope, name).is_none() => format!("Unknown config name: {name}"),
                    Scope::Broker => format!(
                        "Config value {} is not allowed for config key: {name}",
                        operation.to_lowercase()
                    ),
                    _ => format!("Can't {operation} to key {name} because its type is not LIST."),
                })
            })?;
            let old = current.or(row.default).unwrap_or_default();
            let mut parts: Vec<&str> = old.split(',').filter(|part| !part.is_empty()).collect();
            for part in split_as_java(value) {
                if operation == ConfigOp::Subtract {
                    if let Some(index) = parts.iter().position(|old| *old == part) {
                        parts.remove(index);
                    }
                } else if !parts.contains(&part) {
                    parts.push(part);
                }
            }
            Ok(Some(parts.join(",")))
        }
    }
}

/// Splits a list as Java's `split` does: trailing empty elements are dropped, unless the whole text is empty.
fn split_as_java(text: &str) -> impl Iterator<Item = &str> {
    let is_list = text.is_empty() || text.contains(|c| c != ',');
    let text = if text.is_empty() { text } else { text.trim_end_matches(',') };
    text.split(',').filter(move |_| is_list)
}

/// Refuses a value that exceeds the capacity of the running server's memory plan.
pub(super) fn check_ceilings(broker: &BrokerConfig, name: &str, value: &Value) -> Result<(), MetadataError> {
    let ceilings = broker.ceilings();
    let (limit, what, property, also) = match name {
        "memory.budget.bytes" => return check_budget(broker, name, value),
        // Always accept Kafka's default of `max.connections`, which means that the operator sets no limit.
        "max.connections" if *value == Value::Int(i32::MAX) => return Ok(()),
        "max.connections" => {
            (ceilings.connections, "connections", name, " and the file descriptor limit (ulimit -n)")
        }
        "message.max.bytes" | "max.message.bytes" => {
            (ceilings.batch_bytes, "bytes per batch", "message.max.bytes", "")
        }
        _ => return Ok(()),
    };
    match value {
        Value::Int(wanted) if u64::try_from(*wanted).is_ok_and(|wanted| wanted > limit) => {
            Err(MetadataError::InvalidValue {
                name: name.to_owned(),
                value: value.to_string(),
                reason: format!(
                    "at most {limit} {what} fit in memory.budget.bytes={}{also}; restart with \
                     {property}={wanted} in the properties file, and raise those limits if needed",
                    broker.memory_budget_bytes()
                ),
            })
        }
        _ => Ok(()),
    }
}

/// Refuses a dynamic change of the memory budget that the running server cannot apply.
fn check_budget(broker: &BrokerConfig, name: &str, value: &Value) -> Result<(), MetadataError> {
    let (Some(RunningBudget { bytes: running, ceiling_bytes: ceiling }), Value::Long(wanted)) =
        (broker.running_budget(), value)
    else {
        return Ok(());
    };
    let (wanted, ceiling) = (wanted.unsigned_abs(), ceiling());
    let is_stored = |layer: &Layer| layer.text(name).is_some_and(|it| it.parse() == Ok(wanted));
    let reason = if broker.layers().into_iter().any(is_stored) {
        return Ok(());
    } else if wanted < running {
        format!(
            "the budget of a running broker cannot be lowered below {running}; delete the dynamic value, set it in the \
             properties file and restart"
        )
    } else if wanted > ceiling {
        format!(
            "the machine or the cgroup has only {ceiling} bytes; raise the container's memory limit first"
        )
    } else {
        return Ok(());
    };
    Err(MetadataError::InvalidValue { name: name.to_owned(), value: value.to_string(), reason })
}

/// Checks all dynamic configs that this broker (`per_broker`) or all brokers would have after a change. Names
/// that Kafka does not know are accepted, as in Kafka.
///
/// # Errors
/// A config that only a restart changes, one that belongs to a single broker, or a wrong value.
pub fn validate_broker_configs(
    broker: &BrokerConfig,
    configs: &ConfigMap,
    per_broker: bool,
) -> Result<(), MetadataError> {
    validate_broker_change(broker, &ConfigMap::new(), configs, per_broker)
}

/// The configs in `after` that are new or differ from `before`. Only these are validated: the unchanged ones were accepted
/// earlier, perhaps by Kafka, and must not block the change.
pub(super) fn changed(before: &ConfigMap, after: &ConfigMap) -> ConfigMap {
    let differing = after.iter().filter(|(name, text)| before.get(*name) != Some(*text));
    differing.map(|(name, text)| (name.clone(), text.clone())).collect()
}

/// Validates a change of dynamic broker configs like [`validate_broker_configs`], but only for the configs that differ from
/// `before`.
pub(crate) fn validate_broker_change(
    broker: &BrokerConfig,
    before: &ConfigMap,
    after: &ConfigMap,
    per_broker: bool,
) -> Result<(), MetadataError> {
    let mut configs = changed(before, after);
    // Check `max.connections.per.ip` again when its overrides change, because they decide whether it may be 0.
    let (per_ip, overrides) =
        (keys::MAX_CONNECTIONS_PER_IP.name, keys::MAX_CONNECTIONS_PER_IP_OVERRIDES.name);
    if let Some(text) = after.get(per_ip).filter(|_| before.get(overrides) != after.get(overrides)) {
        configs.insert(per_ip.to_owned(), text.clone());
    }
    // When the config providers change, check the configs with references again, because their values depend on the
    // providers.
    let changes_providers = before
        .keys()
        .chain(after.keys())
        .any(|it| it.starts_with(PROVIDERS) && before.get(it) != after.get(it));
    if changes_providers {
        let referring = after.iter().filter(|(_, text)| !references(text).is_empty());
        configs.extend(referring.map(|(name, text)| (name.clone(), text.clone())));
    }
    let configs = &configs;
    let refuse = |names: Vec<&str>, text: &str| {
        if names.is_empty() {
            Ok(())
        } else {
            Err(MetadataError::Conflict(format!("{text}: [{}]", names.join(", "))))
        }
    };
    let those = |matches: fn(&str) -> bool| {
        configs.keys().map(String::as_str).filter(|name| matches(name)).collect::<Vec<_>>()
    };
    refuse(
        those(|name| lookup(Scope::Broker, name).is_some_and(Property::is_read_only)),
        "Cannot update these configs dynamically",
    )?;
    refuse(
        super::authentication::ineffective_changes(broker, configs),
        "Cannot update these configs dynamically; change the properties file and restart",
    )?;
    // SASL properties may be set without a listener prefix; TLS properties may not.
    refuse(
        those(|name| name.starts_with("ssl.")),
        "These security configs can be dynamically updated only per-listener using the listener prefix",
    )?;
    refuse(
        redeclared(broker.written(), configs),
        "Cannot declare or configure a config provider dynamically; these configs must be the same in the properties file",
    )?;
    let layers = if per_broker { [broker.dynamic_default(), after] } else { [after, broker.dynamic()] };
    let (proposed, _) = broker.with_dynamic(layers[0], layers[1]);
    let layer = proposed.layers()[usize::from(!per_broker)];
    for name in configs.keys() {
        check_value(broker, &proposed, layer, name)
            .map_err(|error| without_secrets(&proposed, layer, error))?;
    }
    if !per_broker {
        let text = "Cannot update these configs at default cluster level, broker id must be specified";
        refuse(those(layer::is_per_broker), text)?;
    }
    refuse(
        super::authentication::principal_builders(layer, configs),
        "Cannot run the Java class of these configs; use ssl.principal.mapping.rules in the properties file",
    )?;
    check_conflicts(&proposed, before, after, configs)
        .map_err(|error| without_secrets(&proposed, layer, error))?;
    if broker.is_cluster_member() {
        check_kafka_applies(broker, &proposed, configs)
            .map_err(|error| without_secrets(&proposed, layer, error))?;
    }
    if !per_broker && !changes_providers {
        return Ok(());
    }
    broker.check_change(&proposed).map_err(|reason| {
        let is_literal = |(name, text): &(&String, &String)| {
            !references(text).is_empty() && !layer.provided.is_provided(name)
        };
        let hint = configs.iter().find(is_literal).map(|(name, _)| {
            format!("; the reference in {name} is taken literally, because {PROVIDERS} does not declare its provider")
        });
        MetadataError::Conflict(proposed.hide(&reason) + &hint.unwrap_or_default())
    })
}

/// Validates the value that the dynamic config `name` would have in the proposed broker configuration. `layer` holds the
/// dynamic configs being changed.
fn check_value(
    broker: &BrokerConfig,
    proposed: &BrokerConfig,
    layer: &Layer,
    name: &str,
) -> Result<(), MetadataError> {
    let (Some(stored), Some(text)) = (layer.stored.get(name), layer.text(name)) else { return Ok(()) };
    if let Some(reason) = layer.failures.get(name) {
        return Err(MetadataError::Conflict(format!("Cannot resolve {name}: {reason}")));
    }
    // Kafka checks a value's type with only the config providers declared on the same resource, so it would ignore a value
    // that needs another provider to parse.
    let is_kafkas = references(stored).iter().all(|it| is_declared_in(&layer.stored, it.provider));
    if layer.provided.is_provided(name) && !is_kafkas && layer::parse(broker.release(), name, stored).is_err()
    {
        return Err(MetadataError::Conflict(format!(
            "Cannot resolve {name}: unless a config is free text, {PROVIDERS} and {PROVIDERS}.<name>.class must be repeated as dynamic \
             configs of the same resource"
        )));
    }
    let Some(value) = layer::parse(broker.release(), name, text)? else { return Ok(()) };
    check_ceilings(broker, name, &value)?;
    check_admits_clients(proposed, &ConfigMap::new(), name, &value)
}

/// The thread pools that Kafka resizes by at most a factor of two at a time.
const THREAD_COUNTS: [&str; 10] = [
    "background.threads",
    "log.cleaner.threads",
    "num.io.threads",
    "num.network.threads",
    "num.recovery.threads.per.data.dir",
    "num.replica.fetchers",
    "remote.log.manager.copier.thread.pool.size",
    "remote.log.manager.expiration.thread.pool.size",
    "remote.log.manager.follower.thread.pool.size",
    "remote.log.reader.threads",
];

/// Refuses a config that weir could apply, but a Kafka node in the same cluster or in this broker's place would not. That node
/// would ignore the resource's other configs too. A thread count of 0 is exempt, because it pauses weir's cleaner.
fn check_kafka_applies(
    broker: &BrokerConfig,
    proposed: &BrokerConfig,
    set: &ConfigMap,
) -> Result<(), MetadataError> {
    let invalid = |name: &str, reason: String| {
        let value = proposed.value(name).map(ToString::to_string).unwrap_or_default();
        Err(MetadataError::InvalidValue { name: name.to_owned(), value, reason })
    };
    for name in THREAD_COUNTS.into_iter().filter(|name| set.contains_key(*name)) {
        let counts = [broker, proposed].map(|config| i32::from_value(config.value(name)));
        let [Some(old @ 1..), Some(new @ 1..)] = counts else { continue };
        let (min, max) = ((old / 2).max(1), old.saturating_mul(2));
        if !(min..=max).contains(&new) {
            return invalid(
                name,
                format!("Kafka can go from {old} threads to between {min} and {max}; change it in steps"),
            );
        }
    }
    let (buffer, threads) = (keys::LOG_CLEANER_DEDUPE_BUFFER_SIZE.name, keys::LOG_CLEANER_THREADS.name);
    let thread_count = i64::from(proposed.get(keys::LOG_CLEANER_THREADS).max(1));
    if (set.contains_key(buffer) || set.contains_key(threads))
        && proposed.get(keys::LOG_CLEANER_DEDUPE_BUFFER_SIZE) / thread_count <= 1 << 20
    {
        return invalid(buffer, format!("Kafka needs more than 1 MiB for each of {threads}"));
    }
    let overrides = keys::MAX_CONNECTIONS_PER_IP_OVERRIDES.name;
    let is_host = |host: &String| host.chars().all(|c| c.is_ascii_alphanumeric() || "-%._:".contains(c));
    if set.contains_key(overrides) && !proposed.max_connections_per_ip_overrides().keys().all(is_host) {
        return invalid(overrides, "each entry must name one host or address".to_owned());
    }
    Ok(())
}

/// Checks for conflicts between properties. Only rules that involve a changed property are checked.
fn check_conflicts(
    proposed: &BrokerConfig,
    before: &ConfigMap,
    after: &ConfigMap,
    set: &ConfigMap,
) -> Result<(), MetadataError> {
    if set.contains_key(keys::CORDONED_LOG_DIRS.name) {
        super::cordon::check(proposed)?;
    }
    let is_changed = |name: &str| set.contains_key(name) || before.get(name) != after.get(name);
    let defaults = proposed.topic_defaults();
    for (name, total_name, total, lag_name) in [
        ("log.local.retention.ms", "log.retention.ms", defaults.retention_ms, "log.remote.copy.lag.ms"),
        (
            "log.local.retention.bytes",
            "log.retention.bytes",
            defaults.retention_bytes,
            "log.remote.copy.lag.bytes",
        ),
    ] {
        let kept = i64::from_value(proposed.value(name)).filter(|local| *local != -2).unwrap_or(total);
        if let Some(lag) = i64::from_value(proposed.value(lag_name))
            && (0..lag).contains(&kept)
            && [name, total_name, lag_name].into_iter().any(is_changed)
        {
            let reason = format!("it must be at most the local retention, which is {kept}; raise {name}");
            return Err(MetadataError::InvalidValue {
                name: lag_name.to_owned(),
                value: lag.to_string(),
                reason,
            });
        }
        let local =
            i64::from_value(proposed.value(name)).filter(|_| is_changed(name) || is_changed(total_name));
        let reason = match local {
            Some(-1) if total >= 0 => {
                format!("value must not be -1 as {total_name} value is set as {total}.")
            }
            Some(local) if total >= 0 && local > total => {
                format!("value must not be more than {total_name} property value: {total}")
            }
            _ => continue,
        };
        let value = local.unwrap_or_default().to_string();
        return Err(MetadataError::InvalidValue { name: name.to_owned(), value, reason });
    }
    for kind in ["consumer", "share", "streams"] {
        let name = format!("group.{kind}.assignment.interval.ms");
        let conflicts = super::consumer_groups::conflicts(proposed, kind);
        if let Some(conflict) = conflicts.into_iter().find(|it| set.contains_key(&name) && it.contains(&name))
        {
            return Err(MetadataError::Conflict(conflict));
        }
    }
    Ok(())
}

/// Redacts `error`: each value from a config provider is replaced with its reference.
fn without_secrets(proposed: &BrokerConfig, layer: &Layer, error: MetadataError) -> MetadataError {
    match error {
        MetadataError::InvalidValue { name, value, reason } => {
            let reference = layer.stored.get(&name).filter(|_| layer.provided.is_provided(&name));
            let value = reference.cloned().unwrap_or_else(|| proposed.hide(&value));
            MetadataError::InvalidValue { name, value, reason: proposed.hide(&reason) }
        }
        other => MetadataError::Conflict(proposed.hide(&other.kafka_message())),
    }
}

/// The group configs that have a broker minimum or maximum, in the order in which Kafka checks them.
const BOUNDED_IN_GROUPS: [(&str, &str); 15] = [
    ("consumer", "heartbeat.interval.ms"),
    ("consumer", "session.timeout.ms"),
    ("consumer", "assignment.interval.ms"),
    ("share", "heartbeat.interval.ms"),
    ("share", "session.timeout.ms"),
    ("share", "record.lock.duration.ms"),
    ("share", "delivery.count.limit"),
    ("share", "partition.max.record.locks"),
    ("share", "assignment.interval.ms"),
    ("streams", "heartbeat.interval.ms"),
    ("streams", "session.timeout.ms"),
    ("streams", "num.standby.replicas"),
    ("streams", "assignment.interval.ms"),
    ("streams", "task.offset.interval.ms"),
    ("streams", "num.warmup.replicas"),
];

/// Checks all configs that a group would have after a change.
///
/// # Errors
/// An unknown name, an invalid value, a timeout outside the broker's bounds, or a violation of Kafka's other
/// rules for groups.
pub(crate) fn validate_group_configs(
    broker: &BrokerConfig,
    configs: &ConfigMap,
) -> Result<(), MetadataError> {
    let mut rows = Vec::with_capacity(configs.len());
    for (name, text) in configs {
        let row = lookup(Scope::Group, name).ok_or_else(|| MetadataError::UnknownConfig {
            scope: "group",
            name: name.clone(),
            nearest: meant(Scope::Group, name, text),
        })?;
        rows.push((row, text));
    }
    let conflict = |text: String| Err(MetadataError::Conflict(text));
    const TAGS: &str = "streams.rack.aware.assignment.tags";
    if let Some(tags) = configs.get(TAGS).map(|tags| tags.trim()).filter(|tags| !tags.is_empty()) {
        let mut seen = HashSet::new();
        if !tags.split(',').all(|tag| seen.insert(tag.trim())) {
            return conflict(format!("{TAGS} must not contain duplicate tag keys."));
        }
    }
    for (row, text) in rows {
        row.parse(text)?;
    }
    let number =
        |name: &str| match lookup(Scope::Group, name).and_then(|row| group_value(broker, configs, row)) {
            Some(Value::Int(number)) => Some(i64::from(number)),
            _ => None,
        };
    let limit = |name: &str| match broker.value(name) {
        Some(Value::Int(number)) => Some(i64::from(*number)),
        _ => None,
    };
    for (protocol, setting) in BOUNDED_IN_GROUPS {
        let name = format!("{protocol}.{setting}");
        let Some(value) = number(&name).filter(|_| configs.contains_key(&name)) else { continue };
        let setting = setting.strip_prefix("num.").unwrap_or(setting);
        let min = limit(&format!("group.{protocol}.min.{setting}"));
        let max = limit(&format!("group.{protocol}.max.{setting}"));
        if min.is_none_or(|min| min <= value) && max.is_none_or(|max| value <= max) {
            continue;
        }
        return Err(MetadataError::Conflict(match (min, max) {
            (Some(min), Some(max)) => format!("{name} must be in the range {min} to {max} inclusive."),
            (_, Some(max)) => format!("{name} must be less than or equal to {max}"),
            (min, None) => format!("{name} must be greater than or equal to {}", min.unwrap_or_default()),
        }));
    }
    if configs.get("share.auto.offset.reset").is_some_and(|text| super::OffsetReset::parse(text).is_none()) {
        return conflict("share.auto.offset.reset needs a duration such as by_duration:PT1H".to_owned());
    }
    if let Some(assignor) = configs.get("streams.assignor.name")
        && let Some(Value::List(known)) = broker.value("group.streams.assignors")
        // Accept any assignor name if the broker's list names a class, because only loading that class would reveal the name
        // that it registers.
        && !known.iter().any(|name| name == assignor || name.contains('.'))
    {
        return conflict(format!(
            "streams.assignor.name '{assignor}' is not a registered task assignor. Registered assignors are: [{}].",
            known.join(", ")
        ));
    }
    for protocol in ["consumer", "share", "streams"] {
        let (session, heartbeat) =
            (format!("{protocol}.session.timeout.ms"), format!("{protocol}.heartbeat.interval.ms"));
        if number(&session) <= number(&heartbeat) {
            return conflict(format!("{session} must be greater than {heartbeat}"));
        }
    }
    if configs.get("errors.deadletterqueue.topic.name").is_some_and(|name| name.trim().starts_with("__")) {
        return conflict(
            "errors.deadletterqueue.topic.name: DLQ topic name must not start with '__'".to_owned(),
        );
    }
    Ok(())
}

/// The client attributes by which a client-metrics subscription may select clients.
const MATCH_NAMES: [&str; 6] = [
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// Checks all configs that a client-metrics subscription would have after a change.
///
/// # Errors
/// An unknown name, a number out of its range, or a conflict for what Kafka reports as an invalid config: a
/// non-numeric value for a number, or a match that is not `name=pattern`.
pub(crate) fn validate_client_metrics_configs(configs: &ConfigMap) -> Result<(), MetadataError> {
    for (name, text) in configs {
        let row = lookup(Scope::ClientMetrics, name).ok_or_else(|| MetadataError::UnknownConfig {
            scope: "client metrics",
            name: name.clone(),
            nearest: meant(Scope::ClientMetrics, name, text),
        })?;
        Value::parse(row.name, row.kind, &Range::Any, text)
            .map_err(|error| MetadataError::Conflict(error.kafka_message()))?;
        let value = row.parse(text)?;
        if let (Value::List(patterns), "match") = (&value, row.name) {
            for pattern in patterns {
                let known = pattern.split_once('=').is_some_and(|(name, pattern)| {
                    MATCH_NAMES.contains(&name.trim()) && !pattern.is_empty() && !pattern.contains('=')
                });
                if !known {
                    return Err(MetadataError::Conflict(format!(
                        "Illegal client matching pattern: {pattern}"
                    )));
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::{Ceilings, validate_topic_configs};

    fn map(pairs: &[(&str, &str)]) -> ConfigMap {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn lists_grow_and_shrink_from_their_default() {
        let op = |current, op, value| {
            apply_config_op(Scope::Topic, "cleanup.policy", current, op, Some(value)).unwrap()
        };
        assert_eq!(op(None, ConfigOp::Append, "compact").as_deref(), Some("delete,compact"));
        assert_eq!(
            op(Some("delete,compact"), ConfigOp::Append, "compact").as_deref(),
            Some("delete,compact")
        );
        assert_eq!(op(Some("delete,compact"), ConfigOp::Subtract, "delete").as_deref(), Some("compact"));
        for (value, appended) in [
            ("compact,", "delete,compact"),
            ("compact,,", "delete,compact"),
            (",compact", "delete,,compact"),
            (",", "delete"),
            ("", "delete,"),
        ] {
            assert_eq!(op(None, ConfigOp::Append, value).as_deref(), Some(appended), "{value}");
        }
        assert_eq!(op(Some("compact"), ConfigOp::Delete, "").as_deref(), None);
        assert_eq!(op(None, ConfigOp::Set, "compact").as_deref(), Some("compact"));
        let error =
            apply_config_op(Scope::Topic, "retention.ms", None, ConfigOp::Append, Some("1")).unwrap_err();
        assert_eq!(error.kafka_message(), "Can't APPEND to key retention.ms because its type is not LIST.");
        let tags = "streams.rack.aware.assignment.tags";
        assert!(apply_config_op(Scope::Group, tags, None, ConfigOp::Append, Some("a")).is_err());
        let error = apply_config_op(Scope::Broker, "log.retention.ms", None, ConfigOp::Subtract, Some("1"))
            .unwrap_err();
        assert_eq!(
            error.kafka_message(),
            "Config value subtract is not allowed for config key: log.retention.ms"
        );
        let size =
            apply_config_op(Scope::Broker, "message.max.bytes", None, ConfigOp::Set, Some("1MiB")).unwrap();
        assert_eq!(size.as_deref(), Some("1048576"));
    }

    #[test]
    fn brokers_take_only_what_may_change_while_they_run() {
        let broker = BrokerConfig::embedded().unwrap().config;
        let message = |pairs: &[(&str, &str)], own| {
            validate_broker_configs(&broker, &map(pairs), own).unwrap_err().kafka_message()
        };
        assert_eq!(
            message(&[("num.partitions", "3")], true),
            "Cannot update these configs dynamically: [num.partitions]"
        );
        assert!(message(&[("listeners", "PLAINTEXT://:1")], true).contains("[listeners]"));
        assert!(message(&[("principal.builder.class", "x")], false).contains("broker id must be specified"));
        assert!(message(&[("ssl.keystore.type", "PEM")], true).contains("listener prefix"));
        let relogin = map(&[("sasl.kerberos.min.time.before.relogin", "58000")]);
        assert!(validate_broker_configs(&broker, &relogin, true).is_ok());
        assert!(message(&[("message.max.bytes", "-1")], false).contains("at least 0"));
        assert!(
            validate_broker_configs(
                &broker,
                &map(&[("message.max.bytes", "1"), ("my.custom", "x"), ("log.retention.ms", "5")]),
                false
            )
            .is_ok()
        );
    }

    #[test]
    fn what_the_memory_plan_has_no_room_for_is_refused_with_the_room_that_it_has() {
        let ceilings = Ceilings { connections: 1000, batch_bytes: 5_000_000 };
        let broker = BrokerConfig::embedded().unwrap().config.with_ceilings(ceilings);
        let check = |name: &str, value: &str| validate_broker_configs(&broker, &map(&[(name, value)]), false);
        let message = check("max.connections", "1001").unwrap_err().kafka_message();
        assert!(message.contains("1001") && message.contains("At most 1000 connections"), "{message}");
        assert!(message.contains("ulimit -n"), "descriptors may be what there is too little of: {message}");
        for (name, value) in [
            ("max.connections", "1000"),
            ("max.connections", "2147483647"),
            ("message.max.bytes", "5000000"),
            ("max.connections.per.ip", "1001"),
        ] {
            assert!(check(name, value).is_ok(), "{name}={value}");
        }
        assert!(check("message.max.bytes", "5000001").is_err());
        let topic = validate_topic_configs(&broker, &map(&[("max.message.bytes", "6MiB")])).unwrap_err();
        let topic = topic.to_string();
        for part in
            ["6291456", "at most 5000000", "memory.budget.bytes=268435456", "message.max.bytes=6291456"]
        {
            assert!(topic.contains(part), "{topic}");
        }
        let (changed, _) = broker.with_dynamic(&ConfigMap::new(), &ConfigMap::new());
        assert_eq!(changed.ceilings(), ceilings);
    }

    #[test]
    fn overrides_that_alone_admit_clients_cannot_be_deleted() {
        let after = map(&[("max.connections.per.ip", "0")]);
        let before =
            map(&[("max.connections.per.ip", "0"), ("max.connections.per.ip.overrides", "127.0.0.1:5")]);
        let broker = BrokerConfig::embedded().unwrap().config.with_dynamic(&before, &ConfigMap::new()).0;
        let error = validate_broker_change(&broker, &before, &after, false).unwrap_err();
        assert!(error.to_string().contains("can be 0 only if"), "{error}");
    }

    #[test]
    fn groups_stay_inside_the_brokers_bounds() {
        let broker = BrokerConfig::embedded().unwrap().config;
        let message = |pairs: &[(&str, &str)]| {
            validate_group_configs(&broker, &map(pairs)).unwrap_err().kafka_message()
        };
        assert_eq!(message(&[("nosuch", "1")]), "Unknown group config name: nosuch");
        assert_eq!(
            message(&[("consumer.session.timeout.ms", "1")]),
            "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive."
        );
        assert_eq!(
            message(&[("streams.num.standby.replicas", "3")]),
            "streams.num.standby.replicas must be less than or equal to 2"
        );
        assert_eq!(
            message(&[("streams.task.offset.interval.ms", "1")]),
            "streams.task.offset.interval.ms must be greater than or equal to 15000"
        );
        assert!(validate_group_configs(&broker, &map(&[("consumer.session.timeout.ms", "50000")])).is_ok());
    }

    #[test]
    fn groups_name_what_the_broker_has() {
        let broker = BrokerConfig::embedded().unwrap().config;
        let check = |name: &str, value: &str| {
            validate_group_configs(&broker, &map(&[(name, value)])).map_err(|error| error.kafka_message())
        };
        assert_eq!(
            check("streams.assignor.name", "nosuch").unwrap_err(),
            "streams.assignor.name 'nosuch' is not a registered task assignor. Registered assignors are: [sticky]."
        );
        assert!(check("streams.assignor.name", "sticky").is_ok());
        assert_eq!(
            check("streams.rack.aware.assignment.tags", "a, b ,a").unwrap_err(),
            "streams.rack.aware.assignment.tags must not contain duplicate tag keys."
        );
        assert!(check("streams.rack.aware.assignment.tags", "a,b").is_ok());
        assert_eq!(
            check("errors.deadletterqueue.topic.name", "__dlq").unwrap_err(),
            "errors.deadletterqueue.topic.name: DLQ topic name must not start with '__'"
        );
        assert!(check("errors.deadletterqueue.topic.name", "").is_ok());
    }

    #[test]
    fn client_metrics_subscriptions_are_checked() {
        assert!(
            validate_client_metrics_configs(&map(&[
                ("interval.ms", "100"),
                ("metrics", "a,b"),
                ("match", "client_id=.*")
            ]))
            .is_ok()
        );
        assert!(validate_client_metrics_configs(&map(&[("interval.ms", "99")])).is_err());
        assert!(validate_client_metrics_configs(&map(&[("match", "shoe_size=44")])).is_err());
        assert!(validate_client_metrics_configs(&map(&[("nosuch", "1")])).is_err());
    }
}
