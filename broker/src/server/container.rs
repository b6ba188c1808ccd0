//! Compares the memory plan with the memory of the cgroup or the machine, and lowers the default budget until the plan fits.

use std::sync::Arc;
use std::time::Duration;

use weir_metadata::properties::{BrokerConfig, Note, NoteLevel, keys};

use super::{plan_of, takeover};
use crate::broker::Broker;
use crate::plan::Layout;
use crate::runtime::machine::{self, MemoryLimit};
use crate::telemetry::progress;

const MIB: u64 = 1 << 20;
/// The default budget in a container in which no plan fits. A smaller one would refuse ordinary load, and still not fit.
const FALLBACK_BYTES: u64 = 32 * MIB;
/// The name under which `/health` reports that the plan does not fit.
const PROBLEM: &str = "memory_limit";
/// How often the limit is read again. Both the limit and the budget can change while the broker runs.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// Returns `config` with a default for `memory.budget.bytes` whose whole plan fits in the memory of this process's cgroup and
/// machine, and a note that explains it. The default is never raised, and never lowered below what the state in the log
/// directories needs. To measure that state, this reads the metadata log and the coordinators' logs, which blocks.
pub fn fit_default_budget(config: &BrokerConfig) -> (BrokerConfig, Option<Note>) {
    let property = keys::MEMORY_BUDGET_BYTES.name;
    let is_short = |limit: &MemoryLimit| {
        config.written().get(property).is_none()
            && plan_of(config).is_ok_and(|layout| layout.container_bytes() > limit.bytes)
    };
    let Some(limit) = machine::memory_limit().filter(is_short) else { return (config.clone(), None) };
    let with_budget = |bytes: u64| config.with_defaults(&[(property, bytes as i64)]);
    let default_bytes = config.memory_budget_bytes();
    // Every size is tried in turn, because the threads and reserves of a plan change in steps.
    let sizes = || (1..=default_bytes / MIB).map(|mib| mib * MIB);
    let plan = |bytes: u64| plan_of(&with_budget(bytes)).ok();
    let fitting_bytes = (sizes().rev().filter(|bytes| *bytes <= limit.bytes))
        .find(|bytes| plan(*bytes).is_some_and(|layout| layout.container_bytes() <= limit.bytes))
        .or_else(|| sizes().find(|bytes| *bytes >= FALLBACK_BYTES && plan(*bytes).is_some()))
        .unwrap_or(default_bytes);
    progress::begin("measuring the stored state");
    let (bytes, reason) = match takeover::StoredState::measure(config) {
        Ok(state) => {
            let holds = |bytes: &u64| plan(*bytes).is_some_and(|layout| state.fits(&layout));
            match sizes().filter(|bytes| *bytes >= fitting_bytes).find(holds).unwrap_or(default_bytes) {
                bytes if bytes == fitting_bytes => (bytes, String::new()),
                // The eighth is for connections, which would otherwise find the pool full of state.
                bytes => (
                    (bytes + bytes / 8).next_multiple_of(MIB).min(default_bytes),
                    "; the stored state needs that much".to_owned(),
                ),
            }
        }
        Err(reason) => (default_bytes, format!("; the stored state cannot be measured: {reason}")),
    };
    let text = format!(
        "is not set, and {} has {} MiB, so the budget is {} MiB{reason}",
        limit.of,
        limit.bytes / MIB,
        bytes / MIB
    );
    (with_budget(bytes), Some(Note { level: NoteLevel::Info, property: property.to_owned(), text }))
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
        "the memory plan exceeds the memory of {}, so the OOM killer may stop this broker: the limit is {} MiB, but the plan \
         needs {} MiB ({} MiB of budget [{}], {} MiB of socket buffers [{}]{}); raise the limit, or lower these properties",
        limit.of,
        limit.bytes / MIB,
        mib(layout.container_bytes()),
        mib(layout.plan.limit),
        keys::MEMORY_BUDGET_BYTES.name,
        mib(layout.socket_buffer_bytes),
        keys::SOCKET_BUFFERS_MAX_BYTES.name,
        children.collect::<String>(),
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
