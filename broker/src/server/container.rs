//! Chooses the budget for a container, and compares the memory plan with the memory of the cgroup or the machine.
//!
//! There is one rule, [`Sizing::choose`]: take the preferred budget, or more if the stored state needs it. That state is measured
//! as the takeover check does, including idle transactional ids. If it cannot be measured, as with remote segments, it counts
//! as needing the default budget. A member that finds more metadata or replicas in its cluster starts again with a larger budget.

use std::sync::Arc;
use std::time::Duration;

use weir_budget::PlanError;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Note, NoteLevel, keys};

use super::coordinator_sizes::CoordinatorSizes;
use super::takeover::StoredState;
use super::{children, plan_of};
use crate::broker::Broker;
use crate::plan::{ChildPlan, Layout};
use crate::runtime::machine;
use crate::telemetry::advice::Deployment;
use crate::telemetry::progress;
use crate::telemetry::shortage::{SHORTAGE, Shortage};

const MIB: u64 = 1 << 20;
/// The smallest value of `memory.budget.bytes`.
const MIN_BUDGET_BYTES: u64 = 16 * MIB;
/// The default budget in a container in which no plan fits. A smaller one would refuse ordinary load, and still not fit.
const FALLBACK_BYTES: u64 = 32 * MIB;
/// Up to this size, the budget takes precedence over the page cache.
const SMALL_BUDGET_BYTES: u64 = 64 * MIB;
/// The search for a budget that holds the stored state ends here.
const MAX_BUDGET_BYTES: u64 = 1 << 40;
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

/// The container limit that `layout` needs beside these child JVMs.
fn container_bytes(layout: &Layout, children: &[ChildPlan]) -> u64 {
    let mut layout = layout.clone();
    layout.children = children.to_vec();
    layout.container_bytes()
}

/// A node's properties and stored metadata, and the child JVMs that follow from them.
struct Sizing<'a> {
    config: &'a BrokerConfig,
    image: Option<MetadataImage>,
    children: Vec<ChildPlan>,
}

/// The budget that a node should have, whatever its container allows.
struct Choice {
    bytes: u64,
    /// The end of a sentence that says why the budget is not the preferred one.
    reason: String,
    state: Option<StoredState>,
}

impl<'a> Sizing<'a> {
    fn read(config: &'a BrokerConfig) -> Self {
        progress::begin("measuring the stored state");
        let image = StoredState::read_image(config);
        let children =
            image.as_ref().map_or_else(|| children::plans(config), |it| children::plans_under(config, it));
        Self { config, image, children }
    }

    /// Reads the coordinators' logs only if the sizes from the last run do not show that the state fits in `budget_bytes`.
    fn measure(&self, budget_bytes: u64) -> Result<StoredState, String> {
        let measure_with = |recorded| StoredState::measure(self.config, self.image.clone(), recorded);
        if let Some(image) = &self.image
            && let Some(recorded) = CoordinatorSizes::of_last_run(self.config, image, budget_bytes)
            && let Ok(state) = measure_with(Some(recorded))
            && first_plan_from(self.config, budget_bytes).is_ok_and(|plan| state.fits(&plan))
        {
            return Ok(state);
        }
        measure_with(None)
    }

    fn choose(&self, preferred_bytes: u64, min_bytes: u64) -> Choice {
        let (config, least_bytes) = (self.config, preferred_bytes.max(min_bytes).next_multiple_of(MIB));
        let measured = self.measure(least_bytes).and_then(|state| {
            let mut plan = first_plan_from(config, least_bytes);
            if plan.as_ref().is_ok_and(|it| !state.fits(it)) {
                let too_small = largest_plan(config, MAX_BUDGET_BYTES, |it| {
                    it.plan.limit <= least_bytes || !state.fits(it)
                });
                plan = too_small.and_then(|it| first_plan_from(config, it.plan.limit + MIB));
            }
            let plan =
                plan.ok().filter(|it| state.fits(it)).ok_or("it exceeds a limit other than the budget")?;
            Ok((plan.plan.limit, state))
        });
        // The eighth is for connections, which would otherwise find the pool full of state.
        let with_margin = |bytes: u64| match bytes == preferred_bytes {
            true => bytes,
            false => (bytes + bytes / 8).next_multiple_of(MIB),
        };
        match measured {
            Ok((bytes, state)) => {
                let reason = if bytes == preferred_bytes { "" } else { "; the stored state needs that much" };
                Choice { bytes: with_margin(bytes), reason: reason.to_owned(), state: Some(state) }
            }
            Err(reason) => Choice {
                bytes: with_margin(least_bytes).max(config.memory_budget_bytes()),
                reason: format!("; the stored state cannot be measured: {reason}"),
                state: None,
            },
        }
    }
}

/// The result of [`fit_container`].
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct ContainerFit {
    /// The configuration with the chosen budget.
    pub config: BrokerConfig,
    /// The plan for that budget.
    pub layout: Layout,
    /// Whether a larger budget would fit, at the expense of the page cache.
    pub can_grow: bool,
    /// Explains the budget. It is a warning, which names a sufficient limit, if the stored state does not fit.
    pub note: Note,
}

