//! Builds the first records of a new metadata log, and those that a controller writes when it takes over an existing log.

use weir_protocol::messages::{
    AbortTransactionRecord, BeginTransactionRecord, EndTransactionRecord, FeatureLevelRecord,
};
use weir_protocol::wire::UnknownTags;

use super::{GROUP_VERSION, SUPPORTED_FEATURES, TRANSACTION_VERSION};
use crate::image::MetadataReplay;
use crate::metadata_version;
use crate::properties::{BrokerConfig, keys};
use crate::record_frame::{MetadataRecord, VersionedRecord};

/// The first records of a newly formatted metadata log: `metadata.version` at `level`, then the other features whose level
/// is above 0.
pub fn bootstrap_records(level: i16, features: &[(&str, i16)]) -> Vec<VersionedRecord> {
    let record = |name: &str, feature_level| {
        let name = name.to_owned();
        MetadataRecord::from(FeatureLevelRecord { name, feature_level, unknown_tags: UnknownTags::NONE })
            .at_level(level)
    };
    let others = features.iter().filter(|(_, feature_level)| *feature_level > 0);
    std::iter::once(record(metadata_version::FEATURE_NAME, level))
        .chain(others.map(|(name, feature_level)| record(name, *feature_level)))
        .collect()
}

/// The bootstrap records of a directory that this server formats. By default, it gets the levels of a new Kafka 4.4 directory.
/// For an older `log.dirs.format.release`, it gets the `metadata.version` of Kafka 3.9 and only features that can be lowered to 0 again.
pub fn new_cluster_records(config: &BrokerConfig) -> Vec<VersionedRecord> {
    let (level, is_enabled): (i16, fn(&str) -> bool) =
        match config.get(keys::LOG_DIRS_FORMAT_RELEASE).as_str() {
            "3.9" => (metadata_version::DEFAULT_LEVEL, |_| false),
            "4.0" => {
                (metadata_version::DEFAULT_LEVEL, |name| [GROUP_VERSION, TRANSACTION_VERSION].contains(&name))
            }
            _ => (metadata_version::MAXIMUM_LEVEL, |name| name != metadata_version::FEATURE_NAME),
        };
    let others = SUPPORTED_FEATURES.iter().filter(|it| is_enabled(it.name));
    let levels: Vec<(&str, i16)> = others.map(|feature| (feature.name, feature.max_level)).collect();
    bootstrap_records(level, &levels)
}

/// The records that a controller appends first, in one batch. An empty log gets the bootstrap records in a transaction
/// of their own, as Kafka writes them. A transaction that a crash left open is aborted; if it was the bootstrap itself,
/// it is written again.
pub fn activation_records(replay: &MetadataReplay, bootstrap: &[VersionedRecord]) -> Vec<VersionedRecord> {
    let mut records = Vec::new();
    let open = replay.open_transaction().is_some();
    if open {
        let reason = Some("Controller failover".to_owned());
        records
            .push(MetadataRecord::from(AbortTransactionRecord { reason, ..Default::default() }).at_level(0));
    }
    if replay.image().is_empty() {
        let level = bootstrap.iter().find_map(|record| match &record.record {
            MetadataRecord::FeatureLevel(feature) if feature.name == metadata_version::FEATURE_NAME => {
                Some(feature.feature_level)
            }
            _ => None,
        });
        let transaction = level.is_some_and(metadata_version::has_transactions);
        if transaction {
            let name = Some("Bootstrap records".to_owned());
            records.push(
                MetadataRecord::from(BeginTransactionRecord { name, ..Default::default() }).at_level(0),
            );
        }
        records.extend(bootstrap.iter().cloned());
        if transaction {
            records.push(MetadataRecord::from(EndTransactionRecord::default()).at_level(0));
        }
    }
    records
}
