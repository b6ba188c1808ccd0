//! The properties and topic configs of tiered storage (KIP-405, KIP-950), and the rules between them.

use std::collections::BTreeMap;

use super::broker_config::BrokerConfig;
use super::note::{Note, NoteLevel, note};
use super::topic_config::Resolver;
use super::{ConfigMap, TopicConfig, keys};
use crate::MetadataError;
use crate::controller::is_internal_topic;

/// The topic that records remote segments.
pub const METADATA_TOPIC: &str = "__remote_log_metadata";

const LOCAL_TIERED_STORAGE: &str = "org.apache.kafka.server.log.remote.storage.LocalTieredStorage";
const TOPIC_BASED_MANAGER: &str =
    "org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager";
const METADATA_PARTITIONS: &str = "remote.log.metadata.topic.num.partitions";
const DEFAULT_METADATA_PARTITIONS: i32 = 50;
/// The value of `local.retention.*` that means the same as `retention.*`.
const AS_RETENTION: i64 = -2;

/// How a topic with `remote.storage.enable=true` is tiered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicTiering {
    /// Whether segments are copied to the remote store. False with `remote.log.copy.disable=true`, and for a
    /// compacted topic.
    pub copies: bool,
    /// `local.retention.ms`, -1 for no limit.
    pub local_retention_ms: i64,
    /// `local.retention.bytes`, -1 for no limit.
    pub local_retention_bytes: i64,
}

impl TopicTiering {
    /// Resolves a topic's tiering; `None` if it is not tiered. As in Kafka, internal topics never are, and a
    /// compacted topic copies no segments.
    pub fn resolve(broker: &BrokerConfig, name: &str, overrides: &ConfigMap) -> Option<Self> {
        let resolver = Resolver { broker, overrides };
        if !resolver.get::<bool>("remote.storage.enable") || is_internal_topic(name) || name == METADATA_TOPIC
        {
            return None;
        }
        let config = TopicConfig::resolve(broker, overrides);
        // A broker's default for local retention may exceed the topic's total retention, in which case the total applies.
        let local = |name, total: i64| match resolver.get::<i64>(name) {
            AS_RETENTION => total,
            local if total >= 0 && !(0..=total).contains(&local) => total,
            local => local,
        };
        Some(Self {
            // A broker default can make a tiered topic compacted. Copying then stops, but its remote segments must stay
            // readable.
            copies: !resolver.get::<bool>("remote.log.copy.disable") && !config.compact,
            local_retention_ms: local("local.retention.ms", config.retention_ms),
            local_retention_bytes: local("local.retention.bytes", config.retention_bytes),
        })
    }
}

/// The location of the remote store for tiered storage.
#[derive(Clone, PartialEq, Eq)]
pub enum StoreLocation {
    /// The remote store is at the URL in `remote.log.storage.url`.
    Url(String),
    /// The remote store is the directory in `rsm.config.dir`, as for Kafka's LocalTieredStorage.
    Directory(String),
    /// The remote store is reached through this Java RemoteStorageManager class.
    Plugin(String),
}

/// The remote store's settings, with the prefix `rsm.config.` removed. They may be secrets.
pub fn store_settings(broker: &BrokerConfig) -> BTreeMap<String, String> {
    let prefix = broker.get(keys::REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX);
    let written = broker.written().iter();
    written
        .filter_map(|(name, setting)| Some((name.strip_prefix(&prefix)?.to_owned(), setting.value.clone())))
        .collect()
}

/// The configured store. The error says why it cannot be used and what to do.
///
/// # Errors
/// A Java plug-in for metadata, no store, or two of them.
pub fn store_location(broker: &BrokerConfig) -> Result<StoreLocation, String> {
    let manager = broker.get(keys::REMOTE_LOG_METADATA_MANAGER_CLASS_NAME);
    if manager != TOPIC_BASED_MANAGER {
        return Err(format!(
            "remote.log.metadata.manager.class.name={manager} is not supported: weir reads remote segments from \
             {METADATA_TOPIC} only"
        ));
    }
    let class = broker.get(keys::REMOTE_LOG_STORAGE_MANAGER_CLASS_NAME);
    if let Some(class) = class.as_ref().filter(|class| *class != LOCAL_TIERED_STORAGE) {
        return match broker.get(keys::REMOTE_LOG_STORAGE_URL) {
            None => Ok(StoreLocation::Plugin(class.clone())),
            Some(_) => Err(format!(
                "remote.log.storage.url and remote.log.storage.manager.class.name={class} both name a store; remove one. \
                 Only the plug-in can read the segments that it has written"
            )),
        };
    }
    let dir = store_settings(broker).remove("dir").filter(|dir| class.is_some() && !dir.is_empty());
    match (broker.get(keys::REMOTE_LOG_STORAGE_URL), dir) {
        (Some(url), None) => Ok(StoreLocation::Url(url)),
        (None, Some(dir)) => Ok(StoreLocation::Directory(dir)),
        (Some(_), Some(_)) => Err(
            "remote.log.storage.url and LocalTieredStorage's rsm.config.dir both name a store; remove one"
                .to_owned(),
        ),
        (None, None) => Err(NO_STORE.to_owned()),
    }
}

