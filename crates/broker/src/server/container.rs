//! Chooses the budget for a container: measures the container and the stored state, and then calls [`Sizes::choose`].
//!
//! The state is measured as the takeover check does, including idle transactional ids. A member that finds more metadata or
//! replicas in its cluster starts again, with a higher minimum. A dynamic config can raise the chosen budget: see `budget`.

use weir_budget::PlanError;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Note, NoteLevel, keys};

use super::coordinator_sizes::CoordinatorSizes;
use super::takeover::StoredState;
use super::{children, plan_of};
use crate::plan::{ChildPlan, Layout, Sizes};
use crate::runtime::machine::{self, MemoryLimit};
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
pub(crate) fn largest_plan(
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

/// A small container gets less page cache than the plan recommends: twice the broker's own memory, or what is left beside a
/// small budget.
fn page_cache_bytes(layout: &Layout) -> u64 {
    if layout.plan.limit <= SMALL_BUDGET_BYTES {
        return 0;
    }
    let own_bytes = layout.plan.limit.saturating_add(layout.socket_buffer_bytes);
    layout.page_cache_bytes().min(own_bytes.saturating_mul(2))
}

/// A node's properties and stored metadata, and the child JVMs that follow from them.
struct Node<'a> {
    config: &'a BrokerConfig,
    image: Option<MetadataImage>,
    children: Vec<ChildPlan>,
}

/// The memory that a node may use, and the budgets that follow from it.
struct Bounds {
    /// What has the limit, such as "the container".
    owner: &'static str,
    limit_bytes: u64,
    /// The budget that suits the limit, if the stored state needs no more.
    preferred_bytes: u64,
    /// The largest budget that the stored state may get.
    available_bytes: u64,
}

impl<'a> Node<'a> {
    fn read(config: &'a BrokerConfig) -> Self {
        progress::begin("measuring the stored state");
        let image = StoredState::read_image(config);
        Self { config, image, children: children::plans(config) }
    }

    fn container_bytes(&self, layout: &Layout) -> u64 {
        container_bytes(layout, &self.children)
    }

