//! Compares the memory plan with the memory of the cgroup or the machine, and lowers the default budget until the plan fits.
//!
//! Startup then measures the stored state as the takeover check does, and never goes below what that state needs, including
//! idle transactional ids. A node with remote segments keeps 256 MiB. A member that finds more metadata or replicas in its
//! cluster starts again with a larger budget.

use std::sync::Arc;
use std::time::Duration;

use weir_budget::PlanError;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Note, NoteLevel, keys};

use super::takeover::StoredState;
use super::{children, plan_of};
use crate::broker::Broker;
use crate::plan::{ChildPlan, Layout};
use crate::runtime::machine;
use crate::telemetry::progress;

const MIB: u64 = 1 << 20;
/// The smallest value of `memory.budget.bytes`.
const MIN_BUDGET_BYTES: u64 = 16 * MIB;
/// The default budget in a container in which no plan fits. A smaller one would refuse ordinary load, and still not fit.
const FALLBACK_BYTES: u64 = 32 * MIB;
/// The name under which `/health` reports that the plan does not fit.
const PROBLEM: &str = "memory_limit";
/// How often the limit is read again. Both the limit and the budget can change while the broker runs.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// The smallest memory limit of this process's cgroups and machine, if the system reports one.
pub fn memory_limit_bytes() -> Option<u64> {
    machine::memory_limit().map(|limit| limit.bytes)
}

/// The child JVMs of the node, including that of a config provider which only its stored dynamic configs declare. This reads
/// the metadata log, which blocks.
pub fn stored_children(config: &BrokerConfig) -> Vec<ChildPlan> {
    children::plans_under(config, &StoredState::read_image(config).unwrap_or_else(MetadataImage::empty))
}

fn with_budget(config: &BrokerConfig, bytes: u64) -> BrokerConfig {
    config.with_defaults(&[(keys::MEMORY_BUDGET_BYTES.name, i64::try_from(bytes).unwrap_or(i64::MAX))])
}

/// The plan of the first budget from `bytes` on that has one. Threads and reserves grow in steps, so a larger budget may have
/// no plan where a smaller one has.
fn first_plan_from(config: &BrokerConfig, bytes: u64) -> Result<Layout, PlanError> {
    plan_of(&with_budget(config, bytes)).or_else(|error| plan_of(&with_budget(config, error.enough)))
}

/// The plan of the largest budget up to `max_bytes`, in whole MiB, that `fits`, or the smallest plan if none does. If a plan
/// fits, all smaller ones must. `config` must not set `memory.budget.bytes`.
///
/// # Errors
/// No budget has a plan.
pub fn largest_plan(
    config: &BrokerConfig,
    max_bytes: u64,
    fits: impl Fn(&Layout) -> bool,
) -> Result<Layout, PlanError> {
    let mut largest = first_plan_from(config, MIN_BUDGET_BYTES)?;
    let mut too_large_mib = max_bytes / MIB + 1;
    while largest.plan.limit / MIB + 1 < too_large_mib {
        let middle_mib = (largest.plan.limit / MIB).midpoint(too_large_mib);
        match first_plan_from(config, middle_mib * MIB) {
            Ok(layout)
                if (middle_mib..too_large_mib).contains(&(layout.plan.limit / MIB)) && fits(&layout) =>
            {
                largest = layout;
            }
            _ => too_large_mib = middle_mib,
        }
    }
    Ok(largest)
}

/// Returns `config` with a default for `memory.budget.bytes` whose whole plan fits in the memory of this process's cgroup and
/// machine, and a note that explains it. The default is never raised, and never lowered below `min_bytes` or below what the
/// state in the log directories needs. To measure that state, this reads the metadata log and the coordinators' logs, which
/// blocks.
pub fn fit_default_budget(config: &BrokerConfig, min_bytes: u64) -> (BrokerConfig, Option<Note>) {
    let (property, default_bytes) = (keys::MEMORY_BUDGET_BYTES.name, config.memory_budget_bytes());
    let limit = machine::memory_limit().filter(|_| config.written().get(property).is_none());
    let Some((limit, default_plan)) = limit.zip(plan_of(config).ok()) else { return (config.clone(), None) };
    let fits_beside = |layout: &Layout, children: &[ChildPlan]| {
        let mut layout = layout.clone();
        layout.children = children.to_vec();
        layout.container_bytes() <= limit.bytes
    };
    // The metadata is read only if a config provider that it declares could make a difference.
    if fits_beside(&default_plan, &children::plans_with(config, true)) {
        return (config.clone(), None);
    }
    progress::begin("measuring the stored state");
    let image = StoredState::read_image(config);
    let children =
        image.as_ref().map_or_else(|| children::plans(config), |it| children::plans_under(config, it));
    let fits = |layout: &Layout| fits_beside(layout, &children);
    if fits(&default_plan) {
        return (config.clone(), None);
    }
    let fitting = largest_plan(config, default_bytes, fits).ok().filter(fits);
    let fitting = fitting.or_else(|| first_plan_from(config, FALLBACK_BYTES).ok());
    let fitting_bytes = fitting.map_or(default_bytes, |layout| layout.plan.limit.min(default_bytes));
    let (bytes, reason) = match StoredState::measure(config, image) {
        Ok(state) => {
            let holds =
                |bytes: &u64| plan_of(&with_budget(config, *bytes)).is_ok_and(|layout| state.fits(&layout));
            let mut sizes =
                (fitting_bytes.max(min_bytes).div_ceil(MIB)..=default_bytes / MIB).map(|mib| mib * MIB);
            match sizes.find(holds).unwrap_or(default_bytes) {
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
    (with_budget(config, bytes), Some(Note { level: NoteLevel::Info, property: property.to_owned(), text }))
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
