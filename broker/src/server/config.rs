//! Derives each component's settings from the broker properties.

use std::collections::HashMap;
use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::sync::LazyLock;

use weir_budget::PlanError;
use weir_coordinator::{GroupConfig, Limits};
use weir_metadata::properties::cluster::controller_listener;
use weir_metadata::properties::{BrokerConfig, FromValue, Key, Value, keys};
use weir_storage::LogManagerConfig;

use super::descriptors::{Descriptors, hard_descriptor_limit};
use crate::net::registry::{Bound, ConnectionLimits};
use crate::plan::{Feature, Layout, PlanInputs, Work};

/// The CPUs and the file descriptor limit. They are read once, because the plan of a raised budget must pay for the threads
/// that are running.
static MACHINE: LazyLock<(u64, u64)> = LazyLock::new(|| {
    (std::thread::available_parallelism().map_or(1, |count| count.get() as u64), hard_descriptor_limit())
});

/// The memory plan of a server with this configuration.
///
/// # Errors
/// When it does not fit in `memory.budget.bytes`; the error names the property to change.
pub fn plan_of(config: &BrokerConfig) -> Result<Layout, PlanError> {
    raised_plan(config, 0)
}

/// Computes the memory plan like [`plan_of`], with the total budget raised to `raised_bytes` if that is more.
pub(super) fn raised_plan(config: &BrokerConfig, raised_bytes: u64) -> Result<Layout, PlanError> {
    let (processors, descriptor_limit) = *MACHINE;
    let inputs = PlanInputs {
        budget_bytes: config.memory_budget_bytes(),
        max_connections: written_connections(config),
        max_partitions: written(config, keys::MAX_PARTITIONS),
        max_segments: written(config, keys::MAX_SEGMENTS),
        max_metadata_bytes: written(config, keys::MAX_METADATA_BYTES),
        max_producer_ids: written(config, keys::MAX_PRODUCER_IDS),
        max_session_partitions: written(config, keys::MAX_FETCH_SESSION_PARTITIONS),
        max_waiting_requests: written(config, keys::MAX_WAITING_REQUESTS),
        message_max_bytes: 0,
        decompression_bytes: 0,
        processors,
    };
    let mut features = super::tiering::features(config);
    features.push(Feature::LogDirs(config.log_dirs().len()));
    features.push(Feature::Descriptors(descriptor_limit));
    for work in Work::RAISABLE.into_iter().filter(|work| config.written().get(work.property()).is_some()) {
        if let Some(Value::Int(count @ 1..)) = config.value(work.property()) {
            let most = super::children::max_plugin_downloads(config).filter(|_| work == Work::Downloads);
            features.push(Feature::Threads(work, most.unwrap_or(u64::MAX).min(*count as u64)));
        }
    }
    let is_member = config.is_cluster_member();
    if is_member {
        features.push(Feature::Cluster);
    }
    let dials_tls = is_member && controller_listener(config).is_some_and(|(_, protocol)| protocol.uses_tls());
    if dials_tls || config.listeners().bind.iter().any(|listener| listener.security_protocol.uses_tls()) {
        features.push(Feature::Tls);
    }
    let mut layout = Layout::with_features(&inputs, &features)?;
    if raised_bytes > inputs.budget_bytes {
        layout = Layout::of(&inputs, &features, raised_bytes)?;
    }
    if let Some(bytes) = written(config, keys::SOCKET_BUFFERS_MAX_BYTES) {
        layout.socket_buffer_bytes = bytes;
    }
    if let Ok(descriptors) = Descriptors::of(config, &layout, descriptor_limit) {
        layout.concurrency.set(Work::OpenFiles, descriptors.cached_files() as usize);
    }
    layout.concurrency.set(Work::SocketKib, largest_send_buffer_bytes(config) / 1024);
    layout.children = super::children::plans(config);
    Ok(layout)
}

