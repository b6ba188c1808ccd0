//! Marks the log directories in `cordoned.log.dirs` as cordoned. Log creation, replica moves and broker heartbeats read that
//! mark.
//!
//! DescribeLogDirs and `/metrics` report which directories are cordoned. A dynamic entry that is no longer in `log.dirs`
//! causes a warning, and the other entries still apply.

use std::path::Path;

use weir_metadata::image::MetadataImage;
use weir_metadata::metadata_version::has_cordoned_log_dirs;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::LogManager;

/// Marks the log directories that `config` cordons. `config` must include the dynamic configs of `image`.
pub(super) fn apply(logs: &LogManager, config: &BrokerConfig, image: &MetadataImage) {
    let cordoned = config.cordoned_log_dirs();
    for dir in logs.partition_dirs() {
        let is_cordoned = cordoned.iter().any(|path| Path::new(path) == dir.path());
        if is_cordoned == dir.is_cordoned() {
            continue;
        }
        dir.set_cordoned(is_cordoned);
        let path = dir.path().display();
        if !is_cordoned {
            tracing::info!(%path, "the log directory is no longer cordoned");
        } else if has_cordoned_log_dirs(image.features().metadata_version()) {
            tracing::info!(%path, "the log directory is cordoned and gets no new replicas");
        } else {
            tracing::warn!(
                %path,
                property = keys::CORDONED_LOG_DIRS.name,
                "new replicas avoid this directory, but are assigned to this broker until metadata.version is 4.3-IV0"
            );
        }
    }
}
