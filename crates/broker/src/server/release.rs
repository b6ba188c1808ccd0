//! Makes a node follow the defaults and validation of the Kafka release that it replaces or runs alongside.

use std::path::Path;

use weir_metadata::image::MetadataImage;
use weir_metadata::origin;
use weir_metadata::properties::{BrokerConfig, ConfigMap, Release, TopicConfig};
use weir_storage::disk::Disk;
use weir_storage::log_dir::META_PROPERTIES;

use super::error::ServerError;
use crate::broker::Broker;
use crate::cluster::quorum;

/// The name of a topic config that limits timestamp differences and that only Kafka 3.9 enforces.
const TOPIC_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const BROKER_DIFFERENCE: &str = "log.message.timestamp.difference.max.ms";

/// The release that the node follows; `None` if no Kafka has formatted or used its metadata.
pub(super) fn of_kafka(config: &BrokerConfig, image: &MetadataImage) -> Option<Release> {
    origin::release(image, config).or_else(|| is_formatted_for_3_9(config).then_some(Release::Kafka3_9))
}

/// Whether `kafka-storage.sh` formatted this standalone server's directory for Kafka 3.9 or earlier.
fn is_formatted_for_3_9(config: &BrokerConfig) -> bool {
    let (disk, dir) = (Disk::new(), config.metadata_log_dir());
    let dir = Path::new(&dir);
    // The second comment line of `meta.properties` shows who wrote the file: Kafka writes the date there, and weir its own
    // name.
    let is_kafkas = |bytes: Vec<u8>| bytes.starts_with(b"#\n#") && !bytes.starts_with(b"#\n#weir");
    let is_for_3_9 = |image: MetadataImage| image.features().metadata_version() <= origin::LEVEL_OF_3_9;
    !config.is_cluster_member()
        && disk.read_small(&dir.join(META_PROPERTIES), 1 << 20).ok().flatten().is_some_and(is_kafkas)
        && quorum::read_bootstrap(&disk, dir).ok().flatten().is_some_and(is_for_3_9)
}

/// Adapts `config` to the Kafka release that the node follows. The error names the configured values that this release
/// refuses.
pub(super) fn configure(config: &BrokerConfig, image: &MetadataImage) -> Result<BrokerConfig, String> {
    let release = of_kafka(config, image).unwrap_or_default();
    if release == config.release() {
        return Ok(config.clone());
    }
    match BrokerConfig::from_properties(&config.written().with_release(release)) {
        Ok(_) => Ok(config.with_release(release)),
        Err(errors) => Err(format!("{errors}; only a node that follows Kafka 3.9 accepts that")),
    }
}

/// Adapts the configuration to the Kafka release that the node follows, as [`configure`] does, at startup.
pub(super) fn adopt(config: BrokerConfig, image: &MetadataImage) -> Result<BrokerConfig, ServerError> {
    let config = configure(&config, image).map_err(ServerError::Identity)?;
    if config.release() == Release::Kafka3_9 {
        tracing::info!("the metadata is from Kafka 3.9, so its defaults and validation of configs apply");
    }
    warn_of_broker(&config);
    Ok(config)
}

/// Warns if the broker's properties set a limit on record timestamps that weir does not enforce.
pub(super) fn warn_of_broker(config: &BrokerConfig) {
    let value = config.value(BROKER_DIFFERENCE).map(ToString::to_string).unwrap_or_default();
    if let Some(reason) = config.unhonoured_property(BROKER_DIFFERENCE, &value) {
        tracing::warn!(property = BROKER_DIFFERENCE, "{reason}");
    }
}

/// Warns about stored topic configs whose values would be refused if set now, and about a timestamp limit that is not
/// enforced.
pub(super) fn warn_of_topic(config: &BrokerConfig, topic: &str, overrides: &ConfigMap) {
    // A node that follows Kafka 3.9 needs no warning about stored topic configs, because that release accepts every stored
    // value that applies.
    if config.release() != Release::Kafka3_9 {
        TopicConfig::stored_warnings(overrides).for_each(|warning| tracing::warn!(topic, "{warning}"));
    }
    let value = overrides.get(TOPIC_DIFFERENCE);
    if let Some(reason) = value.and_then(|value| config.unhonoured_topic_config(TOPIC_DIFFERENCE, value)) {
        tracing::warn!(topic, config = TOPIC_DIFFERENCE, "{reason}");
    }
}

impl Broker {
    /// Follows an upgrade of `metadata.version` or of the other nodes. Returns whether the release has changed; the configs
    /// of all topics must then be resolved again.
    pub(super) fn follow_release(&self, image: &MetadataImage) -> bool {
        let config = self.config.load_full();
        let release = of_kafka(&config, image).unwrap_or_default();
        if release == config.release() {
            return false;
        }
        match release {
            Release::Kafka3_9 => {
                tracing::warn!(
                    "the metadata is now from Kafka 3.9, so its defaults and validation of configs apply"
                );
            }
            _ => tracing::warn!(
                "Kafka 4's defaults and validation of configs apply from now on: log.message.timestamp.after.max.ms \
                 defaults to one hour, {TOPIC_DIFFERENCE} has no effect, and segment.bytes must be at least 1 MiB"
            ),
        }
        if let Err(errors) = BrokerConfig::from_properties(&config.written().with_release(release)) {
            let errors = config.written().hide(&errors.to_string());
            tracing::warn!("change the properties before the next startup, which will refuse them: {errors}");
        }
        self.config.store(config.with_release(release).into());
        true
    }
}