/// The size of a send buffer that the operator has chosen, which the kernel doubles, or else the limit of the kernel's tuning.
fn largest_send_buffer_bytes(config: &BrokerConfig) -> usize {
    const USUAL_BYTES: usize = 4 << 20;
    if let bytes @ 1.. = config.get(keys::SOCKET_SEND_BUFFER_BYTES) {
        return bytes as usize * 2;
    }
    let sizes = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_wmem").unwrap_or_default();
    sizes.split_whitespace().last().and_then(|it| it.parse().ok()).unwrap_or(USUAL_BYTES)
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
    descriptors: &Descriptors,
) -> LogManagerConfig {
    let cap = |key| written::<i32>(config, key).map_or(usize::MAX, |count| count as usize);
    LogManagerConfig {
        max_open_files: descriptors.cached_files() as usize,
        max_segments: cap(keys::MAX_SEGMENTS),
        max_pending_deletes: (layout.plan.limit / BUDGET_PER_PENDING_DELETE) as usize,
        max_producer_ids: cap(keys::MAX_PRODUCER_IDS),
        producer_id_expiration_ms: i64::from(config.get(keys::PRODUCER_ID_EXPIRATION_MS)),
        // These threads close the logs of one directory, when no request holds memory. Startup sets its own numbers.
        recovery_threads: layout.thread_plan.cores.min(MAX_CLOSING_THREADS),
        ..LogManagerConfig::default()
    }
}

/// The limit that is set with the listener's prefix. It applies in addition to the broker-wide one.
pub(super) fn listener_limit(config: &BrokerConfig, listener: &str, property: &str) -> Option<u32> {
    let setting = config.listener_setting(listener, None, property)?;
    setting.value.parse().ok().filter(|_| setting.name != property)
}

/// The connection limits from the current broker properties, capped at what the memory plan provides for.
pub(crate) fn connection_limits(config: &BrokerConfig, layout: &Layout) -> ConnectionLimits {
    let planned = u32::try_from(layout.counts.connections).unwrap_or(u32::MAX);
    let wanted = u32::try_from(config.get(keys::MAX_CONNECTIONS)).unwrap_or(0);
    if wanted > planned && config.value(keys::MAX_CONNECTIONS.name).is_some() && wanted < i32::MAX as u32 {
        tracing::warn!(
            property = keys::MAX_CONNECTIONS.name,
            "{wanted} connections exceed the available memory or file descriptors; the limit is {planned}. \
             Raise memory.budget.bytes or ulimit -n"
        );
    }
    let mut overrides = HashMap::new();
    for (host, count) in config.max_connections_per_ip_overrides() {
        let count = u32::try_from(count).unwrap_or(0);
        match (host.as_str(), 0).to_socket_addrs() {
            Ok(addresses) => overrides.extend(addresses.map(|it| (it.ip().to_canonical(), count))),
            Err(error) => tracing::warn!(
                property = keys::MAX_CONNECTIONS_PER_IP_OVERRIDES.name,
                "{} has no address: {error}",
                config.dynamic_reference(keys::MAX_CONNECTIONS_PER_IP_OVERRIDES.name).unwrap_or(&host)
            ),
        }
    }
    let bound = if wanted <= planned && config.is_set(keys::MAX_CONNECTIONS.name) {
        Bound::Property
    } else if plan_of(config).is_ok_and(|whole| whole.counts.connections > layout.counts.connections) {
        Bound::Descriptors
    } else {
        Bound::Memory
    };
    let per_listener = config.listeners().bind.iter().enumerate().filter_map(|(index, listener)| {
        // A limit of 0 that an earlier release has stored must not lock the operator out.
        let limit =
            listener_limit(config, &listener.name, keys::MAX_CONNECTIONS.name).filter(|it| *it > 0)?;
        Some((index, limit))
    });
    ConnectionLimits {
        total: wanted.min(planned),
        bound,
        per_listener: per_listener.collect(),
        per_address: u32::try_from(config.get(keys::MAX_CONNECTIONS_PER_IP)).unwrap_or(0),
        overrides,
        rate: u32::try_from(config.get(keys::MAX_CONNECTION_CREATION_RATE)).unwrap_or(0),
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
