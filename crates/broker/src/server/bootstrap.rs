//! The first records of a new metadata log: the feature levels and SCRAM users that `kafka-storage format` has put into
//! `bootstrap.checkpoint`.

use weir_metadata::controller::{SUPPORTED_FEATURES, bootstrap_records, new_cluster_records};
use weir_metadata::image::MetadataImage;
use weir_metadata::metadata_version::{self, DEFAULT_LEVEL, FEATURE_NAME};
use weir_metadata::properties::BrokerConfig;
use weir_metadata::{MetadataRecord, VersionedRecord};
use weir_storage::LogDir;

use super::error::ServerError;
use crate::cluster::quorum;

/// Returns the first records for an empty metadata log: those of the bootstrap checkpoint in `dir`, or those of a new
/// cluster if it has none.
pub(super) fn records(dir: &LogDir, config: &BrokerConfig) -> Result<Vec<VersionedRecord>, ServerError> {
    let image = quorum::read_bootstrap(dir.disk(), dir.path())?;
    Ok(image.map_or_else(|| new_cluster_records(config), |image| records_of(&image)))
}

/// Converts a bootstrap image to records. A feature level that this server does not support is left out with a warning:
/// the log is new, so nothing depends on it yet.
pub(super) fn records_of(image: &MetadataImage) -> Vec<VersionedRecord> {
    let is_supported = |name: &str, level: i16| {
        SUPPORTED_FEATURES.iter().any(|it| it.name == name && (it.min_level..=it.max_level).contains(&level))
    };
    let mut level = image.features().metadata_version();
    if !is_supported(FEATURE_NAME, level) {
        let [asked, used] =
            [level, DEFAULT_LEVEL].map(|level| metadata_version::name(level).unwrap_or("unknown"));
        tracing::warn!(
            "bootstrap.checkpoint requests {FEATURE_NAME} {level} ({asked}), which is not supported; {used} \
             is used"
        );
        level = DEFAULT_LEVEL;
    }
    let mut features = Vec::new();
    for (name, level) in image.features().levels() {
        match is_supported(name, *level) {
            true => features.push((name.as_str(), *level)),
            false => tracing::warn!(
                "bootstrap.checkpoint requests {name} {level}, which is not supported; the feature stays off"
            ),
        }
    }
    let users = image
        .security()
        .credentials()
        .values()
        .map(|user| MetadataRecord::from((**user).clone()).at_level(level));
    bootstrap_records(level, &features).into_iter().chain(users).collect()
}