/// Chooses the budget for a container of `limit_bytes`, which also covers the socket buffers, the child JVMs and the page
/// cache. The stored state and `min_bytes` come before the page cache. This blocks, as [`fit_default_budget`] does.
///
/// # Errors
/// `config` sets a budget, or no plan fits.
#[doc(hidden)]
pub fn fit_container(
    config: &BrokerConfig,
    limit_bytes: u64,
    min_bytes: u64,
) -> Result<ContainerFit, String> {
    let property = keys::MEMORY_BUDGET_BYTES.name;
    if config.is_set(property) {
        return Err(format!(
            "--container-limit chooses {property}, but that property is set; remove one of them"
        ));
    }
    let sizing = Sizing::read(config);
    let needs = |layout: &Layout| container_bytes(layout, &sizing.children);
    let largest_beside = |cache_bytes: fn(&Layout) -> u64| {
        largest_plan(config, limit_bytes, |it| needs(it).saturating_add(cache_bytes(it)) <= limit_bytes)
            .map_err(|error| error.to_string())
    };
    let (preferred, largest) = (largest_beside(page_cache_bytes)?, largest_beside(|_| 0)?);
    let Choice { bytes, reason, state } = sizing.choose(preferred.plan.limit, min_bytes);
    let wanted = first_plan_from(config, bytes).map_err(|error| error.to_string())?;
    let (limit_mib, remedy) =
        (limit_bytes / MIB, Deployment::current().raise_memory(needs(&wanted).div_ceil(MIB)));
    if needs(&largest) > limit_bytes {
        let children = sizing.children.iter().map(|it| {
            format!(", and {} MiB for {} [{}]", it.bytes.div_ceil(MIB), it.description, it.property)
        });
        return Err(format!(
            "a container limit of {limit_mib} MiB is too small: {remedy}, which covers a budget of {} MiB, its socket buffers{}",
            wanted.plan.limit / MIB,
            children.collect::<String>()
        ));
    }
    let can_grow = wanted.plan.limit < largest.plan.limit;
    let mut layout = if can_grow { wanted } else { largest };
    layout.children = sizing.children;
    let budget_bytes = layout.plan.limit;
    let (level, text) = match state.is_some_and(|it| !it.fits_barely(&layout)) {
        true => (
            NoteLevel::Warning,
            format!("a container limit of {limit_mib} MiB is too small for the stored state: {remedy}"),
        ),
        false => (
            NoteLevel::Info,
            format!("the container has {limit_mib} MiB, so the budget is {} MiB{reason}", budget_bytes / MIB),
        ),
    };
    *SHORTAGE.lock() = (level == NoteLevel::Warning).then(|| Shortage { budget_bytes, text: text.clone() });
    let note = Note { level, property: property.to_owned(), text };
    Ok(ContainerFit { config: with_budget(config, budget_bytes), layout, can_grow, note })
}

/// A small container gets less page cache than the plan recommends: twice the broker's own memory, or what is left beside a
/// small budget.
fn page_cache_bytes(layout: &Layout) -> u64 {
    if layout.plan.limit <= SMALL_BUDGET_BYTES {
        return 0;
    }
    let own_bytes = layout.plan.limit.saturating_add(layout.socket_buffer_bytes);
    layout.page_cache_bytes().min(own_bytes.saturating_mul(2))
}

/// Returns `config` with a default for `memory.budget.bytes` whose whole plan fits in the memory of this process's cgroup and
/// machine, and a note that explains it. The default is never raised, and never lowered below `min_bytes` or below what the
/// state in the log directories needs. To measure that state, this reads the metadata log and perhaps the coordinators' logs,
/// which blocks.
pub fn fit_default_budget(config: &BrokerConfig, min_bytes: u64) -> (BrokerConfig, Option<Note>) {
    let (property, default_bytes) = (keys::MEMORY_BUDGET_BYTES.name, config.memory_budget_bytes());
    let limit = machine::memory_limit().filter(|_| config.written().get(property).is_none());
    let Some((limit, default_plan)) = limit.zip(plan_of(config).ok()) else { return (config.clone(), None) };
    // Strimzi's default is Kafka's heap, which a roll may lower, so its readiness probe needs the measurement. Elsewhere, the
    // metadata is read only if a config provider that it declares could make a difference.
    let is_probed = Deployment::current() == Deployment::Strimzi;
    if !is_probed && container_bytes(&default_plan, &children::plans_with(config, true)) <= limit.bytes {
        return (config.clone(), None);
    }
    let sizing = Sizing::read(config);
    let fits = |layout: &Layout| container_bytes(layout, &sizing.children) <= limit.bytes;
    if !is_probed && fits(&default_plan) {
        return (config.clone(), None);
    }
    let fitting = Some(default_plan.clone()).filter(fits);
    let fitting = fitting.or_else(|| largest_plan(config, default_bytes, fits).ok().filter(fits));
    let fitting = fitting.or_else(|| first_plan_from(config, FALLBACK_BYTES).ok());
    let fitting_bytes = fitting.map_or(default_bytes, |layout| layout.plan.limit.min(default_bytes));
    let Choice { bytes, reason, state } = sizing.choose(fitting_bytes, min_bytes);
    if is_probed
        && state.is_some_and(|it| !it.fits_barely(&default_plan))
        && let Ok(wanted) = first_plan_from(config, bytes)
    {
        let needed_bytes = [wanted.plan.limit, container_bytes(&wanted, &sizing.children)];
        let [heap_mib, limit_mib] = needed_bytes.map(|it| it.div_ceil(MIB));
        let text = format!(
            "a budget of {} MiB is too small for the stored state: give the node pool at least `-Xmx: {heap_mib}m` in \
             jvmOptions and `memory: {limit_mib}Mi` in resources",
            default_bytes / MIB
        );
        *SHORTAGE.lock() = Some(Shortage { budget_bytes: default_bytes, text: text.clone() });
        return (
            config.clone(),
            Some(Note { level: NoteLevel::Warning, property: property.to_owned(), text }),
        );
    }
    if fits(&default_plan) {
        return (config.clone(), None);
    }
    let bytes = bytes.min(default_bytes);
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
         needs {} MiB ({} MiB of budget [{}], {} MiB of socket buffers [{}]{}); {}, or lower these properties",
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