const NO_STORE: &str = "remote.log.storage.system.enable=true needs a store: set remote.log.storage.url, for example to \
                        s3://bucket/prefix or file:///directory";

/// Partitions of [`METADATA_TOPIC`] when it is created.
pub fn metadata_partitions(broker: &BrokerConfig) -> i32 {
    written_metadata_partitions(broker)
        .and_then(|(_, text)| text.trim().parse().ok())
        .unwrap_or(DEFAULT_METADATA_PARTITIONS)
}

fn written_metadata_partitions(broker: &BrokerConfig) -> Option<(String, &str)> {
    let name = broker.get(keys::REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX) + METADATA_PARTITIONS;
    broker.written().get(&name).map(|setting| (name, setting.value.as_str()))
}

/// Whether `topic` holds the metadata of tiered storage on this broker, which deleting or repartitioning it would lose.
pub fn is_protected(broker: &BrokerConfig, topic: &str) -> bool {
    topic == METADATA_TOPIC && broker.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE)
}

/// Checks the broker's properties. A metadata plug-in is refused at startup, where the topics that need it are known.
pub(super) fn check(broker: &BrokerConfig, errors: &mut Vec<MetadataError>, notes: &mut Vec<Note>) {
    let url = broker.get(keys::REMOTE_LOG_STORAGE_URL);
    // Refuse secrets in the remote store's URL, because it appears in logs and in DescribeConfigs.
    let has_secret = |url: &String| {
        let authority =
            url.split_once("://").and_then(|(_, rest)| rest.split('/').next()).unwrap_or_default();
        url.contains('?') || authority.split_once('@').is_some_and(|(user, _)| user.contains(':'))
    };
    if url.as_ref().is_some_and(has_secret) {
        errors.push(MetadataError::Conflict(
            "remote.log.storage.url must have no password and no query; put credentials in rsm.config. properties".to_owned(),
        ));
    }
    if !broker.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
        if url.is_some() {
            let text = "has no effect without remote.log.storage.system.enable=true".to_owned();
            notes.push(note(NoteLevel::Warning, keys::REMOTE_LOG_STORAGE_URL.name, text));
        }
        return;
    }
    match store_location(broker) {
        Err(reason) if reason == NO_STORE => errors.push(MetadataError::Conflict(reason)),
        Err(reason) => notes.push(note(
            NoteLevel::Warning,
            keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE.name,
            format!("startup is refused: {reason}"),
        )),
        Ok(_) => {}
    }
    if let Some((name, text)) = written_metadata_partitions(broker)
        && !text.trim().parse::<i32>().is_ok_and(|count| count >= 1)
    {
        let reason = "value must be a number of at least 1".to_owned();
        errors.push(MetadataError::InvalidValue { name, value: text.to_owned(), reason });
    }
}

/// Validates the tiered storage configs that a topic would have after a change.
pub(super) fn validate_topic(
    broker: &BrokerConfig,
    overrides: &ConfigMap,
    config: &TopicConfig,
) -> Result<(), MetadataError> {
    let resolver = Resolver { broker, overrides };
    let conflict = |text: &str| Err(MetadataError::Conflict(text.to_owned()));
    if !resolver.get::<bool>("remote.storage.enable") {
        return Ok(());
    }
    if !broker.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
        return conflict(
            "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage.",
        );
    }
    if config.compact {
        return conflict(
            "Remote log storage is unsupported for compacted topics: set cleanup.policy=delete.",
        );
    }
    for (unit, total) in [("bytes", config.retention_bytes), ("ms", config.retention_ms)] {
        let name = format!("local.retention.{unit}");
        let local: i64 = resolver.get(&name);
        if local == AS_RETENTION {
            continue;
        }
        if total >= 0 && (local == -1 || local > total) {
            let reason = format!("value must not be -1 or more than retention.{unit}, which is {total}");
            return Err(MetadataError::InvalidValue { name, value: local.to_string(), reason });
        }
        if local != total && resolver.get::<bool>("remote.log.copy.disable") {
            return conflict(&format!(
                "With remote.log.copy.disable=true, {name} ({local}) must be -2 or equal to retention.{unit} ({total})."
            ));
        }
    }
    Ok(())
}