    /// Reads the coordinators' logs only if the sizes from the last run do not show that the state fits in `budget_bytes`.
    fn stored_state(&self, budget_bytes: u64) -> Result<StoredState, String> {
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

    /// The stored state, and the first budget from `least_bytes` on that holds it.
    fn measure(&self, least_bytes: u64) -> Result<(StoredState, u64), String> {
        let (config, state) = (self.config, self.stored_state(least_bytes)?);
        let mut plan = first_plan_from(config, least_bytes);
        if plan.as_ref().is_ok_and(|it| !state.fits(it)) {
            let too_small =
                largest_plan(config, MAX_BUDGET_BYTES, |it| it.plan.limit <= least_bytes || !state.fits(it));
            plan = too_small.and_then(|it| first_plan_from(config, it.plan.limit + MIB));
        }
        let plan = plan.ok().filter(|it| state.fits(it)).ok_or("it exceeds a limit other than the budget")?;
        Ok((state, plan.plan.limit))
    }

    /// Prefers the largest budget that leaves room for the page cache. Any budget whose plan fits is available.
    fn filling(&self, limit_bytes: u64) -> Result<Bounds, PlanError> {
        let largest_beside = |cache_bytes: fn(&Layout) -> u64| {
            let fits = |it: &Layout| self.container_bytes(it).saturating_add(cache_bytes(it)) <= limit_bytes;
            largest_plan(self.config, limit_bytes, fits).map(|it| it.plan.limit)
        };
        let (preferred_bytes, available_bytes) = (largest_beside(page_cache_bytes)?, largest_beside(|_| 0)?);
        Ok(Bounds { owner: "the container", limit_bytes, preferred_bytes, available_bytes })
    }

    /// Prefers the largest budget up to the default whose plan fits. Any budget up to the default is available.
    fn lowering(&self, limit: &MemoryLimit) -> Result<Bounds, PlanError> {
        let (config, available_bytes) = (self.config, self.config.memory_budget_bytes());
        let fits = |layout: &Layout| self.container_bytes(layout) <= limit.bytes;
        let fitting = plan_of(config)
            .ok()
            .filter(fits)
            .or_else(|| largest_plan(config, available_bytes, fits).ok().filter(fits));
        let preferred = fitting.map_or_else(|| first_plan_from(config, FALLBACK_BYTES), Ok)?;
        let preferred_bytes = preferred.plan.limit.min(available_bytes);
        Ok(Bounds { owner: limit.of, limit_bytes: limit.bytes, preferred_bytes, available_bytes })
    }

    fn choose(&self, bounds: &Bounds, min_bytes: u64) -> Result<Choice, PlanError> {
        let (config, &Bounds { preferred_bytes, available_bytes, .. }) = (self.config, bounds);
        let configured_bytes = config.memory_budget_bytes();
        let mut sizes =
            Sizes { configured_bytes, preferred_bytes, min_bytes, needed_bytes: None, available_bytes };
        let measured = self.measure(sizes.least_bytes());
        sizes.needed_bytes = measured.as_ref().ok().map(|(_, bytes)| *bytes);
        // Not every size has a plan, but the available one has.
        let bytes = first_plan_from(config, sizes.choose())?.plan.limit.min(available_bytes);
        let (plan, wanted) =
            (first_plan_from(config, bytes)?, first_plan_from(config, sizes.wanted_bytes())?);
        let (budget_mib, limit_mib) = (bytes / MIB, bounds.limit_bytes / MIB);
        let chosen = format!("{} has {limit_mib} MiB, so the budget is {budget_mib} MiB", bounds.owner);
        let (level, text) = match measured {
            Ok((state, _)) if !state.fits_barely(&plan) => {
                let remedy = self.remedy(&wanted);
                (
                    NoteLevel::Warning,
                    format!("a budget of {budget_mib} MiB is too small for the stored state: {remedy}"),
                )
            }
            Ok(_) if sizes.wanted_bytes() == preferred_bytes => (NoteLevel::Info, chosen),
            Ok(_) => (NoteLevel::Info, format!("{chosen}; the stored state needs that much")),
            Err(reason) => {
                (NoteLevel::Info, format!("{chosen}; the stored state cannot be measured: {reason}"))
            }
        };
        Ok(Choice { plan, wanted, level, text })
    }

    fn remedy(&self, wanted: &Layout) -> String {
        let [budget_mib, limit_mib] =
            [wanted.plan.limit, self.container_bytes(wanted)].map(|it| it.div_ceil(MIB));
        Deployment::current().raise_memory(budget_mib, limit_mib)
    }

    /// Why not even the smallest plan fits in `limit_bytes`.
    fn too_small_container(&self, limit_bytes: u64, wanted: &Layout) -> String {
        let children = self.children.iter().map(|it| {
            format!(", and {} MiB for {} [{}]", it.bytes.div_ceil(MIB), it.description, it.property)
        });
        format!(
            "a container limit of {} MiB is too small: {}; that covers the budget and its socket buffers{}",
            limit_bytes / MIB,
            self.remedy(wanted),
            children.collect::<String>()
        )
    }
}

/// The budget that a node gets, and the note that explains it.
struct Choice {
    plan: Layout,
    /// The plan that the node should have, whatever its bounds allow.
    wanted: Layout,
    level: NoteLevel,
    text: String,
}

/// The result of [`fit_budget`].
#[derive(Debug)]
pub struct BudgetFit {
    /// The configuration with the chosen budget.
    pub config: BrokerConfig,
    /// Whether a larger budget is available.
    pub can_grow: bool,
    /// Explains the budget. It is a warning, which names a sufficient limit, if the stored state does not fit.
    pub note: Option<Note>,
}

/// Chooses a budget of at least `min_bytes`, if that is available. With `container_limit`, the budget fills that container.
/// Otherwise it is the default, which is lowered to fit in the memory of this process's cgroup and machine, but not below what the
/// stored state needs. To measure that state, this reads the metadata log and perhaps the coordinators' logs, which blocks.
///
/// # Errors
/// No budget has a plan. Or there is a `container_limit`, but `config` sets a budget or no plan fits.
pub fn fit_budget(
    config: &BrokerConfig,
    container_limit: Option<u64>,
    min_bytes: u64,
) -> Result<BudgetFit, String> {
    let property = keys::MEMORY_BUDGET_BYTES.name;
    if container_limit.is_some() && config.is_set(property) {
        return Err(format!(
            "--container-limit chooses {property}, but that property is set; remove one of them"
        ));
    }
    let (node, bounds) = if let Some(limit_bytes) = container_limit {
        let node = Node::read(config);
        let bounds = node.filling(limit_bytes);
        (node, bounds)
    } else if let Some(limit) = machine::memory_limit()
        && let Some(node) = node_with_doubtful_default(config, &limit)
    {
        let bounds = node.lowering(&limit);
        (node, bounds)
    } else {
        return Ok(BudgetFit { config: config.clone(), can_grow: false, note: None });
    };
    let bounds = bounds.map_err(|error| error.to_string())?;
    let Choice { plan, wanted, level, text } =
        node.choose(&bounds, min_bytes).map_err(|error| error.to_string())?;
    if let Some(limit_bytes) = container_limit.filter(|it| node.container_bytes(&plan) > *it) {
        return Err(node.too_small_container(limit_bytes, &wanted));
    }
    let budget_bytes = plan.plan.limit;
    // A warning also fails the readiness probe.
    *SHORTAGE.lock() = (level == NoteLevel::Warning).then(|| Shortage { budget_bytes, text: text.clone() });
    let note = Some(Note { level, property: property.to_owned(), text });
    Ok(BudgetFit {
        config: with_budget(config, budget_bytes),
        can_grow: budget_bytes < bounds.available_bytes,
        note,
    })
}

/// The node, if its default budget may not fit in `limit`, or may not hold its state. The latter is possible if the caller has
/// given the default, because it can then have been higher in the last run.
fn node_with_doubtful_default<'a>(config: &'a BrokerConfig, limit: &MemoryLimit) -> Option<Node<'a>> {
    let property = keys::MEMORY_BUDGET_BYTES.name;
    let plan = plan_of(config).ok().filter(|_| config.written().get(property).is_none())?;
    let is_doubtful =
        config.has_replaced_default(property) || container_bytes(&plan, &plan.children) > limit.bytes;
    is_doubtful.then(|| Node::read(config))
}
