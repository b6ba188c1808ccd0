//! Derives the memory plan from the broker properties and this machine's limits.

use std::sync::LazyLock;

use weir_budget::PlanError;
use weir_metadata::properties::cluster::controller_listener;
use weir_metadata::properties::{BrokerConfig, Value, keys};
use weir_net::SocketBuffers;

use super::config::{written, written_connections};
use super::descriptors::{Descriptors, hard_descriptor_limit};
use super::{children, tiering};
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
        processors,
    };
    let mut features = tiering::features(config);
    features.push(Feature::LogDirs(config.log_dirs().len()));
    features.push(Feature::Descriptors(descriptor_limit));
    for work in Work::RAISABLE.into_iter().filter(|work| config.written().get(work.property()).is_some()) {
        if let Some(Value::Int(count @ 1..)) = config.value(work.property()) {
            let most = children::max_plugin_downloads(config).filter(|_| work == Work::Downloads);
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
    let mut layout = Layout::new(&inputs, &features)?;
    if raised_bytes > inputs.budget_bytes {
        layout = Layout::of(&inputs, &features, raised_bytes)?;
    }
    if let Some(bytes) = written(config, keys::SOCKET_BUFFERS_MAX_BYTES) {
        layout.socket_buffer_bytes = bytes;
    }
    let sockets =
        SocketBuffers::new(layout.socket_buffer_bytes, config.get(keys::SOCKET_RECEIVE_BUFFER_BYTES), -1);
    layout.receive_buffer_bytes = sockets.largest_receive_bytes();
    if let Ok(descriptors) = Descriptors::of(config, &layout, descriptor_limit) {
        layout.concurrency.set(Work::OpenFiles, descriptors.cached_files() as usize);
    }
    layout.concurrency.set(Work::SocketKib, largest_send_buffer_bytes(config) / 1024);
    layout.children = children::plans(config);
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
