//! Derives each component's settings from the broker properties. It uses no other module of `server`.

use std::path::PathBuf;

use weir_coordinator::{GroupConfig, Limits};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, ConfigMap, FromValue, Key, keys};
use weir_storage::LogManagerConfig;

use crate::plan::Layout;

/// The dynamic configs of all brokers and of the broker `node_id`.
pub(super) fn dynamic_configs(image: &MetadataImage, node_id: i32) -> (ConfigMap, ConfigMap) {
    (image.configs().broker_default(), image.configs().broker(node_id))
}

/// Returns all log directories that the server must lock, and separately the metadata log's directory if it is not one of
/// `log.dirs`.
pub(super) fn directories(config: &BrokerConfig) -> (Vec<PathBuf>, Option<PathBuf>) {
    let mut paths: Vec<PathBuf> = config.log_dirs().into_iter().map(PathBuf::from).collect();
    let metadata = PathBuf::from(config.metadata_log_dir());
    if paths.contains(&metadata) {
        return (paths, None);
    }
    paths.push(metadata.clone());
    (paths, Some(metadata))
}

/// The value of a limit, if the broker's properties set it explicitly.
pub(super) fn written<T: FromValue + Into<i64>>(config: &BrokerConfig, key: Key<T>) -> Option<u64> {
    let set = config.written().get(key.name).is_some();
    set.then(|| config.get(key).into()).and_then(|value| u64::try_from(value).ok())
}

/// `max.connections` where it is set. Kafka's default, which means "no limit", counts as not set.
pub(super) fn written_connections(config: &BrokerConfig) -> Option<u64> {
    written(config, keys::MAX_CONNECTIONS).filter(|count| *count < i32::MAX as u64)
}

/// The memory budget divided by this number is how many directories may await deletion. They hold no memory lease, so they
/// must be few enough to fit in the memory plan's fixed overhead.
const BUDGET_PER_PENDING_DELETE: u64 = 20 * 1024;

const MAX_CLOSING_THREADS: usize = 8;

pub(super) fn log_manager_config(
    config: &BrokerConfig,
    layout: &Layout,
    max_open_files: u64,
) -> LogManagerConfig {
    let cap = |key| written::<i32>(config, key).map_or(usize::MAX, |count| count as usize);
    LogManagerConfig {
        max_open_files: max_open_files as usize,
        max_segments: cap(keys::MAX_SEGMENTS),
        max_pending_deletes: (layout.plan.limit / BUDGET_PER_PENDING_DELETE) as usize,
        max_producer_ids: cap(keys::MAX_PRODUCER_IDS),
        producer_id_expiration_ms: i64::from(config.get(keys::PRODUCER_ID_EXPIRATION_MS)),
        // These threads close the logs of one directory, when no request holds memory. Startup sets its own numbers.
        recovery_threads: layout.thread_plan.cores.min(MAX_CLOSING_THREADS),
        ..LogManagerConfig::default()
    }
}

pub(super) fn group_config(config: &BrokerConfig, layout: &Layout) -> GroupConfig {
    GroupConfig {
        min_session_timeout_ms: config.get(keys::GROUP_MIN_SESSION_TIMEOUT_MS),
        max_session_timeout_ms: config.get(keys::GROUP_MAX_SESSION_TIMEOUT_MS),
        initial_rebalance_delay_ms: config.get(keys::GROUP_INITIAL_REBALANCE_DELAY_MS),
        group_max_size: config.get(keys::GROUP_MAX_SIZE).max(0) as usize,
        offset_metadata_max_bytes: config.get(keys::OFFSET_METADATA_MAX_BYTES).max(0) as usize,
        offsets_retention_ms: i64::from(config.get(keys::OFFSETS_RETENTION_MINUTES)) * 60_000,
        offsets_retention_check_interval_ms: config.get(keys::OFFSETS_RETENTION_CHECK_INTERVAL_MS),
        // The group coordinator builds its batches in memory, so their size is limited by the size of the memory pool. The
        // offsets topic's own limit applies too.
        max_append_bytes: (layout.gross_pool_bytes as usize / 8).max(2 << 20),
        ..GroupConfig::default()
    }
}

pub(super) fn group_limits(config: &BrokerConfig, share_bytes: u64) -> Limits {
    Limits {
        groups: config.get(keys::MAX_GROUPS).max(0) as usize,
        members: config.get(keys::MAX_GROUP_MEMBERS).max(0) as usize,
        offsets: config.get(keys::MAX_GROUP_OFFSETS).max(0) as usize,
        member_bytes: (share_bytes / 4).min(1 << 20) as usize,
        // Set no fixed limit on the coordinator's state. Its memory lease limits it instead, and so adapts when the memory
        // budget is raised.
        state_bytes: usize::MAX,
        ..Limits::default()
    }
}
