//! Compares the memory plan with the memory of the cgroup or the machine.

use std::sync::Arc;
use std::time::Duration;

use weir_metadata::properties::keys;

use crate::broker::Broker;
use crate::plan::Layout;
use crate::runtime::machine;
use crate::telemetry::advice::{Deployment, SET_BUDGET};

const MIB: u64 = 1 << 20;
/// The name under which `/health` reports that the plan does not fit.
const PROBLEM: &str = "memory_limit";
/// How often the limit is read again. Both the limit and the budget can change while the broker runs.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// The smallest memory limit of this process's cgroups and machine, if the system reports one.
pub fn memory_limit_bytes() -> Option<u64> {
    machine::memory_limit().map(|limit| limit.bytes)
}

/// A warning with the figures, if the budget, the socket buffers and the child JVMs of `layout` together exceed the memory of
/// this process's cgroup or machine.
pub fn check_memory_limit(layout: &Layout) -> Option<String> {
    let limit = machine::memory_limit().filter(|limit| limit.bytes < layout.container_bytes())?;
    let mib = |bytes: u64| bytes.div_ceil(MIB);
    let children = layout.children.iter().map(|child| {
        format!(", {} MiB for the JVM of {} [{}]", mib(child.bytes), child.description, child.property)
    });
    Some(format!(
        "the memory plan exceeds the memory of {}, so the kernel may throttle this broker or the OOM killer may stop it: the limit is {} MiB, but the plan \
         needs {} MiB ({} MiB of budget [{}], {} MiB of socket buffers [{}]{}); {}, or lower these properties{SET_BUDGET}",
        limit.of,
        limit.bytes / MIB,
        mib(layout.container_bytes()),
        mib(layout.plan.limit),
        keys::MEMORY_BUDGET_BYTES.name,
        mib(layout.socket_buffer_bytes),
        keys::SOCKET_BUFFERS_MAX_BYTES.name,
        children.collect::<String>(),
        Deployment::current().raise_limit(),
    ))
}

/// Degrades `/health` while the plan does not fit. The returned task runs until it is aborted.
pub(super) fn watch(broker: Arc<Broker>) -> impl Future<Output = ()> {
    // Startup has already logged this warning.
    if let Some(warning) = check_memory_limit(&broker.layout()) {
        broker.telemetry.problems.set(PROBLEM, warning);
    }
    async move {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            match check_memory_limit(&broker.layout()) {
                Some(warning) if broker.telemetry.problems.set(PROBLEM, &warning) => {
                    tracing::warn!("{warning}")
                }
                None if broker.telemetry.problems.clear(PROBLEM) => {
                    tracing::info!("the memory plan fits in the memory limit again");
                }
                _ => {}
            }
        }
    }
}