/// Refuses to turn tiering off without consent to delete the remote segments.
pub(crate) fn validate_change(
    broker: &BrokerConfig,
    before: &ConfigMap,
    after: &ConfigMap,
) -> Result<(), MetadataError> {
    let is_set = |overrides, name| Resolver { broker, overrides }.get::<bool>(name);
    if is_set(before, "remote.storage.enable")
        && !is_set(after, "remote.storage.enable")
        && !is_set(after, "remote.log.delete.on.disable")
    {
        return Err(MetadataError::Conflict(
            "It is invalid to disable remote storage without deleting remote data. To keep it read-only, set \
             remote.storage.enable=true,remote.log.copy.disable=true. To delete it, set \
             remote.storage.enable=false,remote.log.delete.on.disable=true."
                .to_owned(),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::{PropertySet, validate_topic_configs};

    const ON: &str = "remote.log.storage.system.enable=true\n";

    fn load(text: &str) -> Result<BrokerConfig, String> {
        let set = PropertySet::parse(text.as_bytes()).unwrap();
        BrokerConfig::from_properties(&set).map(|loaded| loaded.config).map_err(|errors| errors.to_string())
    }

    fn map(text: &str) -> ConfigMap {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn tiered_broker() -> BrokerConfig {
        load(&format!("{ON}remote.log.storage.url=file:///x\nlog.local.retention.bytes=7")).unwrap()
    }

    #[test]
    fn the_store_is_a_url_or_the_directory_of_local_tiered_storage() {
        let location = |text: &str| store_location(&load(&format!("{ON}{text}")).unwrap());
        let local =
            format!("remote.log.storage.manager.class.name={LOCAL_TIERED_STORAGE}\nrsm.config.dir=/d\n");
        assert!(location("remote.log.storage.url=s3://b") == Ok(StoreLocation::Url("s3://b".to_owned())));
        assert!(location(&local) == Ok(StoreLocation::Directory("/d".to_owned())));
        for (text, part) in [
            (format!("{local}remote.log.storage.url=s3://b"), "remove one"),
            ("remote.log.storage.manager.class.name=a.B\nremote.log.storage.url=s3://b".to_owned(), "a.B"),
            (format!("{local}remote.log.metadata.manager.class.name=c.D"), "c.D"),
        ] {
            assert!(location(&text).err().unwrap().contains(part), "{text}");
        }
    }

    #[test]
    fn a_secret_in_the_url_is_refused_without_being_shown() {
        for url in ["s3://id:hunter2@bucket", "az://container?sig=hunter2"] {
            let error = load(&format!("{ON}remote.log.storage.url={url}")).unwrap_err();
            assert!(error.contains("rsm.config.") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn local_retention_defaults_to_the_brokers_and_then_to_the_total() {
        let resolve = |name, text| TopicTiering::resolve(&tiered_broker(), name, &map(text));
        let expected = TopicTiering { copies: true, local_retention_ms: 5, local_retention_bytes: 7 };
        assert_eq!(resolve("t", "remote.storage.enable=true retention.ms=5"), Some(expected));
        assert_eq!(
            resolve("t", "remote.storage.enable=true retention.bytes=3").unwrap().local_retention_bytes,
            3
        );
        assert_eq!(resolve("t", "retention.ms=5"), None);
        assert_eq!(resolve(METADATA_TOPIC, "remote.storage.enable=true"), None);
    }

    #[test]
    fn conflicting_topic_configs_are_refused() {
        let broker = tiered_broker();
        let check =
            |text: &str| validate_topic_configs(&broker, &map(&format!("remote.storage.enable=true {text}")));
        for (text, part) in [
            ("cleanup.policy=compact,delete", "compacted"),
            ("retention.bytes=6", "retention.bytes, which is 6"),
            ("local.retention.ms=-1", "retention.ms, which is"),
            ("remote.log.copy.disable=true", "must be -2 or equal"),
        ] {
            assert!(check(text).unwrap_err().to_string().contains(part), "{text}");
        }
        check("remote.log.copy.disable=true retention.bytes=7").unwrap();
        check("retention.ms=-1 local.retention.ms=-1").unwrap();
    }

    #[test]
    fn disabling_needs_consent_to_delete() {
        let change =
            |after| validate_change(&tiered_broker(), &map("remote.storage.enable=true"), &map(after));
        assert!(change("remote.storage.enable=false").is_err() && change("").is_err());
        assert!(
            change("remote.log.delete.on.disable=true").is_ok()
                && change("remote.storage.enable=true").is_ok()
        );
    }
}
